"""A line of an export: a key with its value or its siblings, as one JSON object.

    {"key": "alice", "content_type": "application/json", "value": {"milk": 1}}
    {"key": "session", "content_type": "", "value": "x", "expires": "2026-01-31T12:00:00.500000Z"}
    {"key": "carol", "siblings": [{"content_type": …, "value": …}, …]}

`read_line` returns exactly what `write_line` was given. A JSON value is embedded verbatim, and other text becomes a
JSON string. Binary values go in `value_base64`, and binary keys in `key_base64`. A JSON value that contains line breaks
has both: `value` without them for other programs, and `value_base64` with them.

A very large collection takes several lines, each with some of its members. All but the first have the field
`members_before`, and add to the key.

A value without `expires` never expires. Exports of format 1 had the same fields but no expiries, and their values get
the bucket's `ttl`. Quorate 0.1 refuses unknown fields, so the marker of format 2 is a space at the end of each line.
The exports of 0.1 itself lack the marker, and `shows_expiries` recognises them by what format 1 could not contain. A
later format must be declared in the field `export_format` of its first line.

Format 3 adds `"bucket_ttl": true` to a value whose `expires` comes from its bucket's `ttl`. Only the export of a bucket
with a `ttl` declares format 3, so earlier versions can still read all other exports.
"""

import json
from datetime import UTC, datetime
from typing import Annotated, Any

import msgspec
from msgspec.structs import replace

from quorate.base.errors import CallerError, NewerFormat
from quorate.base.keyspace import check_key

JSON_TYPE = "application/json"
COLLECTION_TYPE_PREFIX = "application/vnd.quorate."
"""The content types of all collections begin with this."""
EXPORT_FORMAT = 3
_FORMAT_MARKER = b" "
_STREAM_TYPE = "application/vnd.quorate.stream+json"
_HYPERLOGLOG_TYPE = "application/vnd.quorate.hyperloglog+json"


class Value(msgspec.Struct, frozen=True, gc=False):
    """One exported value of a key, with its content type and expiry."""

    data: bytes
    content_type: str
    expires_ms: int | None = None
    """When the value expires, in Unix milliseconds. 0 means never, and None means that the bucket's `ttl` applies."""
    members_before: int = 0
    """For a collection that spans several lines, the number of members on the earlier lines. Otherwise 0."""
    by_bucket: bool = False
    """True if the expiry comes from the bucket's `ttl`, so that later writes renew it."""
    deletes: bool = False
    """True if the row deletes its key. Only DynamoDB's files have such rows."""
    is_change: bool = False
    """True for a row of DynamoDB's incremental export, which is meant to replace an earlier one."""
    written_ms: int = 0
    """When the value was written, in Unix milliseconds, or 0 if that is unknown. Only `export --plain` shows it."""


DELETION = Value(b"", "", 0, deletes=True)


def read_value(
    data: bytes, content_type: bytes, expires_ms: int, follows_bucket: int = 0, written_ms: int = 0, *_: object
) -> Value:
    """Build a `Value` from the fields of one sibling in a node's reply."""
    by_bucket = bool(expires_ms and follows_bucket)
    return Value(data, content_type.decode("utf-8", "replace"), expires_ms, 0, by_bucket, written_ms=written_ms)


class _ExportLine(msgspec.Struct, omit_defaults=True, forbid_unknown_fields=True):
    """The JSON fields of an export line. Its siblings have the same fields, without the key."""

    key: str | None = None
    key_base64: bytes | None = None
    content_type: str | None = None
    value: msgspec.Raw = msgspec.Raw()
    value_base64: bytes | None = None
    expires: datetime | None = None
    bucket_ttl: bool = False
    siblings: list[_ExportLine] = []
    export_format: int | None = None
    members_before: Annotated[int, msgspec.Meta(ge=0)] = 0


class _FormatField(msgspec.Struct):
    export_format: int = EXPORT_FORMAT


_decode_line = msgspec.json.Decoder(_ExportLine).decode


def write_line(key: bytes, values: list[Value]) -> bytes:
    """Encode a key and its values as one line of an export."""
    fields = [_value_to_line(value) for value in values]
    line = fields[0] if len(fields) == 1 else _ExportLine(siblings=fields)
    try:
        line.key = key.decode("utf-8")
    except UnicodeDecodeError:
        line.key_base64 = key
    return msgspec.json.encode(line) + b"\n"


def read_line(line: bytes) -> tuple[bytes, list[Value]]:
    """Decode a line of an export into its key and values. Raises `CallerError` if the line is invalid."""
    try:
        found = _decode_line(line)
        key = found.key.encode() if found.key is not None else found.key_base64
        if key is None:
            raise CallerError("no key")
        values = [_line_to_value(each) for each in found.siblings or [found]]
    except (msgspec.DecodeError, UnicodeError, RecursionError) as error:
        raise CallerError(f"this line is not in the format of `quorate export`: {error}") from None
    check_key(key)
    return key, values


def with_format_marker(line: bytes, names_format: bool = False) -> bytes:
    """Add the format marker, a trailing space, to a line from `write_line`. With `names_format`, also add the field
    `export_format`."""
    if names_format:
        line = b'%b,"export_format":%d}\n' % (line[:-2], EXPORT_FORMAT)
    return line[:-1] + _FORMAT_MARKER + b"\n"


