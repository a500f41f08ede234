"""An exchange: this node and one peer compare the partitions that they share, and each gets what it lacks.

1. This node sends all its Merkle roots. Writes in flight make some differ, so it resends those after `SETTLE_MS`.
2. For each partition that still differs, it descends the tree level by level to the leaves that differ.
3. If recently changed keys explain the difference (`recent_changes`), it reads only those. Otherwise it scans.
4. It lists the keys and digests that it has read, one range at a time. The peer replies with its records
   that differ, and with the keys that it wants. Sending whole leaves could move megabytes for one value.

A *transfer* takes the same steps for a bootstrapping partition, with larger replies (`base.admission.transfers`). A
partition has one tree for each *scheme* `n`: a group of buckets with the same replicas (`dynamo.ring.schemes`).

An exchange outlasts a change of one bucket's replicas, and leaves that bucket to the plan that moves it. Both nodes
must agree on the buckets of each tree, so the peer refuses a request from before such a change, and it is sent again.

Invariants: memory and the work in one iteration of the event loop are bounded, however large a partition is. A bad
record holds up no other record, and a failure in one partition no other partition. A later exchange tries them again.
"""

import logging
import struct
from collections.abc import Callable, Collection, Container, Sequence
from dataclasses import dataclass, field
from functools import partial
from itertools import chain
from typing import Any, Final

import msgspec

from quorate.base.errors import DamagedRecord, StorageError
from quorate.base.keyspace import storage_key
from quorate.base.limits import (
    BLOCK_RECORDS_MAX,
    EXCHANGE_BYTES_MAX,
    EXCHANGE_KEYS_MAX,
    EXCHANGE_LEAVES_MAX,
    EXCHANGE_RECORD_BYTES_MAX,
    EXCHANGE_RECORDS_HELD_MAX_MS,
    EXCHANGE_RECORDS_PER_OPERATION,
    EXCHANGE_WRITES_IN_FLIGHT_MAX,
)
from quorate.dynamo.bulk import Lane
from quorate.dynamo.gossip.answers import answer
from quorate.dynamo.parts import Parts
from quorate.dynamo.quorum.messages import Write, WriteReply
from quorate.dynamo.repair.blocks import BlockMerge, may_have_pages
from quorate.dynamo.repair.leaf_scan import LeafScan, Records
from quorate.dynamo.repair.messages import (
    ChosenKeys,
    FillKeys,
    LeafKeys,
    LeafKeysReply,
    RecentKeys,
    RecentKeysReply,
    TreeRoots,
    TreeRootsReply,
    TreeSums,
    TreeSumsReply,
)
from quorate.dynamo.repair.recent_changes import SEARCH_DEPTHS, RecentChanges
from quorate.dynamo.repair.reconcile import Entry, bounds_of_bucket, range_of_partition
from quorate.dynamo.store.merkle import HashTree, child_indexes, leaf_of, level_widths
from quorate.dynamo.versions.record import decode_record
from quorate.net.messages import PeerRequest, Status
from quorate.net.waits import Wait, admission, pause, run, together

log = logging.getLogger(__name__)

SETTLE_MS: Final = 1_000.0
"""The wait before differing roots are compared again. Most writes reach all replicas in this time."""
BOOTSTRAP_SETTLE_MS: Final = 20.0
"""A shorter `SETTLE_MS` for a bootstrap from a peer in the same region. The full wait would cost a second per peer."""
SHORT_SETTLE_PARTITIONS_MIN: Final = 256
"""`BOOTSTRAP_SETTLE_MS` applies only to rings with at least this many partitions. In a smaller ring each partition is
so large that scanning one needlessly costs more than the full wait."""
REMOTE_WORKERS: Final = 32
"""The number of partitions compared concurrently with a peer in another region, where round trips are long."""
BOOTSTRAP_WORKERS: Final = 4
"""The number of partitions that a bootstrap copies concurrently, so that the sender reads while the receiver writes."""
LISTED_KEYS_MIN: Final = 16
"""An exchange lists fewer keys in each request if the peer's replies are full, but never lowers its limit below
this."""
REMOTE_RECHECKS: Final = 4
"""How many times differing roots are rechecked with a peer in another region, because writes arrive there later."""
EXCHANGE_TIMEOUT_MS: Final = 10_000
"""The timeout of one request. It is long because the peer may be throttling its background work."""
SLOW_RANGE_MS: Final = 2_000.0
"""If one range of keys takes longer to repair, the link is full, and fewer ranges are repaired concurrently."""

