"""Deletes all keys of a database, or of all databases, that the user may write, except in read-only buckets and tables.

All `conflicts=none` buckets are emptied together, by one ring change (`metadata.bucket_epochs`). Listing the keys and
then deleting them could remove half of a transaction that commits in between. Listing the buckets first has the same
flaw. So if a user's rights have wildcards, such as `app*`, the ring change includes those wildcards. A flush of a few
keys, as is typical of test suites, takes a much cheaper path: one commit deletes them if their leader confirms that
nothing was written since the listing began.

A large always-writable bucket is emptied by a ring change too. A small one is deleted key by key, because such a ring
change needs all members to be reachable.

Only a ring change can be undone. So buckets with the property `undo` take the cheap paths only if the flush would keep
nothing anyway (`metadata.undo`). Otherwise one ring change empties the buckets of both kinds, before any key is
deleted. If that change is impossible, the flush is refused.
"""

from collections import Counter
from functools import partial
from itertools import filterfalse
from typing import Final, NamedTuple

from quorate.base import databases, steps
from quorate.base.failure import Failure
from quorate.base.keyspace import ALL_BUCKETS, BATCH_KEY_PREFIX, DEFAULT_BUCKET, split_name
from quorate.data import events
from quorate.data.fan_out import for_each
from quorate.data.key_patterns import KeyPattern
from quorate.data.keys import Key
from quorate.data.listing import NamePages, list_writable_if_few, require_listable
from quorate.data.run_command import outcome_of
from quorate.data.session import Failed, Session
from quorate.data.types import generic
from quorate.dynamo.ring.buckets import DEFAULTS
from quorate.interface.notifications.protocol import TRACKS
from quorate.interface.store import Admin, Store
from quorate.interface.undo import RemovalForecast
from quorate.metadata.bucket_epochs import Author, is_wildcard, names_matching, wildcard_name
from quorate.metadata.undo import KeyCounts
from quorate.values.requests import PutRequest
from quorate.values.transactions.protocol import CommitResult

COMMITTED_KEYS_MAX: Final = 100
"""The most keys that a flush deletes in one commit. Beyond this, a ring change is cheaper."""
DROPPED_KEYS_MIN: Final = 1_000
"""An always-writable bucket is emptied by a ring change once the listing has found this many keys in it."""
LISTED_PAGES_MAX: Final = 10
"""Once the key listing exceeds this many pages, one ring change empties all always-writable buckets. Continuing could
take long, because the listing also scans the buckets that the flush spares."""
_COUNTED_BUCKETS_MAX: Final = 10_000
"""The most buckets for which a flush keeps a count of the keys that it has listed."""
_LISTED_BUCKETS_MAX: Final = 3
"""The most buckets whose keys are listed one bucket at a time. Beyond this, a ring change is as cheap."""
_COMMIT_ATTEMPTS: Final = 2
"""The commit is retried once, because the first attempt fails if this node has not yet received the leader's last log
entry."""
_RECORD_OVERHEAD_BYTES: Final = 32
"""What a record adds to its key and value, at least. An overestimate would make every flush change the ring."""
_ABSENT_KEY: Final = BATCH_KEY_PREFIX + b"flush"
"""A dummy key, which a flush deletes if it has found no keys, so that the leader still confirms the listing."""


class Flushed(NamedTuple):
    keys: int
    """The number of keys that were deleted by name."""
    buckets: list[bytes]
    """The buckets that were deleted as a whole."""


class _BucketScope(NamedTuple):
    buckets: list[bytes]
    """The names of the buckets to empty, and wildcards that match further ones (`metadata.bucket_epochs`)."""
    spared: list[bytes]
    """The buckets to keep although a wildcard matches them."""


