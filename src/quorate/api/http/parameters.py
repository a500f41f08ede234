"""The parameters in paths, queries and headers, each declared once with its validation and its schema.

A key can be any bytes, so paths and queries are split before they are decoded. Otherwise `%2F` in a key would look like
the slash between segments. A percent sign that starts no escape is refused, because `%zz` and `%25zz` would be the same
key. In a query, `+` is a space.

An unknown query parameter is refused, because a misspelled one would silently mean the default. Unknown headers are
ignored, because proxies add their own.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from functools import partial
from typing import Any, Literal
from urllib.parse import unquote_to_bytes

import msgspec

from quorate.api.arguments import cursor, integer_option, operation_id, prefix
from quorate.api.http.preconditions import tags_of_read, tags_of_write, unix_seconds
from quorate.base.errors import CallerError
from quorate.base.keyspace import check_bucket_name, check_key
from quorate.base.limits import (
    BUCKET_NAME_BYTES_MAX,
    CONTEXT_TOKEN_BYTES_MAX,
    ELEMENT_NAME_BYTES_MAX,
    KEY_BYTES_MAX,
    LIST_PAGE_KEYS_MAX,
    OPERATION_ID_BYTES_MAX,
    REPLICAS_MAX,
    REQUEST_TIMEOUT_MAX_MS,
)
from quorate.data.keys import check_element_name
from quorate.dynamo.ring.buckets import TTL_S_MAX
from quorate.node.reports.local_control import ACTIONS
from quorate.node.requests import AGE_MAX_MS
from quorate.node.versions.context_tokens import decode_context

Place = Literal["path", "query", "header"]
Schema = dict[str, Any]

QUERY_PARAMETERS_MAX = 16
_BAD_ESCAPE = re.compile(rb"%(?![0-9A-Fa-f]{2})")


class Parameter(msgspec.Struct, frozen=True):
    """A parameter that routes can declare."""

    name: str
    place: Place
    description: str
    schema: Schema
    convert: Callable[[bytes], Any]
    """Converts the unescaped bytes to the parameter's value, or raises `CallerError`."""
    example: str = ""


def unescape(text: str) -> bytes:
    """Percent-decode a part of a path or query. Raises `CallerError` if an escape is malformed."""
    # aiohttp represents bytes that are not UTF-8 as surrogates.
    raw = text.encode("utf-8", "surrogateescape")
    if b"%" not in raw:
        return raw
    if _BAD_ESCAPE.search(raw):
        raise CallerError("a % in a path or query begins an escape of two hexadecimal digits; write a bare one as %25")
    return unquote_to_bytes(raw)


def parse_query(query: str, known: Mapping[str, Parameter]) -> dict[str, Any]:
    """The converted values of the parameters in `query`, by name. Raises `CallerError`."""
    values: dict[str, Any] = {}
    if not query:
        return values
    pairs = query.split("&", QUERY_PARAMETERS_MAX)
    if len(pairs) > QUERY_PARAMETERS_MAX:
        raise CallerError(f"a query has at most {QUERY_PARAMETERS_MAX} parameters")
    for pair in pairs:
        if not pair:
            continue
        raw_name, _, raw_value = pair.partition("=")
        name = unescape(raw_name).decode("utf-8", "replace")
        parameter = known.get(name)
        if parameter is None:
            there_are = ", ".join(known) or "none"
            raise CallerError(f"unknown parameter '{name[:32]}'; there are: {there_are}")
        if name in values:
            raise CallerError(f"parameter '{name}' is given twice")
        values[name] = parameter.convert(unescape(raw_value.replace("+", " ")))
    return values


def _shown(text: bytes) -> str:
    return text[:32].decode("utf-8", "replace")


def _bucket(name: bytes) -> bytes:
    check_bucket_name(name)
    return name


def _key(key: bytes) -> bytes:
    check_key(key)
    return key


def _element(name: bytes) -> bytes:
    check_element_name(len(name))
    return name


def _element_type(text: bytes) -> str:
    if text not in (b"hash", b"set", b"sorted-set"):
        raise CallerError(f"type must be hash, set or sorted-set; got '{_shown(text)}'")
    return text.decode()


