"""BatchGetItem and BatchWriteItem. The whole batch is validated first, and items that fail later are returned as
unprocessed.

If the outcome of a write is unknown, the whole batch gets a 500 instead, so that the client sends it again as a retry.
"""

from collections.abc import Callable, Sequence
from functools import partial
from typing import Final, NamedTuple

from msgspec import Raw

from quorate.api.dynamodb.call import ATTRIBUTES, FLAG, TABLE_NAME, Call, Document, Operation
from quorate.api.dynamodb.capacity import CAPACITY_PARAMETER, METRICS_PARAMETER, CapacityMeter, collection_metrics
from quorate.api.dynamodb.clauses import PROJECTION_PARAMETERS, Clauses, parse_clauses
from quorate.api.dynamodb.items import ItemRead, parse_write, read_item, validate_write
from quorate.api.dynamodb.shapes import (
    list_of,
    map_of,
    named,
    quote_value,
    required,
    structure,
    unquoted_violation,
    validate_shape,
    validation_error,
)
from quorate.base.errors import CallerError
from quorate.base.failure import Failure
from quorate.data import session as sessions
from quorate.data.fan_out import for_each
from quorate.data.keys import require_writable
from quorate.data.session import Failed, Session
from quorate.data.tables import limits, writes
from quorate.data.tables.errors import IndexMismatch, KeyMismatch, TableError, invalid
from quorate.data.tables.table import KEY_MISMATCH_ERROR, Table
from quorate.data.tables.values import SEVERAL_TYPES_ERROR, Item, checked_item
from quorate.data.transactions.quotas import require_room

DUPLICATE_KEYS_MESSAGE: Final = "Provided list of item keys contains duplicates"
_TABLE_NAME_SHAPE: Final = structure(TableName=TABLE_NAME)
_NOT_EMPTY_RULE: Final = "have length greater than or equal to 1"
_TABLE_NAME_RULES: Final = (
    "have length less than or equal to 255",
    "have length greater than or equal to 3",
    "satisfy regular expression pattern: [a-zA-Z0-9_.-]+",
)
_PROJECTION_PARAMETERS: Final = ("ProjectionExpression", "AttributesToGet")


class _ItemToGet(NamedTuple):
    label: str
    """The table's name or ARN, exactly as the request gives it."""
    table: Table
    key: Item
    clauses: Clauses
    session: Session
    """Reads the item. Each table of a batch has its own `ConsistentRead`."""


def _parse_table_name(label: str, quoted: Callable[[], str]) -> str:
    """Validate a key of `RequestItems`, and return the table's name. `quoted` returns the text of `RequestItems` for an
    error message."""
    try:
        name: str = validate_shape(_TABLE_NAME_SHAPE, {"TableName": label})["TableName"]
    except TableError:
        raise _map_constraint_error(quoted(), "keys", *_TABLE_NAME_RULES) from None
    return name


def _map_constraint_error(quoted: str, part: str, *rules: str) -> TableError:
    rule = f"Map {part} must satisfy constraint: [{', '.join([f'Member must {rule}' for rule in rules])}]"
    return validation_error(f"Value '{quoted}' at 'requestItems' failed to satisfy constraint: {rule}")


async def try_each[T, R](
    call: Call, parts: Sequence[T], run: Callable[[Session, T], sessions.Operation[R]]
) -> list[R | Exception]:
    """Call `run` on each entry of a batch, and return each one's result or error. Raises `Failed` if any entry has an
    unknown outcome."""

    async def attempt(part: T) -> R | Exception:
        session = call.session.fork()
        try:
            return await run(session, part)
        except (Failed, CallerError) as error:
            return Failed(Failure("unknown", str(error))) if session.has_written else error

    results = await for_each(call.session, parts, attempt)
    for result in results:
        if isinstance(result, Failed) and result.failure.kind == "unknown":
            raise result
    return results


def _raise_if_all_failed[R](results: list[R | Exception]) -> list[R | Exception]:
    """Return `results` unchanged, or raise the first error if every entry of the batch has failed."""
    if isinstance(results[0], Exception) and all(isinstance(result, Exception) for result in results):
        raise results[0]
    return results


async def batch_get_item(call: Call, request: Document) -> Document:
    parts = request["RequestItems"]
    gets = await _validate_gets(call, parts)
    results = _raise_if_all_failed(await try_each(call, gets, _BatchReader().read))
    responses: dict[str, list[Raw]] = {label: [] for label in parts}
    unprocessed: Document = {}
    meter = CapacityMeter(request)
    for get, result in zip(gets, results, strict=True):
        if result is None or isinstance(result, Exception):
            unprocessed.setdefault(get.label, {**parts[get.label], "Keys": []})["Keys"].append(get.key)
            continue
        meter.labels[get.table.name] = get.label
        meter.read(get.table, result.size, parts[get.label].get("ConsistentRead", False))
        if result.shown is not None:
            responses[get.label].append(result.shown)
    return {"Responses": responses, "UnprocessedKeys": unprocessed, **meter.for_all_tables()}


