"""The operations TransactWriteItems and TransactGetItems."""

import hashlib
from collections.abc import Sequence
from typing import Final

import msgspec

from quorate.api.dynamodb.call import ATTRIBUTES, TABLE_NAME, TEXT, Call, Document, Operation
from quorate.api.dynamodb.capacity import CAPACITY_PARAMETER, METRICS_PARAMETER, CapacityMeter, collection_metrics
from quorate.api.dynamodb.clauses import NAMES_PARAMETER, Clauses, parse_clauses
from quorate.api.dynamodb.items import TABLE_AND_CONDITION, ParsedWrite, parse_write, read_item, validate_write
from quorate.api.dynamodb.shapes import Shape, list_of, required, structure
from quorate.base.keyspace import TOKEN_BUCKET
from quorate.data.keys import Key
from quorate.data.tables import limits, reads, writes
from quorate.data.tables.errors import KeyMismatch, TableError, invalid
from quorate.data.tables.expressions.syntax import Constant
from quorate.data.tables.idempotency import Token
from quorate.data.tables.storage import ITEM_DECODER, load
from quorate.data.tables.table import Table
from quorate.data.tables.values import Item, checked_item, item_size, value_size
from quorate.data.tables.writes import TransactionCancelled, Write

_WRITE_KINDS_BY_MEMBER: Final = {
    "ConditionCheck": writes.CHECK,
    "Put": writes.PUT,
    "Delete": writes.DELETE_ITEM,
    "Update": writes.UPDATE,
}
_NO_ATTRIBUTES: Final = msgspec.Raw(b"{}")


async def transact_write_items(call: Call, request: Document) -> Document:
    parsed = [await _parse_write_entry(call, entry) for entry in request["TransactItems"]]
    return await run_write_transaction(call, request, request["TransactItems"], parsed)


async def run_write_transaction(
    call: Call, request: Document, entries: list[Document], parsed: list[ParsedWrite]
) -> Document:
    """Apply writes as one transaction. `entries` are the unparsed writes. A request that reuses a `ClientRequestToken`
    must repeat the same `entries`."""
    checked = without_mismatches([await _validate_write_entry(call, entry) for entry in parsed])
    _check_distinct_keys([write.key for write in checked])
    if (size := sum(map(_write_size, checked))) > limits.TRANSACTION_BYTES_MAX:
        raise invalid(f"Transaction payload size cannot exceed 4MB. Payload Size: {size}")
    token = _idempotency_token(call, request, entries)
    if token is not None:
        await call.catalog.prepare_bucket(call.session, TOKEN_BUCKET)
    results = await call.audited(call.session, checked, writes.write_all(call.session, call.catalog, checked, token))
    meter = CapacityMeter(request, "Read" if results is None else "Write")
    for at, write in enumerate(checked):
        if results is not None:
            meter.write(write.table, results[at])
        elif meter.is_wanted:
            stored = await load(call.session, write.key, ITEM_DECODER)
            meter.read_item(write.table, stored, consistent=True)
    return meter.for_all_tables() | collection_metrics(
        request, [write for write in checked if write.kind != writes.CHECK]
    )


async def _parse_write_entry(call: Call, entry: Document) -> ParsedWrite:
    if not entry:
        raise invalid("Invalid Request: TransactWriteRequest should contain Delete or Put or Update request")
    if len(entry) > 1:
        raise invalid("TransactItems can only contain one of Check, Put, Update or Delete")
    await call.session.pause()  # Validating a large item is slow, so let other requests run.
    ((member, request),) = entry.items()
    return parse_write(_WRITE_KINDS_BY_MEMBER[member], request)


async def _validate_write_entry(call: Call, parsed: ParsedWrite) -> Write | KeyMismatch:
    await call.session.pause()
    try:
        return await validate_write(call, parsed)
    except KeyMismatch as error:
        return error


def _write_size(write: Write) -> int:
    values = [action.operand.value for action in write.actions if isinstance(action.operand, Constant)]
    return item_size(write.item) + sum(map(value_size, values))


