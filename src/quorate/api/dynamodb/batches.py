"""BatchGetItem and BatchWriteItem. The whole batch is checked first. Items that then fail are unprocessed."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final, NamedTuple, TypeVar

from quorate.api.dynamodb.call import ATTRIBUTES, FLAG, TABLE_NAME, Call, Document, Operation
from quorate.api.dynamodb.capacity import CAPACITY, METRICS, Meter, collection_metrics
from quorate.api.dynamodb.clauses import PROJECTION, Clauses, clauses_of
from quorate.api.dynamodb.items import checked_write, projected
from quorate.api.dynamodb.shapes import checked_request, list_of, map_of, shown, structure, violations
from quorate.core.errors import CallerError
from quorate.core.tables import limits
from quorate.core.tables.errors import Mismatch, invalid
from quorate.core.tables.table import KEY_MISMATCH, Table
from quorate.core.tables.values import SEVERAL_TYPES, Item, checked_item, item_size
from quorate.data import session as sessions
from quorate.data.fan_out import for_each
from quorate.data.session import Failed
from quorate.data.tables import writes
from quorate.data.tables.storage import ITEMS, load

T = TypeVar("T")
R = TypeVar("R")

_DUPLICATES: Final = "Provided list of item keys contains duplicates"
_NAMED: Final = structure(TableName=TABLE_NAME)


class _Get(NamedTuple):
    label: str
    """The table, as the request names it."""
    table: Table
    key: Item
    clauses: Clauses


def _table_name(label: str) -> str:
    name: str = checked_request(_NAMED, {"TableName": label})["TableName"]
    return name


def _parts(request: Document, operation: str) -> Document:
    if not request.get("RequestItems"):
        raise invalid(f"The requestItems parameter is required for {operation}")
    parts: Document = request["RequestItems"]
    return parts


async def _try_each(call: Call, parts: Sequence[T], run: Callable[[T], sessions.Operation[R]]) -> list[R | Exception]:
    """The result or the failure of each part. Raises if all have failed."""

    async def attempt(part: T) -> R | Exception:
        try:
            return await run(part)
        except (Failed, CallerError) as error:
            return error

    results = await for_each(call.session, parts, attempt)
    failures = [result for result in results if isinstance(result, Exception)]
    if len(failures) == len(results):
        raise max(failures, key=lambda error: isinstance(error, Failed) and error.failure.kind == "unknown")
    return results


async def batch_get_item(call: Call, request: Document) -> Document:
    parts = _parts(request, "BatchGetItem")
    gets = await _checked_gets(call, parts)
    results = await _try_each(call, gets, lambda get: load(call.session, get.table.key_of(get.key), ITEMS))
    responses: dict[str, list[Item]] = {label: [] for label in parts}
    unprocessed: Document = {}
    meter, size = Meter(request), 0
    for get, result in zip(gets, results, strict=True):
        size += 0 if isinstance(result, Exception) else item_size(result)
        if isinstance(result, Exception) or size > limits.BATCH_REPLY_BYTES_MAX:
            unprocessed.setdefault(get.label, {**parts[get.label], "Keys": []})["Keys"].append(get.key)
            continue
        meter.read_item(get.table, result, parts[get.label].get("ConsistentRead", False))
        if result is not None:
            responses[get.label].append(projected(result, get.clauses))
    return {"Responses": responses, "UnprocessedKeys": unprocessed, **meter.of_all()}


async def _checked_gets(call: Call, parts: Document) -> list[_Get]:
    for label, part in parts.items():
        if len(part["Keys"]) > limits.BATCH_GETS_MAX:
            rule = f"Member must have length less than or equal to {limits.BATCH_GETS_MAX}"
            raise violations(f"Value at 'RequestItems.{label}.member.Keys' failed to satisfy constraint: {rule}")
    if sum([len(part["Keys"]) for part in parts.values()]) > limits.BATCH_GETS_MAX:
        raise invalid("Too many items requested for the BatchGetItem call")
    gets = []
    for label, part in parts.items():
        name, keys, clauses = _table_name(label), [checked_item(key) for key in part["Keys"]], clauses_of(part)
        if any(key in keys[:at] for at, key in enumerate(keys)):
            raise invalid(_DUPLICATES)
        table = await call.readable(name)
        for key in keys:
            table.check_key(key)
        gets += [_Get(label, table, key, clauses) for key in keys]
    return gets


async def batch_write_item(call: Call, request: Document) -> Document:
    parts = _parts(request, "BatchWriteItem")
    for part in parts.values():
        if not 1 <= len(part) <= limits.BATCH_WRITES_MAX:
            rules = (
                f"less than or equal to {limits.BATCH_WRITES_MAX}, Member must have length greater than or equal to 1"
            )
            rule = f"Map value must satisfy constraint: [Member must have length {rules}]"
            raise violations(f"Value '{shown(parts)}' at 'requestItems' failed to satisfy constraint: {rule}")
    entries = [(label, entry) for label, part in parts.items() for entry in part]
    if len(entries) > limits.BATCH_WRITES_MAX:
        raise invalid("Too many items requested for the BatchWriteItem call")
    checked = [await _checked_entry(call, _table_name(label), entry) for label, entry in entries]
    if len({write.key for write in checked}) < len(checked):
        raise invalid(_DUPLICATES)
    meter = Meter(request)
    results = await _try_each(
        call, checked, lambda one: writes.write_one(call.session, call.catalog, one, meter.is_wanted)
    )
    unprocessed: Document = {}
    for (label, entry), write, result in zip(entries, checked, results, strict=True):
        if isinstance(result, Exception):
            unprocessed.setdefault(label, []).append(entry)
        else:
            meter.write(write.table, result)
    metrics = collection_metrics(request, checked)
    return {
        "UnprocessedItems": unprocessed,
        **meter.of_all(),
        **({"ItemCollectionMetrics": metrics} if metrics else {}),
    }


async def _checked_entry(call: Call, name: str, entry: Document) -> writes.Write:
    if len(entry) != 1:
        raise invalid(SEVERAL_TYPES)
    await call.session.pause()  # Checking a large item takes a while.
    ((member, request),) = entry.items()
    try:
        kind = writes.PUT if member == "PutRequest" else writes.DELETE_ITEM
        return await checked_write(call, kind, {"TableName": name, **request})
    except Mismatch as error:
        raise error if "Index Key" in str(error) else invalid(KEY_MISMATCH) from None


_GETS: Final = structure("Keys", Keys=list_of(ATTRIBUTES, 1), ConsistentRead=FLAG, **PROJECTION)
_WRITE: Final = structure(PutRequest=structure("Item", Item=ATTRIBUTES), DeleteRequest=structure("Key", Key=ATTRIBUTES))
OPERATIONS: Final = {
    "BatchGetItem": Operation(batch_get_item, structure("RequestItems", **CAPACITY, RequestItems=map_of(_GETS))),
    "BatchWriteItem": Operation(
        batch_write_item, structure("RequestItems", **CAPACITY, **METRICS, RequestItems=map_of(list_of(_WRITE)))
    ),
}
