"""Garbage-collects tombstones and expired values. `node.upkeep.tombstones.rules` says why the protocol is safe.

A key's first replica leads the removal (a *collection*). Its background scan, the *sweep*, proposes batches of records
that were *dead* (deleted or expired) before a cut-off time, the *horizon*. Each batch has an ascending id, its *stamp*
(`replica.tombstones.stamps`).

1. First round: the leader asks every member to confirm, after an fsync, that it has no older copy. A confirmed batch is
   a *proof*.
2. Second round: the leader waits `collect_quiet_ms`, so that messages in flight expire, and asks again. A member
   confirms only if it has been running for all that time, and records the stamp.
3. All replicas remove the dead siblings from each record that has not changed.

Many batches run concurrently, so the wait does not limit the rate. After a restart, the sweep proposes them again.
"""

from collections import OrderedDict
from collections.abc import Callable, Coroutine, Iterator, Sequence
from functools import partial
from typing import Any

import msgspec

from quorate.base.errors import StorageError
from quorate.base.limits import (
    COLLECT_ATTEMPTS_MAX,
    COLLECT_BATCHES_IN_FLIGHT_MAX,
    COLLECT_ENTRIES_MAX,
    COLLECT_PROOFS_REMEMBERED_MAX,
    COLLECT_READS_MAX,
    COLLECT_TIMEOUT_MS,
    COLLECT_WAITING_BYTES_MAX,
    IN_FLIGHT_REQUESTS_MAX,
)
from quorate.base.node_ports import Ports
from quorate.dynamo.gossip.answers import Answers, answers
from quorate.dynamo.ring.view import BucketView
from quorate.dynamo.versions.record import Record, decode_record, encode_record
from quorate.net.fair_share import FairShare
from quorate.net.messages import PeerMessage, Status
from quorate.net.waits import Wait, admission, pause, run, wait_ignoring_errors
from quorate.node.common.component import Component
from quorate.node.common.context import NodeContext
from quorate.node.upkeep.tombstones.rules import after_collection, is_collectable
from quorate.node.upkeep.tombstones.waiting_proofs import (
    Entry,
    Proof,
    RemovalGroup,
    RemovalTerms,
    WaitingProofs,
    partitions_of,
)
from quorate.replica.tombstones.messages import Collect, CollectAsk, CollectReply
from quorate.storage.commit_queue import no_waiter
from quorate.storage.record_cache import Stored
from quorate.values.consensus.records import pending_in

_ROOM_POLL_MS = 1_000.0
"""How often a sweep checks again whether another batch may begin."""
_IN_FLIGHT_POLL_MS = 20.0
_CONFIRMATION_KEPT_FACTOR = 10
"""A member forgets its confirmation if no second round comes within this multiple of `collect_quiet_ms`."""
_RETRY_INTERVAL_MS = 1_000.0
_TIMER_TOLERANCE_MS = 5.0
"""How early the event loop may run a timer."""
_QUIET_SHARE = 0.95
"""The fraction of `collect_quiet_ms` that must have passed on a member's own clock. This allows for drift."""


class _ConcurrencyLimiter:
    """Runs a bounded number of coroutines concurrently."""

    def __init__(self, ports: Ports) -> None:
        self._ports = ports
        self.count = 0

    async def wait_for_room(self) -> None:
        while self.count >= COLLECT_BATCHES_IN_FLIGHT_MAX:
            await pause(self._ports, _IN_FLIGHT_POLL_MS)

    def start(self, coroutine: Coroutine[Any, Any, None]) -> None:
        self.count += 1
        wait_ignoring_errors(self._ports, coroutine).start(self._on_ended)

    def _on_ended(self, _: None) -> None:
        self.count -= 1


