"""Keyspace notifications below feature level 10, where nodes cannot announce their writes (`node.notifications`).

While a client of this node subscribes to such channels, the node reads all change feeds from `now`, and turns each
change into messages for its own subscribers.
"""

from __future__ import annotations

from functools import partial
from typing import Final

from quorate.api.resp.listener import RespListener
from quorate.base import steps
from quorate.base.failure import Failure
from quorate.base.limits import LIST_PAGE_KEYS_MAX
from quorate.data import feeds
from quorate.data.session import Session
from quorate.dynamo.versions.hybrid_logical_clock import LOGICAL_BITS
from quorate.node.indexes.feed_protocol import NOW, POLL_MS, Repeats
from quorate.node.notifications.protocol import LEVEL

AGE_MAX_MS: Final = 60_000
"""An older write appears in the feed only because its key has moved to another replica, so it sends no event."""


def begin_notifications(server: RespListener) -> None:
    """Start following the feeds if a client has subscribed to keyspace notifications."""
    subscriptions = server.subscriptions
    if subscriptions.to_keyspace and not subscriptions.notifying and server.store.level() < LEVEL:
        subscriptions.notifying = True
        steps.run(_Notifications(server).run(), lambda _: None)


class _Notifications:
    def __init__(self, server: RespListener) -> None:
        self._server = server
        self._followed: set[bytes] = set()
        self._ended = False

    async def run(self) -> None:
        server = self._server
        while server.subscriptions.to_keyspace and server.store.level() < LEVEL:
            for bucket in server.store.indexes.feeds():
                if bucket not in self._followed:
                    self._followed.add(bucket)
                    steps.run(self._follow(bucket), partial(self._on_ended, bucket))
            await Session(server.database).pause(POLL_MS)
        self._ended, server.subscriptions.notifying = True, False

    def _on_ended(self, bucket: bytes, _: None) -> None:
        self._followed.discard(bucket)

    async def _follow(self, bucket: bytes) -> None:
        """Publish the changes of one bucket. If the feed rejects the cursor, this returns, and `run` starts it
        again."""
        server, cursor, repeats = self._server, NOW, Repeats()
        while not self._ended:
            session = Session(server.database)
            page = await session.outcome(
                feeds.changes(session, server.store, bucket, cursor, LIST_PAGE_KEYS_MAX, False)
            )
            if isinstance(page, Failure):
                if page.kind == "caller":
                    return
                await session.pause(POLL_MS)
            elif not self._ended:
                cursor = page.cursor
                for change in page.changes:
                    age_ms = session.now_ms() - (change.result.context.time >> LOGICAL_BITS)
                    if (change.event == "expired" or age_ms < AGE_MAX_MS) and repeats.is_new(change.key, change.state):
                        server.subscriptions.notify(bucket, change.key, change.event.encode(), b"KE")
                await feeds.wait(session, server.store, bucket, page)
