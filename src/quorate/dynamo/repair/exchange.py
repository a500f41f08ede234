"""One exchange: this node and one peer compare what they share, and each gets what it lacks (SOSP 2007, §4.7).

1. All roots of the partitions that both replicate, in one message. Under load some differ for writes on their way, so
   those that differ are compared once more after `SETTLE_MS`, and only what differs still is looked into.
2. Per partition: sums level by level, of the children of differing nodes only, down to the leaves.
3. Range by range: this node lists the keys and digests that it holds in the differing leaves; the peer answers with the
   records that this node lacks or holds otherwise, and with the keys that it wants itself.

Records move whole and are merged as any replicated write is: an exchange mints no versions, so it brings back nothing
that was overwritten. Limits on what clients may store do not apply.

A partition that is being filled takes the same steps as a *transfer*: the answers are larger
blocks, and both sides work at the pace of `base.admission.transfers`.

Invariants: one question is on the way for each lane, and at most
`EXCHANGE_WRITES_IN_FLIGHT_MAX` writes; nothing assumes that a partition fits in memory or into one turn of the loop;
whatever goes wrong ends the partition or the exchange, is counted, and is tried again in a later exchange. One bad
record holds up no other, and neither does a bug that one partition brings out: the error is raised when
the others were compared.
Rejected: sending whole leaves (a leaf of large values moves megabytes for one of them).
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Collection, Sequence
from functools import partial
from itertools import chain
from typing import Any, Final, TypeVar

import msgspec

from quorate.base.errors import DamagedRecord, StorageError
from quorate.base.keyspace import split_storage_key
from quorate.base.limits import (
    EXCHANGE_BYTES_MAX,
    EXCHANGE_KEYS_MAX,
    EXCHANGE_RECORD_BYTES_MAX,
    EXCHANGE_RECORDS_HELD_MAX_MS,
    EXCHANGE_RECORDS_PER_OPERATION,
    EXCHANGE_WRITES_IN_FLIGHT_MAX,
)
from quorate.base.node_ports import Ports
from quorate.base.read_only import ReadOnlyMode
from quorate.dynamo.gossip.answers import answer
from quorate.dynamo.gossip.peers import Peers
from quorate.dynamo.quorum.load import Load
from quorate.dynamo.quorum.messages import Write, WriteReply
from quorate.dynamo.repair.blocks import BlockMerge
from quorate.dynamo.repair.bootstrap import Bootstrap
from quorate.dynamo.repair.leaf_scan import LeafScan
from quorate.dynamo.repair.merkle import HashTree, children, widths
from quorate.dynamo.repair.messages import (
    FillKeys,
    LeafKeys,
    LeafKeysReply,
    TreeRoots,
    TreeRootsReply,
    TreeSums,
    TreeSumsReply,
)
from quorate.dynamo.repair.reconcile import Entry, bounds_of_bucket
from quorate.dynamo.ring.view import ClusterView
from quorate.dynamo.versions.record import decode_record
from quorate.net.messages import PeerMessage, Status
from quorate.net.waits import Wait, admission, pause, run, together
from quorate.node.pages.layout import may_be_paged
from quorate.node.storage import NodeStorage

log = logging.getLogger(__name__)

SETTLE_MS: Final = 1_000.0
"""Longer than a write is usually on its way."""
FILL_SETTLE_MS: Final = 20.0
"""The same within a region during a transfer, which would otherwise wait a second for each of its sources."""
FILL_SETTLE_PARTITIONS_MIN: Final = 256
"""In a ring with fewer, each partition is so large that the wait costs less than looking into one in vain."""
FAR_LANES: Final = 32
"""Partitions of a peer in another region that are looked into at a time: each question takes a long round trip."""
FILL_LANES: Final = 4
"""Partitions that are filled at a time, so that one side reads while the other writes."""
LISTED_KEYS_MIN: Final = 16
FAR_LOOKS: Final = 4
"""Looks at the roots, after the first, where writes are on their way for longer: to another region."""
EXCHANGE_TIMEOUT_MS: Final = 10_000
"""For one answer: the peer may have to wait for admission."""

_NUMBER_BYTES: Final = 9
"""What a digest or a sum takes on the wire."""

Reply = TypeVar("Reply", TreeRootsReply, TreeSumsReply, LeafKeysReply)


class ExchangeFigures:
    """What came of an exchange, or so far."""

    __slots__ = (
        "compared",
        "differed",
        "ended_because",
        "failed",
        "gone_through",
        "payload_bytes",
        "received",
        "sent",
        "shared",
        "unhashed",
    )

    def __init__(self) -> None:
        self.shared = 0
        """Partitions to compare, those of each n by themselves."""
        self.compared = 0
        """Found equal, or made so."""
        self.differed = 0
        """Looked into: their roots differed for longer than a write is on its way."""
        self.unhashed = 0
        """Not compared because a tree is being rebuilt on either side."""
        self.failed = 0
        """Given up half-way."""
        self.gone_through: list[PartitionFigures] = []
        """Those that did not become equal, but for records that no exchange can move ever."""
        self.received = 0
        """Records that this node took from the peer."""
        self.sent = 0
        """Records that the peer took from this node."""
        self.payload_bytes = 0
        """Sums, keys, digests and records in both directions."""
        self.ended_because = ""
        """Why the exchange was given up as a whole; empty if it was not."""

    @property
    def complete(self) -> bool:
        return not self.ended_because and self.compared == self.shared


class PartitionFigures:
    """One partition of one n in an exchange."""

    __slots__ = ("fills", "immovable", "left_out", "n", "partition", "received", "sent", "whole")

    def __init__(self, n: int, partition: int, whole: bool) -> None:
        self.n = n
        self.partition = partition
        self.whole = whole
        """Is the peer's copy whole? If not, it is being filled itself."""
        self.fills = False
        """Is this a transfer?"""
        self.received = 0
        self.sent = 0
        self.left_out = 0
        """Records that could not be moved, whatever the reason."""
        self.immovable = 0
        """Those among them that cannot be moved a second time either."""


