"""`quorate status` and `quorate top` show hosts, and workers only on request or when they are in trouble."""

import re
from contextlib import closing

import msgspec
import pytest

from quorate.base.time_parts import TimeParts
from quorate.cli.inspection.problems import problems_of
from quorate.cli.main import run
from quorate.cli.output.hosts import addresses_text
from quorate.interface.reports.activity import HotKey, NodeLoad, SlowEntry, TopDocument
from quorate.interface.reports.documents import ClusterDocument
from quorate.interface.reports.key_clients import KeyClient
from tests.support.protocols.partial_replies import typed
from tests.unit.cli.scripted_cluster import encode_json_reply, report_without_plan
from tests.unit.cli.scripted_node import ScriptedNode
from tests.unit.cli.status_documents import status_document

WORKERS = [f"h{host}.{index}" for host in (1, 2, 3) for index in range(1, 9)]
DOWN = {"state": "unreachable", "reason": "no connection"}
BUSY = {
    "live_bytes": 100 << 30,
    "disk_free_fraction": 0.5,
    "requests": {"get": {"ok": 5, "not_found": 1, "unavailable": 1_000}, "put": {"ok": 2}},
    "latency_ms": {"get": {"p99": 0.5}, "put": {"p99": None}},
    "hints": {"bytes": 9, "bytes_max": 99, "homes": {"x": {"hints": 100_000, "bytes": 9}}},
}


def status_with(changes):
    return status_document(dict.fromkeys(WORKERS, BUSY) | changes)


@pytest.fixture
def show(capfd, monkeypatch):
    """Run a command whose main request gets `document`, and return what it prints into a pipe."""
    monkeypatch.delenv("COLUMNS", raising=False)
    replies = {b"KV.TRANSFERS": report_without_plan(1), b"KV.STALENESS": {"n": 3, "r": 2, "w": 2, "ready": True}}

    def call(document, *words, code=None):
        with closing(ScriptedNode(lambda sent: encode_json_reply(replies.get(sent[0], document)))) as node:
            assert code in (run([*words, "--node", node.address]), None)
        return capfd.readouterr().out

    return call


def rows_of(text):
    """Return the cells of the table, by node and column."""
    titles, *rows = [re.split("  +", line.strip()) for line in text.splitlines() if re.match(r" +(node|h\d)", line)]
    return {row[0]: dict(zip(titles, row, strict=True)) for row in rows}


def test_a_hosts_row_has_its_workers_sums_and_worst_values(show):
    slow = BUSY | {"disk_free_fraction": 0.2, "latency_ms": {"get": {"p99": 2500}}}
    rows = rows_of(show(status_with({"h2.5": slow}), "status", "--wide"))
    assert list(rows) == ["h1", "h2", "h3"]
    sums = {"live": "800.0 GiB", "hints": "800000", "failed": "8000", "gets": "48", "puts": "16"}
    assert rows["h2"].items() >= (sums | {"free": "20%", "get p99": "2500", "put p99": "–"}).items()


@pytest.mark.parametrize("report", [DOWN, {"trees": {"damaged_records": 1}}, {"partitions_being_filled": 3}])
def test_a_worker_in_trouble_is_listed_below_its_host_which_comes_first(show, report):
    rows = rows_of(show(status_with({"h2.5": report}), "status"))
    assert list(rows) == ["h2", "h2.5", "h1", "h3"]
    assert rows["h2"]["live"] == "≥700.0 GiB"


@pytest.mark.parametrize("report", [DOWN, {"disk_free_fraction": 0.01}, {"partitions_being_filled": 3}])
def test_a_problem_of_a_whole_host_takes_one_line_and_one_row(show, report):
    document = status_with(dict.fromkeys(WORKERS[16:], report))
    (line,) = problems_of(typed(ClusterDocument, document))
    assert "h3 " in line
    assert list(rows_of(show(document, "status"))) == ["h3", "h1", "h2"]


def test_status_fits_100_columns_with_every_worker_listed(show):
    text = show(status_with(dict.fromkeys(WORKERS[15:], DOWN)), "status", "--workers")
    assert max(map(len, text.splitlines())) <= 100
    assert all("put p99" in rows_of(text)[name] for name in WORKERS)


def test_status_names_a_buckets_only_leader_and_counts_the_others_by_host(show):
    leader = {"groups": {"leading": ["a", "b"]}}
    text = show(status_with({"h1.2": leader, "h1.3": leader | {"led_buckets": ["jobs"]}, "h3.4": leader}), "status")
    assert "jobs: h1.3" in text and "h1 (4), h3.4 (2)" in text


def test_top_shows_clients_as_text_and_the_parts_that_matter(show):
    name = "shop\x1b[2J"
    hot = HotKey("b", "k", b"k", 9, 0, [KeyClient(name, "10.0.0.7:*", "ann", 9)])
    parts = TimeParts(0.1, 20, 79.9, 0, "h3.4")
    slow = [SlowEntry("h1.1", 0, 100, ["SET"], "h:1", name, parts), SlowEntry("h2.1", 0, 50, ["GET"], "h:2")]
    text = show(msgspec.to_builtins(TopDocument([hot], [], slow, 1.0)), "top")
    assert "\x1b" not in text and text.count("shop") == 2 and "10.0.0.7:*" in text
    assert "hosts 79.9 (h3.4), disk 20.0 " in text and "GET" in text


def test_top_lists_hosts_and_saturated_workers(show):
    nodes = [NodeLoad(name, name[:2], 10, 5, 0, 0.95 if name == "h2.5" else 0.1, 1 << 20) for name in WORKERS]
    document = msgspec.to_builtins(TopDocument([], [], [], 1.0, nodes=nodes))
    rows = rows_of(show(document, "top"))
    assert list(rows) == ["h1", "h2", "h2.5", "h3"]
    assert rows["h2"].items() >= {"gets/s": "80.0", "cores": "1.65 of 8", "busiest": "95%"}.items()
    assert rows_of(show(document, "top", "--workers")).keys() >= set(WORKERS)


def test_consecutive_addresses_are_shown_as_a_range() -> None:
    assert addresses_text(["[::1]:7401", "[::1]:7402", "[::1]:7403"]) == "[::1]:7401-7403"
    assert addresses_text(["127.0.0.1:7401"]) == "127.0.0.1:7401"
    assert addresses_text(["a:1", "a:3"]) == "a:1, a:3"
    assert addresses_text(["a:1", "b:2"]) == "a:1, b:2"


@pytest.mark.parametrize(
    ("field", "text"), [("not_ready_because", "is not ready"), ("cannot_vote_because", "cannot vote")]
)
def test_status_fails_with_the_reason_of_a_host_or_worker_that_is_up_but_unfit(show, field, text):
    show(status_with({}), "status", code=0)
    reports = {name: BUSY | {field: "a reason"} for name in ("h1.2", *WORKERS[16:])}
    lines = show(status_with(reports), "status", code=1).splitlines()
    assert [line for line in lines if "a reason" in line] == [f"{name} {text}: a reason." for name in ("h1.2", "h3")]
