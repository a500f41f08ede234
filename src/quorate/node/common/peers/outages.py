"""Decides whether a request still expects a replica's answer, or must make do with fallbacks.

Fallbacks keep each side of a partition serving, but two quorums with fallbacks need not overlap. One faulty host leaves
a majority of every key's replicas, so it should never cost that. A request therefore counts fallbacks, and replicas
that are catching up, only if no further replica is *expected*.

A replica is no longer expected once it has disconnected, or has been silent for `QUIET_MS`. That evidence is worthless
if the fault was this node's own. Say A pauses for three seconds, and all its peers close their connections. The
fallback F reconnects first. To A this looks like a partition, so it would serve its old copy, with F's empty answer as
the second. So after its own start, stall or cut, a node *doubts* its view of each peer, and expects that peer until it
has had time to reconnect.

A host that is cut off sets its doubts aside until it reaches another. It has no quorum anyway, unless the cluster has
fewer hosts than a key has replicas.
"""

from collections.abc import Callable
from math import inf
from typing import Final

from quorate.base.limits import HANDSHAKE_TIMEOUT_MS, PEER_PING_INTERVAL_MS, PEER_SILENCE_TIMEOUT_MS
from quorate.base.node_ports import Ports
from quorate.dynamo.gossip.peers import RETURN_MS, Peers
from quorate.dynamo.load import LONG_STALL_MS
from quorate.dynamo.ring.view import ClusterView

QUIET_MS: Final = 3.0 * PEER_PING_INTERVAL_MS
"""This outlasts TCP's second retransmission, and leaves a request enough of its default time limit for fallbacks."""
_SLOW_RETURN_MS: Final = float(HANDSHAKE_TIMEOUT_MS)
"""The time to reconnect after a long cut, during which attempts hang. It also applies after a lost disk: the node
refuses its peers until it has its identity again, and they back off."""


class Outages:
    def __init__(
        self, ports: Ports, view: ClusterView, peers: Peers, is_alone: Callable[[Callable[[int], bool]], bool]
    ) -> None:
        now_ms = ports.clock.monotonic_ms()
        self._ports: Final = ports
        self._view: Final = view
        self._peers: Final = peers
        self._lacks_other_hosts: Final = is_alone
        self._doubted: set[int] = set(view.other_numbers)
        self._doubts_end_ms = now_ms + (_SLOW_RETURN_MS if ports.engine.report.fresh else RETURN_MS)
        self._running_since_ms = now_ms
        """When this node started, or resumed after a long stall."""
        self._cut_off_since_ms = inf
        """When this host lost all others while it was running. Infinite if it has not."""
        self._is_alone = True
        """True while no other host answers."""
        self._updated_ms = now_ms

    def expects(self, member: int, waited_ms: float) -> bool:
        """True if a request that has waited `waited_ms` for `member` should wait longer."""
        if self.doubts(member):
            return True
        peers = self._peers
        if not peers.connected(member):
            return False
        now_ms = self._ports.clock.monotonic_ms()
        if peers.has_stopped(member) or self._ports.transport.is_overdue(member):
            waited_ms = max(waited_ms, now_ms - self._ports.transport.heard_ms(member))
        return min(waited_ms, peers.detector.ms_since_last_stall(now_ms)) < QUIET_MS + peers.patience_ms((member,))

    def doubts(self, member: int) -> bool:
        """True if this node's own fault may be the only reason why it does not reach `member`."""
        return self.has_doubts() and member in self._doubted

    def has_doubts(self) -> bool:
        self.update()
        is_starting = self._cut_off_since_ms == inf and self._updated_ms < self._running_since_ms + _SLOW_RETURN_MS
        return bool(self._doubted) and (is_starting or not self._is_alone)

    def on_reconnected(self, member: int) -> None:
        self.update()
        if member in self._doubted:
            self._doubted.remove(member)
            self._extend_doubts(RETURN_MS)  # On starved cores, one handshake slowly follows another.

    def update(self) -> None:
        """Notice this node's own stalls and cuts. Call it on each tick."""
        now_ms = self._ports.clock.monotonic_ms()
        is_alone = self._lacks_other_hosts(self._is_heard)
        if now_ms - self._updated_ms > LONG_STALL_MS:
            self._running_since_ms = now_ms
            self._begin_doubts()
        elif is_alone and not self._is_alone:
            if not self._doubted or now_ms > self._running_since_ms + LONG_STALL_MS:
                self._cut_off_since_ms = now_ms
            self._begin_doubts()
        elif self._is_alone and not is_alone:
            was_long = now_ms - self._cut_off_since_ms > PEER_SILENCE_TIMEOUT_MS
            self._extend_doubts(_SLOW_RETURN_MS if was_long else RETURN_MS)
            self._cut_off_since_ms = inf
        elif not is_alone and now_ms >= self._doubts_end_ms:
            self._doubted.clear()
        self._is_alone = is_alone
        self._updated_ms = now_ms

    def _begin_doubts(self) -> None:
        """Doubt all peers but those that were gone well before this node's fault."""
        gone_ms = self._updated_ms - PEER_SILENCE_TIMEOUT_MS
        disconnected = self._peers.disconnected
        self._doubted.update([one for one in self._view.other_numbers if disconnected.get(one, inf) > gone_ms])
        self._extend_doubts(RETURN_MS)

    def _extend_doubts(self, duration_ms: float) -> None:
        self._doubts_end_ms = max(self._doubts_end_ms, self._ports.clock.monotonic_ms() + duration_ms)

    def _is_heard(self, member: int) -> bool:
        return self._peers.connected(member) and not self._ports.transport.is_overdue(member)
