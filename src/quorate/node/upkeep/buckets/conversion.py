"""Does one member's part of a *conversion*: a change of a bucket's `conflicts` (`values.conversion_rules`).

A *walk* sends the member's hints and records of the bucket to all their replicas, and *settles* each record: rewrites
it so that every mode reads the same value. If all replicas already hold the same settled record, only its digest is
sent. Each step is repeated until it succeeds or the conversion ends.

Where the bucket has many records in a partition, the hash trees replace most of that work, and a restart continues with
the next partition (`converted_partitions`).
"""

from collections import Counter
from collections.abc import Callable, Coroutine, Iterable, Iterator
from functools import partial, reduce
from itertools import chain
from math import inf
from typing import Any, Final

import msgspec

from quorate.base.errors import StorageError
from quorate.base.failure import Failure
from quorate.base.keyspace import ALL_BUCKETS, bucket_name, bucket_prefixes, is_storage_key, split_storage_key
from quorate.base.limits import (
    BYTES_PER_MS_MIN,
    EXCHANGE_RECORDS_HELD_MAX_MS,
    REQUEST_TIMEOUT_MAX_MS,
    SCAN_PARTITIONS_MAX,
    SCAN_RECORDS_PER_OPERATION,
)
from quorate.base.plain_text import printable, quote_operands
from quorate.dynamo.gossip.gossip import RingRank
from quorate.dynamo.ring.buckets import DEFAULTS
from quorate.dynamo.versions.record import Record, decode_record, encode_record
from quorate.metadata.bucket_epochs import BucketEpochs
from quorate.metadata.plans.succession import abort_conversion
from quorate.net.messages import Status
from quorate.net.waits import Wait, admission, pause, run, together
from quorate.node.common.buckets.new_siblings import count_dispensable_replicas
from quorate.node.common.component import Component
from quorate.node.common.context import NodeContext
from quorate.node.common.ring.decisions import RingDecisions
from quorate.node.upkeep.buckets.converted_partitions import REPLICA_TIMEOUT_MS, ConvertedPartitions
from quorate.node.upkeep.buckets.partition_walk import PartitionWalk
from quorate.node.upkeep.repair.bootstrap import PlanBootstrap
from quorate.replica.pages.store import PageStore
from quorate.replica.range_sizes import has_more_records, may_have_records
from quorate.replica.retries.deduplication import attempts_in_doubt
from quorate.replica.streamer import (
    CHUNK_RECORDS,
    Chunk,
    Copy,
    Pace,
    Range,
    RangeStreamer,
    partition_range,
    range_of,
)
from quorate.replica.tombstones.messages import HoldsReply
from quorate.values.collections.puts import without_older
from quorate.values.consensus.records import pending_in
from quorate.values.conversion_rules import (
    converted_record,
    revived_members_before,
    revives_elements,
    without_revived_elements,
    would_drop_siblings,
)
from quorate.values.intent_types import Pending
from quorate.values.pages.layout import may_be_paged, roots_of
from quorate.values.pages.selections import LongSelection

RETRY_MS: Final = 100.0
TASK_NAME: Final = "bucket-conversion"
SNAPSHOT_MS_MAX: Final = 5_000
POSTPONEMENTS_MAX: Final = 8
"""How often a partition is put back, because a peer is reading it or a tree is being rebuilt."""
COPIES_IN_FLIGHT_MAX: Final = 32

FinishTransactions = Callable[[bytes, Pending], Coroutine[Any, Any, bool]]
"""Finishes the open transactions on a key (`TransactionRecovery.finish`)."""


class _PlanEnded(Exception):
    """Ends the pass over a bucket's records, because the conversion is over or the node has stopped."""


class _CopiesOutdated(Exception):
    """Copies have waited so long for a replica that their keys may have been deleted, and the tombstones removed."""


