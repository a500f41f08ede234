"""docs/reference/metrics.md, generated from the table of series."""

from typing import Final

from tools.reference.markdown import document, table

from quorate.adapters.host_metrics import WORKER_SERIES
from quorate.adapters.metrics import SERIES, Series

_INTRODUCTION: Final = """
Every node serves these series at `GET /metrics` on its HTTP port, in the Prometheus text format.
[Monitoring](../operate/monitoring.md) shows how to scrape them, and the
[runbook](../operate/runbook.md) explains the alerts.

- Counters start at 0 with each process. `process_…` and `python_gc_…` are the standard series of the Python client
  library.
- Latencies are measured at the coordinator, without the client's network. Under load, one request in eight is timed and
  counted eight times; `quorate_requests_total` counts every request.
- Each `quorate_bucket_…` and `quorate_user_…` metric has only its 100 highest series. The bucket `:others` stands for
  those without properties, and `:maxmemory` for all that this limit covers. Every node reports the same bucket gauges,
  so take their `max`. Counters are for one node, so take their `sum`.
- Histograms have four buckets for each power of two, from 31 µs to a minute, so a quantile is at most 25% too high.
"""
_WORKERS: Final = "A host's shared HTTP port serves the series of all its workers, with the label `worker`, and these:"


def page() -> str:
    """The text of docs/reference/metrics.md."""
    sections = []
    for kind in ("gauge", "counter", "histogram"):
        rows = [(_selector(row), f"{row.help} {row.advice}".strip()) for row in SERIES if row.kind == kind]
        sections += [f"## {kind.capitalize()}s", table(("series and labels", "meaning, and what to watch for"), rows)]
    rows = [(f"`{row.name}{{worker}}`", row.help) for row in WORKER_SERIES]
    sections += ["## Workers", _WORKERS, table(("series and labels", "meaning"), rows)]
    return document("Metrics", _INTRODUCTION, *sections)


def _selector(series: Series) -> str:
    return f"`{series.name}{{{','.join(series.labels)}}}`" if series.labels else f"`{series.name}`"