def _node(name: bytes) -> str:
    return name.decode("utf-8", "replace")


def _action(text: bytes) -> str:
    name = text.decode("utf-8", "replace")
    if name not in ACTIONS:
        raise CallerError(f"unknown action '{_shown(text)}'; there are: {', '.join(ACTIONS)}")
    return name


def _flag(name: str, description: str) -> Parameter:
    def convert(text: bytes) -> bool:
        if text not in (b"true", b"false"):
            raise CallerError(f"{name} must be true or false; got '{_shown(text)}'")
        return text == b"true"

    return Parameter(name, "query", description, {"type": "boolean"}, convert)


def _return(text: bytes) -> str:
    if text != b"value":
        raise CallerError(f"return must be value; got '{_shown(text)}'")
    return "value"


def _number(
    name: str, description: str, least: int, most: int, convert: Callable[[bytes], int] | None = None
) -> Parameter:
    schema = {"type": "integer", "minimum": least, "maximum": most}
    return Parameter(name, "query", description, schema, convert or integer_option(name, least, most, wording=""))


_ttl_s = integer_option("ttl", 0, TTL_S_MAX, wording="")

BUCKET = Parameter(
    "bucket", "path",
    f"A bucket's name: 1 to {BUCKET_NAME_BYTES_MAX} bytes, percent-encoded, without colons and control characters.",
    {"type": "string", "minLength": 1, "maxLength": BUCKET_NAME_BYTES_MAX}, _bucket, "carts",
)  # fmt: skip
OF_BUCKET = Parameter(
    "bucket",
    "query",
    "A bucket's name; without it, one that has the defaults.",
    BUCKET.schema,
    _bucket,
    "carts",
)
KEY = Parameter(
    "key", "path",
    f"A key: any bytes, up to {KEY_BYTES_MAX}, percent-encoded; a slash in it is written %2F.",
    {"type": "string", "maxLength": KEY_BYTES_MAX}, _key, "alice",
)  # fmt: skip
ELEMENT = Parameter(
    "cell", "path",
    f"A hash's field, or a member of a set or sorted set: any bytes, up to {ELEMENT_NAME_BYTES_MAX}, percent-encoded.",
    {"type": "string", "maxLength": ELEMENT_NAME_BYTES_MAX}, _element, "milk",
)  # fmt: skip
ELEMENT_TYPE = Parameter(
    "type", "query", "The type of the value that the cell is part of; `hash` by default.",
    {"type": "string", "enum": ["hash", "set", "sorted-set"]}, _element_type,
)  # fmt: skip
EXPECTED_TYPE = Parameter(
    "type", "query", "The type of the value that the cell is part of. A value of another type is refused.",
    ELEMENT_TYPE.schema, _element_type,
)  # fmt: skip
NODE = Parameter(
    "node", "path", "The name of a node.", {"type": "string", "minLength": 1, "maxLength": 64}, _node, "n2",
)  # fmt: skip
ACTION = Parameter(
    "action", "path", "The action.", {"type": "string", "enum": list(ACTIONS)}, _action, "pause",
)  # fmt: skip
FILE = Parameter(
    "file", "path", "The name of a file of the dashboard.",
    {"type": "string", "minLength": 1, "maxLength": 64}, bytes, "app.js",
)  # fmt: skip
R = _number("r", "How many replicas must answer; the default is the bucket's.", 1, REPLICAS_MAX)
W = _number("w", "How many replicas must acknowledge; the default is the bucket's.", 1, REPLICAS_MAX)
TIMEOUT_MS = _number("timeout_ms", "Time limit in milliseconds.", 1, REQUEST_TIMEOUT_MAX_MS)
TTL = _number(
    "ttl", "Seconds until the value expires; 0: never. The default is the bucket's.", 0, TTL_S_MAX,
    lambda text: _ttl_s(text) * 1000,
)  # fmt: skip
TTL_OF_ALL = _number(
    "ttl", "Seconds until the key expires, with all that it holds; 0: never. Without it, the TTL stays.",
    0, TTL_S_MAX, lambda text: _ttl_s(text) * 1000,
)  # fmt: skip
STRICT = _flag("strict", "`true`: no fallback may replace an unreachable replica.")
RETURN = Parameter(
    "return", "query", "`value`: answer with what the key holds after the write, as GET does.",
    {"type": "string", "enum": ["value"]}, _return,
)  # fmt: skip
PREFIX = Parameter(
    "prefix", "query", "Only keys that begin with these bytes.", {"type": "string"}, partial(prefix, name="prefix")
)
TAGGED = Parameter(
    "prefix", "query", "The keys' prefix, including their `{tag}`.", {"type": "string"},
    partial(prefix, name="prefix"), "{alice}",
)  # fmt: skip
FROM = Parameter(
    "from", "query", "Lower bound, inclusive, for the part of the key after the prefix.", {"type": "string"},
    partial(prefix, name="from"), "2026-12-01",
)  # fmt: skip
TO = Parameter(
    "to", "query", "Upper bound, exclusive, for the part of the key after the prefix.", {"type": "string"},
    partial(prefix, name="to"), "2027",
)  # fmt: skip
REVERSE = _flag("reverse", "`true`: the last key first.")
CONFIGURED = _flag("configured", "`true`: only the buckets whose properties were set, without sizes.")
FORCE = _flag("force", "`true`: go ahead even if the members out of reach could acknowledge writes, which may be lost.")
PARTIAL = _flag("partial", "`true`: if too few replicas answer, return what they have, marked as `incomplete`.")
WITH_VALUES = _flag("values", "`true`: include the values.")
LIMIT = _number("limit", "How many keys a page has at most; 100 by default.", 1, LIST_PAGE_KEYS_MAX)
CURSOR = Parameter(
    "cursor",
    "query",
    "The `cursor` of the previous page.",
    {"type": "string"},
    partial(cursor, name="cursor"),
)
CONTEXT = Parameter(
    "Quorate-Context", "header",
    "The versions to replace: the `Quorate-Context` of an earlier response for this key. "
    "Without it, the write replaces all values. If it is empty, the write adds a sibling.",
    {"type": "string", "maxLength": CONTEXT_TOKEN_BYTES_MAX}, decode_context,
)  # fmt: skip
OPERATION = Parameter(
    "Quorate-Operation", "header",
    "A unique id for this write. Requests with the same id count as one write.",
    {"type": "string", "minLength": 1, "maxLength": OPERATION_ID_BYTES_MAX},
    partial(operation_id, name="Quorate-Operation"),
)  # fmt: skip
RETRY_AGE = Parameter(
    "Quorate-Retry-Age", "header",
    "Marks a retry of the write with this `Quorate-Operation`: the milliseconds since its first attempt was sent.",
    {"type": "integer", "minimum": 0, "maximum": AGE_MAX_MS},
    integer_option("Quorate-Retry-Age", 0, AGE_MAX_MS, wording=""),
)  # fmt: skip
IF_MATCH = Parameter(
    "If-Match", "header",
    "Write only if the key's value has one of these `ETag`s, or with `*`: if it has any value. Needs a "
    "`conflicts=none` bucket, as all conditions of writes do.",
    {"type": "string"}, tags_of_write,
)  # fmt: skip
IF_ABSENT_ONLY = Parameter(
    "If-None-Match", "header", "Write only if the key's value has none of these `ETag`s, or with `*`: if it is absent.",
    {"type": "string"}, tags_of_write,
)  # fmt: skip
IF_UNMODIFIED_SINCE = Parameter(
    "If-Unmodified-Since", "header", "Answer 412 if the value was written after this second. `If-Match` overrides it.",
    {"type": "string"}, unix_seconds,
)  # fmt: skip
READ_CONDITIONS = (
    Parameter("If-Match", "header", "Answer 412 unless the value has this `ETag`.", {"type": "string"}, tags_of_read),
    Parameter("If-None-Match", "header", "Answer 304 if the value has this `ETag`.", {"type": "string"}, tags_of_read),
    IF_UNMODIFIED_SINCE,
    Parameter("Range", "header", "Send one range of the value, such as `bytes=0-99`.", {"type": "string"}, bytes),
    Parameter("If-Range", "header", "Ignore `Range` unless the value has this `ETag`.", {"type": "string"}, bytes),
)
