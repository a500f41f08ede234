"""Serves a node's metrics to Prometheus, by reading every series in `series` during each scrape.

It uses a custom collector, because the library's own counters take a lock for every increment.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from itertools import accumulate

from prometheus_client import CONTENT_TYPE_LATEST, CollectorRegistry, GCCollector, ProcessCollector, generate_latest
from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, HistogramMetricFamily, Metric
from prometheus_client.registry import Collector

from quorate.adapters.metrics.series import SERIES, Facts, Series
from quorate.base.measures import BOUNDS_MS, LatencyHistogram

REGIONAL = "quorate_region_"
"""Series with this prefix are left out if the cluster has only one region."""
_BOUNDS = [repr(bound / 1000) for bound in BOUNDS_MS]


class Metrics(Collector):
    """Produces the response to `GET /metrics`. It calls `facts` once for each scrape."""

    def __init__(self, facts: Callable[[], Facts]) -> None:
        self._facts = facts
        self._registry = CollectorRegistry(auto_describe=False)  # Otherwise registering would scrape the node.
        self._registry.register(self)
        ProcessCollector(registry=self._registry)
        GCCollector(registry=self._registry)

    def collect(self) -> Iterator[Metric]:
        facts = self._facts()
        families = (_family(series, facts) for series in SERIES)
        return (family for family in families if family.samples or not family.name.startswith(REGIONAL))

    def scrape(self) -> tuple[str, bytes]:
        """Return the content type and the body of the response."""
        return CONTENT_TYPE_LATEST, generate_latest(self._registry)


def _family(series: Series, facts: Facts) -> Metric:
    if series.kind == "histogram":
        histograms = HistogramMetricFamily(series.name, series.help, labels=series.labels)
        for labels, histogram in series.read(facts):
            histograms.add_metric(labels, _cumulative(histogram), histogram.sum_ms / 1000)
        return histograms
    kind = CounterMetricFamily if series.kind == "counter" else GaugeMetricFamily
    family = kind(series.name, series.help, labels=series.labels)
    for labels, value in series.read(facts):
        family.add_metric(labels, value)
    return family


def _cumulative(histogram: LatencyHistogram) -> list[tuple[str, float]]:
    """Convert `histogram` to Prometheus buckets: each upper bound in seconds, and the number of requests within it."""
    return list(zip([*_BOUNDS, "+Inf"], accumulate(histogram.counts), strict=True))
