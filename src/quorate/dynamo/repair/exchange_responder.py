"""Answers the requests of an anti-entropy exchange: compares a peer's Merkle hashes and key lists with this node's.

It keeps no state between messages, so a peer that dies or asks twice leaves nothing behind. A request makes it scan at
most one partition. A reply exceeds its limit in bytes (usually `EXCHANGE_BYTES_MAX`) by at most one record.
"""

import logging
import struct
from collections.abc import Callable, Coroutine
from itertools import chain
from typing import Any

from quorate.base.errors import PeerError, StorageError
from quorate.base.limits import (
    BLOCK_BYTES_MAX,
    BULK_RECORDS_MAX,
    EXCHANGE_ANSWERS_MAX,
    EXCHANGE_BYTES_MAX,
    EXCHANGE_KEYS_MAX,
    EXCHANGE_RECORD_BYTES_MAX,
    EXCHANGE_RECORDS_MAX,
    EXCHANGE_RECORDS_PER_OPERATION,
)
from quorate.dynamo.bulk import Lane
from quorate.dynamo.parts import Parts
from quorate.dynamo.repair.blocks import may_have_pages
from quorate.dynamo.repair.leaf_scan import LeafScan, Records
from quorate.dynamo.repair.messages import (
    ChosenKeys,
    FillKeys,
    KeyList,
    LeafKeys,
    LeafKeysReply,
    RecentKeys,
    RecentKeysReply,
    TreeRoots,
    TreeRootsReply,
    TreeSums,
    TreeSumsReply,
)
from quorate.dynamo.repair.recent_changes import RecentChanges
from quorate.dynamo.repair.reconcile import KeyListComparison, check_listing
from quorate.dynamo.store.merkle import level_widths
from quorate.net.messages import PeerReply, Status
from quorate.net.waits import admission, run

log = logging.getLogger(__name__)

_ExchangeRequest = TreeRoots | TreeSums | KeyList | RecentKeys


