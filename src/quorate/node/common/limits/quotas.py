"""Compares the cluster's sizes with their limits (`metadata.size_limits`), and knows which buckets are full.

Every node polls the members' counters while a limit is set (`limit_survey`), so a limit is soft by about a second of
writes. Only the client's node refuses a write, before it begins.

A cache evicts (`node.upkeep.buckets.eviction`), and writers that outrun eviction wait (`cache_ceiling`). It is full
only if the keys that it cannot evict reach the limit, or if eviction is stuck.
"""

from collections import Counter
from collections.abc import Callable
from functools import partial
from math import ceil
from typing import Final, NamedTuple

from quorate.base.failure import Code, Failure
from quorate.base.keyspace import bucket_name
from quorate.dynamo.parts import Parts
from quorate.metadata.redis_settings import NO_EVICTION
from quorate.metadata.size_limits import ALL_DATABASES, SizeLimit, limit_names, size_limits
from quorate.metadata.table_names import is_table_bookkeeping
from quorate.metadata.view import NodeView
from quorate.node.common.limits.cache_ceiling import CacheCeiling
from quorate.node.common.limits.eviction_shares import Share, StallWatch, share_by_rank, share_by_size
from quorate.node.common.limits.key_uses import MISDATED_MS, KeyUses
from quorate.node.common.limits.limit_survey import LimitSurvey, Measure
from quorate.node.common.limits.sizes import Sizes
from quorate.replica.sizes.counters import OTHERS
from quorate.replica.storage import NodeStorage

MEASURE_VALID_MS: Final = 3_000
"""A node whose poll is overdue by more, for example after a pause, neither evicts nor refuses."""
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
    """How much this node should evict while the cluster is above a limit. That may be nothing."""

    limit: SizeLimit
    size_bytes: int
    share: Share
    measure: Measure


