"""Operations on all keys that match a pattern and that the user may read.

They list the keys page by page, check the user's rights for each page, and stop if the client disconnects.
"""

from collections.abc import Sequence
from functools import partial
from typing import Final

from msgspec.structs import replace

from quorate.base import databases, steps
from quorate.base.errors import CallerError
from quorate.base.failure import Failure
from quorate.base.keyspace import ALL_BUCKETS, split_name
from quorate.base.limits import COMMAND_BYTES_MAX, LIST_PAGE_KEYS_MAX
from quorate.data.fan_out import read_each
from quorate.data.key_patterns import KeyPattern
from quorate.data.keys import Key
from quorate.data.session import Failed, Session, raise_if_failure, stop_if_abandoned
from quorate.data.types import generic
from quorate.interface.reports.bucket_sizes import ClusterSizes
from quorate.interface.store import Store
from quorate.values.key_summary import summary_of

LISTED_KEYS_MAX: Final = 10_000
"""A database of up to this many keys is counted with quorum reads, which see every write and expiry at once."""
LISTED_MS_MAX: Final = 250
"""After this long, the counters' figure is used anyway. Other databases' keys, or dead ones, may be in the way."""
_JOINED_PAGES_MAX: Final = 20
"""The most extra pages that one `scan` reads in order to find enough matches."""
_SAMPLED_KEYS: Final = 32
_NAME_OVERHEAD_BYTES: Final = 8
"""The bytes that each name adds to a reply, beyond its own length."""


async def _list_page(
    session: Session,
    pattern: KeyPattern,
    cursor: str,
    limit: int,
    to_write: bool = False,
    only: Sequence[bytes] = (),
    segment: tuple[int, int] = (0, 1),
) -> tuple[list[bytes], str]:
    """Return a page of names, and the cursor of the next page.

    If `only` or the user's rights name specific buckets, they are listed one by one, and the cursor begins with its
    bucket. Otherwise a single listing covers all buckets.
    """
    rights = session.account.rights(to_write)
    buckets = sorted(only) or pattern.buckets(rights)
    at, _, inside = cursor.partition(".")
    later = [ALL_BUCKETS] if buckets is None else [bucket for bucket in buckets if bucket.hex() >= at]
    found: list[bytes] = []
    for place, bucket in enumerate(later):
        if place and len(found) >= limit:
            return found, f"{bucket.hex()}."
        # Use the cursor only in the bucket that it belongs to. That bucket may be skipped now, if the user has lost the
        # right to read it.
        request = pattern.request(bucket, limit - len(found), inside if bucket.hex() == at else "", rights)
        page = await session.keys(replace(request, segment=segment))
        session.renew_rights()
        found += pattern.names(bucket, page, session.account)
        if page.cursor:
            return found, f"{bucket.hex()}.{page.cursor}"
    return found, ""


class NamePages:
    """Iterates over the matching names, a page at a time. A page may be empty."""

    def __init__(
        self, session: Session, pattern: KeyPattern, to_write: bool = False, only: Sequence[bytes] = ()
    ) -> None:
        self._only_buckets = only
        self._needs_write_right = to_write
        self._session = session
        self._pattern = pattern
        self._cursor: str | None = None

    @property
    def has_ended(self) -> bool:
        return self._cursor == ""

    def restart(self) -> None:
        self._cursor = None

    def __aiter__(self) -> NamePages:
        return self

    async def __anext__(self) -> list[bytes]:
        session = self._session
        if self.has_ended:
            raise StopAsyncIteration
        if self._cursor is not None:
            await session.pause()  # Yield, because the store may return every page without waiting.
        if not session.connected:
            raise Failed(Failure("unavailable", "the client closed the connection"))
        names, self._cursor = await _list_page(
            session, self._pattern, self._cursor or "", LIST_PAGE_KEYS_MAX, self._needs_write_right, self._only_buckets
        )
        return names


async def list_writable_if_few(
    session: Session, pattern: KeyPattern, limit: int, only: Sequence[bytes], with_sizes: bool
) -> dict[Key, int] | None:
    """Return all keys in the pattern's buckets that the user may write, or None if one page cannot hold them.

    Each has the size of its name and value if `with_sizes`, and otherwise 0.
    """
    rights = session.account.rights(True)
    buckets = sorted(only) or pattern.buckets(rights)
    found: dict[Key, int] = {}
    for bucket in [ALL_BUCKETS] if buckets is None else buckets:
        if len(found) >= limit:
            return None
        page = await session.keys(replace(pattern.request(bucket, limit - len(found), "", rights), values=with_sizes))
        session.renew_rights()
        if page.cursor:
            return None
        for place, name in enumerate(page.keys):
            key = split_name(name) if bucket == ALL_BUCKETS else (bucket, name)
            found[key] = summary_of(key[1], page.results[place]).size_bytes if with_sizes else 0
    return found


