"""What `quorate hints`, `quorate status` and `strict` report about unreachable nodes."""

import json
from typing import Any

import pytest

from quorate.cli.inspection.problems import problems_of
from quorate.cli.main import run
from quorate.cli.output.tables import size_text
from quorate.interface.reports.documents import ClusterDocument, StalenessDocument, TransfersDocument
from tests.support.protocols.partial_replies import filled, typed
from tests.unit.cli.scripted_node import ScriptedNode
from tests.unit.cli.status_documents import member_status

HINT_BYTES_LIMIT = 1 << 30
COMPARED = {"partitions": 64, "compared": 64, "all_compared_within_s": 72}


def report_with_hints(homes: dict[str, dict[str, int]], **more: Any) -> dict[str, Any]:
    size_bytes = sum(count["bytes"] for count in homes.values())
    return {
        "state": "up",
        "reason": "",
        "hints": {"bytes": size_bytes, "bytes_max": HINT_BYTES_LIMIT, "homes": homes},
        **more,
    }


STATUS_DOCUMENT = {
    "cluster_id": "c",
    "ring_version": 1,
    "partitions": 64,
    "seen_by": "n1",
    "members": [
        member_status(
            "n1",
            **report_with_hints(
                {"n3": {"hints": 2, "bytes": 3000}, "n4": {"hints": 1, "bytes": 100}},
                in_flight_requests=7,
                requests_in_flight_max=320,
                background_rate_per_s=1250,
                peers={
                    "n2": {"state": "up", "reason": "", "latency_ms": 1.25},
                    "n3": {"state": "down", "reason": "connection lost", "latency_ms": 0.0},
                    "n4": {"state": "suspected", "reason": "5 requests unanswered lately", "latency_ms": 900.0},
                },
            ),
        ),
        member_status("n2", **report_with_hints({"n3": {"hints": 4, "bytes": 500}})),
        member_status("n3", state="unreachable", reason="no connection"),
        member_status("n4", **report_with_hints({})),
    ],
}


@pytest.fixture
def asked(request: pytest.FixtureRequest) -> ScriptedNode:
    """The scripted node that the commands query."""
    freshness = {"n": 3, "r": 1, "w": 1, "ready": False, "reason": "not enough measurements yet (2 of 1000)"}
    documents = {
        b"KV.STATUS": STATUS_DOCUMENT,
        b"KV.TRANSFERS": {"ring_version": 1, "plan": None},
        b"KV.STALENESS": freshness,
    }

    def script(command: list[bytes]) -> bytes:
        body = json.dumps(documents.get(command[0], {})).encode()
        return b"$%d\r\n%b\r\n" % (len(body), body)

    node = ScriptedNode(script)
    request.addfinalizer(node.close)
    return node


def test_hints_are_summed_by_replica_and_a_silent_node_is_not_counted_as_empty(
    asked: ScriptedNode, capfd: pytest.CaptureFixture[str]
) -> None:
    assert run(["hints", "--json", "--node", asked.address]) == 0
    found = json.loads(capfd.readouterr().out)
    assert (found["hints"], found["bytes"]) == (7, 3600)
    assert found["homes"] == {"n3": {"hints": 6, "bytes": 3500}, "n4": {"hints": 1, "bytes": 100}}
    assert found["nodes"]["n3"] is None
    assert found["nodes"]["n4"] == {"bytes": 0, "bytes_max": HINT_BYTES_LIMIT, "homes": {}}
    assert asked.commands == [[b"KV.STATUS"]]


def test_hints_are_shown_as_a_table(asked: ScriptedNode, capfd: pytest.CaptureFixture[str]) -> None:
    assert run(["hints", "--node", asked.address]) == 0
    out = capfd.readouterr().out
    rows = [line.split() for line in out.splitlines()]
    assert ["n1", "n3", "2", "2.9", "KiB", "0.0%", "of", "1.0", "GiB"] in rows
    assert ["n4", "1", "100", "bytes"] in rows
    assert ["n3", "no", "answer", "?", "?", "?"] in rows
    assert "7 hints" in out and "n3 6, n4 1" in out


def test_status_shows_the_queried_nodes_view_of_its_peers_with_the_reason(
    asked: ScriptedNode, capfd: pytest.CaptureFixture[str]
) -> None:
    assert run(["status", "--wide", "--node", asked.address]) == 1
    out = capfd.readouterr().out
    rows = {line.split()[0]: line for line in out.splitlines() if "7401" in line}
    assert "7 of 320" in rows["n1"]
    assert "1250/s" in rows["n1"]
    problems = problems_of(typed(ClusterDocument, STATUS_DOCUMENT))
    assert "n1 sees n3 as down: connection lost" in problems
    assert "n1 sees n4 as suspected: 5 requests unanswered lately" in problems
    assert "n1 sees n2" not in out
    assert "1.2 ms" in rows["n2"]
    assert "n3 is unreachable: no connection" in problems


