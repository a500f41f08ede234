"""Turns the periods of a node's `OverloadMeter` into its `OverloadReport`."""

from collections import Counter
from collections.abc import Iterable, Mapping
from typing import Final

from quorate.dynamo.load import Load
from quorate.interface.reports.node_report import OverloadReport
from quorate.metadata.users import DEFAULT_USER

SOURCES_REPORTED_MAX: Final = 5


def overload_report(load: Load) -> OverloadReport:
    meter = load.overload
    periods = [period for period in meter.periods if period.is_strained] if meter.is_overloaded else []
    demands = [period.demand for period in periods]
    seconds = sum(period.duration_ms for period in periods) / 1000 or 1.0
    requests = sum(demand.requests for demand in demands)
    users = _largest_shares((demand.by_user for demand in demands), requests)
    addresses = _largest_shares((demand.by_address for demand in demands), requests)
    return OverloadReport(
        is_overloaded=meter.is_overloaded,
        overloaded_s=round(meter.overloaded_ms / 1000, 1),
        gave_up=load.queue.departures.total,
        waiting=meter.count_waiting(),
        gave_up_per_s=round(sum(period.departures for period in periods) / seconds, 1),
        refused_per_s=round(sum(period.refusals for period in periods) / seconds, 1),
        longest_wait_s=round(max((demand.longest_wait_ms for demand in demands), default=0.0) / 1000, 2),
        users={user or DEFAULT_USER: share for user, share in users.items()},
        addresses={address: share for address, share in addresses.items() if address},
    )


def _largest_shares(samples: Iterable[Mapping[str, int]], total: int) -> dict[str, float]:
    counts: Counter[str] = Counter()
    for sample in samples:
        counts.update(sample)
    return {name: round(count / total, 3) for name, count in counts.most_common(SOURCES_REPORTED_MAX)}
