"""*Terms* are the byte strings under which an index lists a key. This is a stored format.

Terms sort as their values do, and none is a prefix of another. So a term followed by a key still sorts by term.

A replica lists a key under every term that a reader could see (`possible_terms`), regardless of expiry and of how an
open transaction ends. A query then reads the key, and uses only the terms that the read shows (`shown_terms`).

Each scalar element of a JSON array gets a term. DynamoDB's key attributes and the fields of hashes are scalars.
"""

from collections.abc import Iterable, Sequence
from decimal import Decimal
from enum import Enum, auto
from typing import Final

import msgspec

from quorate.base.numbers import number_of
from quorate.dynamo.versions.record import TOMBSTONE, Record, Sibling
from quorate.values.collections.members import Members, PagedMembers
from quorate.values.elements.elements import HASH, elements_of, elements_of_type, value_of
from quorate.values.indexes import item_keys
from quorate.values.indexes.declarations import ELEMENTS_MAX, OVERSIZED_BYTES_MAX, OVERSIZED_TERM, Index
from quorate.values.indexes.item_keys import PART_END, escape_part
from quorate.values.indexes.times import nanoseconds_of
from quorate.values.intent_types import Pending
from quorate.values.pages import layout
from quorate.values.pages.page_set import PageSet
from quorate.values.plain.results import get_result
from quorate.values.transactions.intents import if_committed

TEXT_BYTES_MAX: Final = 1_024
"""Only this many bytes of a text are indexed. The values in a query must be shorter than this, so the truncation
changes no result."""
_EXPONENT_BIAS: Final = 1 << 62
_ZERO: Final = ord("0")
_PLAIN_DIGITS_MAX: Final = 18
_COMPLEMENT: Final = bytes(range(255, -1, -1))
_JSON_ERRORS: Final = (msgspec.DecodeError, UnicodeDecodeError, RecursionError)
_FIELD_ERRORS: Final = (KeyError, ValueError, ArithmeticError, msgspec.DecodeError, RecursionError)
_decode_object: Final = msgspec.json.Decoder(dict[str, msgspec.Raw]).decode
_decode_array: Final = msgspec.json.Decoder(list[msgspec.Raw]).decode
_decode_string: Final = msgspec.json.Decoder(str).decode
_decode_attribute: Final = msgspec.json.Decoder(dict[str, str]).decode


class Arrays(Enum):
    """Which arrays give terms for their elements."""

    SHORT = auto()
    """Those that are not oversized."""
    ALL = auto()
    """All up to `OVERSIZED_BYTES_MAX`."""


def term_of(index: Index, text: bytes) -> bytes | None:
    """The term for a field's value, or None if the value does not have the index's type."""
    if index.type == "text":
        return escape_part(text[:TEXT_BYTES_MAX]) + PART_END
    if index.type == "number" and text.isdigit() and text[0] != _ZERO and len(text) <= _PLAIN_DIGITS_MAX:
        exponent = (len(text) - 1 + _EXPONENT_BIAS).to_bytes(8, "big")  # The usual case needs no `Decimal`.
        return escape_part(b"\x03" + exponent + text.rstrip(b"0")) + PART_END
    number = nanoseconds_of(text) if index.type == "time" else number_of(text)
    return None if number is None else escape_part(_sortable_number(Decimal(number))) + PART_END


def _sortable_number(number: Decimal) -> bytes:
    if not number:
        return b"\x02"
    digits = "".join(map(str, number.as_tuple().digits)).rstrip("0").encode()
    size = (number.adjusted() + _EXPONENT_BIAS).to_bytes(8, "big") + digits
    return b"\x01" + size.translate(_COMPLEMENT) + b"\xff" if number.is_signed() else b"\x03" + size


def shown_terms(index: Index, siblings: Sequence[Sibling], members: Members) -> set[bytes]:
    """The terms of the value that a read has returned, with `OVERSIZED_TERM` if it applies. Raises `PagesMissing`."""
    return _terms_of_documents(index, _parse_json_objects(siblings), Arrays.ALL) | _terms_of_hash(index, members)


def possible_terms(
    indexes: Sequence[Index], key: bytes, stored: Record, pending: Pending | None, pages: PageSet
) -> list[set[bytes]]:
    """For each index, the terms under which to list this stored record. Raises `PagesMissing`."""
    records = [stored]
    if pending is not None and pending.intent is not None and pending.intent.write:
        fields = {HASH + index.field.encode() for index in indexes}
        records.append(if_committed(key, stored, pending.intent, pages, fields))
    documents = _parse_json_objects([one for record in records for one in record.siblings if one.kind != TOMBSTONE])
    found = [_terms_of_documents(index, documents, Arrays.SHORT) for index in indexes]
    for record in records:
        if record.elements and elements_of_type(record.elements, HASH):
            members = _visible_members(record, pages)
            for index, terms in zip(indexes, found, strict=True):
                terms.update(_terms_of_hash(index, members), _terms_of_all_versions(index, record, pages))
    return found