def test_status_reports_a_plan_lagging_rings_and_mixed_versions(
    request: pytest.FixtureRequest, capfd: pytest.CaptureFixture[str]
) -> None:
    reports = [
        {"ring_version": 7, "version": "1.1", "connected_to": ["n2", "n3"], "anti_entropy": COMPARED},
        {"ring_version": 6, "version": "1.0", "connected_to": ["n1"], "anti_entropy": COMPARED},
        {"ring_version": 7, "version": "1.1", "connected_to": ["n1", "n2"], "anti_entropy": COMPARED},
    ]
    reports[1]["sweep"], reports[2]["sweep"] = {"waits_for": ["n9"]}, {"waits_for": ["n8", "n9"]}
    figures = {"in_flight_requests": 8192, "requests_in_flight_max": 8192, "background_rate_per_s": 1250}
    figures |= {"uptime_s": 5000, "disk_free_fraction": 0.31}
    members = [
        member_status(f"n{n}", **report_with_hints({}, **figures, **report))
        for n, report in enumerate(reports, start=1)
    ]
    opinion = {"state": "up", "reason": "", "latency_ms": 102.5}
    members[0]["report"]["peers"] = {"n2": opinion, "n3": opinion}
    transfers = {"ring_version": 7, "plan": "p9", "joining": [], "leaving": ["n3"], "stage": "read old"}

    freshness = {"n": 3, "r": 1, "w": 1, "ready": False, "reason": "not enough measurements yet (2 of 1000)"}
    documents = {
        b"KV.STATUS": {
            **STATUS_DOCUMENT,
            "members": members,
            "awaited": {"members": ["n8", "n9"], "remedy": "run `this`"},
        },
        b"KV.TRANSFERS": transfers,
        b"KV.STALENESS": freshness,
    }

    def script(command: list[bytes]) -> bytes:
        body = json.dumps(documents.get(command[0], {})).encode()
        return b"$%d\r\n%b\r\n" % (len(body), body)

    node = ScriptedNode(script)
    request.addfinalizer(node.close)
    assert run(["status", "--node", node.address]) == 0
    out = capfd.readouterr().out
    assert "plan p9 is in progress: n3 leaves (ring version 7); `quorate transfers` shows its progress" in out
    assert "n2 uses ring version 6; the newest is 7" in out
    assert "n1 uses ring" not in out
    assert "freshness of reads with n=3 r=1 w=1: not enough measurements yet (2 of 1000)" in out
    assert "version 1.1 on n1, n3; version 1.0 on n2" in out
    assert "n2 is not connected to n3" in out
    assert "n3 is not connected" not in out
    assert "Deleted and expired data keeps its space until n8, n9 can be reached." in out.replace("\n", " ")
    assert "If n8, n9 will not come back, run `this`" in out
    assert run(["status", "--json", "--node", node.address]) == 0
    found = json.loads(capfd.readouterr().out)
    assert (found["transfers"], found["staleness"]) == (
        filled(TransfersDocument, transfers),
        filled(StalenessDocument, freshness),
    )


@pytest.mark.parametrize(
    ("overlap", "options", "is_estimated"),
    [(True, [], False), (False, [], True), (True, ["--wide"], True), (True, ["--json"], True)],
)
def test_status_waits_for_an_estimate_of_stale_reads_only_to_show_it(
    asked: ScriptedNode, monkeypatch: pytest.MonkeyPatch, overlap: bool, options: list[str], is_estimated: bool
) -> None:
    monkeypatch.setitem(STATUS_DOCUMENT, "quorums_overlap", overlap)
    run(["status", "--node", asked.address, *options])
    assert [b"KV.TRANSFERS"] in asked.commands
    assert any(command[0] == b"KV.STALENESS" for command in asked.commands) is is_estimated


def test_the_strict_bucket_property_can_be_set(
    request: pytest.FixtureRequest, capfd: pytest.CaptureFixture[str]
) -> None:
    node = ScriptedNode(lambda command: b'$15\r\n{"strict":true}\r\n')
    request.addfinalizer(node.close)
    assert run(["bucket", "set", "b", "strict=true", "--json", "--node", node.address]) == 0
    assert node.commands == [[b"KV.BUCKET", b"b", b"strict=true"]]
    capfd.readouterr()
    run(["bucket", "set", "--help"])
    assert "strict" in capfd.readouterr().out


@pytest.mark.parametrize(
    ("size_bytes", "text"),
    [(0, "0 bytes"), (1023, "1023 bytes"), (1536, "1.5 KiB"), (5 << 20, "5.0 MiB"), (HINT_BYTES_LIMIT, "1.0 GiB")],
)
def test_sizes_are_formatted_with_units(size_bytes: int, text: str) -> None:
    assert size_text(size_bytes) == text
