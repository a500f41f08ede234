"""Translates the field that a caller wants to index into the names under which a typed bucket may store it."""

from __future__ import annotations

from functools import cached_property
from typing import Any, Final, NamedTuple

from msgspec import inspect

from quorate.client.fields.model_fields import ModelField, Shape, Spelling
from quorate.client.fields.omitted_defaults import omits_default

_COMPUTED: Final = "it is computed"
_IN_ARRAY: Final = "its object is stored as an array, without names"
_HAS_DOT: Final = "its stored name has a dot"


class IndexField(NamedTuple):
    """A field, as dotted paths. One that the type lacks is taken literally, because other programs may write it."""

    declared: str
    """The path by which `index_types` finds the field's type."""
    spellings: list[str]
    """The paths under which it may be stored. The first is for an empty bucket."""
    obstacle: str = ""
    """Why an index would miss values, or empty."""
    unindexable: tuple[Spelling, ...] = ()
    """Further places where it may be stored: in a list, under a name with a dot, or in only a part of a union."""

    def within(self, outer: IndexField) -> IndexField:
        spellings = [_join(first, rest) for first in outer.spellings for rest in self.spellings]
        unindexable = [(*first.split("."), *rest) for first in outer.spellings for rest in self.unindexable]
        return IndexField(
            _join(outer.declared, self.declared),
            spellings,
            outer.obstacle or self.obstacle,
            (*outer.unindexable, *unindexable),
        )


def find_in_model(shape: Shape, path: str) -> IndexField:
    name, _, rest = path.partition(".")
    if path and shape.is_embedded:
        return _refused(path, "its object is stored inside a string")
    if found := _in_union([_find_in_record(record, path) for record in shape.records]):
        return found
    if found := _in_union([_find_in_class(one, path) for one in shape.classes]):
        return found
    if shape.items is not None and rest:
        return find_in_model(shape.items, rest).within(_literal(name))
    return _literal(path)


def _find_in_record(record: list[ModelField], path: str) -> IndexField | None:
    for field in record:
        unindexable = tuple(one for one in field.spellings if any(isinstance(key, int) or "." in key for key in one))
        spellings = [".".join(one) for one in field.spellings if one not in unindexable]
        for given in spellings:
            if f"{path}.".startswith(f"{given}."):
                first = field.default[0] if given == field.name and field.default not in unindexable else given
                obstacle = _COMPUTED if field.is_computed else "it is excluded" if field.is_excluded else ""
                outer = IndexField(field.name, list(dict.fromkeys([first, *spellings])), obstacle, unindexable)
                return find_in_model(field.shape, path[len(given) + 1 :]).within(outer)
        if (path,) in unindexable:
            return _refused(path, _HAS_DOT)
    return None


def find_in_struct(kind: Any, path: str) -> IndexField:
    return _find_in_type(inspect.type_info(kind), path) or _literal(path)


def _find_in_type(info: Any, path: str) -> IndexField | None:
    name, _, rest = path.partition(".")
    if isinstance(info, inspect.Metadata):
        return _find_in_type(info.type, path)
    if isinstance(info, inspect.UnionType):
        return _in_union([_find_in_type(one, path) for one in info.types])
    if isinstance(info, inspect.DictType) and rest:
        return (_find_in_type(info.value_type, rest) or _literal(rest)).within(_literal(name))
    fields = getattr(info, "fields", ())
    field = ({one.name: one for one in fields} | {one.encode_name: one for one in fields}).get(name)
    if field is not None:
        outer = IndexField(field.encode_name, [field.encode_name], _obstacle_of(info, field))
        return (_find_in_type(field.type, rest) or _literal(rest)).within(outer)
    if any(one.encode_name == path for one in fields):
        return _refused(path, _HAS_DOT)
    if isinstance(info, inspect.StructType) and info.array_like and name == info.tag_field:
        return _refused(path, _IN_ARRAY)
    return _find_in_class(getattr(info, "cls", None), path)


def _obstacle_of(info: Any, field: inspect.Field) -> str:
    if isinstance(info, inspect.NamedTupleType) or getattr(info, "array_like", False):
        return _IN_ARRAY
    if "." in field.encode_name:
        return _HAS_DOT
    return "omit_defaults leaves out its default" if omits_default(info, field) else ""


def _find_in_class(cls: Any, path: str) -> IndexField | None:
    """Find an attribute that is not stored under its name."""
    name = path.partition(".")[0]
    if isinstance(getattr(cls, name, None), property | cached_property):
        return _refused(path, _COMPUTED)
    if isinstance(cls, type) and issubclass(cls, tuple) and name in getattr(cls, "_fields", ()):
        return _refused(path, _IN_ARRAY)
    return None


def _in_union(members: list[IndexField | None]) -> IndexField | None:
    """Combine the members that have the field. An index needs a spelling that all of them share."""
    found = list(filter(None, members))
    if not found:
        return None
    spellings = list(dict.fromkeys(spelling for one in found for spelling in one.spellings))
    shared = [spelling for spelling in spellings if all(spelling in one.spellings for one in found)]
    if not shared:
        return IndexField(found[0].declared, spellings, "the members of its union store it under different names")
    unindexable = [spelling for one in found for spelling in one.unindexable]
    unindexable += [tuple(spelling.split(".")) for spelling in spellings if spelling not in shared]
    obstacle = next((one.obstacle for one in found if one.obstacle), "")
    return IndexField(found[0].declared, shared, obstacle, tuple(unindexable))


def _refused(path: str, obstacle: str) -> IndexField:
    return IndexField(path, [path], obstacle)


def _literal(path: str) -> IndexField:
    return IndexField(path, [path])


def _join(first: str, rest: str) -> str:
    return f"{first}.{rest}" if rest else first