class TombstoneCollector(Component):
    """Leads the garbage collection of the batches that this node proposes, and answers `CollectAsk` and `Collect` from
    other members."""

    def __init__(self, node: NodeContext, has_former_members: Callable[[], bool]) -> None:
        """`has_former_members()` returns True while a node that has left the cluster may still hand over old
        records."""
        super().__init__(node)
        self._has_former_members = has_former_members
        self.waiting = WaitingProofs()
        self._first_rounds = _ConcurrencyLimiter(node.ports)
        self._second_rounds = _ConcurrencyLimiter(node.ports)
        self._peer_requests = FairShare(node.ports)
        self._task = node.ports.tasks.add(
            "tombstone-removal", self._collect_oldest, progress=lambda: f"records waiting: {self.waiting.records:,}"
        )
        self._stuck_records = self._stuck_in_last_pass = 0
        """How many records are overdue for removal because some member did not confirm: in the current pass of the
        sweep, and in the previous one."""
        self._confirmed_ms: OrderedDict[tuple[int, int], float] = OrderedDict()
        """When (monotonic ms) this node first confirmed each batch of removals, by (leading member, the batch's stamp).
        """
        self._unconfirming_members: list[int] = []
        """The members that did not confirm the last attempt to remove tombstones."""
        dispatch, on_request = node.peers.dispatch, partial(self._peer_requests.add, self._answer)
        dispatch.register({CollectAsk: on_request, Collect: on_request, CollectReply: dispatch.on_reply})

    def horizon_ms(self, bucket: BucketView | None = None) -> int:
        """The cut-off time in Unix milliseconds: only siblings that were deleted or expired before it may be removed.

        It is at least `collect_quiet_ms` in the past, so a write that is still in flight during the first round is too
        recent to be removed. Without a `bucket`, it follows the `grace` of the cluster's creation, which never changes.
        """
        options = self._ports.options
        grace_ms = options.grace_ms if bucket is None else self._node.grace.kept_ms(bucket)
        return self._ports.clock.wall_ms() - max(grace_ms, options.collect_quiet_ms)

    def _horizon_of(self, entries: list[Entry]) -> int:
        """The earliest horizon among the buckets of `entries`."""
        return min((self.horizon_ms(bucket) for bucket, _, _ in self._group_by_bucket(entries)), default=0)

    def forget_proofs(self) -> None:
        """Drop the batches that await their second round. Call this after a member restarts, as it would refuse them.

        If the round ran anyway, the other members would record a removal that never happens. A member restored from a
        backup would then conclude that it had missed that removal.
        """
        self._stuck_records += self.waiting.overdue
        self.waiting = WaitingProofs()

    def backlog(self) -> int:
        """Estimate how many records are overdue for removal, among those whose first replica is this node."""
        return self.waiting.overdue + max(self._stuck_records, self._stuck_in_last_pass)

    def on_pass_ended(self) -> None:
        """Restart the count of unconfirmed records, because every pass of the sweep proposes them again. Call this
        after each pass.
        """
        self._stuck_in_last_pass, self._stuck_records = self._stuck_records, 0

    def waits_for(self) -> list[int]:
        """The disconnected members that must return, or be replaced or removed, before any tombstone is removed."""
        return [member for member in self._unconfirming_members if not self._peers.connected(member)]

    # --- leading a collection, as the first replica ---

    def waiting_digests_between(self, lowest: bytes, highest: bytes) -> set[int]:
        """The digests of the records between these storage keys that await their second round. The sweep need not
        propose them again."""
        return self.waiting.digests_between(lowest, highest, self._view.changes.all_keys_version)

    async def propose(self, batch: RemovalGroup) -> None:
        """Begin to garbage-collect a batch of records. Waits while too many batches are in progress."""
        assert 0 < len(batch.entries) <= COLLECT_ENTRIES_MAX
        while not self._has_room():
            await pause(self._ports, _ROOM_POLL_MS)
        await admission(self._ports, self._load.background, 1)
        await self._first_rounds.wait_for_room()
        self._first_rounds.start(self._run_first_round(batch))

    def _has_room(self) -> bool:
        """True if this node may start another batch. Every member must remember the batches of all leaders, so each
        leader gets an equal share of that limit."""
        share = max(1, COLLECT_PROOFS_REMEMBERED_MAX // (1 + len(self._view.other_numbers)))
        batches = len(self.waiting) + self._first_rounds.count + self._second_rounds.count
        return batches < share and self.waiting.size_bytes < COLLECT_WAITING_BYTES_MAX

    async def _run_first_round(self, batch: RemovalGroup) -> None:
        horizon_ms = self._horizon_of(batch.entries)
        stamp = self._new_stamp(partitions_of(batch.entries), horizon_ms)
        # `whole` means that the records can be removed entirely. That may no longer hold if the clock was set back,
        # or `grace` was raised, after the sweep checked them.
        whole = batch.whole and batch.horizon_ms <= horizon_ms
        terms = RemovalTerms(self._view.version, horizon_ms, stamp, whole)
        try:
            proven = await self._confirmed_by_all(batch.entries, terms, again=False)
        except StorageError as error:
            self._task.record_error(error)
            return
        overdue = min(batch.overdue, len(proven))
        self._stuck_records += batch.overdue - overdue
        if not proven:
            self._ports.count("collections_without_proof")
            return
        quiet_ms = self._ports.options.collect_quiet_ms
        self.waiting.add(Proof(terms, proven, overdue, self._ports.clock.monotonic_ms() + quiet_ms))
        self._task.wake(quiet_ms)

    def _new_stamp(self, partitions: list[int], horizon_ms: int) -> int:
        """Choose an id (*stamp*) for a new batch. It differs from those of this node's other batches, even if several
        begin in the same millisecond.
        """
        stamp = self._storage.stamps.next_stamp(partitions, self._view.ring.last_number, horizon_ms)
        while (self._ports.number, stamp) in self._confirmed_ms:
            stamp += 1
        return stamp

    async def _confirmed_by_all(self, entries: list[Entry], terms: RemovalTerms, again: bool) -> list[Entry]:
        """The `entries` that every member has confirmed, including this one. Raises `StorageError`."""
        await self._prefetch_records(entries)
        others, version = self._other_members(), terms.ring_version
        out_of_reach = [member for member in others if not self._peers.usable(member)]
        entries = self._unaffected_since(version, entries)
        if out_of_reach or self._read_only_mode.broken or not entries:
            self._unconfirming_members = out_of_reach
            return []

        def question(number: int) -> CollectAsk:
            horizon_ms, stamp = terms.horizon_ms, terms.stamp
            return CollectAsk(number, COLLECT_TIMEOUT_MS, version, horizon_ms, entries, stamp, again, terms.whole)

        own = self._answer_collect_ask(self._ports.number, question(0))
        if own.status != Status.OK or not own.places:
            return []
        found = await answers(self._peers, others, question, COLLECT_TIMEOUT_MS)
        self._unconfirming_members = [
            member for member in others if member not in found or found[member].status != Status.OK
        ]
        if latest_ms := max((reply.latest_ms for reply in found.values()), default=0):
            self._storage.stamps.observe_time(partitions_of(entries), latest_ms)
        places = own.places
        for member in others:
            confirmed = _confirmed(found, member)
            places = [place for place in places if place in confirmed]
        return [entries[place] for place in places] if await self._storage.commits.committed(synced=True) else []

    def _unaffected_since(self, version: int, entries: list[Entry]) -> list[Entry]:
        """The `entries` for which a proof from the ring `version` still holds."""
        if version == self._view.version:
            return entries
        return [entry for entry in entries if self._view.is_unchanged_since(version, entry[0])]

    def _prefetch_records(self, entries: list[Entry]) -> Wait[bool]:
        return self._storage.cold_reads.records([key for key, _ in entries], writes=True)

    def _other_members(self) -> Sequence[int]:
        """The other members that must confirm: all of them, reachable or not."""
        return self._view.other_numbers

    async def _collect_oldest(self) -> float | None:
        """Start the second round of the oldest batch, if it is due."""
        await admission(self._ports, self._load.background, 1)
        await self._second_rounds.wait_for_room()
        if self._is_second_round_due():
            self._second_rounds.start(self._run_second_round(self.waiting.take()))
        return self.waiting.next_due_ms() - self._ports.clock.monotonic_ms() if self.waiting else None

    def _is_second_round_due(self) -> bool:
        return self.waiting.is_due(self._ports.clock.monotonic_ms() + _TIMER_TOLERANCE_MS)

    async def _run_second_round(self, proof: Proof) -> None:
        version, horizon_ms, whole = proof.terms.ring_version, proof.terms.horizon_ms, proof.terms.whole
        try:
            entries = await self._confirmed_by_all(proof.entries(), proof.terms, again=True)
            entries = self._unaffected_since(version, entries)
            if not entries or self._read_only_mode.broken:
                self._ports.count("collections_given_up")
                self._stuck_records += proof.overdue
                return
            self._remove(entries, horizon_ms, whole)
        except StorageError as error:
            self._task.record_error(error)
            return

        def order(number: int) -> PeerMessage:
            return Collect(number, COLLECT_TIMEOUT_MS, version, horizon_ms, entries, whole)

        replicas = dict.fromkeys(member for _, members, _ in self._group_by_bucket(entries) for member in members)
        silent = [member for member in replicas if member != self._ports.number]
        for attempt in range(COLLECT_ATTEMPTS_MAX):
            if attempt:
                await pause(self._ports, _RETRY_INTERVAL_MS)
            done = await answers(self._peers, silent, order, COLLECT_TIMEOUT_MS)
            silent = [member for member in silent if member not in done]
            if not silent:
                return
        self._ports.count("collections_missed", len(silent))

    # --- answering the leader, on every member ---

    def _answer(self, member: int, message: CollectAsk | Collect, age_ms: float) -> None:
        """Answer a peer's request to confirm or remove tombstones, unless the request has expired."""
        if message.remaining_ms <= age_ms:
            self._ports.count("expired_requests_dropped")
        elif message.ring_version > self._view.version:
            self._rings.admits(member, message, age_ms)  # It delivers the request again once this node has that ring.
        else:
            run(self._reply_to(member, message), partial(self._peers.send, member))

    async def _reply_to(self, member: int, message: CollectAsk | Collect) -> CollectReply:
        ends_ms = self._ports.clock.monotonic_ms() + message.remaining_ms
        await self._prefetch_records(message.entries)
        if self._ports.clock.monotonic_ms() >= ends_ms:
            return CollectReply(message.id, Status.OVERLOADED, [])
        if (status := self._refusal_status(message)) != Status.OK:
            return CollectReply(message.id, status, [])
        try:
            if isinstance(message, Collect):
                reply = CollectReply(
                    message.id, Status.OK, self._remove(message.entries, message.horizon_ms, message.whole)
                )
                is_stored = await self._storage.commits.committed(synced=False)
            else:
                reply = self._answer_collect_ask(member, message)
                # Confirm only after an fsync, or a power failure could bring back an older copy.
                is_stored = not reply.places or await self._storage.commits.committed(synced=True)
        except StorageError:
            is_stored = False
        return reply if is_stored else CollectReply(message.id, Status.FENCED, [])

    def _answer_collect_ask(self, member: int, message: CollectAsk) -> CollectReply:
        """Compute this node's answer to a `CollectAsk`. The caller must fsync before it uses the answer. Raises
        `StorageError`."""
        partitions, stamp, stamps = partitions_of(message.entries), message.stamp, self._storage.stamps
        now_ms = self._ports.clock.monotonic_ms()
        if self._has_former_members():
            return CollectReply(message.id, Status.NOT_READY, [])
        if message.again:
            quiet_ms = now_ms - self._confirmed_ms.pop((member, stamp), now_ms)
            if quiet_ms < _QUIET_SHARE * self._ports.options.collect_quiet_ms or not stamps.has(partitions, stamp):
                return CollectReply(message.id, Status.NOT_READY, [])
        elif not stamps.may_confirm(partitions, stamp):
            return CollectReply(message.id, Status.NOT_READY, [], stamps.latest_ms(partitions))
        places = self._confirmable(message.entries, message.horizon_ms, message.whole)
        if places and message.again:
            stamps.record_all_confirmed(partitions, stamp)
        elif places:
            stamps.confirm(partitions, stamp)
            self._remember_confirmation(member, stamp, now_ms)
        return CollectReply(message.id, Status.OK, places)

    def _remember_confirmation(self, member: int, stamp: int, now_ms: float) -> None:
        remembered = self._confirmed_ms
        remembered[member, stamp] = now_ms
        oldest_ms = now_ms - _CONFIRMATION_KEPT_FACTOR * self._ports.options.collect_quiet_ms
        while len(remembered) > COLLECT_PROOFS_REMEMBERED_MAX or next(iter(remembered.values())) < oldest_ms:
            remembered.popitem(last=False)

    def _refusal_status(self, message: CollectAsk | Collect) -> Status:
        """The reason why this node refuses the request, or OK."""
        if self._unaffected_since(message.ring_version, message.entries) != message.entries:
            return Status.STALE_RING
        if self._read_only_mode.broken:
            return Status.FENCED
        if self._storage.commits.unsynced_waiters() >= IN_FLIGHT_REQUESTS_MAX:
            return Status.OVERLOADED
        if message.horizon_ms > self._horizon_of(message.entries) + self._ports.options.clock_skew_max_ms:
            # The sender's cut-off time for removal is well ahead of this node's, so one of the two clocks is wrong.
            self._ports.count("collections_refused_by_clock")
            return Status.NOT_READY
        return Status.OK

    def _confirmable(self, entries: Sequence[Entry], horizon_ms: int, whole: bool = False) -> list[int]:
        """Return the indexes of the `entries` that this node can confirm, because it has no older copy of their
        records. Raises `StorageError`.

        If this node is a replica of the key, it must hold exactly the listed record, and part of that record must be
        dead. Otherwise it must hold no record of the key. In both cases it must hold no hint for the key.
        """
        places: list[int] = []
        for bucket, replicas, run_of_places in self._group_by_bucket(entries):
            if self._ports.number not in replicas:
                found = self._storage.commits.get_many([entries[place][0] for place in run_of_places])
                places += [place for place, stored in zip(run_of_places, found, strict=True) if stored is None]
                continue
            for place, stored in self._unchanged_records(entries, run_of_places, bucket):
                if whole or (
                    (record := _decode_if_readable(stored)) is not None and is_collectable(record, horizon_ms)
                ):
                    places.append(place)
        hints = self._storage.hints
        if not (hints.backlog_by_replica or hints.keys_resent_from_memory):
            return places
        return [place for place in places if not hints.holds(entries[place][0])]

    def _remove(self, entries: Sequence[Entry], horizon_ms: int, whole: bool = False) -> list[int]:
        """Remove the dead siblings from each listed record that still has its listed digest. Returns the indexes of
        those records. Raises `StorageError`."""
        done: list[int] = []
        remove = self._storage.records.remove_read
        for bucket, replicas, run_of_places in self._group_by_bucket(entries):
            if self._ports.number not in replicas:
                continue
            found = self._unchanged_records(entries, run_of_places, bucket)
            if whole and not bucket.uses_consensus:
                # Deduplicate by key: removing a key twice would corrupt the hash tree.
                for key, (place, stored) in {entries[one[0]][0]: one for one in found}.items():
                    remove(key, stored, no_waiter, None)
                    done.append(place)
                self._ports.count("records_collected", len(found))
                self._ports.count("siblings_collected", len(found))
            else:
                done += [
                    place for place, one in found if self._shrink_record(entries[place][0], one, bucket, horizon_ms)
                ]
        return done

    def _shrink_record(self, key: bytes, stored: Stored, bucket: BucketView, horizon_ms: int) -> bool:
        """Remove the dead siblings from one record, or the whole record if nothing in it is live. False if nothing was
        removed."""
        record, storage = _decode_if_readable(stored), self._storage
        if record is None:
            return False
        left = after_collection(record, horizon_ms)
        if left is record or (left is not None and bucket.uses_consensus):
            return False  # A conflicts=none record is removed only as a whole.
        self._ports.count("siblings_collected", len(record.siblings) - (len(left.siblings) if left is not None else 0))
        if left is not None:
            storage.records.replace_collected(key, stored[0], encode_record(left), no_waiter, None)
        elif (storage.consensus_records if bucket.uses_consensus else storage.records).remove(
            key, stored[0], no_waiter, None
        ):
            self._ports.count("records_collected")
        return True

    def _group_by_bucket(self, entries: Sequence[Entry]) -> Iterator[tuple[BucketView, tuple[int, ...], range]]:
        """Group consecutive `entries` that share a partition and bucket, as (bucket, replicas, indexes)."""
        first = 0
        while first < len(entries):
            key = entries[first][0]
            prefix, end, limit = key[: 3 + key[2]], first + 1, min(len(entries), first + COLLECT_READS_MAX)
            while end < limit and entries[end][0].startswith(prefix):
                end += 1
            bucket = self._view.bucket_of(key)
            yield bucket, bucket.placement_of(key).all_replicas, range(first, end)
            first = end

    def _unchanged_records(
        self, entries: Sequence[Entry], places: range, bucket: BucketView
    ) -> list[tuple[int, Stored]]:
        """Read the `entries` at the indexes `places`, and return (index, record) for each that still has its listed
        digest. Damaged records, and records that an open transaction or a replica group's log still needs, are left
        out."""
        read = self._storage.records.read_many([entries[place][0] for place in places])
        found = [(place, one) for place, one in zip(places, read, strict=True) if one and one[0] == entries[place][1]]
        if self._storage.tails.busy:
            found = [one for one in found if not self._storage.tails.has_key(entries[one[0]][0])]
        return [one for one in found if pending_in(one[1][2]) is None] if bucket.uses_consensus else found


def _decode_if_readable(stored: Stored) -> Record | None:
    try:
        return decode_record(stored[2])
    except msgspec.DecodeError:
        return None


def _confirmed(confirmations: Answers, member: int) -> frozenset[int]:
    """The indexes that `member` has confirmed. Empty if it has refused or not answered."""
    answer: CollectReply | None = confirmations.get(member)
    return frozenset(answer.places) if answer is not None and answer.status == Status.OK else frozenset()
