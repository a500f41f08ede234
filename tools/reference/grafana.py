"""deploy/grafana.json, generated from a list of panels, which is easier to review than Grafana's JSON."""

import json
from typing import Any

_COLUMNS = 3
_WIDTH, _HEIGHT = 8, 8
_BY_NODE = "{{instance}} {{worker}}"


def _quantile(share: str, series: str, by: str) -> str:
    return f"histogram_quantile({share}, sum by (le, {by}) (rate({series}_bucket[$__rate_interval])))"


def _rate(series: str, by: str = "instance, worker") -> str:
    return f"sum by ({by}) (rate({series}[$__rate_interval]))"


def _top_rates(series: str, by: str, legend: str = "") -> tuple[str, str]:
    return f"topk(10, {_rate(series, by)})", f"{{{{{by}}}}} {legend}".strip()


def _top_buckets(series: str) -> tuple[str, str]:
    return f"topk(10, max by (bucket) ({series}))", "{{bucket}}"


PANELS: tuple[tuple[str, str, tuple[tuple[str, str], ...]], ...] = (
    ("Requests by result", "reqps", ((_rate("quorate_requests_total", "kind, result"), "{{kind}} {{result}}"),)),
    ("Latency, p50", "s", ((_quantile("0.5", "quorate_request_seconds", "kind"), "{{kind}}"),)),
    ("Latency, p99.9", "s", ((_quantile("0.999", "quorate_request_seconds", "kind"), "{{kind}}"),)),
    ("Waiting for a quorum", "short", (("quorate_requests_in_flight", _BY_NODE), ("quorate_requests_in_flight_max",
      "max " + _BY_NODE))),
    ("Loop lag, p99", "s", ((_quantile("0.99", "quorate_loop_lag_seconds", "instance, worker"), _BY_NODE),)),
    ("Hedges, retries, fallbacks", "ops", (
        (_rate("quorate_reads_hedged_total"), "hedged " + _BY_NODE),
        (_rate("quorate_reads_retried_total"), "retried " + _BY_NODE),
        (_rate("quorate_writes_to_fallbacks_total"), "fallbacks " + _BY_NODE),
    )),
    ("Overloaded, share of the time", "percentunit", ((_rate("quorate_overloaded_seconds_total"), _BY_NODE),)),
    ("Clients that give up, and refusals", "ops", (
        (_rate("quorate_clients_gave_up_total"), "gave up " + _BY_NODE),
        (_rate("quorate_requests_shed_total"), "refused " + _BY_NODE),
    )),
    ("Users: share of an overload", "percentunit", (
        ("topk(10, max by (user) (quorate_user_overload_fraction))", "{{user}}"),
    )),
    ("Hints by replica", "short", (("sum by (home) (quorate_hints)", "{{home}}"),)),
    ("Hints delivered", "ops", ((_rate("quorate_hints_delivered_total"), _BY_NODE),)),
    ("Peers seen as up", "short", (("sum by (peer) (quorate_peer_up)", "{{peer}}"),)),
    ("Read repair and anti-entropy", "ops", (
        (_rate("quorate_read_repairs_total"), "read repairs " + _BY_NODE),
        (_rate("quorate_anti_entropy_received_records_total"), "received " + _BY_NODE),
    )),
    ("Oldest comparison", "s", (("quorate_anti_entropy_age_seconds", _BY_NODE),)),
    ("Partitions left to transfer", "short", (("quorate_transfer_partitions_left", _BY_NODE),)),
    ("Regions behind", "s", (("max by (region) (quorate_region_lag_seconds)", "{{region}}"),)),
    ("Data", "bytes", (("quorate_storage_bytes", _BY_NODE),)),
    ("Disk free", "percentunit", (("quorate_disk_free_fraction", _BY_NODE),)),
    ("Buckets: share of the limit", "percentunit", (_top_buckets("quorate_bucket_used_fraction"),)),
    ("Buckets: live size", "bytes", (_top_buckets("quorate_bucket_live_bytes"),)),
    ("Buckets: dead size", "bytes", (_top_buckets("quorate_bucket_dead_bytes"),)),
    ("Buckets: commands", "ops", (
        _top_rates("quorate_bucket_reads_total", "bucket", "reads"),
        _top_rates("quorate_bucket_writes_total", "bucket", "writes"),
    )),
    ("Buckets: bytes written", "Bps", (_top_rates("quorate_bucket_written_bytes_total", "bucket"),)),
    ("Buckets: evictions and refusals", "ops", (
        _top_rates("quorate_bucket_evictions_total", "bucket", "evicted"),
        _top_rates("quorate_bucket_refusals_total", "bucket", "refused"),
    )),
    ("Users: commands", "ops", (_top_rates("quorate_user_commands_total", "user"),)),
    ("Users: traffic", "Bps", (
        _top_rates("quorate_user_received_bytes_total", "user", "in"),
        _top_rates("quorate_user_sent_bytes_total", "user", "out"),
    )),
    ("Users: waiting connections", "short", (_top_rates("quorate_user_wait_seconds_total", "user"),)),
    ("Workers up", "short", (("sum by (instance) (quorate_worker_up)", "{{instance}}"),)),
    ("Ring version", "short", (("quorate_ring_version", _BY_NODE),)),
)  # fmt: skip
"""The dashboard's panels. Each has a title, a unit, and pairs of a query expression and its legend."""


def dashboard() -> dict[str, Any]:
    """The dashboard, as Grafana imports it."""
    source = {"type": "prometheus", "uid": "${datasource}"}
    panels = [
        {
            "id": number + 1,
            "type": "timeseries",
            "title": title,
            "datasource": source,
            "gridPos": {
                "x": number % _COLUMNS * _WIDTH, "y": number // _COLUMNS * _HEIGHT, "w": _WIDTH, "h": _HEIGHT,
            },
            "fieldConfig": {"defaults": {"unit": unit, "min": 0}, "overrides": []},
            "targets": [
                {"refId": chr(ord("A") + index), "datasource": source, "expr": expression, "legendFormat": legend}
                for index, (expression, legend) in enumerate(expressions)
            ],
        }
        for number, (title, unit, expressions) in enumerate(PANELS)
    ]  # fmt: skip
    return {
        "title": "Quorate",
        "uid": "quorate",
        "schemaVersion": 39,
        "refresh": "10s",
        "time": {"from": "now-30m", "to": "now"},
        "templating": {
            "list": [{"name": "datasource", "type": "datasource", "query": "prometheus", "label": "Data source"}]
        },
        "panels": panels,
    }


def text() -> str:
    """The text of deploy/grafana.json."""
    return json.dumps(dashboard(), indent=1, ensure_ascii=False) + "\n"
