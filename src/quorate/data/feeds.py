"""Reads a change feed: the keys that have changed since a cursor, each with its current value."""

from functools import partial
from math import inf
from typing import Final, Literal, NamedTuple

from msgspec.structs import replace

from quorate.base import steps
from quorate.base.errors import CallerError
from quorate.base.failure import Failure
from quorate.base.keyspace import check_bucket_name
from quorate.base.limits import LIST_PAGE_KEYS_MAX, LISTED_READS_MAX, RANGE_BYTES_MAX
from quorate.data.fan_out import for_each
from quorate.data.indexes import FIRST_BATCH_KEYS, read_listed, value_to_send
from quorate.data.rights import Need, require
from quorate.data.session import Failed, Session, size_of
from quorate.dynamo.requests import GetResult
from quorate.interface import feeds as feed_protocol
from quorate.interface.feeds import (
    NO_FEED_MESSAGE,
    NOW,
    POLL_MS,
    START_AGAIN_ADVICE,
    WAIT_MS_MAX,
    Cursor,
    FeedList,
    FeedRequest,
)
from quorate.interface.store import Store
from quorate.values.indexes.declarations import feed_in

STALE_CURSOR_ERROR: Final = (
    f"the bucket was deleted or replaced, or the cursor is from another feed or cluster. {START_AGAIN_ADVICE}"
)
_CLUSTER_ID_CHARACTERS: Final = 8

Event = Literal["set", "del", "expired"]


class KeyChange(NamedTuple):
    key: bytes
    event: Event
    """The kind of change. It is `set` if the key holds a value of any type."""
    result: GetResult
    """The key's current value. For a collection that is too large for one reply, it has only the context."""

    @property
    def state(self) -> object:
        """Return a value that identifies this version of the key, so that a repeated delivery can be recognised."""
        context, expiries = self.result.context, [sibling.expiry_ms for sibling in self.result.siblings]
        return self.event == "set", context.time, *sorted(context.clock.items()), *expiries


class ChangesPage(NamedTuple):
    changes: list[KeyChange]
    cursor: str
    more: bool
    """False if the reader has caught up."""
    read_ms: float = -inf
    """The monotonic time at which the read began."""
    incomplete: bool = False
    """True if the client allowed partial results, and too few replicas answered. A later page delivers any changes that
    this page has missed."""


async def changes(
    session: Session,
    node: Store,
    bucket: bytes,
    cursor: str = "",
    limit: int = 100,
    values: bool = True,
    is_partial: bool = False,
) -> ChangesPage:
    """Read up to `limit` changes. Without a cursor, the feed begins with all keys of the bucket."""
    check_bucket_name(bucket)
    require(session.account, Need.READ, bucket)
    identity, now_ms, read_ms = (
        _feed_id_and_bucket_epoch(node, bucket),
        session.now_ms(),
        session.database.clock.monotonic_ms(),
    )
    start = Cursor(*identity, now_ms, {}) if cursor in ("", NOW) else feed_protocol.decode_cursor(cursor)
    cluster = node.ring().cluster_id[:_CLUSTER_ID_CHARACTERS]
    if (start.feed, start.bucket_epoch) != identity or start.cluster not in ("", cluster):
        raise CallerError(STALE_CURSOR_ERROR)
    start = replace(start, cluster=cluster)
    members = {member.number for member in node.ring().members}
    positions = (is_partial and start.ahead) or start.positions
    asked = replace(start, positions={number: at for number, at in positions.items() if number in members})
    request = FeedRequest(bucket, asked, 0 if cursor == NOW else min(limit, LIST_PAGE_KEYS_MAX), partial=is_partial)
    lists: dict[int, FeedList] = await session.ask(node.indexes.feed_lists, request)
    incomplete = any(listed.incomplete for listed in lists.values())
    if positions is start.ahead and not incomplete:
        return ChangesPage([], feed_protocol.encode_cursor(replace(start, ahead={})), True, read_ms)
    keys = _interleave_keys(lists, limit)
    found, count = await _read_changed_keys(session, bucket, keys, values, incomplete)
    if identity != _feed_id_and_bucket_epoch(node, bucket):
        raise CallerError(STALE_CURSOR_ERROR)
    end, more = feed_protocol.advance_cursor(asked, lists, {key for key, _ in keys[:count]}, now_ms)
    if incomplete and cursor != NOW:
        end = replace(start, ahead=end.positions)
    return ChangesPage(found, feed_protocol.encode_cursor(end), more, read_ms, incomplete)


async def wait(session: Session, node: Store, bucket: bytes, page: ChangesPage, wait_ms: int = WAIT_MS_MAX) -> bool:
    """Wait until changes may follow `page`, which this node has read. Returns False if `wait_ms` passes first."""
    await session.pause(0 if page.more else min(POLL_MS, wait_ms))
    left_ms = max(0, wait_ms - POLL_MS)
    return page.more or await steps.Wait[bool](partial(node.indexes.wait_for_feed, bucket, page.read_ms, left_ms))


def _feed_id_and_bucket_epoch(node: Store, bucket: bytes) -> tuple[int, int]:
    if not node.serves:
        raise Failed(Failure("unavailable", "this node has not loaded the cluster's change feeds yet; try again"))
    feed = feed_in(node.indexes.declared(bucket))
    if feed is None:
        raise CallerError(NO_FEED_MESSAGE)
    return feed.id, node.admin.bucket_epoch(bucket)


def _interleave_keys(lists: dict[int, FeedList], limit: int) -> list[tuple[bytes, bool]]:
    """Return the first `limit` keys as (key, has expired). Keys are taken from each member's list in turn, so that
    every list makes progress."""
    ranked = [(rank, entry) for listed in lists.values() for rank, entry in enumerate(listed.entries)]
    expired: dict[bytes, bool] = {}
    for _, entry in sorted(ranked, key=lambda pair: (pair[0], pair[1].time_ms)):
        expired[entry.key] = expired.get(entry.key, False) or entry.expired
    return list(expired.items())[:limit]


async def _read_changed_keys(
    session: Session, bucket: bytes, keys: list[tuple[bytes, bool]], values: bool, incomplete: bool
) -> tuple[list[KeyChange], int]:
    """Read the keys in order, and stop when their values fill a page. Also returns how many keys were consumed."""
    found: list[KeyChange] = []
    size_bytes, largest_bytes, count, passed = 0, 1, FIRST_BATCH_KEYS, 0
    while batch := keys[passed : passed + count]:
        results = await for_each(session, batch, lambda entry: read_listed(session, (bucket, entry[0]), incomplete))
        for (key, expired), result in zip(batch, results, strict=True):
            passed += 1
            if result is None:
                continue
            shown = await value_to_send(session, (bucket, key), result) if values else result
            found.append(KeyChange(key, "set" if result.found else "expired" if expired else "del", shown))
            size = size_of(shown) + len(key)
            size_bytes, largest_bytes = size_bytes + size, max(largest_bytes, size)
            if size_bytes >= RANGE_BYTES_MAX:
                return found, passed
        count = min(LISTED_READS_MAX, max(1, RANGE_BYTES_MAX // largest_bytes))
    return found, passed
