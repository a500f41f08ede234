"""Chooses the names under which a Pydantic type's fields are stored.

`customer_id: str = Field(alias="customerId")` is read under both names, but an index or another program knows only one.
So a write takes each name from the first of these that has the field:

1. The stored value that an update replaces.
2. The bucket's indexes.
3. The model, as in `model_dump_json()`. If 1 or 2 contradicts the model, the other fields follow that style instead.

A computed field is written only in cases 1 and 2. Otherwise a program that does not know it would leave it outdated.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from operator import attrgetter
from typing import Any

from quorate.client.fields.model_fields import ABSENT, ModelField, SchemaReader, Shape, Spelling, value_at
from quorate.client.fields.unknown_fields import decode_document, encode_document


class Naming:
    """The spellings for one write."""

    def __init__(self) -> None:
        self._found: dict[tuple[str, int], dict[Spelling, None]] = {}
        self._style: Callable[[ModelField], Spelling] = attrgetter("default")
        self.has_computed = False

    def follow(self, shape: Shape, documents: Iterable[Any], all_records: bool = False) -> None:
        """Adopt the spellings of `documents`, in place of those adopted before."""
        found: dict[tuple[str, int], dict[Spelling, None]] = {}
        for document in documents:
            for path, field, owner in shape.walk(document, all_records=all_records):
                if spellings := field.spellings_in(owner):
                    found.setdefault((path, id(field)), {}).update(dict.fromkeys(spellings))
                    self.has_computed |= field.is_computed
                    if field.default not in spellings:
                        self._style = _python_name if _python_name(field) in spellings else attrgetter("alias")
        self._found |= found

    def spellings_of(self, path: str, field: ModelField) -> Iterable[Spelling]:
        return self._found.get((path, id(field))) or ([] if field.is_computed else [self._style(field)])


class StoredNames:
    """Writes and reads the JSON of one Pydantic type."""

    def __init__(self, adapter: Any) -> None:
        reader = SchemaReader(adapter.core_schema)
        self.shape = reader.root
        self.vary = any(field.spellings != [_python_name(field)] or field.is_computed for field in reader.fields)
        """True if a value can be stored in more than one way."""
        self._adapter = adapter
        has_unreadable = any(field.alias not in field.readable for field in reader.fields)
        self._must_prepare = has_unreadable or (self.vary and reader.heeds_extras)

    def choose(self, indexed: Iterable[str], stored: Iterable[bytes] = ()) -> Naming:
        """Return the spellings for a write over the values `stored`, in a bucket whose indexes cover `indexed`."""
        naming = Naming()
        if self.vary:
            naming.follow(self.shape, map(_document_with, indexed), all_records=True)
            naming.follow(self.shape, map(decode_document, stored))
        return naming

    def dump(self, naming: Naming, value: Any) -> bytes:
        data: bytes = self._adapter.dump_json(value, by_alias=False, round_trip=True, warnings=False)
        if not self.vary:
            return data
        computed = ABSENT
        if naming.has_computed:
            computed = decode_document(self._adapter.dump_json(value, by_alias=False, warnings=False))
        return encode_document(_rename(self.shape, decode_document(data), computed, "$", naming))

    def load(self, data: bytes) -> Any:
        if self._must_prepare:
            document = decode_document(data)
            for _, field, owner in self.shape.walk(document):
                # Pydantic would take computed fields, second spellings and serialization aliases for extra fields.
                for rank, spelling in enumerate(field.spellings_in(owner)):
                    if len(spelling) > 1:
                        continue
                    if field.is_computed or rank:
                        del owner[spelling[0]]
                    elif spelling not in field.readable:
                        owner[field.name] = owner.pop(spelling[0])
            data = encode_document(document)
        return self._adapter.validate_json(data, by_alias=True, by_name=True)


def _python_name(field: ModelField) -> Spelling:
    return (field.name,)


def _document_with(dotted: str) -> dict[str, Any]:
    """Return the smallest document that has a field: {"a": {"b": None}} for "a.b"."""
    name, _, rest = dotted.partition(".")
    return {name: _document_with(rest) if rest else None}


def _rename(shape: Shape, document: Any, computed: Any, path: str, naming: Naming) -> Any:
    """Respell `document`, which has Python's names. `computed` is the same document with its computed fields."""
    if (embedded := shape.unpack(document)) is not document:
        return encode_document(_rename(shape, embedded, computed, path, naming)).decode()
    if fields := shape.fields_of(document):
        return _rename_record(fields, document, computed, path, naming)
    if shape.items is None or not isinstance(document, list | dict):
        return document
    items = {
        key: _rename(shape.items, item, value_at(computed, (key,)), f"{path}[]", naming)
        for key, item in (document.items() if isinstance(document, dict) else enumerate(document))
    }
    return items if isinstance(document, dict) else list(items.values())


def _rename_record(fields: list[ModelField], document: Any, computed: Any, path: str, naming: Naming) -> Any:
    placed: list[tuple[Spelling, Any]] = []
    extras = dict(document)
    for field in fields:
        its_computed = value_at(computed, (field.name,))
        value = extras.pop(field.name, its_computed if field.is_computed else ABSENT)
        if value is not ABSENT:
            its_path = f"{path}.{field.name}"
            value = _rename(field.shape, value, its_computed, its_path, naming)
            placed += [(spelling, value) for spelling in naming.spellings_of(its_path, field)]
    renamed = {spelling[0]: value for spelling, value in placed if len(spelling) == 1} | extras
    # Fill lists from their start.
    for spelling, value in sorted(placed, key=lambda one: [key for key in one[0] if isinstance(key, int)]):
        if len(spelling) > 1:
            _place(renamed, spelling, value)
    return renamed


def _place(owner: Any, spelling: Spelling, value: Any) -> None:
    """Store `value` at an `AliasPath`, and create the objects and lists on the way."""
    key = spelling[0]
    rest = spelling[1:]
    if value_at(owner, (key,)) is ABSENT:
        if isinstance(key, int):
            if not isinstance(owner, list) or key != len(owner):
                raise ValueError(f"an AliasPath names item {key} of a list, but no field has the items before it")
            owner.append(None)
        owner[key] = [] if rest and isinstance(rest[0], int) else {}
    if rest:
        _place(owner[key], rest, value)
    else:
        owner[key] = value
