"""Converts between Python objects and stored bytes, and defines the result of a get.

`bytes` and `str` are stored as they are, and other values as JSON, unless a codec is given. The content type is stored
with the value, and decides how it is decoded. JSON uses the standard library, which round-trips big integers, and can
refuse NaN instead of writing null.
"""

from __future__ import annotations

import json
import re
from collections.abc import Callable
from datetime import UTC, datetime
from functools import reduce
from typing import Any, Final, NoReturn, Protocol, cast

from quorate.base.errors import CallerError, ConditionNotMet, PeerError, SiblingsError, WrongType
from quorate.base.limits import CONTENT_TYPE_BYTES_MAX
from quorate.values.versions.context_tokens import ALONE_SUFFIX

BYTES_TYPE: Final = "application/octet-stream"
TEXT_TYPE: Final = "text/plain; charset=utf-8"
JSON_TYPE: Final = "application/json"

_COLLECTION_TYPE_PATTERN: Final = re.compile(
    rb"application/vnd\.quorate\.(hash|list|set|sorted-set|stream|hyperloglog)\+json"
)
_METHOD_BY_COLLECTION_TYPE: Final = {
    "hash": "map",
    "list": "list",
    "set": "set",
    "sorted-set": "sorted_set",
    "stream": "stream",
}
_NOT_DECODED: Final = object()
_encode_json: Final = json.JSONEncoder(ensure_ascii=False, allow_nan=False, separators=(",", ":")).encode


class Codec(Protocol):
    """How to write and read values that are neither bytes, text nor JSON."""

    def encode(self, value: Any) -> tuple[bytes, str]:
        """Return the bytes and the content type with which `value` is stored."""

    def decode(self, data: bytes, content_type: str) -> Any: ...


class Merging:
    """Wraps a bucket's codec together with its `merge` function, so that each `Got` can merge its siblings."""

    def __init__(self, codec: Codec | None, merge: Callable[[Any, Any], Any]) -> None:
        self.codec = codec
        self.merge = merge

    def __reduce__(self) -> tuple[Any, ...]:
        return Merging, (self.codec, self.merge)

    def encode(self, value: Any) -> tuple[bytes, str]:
        return encode_value(value, None, self.codec)

    def decode(self, data: bytes, content_type: str) -> Any:
        return decode_value(data, content_type, self.codec)


def without_merge(codec: Codec | None) -> Codec | None:
    """Return the codec for the parts of a collection, which never have siblings."""
    return codec.codec if isinstance(codec, Merging) else codec


def encode_value(value: Any, content_type: str | None, codec: Codec | None) -> tuple[bytes, str]:
    """Return the bytes and the content type for `value`. Raises `CallerError` if it cannot be encoded.

    An empty content type means `application/octet-stream`. `content_type` overrides the one that the value implies.
    """
    if codec is not None:
        data, implied = codec.encode(value)
    elif isinstance(value, bytes | bytearray | memoryview):
        data, implied = bytes(value), ""
    elif isinstance(value, str):
        data, implied = _encode_text(value), TEXT_TYPE
    elif value is None or isinstance(value, dict | list | tuple | int | float):
        data, implied = _encode_as_json(value), JSON_TYPE
    else:
        name = type(value).__name__
        raise CallerError(
            f"cannot store a {name}: give bytes, str or a JSON value, or give the bucket a type or a codec"
        )
    chosen = implied if content_type is None else content_type
    if not (chosen.isascii() and (not chosen or chosen.isprintable()) and len(chosen) <= CONTENT_TYPE_BYTES_MAX):
        raise CallerError(
            f"a content type can have at most {CONTENT_TYPE_BYTES_MAX} printable ASCII characters; got {chosen!r}"
        )
    return data, chosen


def decode_value(data: bytes, content_type: str, codec: Codec | None, key: object = None) -> Any:
    """Decode `data` according to its content type. For an unknown content type, return the bytes unchanged.

    If the value does not fit the bucket's type, the error names `key`.
    """
    if codec is not None:
        try:
            return codec.decode(data, content_type)
        except WrongType as error:
            if key is None:
                raise
            raise WrongType(f"key {key!r}: {error}") from None
    if not content_type or content_type == BYTES_TYPE:
        return data
    media, _, parameters = content_type.partition(";")
    media = media.strip().lower()
    try:
        if media == JSON_TYPE or media.endswith("+json"):
            return json.loads(data)
        if media == "text/plain":
            _, _, charset = parameters.partition("charset=")
            return data.decode(charset.split(";")[0].strip().strip('"') or "utf-8")
    except (ValueError, LookupError, RecursionError) as error:
        raise CallerError(
            f"the value is not valid {content_type}: {error}; its bytes are in .siblings[…].data"
        ) from None
    return data


