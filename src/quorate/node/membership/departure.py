"""Departure: what becomes of a node that the ring does not contain any more.

It may hold hints for others, or the second copy of what was written while a replica was away, and clients may not know
yet that it is gone. So it stays for a while: it hands its hints to the replicas of their keys, and gives these what
they lack of its records (`sweep`), forwards what clients ask, takes no writes of its own, and ends when nothing is left
to do. Hints it keeps for as long as nobody takes them. If it took part in the plan by which it left, its records are
with its successors anyway, so if one of these stays away it ends after `STALLED_MS` without progress. If it was removed
without its doing, and finds out when it comes back, or left with its whole region, it may hold what nobody else has,
and waits until all of it is taken. Its peers let it connect until it ends
(`base.members.Departed.owes_since_ms`). It does not wait for what it withholds
(`node.transactions.withheld`).
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from typing import Final

from quorate.base.limits import RING_POLL_INTERVAL_MS
from quorate.base.node_ports import Ports
from quorate.dynamo.gossip.peers import Peers
from quorate.dynamo.quorum.load import Load
from quorate.dynamo.ring.transition import Stage, Transition
from quorate.node.membership.current_ring import CurrentRing
from quorate.node.membership.view import NodeView
from quorate.node.storage import NodeStorage

log = logging.getLogger(__name__)

CHECK_INTERVAL_MS: Final = 500.0
STALLED_MS: Final = 15_000.0
LINGER_MIN_MS: Final = 2.0 * RING_POLL_INTERVAL_MS
"""Long enough for every client to have asked for the ring."""


class Departure:
    """Watches for this node's own removal, and ends it in good order."""

    def __init__(
        self,
        ports: Ports,
        view: NodeView,
        peers: Peers,
        load: Load,
        rings: CurrentRing,
        storage: NodeStorage,
        on_departed: Callable[[], None],
    ) -> None:
        self._ports = ports
        self._view = view
        self._peers = peers
        self._load = load
        self._rings = rings
        self._storage = storage
        self.left: Callable[[], int] = lambda: 0
        """How many partitions there are of which something is here still. Set by `Node`."""
        self._handed_over = 0
        self._progressed_ms = 0.0
        self._on_departed = on_departed
        self._since_ms = 0.0
        self._leaving = self._waiting = False
        self._took_part = False
        """In the plan that removes this node: what it holds was copied."""
        self.ended = False

    def on_ring(self) -> None:
        """This node goes by a newer ring."""
        plan, me = self._view.ring.transition, self._ports.number
        if self._view.is_member:
            self._took_part = plan is not None and (me in plan.joining or self._is_succeeded(plan))
            return
        if self._leaving:
            return
        if not self._view.serves:
            if not self._waiting:
                self._waiting = True
                self._ports.scheduler.call_later(CHECK_INTERVAL_MS, self._again)
            return
        self._leaving = True
        self._since_ms = self._progressed_ms = self._ports.clock.monotonic_ms()
        version = self._view.version
        log.warning("this node has left the cluster (ring version %d); it hands over its hints and stops", version)
        self._look()

    def _is_succeeded(self, plan: Transition) -> bool:
        """Do others have by now what this node has acknowledged? Not if its whole region leaves: the others get what is
        written there a little later."""
        me = self._ports.number
        moved = plan.stage == Stage.READ_NEW and me in plan.leaving and me not in plan.stopped
        return moved and any(member.region == self._view.region for member in plan.after.members)

    def _again(self) -> None:
        """This node's store may have been set back: perhaps it knows by now how the cluster stands."""
        self._waiting = False
        self.on_ring()

    def _look(self) -> None:
        for number in self._view.other_numbers:
            if self._peers.connected(number):
                self._rings.ask(number)  # Members tell only each other when a plan is over.
        now_ms = self._ports.clock.monotonic_ms()
        handed_over = self._ports.counters.get("strays_handed_over", 0)
        if handed_over != self._handed_over or self._storage.hints.by_replica:
            self._handed_over, self._progressed_ms = handed_over, now_ms
        given = not self.left() or (self._took_part and now_ms - self._progressed_ms >= STALLED_MS)
        if (
            now_ms - self._since_ms >= LINGER_MIN_MS
            and not (self._storage.hints.by_replica or self._storage.hints.in_memory)
            and given
            and not self._load.in_flight
        ):
            self.ended = True
            self._on_departed()
            return
        self._ports.scheduler.call_later(CHECK_INTERVAL_MS, self._look)
