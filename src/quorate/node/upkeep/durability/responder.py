"""Answers `Settle`, `Reconcile` and `AskLogState`, for peers and for this node itself."""

from collections.abc import Callable, Sequence
from functools import partial
from math import ceil
from typing import Final

from quorate.base.keyspace import ALL_BUCKETS
from quorate.dynamo.gossip.answers import Answerer, Answers, GatherOperation, serve_questions
from quorate.dynamo.repair.exchange import Exchange
from quorate.net.messages import PeerMessage
from quorate.net.waits import Wait, run
from quorate.node.common.component import Component
from quorate.node.common.context import NodeContext
from quorate.node.upkeep.repair.messages import AskLogState, LogState, Reconcile, Reconciled, Settle, Settled

EXCHANGES_MAX: Final = 64
"""The most exchanges that this node runs at a time for `Reconcile`."""
SYNCS_MAX: Final = 256
"""The most questions that wait for this node's disk."""
_SETTLE_MS: Final = 2.0
"""A client is waiting, so an exchange barely pauses for writes in flight."""


class Responder(Component):
    """Keeps no state between questions."""

    def __init__(self, node: NodeContext) -> None:
        super().__init__(node)
        self._exchange_count = 0
        self._sync_count = 0
        self._answerers: dict[type[PeerMessage], Answerer] = {
            Settle: self._settle,
            Reconcile: self._reconcile,
            AskLogState: self._report_log,
        }
        for kind, answerer in self._answerers.items():
            serve_questions(node.peers, kind, answerer)

    def is_responsive(self, member: int) -> bool:
        """False if a question to `member` would probably only time out."""
        return member == self._ports.number or (self._peers.connected(member) and not self._peers.has_stopped(member))

    def ask(self, members: Sequence[int], question: Callable[[int], PeerMessage], timeout_ms: float) -> Wait[Answers]:
        """Collect the answers that arrive in time. `members` may include this node, whose disk can hang too."""

        def start(resume: Callable[[Answers], None]) -> None:
            own = self._ports.number
            patience_ms = self._peers.patience_ms([member for member in members if member != own])
            gather = GatherOperation(self._peers, timeout_ms + patience_ms, resume)
            message = question(gather.id)
            gather.send(dict.fromkeys(members, message))
            if own in members:
                run(self._answerers[type(message)](message), partial(gather.on_reply, own))

        return Wait(start)

    def _serves_ring(self, version: int) -> bool:
        return self._view.serves and self._view.is_placed_as_in(version)

    async def _settle(self, question: Settle) -> Settled:
        is_ready = self._serves_ring(question.ring_version) and not self._bootstrap.partitions
        is_settled = is_ready and await self._storage.tails.applied(ALL_BUCKETS)
        return Settled(question.id, is_settled, list(self._storage.hints.backlog_by_replica))

    async def _reconcile(self, question: Reconcile) -> Reconciled:
        is_valid = self._serves_ring(question.ring_version) and question.peer in self._view.other_numbers
        if not is_valid or self._exchange_count >= EXCHANGES_MAX:
            return Reconciled(question.id, False)
        wanted = {(question.scheme, partition) for partition in question.partitions}
        exchange = Exchange(self._node.parts, question.peer, lambda *_: None, lambda *_: False, wanted=wanted)
        exchange.settle_ms = _SETTLE_MS
        self._exchange_count += 1
        try:
            figures = await exchange.run()
        finally:
            self._exchange_count -= 1
        return Reconciled(question.id, figures.complete and figures.compared == len(wanted))

    async def _report_log(self, question: AskLogState) -> LogState:
        log = self._storage.periodic_sync
        has_failed = self._storage.commits.failed or (question.syncs and self._sync_count >= SYNCS_MAX)
        if question.syncs and not has_failed:
            self._sync_count += 1
            is_written = await self._storage.commits.committed(synced=False)
            has_failed = not (is_written and await log.sync())
            self._sync_count -= 1
        return LogState(question.id, has_failed, log.unsynced_writes(), ceil(log.unsynced_ms()))
