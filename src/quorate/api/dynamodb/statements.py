"""ExecuteStatement, BatchExecuteStatement and ExecuteTransaction, which run PartiQL.

A statement is translated into the same writes, queries and scans as the other operations use, so the same rules for
limits, rights, stream records and retries apply.
"""

from base64 import b64decode, b64encode
from collections.abc import Sequence
from typing import Final, NamedTuple

import msgspec
from xxhash import xxh3_64_digest

from quorate.api.dynamodb import batches, items, queries, transactions
from quorate.api.dynamodb.call import (
    ATTRIBUTES,
    FLAG,
    NAME,
    POSITIVE_INTEGER,
    TABLE_NAME,
    Call,
    Document,
    Operation,
    ReadResult,
)
from quorate.api.dynamodb.capacity import CAPACITY_PARAMETER, CapacityMeter, sum_capacity
from quorate.api.dynamodb.clauses import Clauses
from quorate.api.dynamodb.shapes import Shape, list_of, one_of, structure, validate_shape
from quorate.base.errors import CallerError, Forbidden
from quorate.base.failure import Failure
from quorate.data.session import Failed, Session
from quorate.data.tables import indexes, limits, statement_keys, writes
from quorate.data.tables.errors import KeyMismatch, TableError, invalid
from quorate.data.tables.expressions import syntax
from quorate.data.tables.expressions.partiql import Statement, parse_statement
from quorate.data.tables.storage import encode
from quorate.data.tables.table import Index, Table, check_size
from quorate.data.tables.values import TOO_DEEP_ERROR, Item, checked_item, depth_of

_WRITE_KINDS_BY_VERB: Final = {"UPDATE": writes.UPDATE, "DELETE": writes.DELETE_ITEM, "EXISTS": writes.CHECK}
_MISSING_KEY_MESSAGE: Final = "Where clause does not contain a mandatory equality on all key attributes"
_MIXED_STATEMENTS_MESSAGE: Final = "Read and write statements cannot be mixed in one request. Send them separately"
_BAD_TOKEN_MESSAGE: Final = "Given NextToken is not valid. Send it unchanged, with the same statement and parameters"
_TABLE_AND_INDEX_SHAPE: Final = structure(TableName=TABLE_NAME, IndexName=NAME)
_TOKEN_DIGEST_BYTES: Final = 8
_CODES_BY_FAILURE_KIND: Final = {"overloaded": "ThrottlingError", "caller": "ValidationError"}


class _SingleItemStatement(NamedTuple):
    """A statement that names one item."""

    table: Table
    key: Item
    clauses: Clauses
    write: items.ParsedWrite | None = None


async def execute_statement(call: Call, request: Document) -> Document:
    statement = _parse_request(request)
    request["TableName"] = statement.table  # The audit log takes the table's name from the request.
    if statement.verb == "SELECT":
        return ReadResult(await _run_select(call, request, statement))
    single = await _single_item_statement(call, request, statement)
    assert single.write is not None, "only a SELECT has none"
    reply = await items.apply_write(call, single.write)
    attributes = reply.get("Attributes")
    return {"Items": [attributes] if attributes else [], **_extract_capacity(reply)}


def _parse_request(request: Document, in_transaction: bool = False) -> Statement:
    statement = parse_statement(request["Statement"], request.get("Parameters", ()))
    if statement.verb == "EXISTS" and not in_transaction:
        raise invalid("EXISTS can only be used in ExecuteTransaction write requests.")
    if statement.returning != "NONE" and in_transaction:
        raise invalid("RETURNING clause is not supported in ExecuteTransaction.")
    names = validate_shape(_TABLE_AND_INDEX_SHAPE, {"TableName": statement.table, "IndexName": statement.index_name})
    return statement._replace(table=names["TableName"])


def _extract_capacity(reply: Document) -> Document:
    return {name: value for name, value in reply.items() if name == "ConsumedCapacity"}


async def _single_item_statement(
    call: Call, request: Document, statement: Statement, table: Table | None = None
) -> _SingleItemStatement:
    """Translate a statement that must name a whole primary key. Pass its `table` if that is known. Raises
    `TableError`."""
    verb = statement.verb
    if statement.index_name is not None:
        raise invalid("Reads of an index are only supported by ExecuteStatement with SELECT")
    table = table or await (call.readable if verb in ("SELECT", "EXISTS") else call.writable)(statement.table)
    exists = syntax.Call("attribute_exists", (syntax.Path((table.key_schema[0].name,)),))
    absent = syntax.Call("NOT", (exists,))
    options = {**request, "TableName": table.name, "ReturnValues": statement.returning}
    if verb == "INSERT":
        item, clauses = _inserted_item(table, statement), Clauses(absent)
        return _SingleItemStatement(
            table, item, clauses, items.ParsedWrite(writes.PUT, options, item, clauses, is_insert=True)
        )
    found = statement_keys.split_off_primary_key(table, statement.where)
    if found is None:
        raise invalid(_MISSING_KEY_MESSAGE)
    key, rest = found
    if verb == "SELECT":
        return _SingleItemStatement(table, key, Clauses(rest, projection=statement.projection, is_flat=True))
    if verb == "DELETE":  # Deleting an absent item succeeds, whatever the condition.
        clauses = Clauses(rest and syntax.Call("OR", (absent, rest)))
    else:
        clauses = Clauses(exists if rest is None else syntax.Call("AND", (exists, rest)), statement.actions)
    return _SingleItemStatement(
        table, key, clauses, items.ParsedWrite(_WRITE_KINDS_BY_VERB[verb], options, key, clauses)
    )