class _BatchReader:
    """Reads the items of a BatchGetItem until its reply reaches the size limit."""

    def __init__(self) -> None:
        self._item_bytes = self._json_bytes = 0

    async def read(self, session: Session, get: _ItemToGet) -> ItemRead | None:
        """Read one item. Returns None if the reply has no room for it."""
        if self._is_full():
            return None
        read = await read_item(session, await get.session.get(get.table.key_of(get.key)), get.clauses)
        self._item_bytes += read.size
        self._json_bytes += len(read.shown or b"")
        return None if self._is_full() else read

    def _is_full(self) -> bool:
        return self._item_bytes > limits.BATCH_REPLY_BYTES_MAX or self._json_bytes > limits.BATCH_JSON_BYTES_MAX


async def _validate_gets(call: Call, parts: Document) -> list[_ItemToGet]:
    if not parts:
        raise unquoted_violation("RequestItems", _NOT_EMPTY_RULE)
    for label, part in parts.items():
        if not 1 <= len(part["Keys"]) <= limits.BATCH_GETS_MAX:
            rule = f"have length less than or equal to {limits.BATCH_GETS_MAX}" if part["Keys"] else _NOT_EMPTY_RULE
            raise unquoted_violation(f"RequestItems.{label}.member.Keys", rule)
    # All tables must use the same form of projection.
    forms = {name: part[name] for part in parts.values() for name in _PROJECTION_PARAMETERS if name in part}
    if len(forms) > 1:
        parse_clauses(forms)
    if sum([len(part["Keys"]) for part in parts.values()]) > limits.BATCH_GETS_MAX:
        raise invalid("Too many items requested for the BatchGetItem call")
    gets = []
    for label, part in parts.items():
        name = _parse_table_name(label, partial(quote_value, parts))
        keys, clauses = [checked_item(key) for key in part["Keys"]], parse_clauses(part)
        if any(key in keys[:at] for at, key in enumerate(keys)):
            raise invalid(DUPLICATE_KEYS_MESSAGE)
        reading, table = await call.for_reading(name, part)
        for key in keys:
            table.check_key(key)
        gets += [_ItemToGet(label, table, key, clauses, reading.session) for key in keys]
    return gets


async def batch_write_item(call: Call, request: Document) -> Document:
    parts = request["RequestItems"]
    quoted = partial(quote_value, parts, _WRITES_BY_TABLE_SHAPE)
    if not parts:
        raise invalid("The requestItems parameter is required for BatchWriteItem")
    if not all(1 <= len(part) <= limits.BATCH_WRITES_MAX for part in parts.values()):
        raise _map_constraint_error(
            quoted(), "value", f"have length less than or equal to {limits.BATCH_WRITES_MAX}", _NOT_EMPTY_RULE
        )
    entries = [(label, entry) for label, part in parts.items() for entry in part]
    if len(entries) > limits.BATCH_WRITES_MAX:
        raise invalid("Too many items requested for the BatchWriteItem call")
    checked = [await _validate_write_request(call, _parse_table_name(label, quoted), entry) for label, entry in entries]
    if len({write.key for write in checked}) < len(checked):
        raise invalid(DUPLICATE_KEYS_MESSAGE)
    # Fail now if a table is read-only or full. Clients would retry unprocessed items forever.
    require_writable(call.session.store, [write.key for write in checked])
    require_room(call.session.store, [write.key for write in checked if write.kind == writes.PUT])
    meter = CapacityMeter(request)
    results = await try_each(
        call,
        checked,
        lambda session, one: call.audited(
            session, [one], writes.write_one(session, call.catalog, one, meter.is_wanted)
        ),
    )
    unprocessed: Document = {}
    for (label, entry), write, result in zip(entries, checked, _raise_if_all_failed(results), strict=True):
        if isinstance(result, Exception):
            unprocessed.setdefault(label, []).append(entry)
        else:
            meter.labels[write.table.name] = label
            meter.write(write.table, result)
    return {"UnprocessedItems": unprocessed, **meter.for_all_tables(), **collection_metrics(request, checked)}


async def _validate_write_request(call: Call, name: str, entry: Document) -> writes.Write:
    if len(entry) != 1:
        raise invalid(SEVERAL_TYPES_ERROR)
    await call.session.pause()  # Validating a large item is slow, so let other requests run.
    ((member, request),) = entry.items()
    try:
        kind = writes.PUT if member == "PutRequest" else writes.DELETE_ITEM
        return await validate_write(call, parse_write(kind, {"TableName": name, **request}))
    except KeyMismatch as error:
        raise error if isinstance(error, IndexMismatch) else invalid(KEY_MISMATCH_ERROR) from None


_TABLE_GETS_SHAPE: Final = structure("Keys", Keys=list_of(ATTRIBUTES), ConsistentRead=FLAG, **PROJECTION_PARAMETERS)
_WRITE_REQUEST_SHAPE: Final = structure(
    PutRequest=named("PutRequest", required(Item=ATTRIBUTES)),
    DeleteRequest=named("DeleteRequest", required(Key=ATTRIBUTES)),
)
_WRITES_BY_TABLE_SHAPE: Final = map_of(list_of(named("WriteRequest", _WRITE_REQUEST_SHAPE)))
OPERATIONS: Final = {
    "BatchGetItem": Operation(
        batch_get_item, structure("RequestItems", **CAPACITY_PARAMETER, RequestItems=map_of(_TABLE_GETS_SHAPE))
    ),
    "BatchWriteItem": Operation(
        batch_write_item,
        structure("RequestItems", **CAPACITY_PARAMETER, **METRICS_PARAMETER, RequestItems=_WRITES_BY_TABLE_SHAPE),
        has_older_wording=True,
    ),
}