class ExchangeResponder:
    """Handles the anti-entropy requests that peers send to this node."""

    def __init__(
        self, parts: Parts, delivers_to: Callable[[int], bool], is_incomplete: Callable[[int, int], bool]
    ) -> None:
        """`delivers_to(peer)` is true while hints are being sent to `peer`. Comparisons with that peer are postponed.

        `is_incomplete(n, partition)` is true while this node is bootstrapping the partition. `n` selects the buckets by
        their replica placement (`dynamo.ring.schemes`).
        """
        self._parts = parts
        self._ports = parts.ports
        self._view = parts.view
        self._storage = parts.storage
        self._is_delivering_hints_to = delivers_to
        self._is_incomplete = is_incomplete
        self._answers_in_progress = 0
        dispatch = parts.peers.dispatch
        dispatch.register({TreeRoots: self.on_tree_roots, TreeSums: self.on_tree_sums, RecentKeys: self.on_recent_keys})
        dispatch.register(dict.fromkeys((LeafKeys, FillKeys, ChosenKeys), self.on_leaf_keys))
        dispatch.register(
            dict.fromkeys((TreeRootsReply, TreeSumsReply, LeafKeysReply, RecentKeysReply), dispatch.on_reply)
        )

    def on_tree_roots(self, member: int, message: TreeRoots, age_ms: float) -> None:
        if self._drop_or_postpone(member, message, age_ms):
            return
        partitions = message.partitions
        roots = message.roots
        if len(roots) != 8 * len(partitions):
            raise PeerError("a peer sent a different number of hash tree roots than partitions")
        _check_ascending_below(partitions, self._view.ring.partitions)
        status = self._exchange_status(message)
        # Hints for another region can take hours, and a plan, such as the creation of a table, cannot wait for that.
        is_urgent = self._view.ring.transition is not None and not self._view.is_near(member)
        busy = self._is_delivering_hints_to(member) and not is_urgent
        differing: list[int] = []
        unhashed: list[int] = []
        unfilled: list[int] = []
        if status == Status.OK:
            n = message.n
            held_back = self._parts.bootstrap.held_back
            own_roots = self._storage.trees.ready_roots(self._view.stored_partitions(n), n)
            for partition, root in zip(partitions, _unpack_sums(roots), strict=True):
                if busy or partition not in own_roots or partition in held_back:
                    unhashed.append(partition)
                elif own_roots[partition] != root:
                    differing.append(partition)
            unfilled = [partition for partition in partitions if self._is_incomplete(message.n, partition)]
        self._ports.transport.send(member, TreeRootsReply(message.id, status, differing, unhashed, unfilled))

    def on_tree_sums(self, member: int, message: TreeSums, age_ms: float) -> None:
        if self._drop_or_postpone(member, message, age_ms):
            return
        nodes = message.nodes
        sums = message.sums
        if message.width not in level_widths(self._storage.trees.leaf_count) or len(sums) != 8 * len(nodes):
            raise PeerError("a peer sent an invalid hash tree level, or the wrong number of hashes for it")
        _check_ascending_below(nodes, message.width)
        status = self._exchange_status(message)
        if status == Status.OK:
            status = self._partition_status(message.n, message.partition)
        differing: list[int] = []
        if status == Status.OK:
            mine = self._storage.trees.tree(message.partition, message.n).sums(message.width, nodes)
            differing = [node for node, own, other in zip(nodes, mine, _unpack_sums(sums), strict=True) if own != other]
        self._ports.transport.send(member, TreeSumsReply(message.id, status, differing))

    def on_leaf_keys(self, member: int, message: KeyList, age_ms: float) -> None:
        if self._drop_or_postpone(member, message, age_ms):
            return
        _check_ascending_below(message.leaves, self._storage.trees.leaf_count)
        check_listing(message.entries, message.after, message.upto)
        if len(message.entries) > EXCHANGE_KEYS_MAX:
            raise PeerError(
                f"a peer listed {len(message.entries)} keys in one message; the limit is {EXCHANGE_KEYS_MAX}"
            )
        if (status := self._status_for_reading_records(message)) == Status.OK:
            self._reply_when_done(member, self._compare_key_list(member, message))
        else:
            self._ports.transport.send(member, LeafKeysReply(message.id, status, [], [], b""))

    def on_recent_keys(self, member: int, message: RecentKeys, age_ms: float) -> None:
        if self._drop_or_postpone(member, message, age_ms):
            return
        _check_ascending_below(message.leaves, self._storage.trees.leaf_count)
        if (status := self._status_for_reading_records(message)) == Status.OK:
            self._reply_when_done(member, self._list_recent_keys(message))
        else:
            self._ports.transport.send(member, RecentKeysReply(message.id, status, [], []))

    def _status_for_reading_records(self, message: KeyList | RecentKeys) -> Status:
        """Return OK if this node can read its records for `message`, and otherwise the status that refuses it."""
        status = self._exchange_status(message)
        if status == Status.OK and not self._is_replica(message.n, message.partition):
            status = Status.NOT_REPLICA
        if status == Status.OK and message.partition in self._parts.bootstrap.held_back:
            status = Status.NOT_READY
        if status == Status.OK and self._answers_in_progress >= EXCHANGE_ANSWERS_MAX:
            status = Status.OVERLOADED
        return status

    def _reply_when_done(self, member: int, work: Coroutine[Any, Any, PeerReply]) -> None:
        self._answers_in_progress += 1

        def done(reply: PeerReply) -> None:
            self._answers_in_progress -= 1
            self._parts.bulk.reply(member, reply, Lane.REPAIR)

        run(work, done)

    async def _list_recent_keys(self, message: RecentKeys) -> RecentKeysReply:
        changes = RecentChanges(self._parts, message.n, message.partition, message.leaves)
        try:
            split = await changes.split_leaves(message.keys + await changes.latest_keys(message.depth))
        except StorageError:
            return RecentKeysReply(message.id, Status.FENCED, [], [])
        digests, remainders = split or ({}, [])
        return RecentKeysReply(message.id, Status.OK, list(digests.items()), remainders)

    async def _compare_key_list(self, member: int, message: KeyList) -> LeafKeysReply:
        """Compare this node's records in the range with the peer's list, until the reply is full."""
        comparison = KeyListComparison(message.entries)
        records: list[tuple[bytes, bytes]] = []
        size_bytes = 0
        is_transfer = isinstance(message, FillKeys)
        bytes_max = BLOCK_BYTES_MAX if is_transfer else min(EXCHANGE_BYTES_MAX, self._parts.bulk.block_bytes(member))
        count_max = BULK_RECORDS_MAX if is_transfer else EXCHANGE_RECORDS_MAX

        def see(found: Records) -> bytes:
            nonlocal size_bytes
            lacking = comparison.lacking(found)
            total_bytes = size_bytes + sum(map(len, chain.from_iterable(lacking)))
            fits = total_bytes <= bytes_max and len(records) + len(lacking) <= count_max
            if is_transfer and fits and not may_have_pages(self._storage, lacking):
                records.extend(lacking)
                size_bytes = total_bytes
                # Another whole slice would not fit, so most of it would be read in vain.
                return found[-1][0] if 2 * size_bytes > bytes_max or 2 * len(records) > count_max else b""
            for key, body in lacking:
                if len(body) > EXCHANGE_RECORD_BYTES_MAX:
                    self._ports.count("records_too_large_to_send")
                    log.error(
                        "a record of %d bytes is too large to send, so it cannot be repaired (key %r)", len(body), key
                    )
                    continue
                records.append((key, body))
                size_bytes += len(key) + len(body)
                # The peer must fetch each large collection's contents separately, and has limited time for that.
                ends_early = len(records) >= EXCHANGE_RECORDS_MAX and self._storage.values.may_have_pages(body)
                if ends_early or size_bytes >= bytes_max or len(records) >= count_max:
                    return key
            return b""

        scan = LeafScan(self._parts, message.n, message.partition, message.leaves, is_transfer, count_max)
        keys = message.keys if isinstance(message, ChosenKeys) else None
        try:
            covered = await scan.visit_records(message.after, message.upto, see, keys)
        except StorageError:
            return LeafKeysReply(message.id, Status.FENCED, [], [], b"")
        if is_transfer:
            self._parts.load.transfers.count_bytes(size_bytes)
        else:
            operations = -(-len(records) // EXCHANGE_RECORDS_PER_OPERATION)
            await admission(self._ports, self._parts.load.background, operations)
        is_same_ring = message.ring_version == self._view.version
        if not is_same_ring and not all(self._view.is_unchanged_since(message.ring_version, key) for key, _ in records):
            return LeafKeysReply(message.id, Status.NOT_READY, [], [], b"")
        if covered == message.upto:
            covered = b""
        return LeafKeysReply(message.id, Status.OK, records, comparison.wanted_keys(covered), covered)

    def _drop_or_postpone(self, member: int, message: _ExchangeRequest, age_ms: float) -> bool:
        """True if the request has expired, or will be delivered again once this node has the peer's newer ring."""
        if message.remaining_ms <= age_ms:
            self._ports.count("expired_requests_dropped")
            return True
        return message.ring_version != self._view.version and self._parts.rings.admits(member, message, age_ms) is None

    def _exchange_status(self, message: _ExchangeRequest) -> Status:
        """Return the status with which this node refuses the exchange, or OK if it takes part."""
        if not self._view.is_placed_as_in(message.ring_version):
            return Status.STALE_RING
        return Status.FENCED if self._parts.read_only_mode.broken or self._storage.withholds_records() else Status.OK

    def _is_replica(self, n: int, partition: int) -> bool:
        placements = self._view.placements_of(n)
        return 0 <= partition < len(placements) and placements[partition].stores

    def _partition_status(self, n: int, partition: int) -> Status:
        if not self._is_replica(n, partition):
            return Status.NOT_REPLICA
        ready = self._storage.trees.ready(partition, n) and partition not in self._parts.bootstrap.held_back
        return Status.OK if ready else Status.NOT_READY


def _unpack_sums(sums: bytes) -> tuple[int, ...]:
    return struct.unpack(f">{len(sums) // 8}Q", sums)


def _check_ascending_below(numbers: list[int], count: int) -> None:
    """Raise `PeerError` unless `numbers` ascend and are below `count`. This also bounds how many there are."""
    last = -1
    for number in numbers:
        if not last < number < count:
            raise PeerError("a peer named a hash tree node that does not exist, or named one twice")
        last = number
