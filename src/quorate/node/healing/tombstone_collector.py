"""Collecting tombstones and expired values: the proof by all members, twice, and the removal (see
`core.tombstone_collection` for why).

For each key the first of its replicas is the one that acts; the others only answer. Its sweep brings the keys whose
records hold something dead since before the horizon, in batches.

1. It asks every member of the cluster. Replicas confirm that they hold the very same record, all others that they hold
   nothing of the key, neither a hint nor a record that they keep no more. They sync before they answer.
2. After `collect_quiet_ms` it asks again. A member confirms only if it has run for all of that time, so that nothing
   older is left in its memory. It also notes that the collection is about to take place
   (`core.tombstone_collection_stamps`).
3. Then all replicas remove what is dead, from each record that is still the same. Whoever misses that keeps something
   dead, which spreads at worst as that, and is collected later.

A proof is kept in memory only: a restart forgets it, and the next sweep begins anew. A member that cannot be reached,
is fenced, lags, is being filled, or whose clock is behind, prevents collections and nothing else; so does a change of
the members that is under way.

Invariants: mints no versions; removes no record without the proof of all members; everything is bounded.
"""

from __future__ import annotations

import logging
from collections import deque
from collections.abc import Callable, Iterable, Sequence

import msgspec

from quorate.core.errors import DamagedRecord, StorageError
from quorate.core.limits import (
    COLLECT_ATTEMPTS_MAX,
    COLLECT_BATCHES_PROVEN_MAX,
    COLLECT_ENTRIES_MAX,
    COLLECT_PROOFS_REMEMBERED_MAX,
    COLLECT_TIMEOUT_MS,
    IN_FLIGHT_REQUESTS_MAX,
)
from quorate.core.messages import Collect, CollectAsk, CollectReply, Message, Status
from quorate.core.record import Record, decode_record, encode_record
from quorate.core.registers import pending_in
from quorate.core.tombstone_collection import collectable, collected
from quorate.node.fence import Fence
from quorate.node.load import Load
from quorate.node.peers.gather import Answers
from quorate.node.peers.peers import Peers
from quorate.node.peers.steps import Wait, admission, answers, pause, run
from quorate.node.ports import Ports
from quorate.node.storage.storage import Storage
from quorate.node.view import ClusterView

log = logging.getLogger(__name__)

Entry = tuple[bytes, int]
"""(storage key, digest of the record there)"""

_ROOM_INTERVAL_MS = 1_000.0
_RETRY_INTERVAL_MS = 1_000.0
_TIMER_TOLERANCE_MS = 5.0
"""A loop may run a timer this much early."""
_QUIET_SHARE = 0.95
"""Of the quiet time, by a member's own clock: monotonic clocks do not run equally fast."""


class Proof(msgspec.Struct, frozen=True, gc=False):
    """A batch that all members have confirmed once; they are asked again at `due_ms` (monotonic)."""

    ring_version: int
    horizon_ms: int
    stamp: int
    entries: list[Entry]
    due_ms: float


