"""The operations of DynamoDB Streams. A shard iterator encodes the reader's position, so any node can serve it."""

import hashlib
import re
from collections.abc import Callable
from functools import partial
from typing import Final, NamedTuple

from quorate.api.dynamodb.call import NAME, Call, Document, Operation
from quorate.api.dynamodb.descriptions import created_ms_of, describe_key_schema, stream_arn, stream_label
from quorate.api.dynamodb.shapes import TABLE_ARN, Shape, one_of, structure
from quorate.base.failure import Failure
from quorate.data import session as sessions
from quorate.data.keys import Key
from quorate.data.session import Failed, Session
from quorate.data.tables import deleted_streams, limits, streams
from quorate.data.tables.errors import TableError, invalid, not_found
from quorate.data.tables.storage import privileged_session
from quorate.data.tables.table import Stream, Table, bucket_of

_STREAM_ARN: Final = re.compile(TABLE_ARN.pattern + r"/stream/([^/|]+)")
_SHARD_ITERATOR_PATTERN: Final = re.compile(r"([^|]+)\|([0-9]{1,2})\|([0-9]{1,20})\|([0-9]{1,15})")
_FIRST_SEQUENCE_NUMBER: Final = 10**20
"""The sequence number of position 0. Sequence numbers have at least 21 digits."""
_PAGE_ENTRIES_MAX: Final = 100
_STREAM_READ_ATTEMPTS: Final = 2
_CLOSING_MS: Final = 15_000
"""How long the shards of a disabled stream stay open, so that writes that began earlier can add their records."""
_TTL_USER_IDENTITY: Final = {"PrincipalId": "dynamodb.amazonaws.com", "Type": "Service"}


class _LocatedStream(NamedTuple):
    """A stream, and the place where it is stored."""

    table: Table
    stream: Stream
    session: Session
    is_copy: bool
    """True if the table was deleted. The records are then read from the copy that `deleted_streams` keeps."""

    def head(self, shard: int) -> Key:
        """Return the key under which the head of `shard` is stored."""
        return (deleted_streams.head_key if self.is_copy else streams.head_key)(self.table, self.stream, shard)

    @property
    def is_closed(self) -> bool:
        disabled_ms = self.stream.disabled_ms
        return self.is_copy or (disabled_ms > 0 and self.session.now_ms() >= disabled_ms + _CLOSING_MS)

    @property
    def status(self) -> str:
        if self.stream.disabled_ms or self.table.deleting:
            return "DISABLED" if self.is_closed else "DISABLING"
        return "ENABLED" if self.session.now_ms() >= self.table.settles_ms else "ENABLING"


async def list_streams(call: Call, request: Document) -> Document:
    name, limit = request.get("TableName", ""), request.get("Limit", _PAGE_ENTRIES_MAX)
    start = _STREAM_ARN.fullmatch(request.get("ExclusiveStartStreamArn", ""))
    if start is None and "ExclusiveStartStreamArn" in request:
        raise invalid("Invalid ExclusiveStartStreamArn")
    after = ("", 0) if start is None else (start[1], created_ms_of(start[2]))
    live = [await call.catalog.find(call.session, name)] if name else [*await call.catalog.all(call.session)]
    tables = [*filter(None, live), *await deleted_streams.list_streams(call.session, name, after, limit + 1)]
    if name and not tables:
        raise not_found(f"Table: {name} not found")
    kept = {
        (table.name, stream.created_ms): (table, stream)
        for table in tables
        for stream in table.streams
        if stream.is_kept(call.session.now_ms()) and (table.name, stream.created_ms) > after
    }
    found = [
        {"StreamArn": stream_arn(call, table, stream), "TableName": table.name, "StreamLabel": stream_label(stream)}
        for table, stream in map(kept.__getitem__, sorted(kept))
    ]
    more = {"LastEvaluatedStreamArn": found[limit - 1]["StreamArn"]} if len(found) > limit else {}
    return {"Streams": found[:limit], **more}


