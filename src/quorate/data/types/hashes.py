"""Hashes. Each field merges separately: of two concurrent values, the later one wins."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import cast

from quorate.base.limits import ELEMENT_NAME_BYTES_MAX, ELEMENTS_BYTES_MAX
from quorate.data import slices
from quorate.data.keys import Key, require_no_conflicts
from quorate.data.session import Session
from quorate.data.ttls import BUCKET
from quorate.data.types import elements
from quorate.node.crdt.changes import ADDED, ASSIGN, IF_ABSENT, Change
from quorate.node.crdt.elements import HASH, value_of, values
from quorate.node.requests import PutRequest
from quorate.storage.element_types import Elements


async def get(session: Session, key: Key, fields: Sequence[bytes]) -> list[bytes | None]:
    named = await elements.named(session, key, HASH, fields)
    return await slices.mapped(session, named, _values)


def _values(fields: list[Elements]) -> list[bytes | None]:
    return [cast(bytes, value_of(field)) if field else None for field in fields]


async def items(session: Session, key: Key) -> list[tuple[bytes, bytes]]:
    """Return all fields and their values, ordered by field."""
    return cast("list[tuple[bytes, bytes]]", await elements.read(session, key, HASH, values))


async def assign(session: Session, key: Key, fields: Iterable[tuple[bytes, bytes]]) -> int:
    """Set fields, and return how many of them are new."""
    return (await elements.assign(session, key, HASH, fields)).count(ADDED)


def assignment(key: Key, field: bytes, value: bytes) -> PutRequest | None:
    """Build the request that `assign` sends for one field, for callers without a session. Returns None if it is too
    large."""
    name = HASH + field
    if len(field) > ELEMENT_NAME_BYTES_MAX or len(name) + len(value) > ELEMENTS_BYTES_MAX:
        return None
    return PutRequest(*key, changes=(Change(ASSIGN, name, value),))


async def assign_if_absent(session: Session, key: Key, field: bytes, value: bytes) -> bool:
    require_no_conflicts(session.store, [key])
    return ADDED in await elements.assign(session, key, HASH, [(field, value)], IF_ABSENT)


async def remove(session: Session, key: Key, fields: Iterable[bytes]) -> int:
    return await elements.remove(session, key, HASH, fields)


async def add(session: Session, key: Key, field: bytes, amount: float, expiry_ms: int = BUCKET) -> int | bytes:
    """Add to the number in a field. Returns the sum, as `counters.add` does."""
    total = await elements.add(session, key, HASH + field, amount, expiry_ms=expiry_ms)
    assert isinstance(total, int | bytes)
    return total
