"""Readiness: should clients use this node, or another one?

Load balancers send requests only to nodes that are ready, and a rolling restart goes on when the restarted node is. So
a node that cannot serve is not ready, and neither is one that lacks writes. But a node must not judge by itself alone.
If all nodes lack something, as after a power failure, none is better than another, and a cluster without a ready node
serves nobody. So a node that lacks writes steps aside only while at least half of the others lack none.

A full disk does not count: such a node serves reads and forwards writes, and disks of one cluster fill up together.
Suspicions do not count either: in an overloaded cluster they come and go everywhere.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Final

from quorate.dynamo.gossip.gossip import MemberFacts
from quorate.dynamo.ring.buckets import DEFAULTS
from quorate.node.context import NodeContext

PATIENCE_MS: Final = 5_000.0
"""A member that has not connected for so long after a start is down, and delivers nothing."""


class Readiness:
    """Of one node."""

    def __init__(self, node: NodeContext, facts_of: Callable[[int], MemberFacts | None]) -> None:
        self._ports = node.ports
        self._read_only_mode = node.read_only_mode
        self._view = node.view
        self._peers = node.peers
        self._rings = node.rings
        self._bootstrap = node.bootstrap
        self._facts_of = facts_of
        self._awaited = dict.fromkeys(node.view.other_numbers, True)
        """Members that have not connected since this node has started."""
        self._began_ms = node.ports.clock.monotonic_ms()

    def on_introduced(self, member: int) -> None:
        """`member` has connected, and has said whether it has writes for this node."""
        self._awaited.pop(member, None)

    def lacking(self) -> str:
        """Why clients should use another node; empty: this one is ready."""
        if self._read_only_mode.broken:
            return f"this node is fenced: {self._read_only_mode.broken}"
        if not self._view.serves:
            return self._rings.why_not_serving
        if not self._view.is_member:
            return "this node has left the cluster"
        if self._is_cut_off():
            return f"too few replicas can be reached. Not connected: {self._names(self._peers.disconnected)}"
        if self._awaited and self._ports.clock.monotonic_ms() - self._began_ms < PATIENCE_MS:
            awaited = self._names(self._awaited)
            return f"this node has just started, and waits a moment for {awaited}, which may have writes for it"
        if not self._bootstrap.lacks_writes() or not self._may_step_aside():
            return ""
        if self._bootstrap.partitions:
            return f"{len(self._bootstrap.partitions)} partitions are being filled from the other replicas"
        return f"{self._names(self._bootstrap.owing)} still delivers writes that this node has missed"

    def _is_cut_off(self) -> bool:
        """Are there no partitions on this node that it could read, by the default properties of buckets?"""
        if not self._peers.disconnected:
            return False
        bucket, connected = self._view.bucket(DEFAULTS), self._peers.connected
        cut_off = False
        for placement in bucket.placements:
            if placement.coordinates:
                if 1 + sum(map(connected, placement.others)) >= bucket.r:
                    return False
                cut_off = True
        return cut_off

    def _may_step_aside(self) -> bool:
        """Do enough of the others lack nothing, as far as this node has heard?"""
        whole = 0
        for number in self._view.other_numbers:
            facts = self._facts_of(number)
            whole += self._peers.connected(number) and not (facts is not None and facts.lacks_writes)
        return whole > 0 and 2 * whole >= len(self._view.other_numbers)

    def _names(self, numbers: Iterable[int]) -> str:
        return ", ".join(self._peers.names(sorted(numbers)))
