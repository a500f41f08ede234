"""Lets a listing skip the partitions in which it would find nothing, so that listing a few keys costs little.

The first page asks every replica for its Merkle roots. A partition is skipped if no replica holds a record of it, or if
its roots are the same as when this listing last found it empty. That also covers tombstones and other buckets' keys.
If any replica cannot answer, nothing is skipped.
"""

from __future__ import annotations

import struct
from functools import partial, reduce
from operator import xor
from typing import Final

from quorate.base.feature_level import LEVEL_0_12
from quorate.dynamo.gossip.answers import answers_with_own, serve
from quorate.interface.store import KeysRequest
from quorate.net.messages import Status
from quorate.node.common.component import Component
from quorate.node.common.context import NodeContext
from quorate.node.queries.listing.messages import RootsAsk, RootsReply
from quorate.node.queries.listing.scanner import Scanner

LISTINGS_MAX: Final = 32
"""How many different listings a node remembers the empty partitions of."""


class Survey:
    """The state of all partitions at the start of a page. A *fingerprint* hashes a partition's roots on all members."""

    def __init__(self, fingerprints: list[int], when_empty: list[int]) -> None:
        self._fingerprints, self._when_empty = fingerprints, when_empty

    def occupied(self, partitions: range) -> list[int]:
        """Those of `partitions` that may have keys to list."""
        now, when_empty = self._fingerprints, self._when_empty
        return [partition for partition in partitions if now[partition] != when_empty[partition]]

    def note_empty(self, partition: int) -> None:
        self._when_empty[partition] = self._fingerprints[partition]


class EmptyPartitions(Component):
    def __init__(self, node: NodeContext, scanner: Scanner) -> None:
        super().__init__(node)
        self._scanner = scanner
        self._roots = struct.Struct(f">{node.view.ring.partitions}Q")
        self._when_empty: dict[object, list[int]] = {}
        """For each recent listing, the fingerprints that the partitions had when it found them empty."""
        self._surveyed_ms = 0
        serve(self._peers, RootsAsk, self._answer)

    async def survey(self, request: KeysRequest, timeout_ms: float) -> Survey | None:
        view, version = self._view, self._view.version
        if view.level < LEVEL_0_12 or view.ring.transition is not None:
            return None
        others = sorted(set[int]().union(*self._replica_sets(request.bucket, request.among)) - {self._ports.number})
        if not all(map(self._peers.usable, others)):
            return None
        ask = partial(RootsAsk, ring_version=version, bucket=request.bucket)
        found = await answers_with_own(self._peers, others, ask, timeout_ms, self._answer)
        roots = [found[member].roots for member in sorted(found) if len(found[member].roots) == self._roots.size]
        if len(roots) <= len(others) or view.version != version:
            return None
        before_ms, self._surveyed_ms = self._surveyed_ms, self._ports.clock.wall_ms()
        if self._surveyed_ms < before_ms:
            self._when_empty.clear()  # The clock was ahead, so live keys may have looked expired.
        listing = version, request.bucket, request.prefix, request.start, request.stop, request.among, request.deleted
        when_empty = self._when_empty.pop(listing, None) or [hash((0,) * len(roots))] * view.ring.partitions
        self._when_empty[listing] = when_empty
        if len(self._when_empty) > LISTINGS_MAX:
            del self._when_empty[next(iter(self._when_empty))]
        return Survey(list(map(hash, zip(*map(self._roots.unpack, roots), strict=True))), when_empty)

    def _replica_sets(self, bucket: bytes, among: tuple[bytes, ...] = ()) -> dict[tuple[int, ...], int]:
        """Map each set of replicas that a listing asks to one of its partitions."""
        listed = self._view.listed(bucket, among)
        return {one.read_replicas: partition for view in listed for partition, one in enumerate(view.placements)}

    async def _answer(self, ask: RootsAsk) -> RootsReply:
        if not await self._storage.tails.applied(ask.bucket) or not self._has_exact_roots(ask):
            return RootsReply(ask.id, Status.NOT_READY, b"")
        forests = [forest.roots for forest in self._storage.trees.forests.values()]
        roots = reduce(lambda left, right: list(map(xor, left, right)), forests)
        return RootsReply(ask.id, Status.OK, self._roots.pack(*roots))

    def _has_exact_roots(self, ask: RootsAsk) -> bool:
        if not self._view.serves or self._view.version != ask.ring_version or self._read_only_mode.broken:
            return False
        if self._bootstrap.lacks_writes() or self._storage.trees.inexact_partitions():
            return False
        return not any(self._scanner.abstains(one, ask.bucket) for one in self._replica_sets(ask.bucket).values())