def shows_expiries(line: bytes) -> bool:
    """True if `line` proves that its export has format 2 or later, and therefore includes all expiry times."""
    try:
        found = _decode_line(line)
        return line.rstrip(b"\r\n").endswith(_FORMAT_MARKER) or any(map(_is_after_format_1, found.siblings or [found]))
    except msgspec.DecodeError, UnicodeError, RecursionError:
        return False


def _is_after_format_1(line: _ExportLine) -> bool:
    """True if `line` has something that format 1 never wrote: no content type, two forms of a value, or spaces in
    JSON."""
    value = bytes(line.value)
    if line.expires is not None or line.content_type == "":
        return True
    return bool(value) and (line.value_base64 is not None or value != msgspec.json.format(value, indent=-1))


def refuse_newer_export(path: object, first_line: bytes) -> None:
    try:
        found = msgspec.json.decode(first_line, type=_FormatField).export_format
    except msgspec.DecodeError, UnicodeError, RecursionError:
        return
    if found > EXPORT_FORMAT:
        raise NewerFormat(path, f"it has export format {found}, and this version reads formats up to {EXPORT_FORMAT}")


def _value_to_line(value: Value) -> _ExportLine:
    data = value.data
    line = _ExportLine(content_type=value.content_type, members_before=value.members_before)
    if value.expires_ms:
        line.expires = datetime.fromtimestamp(value.expires_ms / 1000, UTC)
        line.bucket_ttl = value.by_bucket
    try:
        text = data.decode("utf-8")
        if value.content_type != JSON_TYPE:
            line.value = msgspec.Raw(msgspec.json.encode(text))
            return line
        # Decoding as `Raw` checks only the syntax, so numbers of any size pass.
        whole = bytes(msgspec.json.decode(data, type=msgspec.Raw))
        if whole == data and b"\n" not in data and b"\r" not in data:
            line.value = msgspec.Raw(data)
            return line
        line.value = msgspec.Raw(msgspec.json.format(data, indent=-1))
    except msgspec.DecodeError, UnicodeDecodeError, RecursionError:
        pass
    line.value_base64 = data
    return line


def _line_to_value(line: _ExportLine) -> Value:
    if line.content_type is None:
        raise CallerError("the line has no field 'content_type'")
    data = line.value_base64
    if data is None:
        data = bytes(line.value)
        if not data:
            raise CallerError("no value")
        if line.content_type != JSON_TYPE:
            data = msgspec.json.decode(data, type=str).encode()
    expires_ms = 0 if line.expires is None else round(line.expires.timestamp() * 1000)
    return Value(data, line.content_type, expires_ms, line.members_before, line.bucket_ttl and bool(expires_ms))


def split_in_two(value: Value) -> tuple[Value, Value] | None:
    """Split the collection in `value` into two parts. Return None if it has only one member, or is invalid.

    A collection's JSON can be six times as large as its members, and so be too large for one put.
    """
    if value.content_type == _HYPERLOGLOG_TYPE:
        return None
    try:
        document = json.loads(value.data)
        divided = _split_stream(document) if value.content_type == _STREAM_TYPE else _split_members(document)
    # Leave an invalid value whole, so that the node reports what is wrong with it.
    except ValueError, RecursionError, LookupError, TypeError, AttributeError:
        return None
    if divided is None:
        return None
    first, second, count = divided
    return (
        replace(value, data=_encode_json(first)),
        replace(value, data=_encode_json(second), members_before=value.members_before + count),
    )


def _split_members(document: list[Any] | dict[str, Any]) -> tuple[Any, Any, int] | None:
    """Split a collection's members. Return both halves, and the number of members in the first."""
    middle = len(document) // 2
    if not middle:
        return None
    if isinstance(document, list):
        return document[:middle], document[middle:], middle
    members = list(document.items())
    return dict(members[:middle]), dict(members[middle:]), middle


def _split_stream(document: Any) -> tuple[Any, Any, int] | None:
    """Split a stream. Both halves repeat the stream's header, and the consumer groups follow all entries."""
    entries, groups = document["entries"], document.get("groups", [])
    if len(entries) + bool(groups) > 1:
        middle = max(1, len(entries) // 2)
        return (
            {**document, "entries": entries[:middle], "groups": []},
            {**document, "entries": entries[middle:]},
            middle,
        )
    divided = _split_consumer_group(groups[0]) if len(groups) == 1 else _split_members(groups)
    if divided is None:
        return None
    # The first half has no entries, but the stream's header counts as one member.
    return {**document, "groups": divided[0]}, {**document, "groups": divided[1]}, 1


def _split_consumer_group(group: dict[str, Any]) -> tuple[Any, Any, int] | None:
    """Split a consumer group's pending entries. The second half repeats only the consumers that its entries need."""
    divided = _split_members(group["pending"])
    if divided is None:
        return None
    first, second, count = divided
    needed = {entry["consumer"] for entry in second}
    consumers = [consumer for consumer in group["consumers"] if consumer["name"] in needed]
    return [{**group, "pending": first}], [{**group, "pending": second, "consumers": consumers}], count


def _encode_json(document: Any) -> bytes:
    """Encode `document` as JSON. Bytes that are not UTF-8 are lone surrogates in it, and are written as escapes."""
    return json.dumps(document, ensure_ascii=False, separators=(",", ":")).encode("utf-8", "backslashreplace")
