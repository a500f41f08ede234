"""The steps around a write that hands out data: notices before it (`origin_nodes`), and receipts after it
(`node.leases.takes`)."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING

from msgspec.structs import replace

from quorate.dynamo.versions.record_types import Record
from quorate.net.waits import run
from quorate.node.crdt.key_queues import WaitingRequest
from quorate.node.crdt.writes import ElementWrite
from quorate.node.leases.completions import Sides
from quorate.node.leases.lease_table import is_of_move, takes_data
from quorate.node.leases.origin_nodes import Notices
from quorate.node.leases.quorum_lease import OVERTAKEN, QuorumLease, take_sides, turn_sides
from quorate.node.leases.taken_versions import Takings, receipt_of
from quorate.node.leases.takes import CompletionRecord, Take
from quorate.node.pages.incremental_write import IncrementalWrite

if TYPE_CHECKING:
    from quorate.node.router import Router


class Handover:
    """Of one write, at its coordinator."""

    def __init__(self, node: Router, key: bytes, turn: QuorumLease | None) -> None:
        """`turn` is None if the write has only the steps of moves, whose claims hold their turns."""
        self._node = node
        self._key = key
        self._turn = turn
        self._first = node.first_turns.get(key)
        self.notices = Notices(node, key)
        self._takings: Takings | None = None
        self._takes: dict[WaitingRequest, Take] = {}
        self._vague: list[WaitingRequest] = []
        self._has_left_out = False
        """The write goes on without a request whose taker may have a notice."""

    def reset(self) -> None:
        """The write is worked out again."""
        self._takings, self._takes, self._vague = None, {}, []

    def begin(
        self,
        write: ElementWrite,
        record: Record | None,
        incremental: IncrementalWrite | None,
        requests: Sequence[WaitingRequest],
    ) -> None:
        """Call it before the requests are applied."""
        self._has_left_out = self.notices.are_for_others(requests)
        if any(one.request.origin_node is not None or any(self._needs(one)) for one in requests):
            self._takings = Takings(
                write.event, record, incremental.spans if incremental and write.precomputed else None
            )

    def allows(self, requests: Sequence[WaitingRequest]) -> bool:
        """As `Notices.allow`."""
        self._look(requests)
        is_allowed = self.notices.allow(requests, self._takes)
        if self._turn is not None:
            self._turn.is_in_doubt = self.notices.are_unmet(())
        return is_allowed

    def end(self, requests: list[WaitingRequest], timeout_ms: int, done: Callable[[], None]) -> None:
        """A majority has the write. Requests whose receipts it does not store get an unknown outcome."""
        self._look(requests)
        node, is_in_doubt = self._node, self.notices.are_unmet(requests)
        if self._turn is not None:
            self._turn.is_in_doubt = is_in_doubt
        if self._first is not None:
            self._first.is_in_doubt |= is_in_doubt
        placement = node.view.placement_of(self._key)
        sides, due = list(turn_sides(placement)), dict[WaitingRequest, CompletionRecord]()
        for one in requests:
            here, first = self._needs(one)
            receipt = self._receipt(one) if here or first else None
            if receipt is not None and first and self._first is not None:
                self._first.completions.append(receipt)
            elif receipt is not None and first:
                here, sides = True, take_sides(placement)
            if receipt is not None and here:
                due[one] = receipt
        if due:
            run(self._leave(due, sides, timeout_ms), lambda _: done())
        else:
            done()

    async def _leave(self, due: dict[WaitingRequest, CompletionRecord], sides: Sides, timeout_ms: int) -> None:
        if not await self._node.completions.leave(self._key, list(due.values()), sides, timeout_ms):
            for one in due:
                one.outcome = OVERTAKEN

    def _look(self, requests: Sequence[WaitingRequest]) -> None:
        takings, self._takings = self._takings, None
        for one in requests:
            if takings is not None and type(one.outcome) is tuple:
                self._takes[one], is_vague = takings.next(one.request.changes, one.outcome)
                self._vague += [one] * is_vague

    def _receipt(self, one: WaitingRequest) -> CompletionRecord | None:
        receipt = receipt_of(self._takes[one], one in self._vague) if one in self._takes else None
        return None if receipt is None else replace(receipt, origin_node=one.request.origin_node)

    def _needs(self, one: WaitingRequest) -> tuple[bool, bool]:
        """Whether this region and the first region need a receipt of the request."""
        node, changes = self._node, one.request.changes
        is_move = is_of_move(changes)
        if is_move and one.request.origin_node is not None:  # `doubts` leaves its own.
            return False, False
        has_turn = self._turn is not None and self._turn.is_held and self._turn.needs_receipts
        here = self._has_left_out or (node.claims.needs_receipts(self._key) if is_move else has_turn)
        is_exclusive = is_move or takes_data(changes) or one.has_first_turn
        if not is_exclusive or not node.view.placement_of(self._key).first_sides:
            return here, False
        return here, self._first is None or self._first.needs_receipts
