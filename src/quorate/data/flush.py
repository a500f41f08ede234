"""Deletes all keys of a database, or of all databases, that the user may write. Read-only buckets are spared.

All `conflicts=none` buckets are emptied together, by one ring change (`metadata.bucket_epochs`), however few keys they
hold. Deleting the keys of a listing would tear transactions, which can change or create keys in between.

A large always-writable bucket is emptied by a ring change too. A small one is deleted key by key, because that change
needs all members.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from functools import partial
from typing import Final, NamedTuple

from quorate.base import databases, steps
from quorate.base.failure import Failure
from quorate.base.keyspace import ALL_BUCKETS, split_name
from quorate.data.fan_out import for_each
from quorate.data.key_patterns import KeyPattern
from quorate.data.listing import Pages
from quorate.data.session import Failed, Session, checked
from quorate.data.tables import protection
from quorate.data.types import generic
from quorate.dynamo.ring.buckets import DEFAULTS
from quorate.interface.reports.bucket_sizes import SizesPage, SizesRequest
from quorate.interface.store import Admin, ClusterAdmin
from quorate.values.requests import PutRequest

DROPPED_KEYS_MIN: Final = 1_000
"""An always-writable bucket is emptied by a ring change once the listing has found this many keys in it."""
LISTED_KEYS_MAX: Final = 10_000
"""The buckets that match a user's wildcards are found by listing this many keys, and beyond that by their sizes."""
_COUNTED_BUCKETS_MAX: Final = 10_000


class Flushed(NamedTuple):
    keys: int
    """The number of keys that were deleted one by one."""
    buckets: list[bytes]
    """The buckets that were deleted as a whole."""


