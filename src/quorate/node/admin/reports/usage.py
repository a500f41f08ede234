"""Turns the counts of users, quotas and sizes into the documents of `interface.reports.usage`."""

from collections import deque
from collections.abc import Iterable, Mapping
from heapq import nlargest
from operator import itemgetter
from typing import Final

import msgspec

from quorate.base.databases import NUMBER_BY_BUCKET
from quorate.base.traffic import PERIODS_KEPT
from quorate.interface.reports.activity import text_of
from quorate.interface.reports.bucket_sizes import Size
from quorate.interface.reports.command_log import CommandLog
from quorate.interface.reports.usage import (
    MAXMEMORY,
    OTHER_BUCKETS,
    USAGE_ROWS_MAX,
    BucketUsage,
    Figures,
    UsageDocument,
    UsageTotals,
    UserUsage,
)
from quorate.metadata.redis_settings import NO_EVICTION
from quorate.metadata.size_limits import ALL_DATABASES, is_in_database
from quorate.metadata.users import DEFAULT_USER
from quorate.node.admin.reports.overload import overload_report
from quorate.node.common.component import Component
from quorate.node.common.context import NodeContext
from quorate.node.common.limits.limit_survey import Measure
from quorate.node.common.limits.sizes import REFRESH_MS
from quorate.replica.sizes.counters import OTHERS

WRITERS_MAX: Final = 512
_WRITER_DECAY_PER_PERIOD: Final = 0.995
"""Halves past writes in about 12 minutes. So a full bucket still names its writer after that program has crashed."""
_NEARLY_FULL: Final = 0.8
_USER_FIGURES: Final = ("commands", "received_bytes", "sent_bytes", "waited_ms")
_SAMPLED_FIGURES: Final = ("reads", "writes", "written_bytes")


class NodeUsage(msgspec.Struct, frozen=True):
    """One node's part of a `UsageDocument`."""

    rates: Figures
    writers: list[tuple[tuple[str, str], float]]
    """The recently written bytes of each bucket and user."""


class UsageMeter(Component):
    """Keeps this node's totals, and their growth in each period of the last minute."""

    def __init__(self, node: NodeContext, log: CommandLog) -> None:
        super().__init__(node)
        self._users = log.users
        self._totals: Figures = {figure: {} for figure in _SAMPLED_FIGURES}
        self._periods: deque[tuple[float, Figures]] = deque(maxlen=PERIODS_KEPT + 1)
        """When each period began, and its counts. The last one is open."""
        self._periods.append((self._ports.clock.monotonic_ms(), {}))
        self._writers: dict[tuple[str, str], float] = {}

    def end_period(self) -> None:
        self._take_counts()
        began_ms, counts = self._periods.pop()
        self._periods.append((began_ms, {figure: _highest(values) for figure, values in counts.items()}))
        self._periods.append((self._ports.clock.monotonic_ms(), {}))
        writers = _highest(self._writers, WRITERS_MAX)
        self._writers = {pair: size * _WRITER_DECAY_PER_PERIOD for pair, size in writers.items() if size >= 1}
        for user in list(self._users):
            self._users[user].end_period()
            if user != DEFAULT_USER and user not in self._view.metadata.users:
                del self._users[user]
        labels = {OTHER_BUCKETS, *map(text_of, [*NUMBER_BY_BUCKET, *self._view.metadata.buckets.buckets])}
        for figure in _SAMPLED_FIGURES:
            self._totals[figure] = {name: count for name, count in self._totals[figure].items() if name in labels}

    def own_usage(self) -> NodeUsage:
        self._take_counts()
        seconds = max(1.0, (self._ports.clock.monotonic_ms() - self._periods[0][0]) / 1000)
        rates = {
            figure: {name: count / seconds for name, count in _highest(values).items()}
            for figure, values in _sum_figures([counts for _, counts in self._periods]).items()
        }
        return NodeUsage(rates, list(_highest(self._writers, WRITERS_MAX).items()))

    async def totals(self) -> UsageTotals:
        sizes = await self.sizes()
        self._take_counts()
        # Export zeros, because Prometheus does not count the first value of a series as an increase.
        zeros = {one.bucket: 0.0 for one in sizes if one.bucket != MAXMEMORY}
        counts = {
            figure: _highest(values if figure in _USER_FIGURES else zeros | values)
            for figure, values in self._totals.items()
        }
        return UsageTotals(counts, sizes, overload_report(self._load).users)

    async def sizes(self) -> list[BucketUsage]:
        """The cluster's counted sizes, with their limits."""
        found = await self._node.sizes.collect(REFRESH_MS)
        sizes = (
            {}
            if found is None
            else {**dict.fromkeys(self._view.metadata.buckets.buckets, Size()), **found.buckets, OTHERS: found.others}
        )
        rows = {_label(name): _row_of(_label(name), size) for name, size in sizes.items()}
        for limit in self._node.quotas.limits:
            name = MAXMEMORY if limit.name == ALL_DATABASES else text_of(limit.name)
            size = sum([sizes[one] for one in limit.counted(sizes)], Size())
            row = BucketUsage(name) if found is None else _row_of(name, size)
            row.max_size = limit.size_bytes
            measure = self._node.quotas.measures.get(limit, Measure())
            if measure.certain_bytes and measure.is_complete:  # Unlike `size`, it ignores an outdated replica.
                row.live_bytes = measure.live_bytes
            if limit.policy != NO_EVICTION:
                row.unevictable_bytes = measure.unevictable_bytes
            has_victims = limit.policy != NO_EVICTION and (size.expiring or not limit.evicts_only_expiring)
            row.when_full = "evict" if has_victims and measure.unevictable_bytes < limit.size_bytes else "refuse"
            rows[name] = row
        return list(rows.values())

    def _take_counts(self) -> None:
        """Add what has happened since the last call to the totals and to the open period."""
        period = self._periods[-1][1]
        configured = self._view.metadata.buckets.buckets
        for user, counts in self._users.items():
            for bucket, sampled in counts.take_samples().items():
                name = text_of(bucket)
                label = name if bucket in configured or bucket in NUMBER_BY_BUCKET else OTHER_BUCKETS
                for figure in _SAMPLED_FIGURES:
                    _add(period.setdefault(figure, {}), name, getattr(sampled, figure))
                    _add(self._totals[figure], label, getattr(sampled, figure))
                _add(self._writers, (name, user), sampled.written_bytes)
                if is_in_database(bucket):
                    _add(self._writers, (MAXMEMORY, user), sampled.written_bytes)
        exact: Figures = {
            figure: {user: getattr(counts, figure) for user, counts in self._users.items()} for figure in _USER_FIGURES
        }
        exact["evictions"] = {_label(name): count for name, count in self._node.quotas.evictions.items()}
        exact["refusals"] = {_label(name): count for name, count in self._node.quotas.refusals.items()}
        for figure, values in exact.items():
            before = self._totals.get(figure, {})
            for name, total in values.items():
                _add(period.setdefault(figure, {}), name, total - before.get(name, 0))
        self._totals |= exact


