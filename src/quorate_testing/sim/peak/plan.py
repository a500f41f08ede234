"""What a seed chooses for its run: the cluster, the crowd, the peak and the fault."""

from typing import Final, NamedTuple

from quorate_testing.sim.base.options import SimOptions
from quorate_testing.sim.base.random_streams import SeededRng
from quorate_testing.sim.peak.requests import KINDS

SHAPES: Final = ((1, 1, 1), (1, 1, 1), (1, 1, 1), (2, 2, 2), (2, 1, 1), (1, 1, 1, 1, 1))
"""The numbers of workers of the hosts."""
TIMEOUTS_MS: Final = (50, 100, 250, 250, 500, 500, 1_000, 1_000, 2_000, 5_000)
FAULTS: Final = ("pause", "kill", "slow disk", "loss", "slow link")
MEASURED_MS: Final = 2_000
"""Goodput is measured over this last part of the peak."""
_CORE_MS: Final = 600
"""The nominal processor time that all nodes together have in one run. It decides what a run really costs."""
_OUTSIDE_PEAK_MS: Final = 3_000
_TIMEOUT_CORE_MS_MIN: Final = 10
"""A timeout is worth at least this much of a real core's time. Less would pass while a node accepts a few clients."""


class Plan(NamedTuple):
    shape: tuple[int, ...]
    as_redis: bool
    conflicts: str
    kinds: tuple[str, ...]
    uses_one_host: bool
    """True if the whole crowd connects to the first host."""
    is_preconnected: bool
    """True if the crowd has enough connections before the peak. Otherwise its pool grows during the peak."""
    timeout_ms: float
    retries: int
    factor: float
    """The peak's arrivals, as a multiple of the capacity."""
    peak_ms: float
    fault: str
    slowdown: float


def _peak_ms(timeout_ms: float) -> float:
    """At twice the capacity, a queue that serves the oldest first needs two timeouts until all its replies are late."""
    return 2 * timeout_ms + MEASURED_MS


def draw_plan(rng: SeededRng, options: SimOptions) -> Plan:
    timeout_ms = rng.choice(TIMEOUTS_MS)
    # A long run of many nodes would need cores so slow that one iteration of a node's loop outlasts its timers.
    shape = rng.choice(SHAPES if timeout_ms <= 1_000 else SHAPES[:1])
    if options.nodes:
        shape = (1,) * max(3, options.nodes)
    known = options.features or tuple(KINDS)
    kinds = tuple(rng.sample(known, min(len(known), rng.choice((1, 1, 1, 3)))))
    as_redis = rng.chance(0.25)
    conflicts = rng.choice(("siblings", "lww", "none"))
    slowdown = sum(shape) * (_peak_ms(timeout_ms) + _OUTSIDE_PEAK_MS) / _CORE_MS
    timeout_ms = max(timeout_ms, round(_TIMEOUT_CORE_MS_MIN * slowdown))
    faults = [kind for kind in FAULTS if kind in options.faults]
    has_fault = rng.chance(0.5) or len(faults) == 1
    uses_one_host = rng.chance(0.3)
    return Plan(
        shape=shape,
        as_redis=as_redis,
        conflicts="none" if as_redis or "multi" in kinds else conflicts,
        kinds=kinds,
        uses_one_host=uses_one_host,
        is_preconnected=rng.chance(0.6),
        timeout_ms=timeout_ms,
        retries=rng.choice((1, 1, 2)),
        factor=rng.choice((2, 3, 4, 6, 10) if timeout_ms <= 1_000 else (2, 3, 4)),
        peak_ms=_peak_ms(timeout_ms),
        fault=rng.choice(faults) if faults and has_fault else "",
        slowdown=slowdown,
    )
