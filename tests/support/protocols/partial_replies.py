"""Compares JSON with the type of an operator's reply, and lets a test write only the fields that matter to it."""

from collections.abc import Iterator
from typing import Any

from msgspec import inspect

from quorate.interface.reports.reply import read_reply


def filled(kind: Any, document: Any) -> Any:
    """Return the JSON `document` with the least value in each required field that it lacks."""
    return _fill(inspect.type_info(kind), document)


def typed(kind: Any, document: Any) -> Any:
    return read_reply(kind, filled(kind, document))


def undeclared_fields(kind: Any, document: Any) -> set[str]:
    """The names in the JSON `document`, at any depth, that the type `kind` does not describe."""
    return set(_undeclared(inspect.type_info(kind), document))


def _undeclared(kind: inspect.Type, value: Any) -> Iterator[str]:
    match kind, value:
        case inspect.Metadata(), _:
            yield from _undeclared(kind.type, value)
        case inspect.UnionType(), _:
            yield from _undeclared(kind.types[0], value)
        case inspect.StructType(), dict():
            types = {one.encode_name: one.type for one in kind.fields}
            for name, one in value.items():
                yield from _undeclared(types[name], one) if name in types else [name]
        case inspect.ListType(), list():
            yield from (name for one in value for name in _undeclared(kind.item_type, one))
        case inspect.DictType(), dict():
            yield from (name for one in value.values() for name in _undeclared(kind.value_type, one))


def _fill(kind: inspect.Type, value: Any) -> Any:
    match kind, value:
        case inspect.Metadata(), _:
            return _fill(kind.type, value)
        case inspect.UnionType(), _:
            return _fill(kind.types[0], value)
        case inspect.StructType(), dict():
            given = [one for one in kind.fields if one.required or one.encode_name in value]
            return value | {
                one.encode_name: _fill(one.type, value.get(one.encode_name, _least(one.type))) for one in given
            }
        case inspect.ListType(), list():
            return [_fill(kind.item_type, one) for one in value]
        case inspect.DictType(), dict():
            return {name: _fill(kind.value_type, one) for name, one in value.items()}
    return value


def _least(kind: inspect.Type) -> Any:
    match kind:
        case inspect.Metadata():
            return _least(kind.type)
        case inspect.LiteralType():
            return kind.values[-1]
        case inspect.IntType() | inspect.FloatType():
            return kind.ge or 0
    by_type = {inspect.StrType: "", inspect.BoolType: False, inspect.ListType: [], inspect.DictType: {}}
    return {} if isinstance(kind, inspect.StructType) else by_type.get(type(kind))
