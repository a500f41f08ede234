"""Announces this node's state, and applies the announcements of its peers.

A node whose disk hangs or fails *withdraws*. It and its peers then act as if their connections were closed, so all
that copes with a dead host also copes with such a disk, and no work piles up behind it. The connections stay open for
the few messages that report on the node. When it returns, both sides introduce themselves as on a new connection.

Rejected: closing the connections. `quorate status` could not name the disk, and the node could not see that the others
have come to need it. Read-only mode alone is not enough either: a ring change waits for every connected member.
"""

import logging
from collections.abc import Callable, Collection
from typing import Final

from quorate.node.common.component import Component
from quorate.node.common.context import NodeContext
from quorate.node.common.health.messages import HostState, StateNotice

log = logging.getLogger("quorate.peer")

NOTICE_INTERVAL_MS: Final = 1_000.0
DEMOTED_INTERVAL_MS: Final = 2 * NOTICE_INTERVAL_MS
"""A far host may stay demoted for good, so its notices are rarer."""
NOTICE_LIFETIME_MS: Final = 5 * NOTICE_INTERVAL_MS


class Withdrawals(Component):
    """Stands between the transport's connections and the parts of the node that use them."""

    def __init__(
        self,
        node: NodeContext,
        exempt: Collection[type],
        begin_using: Callable[[int], None],
        stop_using: Callable[[int], None],
    ) -> None:
        """Messages of the `exempt` types still pass to and from a withdrawn node."""
        super().__init__(node)
        self._begin_using = begin_using
        self._stop_using = stop_using
        self._barred = node.peers.dispatch.barred
        self._linked: dict[int, bool] = {}
        """The peers that the transport is connected to."""
        self._notices: dict[int, tuple[HostState, float]] = {}
        """The state of each sick peer, and when its notice expires."""
        self.own_state = HostState.HEALTHY
        self.on_sibling_fault: list[Callable[[], None]] = []
        """Called when another worker of this host reports that it is sick."""
        self.on_withdrawn: list[Callable[[], None]] = []
        """Called when this node withdraws, with each repeated notice, and when it returns."""
        self._task = node.ports.tasks.add("host-notices", self._renew_notices)
        node.peers.dispatch.exempt.update([StateNotice, *exempt])
        node.peers.dispatch.register({StateNotice: self._on_notice})

    def state_of(self, member: int) -> HostState:
        if member == self._ports.number:
            return self.own_state
        return self._notices[member][0] if member in self._notices else HostState.HEALTHY

    def announce(self, state: HostState) -> None:
        """Set this node's state."""
        if HostState.WITHDRAWN in (self.own_state, state):
            for listener in self.on_withdrawn:
                listener()
        self.own_state = state
        self._send_notices()
        for member in [self._ports.number, *self._linked]:
            self._apply(member)
        self._task.hurry(NOTICE_INTERVAL_MS)

    def on_connected(self, member: int) -> None:
        self._linked[member] = True
        if self.own_state is not HostState.HEALTHY:
            self._peers.send(member, StateNotice(self.own_state))
        if self._must_bar(member):
            self._barred[member] = True
        else:
            self._begin_using(member)

    def on_disconnected(self, member: int) -> None:
        self._linked.pop(member, None)
        self._notices.pop(member, None)
        self._apply(member)
        self._barred.pop(member, None)
        self._stop_using(member)

    def _must_bar(self, member: int) -> bool:
        return HostState.WITHDRAWN in (self.own_state, self.state_of(member))

    def _apply(self, member: int) -> None:
        """Make this node's use of `member` agree with the states of both nodes."""
        self._peers.set_demoted(member, self.state_of(member) is not HostState.HEALTHY)
        if member not in self._linked or self._must_bar(member) == (member in self._barred):
            return
        if member in self._barred:
            del self._barred[member]
            self._begin_using(member)
        else:
            self._barred[member] = True
            self._stop_using(member)

    def _on_notice(self, member: int, message: StateNotice, age_ms: float) -> None:
        is_news = message.state is not self.state_of(member)
        if message.state is HostState.HEALTHY:
            self._notices.pop(member, None)
        else:
            self._notices[member] = (message.state, self._ports.clock.monotonic_ms() + NOTICE_LIFETIME_MS)
            self._task.wake(NOTICE_INTERVAL_MS)
        if not is_news:
            return
        level = logging.INFO if message.state is HostState.HEALTHY else logging.WARNING
        log.log(level, "%s reports that it is %s", self._peers.names([member])[0], message.state.name.lower())
        self._apply(member)
        if message.state is not HostState.HEALTHY and self._peers.shares_host(member):
            for listener in self.on_sibling_fault:
                listener()

    def _send_notices(self) -> None:
        for member in self._linked:
            self._peers.send(member, StateNotice(self.own_state))

    def _renew_notices(self) -> float | None:
        now_ms = self._ports.clock.monotonic_ms()
        for member in [member for member, (_, ends_ms) in self._notices.items() if ends_ms <= now_ms]:
            del self._notices[member]
            self._apply(member)
        if self.own_state is HostState.WITHDRAWN:
            for listener in self.on_withdrawn:
                listener()
        if self.own_state is not HostState.HEALTHY:
            self._send_notices()
        elif not self._notices:
            return None
        return DEMOTED_INTERVAL_MS if self.own_state is HostState.DEMOTED else NOTICE_INTERVAL_MS