def _inserted_item(table: Table, statement: Statement) -> Item:
    value = statement.value or {}
    if "M" not in value:
        raise invalid("Unsupported operation: INSERT takes one tuple, such as {'id': 'a', 'total': 1}")
    item: Item = value["M"]
    check_size(item)
    if depth_of(value) - 1 > limits.NESTING_MAX:
        raise invalid(TOO_DEEP_ERROR)
    table.check_item(item)
    return item


async def _read_single_item(session: Session, request: Document, single: _SingleItemStatement) -> Document:
    """Read one item, and return a reply like that of GetItem."""
    read = await items.read_item(session, await session.get(single.table.key_of(single.key)), single.clauses)
    meter = CapacityMeter(request)
    meter.read(single.table, read.size, request.get("ConsistentRead", False))
    return ({} if read.shown is None else {"Item": read.shown}) | meter.for_one_table()


async def _run_select(call: Call, request: Document, statement: Statement) -> Document:
    clauses, start = Clauses(statement.where, projection=statement.projection, is_flat=True), _parse_next_token(request)
    named = request if statement.index_name is None else {**request, "IndexName": statement.index_name}
    call, table, index = await queries.find_table_and_index(call, named, clauses, start)
    descending, reverse = statement_keys.sort_directions((index or table).schema, statement.where, statement.order)
    if index is None and start is None and statement_keys.split_off_primary_key(table, statement.where):
        single = await _single_item_statement(call, request, statement, table)
        reply = await _read_single_item(call.session, request, single)
        return {"Items": [reply["Item"]] if "Item" in reply else [], **_extract_capacity(reply)}
    parts = statement_keys.queries_of(table, index, statement.where, descending)
    if parts is not None:
        queries.check_filter(table, index, clauses)
        parts = (
            parts
            if start is None
            else _remaining_queries(parts, indexes.sort_position_of(table, index, start), reverse)
        )
    meter, found, size, limit = CapacityMeter(request), list[Item](), 0, queries.limit_of(request)
    meter.include(table)
    for part in (
        [None] if parts is None else statement_keys.split_by_sort_key(table, index, statement.where, parts, reverse)
    ):
        if part is None:
            page = await queries.scan_page(call, table, index, start, limit)
        else:
            page = await queries.query_page(call, table, index, part.partition_key, part.places, reverse, limit)
        found += await queries.filter_and_project(call, request, clauses, page, table, index, meter)
        size, limit = size + page.size, limit - len(page.items)
        if page.full or size >= limits.PAGE_BYTES_MAX:
            return {"Items": found, **meter.for_one_table(), **_next_token(request, table, index, page.items[-1])}
    return {"Items": found, **meter.for_one_table()}


def _remaining_queries(parts: list[statement_keys.Query], start: bytes, reverse: bool) -> list[statement_keys.Query]:
    """Return the queries that remain after the item whose sort position is `start`."""
    for at, part in enumerate(parts):
        if part.places.contains(start):
            return [part._replace(places=part.places.after(start, reverse)), *parts[at + 1 :]]
    raise invalid(_BAD_TOKEN_MESSAGE)


def _next_token(request: Document, table: Table, index: Index | None, last: Item) -> Document:
    """Return the reply's fields for paging. `NextToken` holds the last key, and a hash that ties it to this
    statement."""
    key = table.key_attributes(last, index)
    packed = msgspec.msgpack.encode(key)
    return {"NextToken": b64encode(_token_digest(request, packed) + packed).decode(), "LastEvaluatedKey": key}


def _token_digest(request: Document, packed_key: bytes) -> bytes:
    return xxh3_64_digest(encode([request["Statement"], request.get("Parameters")]) + packed_key)


def _parse_next_token(request: Document) -> Item | None:
    """The key in `NextToken`. A client can forge one, so the caller validates it like an `ExclusiveStartKey`."""
    if "NextToken" not in request:
        return None
    try:
        raw = b64decode(request["NextToken"])
        if raw[:_TOKEN_DIGEST_BYTES] == _token_digest(request, raw[_TOKEN_DIGEST_BYTES:]):
            return checked_item(msgspec.msgpack.decode(raw[_TOKEN_DIGEST_BYTES:], type=dict[str, dict[str, str]]))
    except ValueError:
        pass
    raise invalid(_BAD_TOKEN_MESSAGE)


