"""The coordinator's part of a put: it gives the write a dot (actor, counter) and a time, and builds the new record.

A put with a context replaces the siblings that the context covers. A put without one replaces all that the coordinator
holds. Say node A holds x with the dot (A, 1) and y with (B, 1), and a client has read only x:

    put z, context {A: 1}    clock {A: 65, B: 1}, siblings z (A, 65) and y (B, 1)
    put v, no context        clock {A: 129, B: 1}, sibling v (A, 129)

Counters advance by `COUNTERS_PER_PUT`. A record's *marker* is the oldest actor that this node may reuse for it without
repeating a dot (`dynamo.versions.actor`).
"""

from typing import Final

from msgspec.structs import replace

from quorate.base.errors import CallerError
from quorate.base.failure import Code, CodedError
from quorate.base.limits import SIBLINGS_MAX
from quorate.base.ports import Clock
from quorate.dynamo.requests import PutResult
from quorate.dynamo.store.records import PreviousRecord
from quorate.dynamo.versions.actor import includes_own_writes, may_reuse_marker, member_of, reusable_actor
from quorate.dynamo.versions.dotted_version_vectors import FOREIGN_CONTEXT_ERROR, next_counter, update
from quorate.dynamo.versions.draft import Draft
from quorate.dynamo.versions.epochs import Epochs
from quorate.dynamo.versions.hybrid_logical_clock import HybridLogicalClock
from quorate.dynamo.versions.record import Actor, Context, Record, Sibling, VersionVector
from quorate.dynamo.versions.version_vectors import descends, end_of_block
from quorate.net.messages import NO_PREVIOUS

COUNTER_MAX: Final = (1 << 62) - 1
"""A counter above this can only come from a faulty peer. The next put then uses a new actor, to avoid an overflow."""


class NewVersion:
    """The outcome of `NewVersions.put`: the key's new record, and the put's sibling in it."""

    __slots__ = ("marker", "previous_digest", "record", "sibling")

    def __init__(self, record: Record, sibling: Sibling, marker: int, previous_digest: int) -> None:
        self.record: Final = record
        self.sibling: Final = sibling
        self.marker: Final = marker
        self.previous_digest: Final = previous_digest
        """A replica whose record has this digest can store the new one without a merge. `NO_PREVIOUS`: none can."""


class PreparedPut:
    """A `NewVersion` that is ready to be replicated: its encoded record, and the result for the client."""

    __slots__ = ("body", "marker", "previous_digest", "replaces_all", "result")

    def __init__(self, result: PutResult, body: bytes, marker: int, previous_digest: int, replaces_all: bool) -> None:
        self.result: Final = result
        self.body: Final = body
        self.marker: Final = marker
        self.previous_digest: Final = previous_digest
        self.replaces_all: Final = replaces_all
        """True if the put should also replace versions that only other replicas hold."""

    def with_body(self, body: bytes) -> PreparedPut:
        return PreparedPut(self.result, body, self.marker, self.previous_digest, self.replaces_all)


class NewVersions:
    """Creates the versions of the puts that this node coordinates."""

    def __init__(self, member: int, epochs: Epochs, hybrid_clock: HybridLogicalClock, clock: Clock) -> None:
        self._member = member
        self._epochs = epochs
        self._hybrid_clock = hybrid_clock
        self._clock = clock

    def put(self, found: PreviousRecord, seen: Context | None, draft: Draft, now_ms: int) -> NewVersion:
        """Add `draft` to the record that was `found`, in place of the siblings that the context `seen` covers (None:
        all). It stores nothing. Raises `Overloaded` if no epoch is reserved."""
        record = found.record
        marker = found.marker
        previous_digest = found.digest
        known = {} if record is None else record.clock
        replaced = known if seen is None else seen.clock
        if seen is not None and not descends(known, replaced):
            # The writer has seen writes that this node lacks. If some are this node's own, it has lost count of them.
            previous_digest = NO_PREVIOUS
            if not includes_own_writes(marker, known, replaced):
                marker = 0

        actor, marker = self.choose_actor(record, marker, replaced if draft.removes is None else draft.removes)
        counter = next_counter(record, replaced, actor)
        time = self._hybrid_clock.tick(now_ms, _latest_time(record, seen))
        sibling = Sibling(
            actor,
            counter,
            draft.time or time,
            draft.value,
            draft.content_type,
            draft.kind,
            draft.expiry_ms,
            draft.operation,
            draft.ended,
            draft.deleted,
        )
        return NewVersion(update(record, replaced, sibling), sibling, marker, previous_digest)

    def choose_actor(self, record: Record | None, marker: int, replaced: VersionVector | None) -> tuple[Actor, int]:
        """Choose the id (*actor*) under which a write enters the version vector. Returns it, and the new marker.

        The actor has no write in `record` that `replaced` leaves standing. None waives that condition.
        """
        if record is None or not self.may_reuse(marker):
            marker = self._epochs.mint()
            return marker, marker
        clock = record.clock
        actor = marker if replaced is None or replaced is clock else reusable_actor(marker, record, replaced)
        if not actor or clock.get(actor, 0) > COUNTER_MAX:
            actor = self._epochs.mint()
        return actor, marker

    def may_reuse(self, actor: Actor) -> bool:
        """True if `actor` is this node's, and no crash since its creation may have lost writes."""
        return may_reuse_marker(actor, self._epochs.floor, self._member)

    def renumber(self, sibling: Sibling, marker: int, after: int, known: VersionVector) -> tuple[Sibling, int]:
        """Copy a put's `sibling` with a new dot and a time later than `after`, to send it again. Also returns the new
        marker of the record, whose clock is `known`.

        Each put reserves spare counters for its actor. The copy takes the next spare counter if this node is sure that
        it is unused, and otherwise gets a new actor.
        """
        actor = sibling.actor
        counter = sibling.counter + 1
        has_marker = self.may_reuse(marker)
        is_own = has_marker and member_of(actor) == self._member and marker <= actor
        if not is_own or end_of_block(sibling.counter) < counter or known.get(actor, 0) >= counter:
            actor = self._epochs.mint()
            counter = 2  # A first attempt would have counter 1.
            if not has_marker:
                marker = actor
        time = self._hybrid_clock.tick(self._clock.wall_ms(), after)
        return replace(sibling, actor=actor, counter=counter, time=time), marker


def _latest_time(record: Record | None, seen: Context | None) -> int:
    time = 0 if seen is None else seen.time
    if record is not None:
        for sibling in record.siblings:
            time = max(time, sibling.time)
    return time


def refuse_foreign_context(seen: Context, key_hash: int) -> None:
    """Raise `CallerError` if the context `seen` belongs to another key."""
    if seen.key_hash and seen.key_hash != key_hash:
        raise CallerError(FOREIGN_CONTEXT_ERROR)


def limit_siblings(old: Record | None, new: Record) -> None:
    """Raise `CallerError` if a put would add a sibling to a key that has too many."""
    count = len(new.siblings)
    if count > SIBLINGS_MAX and (old is None or count > len(old.siblings)):
        raise CodedError(
            f"this key already has {count - 1} siblings, which is the limit. To replace them, put with the context "
            "of a get, or without a context",
            Code.SIBLING_LIMIT,
        )
