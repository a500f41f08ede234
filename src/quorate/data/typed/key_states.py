"""Describes what a key holds in a few bytes, so that a restore can compare it with a backup."""

from functools import partial
from typing import Final, NamedTuple

import msgspec
from xxhash import xxh3_128

from quorate.data import paged_reads
from quorate.data.keys import Key
from quorate.data.session import Session
from quorate.dynamo.requests import GetResult
from quorate.storage.element_types import Elements
from quorate.values.expiry.fields import assignments

_encode: Final = msgspec.msgpack.Encoder().encode


class KeyState(NamedTuple):
    time: int
    """The HLC time of the last write or delete, or 0 if there is no record of one."""
    own_expiry_ms: int
    """As in `GetResult`."""
    digest: bytes
    """A hash of the value without the key's TTL, or empty if there is no value. Copies have the same hash."""

    @property
    def exists(self) -> bool:
        return bool(self.digest)

    def holds_same(self, other: KeyState) -> bool:
        return (self.digest, self.own_expiry_ms) == (other.digest, other.own_expiry_ms)


class StateBuilder:
    """Computes the state of `found`. If that is a collection, first pass all its members to `add`, in order."""

    def __init__(self, found: GetResult) -> None:
        self._found = found
        self._hash = xxh3_128(_encode([(one.value, one.content_type) for one in found.siblings]))

    def add(self, members: Elements) -> None:
        self._hash.update(b"".join(map(_encode, assignments(members))))

    def state(self) -> KeyState:
        found = self._found
        return KeyState(found.context.time, found.own_expiry_ms, self._hash.digest() if found.found else b"")


async def read_state(session: Session, key: Key) -> KeyState:
    found = await session.get_before_write(key)
    builder, members = StateBuilder(found), paged_reads.members_in(session, key, found)
    if found.collection is not None:
        count, step = await paged_reads.read_fetching_pages(session.store, members.__len__), members.chunk_members()
        for begin in range(0, count, step):
            if begin:
                await session.pause()
            builder.add(
                await paged_reads.read_fetching_pages(session.store, partial(members.slice, begin, begin + step))
            )
    return builder.state()