def _encode_text(value: str) -> bytes:
    try:
        return value.encode()
    except UnicodeEncodeError as error:
        raise CallerError(f"text that is not valid Unicode cannot be stored: {error}") from None


def _encode_as_json(value: Any) -> bytes:
    try:
        data = _encode_json(value).encode()
    except (TypeError, ValueError, RecursionError) as error:
        raise CallerError(f"the value cannot be written as JSON: {error}; give the bucket a type or a codec") from None
    _check_keys_are_strings(value)
    return data


def _check_keys_are_strings(value: Any) -> None:
    """Refuse dictionaries with keys that are not strings. JSON would convert them, and merge 1 with "1"."""
    containers = [value]
    # The loop appends nested containers to this list, so it visits all of them without recursion.
    for container in containers:
        if isinstance(container, dict):
            for name in container:
                if not isinstance(name, str):
                    raise CallerError(
                        f"the keys of a JSON object must be text; {name!r} is of type {type(name).__name__}"
                    )
            container = container.values()  # noqa: PLW2901
        elif not isinstance(container, list | tuple):
            continue
        containers += [item for item in container if isinstance(item, dict | list | tuple)]


class Sibling:
    """One of the concurrent values of a key. `value` decodes when asked, `data` is the bytes as stored."""

    __slots__ = ("_codec", "_key", "_value", "content_type", "data", "expires_ms", "last_modified_ms")

    def __init__(
        self,
        data: bytes,
        content_type: str,
        last_modified_ms: int,
        expires_ms: int = 0,
        codec: Codec | None = None,
        key: object = None,
    ) -> None:
        self.data = data
        self.content_type = content_type
        """The content type that the value was written with. Empty means application/octet-stream."""
        self.last_modified_ms = last_modified_ms
        """When the value was written, in Unix milliseconds, by the coordinator's hybrid logical clock."""
        self.expires_ms = expires_ms
        """When the value expires, in Unix milliseconds. 0 means never."""
        self._codec = codec
        self._key = key
        self._value: object = _NOT_DECODED

    def __reduce__(self) -> tuple[Any, ...]:
        return Sibling, (self.data, self.content_type, self.last_modified_ms, self.expires_ms, self._codec, self._key)

    @property
    def value(self) -> Any:
        """The decoded value, the same object each time. Raises `CallerError` if the bytes do not match their content
        type."""
        if self._value is _NOT_DECODED:
            self._value = self._decode()
        return self._value

    def _decode(self) -> Any:
        return decode_value(self.data, self.content_type, self._codec, self._key)

    @property
    def last_modified(self) -> datetime:
        return datetime.fromtimestamp(self.last_modified_ms / 1000, UTC)

    def __repr__(self) -> str:
        return f"Sibling({self.data[:60]!r}, {self.content_type!r}, {self.last_modified_ms})"


