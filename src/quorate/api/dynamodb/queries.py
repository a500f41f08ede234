"""The operations Query and Scan."""

from collections.abc import Sequence
from typing import Final

from quorate.api.dynamodb import legacy
from quorate.api.dynamodb.call import ATTRIBUTES, FLAG, ITEM_TABLE_NAME, NAME, TEXT, Call, Document, Operation
from quorate.api.dynamodb.capacity import CAPACITY_PARAMETER, CapacityMeter
from quorate.api.dynamodb.clauses import PLACEHOLDER_PARAMETERS, PROJECTION_PARAMETERS, Clauses, parse_clauses
from quorate.api.dynamodb.items import apply_projection
from quorate.api.dynamodb.shapes import Shape, one_of, structure, unquoted_violation, validation_error
from quorate.base.failure import Code, Failure
from quorate.base.keyspace import check_tag
from quorate.base.steps import Divided
from quorate.data.failures import Abandoned
from quorate.data.session import Failed
from quorate.data.tables import indexes, limits, reads
from quorate.data.tables.errors import TableError, invalid, invalid_parameter
from quorate.data.tables.expressions.evaluation import evaluate_in_steps, is_condition_met, is_long, paths_in
from quorate.data.tables.expressions.syntax import Path
from quorate.data.tables.key_ranges import KeyRange, range_of
from quorate.data.tables.table import KEY_MISMATCH_ERROR, Index, Table
from quorate.data.tables.values import Item, Value, checked_item
from quorate.interface.store import OTHER_SEGMENT, partitions_of_segment

_BAD_START_KEY_MESSAGE: Final = "The provided starting key is invalid"
_SEGMENTS_MAX: Final = 1_000_000
_INDEX_SEGMENTS_MAX: Final = 32
"""A parallel scan of an index with more segments than this reads the table instead. That may cost less, because each
segment would otherwise read all entries of the index.
"""


async def query(call: Call, request: Document) -> Document:
    _check_minimum(request, "Limit", 1)
    if "KeyConditions" not in request and "KeyConditionExpression" not in request:
        raise invalid("Either the KeyConditions or KeyConditionExpression parameter must be specified in the request.")
    clauses, start = parse_clauses(request, "FilterExpression", "KeyConditionExpression"), _parse_start_key(request)
    assert clauses.keys is not None, "one of the two parameters is there"
    _check_select(request, clauses)
    call, table, index = await find_table_and_index(call, request, clauses, start)
    schema, reverse = (index or table).schema, not request.get("ScanIndexForward", True)
    places = range_of(table, index, clauses.keys)
    for path in paths_in(clauses.condition) if clauses.condition else ():
        if (name := path.parts[0]) in dict(schema.attributes):
            what = "QueryFilter" if "QueryFilter" in request else "Filter Expression"
            raise invalid(f"{what} can only contain non-primary key attributes: Primary key attribute: {name}")
    check_filter(table, index, clauses)
    if start is not None:
        places = _range_after_start_key(places, indexes.sort_position_of(table, index, start), reverse)
    partition_key = clauses.keys[schema.partition[0].name].values[0]
    page = await query_page(call, table, index, partition_key, places, reverse, limit_of(request))
    return await _build_page_reply(call, request, clauses, page, table, index)


def limit_of(request: Document) -> int:
    """The most items that a page may read."""
    limit: int = request.get("Limit", limits.PAGE_BYTES_MAX)
    return limit


def check_filter(table: Table, index: Index | None, clauses: Clauses) -> None:
    """Raise `TableError` if the filter of a query uses attributes that its index does not project."""
    if (
        index
        and clauses.condition
        and (lacking := _unprojected_attributes(table, index, list(paths_in(clauses.condition))))
    ):
        raise invalid_parameter(
            f"Secondary index {index.name} does not project one or more filter attributes: [{lacking}]"
        )


async def query_page(
    call: Call, table: Table, index: Index | None, partition_key: Value, places: KeyRange, reverse: bool, limit: int
) -> reads.Page:
    session = call.session
    if index is None:
        return await reads.read_page(session, reads.query(session, table, places, reverse), table, None, limit)
    return await indexes.read_page(session, call.catalog.node, table, index, partition_key, places, reverse, limit)


async def scan_page(
    call: Call, table: Table, index: Index | None, start: Item | None, limit: int, segment: tuple[int, int] = (0, 1)
) -> reads.Page:
    """Read a page of a scan, or of one segment of it. A segment is a group of the ring's partitions."""
    session, node = call.session, call.catalog.node
    if index is None or segment[1] > _INDEX_SEGMENTS_MAX:
        return await reads.read_page(session, reads.scan(session, table, segment, start), table, index, limit)
    if start is not None:
        partition = node.ring().partition_of_slot(check_tag(table.bucket, table.key_of(start)[1]))
        if partition not in partitions_of_segment(segment, node.ring().partitions):
            raise Failed(Failure("caller", OTHER_SEGMENT, code=Code.OTHER_SEGMENT))
    places = (
        KeyRange(b"") if start is None else KeyRange(b"").after(indexes.sort_position_of(table, index, start), False)
    )
    return await indexes.read_page(session, node, table, index, None, places, False, limit, segment)


