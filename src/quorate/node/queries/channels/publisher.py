"""Sends published messages to the nodes that may want them, in the order of publication.

Another region gets one copy, which a *relay* there passes on. A node keeps its relay while that works, even for a
message with one receiver, because messages on two routes could overtake each other.

Messages for a slow node are dropped before they can delay the writes that share its connection.
"""

from collections import deque
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from typing import Final, NamedTuple

from msgspec.structs import replace

from quorate.base.limits import KEY_IN_USE_BYTES, PUBLISHED_WAITING_BYTES_MAX
from quorate.interface.notifications.channels import Counts, LocalSubscriptions, Subject, subject_of
from quorate.interface.notifications.messages import ChannelMessage
from quorate.node.common.component import Component
from quorate.node.common.context import NodeContext
from quorate.node.queries.channels.deliveries import DELIVERY_WAIT_MS, Deliveries
from quorate.node.queries.channels.lookups import Lookup, Lookups
from quorate.node.queries.channels.registry import Registry
from quorate.node.queries.channels.repeats import Repeats, subscribed_by_ms

_AFTER_STALL_MS: Final = 500
"""For this long after a stall, a node sends to all members. Subscriptions may have been confirmed without it."""


class _Queued(NamedTuple):
    message: ChannelMessage
    queued_ms: float
    lookup: Lookup | None
    layout: int
    reply: Callable[[Counts], None]
    waiters: list[Callable[[], None]]
    """The callers of `when_sent`."""

    def size_bytes(self) -> int:
        return KEY_IN_USE_BYTES + len(self.message.channel) + len(self.message.message)


def _wake(waiters: list[Callable[[], None]]) -> None:
    woken = waiters[:]
    waiters.clear()
    for reply in woken:
        reply()


