"""The turns that a move holds on one of its keys (`node.leases.move_locks`)."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from quorate.base.failure import Failure
from quorate.net.waits import Wait
from quorate.node.context import NodeContext
from quorate.node.leases.first_region import FirstRegionSession, taken
from quorate.node.leases.lease_table import MOVE
from quorate.node.leases.quorum_lease import QuorumLease, no_majority_to_take


class MoveTurns:
    """One in this region. For the source, also one in the first region, if there are several."""

    def __init__(self, node: NodeContext, key: bytes, hold_ms: int) -> None:
        self._node = node
        self._key = key
        self._hold_ms = hold_ms
        self.own = QuorumLease(node, key, MOVE, hold_ms)
        self._first: FirstRegionSession | None = None
        self._is_released = False

    async def take(self, is_source: bool, left_ms: Callable[[], int]) -> Failure | None:
        """The target is only written, so it can do without a majority."""
        node, own = self._node, self.own
        own.is_target = not is_source
        if is_source and node.view.placement_of(self._key).first_sides:
            self._first = FirstRegionSession(node, self._key, self._hold_ms)
            refusal = await self._first.take(left_ms())
            if refusal is not None or self._is_released:
                self._first.release()
                return refusal
            self._first.use(False)
        await taken(own, left_ms())
        if own.is_held or own.refusal is not None or not is_source:
            return own.refusal
        return no_majority_to_take(node, node.view.placement_of(self._key).replicas)

    async def end(self, timeout_ms: int) -> bool:
        """True if the turns have lasted."""
        lasted: bool = await Wait(partial(self.own.end, timeout_ms))
        return (self._first is None or await self._first.end(timeout_ms)) and lasted

    def release(self) -> None:
        self._is_released = True
        self.own.release()
        if self._first is not None:
            self._first.release()
