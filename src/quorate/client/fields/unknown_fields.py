"""Lets `update` keep the stored JSON fields that a bucket's type lacks, such as those of a newer application.

The functions compare three documents: `stored`, `known` (`stored` after the type has decoded and encoded it), and `new`
(the result of the update). An unknown field is copied to the matching object in `new`. Objects are matched by their
path, and in a list by their known fields, because positions shift. If a match is ambiguous, the update is refused.
"""

from __future__ import annotations

import json
from collections import defaultdict, deque
from collections.abc import Hashable, Iterator
from typing import Any, NamedTuple

import msgspec

from quorate.base.errors import WrongType


class Field(NamedTuple):
    """An unknown field, and the object of the new document that should get it."""

    owner: dict[str, Any]
    name: str
    value: Any
    path: str


class _Number(float):
    """A JSON number that keeps its text, which may have more digits or a larger exponent than a float can hold."""

    def __init__(self, text: str) -> None:
        self.text = text


class _Constant(str):
    """`NaN` or an infinity, which Pydantic can write. It is no float, because NaN must equal itself here."""

    def __init__(self, text: str) -> None:
        self.text = text


def decode_document(data: bytes) -> Any:
    """Parse JSON in such a way that `encode_document` writes each number back unchanged."""
    return json.loads(data, parse_float=_Number, parse_constant=_Constant)


def encode_document(document: Any) -> bytes:
    return msgspec.json.encode(document, enc_hook=lambda number: msgspec.Raw(number.text))


def refusal(path: str, reason: str) -> WrongType:
    """Return the error for an update that cannot keep the unknown field at `path`."""
    return WrongType(
        f"nothing was written, because update cannot keep `{path:.200}`, which the bucket's type lacks: {reason}. "
        "Add it to the type, or drop it with get and put"
    )


def unknown_fields(stored: Any, known: Any, new: Any, path: str = "$") -> Iterator[Field]:
    """Yield the fields that `stored` has and `known` lacks, unless `new` sets them or has removed their object."""
    if isinstance(stored, dict) and isinstance(known, dict) and isinstance(new, dict):
        for name, value in stored.items():
            if name in known:
                yield from unknown_fields(value, known[name], new.get(name), f"{path}.{name}")
            elif name not in new:
                yield Field(new, name, value, f"{path}.{name}")
    elif isinstance(stored, list) and isinstance(known, list) and isinstance(new, list) and stored != known:
        yield from _unknown_fields_in_list(stored, known, new, f"{path}[]")


def check_agreement(fields: list[Field]) -> None:
    """Refuse siblings that differ in an unknown field, because the merge function cannot see that field."""
    first: dict[tuple[int, str], Any] = {}
    for field in fields:
        if first.setdefault((id(field.owner), field.name), field.value) != field.value:
            raise refusal(field.path, "siblings have different values for it")


def _unknown_fields_in_list(stored: list[Any], known: list[Any], new: list[Any], path: str) -> Iterator[Field]:
    unmatched: defaultdict[Hashable, deque[Any]] = defaultdict(deque)
    for item in new:
        unmatched[_fingerprint(item)].append(item)
    missing: list[Field] = []
    for item, its_known in _pair_items(stored, known, path):
        if same := unmatched.get(_fingerprint(its_known)):
            yield from unknown_fields(item, its_known, same.popleft(), path)
        else:
            missing += unknown_fields(item, its_known, its_known, path)
    if missing and any(unmatched.values()):
        raise refusal(missing[0].path, "its item in the list has been changed or replaced")


def _pair_items(stored: list[Any], known: list[Any], path: str) -> Iterator[tuple[Any, Any]]:
    """Pair each item of `stored` with its counterpart in `known`. The order may differ if the type uses a set."""
    whole = set(map(_fingerprint, known))
    for index, item in enumerate(stored):
        if _fingerprint(item) in whole:
            yield item, item
        elif index < len(known) and _agree_on_shared_fields(item, known[index]):
            yield item, known[index]
        elif found := next(([other] for other in known if _agree_on_shared_fields(item, other)), None):
            yield item, found[0]
        elif len(stored) > len(known):
            raise refusal(path, "the type drops some items of this list")
        else:  # The type has rewritten a value, such as the time zone of a datetime.
            yield item, known[index]


def _agree_on_shared_fields(one: Any, other: Any) -> bool:
    """True if two JSON values are equal in all fields that both have."""
    if isinstance(one, dict) and isinstance(other, dict):
        return all(_agree_on_shared_fields(value, other[name]) for name, value in one.items() if name in other)
    if isinstance(one, list) and isinstance(other, list):
        return len(one) == len(other) and (
            all(map(_agree_on_shared_fields, one, other, strict=False))
            or all(any(_agree_on_shared_fields(item, rival) for rival in other) for item in one)
        )
    return bool(one == other)


def _fingerprint(item: Any) -> Hashable:
    """Return a hashable form of `item`. It ignores the order of lists, because a set is stored in any order."""
    if isinstance(item, dict):
        return frozenset((name, _fingerprint(value)) for name, value in item.items())
    if isinstance(item, list):
        return len(item), frozenset(map(_fingerprint, item))
    return (item,)
