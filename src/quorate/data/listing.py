"""Operations on all keys that match a pattern and that the user may read.

They go through the keys page by page, follow changes of the user's rights, and end if the client disconnects.
"""

from __future__ import annotations

from typing import Final

from quorate.core.errors import CallerError
from quorate.core.keyspace import ALL_BUCKETS, split_name
from quorate.core.limits import COMMAND_BYTES_MAX, LIST_PAGE_KEYS_MAX
from quorate.core.store import Failure, PutRequest
from quorate.data.fan_out import for_each
from quorate.data.key_patterns import KeyPattern
from quorate.data.session import Failed, Session
from quorate.data.types import generic

_NAME_BYTES: Final = 8
"""What a name takes in a reply, beside its own bytes."""


async def _page(
    session: Session, pattern: KeyPattern, cursor: str, limit: int, to_write: bool = False
) -> tuple[list[bytes], str]:
    """Some names, and the cursor that follows them.

    If the user's rights name the buckets that can match, they are listed one after the other, and a cursor begins with
    its bucket. Otherwise one walk covers all buckets.
    """
    rights = session.account.rights(to_write)
    buckets = pattern.buckets(rights)
    at, _, inside = cursor.partition(".")
    later = [ALL_BUCKETS] if buckets is None else [bucket for bucket in buckets if bucket.hex() >= at]
    found: list[bytes] = []
    for place, bucket in enumerate(later):
        if place and len(found) >= limit:
            return found, f"{bucket.hex()}."
        # Another bucket than the cursor's begins anew. That also covers a change of rights between two pages.
        page = await session.keys(pattern.request(bucket, limit - len(found), inside if bucket.hex() == at else ""))
        session.renew_rights()
        found += pattern.names(bucket, page, session.account)
        if page.cursor:
            return found, f"{bucket.hex()}.{page.cursor}"
    return found, ""


class _Pages:
    """Iterates over the names, a page at a time. A page may be empty."""

    def __init__(self, session: Session, pattern: KeyPattern, to_write: bool = False) -> None:
        self._to_write = to_write
        self._session = session
        self._pattern = pattern
        self._cursor: str | None = None

    def __aiter__(self) -> _Pages:
        return self

    async def __anext__(self) -> list[bytes]:
        session = self._session
        if self._cursor == "":
            raise StopAsyncIteration
        if self._cursor is not None:
            await session.pause()  # The store may answer every page immediately.
        if not session.connected:
            raise Failed(Failure("unavailable", "the client closed the connection"))
        names, self._cursor = await _page(
            session, self._pattern, self._cursor or "", LIST_PAGE_KEYS_MAX, self._to_write
        )
        return names


async def scan(
    session: Session, pattern: KeyPattern, cursor: str, count: int, type_name: str
) -> tuple[list[bytes], str]:
    """One page of names, optionally of one type only, and the cursor of the next page."""
    found, cursor = await _page(session, pattern, cursor, min(count, LIST_PAGE_KEYS_MAX))
    if type_name:
        types = await for_each(session, found, lambda name: generic.type_of(session, split_name(name)))
        found = [name for name, held in zip(found, types, strict=True) if held == type_name]
    return found, cursor


async def names(session: Session, pattern: KeyPattern, count_max: int | None = None) -> list[bytes]:
    found: list[bytes] = []
    total_bytes = 0
    async for page in _Pages(session, pattern):
        found += page
        size = sum(map(len, page)) + _NAME_BYTES * len(page)
        total_bytes += size
        if count_max is not None and len(found) > count_max:
            raise CallerError(f"KEYS finds more than {count_max} keys; use a narrower pattern")
        if total_bytes > COMMAND_BYTES_MAX:
            raise CallerError(f"the names have more than {COMMAND_BYTES_MAX} bytes; use SCAN, or a narrower pattern")
        session.hold(size)
    return found


async def count(session: Session, pattern: KeyPattern) -> int:
    return sum([len(page) async for page in _Pages(session, pattern)])


async def random_name(session: Session, pattern: KeyPattern) -> bytes | None:
    """A name from the first page that has one."""
    async for page in _Pages(session, pattern):
        if page:
            return page[int(session.database.random() * len(page))]
    return None


async def delete_all(session: Session, pattern: KeyPattern) -> int:
    """Delete all matching keys that the user may write. Returns their number."""
    deleted = 0
    async for page in _Pages(session, pattern, to_write=True):
        keys = [key for key in map(split_name, page) if session.account.writes(key[0])]
        if not deleted:
            session.progress = ""  # If a delete fails, `for_each` counts those that are done.
        await for_each(session, keys, lambda key: session.put(PutRequest(*key, delete=True)))
        deleted += len(keys)
        session.progress = f"at least {deleted} keys deleted, then"
    return deleted
