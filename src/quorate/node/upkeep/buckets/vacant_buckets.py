"""Removes the ring's entries for buckets that were deleted long ago and are still empty, so that the ring stays small.

An *entry* names the live bucket epoch (`metadata.bucket_epochs`). Without an entry, the bucket returns to the default
epoch, which may be the one that was deleted. So the name must be *vacant*: no member holds data under it, and no write
is under way. One member takes these steps:

1. It picks some old names, and asks all members which of them are vacant.
2. A ring change *closes* the vacant names. Writes to them wait (`node.common.buckets.live_buckets`).
3. It asks again, twice, because one round of questions could miss a hint that moves from a member that has not answered
   yet to one that has.
4. Another ring change *frees* the names that are still vacant, by removing their entries, and reopens the others.

If the member fails after step 2, the member that takes over reopens all names. If a store is later restored from a
backup taken before step 2, it removes the old records that the other replicas lack
(`node.upkeep.tombstones.missed_collections`).

An entry is the tombstone of a whole bucket: `restore --merge` needs it to skip the bucket, and refuses a backup from
before a deletion whose entry is gone. So an entry stays for the longest `grace`, after which that backup is refused
anyway, or until there are `bucket_entries_kept` newer ones.

The same steps remove the properties of a deleted DynamoDB table's bucket, within seconds (`deleted_tables`).
"""

from bisect import bisect_left
from collections import deque
from collections.abc import Callable, Sequence
from functools import partial
from typing import Final

from msgspec.structs import replace

from quorate.base.databases import NUMBER_BY_BUCKET
from quorate.base.errors import CallerError, StorageError
from quorate.base.keyspace import (
    ALL_BUCKETS,
    bucket_name,
    bucket_of_storage_key,
    bucket_prefixes,
    prefix_end,
    storage_key,
)
from quorate.base.ports import Space
from quorate.dynamo.gossip.answers import answers_with_own, serve_questions
from quorate.dynamo.ring.buckets import DEFAULTS
from quorate.metadata.bucket_epochs import FREED_TOGETHER_MAX, inherited_value, is_wildcard
from quorate.metadata.contents import ClusterMetadata
from quorate.metadata.plans.succession import without_settings
from quorate.net.waits import pause
from quorate.node.common.buckets.messages import VacantAsk, VacantReply
from quorate.node.common.component import Component
from quorate.node.common.context import NodeContext
from quorate.node.common.ring.confirmation import wait_until_ring_spreads
from quorate.node.common.ring.decisions import RingDecisions
from quorate.node.upkeep.buckets.deleted_tables import DeletedTables, has_table_settings
from quorate.storage.scans import ScanSlice

CHECK_INTERVAL_MS: Final = 1_000
IDLE_INTERVAL_MS: Final = 30_000
"""The pause after a round that removed no entry. The pause ends early if another bucket is deleted."""
ASK_TIMEOUT_MS: Final = 20_000
SEEKS_PER_STEP: Final = 16
TABLES_INTERVAL_MS: Final = 5_000
"""The pause between two rounds for deleted tables, so that many tables share the two ring changes of a round."""
ROUNDS_PER_GRACE: Final = 8
SEEN_RINGS_MAX: Final = 2 * ROUNDS_PER_GRACE