class Quotas:
    """Implements `interface.quotas.QuotaState`. Its task is idle while no limit is set."""

    def __init__(self, parts: Parts, view: NodeView, storage: NodeStorage, sizes: Sizes) -> None:
        self._ports = parts.ports
        self._view = view
        self._hybrid_clock = storage.hybrid_clock
        self.survey = LimitSurvey(parts, view, storage, sizes)
        self.uses = KeyUses()
        self.limits = size_limits(view.metadata)
        self.full: dict[bytes, Failure] = {}
        self.evictions: Counter[bytes] = Counter()
        self.refusals: Counter[bytes] = Counter()
        self.database_bytes: int | None = None
        self.excesses: dict[bytes, Excess] = {}
        """By the limit's name. Each poll replaces them."""
        self.on_excess: list[Callable[[], None]] = []
        self._epochs = view.bucket_epochs
        self.measures: dict[SizeLimit, Measure] = {}
        self._valid_until_ms = 0.0
        self._complete_ms = float("-inf")
        """When a poll has last counted all keys."""
        self._ceilings: dict[tuple[SizeLimit, bool], CacheCeiling] = {}
        """By limit and `Measure.is_complete`: keys that count again after an outage are no reason to stop writers."""
        self._stalls: dict[SizeLimit, StallWatch] = {}
        self.interval_ms = _POLL_MS
        """The present time between polls."""
        self._evicted_bytes: Counter[bytes] = Counter()
        """What this node has evicted for each limit since the latest poll began, which may have missed it."""
        self._waiting_writes: list[Callable[[], None]] = []
        self._awaiting_poll: list[Callable[[None], None]] = []
        self._task = parts.ports.tasks.add("quotas", self._poll, 0 if self.limits else None)
        self.survey.on_rest_ended.append(self._task.hurry)

    def on_ring(self) -> None:
        """Forget what a new limit or a flush has outdated, so that the very next write finds room."""
        before = set(self.limits)
        self.limits = size_limits(self._view.metadata)
        if not before and not self.limits:
            return
        kept = {one.name for one in self.limits if one in before and not self._was_flushed(one)}
        self._epochs = self._view.bucket_epochs
        self.excesses = {}
        self._ceilings = {key: one for key, one in self._ceilings.items() if key[0].name in kept}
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

    def reached_limits(self, bucket: bytes, key: bytes) -> list[bytes]:
        name = bucket_name(bucket)
        found = [one for one in limit_names(name) if one in self.full]
        return found if found and self._is_current() and not is_table_bookkeeping(name, key) else []

    def refusal(self, bucket: bytes, key: bytes) -> Failure | None:
        """The failure for a write that would grow the key."""
        reached = self.reached_limits(bucket, key)
        return self.full[reached[0]] if reached else None

    def _is_current(self) -> bool:
        return self._ports.clock.monotonic_ms() < self._valid_until_ms

    def delay(self, retry: Callable[[], None]) -> bool:
        """Call `retry` when `full` changes. Returns False if too many writes are waiting."""
        if len(self._waiting_writes) >= WAITING_WRITES_MAX:
            return False
        self._waiting_writes.append(retry)
        return True

    def refresh(self, done: Callable[[None], None]) -> None:
        self._awaiting_poll.append(done)
        self._task.hurry()

    def poll_now(self) -> None:
        self._task.hurry()

    def count_refusal(self, bucket: bytes) -> None:
        self.refusals[self._label(bucket_name(bucket))] += 1

    def count_eviction(self, bucket: bytes) -> None:
        self.evictions[self._label(bucket)] += 1

    def count_freed(self, limit: SizeLimit, size_bytes: int) -> None:
        self._evicted_bytes[limit.name] += size_bytes
        if excess := self.excesses.get(limit.name):
            self.excesses[limit.name] = excess._replace(size_bytes=excess.size_bytes - size_bytes)

    def bytes_to_evict(self, limit: SizeLimit) -> int:
        excess = self.excesses.get(limit.name)
        return 0 if excess is None or excess.limit != limit or not self._is_current() else excess.size_bytes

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
        clock = self._ports.clock
        began_ms = clock.monotonic_ms()
        version = self._view.version
        evicts = any(one.policy != NO_EVICTION for one in self.limits)
        # Eviction needs exact sizes. Older ones would make it remove the same excess twice.
        age_ms_max = 0 if awaiting or evicts else _FAST_POLL_MS
        if awaiting or self.excesses or began_ms >= self._valid_until_ms:
            self.survey.wake()
        measures = await self.survey.measure(self.limits, self.measures, age_ms_max) if self.limits else {}
        if version != self._view.version:  # The limits may have changed, or a bucket may have been flushed.
            self._awaiting_poll += awaiting
            return 0
        interval_ms = self._next_interval_ms(measures)
        self.interval_ms = interval_ms
        if all(one.is_complete for one in measures.values()):
            self._complete_ms = began_ms
        # Members adopt a new ring at different moments. A brief gap in the counts must not open a full bucket.
        if awaiting or not 0 < began_ms - self._complete_ms < 2 * _POLL_MS:
            self._valid_until_ms = began_ms + interval_ms + MEASURE_VALID_MS
            self._compare_with_limits(measures)
        if evicts:  # Round up, so that a use ranks after the writes that came before it.
            self.uses.set_time(clock.wall_ms() + interval_ms)
            self.uses.needs_all_writes = self._hybrid_clock.ahead_ms(clock.wall_ms()) > MISDATED_MS
        else:
            self.uses.stop()
        for done in awaiting:
            self._ports.scheduler.call_soon(partial(done, None))
        return interval_ms if self.limits else None

    def _next_interval_ms(self, measures: dict[SizeLimit, Measure]) -> int:
        is_urgent = False
        for limit, measure in measures.items():
            change_bytes = abs(measure.live_bytes - self.measures.get(limit, Measure()).live_bytes)
            mark_bytes = limit.eviction_mark_bytes if measure.evictable_bytes else limit.size_bytes
            is_urgent |= limit.size_bytes < _SMALL_LIMIT_BYTES or _excess_bytes(limit, measure) > 0
            is_urgent |= abs(mark_bytes - measure.live_bytes) < _LOOKAHEAD_POLLS * change_bytes
        return max(_FAST_POLL_MS if is_urgent else _POLL_MS, _POLL_MS_PER_MEMBER * len(self._view.names))

    def _compare_with_limits(self, measures: dict[SizeLimit, Measure]) -> None:
        self.measures = measures
        self.database_bytes = next((measures[one].live_bytes for one in measures if one.name == ALL_DATABASES), None)
        full: dict[bytes, Failure] = {}
        self.excesses = {}
        self._stalls = {
            limit: self._stalls.get(limit) or StallWatch(self._ports.clock.monotonic_ms())
            for limit, measure in measures.items()
            if measure.own_bytes and _excess_bytes(limit, measure) > 0
        }
        for limit, measure in measures.items():
            if limit in self._stalls:
                share = self._own_share(limit, measure)
                wanted = ceil(share.fraction * _excess_bytes(limit, measure)) - self._evicted_bytes[limit.name]
                self.excesses[limit.name] = Excess(limit, wanted, share, measure)
            if (failure := self._failure_for_writes(limit, measure)) is not None:
                full[limit.name] = failure
        self._set_full(full)
        if self.excesses:
            for listener in self.on_excess:
                listener()

    def _own_share(self, limit: SizeLimit, measure: Measure) -> Share:
        clock = self._ports.clock
        if self._stalls[limit].is_stalled(measure, clock.monotonic_ms()):
            return share_by_size(measure)
        return share_by_rank(measure, _excess_bytes(limit, measure), self._ports.number, clock.wall_ms())

    def _failure_for_writes(self, limit: SizeLimit, measure: Measure) -> Failure | None:
        self._ceilings.pop((limit, not measure.is_complete), None)
        ceiling = self._ceilings.setdefault((limit, measure.is_complete), CacheCeiling(limit.size_bytes))
        state = ceiling.judge(measure.certain_bytes, self._ports.clock.monotonic_ms())
        if state == "stuck" or measure.unevictable_bytes >= limit.size_bytes:
            return Failure("caller", limit.full_message(), code=Code.BUCKET_FULL)
        return EVICTION_BEHIND if state == "wait" else None


def _excess_bytes(limit: SizeLimit, measure: Measure) -> int:
    return min(measure.evictable_bytes, measure.certain_bytes - limit.eviction_mark_bytes)