class TombstoneCollector:
    """Both sides: the first replica's batches, and the handlers of CollectAsk and Collect."""

    def __init__(
        self,
        ports: Ports,
        fence: Fence,
        view: ClusterView,
        peers: Peers,
        load: Load,
        storage: Storage,
        guests: Callable[[], bool],
    ) -> None:
        """`guests()`: is any node connected that has left the cluster, and may still hand over what it holds?"""
        self._ports = ports
        self._fence = fence
        self._view = view
        self._peers = peers
        self._load = load
        self._storage = storage
        self._guests = guests
        self._proven: deque[Proof] = deque()
        self._confirmed_ms: dict[tuple[int, int], float] = {}
        """(member that asked, stamp) → when this node confirmed it the first time (monotonic)."""
        self._prevented_by: list[int] = []
        """Members without whose word the last collection that was tried did not take place."""

    def horizon_ms(self) -> int:
        """What has been dead since before this, in Unix milliseconds by this node's clock, may be collected.

        Never later than the quiet time ago, so that what is under way when a proof begins is not dead yet.
        """
        options = self._ports.options
        return self._ports.clock.wall_ms() - max(options.grace_ms, options.collect_quiet_ms)

    def forget_proofs(self) -> None:
        """A member was restarted, and will not confirm once more what it confirmed before.

        To ask all the same would do harm: the others would write down a collection that did not take place, and a
        member that was set back meanwhile would take it for one that it had missed.
        """
        self._proven.clear()

    @property
    def waiting(self) -> int:
        """Batches that are proven once and wait for their time."""
        return len(self._proven)

    def waits_for(self) -> list[int]:
        """Members that have to come back, or to be replaced or removed, before anything can be collected."""
        return [member for member in self._prevented_by if not self._peers.connected(member)]

    # --- the first replica ---

    async def prove(self, entries: list[Entry]) -> None:
        """Ask all members about `entries`, which this node holds; what all confirm is collected in due time.

        Waits while too many proofs wait for their time. Raises `StorageError`.
        """
        assert 0 < len(entries) <= COLLECT_ENTRIES_MAX
        while len(self._proven) >= COLLECT_BATCHES_PROVEN_MAX:
            await pause(self._ports, _ROOM_INTERVAL_MS)
        await admission(self._ports, self._load.background, 1)
        horizon_ms = self.horizon_ms()
        stamp = self._storage.stamps.next_stamp(_partitions(entries), self._view.ring.last_number, horizon_ms)
        proven = await self._confirmed_by_all(entries, self._view.version, horizon_ms, stamp, again=False)
        if not proven:
            self._ports.count("collections_without_proof")
            return
        quiet_ms = self._ports.options.collect_quiet_ms
        due_ms = self._ports.clock.monotonic_ms() + quiet_ms
        self._proven.append(Proof(self._view.version, horizon_ms, stamp, proven, due_ms))
        self._ports.scheduler.call_later(quiet_ms, self._mature)

    async def _confirmed_by_all(
        self, entries: list[Entry], version: int, horizon_ms: int, stamp: int, again: bool
    ) -> list[Entry]:
        """Those of `entries` that every member has confirmed, this one included. Raises `StorageError`."""
        others = self._others()
        out_of_reach = [member for member in others if not self._peers.usable(member)]
        if out_of_reach or self._fence.broken or self._view.version != version:
            self._prevented_by = out_of_reach
            return []

        def question(number: int) -> CollectAsk:
            return CollectAsk(number, COLLECT_TIMEOUT_MS, version, horizon_ms, entries, stamp, again)

        own = self._consider(self._ports.number, question(0))
        if own.status != Status.OK or not own.places:
            return []
        found = await answers(self._peers, others, question, COLLECT_TIMEOUT_MS)
        self._prevented_by = [member for member in others if member not in found or found[member].status != Status.OK]
        self._storage.stamps.heard(_partitions(entries), max((reply.latest_ms for reply in found.values()), default=0))
        places = own.places
        for member in others:
            confirmed = _confirmed(found, member)
            places = [place for place in places if place in confirmed]
        return [entries[place] for place in places] if await self._synced() else []

    def _others(self) -> Sequence[int]:
        """Who has to confirm, beside this node: all other members, in reach or not."""
        return self._view.other_numbers

    def _mature(self) -> None:
        """Ask again about the batches whose time has come."""
        now_ms = self._ports.clock.monotonic_ms() + _TIMER_TOLERANCE_MS
        while self._proven and self._proven[0].due_ms <= now_ms:
            run(self._collect(self._proven.popleft()), lambda _: None)

    async def _collect(self, proof: Proof) -> None:
        await admission(self._ports, self._load.background, len(proof.entries))
        version, horizon_ms = proof.ring_version, proof.horizon_ms
        try:
            entries = await self._confirmed_by_all(proof.entries, version, horizon_ms, proof.stamp, again=True)
            if not entries or self._fence.broken or self._view.version != version:
                self._ports.count("collections_given_up")
                return
            self._remove(entries, horizon_ms)
        except StorageError as error:
            log.error("tombstones and expired values could not be collected: %s", error)
            return

        def order(number: int) -> Message:
            return Collect(number, COLLECT_TIMEOUT_MS, version, horizon_ms, entries)

        silent = [member for member in self._replicas(entries) if member != self._ports.number]
        for attempt in range(COLLECT_ATTEMPTS_MAX):
            if attempt:
                await pause(self._ports, _RETRY_INTERVAL_MS)
            done = await answers(self._peers, silent, order, COLLECT_TIMEOUT_MS)
            silent = [member for member in silent if member not in done]
            if not silent:
                return
        self._ports.count("collections_missed", len(silent))

    def _replicas(self, entries: Sequence[Entry]) -> list[int]:
        """Who may have to remove any of these."""
        return list(dict.fromkeys(home for key, _ in entries for home in self._view.placement_of(key).keepers))

    def _synced(self) -> Wait[bool]:
        """Everything that this node has stored so far is on its disk, or False."""
        return Wait(lambda resume: self._storage.commits.wait(True, lambda _, durable: resume(durable), None))

    # --- every member ---

    def on_ask(self, member: int, message: CollectAsk, age_ms: float) -> None:
        """Confirm what this node holds, once it is on the disk: a yes that a power cut takes back proves nothing."""
        if not self._admits(member, message, age_ms):
            return
        try:
            reply = self._consider(member, message)
        except StorageError:
            reply = CollectReply(message.id, Status.FENCED, [])
        if not reply.places:
            self._ports.transport.send(member, reply)
            return

        def synced(_: object, durable: bool) -> None:
            self._ports.transport.send(member, reply if durable else CollectReply(message.id, Status.FENCED, []))

        self._storage.commits.wait(True, synced, None)

    def _consider(self, member: int, message: CollectAsk) -> CollectReply:
        """This node's answer, which counts once all that it has written is synced. Raises `StorageError`."""
        partitions, stamp = _partitions(message.entries), message.stamp
        now_ms = self._ports.clock.monotonic_ms()
        if self._guests():
            return CollectReply(message.id, Status.NOT_READY, [])
        if message.again:
            quiet_ms = now_ms - self._confirmed_ms.pop((member, stamp), now_ms)
            if quiet_ms < _QUIET_SHARE * self._ports.options.collect_quiet_ms or not self._storage.stamps.has(
                partitions, stamp
            ):
                return CollectReply(message.id, Status.NOT_READY, [])
        elif not self._storage.stamps.may_confirm(partitions, stamp):
            return CollectReply(message.id, Status.NOT_READY, [], self._storage.stamps.latest_ms(partitions))
        places = self._confirmable(message.entries, message.horizon_ms)
        if places and message.again:
            self._storage.stamps.conclude(partitions, stamp)
        elif places:
            self._storage.stamps.confirm(partitions, stamp)
            self._confirmed_ms[member, stamp] = now_ms
            if len(self._confirmed_ms) > COLLECT_PROOFS_REMEMBERED_MAX:
                del self._confirmed_ms[next(iter(self._confirmed_ms))]
        return CollectReply(message.id, Status.OK, places)

    def on_collect(self, member: int, message: Collect, age_ms: float) -> None:
        """Remove what all members have confirmed, wherever this one still holds it."""
        if not self._admits(member, message, age_ms):
            return
        try:
            places = self._remove(message.entries, message.horizon_ms)
        except StorageError:
            self._ports.transport.send(member, CollectReply(message.id, Status.FENCED, []))
            return

        def written(_: object, durable: bool) -> None:
            status = Status.OK if durable else Status.FENCED
            self._ports.transport.send(member, CollectReply(message.id, status, places if durable else []))

        self._storage.commits.wait(False, written, None)

    def _admits(self, member: int, message: CollectAsk | Collect, age_ms: float) -> bool:
        """May this be answered? Otherwise it has been refused, or dropped."""
        if message.remaining_ms <= age_ms:
            self._ports.count("expired_requests_dropped")
            return False
        status = Status.OK
        if message.ring_version != self._view.version:
            status = Status.STALE_RING
        elif self._fence.broken:
            status = Status.FENCED
        elif self._storage.commits.unsynced_waiters() >= IN_FLIGHT_REQUESTS_MAX:
            status = Status.OVERLOADED
        elif message.horizon_ms > self.horizon_ms() + self._ports.options.clock_skew_max_ms:
            # By this node's clock it is too early. One of the two clocks is wrong, and nobody can tell which.
            self._ports.count("collections_refused_by_clock")
            status = Status.NOT_READY
        if status != Status.OK:
            self._ports.transport.send(member, CollectReply(message.id, status, []))
            return False
        return True

    def _confirmable(self, entries: Sequence[Entry], horizon_ms: int) -> list[int]:
        """The places of those of which this node holds what it should: as a replica the record as it is said to be,
        with something to collect; otherwise nothing; and no hint in either case. Raises `StorageError`."""
        places = []
        for place, (key, digest) in enumerate(entries):
            if self._ports.number in self._view.placement_of(key).keepers:
                record = self._read(key, digest)
                confirmed = record is not None and collectable(record, horizon_ms)
            else:
                confirmed = self._storage.commits.get(key) is None
            if confirmed and not self._storage.hints.holds(key):
                places.append(place)
        return places

    def _remove(self, entries: Sequence[Entry], horizon_ms: int) -> list[int]:
        """Collect from those that this node holds as they are said to be: their places. Raises `StorageError`."""
        done: list[int] = []
        for place, (key, digest) in enumerate(entries):
            record = self._read(key, digest) if self._ports.number in self._view.placement_of(key).keepers else None
            if record is None:
                continue
            left = collected(record, horizon_ms)
            if left is record or (left is not None and self._view.bucket_of(key).serialised):
                continue  # A register goes as a whole.
            done.append(place)
            self._ports.count(
                "siblings_collected", len(record.siblings) - (len(left.siblings) if left is not None else 0)
            )
            if left is not None:
                self._storage.records.replace_collected(key, digest, encode_record(left), _ignore, None)
            elif self._removed(key, digest):
                self._ports.count("records_collected")
        return done

    def _removed(self, key: bytes, digest: int) -> bool:
        storage = self._storage
        records = storage.registers if self._view.bucket_of(key).serialised else storage.records
        return records.remove(key, digest, _ignore, None)

    def _read(self, key: bytes, digest: int) -> Record | None:
        """The record under `key` if it is whole, has this digest, and no transaction needs it."""
        try:
            stored = self._storage.records.read(key)
        except DamagedRecord:
            return None
        if stored is None or stored[0] != digest:
            return None
        if self._view.bucket_of(key).serialised and pending_in(stored[2]) is not None:
            return None
        try:
            return decode_record(stored[2])
        except msgspec.DecodeError:
            return None


def _partitions(entries: Iterable[Entry]) -> list[int]:
    return list(dict.fromkeys(int.from_bytes(key[:2], "big") for key, _ in entries))


def _confirmed(confirmations: Answers, member: int) -> frozenset[int]:
    """The places that `member` confirmed; none if it did not answer, or refused."""
    answer: CollectReply | None = confirmations.get(member)
    return frozenset(answer.places) if answer is not None and answer.status == Status.OK else frozenset()


def _ignore(argument: object, durable: bool) -> None:
    pass