class _PartitionGivenUp(Exception):
    """This partition cannot be compared now; the others may."""


class _ExchangeGivenUp(Exception):
    """The peer, or this node, takes no part any more."""


class Exchange:
    """One pass over what this node shares with `peer`; of `bucket` only, unless that is empty."""

    def __init__(
        self,
        ports: Ports,
        read_only_mode: ReadOnlyMode,
        view: ClusterView,
        peers: Peers,
        load: Load,
        storage: NodeStorage,
        bootstrap: Bootstrap,
        peer: int,
        on_compared: Callable[[int, PartitionFigures], None],
        bucket: bytes = b"",
        wanted: Collection[tuple[int, int]] | None = None,
        planned: Callable[[int, int], bool] = lambda n, partition: False,
        periodic: bool = False,
    ) -> None:
        """`on_compared(peer, figures)` is called for each partition that was found equal or made so. `wanted`: compare
        nothing but these (scheme, partition). `planned(scheme, partition)`: a plan waits until it is filled.
        `periodic`: leave out what the peer is being filled with. It fetches that itself, as a transfer."""
        self._ports = ports
        self._read_only_mode = read_only_mode
        self._view = view
        self._load = load
        self._peers = peers
        self._storage = storage
        self._bootstrap = bootstrap
        self._peer = peer
        self._bucket = bucket
        self._wanted = wanted
        self._planned = planned
        self._periodic = periodic
        self._on_compared = on_compared
        self.ring_version = view.version
        self._leaf_count = storage.trees.leaf_count
        self._unfilled: dict[int, None] = {}
        """Partitions, of those that were compared last, whose copy is being filled at the peer."""
        self.figures = ExchangeFigures()
        self._partitions: dict[int, bool] = {}
        """Those that are looked into: one, or several at a time over a long line."""
        self.stopped = False
        """Set it to make the exchange end before its next step."""

    async def run(self) -> ExchangeFigures:
        figures = self.figures
        n_values = [self._view.bucket(self._bucket).scheme] if self._bucket else self._storage.trees.schemes()
        shared = [(n, partition) for n in n_values for partition in self._shared(n)]
        figures.shared = len(shared)
        try:
            for n in n_values:
                await self._compare([partition for other, partition in shared if other == n], n)
        except (_ExchangeGivenUp, _PartitionGivenUp) as reason:
            figures.ended_because = str(reason)
        return figures

    def _shared(self, n: int) -> list[int]:
        """Partitions whose buckets with this `n` both nodes hold."""
        if self._storage.withheld.may_hold_any():
            return []  # Buckets share their trees. The sweep hands over the others when this node has left.
        return [
            partition
            for partition, placement in enumerate(self._view.placements_of(n))
            if placement.stores
            and self._peer in placement.partners
            and partition not in self._bootstrap.held_back
            and (self._wanted is None or (n, partition) in self._wanted)
        ]

    async def _compare(self, partitions: list[int], n: int) -> None:
        suspects = await self._differing(n, partitions)
        far = not self._view.is_near(self._peer)
        fills = any(self._fills(n, partition) for partition in suspects)
        hurries = fills and not far and self._view.ring.partitions >= FILL_SETTLE_PARTITIONS_MIN
        for _ in range(FAR_LOOKS if far else 1):
            if suspects:
                await pause(self._ports, FILL_SETTLE_MS if hurries else SETTLE_MS)
                suspects = await self._differing(n, suspects)
        if suspects:
            # Others may be filling the same node: each begins somewhere else.
            first = self._ports.rng.below(len(suspects))
            suspects = suspects[first:] + suspects[:first]
        errors: list[Exception] = []
        lanes = [self._lane(n, suspects, errors) for _ in range(FAR_LANES if far else FILL_LANES if fills else 1)]
        await together(Wait(partial(run, lane)) for lane in lanes)
        if errors:
            raise next((error for error in errors if isinstance(error, _ExchangeGivenUp)), errors[0])

    def _fills(self, n: int, partition: int) -> bool:
        return partition in self._bootstrap.partitions or self._planned(n, partition)

    def _is_nearly_empty(self, n: int, partition: int) -> bool:
        """True if it is being filled, and has so few records that listing them all is the cheapest comparison."""
        trees = self._storage.trees
        if not (self._fills(n, partition) and trees.ready(partition, n)):
            return False
        return 2 * trees.tree(partition, n).leaves.count(0) > self._leaf_count

    async def _lane(self, n: int, suspects: list[int], errors: list[Exception]) -> None:
        """Look into one of `suspects` after the other, until there are none left, or the exchange cannot go on."""
        while suspects and not any(isinstance(error, _ExchangeGivenUp) for error in errors):
            partition = suspects.pop(0)
            self.figures.differed += 1
            self._partitions[partition] = True
            try:
                await self._look_into(self._figures_of(n, partition))
            except _PartitionGivenUp as reason:
                self.figures.failed += 1
                log.debug("partition %d was not compared with #%d to its end: %s", partition, self._peer, reason)
            except Exception as error:
                errors.append(error)
            del self._partitions[partition]

    async def _differing(self, n: int, partitions: list[int]) -> list[int]:
        """Those whose roots differ; what is equal is noted, what is not ready counted."""
        trees = self._storage.trees
        ready = [partition for partition in partitions if trees.ready(partition, n)]
        self.figures.unhashed += len(partitions) - len(ready)
        if not ready:
            return []
        roots = _packed([trees.root(partition, n) for partition in ready])
        reply = await self._ask(
            lambda number: TreeRoots(number, EXCHANGE_TIMEOUT_MS, self.ring_version, n, ready, roots), TreeRootsReply
        )
        self.figures.payload_bytes += len(roots) + 3 * (len(ready) + len(reply.differing) + len(reply.unhashed))
        differing, unhashed = dict.fromkeys(reply.differing), dict.fromkeys(reply.unhashed)
        self.figures.unhashed += len(unhashed)
        self._unfilled = dict.fromkeys(reply.unfilled)
        for partition in ready:
            if partition not in differing and partition not in unhashed:
                self._equal(self._figures_of(n, partition))
        return [partition for partition in ready if partition in differing and not self._peer_fetches(n, partition)]

    def _peer_fetches(self, n: int, partition: int) -> bool:
        return self._periodic and partition in self._unfilled and not self._fills(n, partition)

    def _figures_of(self, n: int, partition: int) -> PartitionFigures:
        return PartitionFigures(n, partition, partition not in self._unfilled)

    def _equal(self, found: PartitionFigures) -> None:
        self.figures.compared += 1
        self._on_compared(self._peer, found)

    # --- one partition ---

    async def _look_into(self, found: PartitionFigures) -> None:
        found.fills = self._fills(found.n, found.partition)
        leaves: list[int] = []
        every_leaf = self._is_nearly_empty(found.n, found.partition)
        if not every_leaf:
            is_empty = self._tree(found).root == 0
            leaves = list(range(self._leaf_count)) if is_empty else await self._differing_leaves(found)
        after, limit = b"", b""
        if self._bucket:
            after, limit = bounds_of_bucket(found.partition, self._view.bucket_epochs.live(self._bucket))
        keys_max = EXCHANGE_KEYS_MAX
        while leaves or every_leaf:
            after, used = await self._reconcile(found, leaves, after, limit, keys_max)
            if found.fills:  # Keys beyond the end of the answer were listed in vain.
                keys_max = min(EXCHANGE_KEYS_MAX, max(LISTED_KEYS_MIN, 2 * used))
            if after == limit:
                break
        if found.left_out:
            if found.left_out == found.immovable and not self._bucket:
                self.figures.gone_through.append(found)
            raise _PartitionGivenUp(f"{found.left_out} of its records could not be repaired")
        self._equal(found)

    def _tree(self, found: PartitionFigures) -> HashTree:
        if not self._storage.trees.ready(found.partition, found.n):
            raise _PartitionGivenUp("its tree is being rebuilt here")
        return self._storage.trees.tree(found.partition, found.n)

    async def _differing_leaves(self, found: PartitionFigures) -> list[int]:
        above, nodes = 1, [0]
        for width in widths(self._leaf_count):
            asked = children(nodes, above, width)
            sums = _packed(self._tree(found).sums(width, asked))
            reply = await self._ask(_sums_question(self.ring_version, found, width, asked, sums), TreeSumsReply)
            self.figures.payload_bytes += len(sums) + 3 * (len(asked) + len(reply.differing))
            differing = dict.fromkeys(reply.differing)
            above, nodes = width, [number for number in asked if number in differing]
        return nodes

    async def _reconcile(
        self, found: PartitionFigures, leaves: list[int], after: bytes, limit: bytes, keys_max: int
    ) -> tuple[bytes, int]:
        """One question and what follows from it: (how far it went, how many listed keys it covered)."""
        entries: list[Entry] = []

        def see(key: bytes, digest: int, body: bytes) -> bool:
            entries.append((key, digest))
            return len(entries) < keys_max

        scan = LeafScan(self._ports, self._load, self._storage, found.n, found.partition, leaves, found.fills)
        try:
            upto = await scan.go_through(after, limit, see)
        except StorageError as error:
            raise _ExchangeGivenUp(f"this node's disk: {error}") from error
        reply = await self._ask(_keys_question(self.ring_version, found, leaves, after, upto, entries), LeafKeysReply)
        inside = reply.covered.startswith(found.partition.to_bytes(2, "big"))
        if reply.covered and (not inside or reply.covered <= after or (upto and reply.covered > upto)):
            raise _ExchangeGivenUp("the peer answered beyond what it was asked")
        self.figures.payload_bytes += sum(len(key) + _NUMBER_BYTES for key, _ in entries) + 2 * len(leaves)
        size_bytes = sum(map(len, chain.from_iterable(reply.records)))
        self.figures.payload_bytes += size_bytes + sum(map(len, reply.wanted))
        if found.fills:
            self._load.transfers.count_bytes(size_bytes)
        await self._take(found, reply.records)
        if reply.wanted:
            await self._give(found, reply.wanted, dict(entries), dict(reply.records))
        return reply.covered or upto, sum(not reply.covered or key <= reply.covered for key, _ in entries)

    async def _take(self, found: PartitionFigures, records: list[tuple[bytes, bytes]]) -> None:
        """Merge what the peer holds, and wait until it is as durable as its buckets demand."""
        came_ms = self._ports.clock.monotonic_ms()

        async def step() -> None:
            if found.fills:
                await self._load.transfers.step()
            else:
                await admission(self._ports, self._load.background, -(-len(block) // EXCHANGE_RECORDS_PER_OPERATION))
            if self._ports.clock.monotonic_ms() - came_ms > EXCHANGE_RECORDS_HELD_MAX_MS:
                raise _PartitionGivenUp("the peer's records could not be taken in for too long")
            self._check_still_on()

        prefix = found.partition.to_bytes(2, "big")
        block = [record for record in records if record[0].startswith(prefix)]
        if len(block) < len(records):
            log.error("a peer sent records of another partition than %d, which was compared", found.partition)
        for key, body in block:
            if may_be_paged(body):  # If this fails, so does the merge.
                await self._storage.pages.fetched(self._peer, key, body)
        merge = BlockMerge(self._view, self._storage, block)
        if block:
            await merge.run(step)
        if merge.stored < len(block):
            self._ports.count("records_not_repaired", len(block) - merge.stored)
        found.received += merge.stored
        found.left_out += len(records) - merge.stored
        found.immovable += merge.unreadable
        self.figures.received += merge.stored

    async def _give(
        self, found: PartitionFigures, wanted: list[bytes], listed: dict[bytes, int], received: dict[bytes, bytes]
    ) -> None:
        """Send the peer what it wants of what was listed, as ordinary writes."""
        keys = [key for key in wanted if key in listed]
        while keys:
            count = min(len(keys), EXCHANGE_WRITES_IN_FLIGHT_MAX)
            await admission(self._ports, self._load.background, -(-count // EXCHANGE_RECORDS_PER_OPERATION))
            self._check_still_on()
            batch: list[Wait[bool]] = []
            size_bytes = 0
            try:
                # What is read here may be of this very turn: no peer may know it before this node's log does.
                self._storage.commits.flush()
                while keys and len(batch) < EXCHANGE_WRITES_IN_FLIGHT_MAX and size_bytes < EXCHANGE_BYTES_MAX:
                    key = keys.pop(0)
                    body = self._body_to_send(found, key, received)
                    if body:
                        batch.append(self._sent(key, body))
                        size_bytes += len(key) + len(body)
            except StorageError as error:
                raise _ExchangeGivenUp(f"this node's disk: {error}") from error
            accepted = await together(batch)
            found.sent += sum(accepted)
            self.figures.sent += sum(accepted)
            self.figures.payload_bytes += size_bytes
            if not all(accepted):
                raise _PartitionGivenUp("the peer did not take what it wanted")

    def _body_to_send(self, found: PartitionFigures, key: bytes, received: dict[bytes, bytes]) -> bytes:
        """The record to send; empty if there is none, or none that the peer lacks. Raises `StorageError`."""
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
            log.error("a record of %d bytes fits in no frame and is not repaired (key %r)", len(stored[2]), key)
            return b""
        try:
            decode_record(stored[2])
        except msgspec.DecodeError as error:
            # It would cost the connection, with everything else that is on it.
            found.left_out += 1
            found.immovable += 1
            self._ports.count("records_not_repaired")
            log.error("a record of this node cannot be read and is not sent (key %r): %s", key, error)
            return b""
        return stored[2]

    def _sent(self, key: bytes, body: bytes) -> Wait[bool]:
        """Send one record; was it taken?"""
        flags = self._view.bucket(split_storage_key(key)[1]).flags
        version = self.ring_version
        asked = answer(
            self._peers,
            self._peer,
            lambda number: Write(number, EXCHANGE_TIMEOUT_MS, version, key, body, flags),
            EXCHANGE_TIMEOUT_MS,
        )

        def start(resume: Callable[[bool], None]) -> None:
            asked.start(lambda reply: resume(isinstance(reply, WriteReply) and reply.status == Status.OK))

        return Wait(start)

    # --- questions ---

    def _check_still_on(self) -> None:
        if self.stopped:
            raise _ExchangeGivenUp("this node stops")
        if self._read_only_mode.reason:
            raise _ExchangeGivenUp("this node is fenced")
        if self._view.version != self.ring_version:
            raise _ExchangeGivenUp("the ring has changed")
        if any(partition in self._bootstrap.held_back for partition in self._partitions):
            raise _PartitionGivenUp("this node's copy turned out to be an old one")

    async def _ask(self, question: Callable[[int], PeerMessage], kind: type[Reply]) -> Reply:
        """The peer's answer, if it is one. Raises `_PartitionGivenUp`, `_ExchangeGivenUp`."""
        self._check_still_on()
        reply: Any = await answer(self._peers, self._peer, question, EXCHANGE_TIMEOUT_MS)
        self._check_still_on()
        if not isinstance(reply, kind):
            connected = self._ports.transport.connected(self._peer)
            raise _ExchangeGivenUp("no answer in time" if connected else "the connection was lost")
        if reply.status == Status.OK:
            return reply
        if reply.status in (Status.NOT_READY, Status.NOT_REPLICA, Status.OVERLOADED):
            raise _PartitionGivenUp(f"the peer says: {Status(reply.status).name}")
        if reply.status in (Status.STALE_RING, Status.FENCED):
            raise _ExchangeGivenUp(f"the peer says: {Status(reply.status).name}")
        raise _ExchangeGivenUp(f"the peer answers with the unknown status {reply.status}")


def _sums_question(
    ring_version: int, found: PartitionFigures, width: int, nodes: list[int], sums: bytes
) -> Callable[[int], PeerMessage]:
    n, partition = found.n, found.partition
    return lambda number: TreeSums(number, EXCHANGE_TIMEOUT_MS, ring_version, n, partition, width, nodes, sums)


def _keys_question(
    ring_version: int, found: PartitionFigures, leaves: list[int], after: bytes, upto: bytes, entries: list[Entry]
) -> Callable[[int], PeerMessage]:
    n, partition, kind = found.n, found.partition, FillKeys if found.fills else LeafKeys
    return lambda number: kind(number, EXCHANGE_TIMEOUT_MS, ring_version, n, partition, leaves, after, upto, entries)


def _packed(sums: Sequence[int]) -> bytes:
    """8 bytes each, big-endian."""
    return b"".join(total.to_bytes(8, "big") for total in sums)
