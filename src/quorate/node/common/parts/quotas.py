"""Compares the cluster's sizes with their limits (`metadata.size_limits`), and knows which buckets are full.

Every node polls the members' counters while a limit is set, so a limit is soft by about a second of writes. Only the
client's node refuses a write, before it begins. Replication, hints, repair and moves therefore need no exception.

A cache evicts from 90% of its limit (`node.upkeep.buckets.eviction`). Above 110%, writes wait for eviction to catch up,
and are refused if it does not.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from functools import partial
from typing import Final, NamedTuple

from quorate.base.failure import Code, Failure
from quorate.base.keyspace import bucket_name
from quorate.base.node_ports import Ports
from quorate.interface.reports.bucket_sizes import Size
from quorate.metadata.redis_settings import NO_EVICTION
from quorate.metadata.size_limits import ALL_DATABASES, SizeLimit, is_in_database, size_limits
from quorate.metadata.table_names import is_table_bookkeeping
from quorate.metadata.view import NodeView
from quorate.node.common.parts.sizes import Sizes, sizes_by_name
from quorate.replica.sizes.counters import OTHERS

EVICTION_SHARE: Final = 0.9
CACHE_SHARE_MAX: Final = 1.1
EVICTION_WAIT_MS_MAX: Final = 10_000
WAITING_WRITES_MAX: Final = 4_096
_POLL_MS: Final = 1_000
_FAST_POLL_MS: Final = 200
_POLL_MS_PER_MEMBER: Final = 25
"""Bounds the messages that polling costs each node of a large cluster."""
_LOOKAHEAD_POLLS: Final = 20
"""Polls are fast while a size changes so quickly that it could reach its limit within this many."""
_SMALL_LIMIT_BYTES: Final = 100_000_000
"""Polls are always fast for a smaller limit, which one second of writes could exceed many times over."""
EVICTION_BEHIND: Final = Failure("overloaded", "the cache is full, and eviction is catching up; try again", [], 100)


class Excess(NamedTuple):
    """How much this node should evict, from the partitions that it counts among `members`."""

    limit: SizeLimit
    size_bytes: int
    members: list[int]


class Quotas:
    """Implements `interface.quotas.QuotaState`. Its task is idle while no limit is set."""

    def __init__(self, ports: Ports, view: NodeView, sizes: Sizes) -> None:
        self._ports = ports
        self._view = view
        self._sizes = sizes
        self.limits = size_limits(view.metadata)
        self.full: dict[bytes, Failure] = {}
        self.evictions: Counter[bytes] = Counter()
        self.refusals: Counter[bytes] = Counter()
        self.database_bytes: int | None = None
        self.excesses: dict[bytes, Excess] = {}
        """By the limit's name. Each poll replaces them."""
        self.on_excess: Callable[[], None] = lambda: None
        self._epochs = view.bucket_epochs
        self._used_bytes: dict[SizeLimit, int] = {}
        self._full_since_ms: dict[SizeLimit, float] = {}
        self._evicted_bytes: Counter[bytes] = Counter()
        """What this node has evicted for each limit since the latest poll began, which may have missed it."""
        self._waiting_writes: list[Callable[[], None]] = []
        self._awaiting_poll: list[Callable[[None], None]] = []
        self._task = ports.tasks.add("quotas", self._poll, 0 if self.limits else None)

    def on_ring(self) -> None:
        """Forget what a new limit or a flush has outdated, so that the very next write finds room."""
        before = set(self.limits)
        self.limits = size_limits(self._view.metadata)
        if not before and not self.limits:
            return
        kept = {one.name for one in self.limits if one in before and not self._was_flushed(one)}
        self._epochs = self._view.bucket_epochs
        self.excesses = {}
        self._set_full({name: failure for name, failure in self.full.items() if name in kept})
        for counts in (self.evictions, self.refusals):
            for name in [name for name in counts if self._label(name) != name]:
                counts[OTHERS] += counts.pop(name)
        self._task.hurry()

    def _was_flushed(self, limit: SizeLimit) -> bool:
        epochs = self._view.bucket_epochs
        if limit.name == ALL_DATABASES:
            return epochs.changed != self._epochs.changed
        return epochs.live(limit.name) != self._epochs.live(limit.name)

    def refusal(self, bucket: bytes, key: bytes) -> Failure | None:
        name = bucket_name(bucket)
        failure = self.full.get(name) or (self.full.get(ALL_DATABASES) if is_in_database(name) else None)
        return None if failure is None or is_table_bookkeeping(name, key) else failure

    def delay(self, retry: Callable[[], None]) -> bool:
        """Call `retry` when `full` changes. Returns False if too many writes are waiting."""
        if len(self._waiting_writes) >= WAITING_WRITES_MAX:
            return False
        self._waiting_writes.append(retry)
        return True

    def refresh(self, done: Callable[[None], None]) -> None:
        self._awaiting_poll.append(done)
        self._task.hurry()

    def count_refusal(self, bucket: bytes) -> None:
        self.refusals[self._label(bucket_name(bucket))] += 1

    def count_eviction(self, limit: SizeLimit, bucket: bytes, size_bytes: int) -> None:
        self.evictions[self._label(bucket)] += 1
        self._evicted_bytes[limit.name] += size_bytes
        if excess := self.excesses.get(limit.name):
            self.excesses[limit.name] = excess._replace(size_bytes=excess.size_bytes - size_bytes)

    def bytes_to_evict(self, limit: SizeLimit) -> int:
        excess = self.excesses.get(limit.name)
        return 0 if excess is None or excess.limit != limit else excess.size_bytes

    def _label(self, name: bytes) -> bytes:
        return name if name in self._view.metadata.buckets.buckets else OTHERS

    def _set_full(self, full: dict[bytes, Failure]) -> None:
        if full != self.full:
            self.full = full
            for retry in self._waiting_writes:
                self._ports.scheduler.call_soon(retry)
            self._waiting_writes = []

    async def _poll(self) -> float | None:
        self._evicted_bytes.clear()
        awaiting = self._awaiting_poll
        self._awaiting_poll = []
        # Eviction needs exact sizes. Older ones would make it remove the same excess twice.
        age_ms_max = 0 if awaiting or any(one.policy != NO_EVICTION for one in self.limits) else _FAST_POLL_MS
        epochs = self._view.bucket_epochs
        replies = await self._sizes.survey(age_ms_max, needs_all_partitions=False) if self.limits else {}
        sizes = sizes_by_name(replies.values())
        if epochs is not self._view.bucket_epochs:  # Leave out the buckets that were flushed during the survey.
            live = self._view.bucket_epochs.live
            sizes = {name: size for name, size in sizes.items() if epochs.live(name) == live(name)}
        own = sizes_by_name([reply for member, reply in replies.items() if member == self._ports.number])
        before = self._used_bytes
        self._used_bytes = {one: _live_bytes(sizes, one.counted(sizes)) for one in self.limits}
        self.database_bytes = next((used for one, used in self._used_bytes.items() if one.name == ALL_DATABASES), None)
        self._compare_with_limits(sizes, own, list(replies))
        for done in awaiting:
            self._ports.scheduler.call_soon(partial(done, None))
        if not self.limits:
            return None
        is_urgent = bool(self.excesses) or any(
            one.size_bytes < _SMALL_LIMIT_BYTES
            or abs(one.size_bytes - used) < _LOOKAHEAD_POLLS * abs(used - before.get(one, 0))
            for one, used in self._used_bytes.items()
        )
        return max(_FAST_POLL_MS if is_urgent else _POLL_MS, _POLL_MS_PER_MEMBER * len(self._view.names))

    def _compare_with_limits(self, sizes: dict[bytes, Size], own: dict[bytes, Size], members: list[int]) -> None:
        now_ms = self._ports.clock.monotonic_ms()
        full: dict[bytes, Failure] = {}
        since_ms: dict[SizeLimit, float] = {}
        self.excesses = {}
        for limit, used in self._used_bytes.items():
            evictable = self._evictable_weight(limit, sizes)
            if evictable:
                share = min(1, self._evictable_weight(limit, own) / evictable)
                wanted = int(share * (used - EVICTION_SHARE * limit.size_bytes)) - self._evicted_bytes[limit.name]
                if wanted > 0:
                    self.excesses[limit.name] = Excess(limit, wanted, members)
            if used >= limit.size_bytes * (CACHE_SHARE_MAX if evictable else 1):
                since_ms[limit] = self._full_since_ms.get(limit, now_ms)
                if evictable and now_ms - since_ms[limit] < EVICTION_WAIT_MS_MAX:
                    full[limit.name] = EVICTION_BEHIND
                else:
                    full[limit.name] = Failure("caller", limit.full_message(), code=Code.BUCKET_FULL)
        self._full_since_ms = since_ms
        self._set_full(full)
        if self.excesses:
            self.on_excess()

    def _evictable_weight(self, limit: SizeLimit, sizes: dict[bytes, Size]) -> int:
        """How much `limit` may evict: bytes, or keys if it takes only those with a TTL, whose bytes are not counted."""
        names = [one for one in limit.counted(sizes) if limit.may_evict_from(one, self._view.bucket(one).properties)]
        return sum([sizes[one].expiring for one in names]) if limit.evicts_only_expiring else _live_bytes(sizes, names)


def _live_bytes(sizes: dict[bytes, Size], names: list[bytes]) -> int:
    return sum([sizes[name].live_bytes for name in names])
