"""Samples a node's requests, to find the keys that are used most and those that may have become large.

A request that is not sampled costs one decrement. The gap between samples adapts to the load, so that each measuring
period has about `SAMPLES_WANTED` samples. The gap is also randomised, or a key in a repeating pattern of requests might
never be sampled.
"""

from collections import deque
from typing import Final

SAMPLES_WANTED: Final = 500
HOT_KEY_SAMPLES_MIN: Final = 3
"""A key with fewer samples than this is not reported as hot, unless every request was sampled."""
PERIODS_KEPT: Final = 12
"""How many past measuring periods the report of hot keys covers."""
KEYS_KEPT: Final = 64
"""How many of a period's hottest keys are kept."""
KEYS_MAX: Final = 8_192
"""The most distinct keys that are counted in one period."""
GROWN_KEYS_MAX: Final = 512
"""Small writes add no more keys to `TrafficSampler.grown` once it has this many. Large writes may fill it to twice this
size."""
LARGE_PUT_BYTES: Final = 16_384


class KeyUse:
    """The estimated reads and writes of one key, and the number of samples behind them."""

    def __init__(self) -> None:
        self.reads = 0
        self.writes = 0
        self.samples = 0


class TrafficSampler:
    """Samples requests. Callers decrement `countdown` for each request, and call `sample` when it reaches 0."""

    def __init__(self, now_ms: float) -> None:
        self.countdown = 1
        self.grown: dict[tuple[int, bytes, bytes], int] = {}
        """Maps each (partition, bucket, key) that may have become large to the size of its latest write
        (`node.admin.reports.large_keys`)."""
        self._sampling_interval = 1
        # The state of a private random generator, so that sampling does not consume the simulator's random numbers.
        self._random_state = 1
        self._period_samples = 0
        self._period_requests = 0
        self._period_began_ms = now_ms
        self._use_by_key: dict[tuple[bytes, bytes], KeyUse] = {}
        self._past_periods: deque[tuple[float, dict[tuple[bytes, bytes], KeyUse]]] = deque()

    def sample(self, bucket: bytes, key: bytes, is_write: bool) -> None:
        weight = self._sampling_interval
        use = self._use_by_key.get((bucket, key))
        if use is None:
            use = KeyUse()
            if len(self._use_by_key) < KEYS_MAX:
                self._use_by_key[(bucket, key)] = use
        use.samples += 1
        if is_write:
            use.writes += weight
        else:
            use.reads += weight
        self._period_requests += weight
        self._period_samples += 1
        if self._period_samples % (2 * SAMPLES_WANTED) == 0:
            self._sampling_interval *= 4
        self._random_state = self._random_state * 48_271 % 2_147_483_647
        self.countdown = 1 + self._random_state % (2 * self._sampling_interval - 1)

    def note_write(self, partition: int, bucket: bytes, key: bytes, size_bytes: int, changes_elements: bool) -> None:
        """Add the key to `grown` if the write is large or changes a collection.

        Small writes may fill only half of `grown`, which leaves room for large ones.
        """
        is_large = size_bytes >= LARGE_PUT_BYTES
        if (is_large or changes_elements) and len(self.grown) < (2 * GROWN_KEYS_MAX if is_large else GROWN_KEYS_MAX):
            self.grown[(partition, bucket, key)] = size_bytes

    def end_period(self, now_ms: float) -> None:
        order = sorted([(-use.reads - use.writes, name) for name, use in self._use_by_key.items()])
        self._past_periods.append(
            (self._period_began_ms, {pair[1]: self._use_by_key[pair[1]] for pair in order[:KEYS_KEPT]})
        )
        if len(self._past_periods) > PERIODS_KEPT:
            self._past_periods.popleft()
        self._sampling_interval = max(1, self._period_requests // SAMPLES_WANTED)
        self.countdown = min(self.countdown, self._sampling_interval)
        self._use_by_key = {}
        self._period_began_ms = now_ms
        self._period_samples = 0
        self._period_requests = 0

    @property
    def began_ms(self) -> float:
        """The beginning of the time that `hottest` covers."""
        return self._past_periods[0][0] if self._past_periods else self._period_began_ms

    def hottest(self, now_ms: float) -> list[tuple[bytes, bytes, float, float]]:
        """The most used keys of the recent periods, hottest first, as (bucket, key, reads per s, writes per s)."""
        totals: dict[tuple[bytes, bytes], KeyUse] = {}
        periods = [period[1] for period in self._past_periods]
        periods.append(self._use_by_key)
        for uses in periods:
            for name, use in uses.items():
                total = totals.setdefault(name, KeyUse())
                total.reads += use.reads
                total.writes += use.writes
                total.samples += use.samples
        seconds = max(1.0, (now_ms - self.began_ms) / 1000)
        order: list[tuple[int, tuple[bytes, bytes]]] = []
        for name, use in totals.items():
            if use.samples >= min(HOT_KEY_SAMPLES_MIN, use.reads + use.writes):
                order.append((-use.reads - use.writes, name))
        names = [pair[1] for pair in sorted(order)[:KEYS_KEPT]]
        return [(one[0], one[1], totals[one].reads / seconds, totals[one].writes / seconds) for one in names]
