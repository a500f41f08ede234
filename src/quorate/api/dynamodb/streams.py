"""The operations of DynamoDB Streams. An iterator holds its whole position, so any node can continue it."""

from __future__ import annotations

import hashlib
import re
from typing import Final

from quorate.api.dynamodb.call import NAME, Call, Document, Operation
from quorate.api.dynamodb.descriptions import key_schema, stream_arn, stream_label
from quorate.api.dynamodb.shapes import TABLE_ARN, Shape, one_of, structure
from quorate.data.tables import limits, streams
from quorate.data.tables.errors import TableError, invalid, not_found
from quorate.data.tables.table import Stream, Table

_STREAM_ARN: Final = re.compile(TABLE_ARN.pattern + r"/stream/([^/|]+)")
_ITERATOR: Final = re.compile(r"([^|]+)\|([0-9]{1,2})\|([0-9]{1,20})\|([0-9]{1,15})")
_FIRST_NUMBER: Final = 10**20
"""The sequence number of position 0. Sequence numbers have at least 21 digits."""
_LISTED_MAX: Final = 100
_CLOSING_MS: Final = 15_000
"""How long the shards of a disabled stream stay open, so that writes that began earlier can add their records."""
_EXPIRY: Final = {"PrincipalId": "dynamodb.amazonaws.com", "Type": "Service"}


async def list_streams(call: Call, request: Document) -> Document:
    if "TableName" in request:
        tables = [await call.catalog.describe(call.session, request["TableName"])]
    else:
        tables = await call.catalog.all(call.session)
    start = _STREAM_ARN.fullmatch(request.get("ExclusiveStartStreamArn", ""))
    if start is None and "ExclusiveStartStreamArn" in request:
        raise invalid("Invalid ExclusiveStartStreamArn")
    found = [
        {"StreamArn": stream_arn(call, table, stream), "TableName": table.name, "StreamLabel": stream_label(stream)}
        for table in tables
        for stream in table.streams
        if stream.is_kept(call.session.now_ms())
        and (start is None or (table.name, stream_label(stream)) > start.groups())
    ]
    limit = request.get("Limit", _LISTED_MAX)
    more = {"LastEvaluatedStreamArn": found[limit - 1]["StreamArn"]} if len(found) > limit else {}
    return {"Streams": found[:limit], **more}


async def _find(call: Call, arn: str) -> tuple[Table, Stream]:
    match = _STREAM_ARN.fullmatch(arn)
    if match is None:
        raise invalid("Invalid StreamArn")
    table = await call.catalog.find(call.session, match[1])
    for stream in table.streams if table else ():
        if table and stream_label(stream) == match[2] and stream.is_kept(call.session.now_ms()):
            return table, stream
    raise not_found(f"Stream: {arn} not found")


def _shard_ids(stream: Stream) -> list[str]:
    return [f"shardId-{stream.created_ms:020}-{shard:08x}" for shard in range(stream.shards)]


def _is_closed(call: Call, stream: Stream) -> bool:
    return bool(stream.disabled_ms) and call.session.now_ms() >= stream.disabled_ms + _CLOSING_MS


async def describe_stream(call: Call, request: Document) -> Document:
    table, stream = await _find(call, request["StreamArn"])
    after, limit = request.get("ExclusiveStartShardId", ""), request.get("Limit", _LISTED_MAX)
    # Shards never split, so none has children.
    listed = [pair for pair in enumerate(_shard_ids(stream)) if pair[1] > after and "ShardFilter" not in request]
    shards = []
    for shard, shard_id in listed[:limit]:
        head = streams.head_key(table, stream, shard)
        first = await streams.position_at(call.session, head)
        numbers = {"StartingSequenceNumber": str(_FIRST_NUMBER + first)}
        if _is_closed(call, stream):
            numbers["EndingSequenceNumber"] = str(_FIRST_NUMBER + await streams.end_of(call.session, head))
        shards.append({"ShardId": shard_id, "SequenceNumberRange": numbers})
    is_settled = _is_closed(call, stream) if stream.disabled_ms else call.session.now_ms() >= table.settles_ms
    description = {
        "StreamArn": request["StreamArn"],
        "StreamLabel": stream_label(stream),
        "StreamStatus": ("DISABL" if stream.disabled_ms else "ENABL") + ("ED" if is_settled else "ING"),
        "StreamViewType": stream.view,
        "CreationRequestDateTime": stream.created_ms / 1000,
        "TableName": table.name,
        "KeySchema": key_schema(table.schema),
        "Shards": shards,
    }
    return {
        "StreamDescription": description
        | ({"LastEvaluatedShardId": listed[limit - 1][1]} if len(listed) > limit else {})
    }


