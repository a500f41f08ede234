"""Explains in ordinary English that a setting has a value of the wrong type."""

from __future__ import annotations

import re

import msgspec
from msgspec import inspect


def explain_type_error(error: msgspec.ValidationError, settings: type[msgspec.Struct]) -> str:
    """Name the setting that `error` is about, and the values that it takes. The given value may be a secret, so it is
    left out."""
    found = re.search(r"at `\$\.(\w+)[^`]*`$", str(error))
    for field in msgspec.structs.fields(settings):
        if found and field.name == found[1]:
            kind = inspect.type_info(field.type)
            if isinstance(kind, inspect.IntType) and "bytes" in field.name:
                return f"{field.name} must be a number of bytes without quotes or a unit, such as 67108864 for 64 MiB"
            return f"{field.name} must be {_describe_type(kind)}"
    return str(error)


def _describe_type(kind: inspect.Type) -> str:
    match kind:
        case inspect.UnionType(types=(inspect.IntType(), inspect.LiteralType(values=(word,)))):
            return f'a whole number without quotes, or "{word}"'
        case inspect.UnionType():
            return _describe_type(kind.types[0])  # The union's second type only stands for "not set".
        case inspect.LiteralType():
            return "one of " + ", ".join(repr(value) for value in kind.values if value != "")
        case inspect.BoolType():
            return "true or false, without quotes"
        case inspect.IntType():
            return "a whole number without quotes or a unit"
        case inspect.ListType():
            return 'a list of strings, such as ["a", "b"]'
        case _:
            return "a string in quotes"