_RANGES_INITIAL: Final = BOOTSTRAP_WORKERS
_RANGE_POLL_MS: Final = 20.0
_MERGED_RECORDS_MAX: Final = 512
"""A longer reply is stored in several steps, between which clients are served."""
_STALE_RETRIES_MAX: Final = 8
_STALE_PAUSE_MS: Final = 50.0
"""The wait for the newer ring that a peer sends with its refusal."""
_ENCODED_DIGEST_BYTES: Final = 9
"""The size of an encoded digest."""


@dataclass(slots=True)
class PartitionProgress:
    """The progress of an exchange in one Merkle tree, which `partition` and the scheme `n` identify."""

    n: int
    """The scheme of the tree: the group of buckets that it covers (`dynamo.ring.schemes`)."""
    partition: int
    whole: bool
    """False if the peer's own copy is still bootstrapping."""
    is_transfer: bool = False
    """True if this node is bootstrapping the partition, and so fetches it in large blocks."""
    received: int = 0
    """The number of records received from the peer."""
    sent: int = 0
    """The number of records sent to the peer."""
    left_out: int = 0
    """The number of records that this exchange could not send to the peer, or could not store locally."""
    immovable: int = 0
    """How many of the `left_out` records are unreadable or too large, so that no exchange can ever repair them."""


@dataclass(slots=True)
class ExchangeStats:
    """The results of an exchange so far. A partition that has several Merkle trees counts once for each."""

    shared: int = 0
    """The number of partitions to compare."""
    compared: int = 0
    """The number of partitions that were found or made equal."""
    differed: int = 0
    """The number of partitions whose roots still differed in the second comparison, after `SETTLE_MS`."""
    unhashed: int = 0
    """The number of partitions that were skipped because a tree is being rebuilt on either node."""
    failed: int = 0
    equal_except_unrepairable: list[PartitionProgress] = field(default_factory=list)
    """The partitions that now differ only in records that are unreadable or too large to send."""
    received: int = 0
    """The number of records received from the peer."""
    sent: int = 0
    """The number of records sent to the peer."""
    payload_bytes: int = 0
    """The bytes of tree hashes, keys, digests and records that were sent and received."""
    ended_because: str = ""
    """Why the whole exchange was abandoned; empty if it was not."""

    @property
    def complete(self) -> bool:
        """True if the exchange was not abandoned, and all shared partitions are now equal."""
        return not self.ended_because and self.compared == self.shared


class _PartitionGivenUp(Exception):
    """One partition cannot be compared now. The exchange continues with the others."""


class _ExchangeGivenUp(Exception):
    """The peer or this node can no longer take part in the exchange."""