class VacantBuckets(Component):
    """Removes the entries of vacant buckets if this node is the reachable member with the lowest number. On every node,
    it answers `VacantAsk`."""

    def __init__(self, node: NodeContext, decisions: RingDecisions, has_former_members: Callable[[], bool]) -> None:
        """`has_former_members()` returns True while a node that has left the cluster may still hand over records."""
        super().__init__(node)
        self._decisions = decisions
        self._has_former_members = has_former_members
        self._task = node.ports.tasks.add("vacant-buckets", self._free_if_due, CHECK_INTERVAL_MS)
        self._is_answering = False
        self._deleted_tables = DeletedTables(node)
        self._tables_due_ms = 0.0
        self._due_ms = 0.0
        self._idle_since_version = 0
        """`BucketEpochs.changed` as of the last round that removed no entry. A different value starts the next round
        early."""
        self._seen_rings: deque[tuple[float, int]] = deque(maxlen=SEEN_RINGS_MAX)
        """Samples of (monotonic time, ring version), oldest first. They date the entries, since a ring has no time."""
        self._expired_below = 0
        """Entries from before this ring version have outlived `grace`. It is 0 unless a round for them is due."""
        serve_questions(self._peers, VacantAsk, self._answer_unless_busy)

    def on_ring(self) -> None:
        self._deleted_tables.on_ring()
        if self._has_work() or self._view.bucket_epochs.buckets:
            self._task.hurry(CHECK_INTERVAL_MS)

    def _has_work(self) -> bool:
        table, kept = self._view.bucket_epochs, self._ports.options.bucket_entries_kept
        return bool(table.closed or self._deleted_tables.due_ms or self._expired_below) or len(table.buckets) > kept

    async def _free_if_due(self) -> float | None:
        next_sample_ms = self._sample_ring_version()
        if not self._has_work():
            return next_sample_ms
        if self._view.serves and self._peers.first_usable(tuple(sorted(self._view.names))) == self._ports.number:
            await self._run_round_if_due()
        else:
            self._expired_below = 0
        return CHECK_INTERVAL_MS

    def _sample_ring_version(self) -> float | None:
        """Find out which entries have outlived `grace`. Returns the delay until the next sample, if one is needed."""
        if not self._view.bucket_epochs.buckets:
            return None
        seen = self._seen_rings
        now_ms = self._ports.clock.monotonic_ms()
        grace_ms = max(*self._node.grace.in_use_ms(), self._ports.options.collect_quiet_ms)
        interval_ms = grace_ms / ROUNDS_PER_GRACE
        if not seen or now_ms >= seen[-1][0] + interval_ms:
            seen.append((now_ms, self._view.version))
            while seen[0][0] <= now_ms - grace_ms:
                self._expired_below = seen.popleft()[1] + 1
                self._due_ms = now_ms
        return max(CHECK_INTERVAL_MS, seen[-1][0] + interval_ms - now_ms)

    async def _run_round_if_due(self) -> None:
        view, clock = self._view, self._ports.clock
        table = view.bucket_epochs
        if table.closed:
            await self._decide_change(lambda present: _with_buckets_freed(present, 0, [], frees_entries=False))
            return
        if table.changed != self._idle_since_version or clock.monotonic_ms() >= self._due_ms:
            vacant = await self._free_vacant(self._choose_candidates(), frees_entries=True)
            if count := sum(name not in view.bucket_epochs.buckets for name in vacant):
                self._ports.count("bucket_entries_freed", count)
            else:
                self._due_ms = clock.monotonic_ms() + IDLE_INTERVAL_MS
                self._idle_since_version = table.changed
                self._expired_below = 0
        if clock.monotonic_ms() >= self._tables_due_ms:
            await self._free_deleted_tables()

    async def _free_deleted_tables(self) -> None:
        due = self._deleted_tables.due()
        if not due or not self._can_judge_vacancy() or not all(map(self._peers.usable, self._view.other_numbers)):
            return
        await self._free_vacant(await self._deleted_tables.without_table(due[:FREED_TOGETHER_MAX]), frees_entries=False)
        if len(due) <= FREED_TOGETHER_MAX:
            self._tables_due_ms = self._ports.clock.monotonic_ms() + TABLES_INTERVAL_MS

    async def _free_vacant(self, candidates: list[bytes], frees_entries: bool) -> list[bytes]:
        """Take the four steps, and return the candidates that were still vacant in the last."""
        view = self._view
        names = await self._vacant_everywhere([name for name in candidates if _may_be_freed(view.metadata, name)], 0)
        if not names or not await self._decide_change(lambda present: _with_buckets_closed(present, names)):
            return []
        table = view.bucket_epochs
        version, vacant = table.closed_at or 0, list(table.closed or ())
        await wait_until_ring_spreads(self._node, version)
        members = view.ring.members
        vacant = await self._vacant_everywhere(await self._vacant_everywhere(vacant, version), version)

        def freed(present: ClusterMetadata) -> ClusterMetadata:
            is_steady = present.ring.members == members and not _may_move_records(present)
            return _with_buckets_freed(present, version, vacant if is_steady else [], frees_entries)

        return vacant if await self._decide_change(freed) else []

    def _choose_candidates(self) -> list[bytes]:
        """Choose old entries for the next round, from a random starting point. A fixed choice could hit the same
        non-empty buckets every time, and never remove anything."""
        metadata = self._view.metadata
        table = metadata.bucket_epochs
        oldest = sorted(table.buckets, key=lambda name: table.buckets[name].changed)
        surplus = max(0, len(oldest) - self._ports.options.bucket_entries_kept)
        expired = bisect_left(oldest, self._expired_below, key=lambda name: table.buckets[name].changed)
        names = [name for name in oldest[: max(surplus, expired)] if _may_lose_entry(metadata, name)]
        first = int(self._ports.rng.random() * len(names))
        return (names[first:] + names[:first])[:FREED_TOGETHER_MAX]

    async def _decide_change(self, change: Callable[[ClusterMetadata], ClusterMetadata]) -> bool:
        return await self._decisions.decided(change) is None

    async def _vacant_everywhere(self, names: list[bytes], version: int) -> list[bytes]:
        """The `names` that every member reports as vacant. Each member must have ring `version` or a later one."""
        others = self._view.other_numbers
        if not names or not all(map(self._peers.usable, others)):
            return []
        question = partial(VacantAsk, ring_version=version, buckets=names)
        replies = await answers_with_own(self._peers, others, question, ASK_TIMEOUT_MS, self._answer_vacant_ask)
        if len(replies) <= len(others):
            return []
        return [name for name in names if all(name in reply.buckets for reply in replies.values())]

    async def _answer_unless_busy(self, question: VacantAsk) -> VacantReply:
        if self._is_answering:
            return VacantReply(question.id, [])
        self._is_answering = True
        try:
            return await self._answer_vacant_ask(question)
        finally:
            self._is_answering = False

    async def _answer_vacant_ask(self, question: VacantAsk) -> VacantReply:
        return VacantReply(question.id, await self._vacant_here(question.buckets, question.ring_version))

    async def _vacant_here(self, names: list[bytes], version: int) -> list[bytes]:
        node = self._node
        if (
            self._view.version < version
            or not await node.storage.tails.applied(ALL_BUCKETS)
            or not self._can_judge_vacancy()
        ):
            return []
        used = {bucket_name(bucket_of_storage_key(key)) for key in node.queues.waiting}
        try:
            node.storage.commits.flush()
            used |= await self._with_records(names)
        except StorageError:
            return []
        return [name for name in names if name not in used] if self._can_judge_vacancy() else []

    def _can_judge_vacancy(self) -> bool:
        """True if this node can tell whether a bucket is vacant: it is serving and not bootstrapping, and no hints or
        records remain to be transferred."""
        node, view = self._node, self._view
        is_whole = view.serves and not node.read_only_mode.reason and not node.bootstrap.partitions
        moves = (
            bool(node.storage.hints.backlog_by_replica)
            or _may_move_records(view.metadata)
            or self._has_former_members()
        )
        # A store that lacks its votes would bootstrap again if a bucket lost `conflicts=none` (`missed_collections`).
        votes = not (view.has_consensus_buckets and node.abstention.covers(storage_key(0, DEFAULTS, b"")))
        return is_whole and votes and not moves and not self._ports.tasks.stopped

    async def _with_records(self, names: Sequence[bytes]) -> set[bytes]:
        """The buckets among `names` that have a record in this store, in any epoch. Raises `StorageError`.

        A seek rules out every name that sorts before the key it finds, so a store with few buckets needs few seeks.
        """
        ranges = sorted((prefix[2:], name) for name in names for prefix in bucket_prefixes(0, name))
        last = max([prefix_end(prefix) for prefix, _ in ranges], default=b"")
        found: set[bytes] = set()
        seeks = 0
        for number in range(self._view.ring.partitions):
            partition, at = number.to_bytes(2, "big"), 0
            while at < len(ranges) and not self._ports.tasks.stopped:
                start, end = partition + ranges[at][0], partition + last
                time = ScanSlice(self._ports.engine)
                key = next(self._ports.engine.scan(Space.DATA, start, end), (end,))[0]
                if key.startswith(start):
                    found.add(ranges[at][1])
                    at += 1
                else:
                    at = _first_range_at_or_after(key[2:], ranges, at + 1)
                seeks += 1
                if seeks % SEEKS_PER_STEP == 0 or time.rest_ms():
                    await pause(self._ports, time.rest_ms())
        return found


