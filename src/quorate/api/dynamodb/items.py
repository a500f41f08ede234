"""GetItem, PutItem, UpdateItem and DeleteItem. Batches and transactions check their items with the same functions."""

from functools import partial
from typing import Final, NamedTuple

import msgspec

from quorate.api.dynamodb import legacy
from quorate.api.dynamodb.call import ATTRIBUTES, FLAG, ITEM_TABLE_NAME, TABLE_NAME, TEXT, Call, Document, Operation
from quorate.api.dynamodb.capacity import CAPACITY_PARAMETER, METRICS_PARAMETER, CapacityMeter, collection_metrics
from quorate.api.dynamodb.clauses import PLACEHOLDER_PARAMETERS, PROJECTION_PARAMETERS, Clauses, parse_clauses
from quorate.api.dynamodb.shapes import Shape, one_of, structure, validation_error
from quorate.data.session import Session
from quorate.data.tables import idempotency, writes
from quorate.data.tables.errors import TableError, WrongOperandType, invalid, invalid_parameter
from quorate.data.tables.expressions import syntax
from quorate.data.tables.expressions.evaluation import evaluate_in_steps, project, project_flat
from quorate.data.tables.expressions.syntax import Constant
from quorate.data.tables.limits import LONG_JSON_BYTES
from quorate.data.tables.storage import ITEM_DECODER, decoded, encode, json_bytes, load, wait_to_decode
from quorate.data.tables.table import check_size
from quorate.data.tables.values import Item, checked_item, item_size
from quorate.data.tables.writes import CHECK, DELETE_ITEM, PUT, UPDATE, Write, Written
from quorate.dynamo.requests import GetResult

_RETURN_PARAMETERS: Final = frozenset(("ReturnValues", *CAPACITY_PARAMETER, *METRICS_PARAMETER))
_EXPECTED_ITEM: Final = "QuorateExpectedItem"
"""The dashboard's extension of DeleteItem: the whole item must equal this one. DynamoDB's own conditions cannot rule
out an attribute that another client has added."""


def apply_projection(item: Item, clauses: Clauses) -> Item:
    return (project_flat if clauses.is_flat else project)(item, clauses.projection) if clauses.projection else item


class ItemRead(NamedTuple):
    shown: msgspec.Raw | None
    """The projected item as JSON, which takes far less memory than the decoded item. It is None if there is no item,
    or if a filter has excluded it."""
    size: int
    """The size of the whole item, for limits and billing."""


async def read_item(session: Session, found: GetResult, clauses: Clauses) -> ItemRead:
    """Decode, filter and project a stored item. Raises `Failed` if the node has no memory for a large one."""
    is_large = json_bytes(found) > LONG_JSON_BYTES
    if is_large:
        await wait_to_decode(session, found)
    item = decoded(found, ITEM_DECODER)
    if item is None:
        return ItemRead(None, 0)
    if clauses.condition and not await session.database.long_steps.run(evaluate_in_steps(clauses.condition, item)):
        return ItemRead(None, item_size(item))
    shown = encode(apply_projection(item, clauses))
    if is_large:
        session.reserve(len(shown))
    return ItemRead(msgspec.Raw(shown), item_size(item))


async def get_item(call: Call, request: Document) -> Document:
    key, clauses = checked_item(request["Key"]), parse_clauses(request)
    call, table = await call.for_reading(request["TableName"], request)
    table.check_key(key)
    item = await load(call.session, table.key_of(key), ITEM_DECODER)
    reply = {} if item is None else {"Item": apply_projection(item, clauses)}
    if "ReturnConsumedCapacity" in request:
        meter = CapacityMeter(request)
        meter.read_item(table, item, request.get("ConsistentRead", False))
        reply |= meter.for_one_table()
    return reply


class ParsedWrite(NamedTuple):
    """A parsed write that has yet to be checked against its table's schema."""

    kind: int
    """The kind of write, such as `PUT`, `UPDATE` or `CHECK`."""
    request: Document
    item: Item
    """The whole item for a put, and only its key for other writes."""
    clauses: Clauses
    is_insert: bool = False


def parse_write(kind: int, request: Document) -> ParsedWrite:
    """Validate the item or key of a write, and parse its clauses. Raises `TableError`."""
    if kind == PUT:
        return ParsedWrite(kind, request, checked_item(request["Item"]), parse_clauses(request, "ConditionExpression"))
    clauses = parse_clauses(request, *(["UpdateExpression"] if kind == UPDATE else []), "ConditionExpression")
    if kind == DELETE_ITEM and _EXPECTED_ITEM in request:
        clauses = _requiring_item(clauses, checked_item(request[_EXPECTED_ITEM]))
    return ParsedWrite(kind, request, checked_item(request["Key"]), clauses)


def _requiring_item(clauses: Clauses, item: Item) -> Clauses:
    is_equal = syntax.Call("=", (syntax.Path(()), Constant({"M": item})))
    return clauses._replace(
        condition=syntax.Call("AND", (clauses.condition, is_equal)) if clauses.condition else is_equal
    )


async def validate_write(call: Call, parsed: ParsedWrite) -> Write:
    """Validate a write against its table's schema and the user's rights. Raises `TableError`."""
    kind, request, item, clauses, is_insert = parsed
    if kind == PUT:
        check_size(item)
    table = await (call.readable if kind == CHECK else call.writable)(request["TableName"])
    if kind == PUT:
        table.check_item(item)
    else:
        table.check_key(item)
    for action in clauses.actions:
        if (name := action.path.parts[0]) in item:
            raise invalid_parameter(f"Cannot update attribute {name}. This attribute is part of the key")
    if table.indexes:
        table.check_index_keys(_constant_assignments(clauses), by_update=True)
    reports_item = request.get("ReturnValuesOnConditionCheckFailure") == "ALL_OLD"
    creates = not clauses.actions or any(action.verb in ("SET", "ADD") for action in clauses.actions)
    is_retry = call.attempt is not None and call.attempt.is_retry
    return Write(table, kind, item, clauses.condition, clauses.actions, reports_item, creates, is_retry, is_insert)