def _idempotency_token(call: Call, request: Document, entries: list[Document]) -> Token | None:
    attempt = call.attempt
    if "ClientRequestToken" in request:
        digest = hashlib.sha256(msgspec.json.encode(entries, order="sorted")).hexdigest()
        return Token(f"{call.session.account.name}/{request['ClientRequestToken']}".encode(), digest, attempt)
    if attempt is not None:
        return Token(attempt.request_id.encode(), "", attempt)
    return None


def without_mismatches[T](results: Sequence[T | KeyMismatch]) -> list[T]:
    """Return `results` if none of them is a `KeyMismatch`. Otherwise cancel the transaction by raising
    `TransactionCancelled`."""
    valid = [result for result in results if not isinstance(result, KeyMismatch)]
    if len(valid) < len(results):
        # DynamoDB reports only the first mismatch.
        first = next(result for result in results if isinstance(result, KeyMismatch))
        raise TransactionCancelled([first if result is first else None for result in results])
    return valid


def _check_distinct_keys(keys: Sequence[Key]) -> None:
    if len(set(keys)) < len(keys):
        raise invalid("Transaction request cannot include multiple operations on one item")


async def transact_get_items(call: Call, request: Document) -> Document:
    gets = [entry["Get"] for entry in request["TransactItems"]]
    clauses = [parse_clauses(get) for get in gets]
    checked = without_mismatches([await _validate_get(call, get) for get in gets])
    return await run_read_transaction(call, request, [(*one, its) for one, its in zip(checked, clauses, strict=True)])


async def run_read_transaction(call: Call, request: Document, gets: Sequence[tuple[Table, Item, Clauses]]) -> Document:
    """Read the items with these keys as one transaction."""
    keys = [table.key_of(key) for table, key, _ in gets]
    _check_distinct_keys(keys)
    meter, size, responses = CapacityMeter(request, "Read"), 0, []
    for (table, _, clauses), found in zip(gets, await reads.snapshot(call.session, keys), strict=True):
        read = await read_item(call.session, found, clauses)
        size += read.size
        if size > limits.TRANSACTION_BYTES_MAX:
            raise invalid(writes.TRANSACTION_TOO_LARGE)
        meter.read(table, read.size, consistent=True)
        responses.append({} if read.shown in (None, _NO_ATTRIBUTES) else {"Item": read.shown})
    return {"Responses": responses, **meter.for_all_tables()}


async def _validate_get(call: Call, get: Document) -> tuple[Table, Item] | KeyMismatch:
    key = checked_item(get["Key"])
    table = await call.readable(get["TableName"])
    try:
        table.check_key(key)
    except TableError as error:
        return KeyMismatch(str(error))
    return table, key


_WRITE_ENTRY_SHAPE: Final = structure(
    ConditionCheck=structure("TableName", "Key", "ConditionExpression", Key=ATTRIBUTES, **TABLE_AND_CONDITION),
    Put=structure("TableName", "Item", Item=ATTRIBUTES, **TABLE_AND_CONDITION),
    Delete=structure("TableName", "Key", Key=ATTRIBUTES, **TABLE_AND_CONDITION),
    Update=structure(
        "TableName", "Key", "UpdateExpression", Key=ATTRIBUTES, UpdateExpression=TEXT, **TABLE_AND_CONDITION
    ),
)
_GET_ENTRY_SHAPE: Final = structure(
    "TableName", "Key", TableName=TABLE_NAME, Key=ATTRIBUTES, ProjectionExpression=TEXT, **NAMES_PARAMETER
)
_TRANSACT_WRITE_SHAPE: Final = structure(
    "TransactItems",
    TransactItems=list_of(_WRITE_ENTRY_SHAPE, 1, limits.TRANSACTION_ITEMS_MAX),
    ClientRequestToken=Shape(str, 1, 36),
    **CAPACITY_PARAMETER,
    **METRICS_PARAMETER,
)
_TRANSACT_GET_SHAPE: Final = structure(
    "TransactItems",
    TransactItems=list_of(required(Get=_GET_ENTRY_SHAPE), 1, limits.TRANSACTION_ITEMS_MAX),
    **CAPACITY_PARAMETER,
)
OPERATIONS: Final = {
    "TransactWriteItems": Operation(transact_write_items, _TRANSACT_WRITE_SHAPE, has_older_wording=True),
    "TransactGetItems": Operation(transact_get_items, _TRANSACT_GET_SHAPE, has_older_wording=True),
}