async def _locate_and_read_stream(
    call: Call, arn: str, read: Callable[[_LocatedStream], sessions.Operation[Document]]
) -> Document:
    """Find a stream and read it. Retry if its table is deleted during the read, because that moves the stream."""
    match, node = _STREAM_ARN.fullmatch(arn), call.catalog.node
    if match is None:
        raise invalid("Invalid StreamArn")
    bucket = bucket_of(match[1])
    for _ in range(_STREAM_READ_ATTEMPTS):
        epoch = node.admin.bucket_epoch(bucket)
        try:
            reply = await read(await _locate_stream(call, arn, match[1], match[2]))
            if epoch == node.admin.bucket_epoch(bucket):
                return reply
        except TableError:
            if epoch == node.admin.bucket_epoch(bucket):
                raise
    raise Failed(Failure("unavailable", "the table was deleted or replaced during the request; try again"))


async def _locate_stream(call: Call, arn: str, name: str, label: str) -> _LocatedStream:
    session = call.session
    for is_copy in (False, True):
        if is_copy:
            table = await deleted_streams.find(session, name, created_ms_of(label))
        else:
            table = await call.catalog.find(session, name)
        for stream in table.streams if table else ():
            if table and stream_label(stream) == label and stream.is_kept(session.now_ms()):
                return _LocatedStream(table, stream, privileged_session(session) if is_copy else session, is_copy)
    raise not_found(f"Stream: {arn} not found")


def _shard_ids(stream: Stream) -> list[str]:
    return [f"shardId-{stream.created_ms:020}-{shard:08x}" for shard in range(stream.shards)]


async def describe_stream(call: Call, request: Document) -> Document:
    return await _locate_and_read_stream(call, request["StreamArn"], partial(_describe_located_stream, request))


async def _describe_located_stream(request: Document, found: _LocatedStream) -> Document:
    table, stream, session, _ = found
    after, limit = request.get("ExclusiveStartShardId", ""), request.get("Limit", _PAGE_ENTRIES_MAX)
    # `ShardFilter` asks for a shard's children. Shards never split, so that list is always empty.
    listed = [pair for pair in enumerate(_shard_ids(stream)) if pair[1] > after and "ShardFilter" not in request]
    shards = []
    for shard, shard_id in listed[:limit]:
        numbers = {
            "StartingSequenceNumber": str(
                _FIRST_SEQUENCE_NUMBER + await streams.find_position_at(session, found.head(shard))
            )
        }
        if found.is_closed:
            numbers["EndingSequenceNumber"] = str(
                _FIRST_SEQUENCE_NUMBER + await streams.read_end_position(session, found.head(shard))
            )
        shards.append({"ShardId": shard_id, "SequenceNumberRange": numbers})
    description = {
        "StreamArn": request["StreamArn"],
        "StreamLabel": stream_label(stream),
        "StreamStatus": found.status,
        "StreamViewType": stream.view,
        "CreationRequestDateTime": stream.created_ms / 1000,
        "TableName": table.name,
        "KeySchema": describe_key_schema(table.schema),
        "Shards": shards,
    }
    more = {"LastEvaluatedShardId": listed[limit - 1][1]} if len(listed) > limit else {}
    return {"StreamDescription": description | more}


async def get_shard_iterator(call: Call, request: Document) -> Document:
    kind = request["ShardIteratorType"]
    for parameter, suffix in (("SequenceNumber", "_SEQUENCE_NUMBER"), ("Timestamp", "_TIMESTAMP")):
        if (parameter in request) != kind.endswith(suffix):
            raise invalid(
                f"{parameter} must {'not ' * (parameter in request)}be specified with ShardIteratorType {kind}"
            )
    return await _locate_and_read_stream(call, request["StreamArn"], partial(_create_shard_iterator, request))


async def _create_shard_iterator(request: Document, found: _LocatedStream) -> Document:
    kind, stream, session = request["ShardIteratorType"], found.stream, found.session
    if request["ShardId"] not in _shard_ids(stream):
        raise not_found(f"Shard: {request['ShardId']} in Stream: {request['StreamArn']} not found")
    shard = _shard_ids(stream).index(request["ShardId"])
    head = found.head(shard)
    if kind in ("TRIM_HORIZON", "AT_TIMESTAMP"):
        position = await streams.find_position_at(session, head, 1000 * request.get("Timestamp", 0))
    else:
        position = await streams.read_end_position(session, head)
    if "SequenceNumber" in request:
        number = request["SequenceNumber"]
        if not (number.isascii() and number.isdigit() and 0 <= int(number) - _FIRST_SEQUENCE_NUMBER <= position):
            raise invalid(f"Invalid SequenceNumber for ShardId {request['ShardId']}: {number}")
        position = min(position, int(number) - _FIRST_SEQUENCE_NUMBER + kind.startswith("AFTER"))
        await streams.read(session, head, position, 1)  # This raises if the position has expired.
    return {"ShardIterator": f"{request['StreamArn']}|{shard}|{position}|{session.now_ms()}"}


