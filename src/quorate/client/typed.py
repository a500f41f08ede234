"""Stores the values of a typed bucket as JSON, and checks them against the bucket's type.

msgspec handles dataclasses, its own structs, and containers of them. A type that contains a Pydantic model is left to
Pydantic, so that its validators run.

Each value is decoded once before it is written. Python does not check a dataclass's fields, and a value that does not
fit would fail every later read. The write is also refused if the decoded value differs from the given one.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress
from copy import copy
from functools import lru_cache, partial
from typing import TYPE_CHECKING, Any, Final, get_args, get_origin, get_type_hints, is_typeddict

import msgspec

from quorate.base.errors import CallerError, WrongType
from quorate.client.fields.omitted_defaults import dump_with_defaults, omits_any_default
from quorate.client.fields.stored_names import Naming, StoredNames
from quorate.client.fields.unknown_fields import (
    Field,
    check_agreement,
    decode_document,
    encode_document,
    refusal,
    unknown_fields,
)
from quorate.client.round_trips import find_difference
from quorate.client.values import JSON_TYPE, Codec, Got, Merging, encode_value

if TYPE_CHECKING:
    from quorate.client.fields.index_fields import IndexField

_CODECS_CACHED_MAX: Final = 256


def codec_of(codec: Codec | None, kind: Any, merge: Callable[[Any, Any], Any] | None) -> Codec | None:
    """Combine the arguments of `Client.bucket` into one codec. Raises `CallerError`."""
    if codec is not None and not (hasattr(codec, "encode") or hasattr(codec, "decode")):
        raise CallerError("a codec must have the methods encode and decode. For a typed bucket, write type=…")
    if kind is not None:
        if codec is not None:
            raise CallerError("give a bucket a type or a codec, not both")
        try:
            codec = _typed_codec(kind)
        except (TypeError, NameError) as error:
            raise CallerError(f"{kind!r} cannot be the type of a bucket: {error}") from None
    if merge is not None and not callable(merge):
        raise CallerError(f"merge must be a function that combines two values; got a {type(merge).__name__}")
    return codec if merge is None else Merging(codec, merge)


def encode_update(codec: Codec | None, value: Any, got: Got, key: object) -> tuple[bytes, str]:
    """Return the bytes and the content type with which an update replaces `got`."""
    if value is None:
        raise CallerError("the function given to update returned None: return the new value, or delete the key")
    typed = typed_codec_in(codec)
    if typed is None:
        return encode_value(value, None, codec)
    try:
        return typed.encode_over(value, [sibling.data for sibling in got.siblings]), JSON_TYPE
    except WrongType as error:
        raise WrongType(f"key {key!r}: {error}") from None


def index_type_of(codec: Codec | None, field: str) -> str:
    """Return the type of index that orders `field` by its meaning. It is "text" if the bucket has no type."""
    typed = typed_codec_in(codec)
    return "text" if typed is None else typed.index_type(field)


def typed_codec_in(codec: Codec | None) -> TypedCodec | None:
    inner = codec.codec if isinstance(codec, Merging) else codec
    return inner if isinstance(inner, TypedCodec) else None


class TypedCodec:
    """Converts between JSON and the values of one type."""

    def __init__(self, kind: Any) -> None:
        if isinstance(kind, str) or not (isinstance(kind, type) or get_origin(kind) or hasattr(kind, "__name__")):
            raise TypeError("give a class, such as a dataclass, or a type such as list[str]")
        self._value_type = kind
        self._type_name = kind.__name__ if isinstance(kind, type) else repr(kind)
        self._is_record = isinstance(kind, type) and (
            _is_dataclass(kind) or issubclass(kind, msgspec.Struct) or hasattr(kind, "__pydantic_validator__")
        )
        self._adapter: Any = None
        self._names: StoredNames | None = None
        self._indexed: list[str] = []
        self._dump: Callable[[Any], bytes]
        self._load: Callable[[bytes], Any]
        if _uses_pydantic(kind, []):
            from pydantic import TypeAdapter  # noqa: PLC0415 - only the application depends on it

            self._adapter = TypeAdapter(kind)
            self._adapter.rebuild()  # A model may have deferred building its schema.
            self._names = StoredNames(self._adapter)
            self._dump = partial(self._names.dump, Naming())
            self._load = self._names.load
        else:
            self._dump, self._load = msgspec.json.encode, msgspec.json.Decoder(kind).decode
        self.names_vary = omits_any_default(kind) if self._names is None else self._names.vary
        """True if the stored names depend on the bucket's indexes or values."""

    def __reduce__(self) -> tuple[Any, ...]:
        return TypedCodec, (self._value_type,)

    def for_indexes(self, indexed: list[str], stored: Sequence[bytes] = ()) -> TypedCodec:
        """Return a codec that spells fields as the `stored` values do, or else as the `indexed` paths do."""
        if not self.names_vary:
            return self
        codec = copy(self)
        codec._indexed = indexed
        if self._names is not None:
            codec._dump = partial(self._names.dump, self._names.choose(indexed, stored))
        elif indexed:
            codec._dump = partial(dump_with_defaults, indexed)
        return codec

    def __copy__(self) -> TypedCodec:
        """Copy the attributes. By default, `copy` would call `__reduce__`, and build the type's schema again."""
        codec = object.__new__(TypedCodec)
        vars(codec).update(vars(self))
        return codec

    def find_field(self, path: str) -> IndexField:
        from quorate.client.fields import index_fields  # noqa: PLC0415 - few programs need it

        if self._names is None:
            return index_fields.find_in_struct(self._value_type, path)
        return index_fields.find_in_model(self._names.shape, path)

    def index_type(self, field: str) -> str:
        form = self.stored_form(field)
        return "text" if form == "base64" else form

    def stored_form(self, field: str) -> str:
        from quorate.client.fields.index_types import stored_form  # noqa: PLC0415 - few programs need it

        return stored_form(self._value_type, self._adapter, self.find_field(field).declared)

    def encode(self, value: Any) -> tuple[bytes, str]:
        data, difference = self._encode_and_compare(value)
        self._refuse_difference(difference)
        return data, JSON_TYPE

    def _refuse_difference(self, difference: str) -> None:
        if difference:
            raise CallerError(
                f"the value cannot be stored as {self._type_name}: {difference}. Check for an excluded or secret "
                "field, an undeclared subclass, infinity or NaN, or a validator that changes the value again"
            )

    def _encode_and_compare(self, value: Any) -> tuple[bytes, str]:
        """Return the JSON of `value`, and how the value would differ when it is read back."""
        # Check the class explicitly: if all its fields have defaults, the JSON of any other class would validate too.
        if self._is_record and not isinstance(value, self._value_type):
            raise CallerError(f"this bucket stores values of type {self._type_name}, not {type(value).__name__}")
        try:
            data = self._dump(value)
            return data, find_difference(value, self._load(data))
        except (TypeError, ValueError, ArithmeticError, LookupError, RecursionError) as error:
            message = f"the value cannot be stored as {self._type_name}: {self._describe_error(error)}"
            if self._names is not None and self._names.vary:
                message += ". If its __init__ or a validator expects aliases, set serialize_by_alias=True"
            raise CallerError(message) from None

    def encode_over(self, value: Any, siblings: list[bytes]) -> bytes:
        """Encode `value`, keeping the fields of `siblings` that the type lacks. Raises `WrongType` if it cannot."""
        return self.for_indexes(self._indexed, siblings)._encode_with_unknown_fields(value, siblings)

    def _encode_with_unknown_fields(self, value: Any, siblings: list[bytes]) -> bytes:
        data, difference = self._encode_and_compare(value)
        changed = [(stored, known) for stored in siblings if (known := self._reencode(stored)) != stored]
        if not changed:
            self._refuse_difference(difference)
            return data
        new = decode_document(data)
        fields = [
            field
            for stored, known in changed
            for field in unknown_fields(decode_document(stored), decode_document(known), new)
        ]
        by_path: dict[str, list[Field]] = {}
        for field in fields:
            by_path.setdefault(field.path, []).append(field)
        if not fields:
            self._refuse_difference(difference)
            return data
        # The stored fields can make up for a difference: they include an excluded field that the update has left alone.
        if not self._add_unknown_fields(fields, new, value):
            if find_difference(self._reencode(data), self._reencode(data)):
                raise refusal(fields[0].path, "a validator of this type changes the value on every read")
            self._refuse_difference(difference)
            # Drop any stored field that changes the decoded value: it is an alias of a known field, and would undo the
            # update.
            fields = [
                field for same in by_path.values() if self._add_unknown_fields(same, new, value) for field in same
            ]
        check_agreement(fields)
        return encode_document(new)

    def _add_unknown_fields(self, fields: list[Field], document: Any, value: Any) -> bool:
        """Add `fields` to their objects in `document`, provided that the type still decodes the result as `value`."""
        for field in fields:
            field.owner[field.name] = field.value
        with suppress(ValueError):
            if not find_difference(value, self._load(encode_document(document))):
                return True
        for field in fields:
            field.owner.pop(field.name, None)
        return False

    def _reencode(self, data: bytes) -> bytes:
        return self._dump(self._load(data))

    def decode(self, data: bytes, content_type: str) -> Any:
        """Decode `data` whatever its content type, since Redis clients store JSON without one."""
        try:
            return self._load(data)
        except (ValueError, RecursionError) as error:
            raise WrongType(
                f"the stored value does not fit {self._type_name}: {self._describe_error(error)}. "
                "Replace it, or read it through a bucket without a type"
            ) from None

    def _describe_error(self, error: Exception) -> str:
        """Name the field and its fault. Pydantic's own message would repeat the value, which may be confidential."""
        if self._adapter is None or not hasattr(error, "errors"):
            return str(error)
        first = error.errors()[0]
        return f"{first['msg']} - at `{'.'.join(['$', *map(str, first['loc'])])}`"


_typed_codec: Final = lru_cache(_CODECS_CACHED_MAX)(TypedCodec)


def _is_dataclass(kind: Any) -> bool:
    return hasattr(kind, "__dataclass_fields__")  # Avoid importing `dataclasses`, which is slow.


def _uses_pydantic(kind: Any, seen: list[Any]) -> bool:
    """True if `kind` is a Pydantic class, or a container, dataclass or `TypedDict` that holds one."""
    if hasattr(kind, "__pydantic_validator__"):
        return True
    if any(kind is other for other in seen):
        return False
    seen.append(kind)
    fields = get_type_hints(kind).values() if _is_dataclass(kind) or is_typeddict(kind) else ()
    return any(_uses_pydantic(part, seen) for part in (*get_args(kind), *fields))
