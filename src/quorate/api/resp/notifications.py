"""Keyspace notifications below feature level 10, where nodes cannot announce their writes
(`node.queries.notifications`).

While a client of this node subscribes to such channels, the node reads all change feeds from `now`, and turns each
change into messages for its own subscribers.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from quorate.api.resp.listener import RespListener
from quorate.base import steps
from quorate.base.failure import Failure
from quorate.base.limits import LIST_PAGE_KEYS_MAX
from quorate.data import feeds
from quorate.data.session import Session
from quorate.dynamo.versions.hybrid_logical_clock import LOGICAL_BITS
from quorate.interface.feeds import NOW, POLL_MS, Repeats
from quorate.interface.notifications.protocol import LEVEL

AGE_MAX_MS: Final = 60_000
"""An older write appears in the feed only because its key has moved to another replica, so it sends no event."""


def begin_notifications(server: RespListener) -> None:
    """Start following the feeds if a client has subscribed to keyspace notifications."""
    subscriptions = server.subscriptions
    if subscriptions.to_keyspace and not subscriptions.notifying and server.store.level() < LEVEL:
        subscriptions.notifying = True
        steps.run(_follow_all(server))


async def _follow_all(server: RespListener) -> None:
    followed: set[bytes] = set()
    has_ended = False

    async def follow(bucket: bytes) -> None:
        followed.add(bucket)
        await _follow(server, bucket, lambda: has_ended)
        followed.discard(bucket)

    while server.subscriptions.to_keyspace and server.store.level() < LEVEL:
        for bucket in server.store.indexes.feeds():
            if bucket not in followed:
                steps.run(follow(bucket))
        await Session(server.database).pause(POLL_MS)
    has_ended, server.subscriptions.notifying = True, False


async def _follow(server: RespListener, bucket: bytes, has_ended: Callable[[], bool]) -> None:
    """Publish the changes of one bucket. If the feed rejects the cursor, this returns, and is started again."""
    cursor, repeats = NOW, Repeats()
    while not has_ended():
        session = Session(server.database)
        page = await session.outcome(feeds.changes(session, server.store, bucket, cursor, LIST_PAGE_KEYS_MAX, False))
        if isinstance(page, Failure):
            if page.kind == "caller":
                return
            await session.pause(POLL_MS)
        elif not has_ended():
            cursor = page.cursor
            for change in page.changes:
                age_ms = session.now_ms() - (change.result.context.time >> LOGICAL_BITS)
                if (change.event == "expired" or age_ms < AGE_MAX_MS) and repeats.is_new(change.key, change.state):
                    server.subscriptions.notify(bucket, change.key, change.event.encode(), b"KE")
            await feeds.wait(session, server.store, bucket, page)
