"""Translates the field that a caller wants to index into the names under which a typed bucket may store it."""

from __future__ import annotations

from typing import Any, NamedTuple

from msgspec import NODEFAULT, inspect

from quorate.client.fields.model_fields import Shape


class IndexField(NamedTuple):
    """A field, as dotted paths. One that the type lacks is taken literally, because other programs may write it."""

    declared: str
    """The path by which `index_types` finds the field's type."""
    spellings: list[str]
    """The paths under which it may be stored. The first is for an empty bucket."""
    obstacle: str = ""
    """Why an index would miss values, or empty."""

    def within(self, outer: IndexField) -> IndexField:
        spellings = [_join(first, rest) for first in outer.spellings for rest in self.spellings]
        return IndexField(_join(outer.declared, self.declared), spellings, outer.obstacle or self.obstacle)


def find_in_model(shape: Shape, path: str) -> IndexField:
    name, _, rest = path.partition(".")
    for field in (field for record in shape.records for field in record):
        spellings = [".".join(one) for one in field.spellings if all(isinstance(key, str) for key in one)]
        for given in spellings:
            if f"{path}.".startswith(f"{given}."):
                first = field.default[0] if given == field.name else given
                obstacle = "it is computed" if field.is_computed else "it is excluded" if field.is_excluded else ""
                outer = IndexField(field.name, list(dict.fromkeys([first, *spellings])), obstacle)
                return find_in_model(field.shape, path[len(given) + 1 :]).within(outer)
    if shape.items is not None and rest:
        return find_in_model(shape.items, rest).within(_literal(name))
    return _literal(path)


def find_in_struct(kind: Any, path: str) -> IndexField:
    return _find_in_type(inspect.type_info(kind), path)


def _find_in_type(info: Any, path: str) -> IndexField:
    name, _, rest = path.partition(".")
    if isinstance(info, inspect.Metadata):
        return _find_in_type(info.type, path)
    if isinstance(info, inspect.UnionType):
        found = (_find_in_type(one, path) for one in info.types)
        return next((one for one in found if one != _literal(path)), _literal(path))
    if isinstance(info, inspect.DictType) and rest:
        return _find_in_type(info.value_type, rest).within(_literal(name))
    fields = getattr(info, "fields", ())
    field = ({one.name: one for one in fields} | {one.encode_name: one for one in fields}).get(name)
    if field is not None:
        outer = IndexField(field.encode_name, [field.encode_name], _obstacle_of(info, field))
        return _find_in_type(field.type, rest).within(outer)
    if isinstance(getattr(getattr(info, "cls", None), name, None), property):
        return IndexField(path, [path], "it is computed")
    return _literal(path)


def _obstacle_of(info: Any, field: inspect.Field) -> str:
    if isinstance(info, inspect.NamedTupleType) or getattr(info, "array_like", False):
        return "its object is stored as an array, without names"
    if "." in field.encode_name:
        return "its stored name has a dot"
    omits_defaults = isinstance(info, inspect.StructType) and info.cls.__struct_config__.omit_defaults
    # Nulls are never indexed, so it does no harm to omit them.
    if omits_defaults and field.default is not None and field.default is not NODEFAULT:
        return "omit_defaults leaves out its default"
    return ""


def _literal(path: str) -> IndexField:
    return IndexField(path, [path])


def _join(first: str, rest: str) -> str:
    return f"{first}.{rest}" if rest else first