def _parse_json_objects(siblings: Iterable[Sibling]) -> list[dict[str, msgspec.Raw]]:
    """Parse the siblings that are JSON objects. The content type is ignored, because Redis clients send none."""
    found = []
    for sibling in siblings:
        try:
            found.append(_decode_object(sibling.value))
        except _JSON_ERRORS:
            continue
    return found


def _terms_of_documents(index: Index, documents: list[dict[str, msgspec.Raw]], arrays: Arrays) -> set[bytes]:
    terms: set[bytes] = set()
    for document in documents:
        try:
            if index.attributes:
                if (term := _term_of_item(index, document)) is not None:
                    terms.add(term)
            elif not (text := _raw_field(index, document)).startswith(b"["):
                _add_scalar(terms, index, text)
            else:
                _add_elements(terms, index, text, arrays)
        except _FIELD_ERRORS:
            continue  # The field is absent or has another type.
    return terms


def _add_elements(terms: set[bytes], index: Index, array: bytes, arrays: Arrays) -> None:
    elements = _decode_array(array) if len(array) <= OVERSIZED_BYTES_MAX else None
    if elements is None or len(elements) > ELEMENTS_MAX:
        terms.add(OVERSIZED_TERM)
        if elements is None or arrays is Arrays.SHORT:
            return
    for text in dict.fromkeys(map(bytes, elements)):
        _add_scalar(terms, index, text)


def _add_scalar(terms: set[bytes], index: Index, text: bytes) -> None:
    """Add the term of this JSON text, if it is a valid scalar of the index's type."""
    if text[0] in b"[{n":
        return
    try:
        term = term_of(index, _decode_string(text).encode() if text.startswith(b'"') else text)
    except _FIELD_ERRORS:
        return
    if term is not None:
        terms.add(term)


def raw_fields(index: Index, siblings: Sequence[Sibling]) -> list[bytes]:
    """The JSON text of the indexed field, or of each of its elements, in each sibling that has it."""
    found: list[bytes] = []
    for document in _parse_json_objects(siblings):
        try:
            text = _raw_field(index, document)
            is_listed = text.startswith(b"[") and len(text) <= OVERSIZED_BYTES_MAX
            found += map(bytes, _decode_array(text)) if is_listed else [text]
        except _FIELD_ERRORS:
            continue
    return found


def _raw_field(index: Index, document: dict[str, msgspec.Raw]) -> bytes:
    path = index.field.split(".")
    for part in path[:-1]:
        document = _decode_object(document[part])
    return bytes(document[path[-1]])


def _term_of_item(index: Index, document: dict[str, msgspec.Raw]) -> bytes | None:
    item = {name: _decode_attribute(document[name]) for name, _ in index.attributes}
    return item_keys.term_of(item, index.attributes)


def _visible_members(record: Record, pages: PageSet) -> Members:
    """The members of a record's collection as readers see them, ignoring its expiry."""
    collection = get_result(record, 0, 0).collection
    if collection is None:
        return Members()
    return PagedMembers(pages, collection) if collection.is_paged else Members(collection.elements)


def _terms_of_hash(index: Index, members: Members) -> set[bytes]:
    elements = () if index.attributes else members.named(HASH + index.field.encode())
    return _terms_of_texts(index, [value_of(elements)] if elements else [])


def _terms_of_all_versions(index: Index, record: Record, pages: PageSet) -> set[bytes]:
    """The terms of all concurrent values of a hash field. Any of them may win once the replicas' records are merged."""
    if index.attributes:
        return set()
    name, elements = HASH + index.field.encode(), elements_of_type(record.elements, HASH)
    named = (
        layout.look_up_elements(pages, elements[0], [name]).get(name, ())
        if layout.are_paged(elements)
        else elements_of(elements, name)
    )
    return _terms_of_texts(index, [element.value for element in named])


def _terms_of_texts(index: Index, values: Iterable[object]) -> set[bytes]:
    texts = [value for value in values if isinstance(value, bytes)]
    if index.type == "number":  # Python's maps quote a string that spells a number.
        texts = [text[1:-1] if text[:1] == text[-1:] == b'"' else text for text in texts]
    terms = [term_of(index, text) for text in texts]
    return {term for term in terms if term is not None}
