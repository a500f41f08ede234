"""The series that a node exports can be parsed, and the docs and dashboards name only series that exist."""

import json
import re
import time
from pathlib import Path
from typing import Any

import pytest
from prometheus_client.parser import text_string_to_metric_families

from quorate.adapters.host_metrics import WORKER_SERIES
from quorate.adapters.metrics import SERIES, Metrics, NodeFacts
from quorate.base.measures import BUCKETS, LatencyHistogram, RequestStatistics
from quorate.interface.reports.usage import UsageTotals

DEPLOY = Path(__file__).parents[3] / "deploy"
PROCESS_SERIES = ("process_", "python_gc_")


def make_facts(**report: Any) -> NodeFacts:
    measures = RequestStatistics(0.0)
    measures.gets["ok"] = 3
    measures.get_latency.record(1.1, 3)
    return NodeFacts(
        report={
            "state": "up",
            "uptime_s": 5.5,
            "ring_version": 7,
            "feature_level": 2,
            "in_flight_requests": 1,
            "requests_in_flight_max": 100,
            "overload": {"is_overloaded": True, "overloaded_s": 4.0, "gave_up": 70, "waiting": 9, "users": {"shop": 1}},
            "clients_held_bytes": 40_000,
            "clients_held_bytes_max": 1_000_000,
            "disk_wait_s": 0.0,
            "disk_state": "healthy",
            "sync_ms": 0,
            "auto_replace": {"is_blocked": False, "spares_ready": 1, "spares_down": 0, "last_began_s": None},
            "disk_free_fraction": 0.5,
            "connected_to": ["n2"],
            "peers": {
                'n"2\\': {"state": "up", "reason": "", "latency_ms": 2.0},
                "n3": {"state": "down", "latency_ms": 0},
            },
            "hints": {"bytes_max": 1000, "bytes": 10, "homes": {"n3": {"hints": 2, "bytes": 10}}},
            "partitions_being_filled": 0,
            "not_ready_because": "",
            "trees": {"partitions": 16, "ready": 15, "damaged_records": 0},
            "anti_entropy": {"all_compared_within_s": None},
            "transfer": {},
            "data_bytes": 4096,
            "counters": {"forwards": 9, "read_repairs": 2},
            **report,
        },
        measures=measures,
        loop_lag=LatencyHistogram(),
        connections={"redis": 4, "http": 1},
        partitions_owned=5,
        members=3,
        build={"version": "1", "engine": "memory", "node": "n1", "cluster_id": "c"},
    )


def scrape_samples(given: NodeFacts) -> dict[tuple[str, tuple[tuple[str, str], ...]], float]:
    content_type, text = Metrics(lambda: given).scrape()
    assert content_type.startswith("text/plain")
    families = text_string_to_metric_families(text.decode())
    return {(s.name, tuple(sorted(s.labels.items()))): s.value for family in families for s in family.samples}


def test_the_lag_of_each_region_is_exported_as_a_metric() -> None:
    us = {"delay_ms": 81.0, "hints": 0, "hints_s": 0.0}
    ap = {"delay_ms": 150.0, "hints": 7, "hints_s": 90.5}
    found = scrape_samples(
        make_facts(regions={"us": us, "ap": ap, "sa": {"delay_ms": None, "hints": 0, "hints_s": 0.0}})
    )
    lags = {labels: value for (name, labels), value in found.items() if name == "quorate_region_lag_seconds"}
    assert lags == {(("region", "us"),): 0.081, (("region", "ap"),): 90.5}
    assert found["quorate_region_hints", (("region", "ap"),)] == 7
    assert b"region" not in Metrics(make_facts).scrape()[1], "where there is one, no series names it"


@pytest.mark.skipif(not Path("/proc/self").exists(), reason="prometheus_client reads these metrics from Linux's /proc")
def test_the_metrics_of_the_process_are_included() -> None:
    assert scrape_samples(make_facts())["process_open_fds", ()] > 0


def test_scraped_values_match_the_nodes_state() -> None:
    found = scrape_samples(make_facts())
    assert found["quorate_requests_total", (("kind", "get"), ("result", "ok"))] == 3
    assert found["quorate_requests_total", (("kind", "put"), ("result", "unknown"))] == 0
    assert found["quorate_forwards_total", ()] == 9
    assert found["quorate_events_total", (("event", "read_repairs"),)] == 2
    assert found["quorate_hints", (("home", "n3"),)] == 2
    assert found["quorate_peer_up", (("peer", 'n"2\\'),)] == 1, "names are escaped"
    assert found["quorate_peer_up", (("peer", "n3"),)] == 0
    assert found["quorate_trees_being_built", ()] == 1
    assert found["quorate_connections", (("interface", "redis"),)] == 4
    assert not [name for name, _ in found if name == "quorate_anti_entropy_age_seconds"], "not known yet"
    assert abs(found["quorate_time_seconds", ()] - time.time()) < 60


def test_overload_is_exported_but_its_users_only_with_the_usage() -> None:
    found = scrape_samples(make_facts())
    assert (found["quorate_overloaded", ()], found["quorate_overloaded_seconds_total", ()]) == (1, 4)
    assert (found["quorate_clients_gave_up_total", ()], found["quorate_clients_waiting", ()]) == (70, 9)
    assert b"shop" not in Metrics(make_facts).scrape()[1]
    assert b'{user="shop"} 1.0' in Metrics(make_facts).scrape(UsageTotals(overload_shares={"shop": 1}))[1]


def test_a_fenced_node_is_reported_as_down_in_the_metrics() -> None:
    assert scrape_samples(make_facts())["quorate_up", ()] == 1
    assert scrape_samples(make_facts(state="fenced"))["quorate_up", ()] == 0


def test_histograms_are_cumulative_and_end_with_the_total() -> None:
    found = scrape_samples(make_facts())
    buckets = [
        (float(dict(labels)["le"]), value)
        for (name, labels), value in found.items()
        if name == "quorate_request_seconds_bucket" and dict(labels)["kind"] == "get"
    ]
    assert len(buckets) == BUCKETS
    values = [value for _, value in sorted(buckets)]
    assert values == sorted(values)
    assert values[-1] == found["quorate_request_seconds_count", (("kind", "get"),)] == 3
    assert min(bound for bound, value in buckets if value) == pytest.approx(0.00125)
    assert found["quorate_request_seconds_sum", (("kind", "get"),)] == pytest.approx(0.0033)


def test_metric_names_follow_the_prometheus_conventions() -> None:
    names = [series.name for series in SERIES]
    assert len(names) == len(set(names))
    for series in SERIES:
        assert re.fullmatch(r"quorate_[a-z_]+", series.name)
        assert series.name.endswith("_total") == (series.kind == "counter"), series.name
        assert series.help.endswith("."), series.name
        assert not series.advice or series.advice.endswith("."), series.name


def test_the_grafana_dashboard_names_only_existing_series() -> None:
    known = {series.name for series in SERIES} | {
        series.name + suffix
        for series in SERIES
        if series.kind == "histogram"
        for suffix in ("_bucket", "_sum", "_count")
    }
    document = json.loads((DEPLOY / "grafana.json").read_text(encoding="utf-8"))
    named = [
        name
        for panel in document["panels"]
        for target in panel["targets"]
        for name in re.findall(r"\b(?:quorate|process|python)_\w+", target["expr"])
    ]
    assert len(named) > 15
    assert set(named) <= known | {series.name for series in WORKER_SERIES}
