"""The parameters in paths, queries and headers, each declared once with its validation and its schema.

A key can be any bytes, so paths and queries are split before they are decoded. Otherwise `%2F` in a key would look like
the slash between segments. A percent sign that starts no escape is refused, because `%zz` and `%25zz` would be the same
key. In a query, `+` is a space.

An unknown query parameter is refused, because a misspelled one would silently mean the default. Unknown headers are
ignored, because proxies add their own.
"""

from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Any, Literal

import msgspec
from msgspec.structs import replace

from quorate.api.arguments import hash_operation_id, integer_option, parse_cursor, parse_prefix
from quorate.api.http.escapes import unescape
from quorate.api.http.preconditions import parse_http_date, parse_read_etags, parse_write_etags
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
from quorate.interface.local_control import ACTIONS
from quorate.values.indexes.declarations import NAME_CHARACTERS_MAX
from quorate.values.requests import AGE_MAX_MS
from quorate.values.versions.context_tokens import decode_context

Place = Literal["path", "query", "header"]
"""The part of a request that carries a parameter."""

QUERY_PARAMETERS_MAX = 16


class Parameter(msgspec.Struct, frozen=True):
    """A parameter that routes can declare."""

    name: str
    place: Place
    description: str
    convert: Callable[[bytes], Any] = bytes
    """Converts the unescaped bytes to the parameter's value, or raises `CallerError`."""
    schema: dict[str, Any] = msgspec.field(default_factory=lambda: {"type": "string"})
    example: str = ""


def parse_query(query: str, known: Mapping[str, Parameter]) -> dict[str, Any]:
    """The converted values of the parameters in `query`, by name. Raises `CallerError`."""
    values: dict[str, Any] = {}
    if not query:
        return values
    pairs = query.split("&", QUERY_PARAMETERS_MAX)
    if len(pairs) > QUERY_PARAMETERS_MAX:
        raise CallerError(f"a URL can have at most {QUERY_PARAMETERS_MAX} query parameters")
    for pair in pairs:
        if not pair:
            continue
        raw_name, _, raw_value = pair.partition("=")
        name = unescape(raw_name).decode("utf-8", "replace")
        parameter = known.get(name)
        if parameter is None:
            there_are = ", ".join(known) or "none"
            raise CallerError(f"unknown parameter '{name[:32]}'. Supported parameters: {there_are}")
        if name in values:
            raise CallerError(f"parameter '{name}' is given twice. Remove one")
        values[name] = parameter.convert(unescape(raw_value.replace("+", " ")))
    return values


def _validate_text(check: Callable[[bytes], None], text: bytes) -> bytes:
    check(text)
    return text


def _choice_parameter(
    name: str, place: Place, description: str, choices: Sequence[str], example: str = ""
) -> Parameter:
    expected = f"{', '.join(choices[:-1])} or {choices[-1]}" if len(choices) > 1 else choices[0]

    def convert(raw: bytes) -> str:
        text = raw[:32].decode(errors="replace")
        if text not in choices:
            raise CallerError(f"{name} must be {expected}; got '{text}'")
        return text

    return Parameter(name, place, description, convert, {"type": "string", "enum": list(choices)}, example)


def _flag_parameter(name: str, description: str) -> Parameter:
    choice = _choice_parameter(name, "query", description, ("true", "false"))
    return replace(choice, convert=lambda text: choice.convert(text) == "true", schema={"type": "boolean"})


def _integer_parameter(name: str, description: str, least: int, most: int, place: Place = "query") -> Parameter:
    schema = {"type": "integer", "minimum": least, "maximum": most}
    return Parameter(name, place, description, integer_option(name, least, most, wording=""), schema)


def _ttl_parameter(description: str) -> Parameter:
    """A TTL, which is given in seconds and converted to milliseconds."""
    seconds = _integer_parameter("ttl", description, 0, TTL_S_MAX)
    return replace(seconds, convert=lambda text: 1000 * seconds.convert(text))


