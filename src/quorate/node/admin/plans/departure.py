"""Shuts down a node that is no longer in the ring, after it has handed over its data.

The node may hold hints, or records that the new replicas lack, and clients may not know yet that it has left. So it
keeps running for a while: it delivers its hints and records, forwards requests, and accepts no writes of its own.

The node always waits until its hints are delivered. How long it waits for its records depends on how it left:

- If it took part in the *plan* (the staged ring change) that removed it, the records have been copied. It stops after
  `HANDOVER_STALL_MS` without progress.
- If it was removed while unreachable, or left with its whole region, it may hold the only copy. It waits until all
  records are delivered.

Records that may hold half a transaction must stay on the node, so it does not wait for them
(`replica.consensus.withheld`).
"""

import logging
from collections.abc import Callable
from typing import Final

from quorate.base.limits import RING_POLL_INTERVAL_MS
from quorate.dynamo.ring.transition import Stage, Transition
from quorate.node.common.component import Component
from quorate.node.common.context import NodeContext

log = logging.getLogger(__name__)

CHECK_INTERVAL_MS: Final = 500.0
HANDOVER_STALL_MS: Final = 15_000.0
LINGER_MIN_MS: Final = 2.0 * RING_POLL_INTERVAL_MS
"""How long a removed node keeps running at least, so that every client has time to fetch the new ring."""


class Departure(Component):
    """Watches for this node's removal from the ring, and calls `on_departed` when it has nothing left to do."""

    def __init__(self, node: NodeContext, has_strays: Callable[[], bool]) -> None:
        super().__init__(node)
        self._has_strays = has_strays
        self.on_departed: list[Callable[[], None]] = []
        self._is_leaving = False
        self._took_part_in_plan = False
        """True if this node took part in the plan that removes it, so that its records have been copied."""
        self.ended = False
        """True once this node has finished leaving the cluster."""
        self._began_ms = self._progressed_ms = 0.0
        self._records_handed_over = 0
        self._task = node.ports.tasks.add(
            "departure", self._advance_departure, progress=lambda: f"records handed over: {self._records_handed_over:,}"
        )

    def on_ring(self) -> None:
        """Begin the departure if the new ring no longer contains this node."""
        plan, me = self._view.ring.transition, self._ports.number
        if self._view.is_member:
            self._took_part_in_plan = plan is not None and (me in plan.joining or self._has_copied_own_data(plan))
        else:
            self._task.wake()

    def _has_copied_own_data(self, plan: Transition) -> bool:
        """True if `plan` removes this node, and has already copied its data to other members of its region."""
        me = self._ports.number
        moved = plan.stage == Stage.READ_NEW and me in plan.leaving and me not in plan.stopped
        return moved and any(member.region == self._view.region for member in plan.after.members)

    def _advance_departure(self) -> float | None:
        version, hints, now_ms = self._view.version, self._storage.hints, self._ports.clock.monotonic_ms()
        if self.ended or (self._view.is_member and not self._is_leaving):
            return None
        if not self._is_leaving:
            if not self._view.serves:
                return CHECK_INTERVAL_MS
            log.warning("this node has left the cluster (ring version %d); it hands over its hints and stops", version)
            self._is_leaving, self._began_ms, self._progressed_ms = True, now_ms, now_ms
        # Ask for newer rings, because the members no longer send them to this node.
        for number in filter(self._peers.connected, self._view.other_numbers):
            self._rings.ask(number)
        count = self._ports.counters.get("strays_handed_over", 0)
        if count != self._records_handed_over or hints.backlog_by_replica:
            self._records_handed_over, self._progressed_ms = count, now_ms
        given = not self._has_strays() or (
            self._took_part_in_plan and now_ms - self._progressed_ms >= HANDOVER_STALL_MS
        )
        is_busy = hints.backlog_by_replica or hints.keys_resent_from_memory or self._load.in_flight
        if not given or is_busy or now_ms - self._began_ms < LINGER_MIN_MS:
            return CHECK_INTERVAL_MS
        self.ended = True
        for tell in self.on_departed:
            tell()
        return None