async def get_shard_iterator(call: Call, request: Document) -> Document:
    kind = request["ShardIteratorType"]
    for parameter, suffix in (("SequenceNumber", "_SEQUENCE_NUMBER"), ("Timestamp", "_TIMESTAMP")):
        if (parameter in request) != kind.endswith(suffix):
            raise invalid(
                f"{parameter} must {'not ' * (parameter in request)}be specified with ShardIteratorType {kind}"
            )
    table, stream = await _find(call, request["StreamArn"])
    if request["ShardId"] not in _shard_ids(stream):
        raise not_found(f"Shard: {request['ShardId']} in Stream: {request['StreamArn']} not found")
    shard = _shard_ids(stream).index(request["ShardId"])
    head = streams.head_key(table, stream, shard)
    if kind in ("TRIM_HORIZON", "AT_TIMESTAMP"):
        position = await streams.position_at(call.session, head, 1000 * request.get("Timestamp", 0))
    else:
        position = await streams.end_of(call.session, head)
    if "SequenceNumber" in request:
        number = request["SequenceNumber"]
        if not (number.isascii() and number.isdigit() and 0 <= int(number) - _FIRST_NUMBER <= position):
            raise invalid(f"Invalid SequenceNumber for ShardId {request['ShardId']}: {number}")
        position = min(position, int(number) - _FIRST_NUMBER + kind.startswith("AFTER"))
        await streams.read(call.session, head, position, 1)  # This raises if the position has expired.
    return {"ShardIterator": f"{request['StreamArn']}|{shard}|{position}|{call.session.now_ms()}"}


async def get_records(call: Call, request: Document) -> Document:
    match, now_ms = _ITERATOR.fullmatch(request["ShardIterator"]), call.session.now_ms()
    if match is None:
        raise invalid("Invalid ShardIterator")
    arn, (shard, position, issued_ms) = match[1], map(int, match.groups()[1:])
    if now_ms - issued_ms > limits.ITERATOR_TTL_MS:
        raise TableError("ExpiredIteratorException", "Iterator expired. An iterator is valid for 15 minutes")
    table, stream = await _find(call, arn)
    if shard >= stream.shards:
        raise invalid("Invalid ShardIterator")
    is_closed, head = _is_closed(call, stream), streams.head_key(table, stream, shard)
    found, position = await streams.read(call.session, head, position, request.get("Limit", limits.RECORDS_MAX))
    records = [_record(call, stream, f"{table.id} {head[1]!r} {at}", at, record) for at, record in found]
    if is_closed and not records:
        return {"Records": []}
    return {"Records": records, "NextShardIterator": f"{arn}|{shard}|{position}|{now_ms}"}


def _record(call: Call, stream: Stream, name: str, position: int, record: streams.Record) -> Document:
    change = {
        "ApproximateCreationDateTime": record.at_ms // 1000,
        "Keys": record.keys,
        **{member: image for member, image in (("NewImage", record.new), ("OldImage", record.old)) if image},
        "SequenceNumber": str(_FIRST_NUMBER + position),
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
        **({"userIdentity": _EXPIRY} if record.expired else {}),
    }


_ARN: Final = Shape(str, 37, 1_024)
_SHARD: Final = Shape(str, 28, 65)
_LIMIT: Final = Shape(int, 1, _LISTED_MAX)
_FILTER: Final = structure(Type=one_of("CHILD_SHARDS"), ShardId=_SHARD)
_NEW_ITERATOR: Final = structure(
    "StreamArn",
    "ShardId",
    "ShardIteratorType",
    StreamArn=_ARN,
    ShardId=_SHARD,
    ShardIteratorType=one_of("TRIM_HORIZON", "LATEST", "AT_SEQUENCE_NUMBER", "AFTER_SEQUENCE_NUMBER", "AT_TIMESTAMP"),
    SequenceNumber=Shape(str, 21, 40),
    Timestamp=Shape(float),
)
OPERATIONS: Final = {
    "ListStreams": Operation(list_streams, structure(TableName=NAME, Limit=_LIMIT, ExclusiveStartStreamArn=_ARN)),
    "DescribeStream": Operation(
        describe_stream,
        structure("StreamArn", StreamArn=_ARN, Limit=_LIMIT, ExclusiveStartShardId=_SHARD, ShardFilter=_FILTER),
    ),
    "GetShardIterator": Operation(get_shard_iterator, _NEW_ITERATOR),
    "GetRecords": Operation(
        get_records,
        structure("ShardIterator", ShardIterator=Shape(str, 1, 2_048), Limit=Shape(int, 1, limits.RECORDS_MAX)),
    ),
}