def _constant_assignments(clauses: Clauses) -> Item:
    """The top-level attributes that an update sets to constants, with these constants."""
    return {
        str(path.parts[0]): operand.value
        for verb, path, operand in clauses.actions
        if verb == "SET" and len(path.parts) == 1 and isinstance(operand, Constant)
    }


async def write_item(kind: int, call: Call, request: Document) -> Document:
    wanted = request.get("ReturnValues", "NONE")
    try:
        if kind != UPDATE and wanted not in ("NONE", "ALL_OLD"):
            raise invalid("ReturnValues can only be ALL_OLD or NONE")
        parsed = parse_write(kind, request)
    except TableError as error:
        raise validation_error(str(error)) if error.kind == "ValidationException" else error from None
    try:
        return await apply_write(call, parsed)
    except WrongOperandType:
        if "AttributeUpdates" in request:
            raise invalid("Type mismatch for attribute to update") from None
        raise


async def apply_write(call: Call, parsed: ParsedWrite) -> Document:
    """Validate and apply one write, and return a reply like that of UpdateItem."""
    write, request, session, catalog = await validate_write(call, parsed), parsed.request, call.session, call.catalog
    if call.attempt is not None and write.actions and idempotency.are_needed(write):
        build_reply = partial(_build_write_reply, request, write)
        return await call.audited(
            session, [write], idempotency.update_once(session, catalog, write, call.attempt, build_reply)
        )
    needs_old = request.get("ReturnValues", "NONE") != "NONE" or request.get("ReturnConsumedCapacity", "NONE") != "NONE"
    written = await call.audited(session, [write], writes.write_one(session, catalog, write, needs_old))
    return _build_write_reply(request, write, written)


def _build_write_reply(request: Document, write: Write, written: Written) -> Document:
    if _RETURN_PARAMETERS.isdisjoint(request):
        return {}
    meter, wanted = CapacityMeter(request), request.get("ReturnValues", "NONE")
    meter.write(write.table, written)
    reply = meter.for_one_table()
    if attributes := _returned_attributes(wanted, write, written):
        reply["Attributes"] = attributes
    for (metrics,) in collection_metrics(request, [write]).get("ItemCollectionMetrics", {}).values():
        reply["ItemCollectionMetrics"] = metrics
    return reply


def _returned_attributes(wanted: str, write: Write, written: Written) -> Item | None:
    item = written.old if wanted.endswith("OLD") else written.new
    if wanted == "NONE" or item is None:
        return None
    if wanted.startswith("ALL"):
        return item
    return project(item, [action.path for action in write.actions])


_CONDITION_PARAMETERS: Final = {
    "ConditionExpression": TEXT,
    "ReturnValuesOnConditionCheckFailure": one_of("ALL_OLD", "NONE"),
    **PLACEHOLDER_PARAMETERS,
}
TABLE_AND_CONDITION: Final = {"TableName": TABLE_NAME, **_CONDITION_PARAMETERS}
# An error lists the invalid parameters in the order of the shape, so these shapes follow DynamoDB's order.
_LEADING_WRITE_PARAMETERS: Final[dict[str, Shape]] = {
    "TableName": ITEM_TABLE_NAME,
    "ReturnValues": one_of("ALL_NEW", "UPDATED_OLD", "ALL_OLD", "NONE", "UPDATED_NEW"),
    "ConditionalOperator": legacy.CONDITIONAL_OPERATOR,
}
_TRAILING_WRITE_PARAMETERS: Final = {
    **_CONDITION_PARAMETERS,
    **CAPACITY_PARAMETER,
    **METRICS_PARAMETER,
    "Expected": legacy.EXPECTED_SHAPE,
}
_UPDATE_ITEM_PARAMETERS: Final = {
    **CAPACITY_PARAMETER,
    **_LEADING_WRITE_PARAMETERS,
    **_TRAILING_WRITE_PARAMETERS,
    "TableName": TABLE_NAME,
    "UpdateExpression": TEXT,
    "AttributeUpdates": legacy.ATTRIBUTE_UPDATES,
}
_GET_ITEM_PARAMETERS: Final = {
    **CAPACITY_PARAMETER,
    "TableName": ITEM_TABLE_NAME,
    "Key": ATTRIBUTES,
    "ConsistentRead": FLAG,
    **PROJECTION_PARAMETERS,
}
OPERATIONS: Final = {
    "GetItem": Operation(get_item, structure("TableName", "Key", **_GET_ITEM_PARAMETERS)),
    "PutItem": Operation(
        partial(write_item, PUT),
        structure("TableName", "Item", **_LEADING_WRITE_PARAMETERS, Item=ATTRIBUTES, **_TRAILING_WRITE_PARAMETERS),
    ),
    "DeleteItem": Operation(
        partial(write_item, DELETE_ITEM),
        structure(
            "TableName",
            "Key",
            **_LEADING_WRITE_PARAMETERS,
            **_TRAILING_WRITE_PARAMETERS,
            Key=ATTRIBUTES,
            **{_EXPECTED_ITEM: ATTRIBUTES},
        ),
    ),
    "UpdateItem": Operation(
        partial(write_item, UPDATE), structure("TableName", "Key", **_UPDATE_ITEM_PARAMETERS, Key=ATTRIBUTES)
    ),
}