class Exchange:
    """One anti-entropy exchange: it compares and repairs the partitions that this node shares with `peer`."""

    def __init__(
        self,
        parts: Parts,
        peer: int,
        on_compared: Callable[[int, list[PartitionProgress]], None],
        needs_transfer: Callable[[int, int], bool],
        bucket: bytes = b"",
        wanted: Collection[tuple[int, int]] | None = None,
        periodic: bool = False,
        skipped: Container[tuple[int, int]] = (),
    ) -> None:
        """`on_compared(peer, figures)` is called with the partitions that were found or made equal.

        `bucket` limits the exchange to one stored bucket, and `wanted` to some (scheme, partition) pairs. A `periodic`
        exchange skips the partitions that the peer is bootstrapping, since the peer fetches those itself. The
        `skipped` pairs are left to another exchange.
        """
        self._parts = parts
        self._ports = parts.ports
        self._view = parts.view
        self._load = parts.load
        self._storage = parts.storage
        self.peer = peer
        self._on_compared = on_compared
        self._needs_transfer = needs_transfer
        self._bucket = bucket
        self._wanted_partitions = wanted
        self._skipped_partitions = skipped
        self._is_periodic = periodic
        self.covers_all = not bucket and wanted is None and not skipped
        self.ring_version = parts.view.version
        self._leaf_count = parts.storage.trees.leaf_count
        self._incomplete_at_peer: set[int] = set()
        self._partitions_in_repair: set[int] = set()
        """The partitions whose differences are being repaired."""
        self.figures = ExchangeStats()
        """The results of this exchange so far."""
        self._ranges_began_ms: list[float] = []
        """When each of the ranges that are being repaired began, oldest first."""
        self._ranges_max = _RANGES_INITIAL
        self.settle_ms = SETTLE_MS
        self.is_redundant: Callable[[], bool] = lambda: False
        """Returns True if the records are reaching the peer in another way, which ends the exchange."""

    async def run(self) -> ExchangeStats:
        figures = self.figures
        n_values = [self._view.bucket(self._bucket).scheme] if self._bucket else self._storage.trees.schemes()
        shared = {n: partitions for n in n_values if (partitions := self._shared_partitions(n))}
        figures.shared = sum(map(len, shared.values()))
        try:
            for n, partitions in shared.items():
                await self._compare_and_repair(partitions, n)
        except (_ExchangeGivenUp, _PartitionGivenUp) as reason:
            figures.ended_because = str(reason)
        return figures

    def _shared_partitions(self, n: int) -> list[int]:
        """The partitions of scheme `n` that both nodes replicate, and that this exchange covers."""
        if self._storage.withholds_records():
            return []  # Anti-entropy must pause, because peers must not receive some of this node's records yet.
        return [
            partition
            for partition in self._view.stored_partitions(n, self.peer)
            if partition not in self._parts.bootstrap.held_back
            and (n, partition) not in self._skipped_partitions
            and (self._wanted_partitions is None or (n, partition) in self._wanted_partitions)
        ]

    async def _compare_and_repair(self, partitions: list[int], n: int) -> None:
        suspects = await self._compare_roots(n, partitions)
        far = not self._view.is_near(self.peer)
        transfers = any(self._needs_transfer(n, partition) for partition in suspects)
        hurries = transfers and not far and self._view.ring.partitions >= SHORT_SETTLE_PARTITIONS_MIN
        for _ in range(REMOTE_RECHECKS if far else 1):
            if suspects:
                await pause(self._ports, BOOTSTRAP_SETTLE_MS if hurries else self.settle_ms)
                suspects = await self._compare_roots(n, suspects)
        if suspects:
            # Other nodes may be repairing the same peer, so each begins at a random partition.
            first = self._ports.rng.below(len(suspects))
            suspects = suspects[first:] + suspects[:first]
        errors: list[Exception] = []
        lanes = REMOTE_WORKERS if far else BOOTSTRAP_WORKERS if transfers else 1
        await together(Wait(partial(run, self._run_worker(n, suspects, errors))) for _ in range(lanes))
        if errors:
            raise next((error for error in errors if isinstance(error, _ExchangeGivenUp)), errors[0])

    async def _run_worker(self, n: int, suspects: list[int], errors: list[Exception]) -> None:
        """Repair partitions from the queue `suspects`, which concurrent calls share. Exceptions are added to
        `errors`."""
        while suspects and not any(isinstance(error, _ExchangeGivenUp) for error in errors):
            partition = suspects.pop(0)
            self.figures.differed += 1
            self._partitions_in_repair.add(partition)
            try:
                await self._reconcile_partition(self._new_partition_progress(n, partition))
            except _PartitionGivenUp as reason:
                self.figures.failed += 1
                log.debug(
                    "the comparison of partition %d with %s did not finish: %s",
                    partition,
                    self._parts.peers.names([self.peer])[0],
                    reason,
                )
            except StorageError as error:
                errors.append(_ExchangeGivenUp(f"this node's disk: {error}"))
            except Exception as error:
                errors.append(error)
            self._partitions_in_repair.remove(partition)

    async def _compare_roots(self, n: int, partitions: list[int]) -> list[int]:
        """Compare the roots of `partitions` with the peer's. Reports the equal ones as compared, and returns those to
        repair."""
        own_roots = self._storage.trees.ready_roots(partitions, n)
        ready = list(own_roots)
        self.figures.unhashed += len(partitions) - len(ready)
        if not ready:
            return []
        roots = _pack_sums(list(own_roots.values()))
        reply = await self._ask_peer(TreeRootsReply, TreeRoots, n, ready, roots)
        self._count_bytes(len(roots) + 3 * (len(ready) + len(reply.differing) + len(reply.unhashed)))
        differing = set(reply.differing)
        unhashed = set(reply.unhashed)
        self.figures.unhashed += len(unhashed)
        self._incomplete_at_peer = set(reply.unfilled)
        self._mark_equal(
            [self._new_partition_progress(n, one) for one in ready if one not in differing and one not in unhashed]
        )
        return [partition for partition in ready if partition in differing and not self._is_left_to_peer(n, partition)]

    def _is_left_to_peer(self, n: int, partition: int) -> bool:
        """True if the peer is bootstrapping the partition, so that it will fetch the records itself."""
        return self._is_periodic and partition in self._incomplete_at_peer and not self._needs_transfer(n, partition)

    def _new_partition_progress(self, n: int, partition: int) -> PartitionProgress:
        return PartitionProgress(n, partition, partition not in self._incomplete_at_peer)

    def _mark_equal(self, found: list[PartitionProgress]) -> None:
        self.figures.compared += len(found)
        self._on_compared(self.peer, found)

    def _count_bytes(self, size_bytes: int) -> None:
        self.figures.payload_bytes += size_bytes
        self._ports.count("exchange_bytes", size_bytes)

    # --- one partition ---

    async def _reconcile_partition(self, found: PartitionProgress) -> None:
        found.is_transfer = self._needs_transfer(found.n, found.partition)
        used_leaves = self._leaf_count - self._snapshot_tree(found).leaves.count(0)
        leaves = await self._find_differing_leaves(found) if used_leaves else list(range(self._leaf_count))
        # A scan is the fastest way to fill a replica that lacks most records.
        lacks_most = len(leaves) > 2 * used_leaves and (found.is_transfer or not used_leaves)
        keys = None if lacks_most else await self._find_differing_keys(found, leaves)
        every_leaf = lacks_most and found.is_transfer
        after = b""
        limit = b""
        if self._bucket:
            after, limit = bounds_of_bucket(found.partition, self._bucket)
        keys_max = EXCHANGE_KEYS_MAX
        while leaves and keys != []:
            began_ms = await self._begin_range()
            try:
                after, used = await self._reconcile_next_range(
                    found, [] if every_leaf else leaves, keys, after, limit, keys_max
                )
            except Exception:
                self._end_range(began_ms)
                raise
            self._end_range(began_ms)
            # The peer's reply covered only `used` of the listed keys. List at most twice that many next time, because
            # keys beyond the reply's end are read in vain.
            if found.is_transfer or keys or (used and not self._view.is_near(self.peer)):
                keys_max = min(EXCHANGE_KEYS_MAX, max(LISTED_KEYS_MIN, 2 * used))
            if after == limit:
                break
        if found.left_out:
            if found.left_out == found.immovable and not self._bucket:
                self.figures.equal_except_unrepairable.append(found)
            raise _PartitionGivenUp(f"{found.left_out} of its records could not be repaired")
        self._mark_equal([found])

    async def _begin_range(self) -> float:
        """Wait until another range may be repaired, and return the time. Each can move a megabyte, and too many would
        time out in the queue of a narrow link."""
        while len(self._ranges_began_ms) >= self._ranges_max:
            await pause(self._ports, _RANGE_POLL_MS)
        self._check_still_valid()
        self._ranges_began_ms.append(self._ports.clock.monotonic_ms())
        return self._ranges_began_ms[-1]

    def _end_range(self, began_ms: float) -> None:
        self._ranges_began_ms.remove(began_ms)
        is_slow = self._ports.clock.monotonic_ms() - began_ms > SLOW_RANGE_MS
        self._ranges_max = max(2, self._ranges_max - 1) if is_slow else min(REMOTE_WORKERS, self._ranges_max + 1)

    def is_slow(self) -> bool:
        """True if the link seems to limit this exchange."""
        began_ms = self._ranges_began_ms
        return bool(began_ms) and self._ports.clock.monotonic_ms() - began_ms[0] > SLOW_RANGE_MS / 2

    def _snapshot_tree(self, found: PartitionProgress) -> HashTree:
        if not self._storage.trees.ready(found.partition, found.n):
            raise _PartitionGivenUp("this node is rebuilding its hash tree")
        return self._storage.trees.tree(found.partition, found.n)

    async def _find_differing_leaves(self, found: PartitionProgress) -> list[int]:
        """Descend the Merkle tree level by level, and return the leaves whose hashes differ from the peer's."""
        above = 1
        nodes = [0]
        for width in level_widths(self._leaf_count):
            asked = child_indexes(nodes, above, width)
            sums = _pack_sums(self._snapshot_tree(found).sums(width, asked))
            reply = await self._ask_peer(TreeSumsReply, TreeSums, found.n, found.partition, width, asked, sums)
            self._count_bytes(len(sums) + 3 * (len(asked) + len(reply.differing)))
            differing = set(reply.differing)
            above = width
            nodes = [number for number in asked if number in differing]
        return nodes

    async def _find_differing_keys(self, found: PartitionProgress, leaves: list[int]) -> list[bytes] | None:
        """All keys that differ in `leaves`, in order, or None if only a scan can find them."""
        keys: list[bytes] = []
        for first in range(0, len(leaves), EXCHANGE_LEAVES_MAX):
            unexplained = leaves[first : first + EXCHANGE_LEAVES_MAX]
            for depth in SEARCH_DEPTHS:
                if unexplained:
                    unexplained = await self._find_recent_differences(found, unexplained, depth, keys)
            if unexplained:
                return None
        return sorted(keys)

    async def _find_recent_differences(
        self, found: PartitionProgress, leaves: list[int], depth: int, keys: list[bytes]
    ) -> list[int]:
        """Look for the differences in `leaves` among the recently changed keys.

        If those keys explain a leaf's whole difference, the differing ones are added to `keys`. Returns the leaves that
        remain unexplained.
        """
        changes = RecentChanges(self._parts, found.n, found.partition, leaves)
        latest = await changes.latest_keys(depth)
        reply = await self._ask_peer(RecentKeysReply, RecentKeys, found.n, found.partition, leaves, depth, latest)
        theirs = dict(reply.entries)
        self._count_bytes(sum(map(len, [*latest, *theirs])) + _ENCODED_DIGEST_BYTES * (len(theirs) + len(leaves)))
        mine, remainders = await changes.split_leaves(list(theirs)) or ({}, [])
        self._check_still_valid()
        explained = {
            leaf for leaf, own, peers in zip(leaves, remainders, reply.remainders, strict=False) if own == peers
        }
        keys += [key for key in mine if mine[key] != theirs[key] and leaf_of(key, self._leaf_count) in explained]
        return [leaf for leaf in leaves if leaf not in explained]

    async def _reconcile_next_range(
        self,
        found: PartitionProgress,
        leaves: list[int],
        keys: list[bytes] | None,
        after: bytes,
        limit: bytes,
        keys_max: int,
    ) -> tuple[bytes, int]:
        """Repair the next range of keys, which starts after the key `after`.

        Returns the end of the range, and the number of local keys in it.
        """
        entries: list[Entry] = []

        def see(records: Records) -> bytes:
            entries.extend([(key, stored[0]) for key, stored in records[: keys_max - len(entries)]])
            return entries[-1][0] if len(entries) == keys_max else b""

        block_records = BLOCK_RECORDS_MAX if leaves else keys_max
        scan = LeafScan(self._parts, found.n, found.partition, leaves, found.is_transfer, block_records)
        if keys is not None:
            keys = [key for key in keys if after < key and (not limit or key <= limit)]
            if len(keys) > keys_max:
                keys = keys[:keys_max]
                limit = keys[keys_max - 1]
        upto = await scan.visit_records(after, limit, see, keys)
        request = partial(ChosenKeys, keys=keys) if keys is not None else FillKeys if found.is_transfer else LeafKeys
        version = self._view.version
        reply = await self._ask_peer(LeafKeysReply, request, found.n, found.partition, leaves, after, upto, entries)
        inside = reply.covered.startswith(found.partition.to_bytes(2, "big"))
        if reply.covered and (not inside or reply.covered <= after or (upto and reply.covered > upto)):
            raise _ExchangeGivenUp("the peer's reply covers keys outside the requested range")
        self._count_bytes(sum(len(key) + _ENCODED_DIGEST_BYTES for key, _ in entries) + 2 * len(leaves))
        size_bytes = sum(map(len, chain.from_iterable(reply.records)))
        self._count_bytes(size_bytes + sum(map(len, reply.wanted)))
        if found.is_transfer:
            self._load.transfers.count_bytes(size_bytes)
        came_ms = self._ports.clock.monotonic_ms()
        for first in range(0, len(reply.records), _MERGED_RECORDS_MAX):
            await self._merge_peer_records(found, reply.records[first : first + _MERGED_RECORDS_MAX], version, came_ms)
        if reply.wanted:
            await self._send_wanted_records(found, reply.wanted, dict(entries), dict(reply.records))
        return reply.covered or upto, sum(not reply.covered or key <= reply.covered for key, _ in entries)

    async def _merge_peer_records(
        self, found: PartitionProgress, records: list[tuple[bytes, bytes]], version: int, came_ms: float
    ) -> None:
        """Merge the records that were requested under the ring `version`, and wait until they are durable."""

        async def step() -> None:
            if found.is_transfer:
                await self._load.transfers.step()
            else:
                await admission(self._ports, self._load.background, -(-len(block) // EXCHANGE_RECORDS_PER_OPERATION))
            if self._ports.clock.monotonic_ms() - came_ms > EXCHANGE_RECORDS_HELD_MAX_MS:
                raise _PartitionGivenUp("timed out while storing the peer's records")
            self._check_still_valid()
            is_same_ring = version == self._view.version
            if not is_same_ring and not all(self._view.is_unchanged_since(version, key) for key, _ in block):
                raise _PartitionGivenUp("a bucket has changed")

        start, end = range_of_partition(found.partition)
        block = [record for record in records if start <= record[0] < end]
        if len(block) < len(records):
            log.error("a peer sent records from outside partition %d, which was being compared", found.partition)
        for key, body in block if may_have_pages(self._storage, block) else ():
            # A large value's pages are stored outside its record, so fetch them first. If that fails, the merge below
            # fails too.
            if self._storage.values.may_have_pages(body):
                await self._storage.values.fetch_pages(self.peer, key, body)
        merge = BlockMerge(self._view, self._storage, block, self._ports.engine if found.is_transfer else None)
        if block:
            await merge.run(step)
        if merge.stored < len(block):
            self._ports.count("records_not_repaired", len(block) - merge.stored)
        found.received += merge.stored
        found.left_out += len(records) - merge.stored
        found.immovable += merge.unreadable
        self.figures.received += merge.stored
        self._ports.count("records_received_in_repair", merge.stored)

    async def _send_wanted_records(
        self, found: PartitionProgress, wanted: list[bytes], listed: dict[bytes, int], received: dict[bytes, bytes]
    ) -> None:
        """Send the `wanted` records to the peer as ordinary writes. Keys that this node never `listed` are ignored."""
        keys = [key for key in wanted if key in listed]
        while keys:
            count = min(len(keys), EXCHANGE_WRITES_IN_FLIGHT_MAX)
            await admission(self._ports, self._load.background, -(-count // EXCHANGE_RECORDS_PER_OPERATION))
            await self._storage.cold_reads.records(keys[:count])
            self._check_still_valid()
            batch: list[Wait[Any]] = []
            size_bytes = 0
            # Flush first, so that the peer never gets a write that a crash of this node could undo.
            self._storage.commits.flush()
            while count and size_bytes < min(EXCHANGE_BYTES_MAX, self._parts.bulk.block_bytes(self.peer)):
                key = keys.pop(0)
                count = count - 1
                if body := self._body_to_send(found, key, received):
                    batch.append(self._send_request(Write, key, body, self._view.bucket_of(key).flags))
                    size_bytes += len(key) + len(body)
            statuses = [one.status for one in await together(batch) if isinstance(one, WriteReply)]
            accepted = statuses.count(Status.OK)
            overtaken = statuses.count(Status.STALE_RING)  # A new ring holds up only the records in flight.
            found.left_out += overtaken
            found.sent += accepted
            self.figures.sent += accepted
            self._ports.count("records_sent_in_repair", accepted)
            self._count_bytes(size_bytes)
            if accepted + overtaken < len(batch):
                raise _PartitionGivenUp("the peer did not accept the records that it had requested")

    def _body_to_send(self, found: PartitionProgress, key: bytes, received: dict[bytes, bytes]) -> bytes:
        """The encoded record of `key`, or b"" if it cannot be sent or the peer already has it. Raises
        `StorageError`."""
        try:
            stored = self._storage.records.read_written(key)
        except DamagedRecord:
            found.left_out += 1
            return b""
        if stored is None or stored[2] == received.get(key):
            return b""
        if len(stored[2]) > EXCHANGE_RECORD_BYTES_MAX:
            found.left_out += 1
            found.immovable += 1
            self._ports.count("records_too_large_to_send")
            log.error(
                "a record of %d bytes is too large to send, so it cannot be repaired (key %r)", len(stored[2]), key
            )
            return b""
        try:
            decode_record(stored[2])
        except msgspec.DecodeError as error:
            # Skip the undecodable record, because the peer would close the connection on receiving it.
            found.left_out += 1
            found.immovable += 1
            self._ports.count("records_not_repaired")
            log.error("cannot read a local record, so it is not sent for repair (key %r): %s", key, error)
            return b""
        return stored[2]

    # --- requests ---

    def _check_still_valid(self) -> None:
        """Raise `_ExchangeGivenUp` or `_PartitionGivenUp` if this node can no longer continue."""
        if self._ports.tasks.stopped:
            raise _ExchangeGivenUp("this node is stopping")
        if self._parts.read_only_mode.reason:
            raise _ExchangeGivenUp("this node is in read-only mode")
        if self.is_redundant():
            raise _ExchangeGivenUp("the records are already being sent")
        if self._is_outdated():
            raise _ExchangeGivenUp("the ring has changed")
        if any(partition in self._parts.bootstrap.held_back for partition in self._partitions_in_repair):
            raise _PartitionGivenUp("this node's store turned out to be restored from an older copy")

    def _is_outdated(self) -> bool:
        if self._wanted_partitions is not None:
            return not self._view.is_placed_as_in(self.ring_version)
        if self._bucket:
            return not self._view.is_unchanged_since(self.ring_version, storage_key(0, self._bucket, b""))
        return not self._view.has_members_as_in(self.ring_version)

    def _send_request(self, kind: Callable[..., PeerRequest], *fields: object) -> Wait[Any]:
        """Send the peer a request of this `kind`, and wait for its reply, or None if none comes in time."""
        version = self._view.version
        timeout_ms = EXCHANGE_TIMEOUT_MS

        def request(number: int) -> PeerRequest:
            return kind(number, timeout_ms, version, *fields)

        if kind is TreeRoots:  # Roots that have waited in a queue would differ.
            return answer(self._parts.peers, self.peer, request, timeout_ms)
        return self._parts.bulk.ask(self.peer, request, Lane.REPAIR, timeout_ms)

    async def _ask_peer[Reply: (TreeRootsReply, TreeSumsReply, LeafKeysReply, RecentKeysReply)](
        self, expected: type[Reply], kind: Callable[..., PeerRequest], *fields: object
    ) -> Reply:
        """The peer's successful reply to a request. Raises `_PartitionGivenUp`, `_ExchangeGivenUp`."""
        self._check_still_valid()
        reply = await self._send_request(kind, *fields)
        for _ in range(_STALE_RETRIES_MAX):
            if not isinstance(reply, expected) or reply.status != Status.STALE_RING or self._is_outdated():
                break
            await pause(self._ports, _STALE_PAUSE_MS)
            self._check_still_valid()
            reply = await self._send_request(kind, *fields)
        self._check_still_valid()
        if not isinstance(reply, expected):
            connected = self._ports.transport.connected(self.peer)
            raise _ExchangeGivenUp("the peer did not answer in time" if connected else "the connection was lost")
        if reply.status == Status.OK:
            return reply
        if reply.status in (Status.NOT_READY, Status.NOT_REPLICA, Status.OVERLOADED):
            raise _PartitionGivenUp(f"the peer replied with the status {Status(reply.status).name}")
        if reply.status in (Status.STALE_RING, Status.FENCED):
            raise _ExchangeGivenUp(f"the peer replied with the status {Status(reply.status).name}")
        raise _ExchangeGivenUp(f"the peer replied with the unknown status {reply.status}")


def _pack_sums(sums: Sequence[int]) -> bytes:
    return struct.pack(f">{len(sums)}Q", *sums)
