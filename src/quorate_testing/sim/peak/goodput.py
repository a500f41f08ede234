"""Measures goodput and recovery from the crowd's attempts. An attempt is *served* if it succeeded in time."""

from collections.abc import Sequence
from typing import Final

from quorate_testing.sim.peak.crowd import Attempt

FULL_SERVICE_SHARE: Final = 0.9
_STEP_MS: Final = 250


def served_per_s(attempts: Sequence[Attempt], begin_ms: float, end_ms: float) -> float:
    return 1000 * sum(one.is_served and begin_ms <= one.ended_ms < end_ms for one in attempts) / (end_ms - begin_ms)


def served_share(attempts: Sequence[Attempt], begin_ms: float, end_ms: float) -> float:
    """Return the share of served attempts among those that were sent in this period, or 1 if there were none."""
    sent = [one.is_served for one in attempts if begin_ms <= one.sent_ms < end_ms]
    return sum(sent) / len(sent) if sent else 1.0


def recovery_ms(attempts: Sequence[Attempt], begin_ms: float, end_ms: float, crowd_gone_ms: float = 0.0) -> int:
    """Return how long after `begin_ms` full service began, and then lasted until `end_ms`.

    A calm crowd sends few requests. So this judges a whole second at each step, and ignores a single failure. It
    also ignores the limit of connections until `crowd_gone_ms`, because the peak's clients may still wait on theirs.
    """
    later = [one for one in attempts if one.sent_ms >= (crowd_gone_ms if one.is_over_limit else begin_ms)]
    for offset_ms in reversed(range(0, int(end_ms - begin_ms) - 1_000 + 1, _STEP_MS)):
        sent = [one.is_served for one in later if offset_ms <= one.sent_ms - begin_ms < offset_ms + 1_000]
        if sent.count(False) > max(1, (1 - FULL_SERVICE_SHARE) * len(sent)):
            return offset_ms + _STEP_MS
    return 0