class ChannelPublisher(Component):
    def __init__(self, node: NodeContext, registry: Registry, lookups: Lookups, deliveries: Deliveries) -> None:
        super().__init__(node)
        self._registry = registry
        self._lookups = lookups
        self._deliveries = deliveries
        self._queue: deque[_Queued] = deque()
        """The messages that wait for a lookup, or behind one that does."""
        self._queued_bytes = 0
        self._relays: dict[str, int] = {}
        self._repeats = Repeats()
        self.local: LocalSubscriptions | None = None
        self._peers.dispatch.register({ChannelMessage: self._on_message})

    def publish(self, message: ChannelMessage, reply: Callable[[Counts], None], served: Sequence[int] = ()) -> None:
        """Send a message to the other nodes. The members `served` have it already."""
        lookup = self._lookups.find(subject_of(message.channel, message.sharded))
        if not self._queue and (lookup is None or lookup.waiters is None):
            reply(self._route(message, lookup, True, served))
            return
        now_ms = self._ports.clock.monotonic_ms()
        self._queue.append(_Queued(message, now_ms, lookup, self._registry.directories.id, reply, []))
        self._queued_bytes += self._queue[-1].size_bytes()
        if lookup is not None:
            lookup.when_done(self._send_queued)
        self._send_queued()

    def deliver_here(self, message: ChannelMessage) -> None:
        if self.local is not None and self._repeats.admit(message.stamp):
            by_ms = subscribed_by_ms(message.stamp, self._ports.clock)
            self.local.deliver(message.channel, message.message, message.sharded, subscribed_by_ms=by_ms)

    def is_only_for(self, member: int, message: ChannelMessage) -> bool:
        """True if this node knows, without a lookup, that no reachable node but `member` wants a message."""
        subject = subject_of(message.channel, message.sharded)
        if self._queue or self._registry.directories.to_ask(subject) != self._ports.number:
            return False
        if self.local is not None and self.local.count(message.channel, message.sharded):
            return False
        targets = self._targets(self._subscribers(subject, None), None, True)
        return not any(one != member and self._ports.transport.connected(one) for one in targets)

    def count(self, subject: Subject, reply: Callable[[Counts], None]) -> None:
        def answer() -> None:
            reply(self._subscribers(subject, lookup))

        lookup = self._lookups.find(subject)
        if lookup is None:
            answer()
        else:
            lookup.when_done(answer)

    def when_sent(self, reply: Callable[[], None]) -> None:
        """Call `reply` once the messages so far have left, or a lookup has taken too long."""
        if not self._queue:
            reply()
            return
        waiters = self._queue[-1].waiters
        if not waiters:
            self._ports.scheduler.call_later(DELIVERY_WAIT_MS, partial(_wake, waiters))
        waiters.append(reply)

    def _send_queued(self) -> None:
        while self._queue:
            message, queued_ms, lookup, layout, reply, waiters = self._queue[0]
            if lookup is not None and lookup.waiters is not None and self._queued_bytes <= PUBLISHED_WAITING_BYTES_MAX:
                return
            self._queued_bytes -= self._queue.popleft().size_bytes()
            if message.stamp is not None:
                age_ms = message.stamp.age_ms + int(self._ports.clock.monotonic_ms() - queued_ms)
                message = replace(message, stamp=replace(message.stamp, age_ms=age_ms))
            reply(self._route(message, lookup, layout == self._registry.directories.id, ()))
            _wake(waiters)

    def _subscribers(self, subject: Subject, lookup: Lookup | None) -> Counts:
        found = self._registry.subscribers(subject, {} if lookup is None else lookup.counts)
        found.pop(self._ports.number, None)
        return found

    def _route(
        self, message: ChannelMessage, lookup: Lookup | None, has_same_directory: bool, served: Sequence[int]
    ) -> Counts:
        """Send a message, and return its subscribers on other nodes."""
        counts = self._subscribers(subject_of(message.channel, message.sharded), lookup)
        targets = [member for member in self._targets(counts, lookup, has_same_directory) if member not in served]
        for member in self._send_to_regions(targets, message) if self._view.region_of else targets:
            self._send(member, message)
        return counts

    def _targets(self, counts: Counts, lookup: Lookup | None, has_same_directory: bool) -> Iterable[int]:
        unknown = () if lookup is None else lookup.unknown
        has_stalled = self._peers.detector.ms_since_last_stall(self._ports.clock.monotonic_ms()) < _AFTER_STALL_MS
        if unknown is None or has_stalled or not has_same_directory or not self._view.is_member:
            return self._view.other_numbers
        if unknown or self._registry.unknown:
            return sorted({*counts, *unknown, *self._registry.unknown} - {self._ports.number})
        return counts

    def _send_to_regions(self, targets: Iterable[int], message: ChannelMessage) -> list[int]:
        """Send one copy to each other region that has one of `targets`. Returns the targets in this region."""
        far: dict[str, list[int]] = {}
        for member in targets:
            if not self._view.is_near(member) and self._ports.transport.connected(member):
                far.setdefault(self._view.region_of[member], []).append(member)
        for region, members in far.items():
            relay = self._relay_in(region) or members[0]
            self._send(relay, replace(message, onward=[member for member in members if member != relay]))
        return list(filter(self._view.is_near, targets))

    def _relay_in(self, region: str) -> int:
        relay = self._relays.get(region, 0)
        if self._view.region_of.get(relay) != region or not self._peers.usable(relay):
            usable = list(filter(self._peers.usable, self._registry.directories.regions.get(region, ())))
            relay = usable[self._ports.number % len(usable)] if usable else 0
            self._relays[region] = relay
        return relay

    def _send(self, member: int, message: ChannelMessage) -> None:
        transport = self._ports.transport
        is_sent = transport.waiting_bytes(member) <= PUBLISHED_WAITING_BYTES_MAX and transport.send(member, message)
        if is_sent:
            self._deliveries.unconfirmed[member] = None
        elif transport.connected(member):
            self._ports.count("published_messages_dropped")

    def _on_message(self, member: int, message: ChannelMessage, age_ms: float) -> None:
        for target in message.onward:
            self._send(target, replace(message, onward=[]))
        self.deliver_here(message)
