"""Turns the publications of the writes that this node runs as a leader into messages for the subscribers' nodes."""

import msgspec

from quorate.api.resp.listener import RespListener
from quorate.data.workspaces.publications import KeyEvents, Message, items_of
from quorate.interface.notifications.messages import CHANGES_PER_MESSAGE, ChannelMessage, KeysChanged
from quorate.net.messages import PeerMessage
from quorate.values.transactions.protocol import Publication


class LeaderPublisher:
    """Implements `values.transactions.protocol.Publisher`."""

    def __init__(self, server: RespListener) -> None:
        self._server = server

    def messages_of(self, publications: list[Publication]) -> list[PeerMessage]:
        messages: list[PeerMessage] = []
        for item in [item for publication in publications for item in self._items_of(publication)]:
            if isinstance(item, Message):
                messages.append(ChannelMessage(item.channel, item.body, item.sharded))
                continue
            for change in self._server.store.notifications.changes_of(*item.key, item.named, item.client):
                last = messages[-1] if messages else None
                if isinstance(last, KeysChanged) and len(last.changes) < CHANGES_PER_MESSAGE:
                    last.changes.append(change)
                else:
                    messages.append(KeysChanged([change]))
        return messages

    def _items_of(self, publication: Publication) -> list[Message | KeyEvents]:
        try:
            return items_of(publication, self._server.clock.wall_ms())
        except msgspec.DecodeError:
            self._server.store.count("published_messages_dropped")
            self._server.store.notifications.doubt()
            return []