def _first_range_at_or_after(key: bytes, ranges: list[tuple[bytes, bytes]], at: int) -> int:
    """The index of the first of `ranges`, from index `at` on, that contains `key` or sorts after it."""
    after = bisect_left(ranges, (key,), at)
    return after - 1 if after > at and key.startswith(ranges[after - 1][0]) else after


def _may_move_records(metadata: ClusterMetadata) -> bool:
    """True during any plan, except one that converts a single bucket. Each CreateTable runs such a plan."""
    return metadata.ring.transition is not None and not (metadata.former is not None and metadata.former.converts)


def _may_be_freed(metadata: ClusterMetadata, name: bytes) -> bool:
    """True if the bucket's entry may be removed. It must stay while the bucket has a load in progress or contents kept
    from before a load. It must also stay for an index or change feed, whose cursors refer to the epoch's id.

    A flush gives a previous epoch even to buckets that had no keys. Those that had some are not vacant.
    """
    table = metadata.bucket_epochs
    if metadata.former is not None and metadata.former.converts == name:
        return False
    entry = table.entry(name)
    is_single = (entry.previous is None or entry.undo > 0) and entry.staged is None
    return is_single and not is_wildcard(name) and table.shared.staged is None and name not in metadata.indexes


def _may_lose_entry(metadata: ClusterMetadata, name: bytes) -> bool:
    """Like `_may_be_freed`. But if a flush has spared the bucket, its entry must also shield it from the rollback."""
    table = metadata.bucket_epochs
    flush = inherited_value(table.buckets, table.prefix_lengths or (), name, table.shared).undo
    may_be_spared = flush > 0 and (table.entry(name).live < flush or name in NUMBER_BY_BUCKET)
    return not may_be_spared and not table.entry(name).undo and _may_be_freed(metadata, name)


def _with_buckets_closed(present: ClusterMetadata, names: list[bytes]) -> ClusterMetadata:
    closed = [name for name in names if _may_be_freed(present, name)]
    if not closed or present.bucket_epochs.closed:
        raise CallerError("the buckets have changed")
    table = present.bucket_epochs.with_closed(closed, present.ring.version + 1)
    return replace(present.next_version(), used_bucket_epochs=table)


def _with_buckets_freed(
    present: ClusterMetadata, closed_at: int, vacant: list[bytes], frees_entries: bool
) -> ClusterMetadata:
    """Return the metadata with all closed buckets reopened for writes. The buckets in `vacant` lose the properties of
    a DynamoDB table, and with `frees_entries` also their entry in the ring.
    """
    table = present.bucket_epochs
    if not table.closed:
        raise CallerError("the buckets have already been reopened for writes")
    names = [name for name in vacant if table.closed_at == closed_at and name in table.closed]
    names = [name for name in names if _may_be_freed(present, name)]
    after = without_settings(present, {name for name in names if has_table_settings(present, name)})
    table = table.without([name for name in names if frees_entries and _may_lose_entry(present, name)])
    return replace(after.next_version(), used_bucket_epochs=table)
