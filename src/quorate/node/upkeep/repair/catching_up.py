"""Keeps anti-entropy from sending records that are already on their way over a full link.

Hints sit on the writes' coordinators, but any pair of replicas would find the same differences. So a node that is
moving a backlog tells all members. They postpone their periodic exchanges with that peer or, if the backlog crosses
between regions, with its whole region. Of several slow exchanges, that of the lowest member number continues.

A notice is repeated only while data moves, so a hint that is always refused does not stop repair. Bootstraps, plans and
`quorate repair` ignore the notices.
"""

from collections.abc import Callable
from typing import Final

from quorate.dynamo.bulk import Lane
from quorate.node.common.component import Component
from quorate.node.common.context import NodeContext
from quorate.node.common.links.link import Link, Parcel
from quorate.node.common.links.messages import CatchingUp

_CHECK_MS: Final = 1_000.0
_REPEAT_MS: Final = 3_000.0
_VALID_MS: Final = 6_000.0


class CatchUpNotices(Component):
    """Sends and remembers the notices."""

    def __init__(self, node: NodeContext, peer_of_slow_exchange: Callable[[], int]) -> None:
        super().__init__(node)
        self._peer_of_slow_exchange = peer_of_slow_exchange
        node.ports.tasks.add("link-backlogs", self._check_links, _CHECK_MS)
        self._noticed_ms: dict[tuple[int, int, bool], float] = {}
        """When each notice was sent or received, by (sender, peer, by_repair)."""
        node.peers.dispatch.register({CatchingUp: self._on_notice})

    def announce(self, peer: int, by_repair: bool) -> None:
        """Report that this node is moving a backlog to or from `peer`."""
        now_ms = self._ports.clock.monotonic_ms()
        destination_of = self._node.cross_region.links.destination_of
        for (sender, other, is_repair), sent_ms in self._noticed_ms.items():
            is_same = (sender, destination_of(other), is_repair) == (
                self._ports.number,
                destination_of(peer),
                by_repair,
            )
            if is_same and now_ms - sent_ms < _REPEAT_MS:
                return
        self._noticed_ms[self._ports.number, peer, by_repair] = now_ms
        for member in self._view.other_numbers:
            self._peers.send(member, CatchingUp(peer, by_repair))

    def postpones(self, peer: int, has_begun: bool) -> bool:
        """True if a periodic exchange with `peer` should not begin or, if it `has_begun`, not continue."""
        own = self._ports.number
        region_of = self._view.region_of.get
        for sender, other, by_repair in self._noticed_ms:
            if by_repair and (sender == own or (has_begun and sender > own)):
                continue
            if region_of(sender) == region_of(other):
                if other in (own, peer):
                    return True
            elif region_of(own) != region_of(peer) and region_of(other) in (region_of(own), region_of(peer)):
                return True
        return False

    def _check_links(self) -> float:
        now_ms = self._ports.clock.monotonic_ms()
        self._noticed_ms = {notice: at_ms for notice, at_ms in self._noticed_ms.items() if now_ms - at_ms < _VALID_MS}
        self._node.cross_region.backlogs.sample()
        for link in self._node.cross_region.links.by_destination.values():
            if parcel := self._waiting_write(link, now_ms):
                self.announce(parcel.member, by_repair=False)
        if peer := self._peer_of_slow_exchange():
            self.announce(peer, by_repair=True)
        return _CHECK_MS

    def _waiting_write(self, link: Link, now_ms: float) -> Parcel | None:
        """A hint, its pages or a late write that waits for `link`."""
        write = link.next_in(Lane.WRITES)
        if write is not None and now_ms - write.queued_ms > _CHECK_MS / 2:
            return write
        pages = link.next_in(Lane.PAGES)
        if pages is not None and pages.member in self._storage.hints.backlog_by_replica:
            return pages
        return link.next_in(Lane.HINTS)

    def _on_notice(self, member: int, message: CatchingUp, age_ms: float) -> None:
        if message.peer in self._view.names:
            self._noticed_ms[member, message.peer, message.by_repair] = self._ports.clock.monotonic_ms()