async def get_records(call: Call, request: Document) -> Document:
    match, now_ms = _SHARD_ITERATOR_PATTERN.fullmatch(request["ShardIterator"]), call.session.now_ms()
    if match is None:
        raise invalid("Invalid ShardIterator")
    arn, (shard, position, issued_ms) = match[1], map(int, match.groups()[1:])
    if now_ms - issued_ms > limits.ITERATOR_TTL_MS:
        raise TableError("ExpiredIteratorException", "Iterator expired. An iterator is valid for 15 minutes")

    async def read(found: _LocatedStream) -> Document:
        table, stream, session, _ = found
        if shard >= stream.shards:
            raise invalid("Invalid ShardIterator")
        is_closed, name = found.is_closed, f"{table.id} {streams.head_key(table, stream, shard)[1]!r}"
        page, end = await streams.read(
            session, found.head(shard), position, request.get("Limit", limits.STREAM_RECORDS_PER_READ_MAX)
        )
        records = [_format_stream_record(call, stream, f"{name} {at}", at, record) for at, record in page]
        if is_closed and not records:
            return {"Records": []}
        return {"Records": records, "NextShardIterator": f"{arn}|{shard}|{end}|{now_ms}"}

    return await _locate_and_read_stream(call, arn, read)


def _format_stream_record(call: Call, stream: Stream, name: str, position: int, record: streams.Record) -> Document:
    change = {
        "ApproximateCreationDateTime": record.at_ms // 1000,
        "Keys": record.keys,
        **{member: image for member, image in (("NewImage", record.new), ("OldImage", record.old)) if image},
        "SequenceNumber": str(_FIRST_SEQUENCE_NUMBER + position),
        "SizeBytes": record.size,
        "StreamViewType": stream.view,
    }
    return {
        "eventID": hashlib.blake2b(name.encode(), digest_size=16).hexdigest(),
        "eventName": record.event,
        "eventVersion": "1.1",
        "eventSource": "aws:dynamodb",
        "awsRegion": call.region,
        "dynamodb": change,
        **({"userIdentity": _TTL_USER_IDENTITY} if record.expired else {}),
    }


_STREAM_ARN_SHAPE: Final = Shape(str, 37, 1_024)
_SHARD_ID_SHAPE: Final = Shape(str, 28, 65)
_LIMIT_SHAPE: Final = Shape(int, 1, _PAGE_ENTRIES_MAX)
_SHARD_FILTER_SHAPE: Final = structure(Type=one_of("CHILD_SHARDS"), ShardId=_SHARD_ID_SHAPE)
_GET_ITERATOR_SHAPE: Final = structure(
    "StreamArn",
    "ShardId",
    "ShardIteratorType",
    StreamArn=_STREAM_ARN_SHAPE,
    ShardId=_SHARD_ID_SHAPE,
    ShardIteratorType=one_of("TRIM_HORIZON", "LATEST", "AT_SEQUENCE_NUMBER", "AFTER_SEQUENCE_NUMBER", "AT_TIMESTAMP"),
    SequenceNumber=Shape(str, 21, 40),
    Timestamp=Shape(float),
)
OPERATIONS: Final = {
    "ListStreams": Operation(
        list_streams, structure(TableName=NAME, Limit=_LIMIT_SHAPE, ExclusiveStartStreamArn=_STREAM_ARN_SHAPE)
    ),
    "DescribeStream": Operation(
        describe_stream,
        structure(
            "StreamArn",
            StreamArn=_STREAM_ARN_SHAPE,
            Limit=_LIMIT_SHAPE,
            ExclusiveStartShardId=_SHARD_ID_SHAPE,
            ShardFilter=_SHARD_FILTER_SHAPE,
        ),
    ),
    "GetShardIterator": Operation(get_shard_iterator, _GET_ITERATOR_SHAPE),
    "GetRecords": Operation(
        get_records,
        structure(
            "ShardIterator", ShardIterator=Shape(str, 1, 2_048), Limit=Shape(int, 1, limits.STREAM_RECORDS_PER_READ_MAX)
        ),
    ),
}