async def scan(
    session: Session, pattern: KeyPattern, cursor: str, count: int, type_name: str, found_min: int = 0
) -> tuple[list[bytes], str]:
    """Return one page of names, optionally of a single type, and the cursor of the next page.

    About `count` keys are examined. If fewer than `found_min` match, a bounded number of further pages is added.
    """
    found, cursor = await _list_page(session, pattern, cursor, min(max(count, found_min), LIST_PAGE_KEYS_MAX))
    for _ in range(_JOINED_PAGES_MAX):
        if len(found) >= found_min or not cursor:
            break
        await session.pause()
        more, cursor = await _list_page(session, pattern, cursor, LIST_PAGE_KEYS_MAX)
        found += more
    if type_name:
        keys = list(map(split_name, found))
        types = await read_each(session, keys, session.get, lambda _, value: generic.type_in(value))
        found = [name for name, held in zip(found, types, strict=True) if held == type_name]
    return found, cursor


async def names(session: Session, pattern: KeyPattern) -> list[bytes]:
    """Return all matching names, as KEYS does. Raises `CallerError` if they are too large for one reply."""
    found: list[bytes] = []
    total_bytes = 0
    async for page in NamePages(session, pattern):
        found += page
        size = sum(map(len, page)) + _NAME_OVERHEAD_BYTES * len(page)
        total_bytes += size
        if total_bytes > COMMAND_BYTES_MAX:
            raise CallerError(f"the names have more than {COMMAND_BYTES_MAX} bytes; use SCAN, or a narrower pattern")
        session.hold(size)
    return found


def require_listable(node: Store, pattern: KeyPattern, rights: list[bytes]) -> None:
    """Raise `Failed` if a listing would be refused. Commands that may do without one call this first."""
    if pattern.buckets(rights) != []:
        raise_if_failure(node.gate.listing_refusal(pattern.request(pattern.bucket, 1, "", rights)))


async def count(session: Session, node: Store, database: int) -> int:
    """Count the keys of a database. They are all listed only if they are few, or the nodes' counters cannot tell."""
    among = [databases.BUCKETS[database]] if database else session.account.rights(False)
    pattern = KeyPattern(b"*", database, node.gate.table_buckets())
    require_listable(node, pattern, session.account.rights(False))
    pages = NamePages(session, pattern)
    listed = 0
    if await steps.Wait[float](node.admin.estimate_keys) < LISTED_KEYS_MAX:
        listed = await _count_for_a_while(session, pages)  # The counters would have to wait for other keys' syncs.
    while not pages.has_ended:
        sizes = await steps.Wait[ClusterSizes | None](partial(node.admin.cluster_sizes, among=among))
        counted = 0 if sizes is None else sizes.without(node.gate.table_buckets()).database(database).keys
        is_counted = sizes is not None and not sizes.is_estimate
        if is_counted and (listed or counted > LISTED_KEYS_MAX):
            return max(counted, listed)
        listed += await _count_for_a_while(session, pages)
        if not pages.has_ended and (is_counted or counted > LISTED_KEYS_MAX):
            return max(counted, listed)
    return listed


async def _count_for_a_while(session: Session, pages: NamePages) -> int:
    """Count the names in further pages, for `LISTED_MS_MAX` or until there are more than `LISTED_KEYS_MAX`."""
    clock, listed = session.database.clock, 0
    ends_ms = clock.monotonic_ms() + LISTED_MS_MAX
    async for page in pages:
        listed += len(page)
        if clock.monotonic_ms() >= ends_ms or listed > LISTED_KEYS_MAX:
            break
    return listed


async def sample_names(session: Session, node: Store, pattern: KeyPattern) -> list[bytes]:
    """Return some names from a random partition. If that has none, return the first page that is not empty."""
    partitions = node.ring().partitions
    candidates = range(partitions) if pattern.slots is None else pattern.slots.partitions(partitions)
    if not candidates:
        return []
    segment = candidates[int(session.database.random() * len(candidates))], partitions
    found, cursor = await _list_page(session, pattern, "", _SAMPLED_KEYS, segment=segment)
    while cursor and not found:  # The pattern may match only a few of the partition's slots.
        await session.pause()
        stop_if_abandoned(session)
        found, cursor = await _list_page(session, pattern, cursor, LIST_PAGE_KEYS_MAX, segment=segment)
    if found:
        return found
    async for page in NamePages(session, pattern):
        if page:
            return page
    return []