def _name_in_path(name: str, description: str, example: str, length_max: int = 64) -> Parameter:
    schema = {"type": "string", "minLength": 1, "maxLength": length_max}
    return Parameter(name, "path", description, partial(bytes.decode, errors="replace"), schema, example)


def key_part_parameter(name: str, description: str, example: str = "") -> Parameter:
    return Parameter(name, "query", description, partial(parse_prefix, name=name), example=example)


def cursor_parameter(description: str, name: str = "cursor", place: Place = "query") -> Parameter:
    return Parameter(name, place, description, partial(parse_cursor, name=name))


BUCKET = Parameter(
    "bucket", "path",
    f"A bucket's name: 1 to {BUCKET_NAME_BYTES_MAX} bytes, percent-encoded, without colons and control characters.",
    partial(_validate_text, check_bucket_name),
    {"type": "string", "minLength": 1, "maxLength": BUCKET_NAME_BYTES_MAX}, "carts",
)  # fmt: skip
BUCKET_IN_QUERY = replace(BUCKET, place="query", description="A bucket's name; without it, one that has the defaults.")
PROBED_BUCKET = replace(BUCKET_IN_QUERY, description="Ask only whether the node can read and write this bucket.")
KEY = Parameter(
    "key", "path",
    f"A key: any bytes, up to {KEY_BYTES_MAX}, percent-encoded; a slash in it is written %2F.",
    partial(_validate_text, check_key), {"type": "string", "maxLength": KEY_BYTES_MAX}, "alice",
)  # fmt: skip
ELEMENT = Parameter(
    "cell", "path",
    f"A hash's field, or a member of a set or sorted set: any bytes, up to {ELEMENT_NAME_BYTES_MAX}, percent-encoded.",
    partial(_validate_text, lambda name: check_element_name(len(name))),
    {"type": "string", "maxLength": ELEMENT_NAME_BYTES_MAX}, "milk",
)  # fmt: skip
ELEMENT_TYPE = _choice_parameter(
    "type", "query", "The type of the key's collection; `hash` by default.", ("hash", "set", "sorted-set")
)
EXPECTED_TYPE = replace(ELEMENT_TYPE, description="The type of the key's collection. A key of another type is refused.")
_NODE = _name_in_path("node", "The name of a node.", "n2")
_ACTION = _choice_parameter("action", "path", "The action.", ACTIONS, "pause")
_FILE = _name_in_path("file", "The name of a file of the dashboard.", "app.js")
_INDEX = _name_in_path("index", "The name of an index.", "by_city", NAME_CHARACTERS_MAX)
PATH_PARAMETERS = {parameter.name: parameter for parameter in (BUCKET, KEY, ELEMENT, _NODE, _ACTION, _FILE, _INDEX)}
R = _integer_parameter("r", "How many replicas must answer; the default is the bucket's.", 1, REPLICAS_MAX)
W = _integer_parameter("w", "How many replicas must acknowledge; the default is the bucket's.", 1, REPLICAS_MAX)
TIMEOUT_MS = _integer_parameter("timeout_ms", "Time limit in milliseconds.", 1, REQUEST_TIMEOUT_MAX_MS)
SINCE_MS = _integer_parameter(
    "since_ms", "Only figures and events from this Unix time on, in milliseconds.", 0, 1 << 53
)
CALL_PARAMETERS = {parameter.name: parameter for parameter in (BUCKET_IN_QUERY, SINCE_MS)}
"""The query parameters of the operators' calls, by the names of their fields."""
TTL = _ttl_parameter(
    "Seconds until the value expires; 0: never. By default, a put with a `Quorate-Context`, or an `ETag` in "
    "`If-Match`, keeps the key's TTL, and any other gets the bucket's."
)
DOCUMENT_TTL = _ttl_parameter("Seconds until the value expires; 0: never. Without it, a context keeps the TTL.")
COLLECTION_TTL = _ttl_parameter(
    "Seconds until the key expires, with all that it holds; 0: never. Without it, the TTL stays."
)
STRICT = _flag_parameter("strict", "`true`: no fallback may replace an unreachable replica.")
LOCAL = _flag_parameter("local", "`true`: read `conflicts=none` keys from this region's copies, which may be old.")
RETURN = _choice_parameter(
    "return", "query", "`value`: reply with the key's contents after the write, as GET does.", ("value",)
)
PREFIX = key_part_parameter("prefix", "Only keys that begin with these bytes.")
TAGGED_PREFIX = key_part_parameter("prefix", "The keys' prefix, including their `{tag}`.", "{alice}")
FROM = key_part_parameter("from", "Lower bound, inclusive, for the part of the key after the prefix.", "2026-12-01")
TO = key_part_parameter("to", "Upper bound, exclusive, for the part of the key after the prefix.", "2027")
REVERSE = _flag_parameter("reverse", "`true`: the last key first.")
CONFIGURED = _flag_parameter("configured", "`true`: only the buckets whose properties were set, without sizes.")
DEAD = _flag_parameter("dead", "`true`: add `dead_bytes`, and the buckets that hold only deleted or expired keys.")
FORCE = _flag_parameter(
    "force", "`true`: go ahead even if unreachable members could acknowledge writes, which may be lost."
)
PARTIAL = _flag_parameter(
    "partial", "`true`: if too few replicas answer, return what they have, marked as `incomplete`."
)
AS_TEXT = _flag_parameter("text", "`true`: compare text, even if the field, the bounds or the value spell numbers.")
WITH_VALUES = _flag_parameter("values", "`true`: include the values.")
LIMIT = _integer_parameter("limit", "Maximum number of keys in a page; 100 by default.", 1, LIST_PAGE_KEYS_MAX)
CURSOR = cursor_parameter("The `cursor` of the previous page.")
CONTEXT = Parameter(
    "Quorate-Context", "header",
    "The versions to replace: the `Quorate-Context` of an earlier response for this key. "
    "Without it, the write replaces all values. If it is empty, the write adds a sibling, "
    "or in a `conflicts=none` bucket requires that the key is absent.",
    decode_context, {"type": "string", "maxLength": CONTEXT_TOKEN_BYTES_MAX},
)  # fmt: skip
OPERATION = Parameter(
    "Quorate-Operation", "header",
    "A unique id for this write. A retry with the same id counts once. Give a put's retry a `Quorate-Retry-Age`.",
    partial(hash_operation_id, name="Quorate-Operation"),
    {"type": "string", "minLength": 1, "maxLength": OPERATION_ID_BYTES_MAX},
)  # fmt: skip
RETRY_AGE = _integer_parameter(
    "Quorate-Retry-Age",
    "Marks a retry of the write with this `Quorate-Operation`: the milliseconds since its first attempt was sent.",
    0, AGE_MAX_MS, "header",
)  # fmt: skip
IF_MATCH = Parameter(
    "If-Match", "header",
    "Write only if the key's value has one of these `ETag`s, or with `*`: if it has any value. Needs a "
    "majority of the key's replicas, as all conditions of writes do.",
    parse_write_etags,
)  # fmt: skip
IF_NONE_MATCH = Parameter(
    "If-None-Match", "header", "Write only if the key's value has none of these `ETag`s, or with `*`: if it is absent.",
    parse_write_etags,
)  # fmt: skip
IF_UNMODIFIED_SINCE = Parameter(
    "If-Unmodified-Since", "header", "Answer 412 if the value was written after this second. `If-Match` overrides it.",
    parse_http_date,
)  # fmt: skip
READ_CONDITIONS = (
    Parameter("If-Match", "header", "Answer 412 unless the value has this `ETag`.", parse_read_etags),
    Parameter("If-None-Match", "header", "Answer 304 if the value has this `ETag`.", parse_read_etags),
    IF_UNMODIFIED_SINCE,
    Parameter("Range", "header", "Send one range of the value, such as `bytes=0-99`."),
    Parameter("If-Range", "header", "Ignore `Range` unless the value has this `ETag`."),
)