class Flush:
    """One FLUSHDB or FLUSHALL. `pattern` matches all keys of its databases."""

    def __init__(self, session: Session, cluster: ClusterAdmin, pattern: KeyPattern) -> None:
        self._session = session
        self._cluster = cluster
        self._pattern = pattern
        self._named = list(cluster.buckets())
        """The buckets with properties of their own."""
        self._dropped: list[bytes] = []

    async def run(self) -> Flushed:
        """Delete the keys. If a bucket holds a protected table, nothing is deleted."""
        reached = list(filter(self._reaches, self._named))
        await protection.check_deletion(self._session, reached)
        rights = self._session.account.rights(True)
        listed = self._pattern.buckets(rights)
        if listed is not None or not self._is_transactional(DEFAULTS):
            candidates = reached if listed is None else list(filter(self._reaches, listed))
            await self._require_drop(list(filter(self._is_transactional, candidates)))
            is_done = listed is not None and all(map(self._is_transactional, candidates))
        else:
            await (self._drop_all_transactional() if b"*" in rights else self._drop_matching())
            is_done = all(map(self._is_transactional, reached))
        return Flushed(0 if is_done else await self._delete_always_writable(), self._dropped)

    def _reaches(self, bucket: bytes) -> bool:
        session = self._session
        is_writable = session.account.writes(bucket) and session.store.bucket_properties(bucket).read_only is not True
        return is_writable and self._pattern.lists(bucket)

    def _is_transactional(self, bucket: bytes) -> bool:
        properties = self._session.store.bucket_properties
        return properties(bucket).serialised or properties(bucket, True).serialised

    async def _drop(self, buckets: list[bytes], spared: Sequence[bytes] = ()) -> Failure | None:
        """Empty whole buckets. Returns a failure, without emptying any, if that is not possible now."""
        result: Admin | Failure = await steps.Wait(partial(self._cluster.flush_buckets, buckets, spared=spared))
        if isinstance(result, Failure):
            if result.kind == "unknown":
                raise Failed(result)  # The flush may still take effect, and would then delete keys written after an OK.
            return result
        self._dropped += buckets
        self._session.has_written, self._session.progress = True, f"{len(self._dropped)} buckets deleted, then"
        return None

    async def _require_drop(self, buckets: list[bytes], spared: Sequence[bytes] = ()) -> None:
        if buckets and (failure := await self._drop(buckets, spared)):
            raise Failed(failure)

    async def _drop_all_transactional(self) -> None:
        """Name the exceptions instead of the buckets, because a transaction may be creating another bucket."""
        others = [bucket for bucket in databases.BUCKETS.values() if not self._pattern.lists(bucket)]
        others += [bucket for bucket in self._named if not self._is_transactional(bucket)]
        await self._require_drop([ALL_BUCKETS], others)

    async def _drop_matching(self) -> None:
        """Find the `conflicts=none` buckets that match the user's wildcards, and empty them together."""
        seen: dict[bytes, None] = {}
        is_complete = False
        while not is_complete:
            found, is_complete = await self._list_buckets(seen)
            if not is_complete and not seen:
                found |= await self._buckets_with_keys()
            await self._require_drop([one for one in found if self._reaches(one) and self._is_transactional(one)])
            seen |= found

    async def _list_buckets(self, seen: dict[bytes, None]) -> tuple[dict[bytes, None], bool]:
        """Return buckets with keys, other than those in `seen`, and whether the listing has reached its end."""
        found: list[bytes] = []
        async for page in Pages(self._session, self._pattern, to_write=True):
            found += [bucket for bucket, _ in map(split_name, page) if bucket not in seen]
            if len(found) > LISTED_KEYS_MAX:
                return dict.fromkeys(found), False
        return dict.fromkeys(found), True

    async def _buckets_with_keys(self) -> dict[bytes, None]:
        """Ask single replicas for their buckets. That is fast at any size, but may miss a bucket that is very new."""
        found: dict[bytes, None] = {}
        request = SizesRequest()
        while self._session.connected:
            page: SizesPage = checked(await steps.Wait(partial(self._cluster.bucket_sizes, request)))
            found |= dict.fromkeys([one.name for one in page.buckets if self._reaches(one.name)])
            if not page.cursor:
                return found
            request = SizesRequest(cursor=page.cursor)
        raise Failed(Failure("unavailable", "the client closed the connection"))

    async def _delete_always_writable(self) -> int:
        """Empty the always-writable buckets. Returns the number of keys that were deleted one by one."""
        session, deleted, may_drop = self._session, 0, True
        whole = self._pattern.is_everything and session.account.everything and not self._is_transactional(DEFAULTS)
        seen: Counter[bytes] = Counter()
        pages = Pages(session, self._pattern, to_write=True)
        async for page in pages:
            keys = list(map(split_name, page))
            wanted = {one: self._is_left(one) for one in dict(keys)}
            keys = [key for key in keys if wanted[key[0]]]
            buckets = [ALL_BUCKETS if whole else bucket for bucket, _ in keys]
            seen.update(buckets)
            large = [bucket for bucket in dict.fromkeys(buckets) if seen[bucket] >= DROPPED_KEYS_MIN]
            if large and may_drop:
                if await self._drop(large, list(filter(self._is_transactional, self._named))) is None:
                    if whole:
                        break
                    pages.restart()  # The cursor became invalid when its bucket was deleted.
                    continue
                may_drop = False
            if len(seen) > _COUNTED_BUCKETS_MAX:
                seen = Counter(dict(seen.most_common(_COUNTED_BUCKETS_MAX // 2)))
            if not deleted and not self._dropped:
                session.progress = ""  # If a delete fails, `for_each` then reports how many succeeded.
            await for_each(session, keys, lambda key: generic.delete_patiently(session, PutRequest(*key, delete=True)))
            deleted += len(keys)
            session.progress = f"at least {deleted} keys deleted, then"
        return deleted

    def _is_left(self, bucket: bytes) -> bool:
        return self._reaches(bucket) and not self._is_transactional(bucket) and bucket not in self._dropped