async def batch_execute_statement(call: Call, request: Document) -> Document:
    options = {name: value for name, value in request.items() if name in CAPACITY_PARAMETER}
    entries = [{**entry, **options} for entry in request["Statements"]]
    responses: list[Document] = [{} for _ in entries]
    singles: dict[int, _SingleItemStatement] = {}
    readers: dict[int, Call] = {}
    verbs: list[str] = []
    for at, entry in enumerate(entries):
        await call.session.database.long_steps.wait()
        try:
            statement = _parse_request(entry)
            verbs.append(statement.verb)
            request["TableName"] = responses[at]["TableName"] = statement.table
            table = None
            if statement.verb == "SELECT" and statement.index_name is None:
                readers[at], table = await call.for_reading(statement.table, entry)
            singles[at] = await _single_item_statement(call, entry, statement, table)
        except CallerError as error:
            responses[at]["Error"] = _batch_error(error)
    is_read = _are_all_reads(verbs)
    if len({single.table.key_of(single.key) for single in singles.values()}) < len(singles):
        raise invalid(batches.DUPLICATE_KEYS_MESSAGE)

    async def run(session: Session, at: int) -> Document:
        write = singles[at].write
        if write is None:
            return await _read_single_item(readers[at].session, entries[at], singles[at])
        return await items.apply_write(call._replace(session=session), write)

    consumed: list[Document] = []
    for at, result in zip(singles, await batches.try_each(call, list(singles), run), strict=True):
        if isinstance(result, Failed) and not is_read and call.attempt is not None and call.attempt.is_retry:
            # An earlier attempt may have applied the statement, so fail the whole batch as unknown. If the statement
            # got an `Error` instead, the client would run it a second time.
            raise Failed(Failure("unknown", result.failure.message))
        if isinstance(result, Exception):
            responses[at]["Error"] = _batch_error(result)
            continue
        consumed += _extract_capacity(result).values()
        if (item := result.get("Item", result.get("Attributes"))) is not None:
            responses[at]["Item"] = item
    reply = {"Responses": responses, **({"ConsumedCapacity": sum_capacity(consumed)} if consumed else {})}
    return ReadResult(reply) if is_read else reply


def _batch_error(error: Exception) -> Document:
    """The `Error` of one statement in a batch. That statement has written nothing."""
    if isinstance(error, TableError):
        return writes.reason_of(error)
    if isinstance(error, Failed):
        return {
            "Code": _CODES_BY_FAILURE_KIND.get(error.failure.kind, "InternalServerError"),
            "Message": error.failure.message,
        }
    return {"Code": "AccessDenied" if isinstance(error, Forbidden) else "ValidationError", "Message": str(error)}


def _are_all_reads(verbs: Sequence[str]) -> bool:
    """True if all statements are reads, and False if none is. Raises `TableError` if they are mixed."""
    if 0 < verbs.count("SELECT") < len(verbs):
        raise invalid(_MIXED_STATEMENTS_MESSAGE)
    return "SELECT" in verbs


async def execute_transaction(call: Call, request: Document) -> Document:
    entries, results, verbs = request["TransactStatements"], list[_SingleItemStatement | KeyMismatch](), []
    for entry in entries:
        await call.session.database.long_steps.wait()
        statement = _parse_request(entry, in_transaction=True)
        verbs.append(statement.verb)
        request["TableName"] = statement.table
        try:
            results.append(await _single_item_statement(call, entry, statement))
        except KeyMismatch as error:
            results.append(error)
    is_read, singles = _are_all_reads(verbs), transactions.without_mismatches(results)
    if is_read:
        return ReadResult(await transactions.run_read_transaction(call, request, [single[:3] for single in singles]))
    parsed = [single.write for single in singles if single.write is not None]
    return {"Responses": [], **await transactions.run_write_transaction(call, request, entries, parsed)}


_STATEMENT_PARAMETERS: Final = {
    "Statement": Shape(str, 1, limits.STATEMENT_CHARACTERS_MAX),
    "Parameters": list_of(ATTRIBUTES, 1),
    "ReturnValuesOnConditionCheckFailure": one_of("ALL_OLD", "NONE"),
}
_EXECUTE_STATEMENT_SHAPE: Final = structure(
    "Statement",
    **_STATEMENT_PARAMETERS,
    **CAPACITY_PARAMETER,
    ConsistentRead=FLAG,
    NextToken=Shape(str, 1, 32_768),
    Limit=POSITIVE_INTEGER,
)
_STATEMENT_BATCH_SHAPE: Final = list_of(
    structure("Statement", **_STATEMENT_PARAMETERS, ConsistentRead=FLAG), 1, limits.BATCH_WRITES_MAX
)
_TRANSACTION_SHAPE: Final = structure(
    "TransactStatements",
    TransactStatements=list_of(structure("Statement", **_STATEMENT_PARAMETERS), 1, limits.TRANSACTION_ITEMS_MAX),
    ClientRequestToken=Shape(str, 1, 36),
    **CAPACITY_PARAMETER,
)
OPERATIONS: Final = {
    "ExecuteStatement": Operation(execute_statement, _EXECUTE_STATEMENT_SHAPE),
    "BatchExecuteStatement": Operation(
        batch_execute_statement, structure("Statements", Statements=_STATEMENT_BATCH_SHAPE, **CAPACITY_PARAMETER)
    ),
    "ExecuteTransaction": Operation(execute_transaction, _TRANSACTION_SHAPE),
}