def merge_usage(sizes: list[BucketUsage], parts: Mapping[str, NodeUsage], missing: list[str]) -> UsageDocument:
    """Combine the nodes' parts. Buckets that refuse writes, or soon will, come first, and then the most written."""
    buckets = {one.bucket: one for one in sizes if one.live_bytes or one.dead_bytes or one.max_size}
    empty = {one.bucket: one for one in sizes if one.bucket not in buckets}
    users: dict[str, UserUsage] = {}
    for figure, rates in _sum_figures([part.rates for part in parts.values()]).items():
        for name, rate in rates.items():
            row = (
                users.setdefault(name, UserUsage(name))
                if figure in _USER_FIGURES
                else buckets.setdefault(name, empty.get(name) or BucketUsage(name))
            )
            setattr(row, f"{figure}_per_s", round(rate, 2))
    writers: dict[tuple[str, str], float] = {}
    for part in parts.values():
        for pair, size in part.writers:
            _add(writers, pair, size)
    for (bucket, user), _ in sorted(writers.items(), key=itemgetter(1)):
        if bucket in buckets:
            buckets[bucket].top_writer = user
    return UsageDocument(
        nlargest(USAGE_ROWS_MAX, buckets.values(), key=_urgency),
        nlargest(USAGE_ROWS_MAX, users.values(), key=lambda one: one.commands_per_s),
        missing,
    )


def _urgency(row: BucketUsage) -> tuple[float, ...]:
    is_urgent = row.when_full == "refuse" and row.used_fraction >= _NEARLY_FULL
    return row.used_fraction if is_urgent else 0, row.written_bytes_per_s, row.reads_per_s, row.live_bytes or 0


def _label(name: bytes) -> str:
    return OTHER_BUCKETS if name == OTHERS else text_of(name)


def _row_of(name: str, size: Size) -> BucketUsage:
    return BucketUsage(name, size.keys, size.live_bytes, size.dead_bytes)


def _add[K](values: dict[K, float], name: K, amount: float) -> None:
    if amount > 0:
        values[name] = values.get(name, 0) + amount


def _highest[K](values: Mapping[K, float], count: int = USAGE_ROWS_MAX) -> dict[K, float]:
    return dict(nlargest(count, values.items(), key=itemgetter(1)))


def _sum_figures(parts: Iterable[Figures]) -> Figures:
    sums: Figures = {}
    for part in parts:
        for figure, values in part.items():
            for name, value in values.items():
                _add(sums.setdefault(figure, {}), name, value)
    return sums
