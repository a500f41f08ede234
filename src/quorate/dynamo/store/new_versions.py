"""The coordinator's part of a put: it gives the write a dot (actor, counter) and a time, and builds the new record.

A put with a context replaces the siblings that the context covers. A put without one, and every put in a
last-write-wins bucket, replaces all that the coordinator holds. A record's *marker* is the oldest actor that this node
may reuse for it without repeating a dot (`dynamo.versions.actor`).
"""

from __future__ import annotations

from typing import Final

from quorate.base.errors import CallerError
from quorate.base.keyspace import key_hash
from quorate.base.limits import SIBLINGS_MAX
from quorate.base.ports import Clock
from quorate.dynamo.requests import PlainPutRequest, PutResult
from quorate.dynamo.store.records import PreviousRecord
from quorate.dynamo.versions.actor import includes_own_writes, may_reuse_marker, reusable_actor
from quorate.dynamo.versions.dotted_version_vectors import FOREIGN_CONTEXT_ERROR, context_of, next_counter, update
from quorate.dynamo.versions.epochs import Epochs
from quorate.dynamo.versions.hybrid_logical_clock import HybridLogicalClock
from quorate.dynamo.versions.record import (
    TOMBSTONE,
    VALUE,
    Actor,
    Context,
    Record,
    Sibling,
    VersionVector,
    encode_record,
)
from quorate.dynamo.versions.version_vectors import descends, join
from quorate.net.messages import NO_PREVIOUS

PreparedPut = tuple[PutResult, bytes, int, int, bool]
"""A put that is ready to be stored: (the client's result, the encoded record, its marker, the previous record's digest
or `NO_PREVIOUS`, whether the put should also replace versions that only other replicas hold)."""

COUNTER_MAX: Final = 1 << 62
"""A counter above this can only come from a faulty peer. The next put then uses a new actor, to avoid an overflow."""


def limit_siblings(old: Record | None, new: Record) -> None:
    """Raise `CallerError` if a put would add a sibling to a key that has too many."""
    count = len(new.siblings)
    if count > SIBLINGS_MAX and (old is None or count > len(old.siblings)):
        raise CallerError(
            f"this key already has {count - 1} siblings, which is the limit. To replace them, put with the context of "
            "a get, or without a context"
        )


class NewVersions:
    """Creates the versions of the puts that this node coordinates. `replica.new_versions` extends it."""

    def __init__(self, member: int, epochs: Epochs, hybrid_clock: HybridLogicalClock, clock: Clock) -> None:
        self._member = member
        self._epochs = epochs
        self._hybrid_clock = hybrid_clock
        self._clock = clock

    def coordinate(
        self, key: bytes, found: PreviousRecord, request: PlainPutRequest, ttl_ms: int, last_write_wins: bool
    ) -> PreparedPut:
        """Apply `request` to the key's current record, `found`, and store nothing. `ttl_ms` is the bucket's TTL.

        Raises `Overloaded` if no epoch is reserved, and `CallerError` for another key's context or too many siblings.
        """
        record, marker, previous_digest = found
        here, name = context_of(record), key_hash(key)
        seen = here if request.context is None else request.context
        if seen.key_hash and seen.key_hash != name:
            raise CallerError(FOREIGN_CONTEXT_ERROR)
        if not descends(here.clock, seen.clock):
            # The context has writes that the old record lacks, so replicas must do a full merge.
            previous_digest = NO_PREVIOUS
        if not (
            may_reuse_marker(marker, self._epochs.floor, self._member)
            and includes_own_writes(marker, here.clock, seen.clock)
        ):
            marker = 0
        replaces_all = request.context is None or last_write_wins
        replaced = join(here.clock, seen.clock) if replaces_all else seen.clock

        actor, marker = self._actor_of_put(record, marker, replaced)
        counter, now_ms = next_counter(record, replaced, actor), self._clock.wall_ms()
        time = self._hybrid_clock.tick(now_ms, max(here.time, seen.time))
        ttl_ms = ttl_ms if request.ttl_ms < 0 else request.ttl_ms
        value, kind, expiry_ms = request.value, VALUE, now_ms + ttl_ms if ttl_ms else 0
        if request.delete:
            value, kind, expiry_ms = b"", TOMBSTONE, 0
        new = update(record, replaced, Sibling(actor, counter, time, value, request.content_type, kind, expiry_ms))
        limit_siblings(record, new)
        result = PutResult(Context({**replaced, actor: counter}, time, name), len(new.siblings))
        return result, encode_record(new), marker, previous_digest, replaces_all

    def _actor_of_put(self, record: Record | None, marker: int, replaced: VersionVector | None) -> tuple[Actor, int]:
        """Choose the id (*actor*) under which a put enters the version vector. Returns it, and the new `marker`: the
        oldest actor that this node may reuse for the record. A `marker` of 0 forces a new actor.

        `replaced` covers the versions that the put replaces. None means all of them.
        """
        if record is None or not marker:
            marker = self._epochs.mint()
            return marker, marker
        actor = marker if replaced is None else reusable_actor(marker, record, replaced)
        if not actor or record.clock.get(actor, 0) > COUNTER_MAX:
            actor = self._epochs.mint()
        return actor, marker
