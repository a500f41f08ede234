"""Waits until other nodes have received the messages and keyspace events that this node has sent them.

A client's next message may leave from another node, and must not overtake them. Links keep their order, so the answer
to an empty question confirms all that was sent before it. Other regions are not asked: no write waits for them.
"""

from collections.abc import Callable
from functools import partial
from typing import Final

from quorate.dynamo.gossip.answers import Answers, ask
from quorate.interface.notifications.messages import FrontEndAsk
from quorate.node.common.component import Component
from quorate.node.common.context import NodeContext

DELIVERY_WAIT_MS: Final = 250

_Waiters = list[Callable[[int], None]]


class Deliveries(Component):
    def __init__(self, node: NodeContext) -> None:
        super().__init__(node)
        self.unconfirmed: dict[int, None] = {}
        """The members that were sent something since their last question."""
        self._latest_questions: dict[int, _Waiters] = {}
        self._timed_out_ms: dict[int, float] = {}
        """When each member last failed to answer. It is not asked again until it has sent something."""

    def when_confirmed(self, spared: int, reply: Callable[[], None]) -> None:
        for member in [one for one in self.unconfirmed if one != spared]:
            del self.unconfirmed[member]
            if self._peers.connected(member) and self._view.is_near(member) and not self._is_silent(member):
                waiters: _Waiters = []
                self._latest_questions[member] = waiters
                done = partial(self._on_answer, member, waiters)
                ask(self._peers, [member], partial(FrontEndAsk, words=[]), DELIVERY_WAIT_MS, done)
        awaited = [member for member in self._latest_questions if member != spared]

        def on_confirmed(member: int) -> None:
            awaited.remove(member)
            if not awaited:
                reply()

        for member in awaited:
            self._latest_questions[member].append(on_confirmed)
        if not awaited:
            reply()

    def _is_silent(self, member: int) -> bool:
        return member in self._timed_out_ms and self._ports.transport.heard_ms(member) < self._timed_out_ms[member]

    def _on_answer(self, member: int, waiters: _Waiters, answers: Answers) -> None:
        if not answers:
            self._timed_out_ms[member] = self._ports.clock.monotonic_ms()
        if self._latest_questions.get(member) is waiters:
            del self._latest_questions[member]
        for on_confirmed in waiters:
            on_confirmed(member)
