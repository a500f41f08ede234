"""Finds the fields of a Pydantic type in a JSON document, under any of their names.

It reads the type's core schema, in which Pydantic has already applied alias generators, inheritance and generics.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from itertools import chain
from typing import Any, Final, NamedTuple

from quorate.client.fields.unknown_fields import decode_document

Schema = dict[str, Any]
Spelling = tuple[Any, ...]
"""The keys that lead from a model's JSON object to one field. Only an `AliasPath` has more than one."""
ABSENT: Final = object()
_RECORDS: Final = ("model-fields", "dataclass-args", "typed-dict")
_WRAPPED: Final = ("schema", "json_schema", "lax_schema")


class ModelField(NamedTuple):
    name: str
    shape: Shape
    readable: list[Spelling]
    """The spellings that Pydantic validates, in its order."""
    spellings: list[Spelling]
    """All spellings, including an alias that Pydantic only writes."""
    alias: Spelling
    default: Spelling
    """The spelling of `model_dump_json()`."""
    is_computed: bool
    is_excluded: bool

    def spellings_in(self, document: Any) -> list[Spelling]:
        """Return where `document` has this field. A later spelling with another value is some other field."""
        found = [one for one in self.spellings if value_at(document, one) is not ABSENT]
        return [one for one in found if value_at(document, one) == value_at(document, found[0])]


class Shape:
    """What a type allows at one place in a document. A union has several records."""

    def __init__(self) -> None:
        self.records: list[list[ModelField]] = []
        self.items: Shape | None = None
        """The shape of a list's items, or of a dictionary's values."""
        self.literals: list[Any] = []
        self.classes: list[Any] = []
        self.is_embedded = False
        """True for `Json[…]`, whose document is stored inside a string."""

    def unpack(self, document: Any) -> Any:
        """Return the object or list that is embedded in `document`, or else `document` itself."""
        if self.is_embedded and isinstance(document, str) and document.lstrip().startswith(("{", "[")):
            with suppress(ValueError):
                return decode_document(document.encode())
        return document

    def fields_of(self, document: Any) -> list[ModelField]:
        """Return the fields of the record that fits `document` best, or none if it is no record."""
        if not self.records or not isinstance(document, dict):
            return []
        if len(self.records) == 1 and self.items is None:
            return self.records[0]
        return max([*self.records, []], key=lambda fields: _rank_fit(fields, document))

    def walk(
        self, document: Any, path: str = "$", all_records: bool = False
    ) -> Iterator[tuple[str, ModelField, dict[str, Any]]]:
        """Yield each field with its path of Python names and its JSON object. Inner fields come first.

        In a union, these are the fields of the record that fits best, unless `all_records` is set.
        """
        document = self.unpack(document)
        fields = self.fields_of(document)
        for field in chain(*self.records) if all_records else fields:
            for spelling in field.spellings_in(document):
                yield from field.shape.walk(value_at(document, spelling), f"{path}.{field.name}", all_records)
            yield f"{path}.{field.name}", field, document
        if not fields and self.items is not None and isinstance(document, list | dict):
            for item in document.values() if isinstance(document, dict) else document:
                yield from self.items.walk(item, f"{path}[]", all_records)


def value_at(document: Any, spelling: Spelling) -> Any:
    for key in spelling:
        try:
            document = ABSENT if isinstance(document, str) else document[key]
        except LookupError, TypeError:
            return ABSENT
    return document


def _rank_fit(fields: list[ModelField], document: dict[str, Any]) -> tuple[bool, int, int]:
    present = [(field, value_at(document, one)) for field in fields for one in field.spellings_in(document)[:1]]
    tags_match = all(value in field.shape.literals for field, value in present if field.shape.literals)
    return tags_match and bool(present), len(present), -len(fields)


class SchemaReader:
    """Turns a core schema into its `root` shape, and lists the `fields` at all depths."""

    def __init__(self, schema: Schema) -> None:
        self.fields: list[ModelField] = []
        self.heeds_extras = False
        """True if some model keeps or forbids the fields that it does not declare."""
        self._definitions: dict[str, Schema] = {}
        self._shapes: dict[tuple[int, ...], Shape] = {}
        self.root = self._shape_of([schema], by_alias=False)

    def _shape_of(self, schemas: list[Schema], by_alias: bool) -> Shape:
        """Return the shape of the union of `schemas`. Each is built once, so a recursive type becomes a cycle."""
        key = tuple(sorted(set(map(id, schemas))))
        if key not in self._shapes:
            shape = self._shapes[key] = Shape()
            items: list[Schema] = []
            for schema in schemas:
                self._add(shape, items, schema, by_alias)
            shape.items = self._shape_of(items, by_alias) if items else None
        return self._shapes[key]

    def _add(self, shape: Shape, items: list[Schema], schema: Schema, by_alias: bool) -> None:
        self._definitions |= {one["ref"]: one for one in schema.get("definitions", ())}
        if "config" in schema:
            by_alias = bool(schema["config"].get("serialize_by_alias"))
            self.heeds_extras |= schema["config"].get("extra_fields_behavior", "ignore") != "ignore"
        if "cls" in schema:
            shape.classes.append(schema["cls"])
        if schema["type"] == "named-tuple":
            items += schema["fields"]
        if schema["type"] == "call":  # A named tuple, in older versions of Pydantic.
            shape.classes.append(schema["function"])
            items += [one["schema"] for one in schema["arguments_schema"].get("arguments_schema", ())]
        if schema["type"] in _RECORDS:
            shape.records.append(self._read_record(schema, by_alias))
            return
        shape.literals += schema.get("expected", ())
        shape.is_embedded |= schema["type"] == "json"
        inner = schema.get("items_schema") or schema.get("values_schema") or []
        items += inner if isinstance(inner, list) else [inner]
        choices = schema.get("choices", ())
        wrapped = [*(choices.values() if isinstance(choices, dict) else choices), *map(schema.get, _WRAPPED)]
        for one in filter(None, [*wrapped, self._definitions.get(schema.get("schema_ref", ""))]):
            self._add(shape, items, one[0] if isinstance(one, tuple) else one, by_alias)

    def _read_record(self, schema: Schema, by_alias: bool) -> list[ModelField]:
        declared = schema["fields"]
        if isinstance(declared, list):
            declared = {one["name"]: one for one in declared}
        computed = {one["property_name"]: one for one in schema.get("computed_fields", ())}
        owners = {(*_validation_aliases(one), (name,))[0]: name for name, one in declared.items()}
        fields = []
        for name, one in (declared | computed).items():
            readable = [*_validation_aliases(one), (name,)]
            written = (one.get("serialization_alias") or one.get("alias") or name,)
            alias = written if written != (name,) else next(path for path in readable if len(path) == 1)
            # A spelling that is another field's first choice belongs to that field.
            own = [path for path in dict.fromkeys([*readable, alias]) if owners.get(path, name) == name] or [(name,)]
            default = written if by_alias else (name,)
            field = ModelField(
                name=name,
                shape=self._shape_of([one.get("schema") or one["return_schema"]], by_alias),
                readable=readable,
                spellings=own,
                alias=alias if alias in own else own[0],
                default=default if default in own else own[0],
                is_computed=name in computed,
                is_excluded=bool(one.get("serialization_exclude") or one.get("serialization_exclude_if")),
            )
            fields.append(field)
        self.fields += fields
        return fields


def _validation_aliases(field: Schema) -> list[Spelling]:
    alias = field.get("validation_alias")
    if not alias:
        return []
    if isinstance(alias, str):
        return [(alias,)]
    return list(map(tuple, alias)) if isinstance(alias[0], list) else [tuple(alias)]
