"""Operations on all keys that match a pattern and that the user may read.

They go through the keys page by page, follow changes of the user's rights, and end if the client disconnects.
"""

from __future__ import annotations

from typing import Final

from quorate.core.errors import CallerError
from quorate.core.keyspace import split_name
from quorate.core.limits import COMMAND_BYTES_MAX, LIST_PAGE_KEYS_MAX
from quorate.core.store import Failure, PutRequest
from quorate.data.fan_out import for_each
from quorate.data.key_patterns import KeyPattern
from quorate.data.session import Failed, Session
from quorate.data.types import generic

ALL: Final = KeyPattern(b"*")
_NAME_BYTES: Final = 8
"""What a name takes in a reply, beside its own bytes."""


class _Pages:
    """Iterates over the names, a page at a time. A page may be empty."""

    def __init__(self, session: Session, pattern: KeyPattern) -> None:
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
        page = await session.keys(self._pattern.request(LIST_PAGE_KEYS_MAX, self._cursor or ""))
        self._cursor = page.cursor
        session.renew_rights()
        return self._pattern.names(page, session.account)


async def scan(
    session: Session, pattern: KeyPattern, cursor: str, count: int, type_name: str
) -> tuple[list[bytes], str]:
    """One page of names, optionally of one type only, and the cursor of the next page."""
    page = await session.keys(pattern.request(min(count, LIST_PAGE_KEYS_MAX), cursor))
    found = pattern.names(page, session.account)
    if type_name:
        types = await for_each(session, found, lambda name: generic.type_of(session, split_name(name)))
        found = [name for name, held in zip(found, types, strict=True) if held == type_name]
    return found, page.cursor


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


async def count(session: Session) -> int:
    return sum([len(page) async for page in _Pages(session, ALL)])


async def random_name(session: Session) -> bytes | None:
    """A name from the first page that has one."""
    async for page in _Pages(session, ALL):
        if page:
            return page[int(session.database.random() * len(page))]
    return None


async def delete_all(session: Session) -> int:
    """Delete all keys that the user may write. Returns their number."""
    deleted = 0
    async for page in _Pages(session, ALL):
        keys = [key for key in map(split_name, page) if session.account.writes(key[0])]
        if not deleted:
            session.progress = ""  # If a delete fails, `for_each` counts those that are done.
        await for_each(session, keys, lambda key: session.put(PutRequest(*key, delete=True)))
        deleted += len(keys)
        session.progress = f"at least {deleted} keys deleted, then"
    return deleted
