"""Assembles a node's pub/sub, and passes changes of the ring and of connections on to its parts."""

from collections.abc import Callable
from functools import partial

from quorate.interface.notifications.channels import SHARDED, Counts, LocalSubscriptions, Subject
from quorate.interface.notifications.messages import ChannelMessage, SubscriptionsReply
from quorate.node.common.component import Component
from quorate.node.common.context import NodeContext
from quorate.node.queries.channels.deliveries import Deliveries
from quorate.node.queries.channels.directories import Directories
from quorate.node.queries.channels.lookups import Lookups
from quorate.node.queries.channels.publisher import ChannelPublisher
from quorate.node.queries.channels.registrations import Registrations
from quorate.node.queries.channels.registry import Registry


class ChannelService(Component):
    """Implements `interface.notifications.channels.Channels`."""

    def __init__(self, node: NodeContext) -> None:
        super().__init__(node)
        self._registry = Registry(node)
        self._lookups = Lookups(node, self._registry)
        self.deliveries = Deliveries(node)
        self.publisher = ChannelPublisher(node, self._registry, self._lookups, self.deliveries)
        self._registrations: Registrations | None = None
        """None without a front end."""
        self._peers.dispatch.register({SubscriptionsReply: self._peers.dispatch.on_reply})

    def attach(self, local: LocalSubscriptions) -> None:
        if self._registrations is not None:
            self._registrations.stop()
            self._registrations = None
        self.publisher.local = local
        self._registry.use_patterns(local.new_patterns())
        self.on_ring()
        self._registrations = Registrations(self._node, self._registry, local)
        self._registrations.start_over()
        local.use_channels(self)

    def on_ring(self) -> None:
        directories = Directories(self._view, self._ports.number)
        if directories.id != self._registry.directories.id:
            self._registry.use_directories(directories)
            self._lookups.clear()
            if self._registrations is not None:
                self._registrations.start_over()

    def on_connected(self, member: int) -> None:
        if self._registrations is not None:
            self._registrations.on_connected(member)

    def on_disconnected(self, member: int) -> None:
        self._registry.forget(member)
        self._lookups.clear()  # The member's invalidations no longer arrive, and its subscribers no longer count.
        if self._registrations is not None:
            self._registrations.on_disconnected(member)

    def on_change(self, kind: int, name: bytes) -> None:
        assert self._registrations is not None
        self._registrations.on_change(kind, name)

    def when_registered(self, reply: Callable[[], None]) -> None:
        assert self._registrations is not None
        self._registrations.when_registered(reply)

    def publish(self, subject: Subject, message: bytes, reply: Callable[[Counts], None]) -> None:
        self.publisher.publish(ChannelMessage(subject[1], message, subject[0] == SHARDED), reply)

    def count(self, subject: Subject, reply: Callable[[Counts], None]) -> None:
        self.publisher.count(subject, reply)

    def when_delivered(self, spared: int, reply: Callable[[], None]) -> None:
        self.publisher.when_sent(partial(self.deliveries.when_confirmed, spared, reply))
