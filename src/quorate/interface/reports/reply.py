"""The base of every reply to an operator's call, and the conversions between replies and JSON."""

from functools import cached_property
from typing import Any, Self, cast, get_args, get_origin

import msgspec


class Admin(msgspec.Struct, frozen=True, dict=True):
    """A reply without fields. Every other reply is a subclass."""

    @cached_property
    def document(self) -> dict[str, Any]:
        """The reply as JSON, to send or print it. One that was received keeps the fields of a newer release."""
        return dict(msgspec.to_builtins(self))

    def amended(self, **changes: object) -> Self:
        """Return a copy with other values in some fields. It keeps those of a newer release too."""
        copy = msgspec.structs.replace(self, **changes)
        vars(copy).update(document=self.document | document_of(changes))
        return copy


def read_reply[T](kind: type[T], document: Any) -> T:
    """Convert decoded JSON to the type `kind`. Raises `msgspec.ValidationError`."""
    if get_origin(kind) is dict and isinstance(document, dict):
        return cast(T, {name: read_reply(get_args(kind)[1], one) for name, one in document.items()})
    reply = msgspec.convert(document, kind)
    if isinstance(reply, Admin):
        vars(reply).update(document=document)
    return reply


def document_of(value: object) -> Any:
    """Return `value` as JSON. The replies in its lists and dicts appear as they were received."""
    if isinstance(value, Admin):
        return value.document
    if isinstance(value, dict):
        return {name: document_of(one) for name, one in value.items()}
    return list(map(document_of, value)) if isinstance(value, list | tuple) else msgspec.to_builtins(value)
