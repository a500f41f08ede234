"""The requests and cursors of change feeds.

Each member lists a bucket's keys in the order in which they last changed in its own store. A reader follows all these
lists, and reads each listed key. An acknowledged write is in the lists of several replicas, and a member that receives
a copy later lists it too. So a reader misses no key while members fail, join and leave, but may get a key twice.

A feed is not a replicated log, because writers would then need a majority, even in always-writable buckets.
"""

from base64 import urlsafe_b64decode, urlsafe_b64encode
from collections.abc import Sequence
from typing import Annotated, Final, NamedTuple

import msgspec
from msgspec.structs import replace
from xxhash import xxh3_64_digest

from quorate.base.errors import CallerError
from quorate.base.limits import MEMBERS_MAX
from quorate.base.ranges import Count, Hash, Key, Number

NOW: Final = "now"
"""The cursor that skips all earlier changes."""
POLL_MS: Final = 100
"""A reader that has caught up pauses for this long, so that it reads frequent writes in batches."""
WAIT_MS_MAX: Final = 5_000
"""A reader that waits for changes asks again after this long. That keeps its cursor from expiring, and limits the delay
if a notification is lost."""
NO_FEED_MESSAGE: Final = "the bucket has no change feed. Turn it on with `quorate feed on BUCKET`"
START_AGAIN_ADVICE: Final = "Discard what you have built from the feed, and start again without a cursor"
REMEMBERED_KEYS_MAX: Final = 20_000
_CHECKSUM_BYTES: Final = 8


class Position(msgspec.Struct, frozen=True, array_like=True):
    """A reader's position in one member's list of changed keys."""

    run: Hash = 0
    """Changes each time the member starts. It is needed because entry numbers may be reused after a crash."""
    number: Count = 0
    """The number of the last entry that was read."""


class FeedEntry(msgspec.Struct, frozen=True, array_like=True):
    """One changed key in a member's list."""

    number: Count
    time_ms: Count
    """The Unix time at which the member listed the key."""
    key: Key
    expired: bool


Positions = Annotated[dict[Number, Position], msgspec.Meta(max_length=2 * MEMBERS_MAX)]


class Cursor(msgspec.Struct, frozen=True, array_like=True, omit_defaults=True):
    """A reader's position in a change feed."""

    feed: Hash
    bucket_epoch: Count
    complete_ms: Count
    """The Unix time up to which the reader has received all changes, or at which it began to read."""
    positions: Positions
    """The position in each member's list. A member that is missing here is read from the beginning."""
    ahead: Positions = {}
    """The positions reached by partial results, for which too few replicas answered. Such results may skip keys, so the
    next complete result resumes at `positions` instead."""
    cluster: str = ""
    """The start of the cluster's id, because `quorate detach` makes a cluster with the same feeds. Empty in cursors of
    Quorate 0.16 and earlier."""


class FeedRequest(msgspec.Struct, frozen=True):
    """A request for the changes of a bucket after `cursor`."""

    bucket: bytes
    cursor: Cursor
    limit: int
    """The most entries that each member returns. With 0, members return only the end of their lists."""
    timeout_ms: int = 0
    partial: bool = False
    """True to accept the result even if too few replicas of some partition have answered."""


class FeedList(NamedTuple):
    """The entries that one member has returned from its list of changed keys."""

    entries: Sequence[FeedEntry]
    end: Position
    """The position from which to read next."""
    more: bool
    incomplete: bool = False
    """True if too few replicas of some partition have returned a list, so changes may be missing."""


def encode_cursor(cursor: Cursor) -> str:
    raw = msgspec.msgpack.encode(cursor)
    return urlsafe_b64encode(raw + xxh3_64_digest(raw)).decode().rstrip("=")


def decode_cursor(text: str) -> Cursor:
    """Parse a cursor, or raise `CallerError`. Its checksum keeps a damaged cursor from silently skipping changes."""
    try:
        raw = urlsafe_b64decode(text + "=" * (-len(text) % 4))
        if xxh3_64_digest(raw[:-_CHECKSUM_BYTES]) == raw[-_CHECKSUM_BYTES:]:
            return msgspec.msgpack.decode(raw[:-_CHECKSUM_BYTES], type=Cursor)
    except ValueError, msgspec.DecodeError:
        pass
    raise CallerError("the cursor is malformed; pass one that the feed has returned, unchanged")


def advance_cursor(cursor: Cursor, lists: dict[int, FeedList], read: set[bytes], now_ms: int) -> tuple[Cursor, bool]:
    """Return the cursor after the reader has received the keys in `read`, and whether more entries are waiting."""
    positions, complete_ms, more = dict(cursor.positions), now_ms, False
    for member, listed in lists.items():
        unread = next((entry for entry in listed.entries if entry.key not in read), None)
        positions[member] = listed.end if unread is None else Position(listed.end.run, unread.number - 1)
        if unread is not None or listed.more:
            complete_ms, more = min(complete_ms, (unread or listed.entries[-1]).time_ms), True
    return replace(cursor, complete_ms=max(cursor.complete_ms, complete_ms), positions=positions, ahead={}), more


class DuplicateFilter:
    """Remembers a hash of each recently delivered key and value, so that a change is delivered once even if several
    replicas list it."""

    def __init__(self) -> None:
        self._state_hashes_by_key: dict[bytes, bytes] = {}

    def is_new(self, key: bytes, state: object) -> bool:
        name, content = xxh3_64_digest(key), xxh3_64_digest(repr(state).encode())
        before = self._state_hashes_by_key.pop(name, None)
        self._state_hashes_by_key[name] = content
        if len(self._state_hashes_by_key) > REMEMBERED_KEYS_MAX:
            del self._state_hashes_by_key[next(iter(self._state_hashes_by_key))]
        return before != content