def _check_minimum(request: Document, name: str, lowest: int) -> None:
    if request.get(name, lowest) < lowest:
        raise unquoted_violation(name, f"have value greater than or equal to {lowest}")


def _range_after_start_key(places: KeyRange, start: bytes, reverse: bool) -> KeyRange:
    if not start.startswith(places.prefix):
        raise invalid("The provided starting key is outside query boundaries based on provided conditions")
    if not places.contains(start):
        raise invalid("The provided starting key does not match the range key predicate")
    return places.after(start, reverse)


async def scan(call: Call, request: Document) -> Document:
    _check_minimum(request, "Limit", 1)
    _check_minimum(request, "Segment", 0)
    clauses, start = parse_clauses(request, "FilterExpression"), _parse_start_key(request)
    segment, total = _parse_segment(request)
    _check_select(request, clauses)
    call, table, index = await find_table_and_index(call, request, clauses, start)
    try:
        page = await scan_page(call, table, index, start, limit_of(request), (segment, total))
    except Failed as error:
        if error.failure.code is not Code.OTHER_SEGMENT:
            raise
        advice = f"Please use ExclusiveStartKey with correct Segment. TotalSegments: {total} Segment: {segment}"
        raise invalid(f"{_BAD_START_KEY_MESSAGE}: Invalid ExclusiveStartKey. {advice}") from None
    return await _build_page_reply(call, request, clauses, page, table, index)


def _parse_segment(request: Document) -> tuple[int, int]:
    """Return the parameters `Segment` and `TotalSegments`. Raises `TableError`."""
    missing = "parameter is required but was not present in the request when"
    if "Segment" in request and "TotalSegments" not in request:
        raise invalid(f"The TotalSegments {missing} Segment parameter is present")
    if "TotalSegments" in request and "Segment" not in request:
        raise invalid(f"The Segment {missing} parameter TotalSegments is present")
    segment, total = request.get("Segment", 0), request.get("TotalSegments", 1)
    if segment >= total:
        raise invalid("The Segment parameter is zero-based and must be less than parameter TotalSegments")
    return segment, total


def _parse_start_key(request: Document) -> Item | None:
    try:
        return checked_item(request["ExclusiveStartKey"]) if "ExclusiveStartKey" in request else None
    except TableError as error:
        error.formerly(f"{_BAD_START_KEY_MESSAGE}: {error.older_wording}")
        raise


async def find_table_and_index(
    call: Call, request: Document, clauses: Clauses, start: Item | None
) -> tuple[Call, Table, Index | None]:
    """Find the table and index that a request reads, and validate the request against them. Also return the call that
    must read them (`Call.for_reading`)."""
    call, table = await call.for_reading(request["TableName"], request)
    index = None
    if "IndexName" in request and table.index(request["IndexName"]) is None:
        table = await call.catalog.describe(call.session, table.name)  # Another node may just have added the index.
    if "IndexName" in request and (index := table.index(request["IndexName"])) is None:
        raise invalid(f"The table does not have the specified index: {request['IndexName']}")
    if index is not None and not index.local:
        _check_global_index_read(request, clauses, table, index)
    if start is not None:
        attributes = dict(table.schema.attributes + (index.schema.attributes if index else ()))
        if attributes.keys() != start.keys():
            raise invalid(_BAD_START_KEY_MESSAGE)
        if not all(start.get(name, {}).get(kind) for name, kind in attributes.items()):
            raise invalid(f"{_BAD_START_KEY_MESSAGE}: {KEY_MISMATCH_ERROR}")
        table.check_key(table.key_attributes(start))
    return call, table, index


def _check_select(request: Document, clauses: Clauses) -> None:
    select = request.get("Select")
    if select == "SPECIFIC_ATTRIBUTES" and not clauses.projection:
        raise validation_error(
            f"Must specify the AttributesToGet or ProjectionExpression when choosing to get {select}"
        )
    if clauses.projection and select not in (None, "SPECIFIC_ATTRIBUTES"):
        parameter = "AttributesToGet" if "AttributesToGet" in request else "ProjectionExpression"
        chosen = "only the Count" if select == "COUNT" else select
        raise validation_error(f"Cannot specify the {parameter} when choosing to get {chosen}")
    if select == "ALL_PROJECTED_ATTRIBUTES" and "IndexName" not in request:
        raise validation_error("ALL_PROJECTED_ATTRIBUTES can be used only when Querying using an IndexName")