class Conversion(Component):
    """Sends this node's records of a converting bucket to their replicas, and rewrites them for the new mode."""

    def __init__(
        self,
        node: NodeContext,
        plan_bootstrap: PlanBootstrap,
        decisions: RingDecisions,
        finish_transactions: FinishTransactions,
    ) -> None:
        super().__init__(node)
        self._decisions = decisions
        self._streamer = RangeStreamer(node.parts)
        self._plan_bootstrap = plan_bootstrap
        self._conversion_rank: RingRank | None = None
        """Identifies the running conversion by the ring that began it. The pass over the records stops when this value
        changes.
        """
        self._finish_transactions = finish_transactions
        self._records_read = 0
        self._partitions = ConvertedPartitions(node)
        self._large_count = 0
        self._reported_done = 0.0
        self._is_aborting = False
        node.on_new_sibling.append(lambda key: run(self._abort_for_siblings(key)))
        self._task = node.ports.tasks.add(
            TASK_NAME, self._run_conversion, progress=lambda: f"records read: {self._records_read:,}"
        )

    def on_ring(self) -> None:
        """Start converting this node's records if the ring has a conversion that this node has not yet worked on. Call
        this with each new ring.
        """
        bucket, transition = self._view.converting, self._view.ring.transition
        if bucket is None or transition is None:
            self._conversion_rank = None
            return
        rank = (self._rings.chain.confirmed.forced, transition.began)
        if rank not in (self._conversion_rank, self._plan_bootstrap.bootstrapped):
            self._conversion_rank = rank
            self._large_count = 0
            self._task.wake()

    def may_wait_for(self, away: list[int]) -> bool:
        """True if the conversion is worth keeping while these members are away: it is long, and blocks no write."""
        view = self._view
        # After a restart, a node that has finished its part no longer knows how long that was.
        if not self._large_count and self._conversion_rank is not None:
            return False
        buckets = [one for one in self._partitions.buckets().values() if one.converting]
        if any(
            len(set(placement.all_replicas).intersection(away)) > count_dispensable_replicas(placement)
            for scheme in {one.scheme for one in buckets if one.refuses_siblings}
            for placement in view.placements_of(scheme)
        ):
            return False
        return not any(one.uses_consensus for one in buckets) and all(
            len(set(placement.read_replicas).difference(away)) >= w
            for scheme, w in {(one.scheme, one.w) for one in buckets}
            for placement in view.placements_of(scheme)
        )

    async def _run_conversion(self) -> None:
        bucket, rank, self._records_read = self._view.converting, self._conversion_rank, 0
        if bucket is None or rank is None:
            return
        try:
            await self._spread_store(bucket, rank)
        except _PlanEnded:
            return
        except _CopiesOutdated:
            self._task.wake()
            return
        finally:
            self._partitions.reset(None)
            self._ports.tasks.jobs.end(TASK_NAME)
        self._plan_bootstrap.on_converted(rank)

    async def _spread_store(self, bucket: bytes, rank: RingRank) -> None:
        """Send all hints and records of the bucket to their replicas. Raises `_PlanEnded`, `StorageError`."""

        async def pace(chunk: Chunk) -> None:
            self._records_read += chunk.count
            await admission(self._ports, self._load.background, chunk.count // SCAN_RECORDS_PER_OPERATION)
            await self._wait_to_continue(rank, 0)

        large = await self._find_large_partitions(bucket)
        await self._wait_to_continue(rank, 0)
        while not await self._storage.tails.applied(bucket if bucket != DEFAULTS else ALL_BUCKETS):
            await self._wait_to_continue(rank, RETRY_MS)
        self._partitions.reset(rank)
        self._partitions.left = dict.fromkeys(one for one in large if self._partitions.saved(one)[0] != rank)
        self._reported_done = 0.0
        self._report_progress(0)
        await self._spread_hints(rank, pace)
        small = sorted(set(range(self._view.ring.partitions)).difference(large))
        # Read the counters again, because writes may have arrived since the search for large partitions.
        is_wanted = partial(may_have_records, self._storage.sizes)
        async for chunk in self._streamer.records(_key_ranges_of(bucket, small), pace, is_wanted):
            await self._spread_records(self._copies_to_convert(chunk), rank, self._ports.clock.monotonic_ms())
            if chunk.copies and not large:
                self._report_progress(int.from_bytes(chunk.copies[-1].key[:2], "big"))
        await self._spread_large_partitions(bucket, rank)

    def _report_progress(self, more: float) -> None:
        """Report the finished large partitions plus `more`. If none is large, all partitions count."""
        self._reported_done = max(self._reported_done, self._large_count - len(self._partitions.left) + more)
        total = self._large_count or self._view.ring.partitions
        subject = (self._view.converting or b"").decode(errors="backslashreplace")
        self._ports.tasks.jobs.update(TASK_NAME, self._reported_done, total, "partitions", subject)

    # --- large partitions ---

    async def _find_large_partitions(self, bucket: bytes) -> list[int]:
        """The partitions with many of the bucket's records, shuffled so that replicas begin with different ones."""
        small_max = self._ports.options.small_range_records_max
        large: dict[int, float] = {}
        for partition in range(self._view.ring.partitions):
            if partition % SCAN_PARTITIONS_MAX == 0:
                await self._streamer.step()
            for keys in _key_ranges_of(bucket, [partition]):
                if await has_more_records(self._storage.sizes, self._streamer, keys, small_max):
                    large[partition] = self._ports.rng.random()
                    self._large_count = len(large)  # For `may_wait_for`, as the search can take a while.
        self._large_count = len(large)
        return sorted(large, key=large.__getitem__)

    async def _spread_large_partitions(self, bucket: bytes, rank: RingRank) -> None:
        left = self._partitions.left
        postponed: Counter[int] = Counter()
        while left:
            partition = next(iter(left))
            walk = PartitionWalk(self._node, partition, self._needs_rewrite, postponed[partition] < POSTPONEMENTS_MAX)
            is_left_to_peer = walk.may_postpone and partition in self._partitions.readers
            if is_left_to_peer or not await self._spread_partition(bucket, walk, rank):
                if partition in left:
                    left[partition] = left.pop(partition)
                await self._wait_to_continue(rank, RETRY_MS if postponed[partition] else 0)
                postponed[partition] += 1
            self._report_progress(0)

    async def _spread_partition(self, bucket: bytes, walk: PartitionWalk, rank: RingRank) -> bool:
        """Convert a large partition. False if it should be tried again later."""
        for start, end in _key_ranges_of(bucket, [walk.partition]):
            position: bytes | None = start
            while position is not None and position < end:
                await self._wait_to_continue(rank, 0)
                read_ms = self._ports.clock.monotonic_ms()
                position = await self._find_suspects(walk, position, end, rank)
                copies = self._copies_to_convert(walk.suspects)
                walk.suspects = Chunk()
                for first in range(0, len(copies), CHUNK_RECORDS):
                    await self._spread_records(copies[first : first + CHUNK_RECORDS], rank, read_ms)
            if position is None:
                return False
        await self._wait_to_continue(rank, 0)
        assert walk.comparison is not None
        self._partitions.finish(walk.partition, walk.comparison.fingerprint if walk.is_plain else 0, walk.equal_members)
        return True

    async def _find_suspects(self, walk: PartitionWalk, start: bytes, end: bytes, rank: RingRank) -> bytes | None:
        """Fill `walk.suspects` from one snapshot. Returns where to continue, or None to postpone the partition."""
        # The snapshot and the compared leaves must be from the same instant.
        self._storage.commits.write_range(*partition_range(walk.partition, walk.partition + 1))
        blocks = self._streamer.blocks((start, end), self._is_being_converted)
        ends_ms = self._ports.clock.monotonic_ms() + SNAPSHOT_MS_MAX
        found = walk.comparison
        if found is None or found.fingerprint != self._partitions.fingerprint(walk.partition):
            walk.is_plain = found is None
            found = await self._partitions.compare(walk.partition, is_first=found is None)
            await self._wait_to_continue(rank, RETRY_MS if found is None else 0)
            if found is None:
                return start
            if found.lacks_tree and walk.may_postpone:
                return None
            walk.comparison = found
            walk.equal_members &= found.equal_members
        if not any(found.differing.values()) and 0 != found.fingerprint == self._partitions.saved(walk.partition)[1]:
            return end
        tallies = self._storage.sizes.partitions[walk.partition].tallies
        expected = sum(one.keys for prefix, one in tallies.items() if self._is_being_converted(prefix))
        async for rows in blocks:
            if self._conversion_rank != rank:
                raise _PlanEnded
            walk.examine_rows(found, rows)
            self._records_read += len(rows)
            walk.records_read += len(rows)
            self._report_progress(walk.records_read / (max(expected, walk.records_read) + 1))
            if rows and (walk.suspects.is_full or self._ports.clock.monotonic_ms() >= ends_ms):
                return rows[-1][0] + b"\0"
        return end

    # --- single copies ---

    async def _spread_records(self, copies: list[Copy], rank: RingRank, read_ms: float) -> None:
        await self._spread_all(await self._unconverted_copies(copies, rank), rank, read_ms)

    async def _wait_to_continue(self, rank: RingRank, delay_ms: float) -> None:
        """Wait at least `delay_ms`, and until this node may send its copies. Raises `_PlanEnded`."""
        await pause(self._ports, delay_ms)
        while self._conversion_rank == rank and (
            self._read_only_mode.reason or self._bootstrap.held_back or not self._view.serves
        ):
            await pause(self._ports, RETRY_MS)
        if self._conversion_rank != rank:
            raise _PlanEnded

    def _is_being_converted(self, key: bytes) -> bool:
        view = self._view
        return is_storage_key(key, view.ring.partitions) and view.bucket_of(key).converting and not view.discards(key)

    async def _spread_hints(self, rank: RingRank, pace: Pace) -> None:
        """Send the bucket's hints to all replicas of their keys. Hinted handoff could deliver a hint after the replica
        has converted that key, which would leave the hint's write unconverted."""
        hints = self._storage.hints
        while any(map(self._is_being_converted, hints.keys_resent_from_memory)):
            await self._wait_to_continue(rank, RETRY_MS)
        for member in list(hints.backlog_by_replica):
            async for chunk in self._streamer.hints(member, pace=pace):
                copies = self._copies_to_convert(chunk)
                await self._spread_all(copies, rank)
                await self._wait_to_continue(rank, 0)
                for copy in copies:
                    self._streamer.remove(copy)

    def _copies_to_convert(self, chunk: Chunk) -> list[Copy]:
        return [copy for copy in chunk.copies if self._is_being_converted(copy.key) and _is_decodable(copy.body)]

    async def _unconverted_copies(self, copies: list[Copy], rank: RingRank) -> list[Copy]:
        """Return the `copies` that still need work: some replica lacks that exact record, or the record must be
        rewritten."""
        found = {copy.key: copy for copy in copies if self._needs_rewrite(copy)}
        shared: dict[int, list[Copy]] = {}
        for copy in copies:
            for member in self._view.placement_of(copy.key).all_replicas:
                if member != self._ports.number:
                    shared.setdefault(member, []).append(copy)
        while shared:
            replies = await together(self._ask_which_held(member, asked) for member, asked in shared.items())
            for member, reply in chain.from_iterable(one.items() for one in replies):
                if reply.status == Status.OK:
                    held = frozenset(reply.places)
                    found.update({copy.key: copy for at, copy in enumerate(shared.pop(member)) if at not in held})
            await self._wait_to_continue(rank, RETRY_MS if shared else 0)
        return list(found.values())

    def _needs_rewrite(self, copy: Copy) -> bool:
        try:
            return pending_in(copy.body) is not None or not self._is_in_final_form(copy.key, copy.body)
        except msgspec.DecodeError:
            return False

    def _ask_which_held(self, member: int, copies: list[Copy]) -> Wait[dict[int, HoldsReply]]:
        entries = [(copy.key, copy.digest) for copy in copies]
        return self._streamer.ask_holders([member], entries, self._view.version, REPLICA_TIMEOUT_MS)

    def _convert_record(self, key: bytes, body: bytes, now_ms: int) -> Record | None:
        """Rewrite `body` so that every mode of `conflicts` reads the same value. Returns None for a `conflicts=none`
        record without concurrent versions, because a rewrite would drop its Paxos ballot."""
        bucket, record = self._view.bucket_of(key), decode_record(body)
        if bucket.uses_consensus and len(record.siblings) < 2:
            return None
        return converted_record(record, bucket.properties.conflicts, now_ms)

    def _is_in_final_form(self, key: bytes, body: bytes) -> bool:
        now_ms = self._ports.clock.wall_ms()
        record = self._convert_record(key, body, now_ms)
        if record is None:
            return True
        if self._view.bucket_of(key).refuses_siblings and would_drop_siblings(record, now_ms):
            return False
        return encode_record(record) == body and not revives_elements(record, now_ms) and not attempts_in_doubt(record)

    async def _write_settled(self, key: bytes, body: bytes, version: int, rank: RingRank) -> bool:
        """Rewrite `body` with `_convert_record`, and send the result to all replicas. True if all have merged it."""
        now_ms, pages = self._ports.clock.wall_ms(), self._storage.pages
        record = self._convert_record(key, body, now_ms)
        if record is None:
            return await self._write_to_replicas(key, body, version)
        trimmed = await without_revived(pages, key, record, now_ms)
        if trimmed is None or self._conversion_rank != rank:
            return False
        body = encode_record(trimmed)
        # `fetched` prepares the merge of a large collection in short steps, so the write below does not block the node.
        if trimmed is not record and not await self._storage.page_merges.fetched(0, key, body):
            return False
        return self._conversion_rank == rank and await self._write_to_replicas(key, body, version)

    async def _spread_all(self, copies: list[Copy], rank: RingRank, read_ms: float = inf) -> None:
        """`read_ms` is when the records were read. Hints need none: no tombstone is removed while they are stored."""
        while copies:
            batch, copies = copies[:COPIES_IN_FLIGHT_MAX], copies[COPIES_IN_FLIGHT_MAX:]
            await admission(self._ports, self._load.background, len(batch))
            await self._wait_to_continue(rank, 0)
            if self._ports.clock.monotonic_ms() - read_ms > EXCHANGE_RECORDS_HELD_MAX_MS:
                raise _CopiesOutdated
            done: list[bool] = await together(Wait(partial(run, self._spread_copy(copy, rank))) for copy in batch)
            if not all(done):
                copies += [copy for copy, spread in zip(batch, done, strict=True) if not spread]
                await self._wait_to_continue(rank, RETRY_MS)

    async def _spread_copy(self, copy: Copy, rank: RingRank) -> bool:
        """Merge `copy` into all replicas, then convert the result (`_write_settled`). False if the caller must try
        again.

        The record is read back after the merge. So if two members send different copies of one key concurrently, at
        least one of them converts a record that includes both.
        """
        key, version, copy = copy.key, self._view.version, self._reread_if_paged(copy)
        if self._view.bucket_of(key).uses_consensus:
            finished = await self._without_transactions(copy, version)
            return finished is not None and await self._write_settled(key, finished, version, rank)
        if (
            not await self._write_to_replicas(key, encode_record(decode_record(copy.body)), version)
            or self._conversion_rank != rank
        ):
            return False
        merged = await self._read_one_replica(key, version)
        if merged is None or self._conversion_rank != rank:
            return False
        refuses_siblings = self._view.bucket_of(key).refuses_siblings
        if not refuses_siblings and self._is_in_final_form(key, merged):
            return True
        # Merge all replicas' copies before rewriting: a sibling that looks expired here may have a longer TTL
        # elsewhere. And a put may have reached its coordinator before `copy`, which makes the two siblings.
        whole = await self._with_other_copies(key, merged, version)
        if whole is None or self._conversion_rank != rank:
            return False
        if refuses_siblings and whole == merged and self._is_in_final_form(key, whole):
            return True
        try:
            record, is_certain = await self._node.late_attempts.settled(key, decode_record(whole))
        except StorageError:
            return False
        if not is_certain or self._conversion_rank != rank:
            return False
        if refuses_siblings and would_drop_siblings(record, self._ports.clock.wall_ms()):
            await self._abort_for_siblings(key)
            return False
        return await self._write_settled(key, encode_record(record), version, rank)

    async def _abort_for_siblings(self, key: bytes) -> None:
        transition = self._view.ring.transition
        if self._is_aborting or transition is None or not self._view.bucket_of(key).refuses_siblings:
            return
        self._is_aborting = True
        try:
            reason = _describe_siblings(key, self._view.bucket_epochs)
            await self._decisions.decided(partial(abort_conversion, began=transition.began, reason=reason))
        finally:
            self._is_aborting = False

    def _reread_if_paged(self, copy: Copy) -> Copy:
        """Reread `copy` if it is a large collection: its contents are stored in separate pages, which may have been
        freed since the scan. A hint's pages are not freed, so a hint is returned unchanged."""
        if copy.hint is not None or not may_be_paged(copy.body):
            return copy
        try:
            stored = self._storage.records.read(copy.key, remember=False)
        except StorageError:
            return copy
        return copy if stored is None else Copy(copy.key, stored[0], stored[2])

    async def _with_other_copies(self, key: bytes, body: bytes, version: int) -> bytes | None:
        """`body` merged with the records of all other replicas; None if one cannot be read now."""
        others = [member for member in self._view.placement_of(key).all_replicas if member != self._ports.number]
        found = await self._streamer.fetch(others, key, version, REPLICA_TIMEOUT_MS)
        bodies = [reply.body for reply in found.values() if reply.body]
        if len(bodies) < len(others):
            return None
        merges = self._storage.page_merges
        if not all(await together(merges.fetched(member, key, reply.body) for member, reply in found.items())):
            return None
        try:
            return encode_record(reduce(partial(merges.synced, key), map(decode_record, [body, *bodies])))
        except StorageError:
            return None

    async def _without_transactions(self, copy: Copy, version: int) -> bytes | None:
        """Finish the open transactions on a record, and return the resulting record. None means that the caller must
        try again. No new transaction can start during a conversion."""
        body: bytes | None = copy.body
        if pending_in(copy.body) is not None:
            body = await self._read_one_replica(copy.key, version)
        if body is not None and (pending := pending_in(body)) is not None:
            await self._finish_transactions(copy.key, pending)
            body = await self._read_one_replica(copy.key, version)
        return None if body is None or pending_in(body) is not None else body

    async def _write_to_replicas(self, key: bytes, body: bytes, version: int) -> bool:
        """Merge `body` into every replica of `key`. True if all have stored it."""
        bucket = self._view.bucket_of(key)
        all_replicas = bucket.placement_of(key).all_replicas
        others = [member for member in all_replicas if member != self._ports.number]
        timeout_ms = min(REPLICA_TIMEOUT_MS + len(body) // BYTES_PER_MS_MIN, REQUEST_TIMEOUT_MAX_MS)
        if len(others) < len(all_replicas) and not await self._streamer.store_here(key, body, bucket):
            return False
        return len(await self._streamer.send(others, key, body, bucket, version, timeout_ms)) == len(others)

    async def _read_one_replica(self, key: bytes, version: int) -> bytes | None:
        """Read the key's record from one replica, locally if possible. None if it cannot be read now."""
        all_replicas = self._view.placement_of(key).all_replicas
        if self._ports.number in all_replicas:
            try:
                stored = self._storage.records.read(key, remember=False)
            except StorageError:
                return None
            return None if stored is None else stored[2]
        replies = await self._streamer.fetch(all_replicas[:1], key, version, REPLICA_TIMEOUT_MS)
        return next((reply.body for reply in replies.values() if reply.body), None)


def _describe_siblings(key: bytes, epochs: BucketEpochs) -> str:
    _, bucket, name = split_storage_key(key)
    where = f"bucket '{printable(bucket_name(bucket))}'"
    remedy = "Merge them first"
    if epochs.is_previous(bucket):
        where = f"the earlier version that {where} keeps for a rollback"
        remedy = f"To discard that version, run `quorate bucket prune {quote_operands(bucket_name(bucket))}`"
    return (
        f"nothing was changed, because the key '{printable(name)}' in {where} has siblings, and other keys may too. "
        f"{remedy}. To keep only the latest sibling of each key, set drop_siblings=true"
    )


def _key_ranges_of(bucket: bytes, partitions: Iterable[int]) -> Iterator[Range]:
    for partition in partitions:
        if bucket == DEFAULTS:
            yield partition_range(partition, partition + 1)
        else:
            yield from map(range_of, bucket_prefixes(partition, bucket))


async def without_revived(store: PageStore, key: bytes, record: Record, now_ms: int) -> Record | None:
    """Return `record` without the expired elements that would reappear (`values.conversion_rules`). Returns None if the
    caller must try again.

    A large collection gets a new tree of pages. Flagging the old tree would not work, because a merge could drop the
    flag.
    """
    since = revived_members_before(record, now_ms)
    record = without_revived_elements(record, now_ms)
    if not since:
        return record
    pages = store.of(key)
    pages.selections = {}
    # `LongSelection` means that a large collection must first be filtered in the background. Do that, and try again.
    while True:
        try:
            trimmed = without_older(pages, record, since)
            store.commit(pages, trimmed)
        except LongSelection as wanted:
            if await Wait[Failure | None](partial(store.source().select, wanted)) is not None:
                return None
        except StorageError as error:
            store.restore(error)
            return None
        else:
            # Protect the new pages from garbage collection, even if this node is not a replica and stores no record of
            # the key.
            store.holds.stage(key, roots_of(trimmed.elements), ())
            return trimmed


def _is_decodable(body: bytes) -> bool:
    """True if `body` can be decoded. Undecodable records are skipped here; `node.upkeep.scrub` and hinted
    handoff log them."""
    try:
        decode_record(body)
    except msgspec.DecodeError:
        return False
    return True
