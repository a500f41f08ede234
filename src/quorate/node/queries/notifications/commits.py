"""Sends the messages and keyspace events in the committed entries of a group's log."""

from collections.abc import Callable, Sequence
from typing import Final

import msgspec
from msgspec.structs import replace

from quorate.interface.notifications.messages import ChannelMessage, KeysChanged, Stamp
from quorate.net.messages import PeerMessage
from quorate.node.common.component import Component
from quorate.node.common.context import NodeContext
from quorate.node.queries.notifications.service import NotificationService

_decode: Final = msgspec.msgpack.Decoder(list[ChannelMessage | KeysChanged]).decode


class CommitMessages(Component):
    """Implements `interface.notifications.protocol.CommitOutlet`."""

    def __init__(self, node: NodeContext, notifications: NotificationService) -> None:
        super().__init__(node)
        self._notifications = notifications
        self._channels = notifications.channels.publisher

    def are_only_for(self, member: int, messages: Sequence[PeerMessage]) -> bool:
        return all(
            self._channels.is_only_for(member, one)
            if isinstance(one, ChannelMessage)
            else self._notifications.is_only_listener(member)
            for one in messages
        )

    def send(self, parts: list[bytes], stamp: Stamp, served: Sequence[int]) -> None:
        self._notifications.send_announced()
        for message in self._stamped(parts, stamp):
            if isinstance(message, ChannelMessage):
                self._channels.deliver_here(message)
                self._channels.publish(message, lambda counts: None, served)
            else:
                self._notifications.send_changes(message)

    def deliver_here(self, parts: list[bytes], stamp: Stamp) -> None:
        for message in self._stamped(parts, stamp):
            if isinstance(message, ChannelMessage):
                self._channels.deliver_here(message)
            else:
                self._notifications.deliver_events(message)

    def when_delivered(self, spared: int, reply: Callable[[], None]) -> None:
        self._notifications.when_delivered(spared, reply)

    def on_dropped(self) -> None:
        self._ports.count("published_messages_dropped")
        self._notifications.doubt()

    def _stamped(self, parts: list[bytes], stamp: Stamp) -> list[ChannelMessage | KeysChanged]:
        try:
            messages = [message for part in parts for message in _decode(part)]
        except msgspec.DecodeError:
            self.on_dropped()
            return []
        return [replace(message, stamp=replace(stamp, place=place)) for place, message in enumerate(messages)]