def _check_global_index_read(request: Document, clauses: Clauses, table: Table, index: Index) -> None:
    if request.get("ConsistentRead"):
        raise invalid("Consistent reads are not supported on global secondary indexes")
    if index.projection == "ALL":
        return
    if request.get("Select") == "ALL_ATTRIBUTES":
        refusal = f"Select type ALL_ATTRIBUTES is not supported for global secondary index {index.name}"
        raise invalid_parameter(f"{refusal} because its projection type is not ALL")
    if lacking := _unprojected_attributes(table, index, clauses.projection):
        raise invalid_parameter(f"Global secondary index {index.name} does not project [{lacking}]")


def _unprojected_attributes(table: Table, index: Index, paths: Sequence[Path]) -> str:
    """The attributes in these paths that the index does not project, separated by commas."""
    held = {*index.included, *dict(table.schema.attributes + index.schema.attributes)}
    names = dict.fromkeys([str(path.parts[0]) for path in paths if index.projection != "ALL"])
    return ", ".join([name for name in names if name not in held])


async def filter_and_project(
    call: Call,
    request: Document,
    clauses: Clauses,
    page: reads.Page,
    table: Table,
    index: Index | None,
    meter: CapacityMeter,
) -> list[Item]:
    """Filter and project the items of a page, and add their capacity to `meter`."""
    consistent = request.get("ConsistentRead", False)
    meter.read(table, page.size, consistent, index)
    if index is None and clauses.condition is None and not clauses.projection:
        return page.items
    # If a local index does not project a requested attribute, the query fetches it from the table.
    fetches = index is not None and index.local and (request.get("Select") == "ALL_ATTRIBUTES" or clauses.projection)
    items: list[Item] = []

    def select() -> Divided[None]:
        condition, is_stepped = clauses.condition, clauses.condition is not None and is_long(clauses.condition)
        for item in page.items:
            entry = (index and table.entry(item, index)) or item
            judged = item if index and index.local else entry
            if condition is not None and is_stepped:
                is_met = yield from evaluate_in_steps(condition, judged)
            else:
                is_met = condition is None or is_condition_met(condition, judged)
            if is_met:
                items.append(apply_projection(item if fetches else entry, clauses))
                if fetches and not items[-1].keys() <= entry.keys():
                    meter.read_item(table, item, consistent)
            yield
            if not call.session.connected:
                raise Abandoned

    await call.session.database.long_steps.run(select())
    return items


async def _build_page_reply(
    call: Call, request: Document, clauses: Clauses, page: reads.Page, table: Table, index: Index | None
) -> Document:
    meter = CapacityMeter(request)
    items = await filter_and_project(call, request, clauses, page, table, index, meter)
    reply: Document = {"Count": len(items), "ScannedCount": len(page.items), **meter.for_one_table()}
    if request.get("Select") != "COUNT":
        reply["Items"] = items
    if page.full:
        reply["LastEvaluatedKey"] = table.key_attributes(page.items[-1], index)
    return reply


_READ_PARAMETERS: Final = {
    "Select": one_of("SPECIFIC_ATTRIBUTES", "COUNT", "ALL_ATTRIBUTES", "ALL_PROJECTED_ATTRIBUTES"),
    "IndexName": NAME,
    **CAPACITY_PARAMETER,
    "TableName": ITEM_TABLE_NAME,
    "ConditionalOperator": legacy.CONDITIONAL_OPERATOR,
    **PROJECTION_PARAMETERS,
    **PLACEHOLDER_PARAMETERS,
    "ConsistentRead": FLAG,
    "ExclusiveStartKey": ATTRIBUTES,
    "FilterExpression": TEXT,
    "Limit": Shape(int),
}
_QUERY_SHAPE: Final = structure(
    "TableName",
    **_READ_PARAMETERS,
    QueryFilter=legacy.CONDITIONS_SHAPE,
    KeyConditions=legacy.CONDITIONS_SHAPE,
    KeyConditionExpression=TEXT,
    ScanIndexForward=FLAG,
)
_SCAN_SHAPE: Final = structure(
    "TableName",
    **_READ_PARAMETERS,
    ScanFilter=legacy.CONDITIONS_SHAPE,
    TotalSegments=Shape(int, 1, _SEGMENTS_MAX),
    Segment=Shape(int, high=_SEGMENTS_MAX - 1),
)
OPERATIONS: Final = {
    "Query": Operation(query, _QUERY_SHAPE),
    "Scan": Operation(scan, _SCAN_SHAPE, has_older_wording=True),
}