class Got[Read = Any]:
    """The result of a get. It is falsy if the key is absent. Pass its `context` to the put that replaces the value."""

    __slots__ = ("_codec", "_key", "_rows", "_siblings", "_value", "context")

    def __init__(self, context: str, rows: list[list[Any]], codec: Codec | None = None, key: object = None) -> None:
        self.context = context
        """An opaque token for the versions that this get has seen. An absent key has one too."""
        self._rows = rows
        self._codec = codec
        self._key = key
        self._value: object = _NOT_DECODED
        self._siblings: list[Sibling] | None = None

    def __reduce__(self) -> tuple[Any, ...]:
        return Got, (self.context, self._rows, self._codec, self._key)

    def __bool__(self) -> bool:
        return bool(self._rows)

    def __len__(self) -> int:
        """Return the number of siblings: 0 if the key is absent, and more than 1 after concurrent writes."""
        return len(self._rows)

    __iter__ = None  # Otherwise `__getitem__` would make a Got look iterable.

    def __getitem__(self, name: NoReturn) -> object:
        # No argument has the type `NoReturn`, so type checkers still report the mistake.
        raise TypeError("a Got is not the stored value: use its .value, as in bucket.get(key).value[…]")

    @property
    def is_alone(self) -> bool:
        """True if the value may be old, because its host reaches no other (`when_alone=accept`)."""
        return self.context.endswith(ALONE_SUFFIX)

    @property
    def siblings(self) -> list[Sibling]:
        """All values, in an order that is the same for every reader."""
        if self._siblings is None:
            self._siblings = [self._sibling_of(row) for row in self._rows]
        return list(self._siblings)

    def _sibling_of(self, row: list[Any]) -> Sibling:
        expires_ms = row[3] if len(row) > 3 else 0
        return Sibling(row[0], row[1].decode("utf-8", "replace"), row[2], expires_ms, self._codec, self._key)

    @property
    def value(self) -> Read:
        """The key's value, or None if it is absent. It is the same object each time, so changes to it stay.

        Siblings are combined with the bucket's `merge` function, and raise `SiblingsError` if it has none. A value that
        does not fit the bucket's type raises `WrongType`.
        """
        if self._value is _NOT_DECODED:
            self._value = self._decode_single_value()
        return cast(Read, self._value)

    def _decode_single_value(self) -> Any:
        if not self._rows:
            return None
        if len(self._rows) > 1:
            if isinstance(self._codec, Merging):
                return merged_value(self, self._codec.merge)
            raise SiblingsError(
                f"{len(self._rows)} concurrent values: give the bucket a merge function, or look at .siblings, and put "
                "the merged value with its .context"
            )
        row = self._rows[0]
        return decode_value(row[0], row[1].decode("utf-8", "replace"), self._codec, self._key)

    def __repr__(self) -> str:
        return f"Got({self.siblings!r})"


def got_of_reply(reply: list[Any], codec: Codec | None, key: object = None) -> Got:
    """The `Got` of a reply to KV.GET; raises `PeerError` if it has another shape.

    Later releases may append elements to the reply and to its rows. They are ignored.
    """
    try:
        rows = reply[1]
        for row in rows:
            if row[0].__class__ is not bytes or row[1].__class__ is not bytes:
                raise TypeError
            if row[2].__class__ is not int or row[3].__class__ is not int:
                raise TypeError
        return Got(reply[0].decode("ascii"), rows, codec, key)
    except TypeError, ValueError, AttributeError, LookupError:
        raise PeerError(
            "the node's reply to KV.GET does not have the form [context, [[value, type, written, expires] …]]"
        ) from None


def not_met(verb: str, reply: list[Any], codec: Codec | None, key: object = None) -> ConditionNotMet:
    """Return the error for a write whose condition was not met. `reply` has the key's current values."""
    got = got_of_reply(reply, codec, key)
    found = "something else" if got else "nothing"
    return ConditionNotMet(f"{verb} was not done, because its condition is not met: the key holds {found}", got)


def collection_type_of(got: Got) -> str:
    """Return the content type of a map, set or other collection, or "" for any other result."""
    rows = got._rows
    return rows[0][1].decode() if rows and _COLLECTION_TYPE_PATTERN.fullmatch(rows[0][1]) else ""


def refuse_collection(got: Got, key: object, *, in_transaction: bool = False) -> None:
    """Raise `WrongType` if an update would replace a map, set or other collection by a plain value."""
    for row in got._rows:
        if match := _COLLECTION_TYPE_PATTERN.fullmatch(row[1]):
            kind = match[1].decode()
            method = _METHOD_BY_COLLECTION_TYPE.get(kind)
            remedy = "with a Redis client" if method is None else f"with bucket.{method}({key!r})"
            # A transaction has no such methods, and a call outside it would repeat with each of its attempts.
            advice = "Get it, and" if in_transaction else f"Change it {remedy}, or"
            raise WrongType(
                f"the key {key!r} holds a {kind}, which update would turn into a plain value. {advice} "
                f"replace it with put(…, content_type={row[1].decode()!r})"
            )


def merged_value(got: Got, merge: Callable[[Any, Any], Any] | None) -> Any:
    """Return the single value in `got`, or None. Siblings are combined with `merge`, in the same order for all readers.

    Raises `SiblingsError` if there are siblings and no `merge`.
    """
    if len(got) > 1 and merge is not None:
        values = [sibling._decode() for sibling in got.siblings]  # New copies, because `merge` may change them.
        merged = reduce(merge, values)
        if merged is None and all(value is not None for value in values):
            # Refuse None, which would make the key look absent: an update would then replace all its values.
            raise CallerError("the merge function returned None: return the merged value")
        return merged
    return got.value
