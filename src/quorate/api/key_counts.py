"""Caches the cluster-wide key counts that `INFO keyspace` shows, because some clients send INFO on every connection.

They come from the nodes' counters. Where those cannot tell, as during a recount, the list of buckets supplies
estimates. That may read records, so a node spends at most 1% of its time on it.
"""

from collections.abc import Callable
from functools import partial
from math import inf
from typing import Final

from quorate.base.databases import FUNCTIONS_BUCKET, NUMBER_BY_BUCKET
from quorate.base.failure import Failure
from quorate.base.keyspace import DEFAULT_BUCKET
from quorate.base.ports import Clock, Scheduler
from quorate.base.steps import Wait, run
from quorate.interface.reports.bucket_sizes import BucketSize, ClusterSizes, Size, SizesPage, SizesRequest
from quorate.interface.store import Store
from quorate.metadata.users import USERS_MAX, Account

COUNT_VALID_MS: Final = 1_000
LIST_VALID_MS_MAX: Final = 600_000
RETRY_MS_MAX: Final = 60_000
VALIDITY_FACTOR: Final = 100
"""The list of buckets stays valid for this multiple of the time that it took."""
PAGES_MAX: Final = 32
WAITERS_MAX: Final = 64

Reply = Callable[[ClusterSizes], None]


class _Count:
    """The latest count for one set of rights."""

    def __init__(self) -> None:
        self.sizes = ClusterSizes({}, Size())
        self.due_ms = 0.0
        self.is_running = False
        self.waiters: dict[Reply, None] = {}

    def release(self, reply: Reply) -> None:
        if reply in self.waiters:
            del self.waiters[reply]
            reply(self.sizes)


class KeyCounts:
    """Caches the number of keys that each user may read."""

    def __init__(self, store: Store, clock: Clock, scheduler: Scheduler) -> None:
        self._store = store
        self._clock = clock
        self._scheduler = scheduler
        self._counts: dict[tuple[bytes, ...], _Count] = {}
        self._buckets: list[BucketSize] | None = None
        self._list_due_ms = 0.0

    def get(self, account: Account, patience_ms: float, reply: Reply) -> None:
        """Reply with a recent count, or after `patience_ms` with the last one."""
        if len(self._counts) > USERS_MAX:
            self._counts.clear()
        count = self._counts.setdefault(tuple(account.rights(False)), _Count())
        if not count.is_running and self._clock.monotonic_ms() >= count.due_ms:
            count.is_running = True
            run(self._refresh(account, count))
        if not count.is_running or len(count.waiters) >= WAITERS_MAX:
            reply(count.sizes)
            return
        waiter = partial(reply)  # A script's later INFO has an equal callback, which this timer must not release.
        count.waiters[waiter] = None
        self._scheduler.call_later(patience_ms, partial(count.release, waiter))

    async def _refresh(self, account: Account, count: _Count) -> None:
        counted = await Wait[ClusterSizes | None](partial(self._store.admin.cluster_sizes, among=account.rights(False)))
        count.sizes = counted or await self._estimate(account) or count.sizes
        count.is_running = False
        count.due_ms = self._clock.monotonic_ms() + COUNT_VALID_MS
        for reply in list(count.waiters):
            count.release(reply)

    async def _estimate(self, account: Account) -> ClusterSizes | None:
        if self._clock.monotonic_ms() >= self._list_due_ms:
            await self._list_buckets()
        if self._buckets is None:
            return None
        now_ms = self._clock.wall_ms()
        sizes: dict[bytes, Size] = {}
        for one in self._buckets:
            if (
                account.reads(one.name)
                and one.name != FUNCTIONS_BUCKET
                and one.name not in self._store.gate.table_buckets()
            ):
                name = one.name if one.name in NUMBER_BY_BUCKET else DEFAULT_BUCKET
                size = Size(one.keys, expiring=one.expiring, mean_expiry_ms=now_ms + one.mean_ttl_ms)
                sizes[name] = sizes.get(name, Size()) + size
        return ClusterSizes(sizes, Size(), is_estimate=True)

    async def _list_buckets(self) -> None:
        self._list_due_ms = inf
        begun_ms = self._clock.monotonic_ms()
        cursor = ""
        buckets: list[BucketSize] = []
        valid_ms_max = RETRY_MS_MAX
        for _ in range(PAGES_MAX):
            page = await Wait[SizesPage | Failure](partial(self._store.admin.bucket_sizes, SizesRequest(cursor=cursor)))
            if isinstance(page, Failure):
                break
            buckets += page.buckets
            cursor = page.cursor
            if not cursor:
                self._buckets = buckets
                valid_ms_max = LIST_VALID_MS_MAX
                break
        now_ms = self._clock.monotonic_ms()
        self._list_due_ms = now_ms + min(valid_ms_max, VALIDITY_FACTOR * (now_ms - begun_ms))
