"""Compares a typed value with what a reader would decode from its JSON.

`==` is not enough: a class may have no `__eq__`, or one that skips fields, and it cannot name the field that differs.
A conversion to the declared type is no difference if it loses nothing, such as a tuple in a field of type `list`.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable, Mapping
from datetime import date, datetime, time
from decimal import Decimal
from enum import Enum
from types import UnionType
from typing import Any, Final, Union, get_args, get_origin
from uuid import UUID

_SCALARS: Final = frozenset({str, int, bool, bytes, type(None)})
_SEQUENCES: Final = (list, tuple, deque)
_SETS: Final = (set, frozenset)
_ABSENT: Final = object()


def find_difference(given: Any, read: Any, path: str = "$", declared: Any = None) -> str:
    """Describe the first place where `read` differs from `given`, without quoting a value. Empty if there is none.

    `declared` is the Pydantic field that contains the values, if any.
    """
    if given is read or (type(given) in _SCALARS and type(given) is type(read) and given == read):
        return ""
    if (fields := _fields_of(read)) is not None:
        if isinstance(given, dict) or _is_same_model(given, read):
            own = given if isinstance(given, dict) else _fields_of(given) or {}
            declarations = getattr(type(read), "__pydantic_fields__", {})
            return _find_first(
                (value, fields.get(name, _ABSENT), f"{path}.{name}", declarations.get(name))
                for name, value in own.items()
            )
    elif isinstance(given, Mapping) and isinstance(read, Mapping):
        if len(given) == len(read):
            return _find_first(
                (value, read.get(name, _ABSENT), f"{path}[…]", declared) for name, value in given.items()
            )
    elif isinstance(given, _SEQUENCES) and isinstance(read, _SEQUENCES):
        if len(given) == len(read) and not _loses_names(given, read):
            return _find_first((one, other, f"{path}[]", declared) for one, other in zip(given, read, strict=True))
    elif isinstance(given, _SEQUENCES + _SETS) and isinstance(read, _SETS):
        if len(given) == len(read) and _has_all_members(given, read):
            return ""
    elif _is_same_scalar(given, read) and not _reinterprets_text(given, read, declared):
        return ""
    if read is _ABSENT:
        return f"`{path}` would be lost"
    if type(given) is type(read):
        return f"`{path}` would be read back with another value"
    return f"`{path}` has type {type(given).__name__}, and would be read back as {type(read).__name__}"


def _find_first(comparisons: Iterable[tuple[Any, Any, str, Any]]) -> str:
    for given, read, path, declared in comparisons:
        if difference := find_difference(given, read, path, declared):
            return difference
    return ""


def _is_same_model(given: Any, read: Any) -> bool:
    """True for the same class, or for Pydantic's `Box` and `Box[int]`. A union can read a `User` as its subclass."""
    generic = getattr(type(read), "__pydantic_generic_metadata__", {})
    return type(given) in (type(read), generic.get("origin"))


def _loses_names(given: Any, read: Any) -> bool:
    """True if a named tuple would come back as a list."""
    return hasattr(given, "_fields") and not isinstance(read, tuple)


def _reinterprets_text(given: Any, read: Any, declared: Any) -> bool:
    """True if a union allows the text as it is, but reads it as another type: `Decimal | str` reads "007" as 7."""
    if declared is None or not isinstance(given, str) or isinstance(read, str):
        return False
    return _has_union_with_text(declared.annotation)


def _has_union_with_text(kind: Any) -> bool:
    parts = get_args(kind)
    return (get_origin(kind) in (Union, UnionType) and str in parts) or any(map(_has_union_with_text, parts))


def _fields_of(value: Any) -> dict[str, Any] | None:
    """Return the fields of a model by name, or None if `value` is no model."""
    kind: Any = type(value)
    for attribute in ("__struct_fields__", "__pydantic_fields__", "__dataclass_fields__"):
        if (names := getattr(kind, attribute, None)) is not None:
            extra = getattr(value, "__pydantic_extra__", None) or {}
            return {name: getattr(value, name, _ABSENT) for name in names} | extra
    if hasattr(kind, "__attrs_attrs__"):
        return {field.name: getattr(value, field.name, _ABSENT) for field in kind.__attrs_attrs__}
    if kind.__eq__ is object.__eq__ and not isinstance(value, Enum):
        return getattr(value, "__dict__", None)
    return None


def _has_all_members(given: Iterable[Any], read: Iterable[Any]) -> bool:
    members = {member: member for member in read}
    for one in given:
        candidates = [members[one]] if one.__hash__ and one in members else read
        if all(find_difference(one, other) for other in candidates):
            return False
    return True


def _is_same_scalar(given: Any, read: Any) -> bool:
    if isinstance(given, datetime) and isinstance(read, datetime):
        # In the hour that repeats when summer time ends, `==` is false for the same instant in two zones.
        return (given.tzinfo is None) == (read.tzinfo is None) and not given - read
    if isinstance(given, time) and isinstance(read, time) and given.tzinfo is not None and read.tzinfo is None:
        return False  # Without a date, a named zone has no offset, so both JSON and `==` ignore it.
    if isinstance(given, float | Decimal) and isinstance(read, type(given) | Decimal) and str(given) == str(read):
        return True  # This includes NaN.
    if isinstance(given, str) and isinstance(read, date):
        return type(read).fromisoformat(given) == read
    if isinstance(given, str) and isinstance(read, UUID | Decimal):
        return type(read)(given) == read
    if isinstance(read, Enum) and not isinstance(given, Enum):
        return bool(given == read.value)
    equal = given == read
    return bool(equal.all() if hasattr(equal, "all") else equal)  # Arrays are compared item by item.