class Flush:
    """One FLUSHDB or FLUSHALL. `pattern` matches all keys of its databases."""

    def __init__(self, session: Session, cluster: Store, pattern: KeyPattern, by: Author) -> None:
        self._by = by
        self._session = session
        self._cluster = cluster
        self._pattern = pattern
        self._configured_buckets = list(cluster.buckets())
        """The buckets that have their own settings, and so are listed in the ring."""
        self._dropped_buckets: list[bytes] = []
        rights = session.account.rights(True)
        listed = pattern.buckets(rights)
        among = pattern.among(rights) if listed is None else ()
        self._bucket_names = listed or [right for right in among if not right.endswith(b"*")]
        self._wildcards = [wildcard_name(right[:-1]) for right in among if right.endswith(b"*")]

    async def run(self) -> Flushed:
        require_listable(self._cluster, self._pattern, self._session.account.rights(True))
        deleted = await self._delete_keys()
        if self._cluster.quotas.full:  # The client's next write should find the room.
            await steps.Wait[None](self._cluster.quotas.refresh)
        return Flushed(deleted, self._dropped_buckets)

    async def forecast(self) -> RemovalForecast:
        """Compute what `run` would do, and change nothing."""
        forecast = partial(self._cluster.admin.undo.forecast_removal, *self._select_buckets(True, False), self._by)
        result: RemovalForecast | Failure = await steps.Wait(forecast)
        if isinstance(result, Failure):
            raise Failed(result)
        return result

    async def _delete_keys(self) -> int:
        """Empty all buckets, and return the number of keys that were deleted by name."""
        always_writable = self._select_buckets(False)
        if self._cluster.admin.undo.versions().keeps_any(*always_writable):
            everything = self._select_buckets(True, False)
            sizes = await self._list_keys_if_few(everything)
            if sizes is not None and self._may_delete_by_key(sizes):
                # If this commit is impossible, change the ring for both kinds. Weighed alone, the `conflicts=none` keys
                # could replace a part of the larger, earlier flush.
                transactional = self._select_buckets(True)
                committed = await self._delete_in_one_commit(transactional) if transactional.buckets else 0
                if committed is not None:
                    keys = [key for key in sizes if not self._is_transactional(key[0])]
                    await self._delete_each(keys)
                    return committed + len(keys)
            if failure := await self._drop_buckets(everything, self._by):
                raise Failed(failure)
            return 0
        deleted = await self._delete_transactional()
        return deleted + (await self._delete_remaining_keys(always_writable) if always_writable.buckets else 0)

    async def _delete_transactional(self) -> int:
        scope = self._select_buckets(True)
        deleted = await self._delete_in_one_commit(scope) if scope.buckets else 0
        if deleted is None and (failure := await self._drop_buckets(scope, self._by)):
            raise Failed(failure)
        return deleted or 0

    def _may_delete_by_key(self, sizes: dict[Key, int]) -> bool:
        counts = KeyCounts(Counter(), Counter(), True)
        for (bucket, _), size_bytes in sizes.items():
            counts.by_bucket[bucket] += 1
            counts.bytes_by_bucket[bucket] += size_bytes + _RECORD_OVERHEAD_BYTES
        return self._cluster.admin.undo.versions().may_flush_by_key(counts, self._by)

    def _select_buckets(self, *kinds: bool) -> _BucketScope:
        """Select the buckets to empty, among those for which `_is_transactional` gives one of `kinds`."""

        def is_wanted(bucket: bytes) -> bool:
            return self._should_flush(bucket) and self._is_transactional(bucket) in kinds

        if self._is_transactional(DEFAULTS) not in kinds:
            named = names_matching(self._wildcards, self._configured_buckets)
            return _BucketScope(list(filter(is_wanted, dict.fromkeys([*self._bucket_names, *named]))), [])
        # Use wildcards with exceptions, because a list of buckets could miss one that a transaction is creating.
        known = names_matching(self._wildcards, [*databases.BUCKETS.values(), *self._configured_buckets])
        return _BucketScope(
            [*filter(is_wanted, self._bucket_names), *self._wildcards], list(filterfalse(is_wanted, known))
        )

    def _should_flush(self, bucket: bytes) -> bool:
        session = self._session
        is_writable = session.account.writes(bucket) and session.store.bucket_properties(bucket).read_only is not True
        return is_writable and self._pattern.lists(bucket)

    def _is_transactional(self, bucket: bytes) -> bool:
        properties = self._session.store.bucket_properties
        return properties(bucket).uses_consensus or properties(bucket, True).uses_consensus

    async def _delete_in_one_commit(self, scope: _BucketScope) -> int | None:
        """Try to delete the `conflicts=none` keys in one commit. Returns their number, or None if nothing was done."""
        session, store = self._session, self._session.database.store
        has_wildcards = any(map(is_wildcard, scope.buckets))
        # Only a ring change invalidates client-side caches. So do not use a commit if any may exist.
        if store.notifications.interest & TRACKS:
            return None
        for _ in range(_COMMIT_ATTEMPTS if has_wildcards or len(scope.buckets) <= _LISTED_BUCKETS_MAX else 0):
            only = [] if has_wildcards else scope.buckets
            position: int = await steps.Wait(partial(store.transactions().log_position, only=only, spared=scope.spared))
            sizes = await self._list_keys_if_few(scope) if position else None
            if sizes is None:
                return None
            keys = [key for key in sizes if self._is_transactional(key[0])]
            if not self._may_delete_by_key({key: sizes[key] for key in keys}):
                return None
            # Even an empty listing needs the leader's confirmation, because it can miss a key that is being renamed. So
            # if the listing is empty, delete a dummy key.
            absent = (next(filterfalse(is_wildcard, scope.buckets), DEFAULT_BUCKET), _ABSENT_KEY)
            result: CommitResult | Failure = await steps.Wait(
                partial(store.transactions().delete_at, position, keys or [absent])
            )
            if isinstance(result, Failure):
                if result.kind == "unknown":
                    raise Failed(result)
                return None
            if result.done:
                session.has_written, session.progress = True, f"{len(keys)} keys deleted, then"
                for key in keys:
                    session.note(key, [events.DELETED])
                return len(keys)
        return None

    async def _list_keys_if_few(self, scope: _BucketScope) -> dict[Key, int] | None:
        """List the keys to delete, of both kinds if `scope` has wildcards. Returns None if the listing fails, or if the
        keys are too many for one commit. If a bucket has `undo`, each key comes with its size."""
        only = [] if any(map(is_wildcard, scope.buckets)) else scope.buckets
        session = self._session.fork()
        has_undo = self._cluster.admin.undo.versions().keeps_any(*scope)
        sizes = await outcome_of(
            session, list_writable_if_few(session, self._pattern, COMMITTED_KEYS_MAX, only, has_undo)
        )
        if sizes is None or isinstance(sizes, Failure):
            return None
        return {key: size_bytes for key, size_bytes in sizes.items() if self._should_flush(key[0])}

    async def _drop_buckets(self, scope: _BucketScope, by: Author | None = None) -> Failure | None:
        """Empty whole buckets, for good unless `by` is given. Returns a failure, without emptying any, if that is not
        possible now."""
        flush = partial(self._cluster.admin.flush_buckets, scope.buckets, spared=scope.spared, by=by)
        result: Admin | Failure = await steps.Wait(flush)
        if isinstance(result, Failure):
            if result.kind == "unknown":
                # Do not fall back to another method: this flush may still take effect, and would then delete keys
                # written after the client got its OK.
                raise Failed(result)
            return result
        self._dropped_buckets += scope.buckets
        self._session.has_written, self._session.progress = True, f"{len(self._dropped_buckets)} buckets deleted, then"
        return None

    async def _delete_remaining_keys(self, scope: _BucketScope) -> int:
        """List the remaining keys, and empty their buckets. Returns the number of keys deleted one by one."""
        session, deleted, may_drop, page_count = self._session, 0, True, 0
        whole = self._pattern.is_everything and session.account.everything and ALL_BUCKETS in scope.buckets
        seen: Counter[bytes] = Counter()
        only = [] if any(map(is_wildcard, scope.buckets)) else scope.buckets
        pages = NamePages(session, self._pattern, True, only)
        async for page in pages:
            page_count += 1
            keys = list(map(split_name, page))
            wanted = {one: self._needs_key_deletes(one) for one in dict(keys)}
            keys = [key for key in keys if wanted[key[0]]]
            buckets = [ALL_BUCKETS if whole else bucket for bucket, _ in keys]
            seen.update(buckets)
            large = [bucket for bucket in dict.fromkeys(buckets) if seen[bucket] >= DROPPED_KEYS_MIN]
            drops_all = ALL_BUCKETS in large or page_count > LISTED_PAGES_MAX
            if (large or drops_all) and may_drop:
                if await self._drop_buckets(scope if drops_all else _BucketScope(large, [])) is None:
                    if drops_all:
                        break
                    pages.restart()  # The cursor became invalid when its bucket was deleted.
                    continue
                may_drop = False
            if len(seen) > _COUNTED_BUCKETS_MAX:
                seen = Counter(dict(seen.most_common(_COUNTED_BUCKETS_MAX // 2)))
            if not deleted and not self._dropped_buckets:
                session.progress = ""  # Clear this, so that `for_each` reports how many deletes succeeded if one fails.
            await self._delete_each(keys)
            deleted += len(keys)
            session.progress = f"at least {deleted} keys deleted, then"
        return deleted

    async def _delete_each(self, keys: list[Key]) -> None:
        session = self._session
        await for_each(session, keys, lambda key: generic.delete_with_retries(session, PutRequest(*key, delete=True)))

    def _needs_key_deletes(self, bucket: bytes) -> bool:
        is_emptied = bucket in self._dropped_buckets or self._is_transactional(bucket)
        return self._should_flush(bucket) and not is_emptied
