"""`quorate staleness`, and its line in `quorate status`, never claim more freshness than was measured."""

import json
from typing import Any

import pytest

from quorate.cli.inspection.staleness import share_text, staleness_text
from quorate.cli.main import run
from quorate.interface.reports.documents import StalenessDocument
from quorate.node.admin.reports.staleness.trials import REPORTED_DELAYS_MS
from tests.support.protocols.partial_replies import typed
from tests.unit.cli.scripted_node import ScriptedNode

ZERO_LATENCIES = {"p50": 0.0, "p99": 0.0, "p999": 0.0}


def quorum_estimate(r: int, w: int, shares: dict[float, float], **more: Any) -> dict[str, Any]:
    fresh = [max((share for at, share in shares.items() if at <= after), default=1.0) for after in REPORTED_DELAYS_MS]
    return {
        "r": r,
        "w": w,
        "current": False,
        "certain": not shares,
        "fresh": fresh,
        "fresh_elsewhere": fresh,
        "fresh_within_ms": {"p99": 1.0, "p999": 7.5, "p9999": 20.0},
        "read_wait_ms": ZERO_LATENCIES,
        "write_wait_ms": {"p50": 0.52, "p99": 3.25, "p999": 8.0},
        **more,
    }


def staleness_document(r: int = 1, w: int = 1) -> dict[str, Any]:
    cells = [
        quorum_estimate(1, 1, {0.0: 0.4, 1.0: 0.99234, 10.0: 0.99996}),
        quorum_estimate(1, 2, {0.0: 0.95, 1.0: 1.0}),
        quorum_estimate(2, 1, {0.0: 0.97, 1.0: 1.0}, read_wait_ms=None),
        quorum_estimate(2, 2, {}),
    ]
    for found in cells:
        found["current"] = (found["r"], found["w"]) == (r, w)
    return {
        "bucket": None,
        "seen_by": "n2",
        "n": 3,
        "r": r,
        "w": w,
        "replicas": 3,
        "measured": {"writes": 12_000, "reads": 800, "needed": 1_000, "window_s": 74.6},
        "ready": True,
        "reason": "",
        "computed_s_ago": 1.0,
        "trials": 10_000,
        "resolution": 0.0003,
        "times_ms": list(REPORTED_DELAYS_MS),
        "configurations": cells,
    }


UNMEASURED_DOCUMENT = {**staleness_document(), "ready": False, "reason": "not enough measurements yet (12 of 1000)"}


@pytest.mark.parametrize(
    ("share", "resolution", "text"),
    [
        (0.0, 0.0003, "0%"),
        (0.4567, 0.0003, "45%"),
        (0.99234, 0.0003, "99.2%"),
        (0.99899, 0.0003, "99.8%"),
        (0.9996, 0.0003, "99.96%"),
        (0.9998, 0.0003, ">99.97%"),
        (1.0, 0.0003, ">99.97%"),
        (1.0, 0.003, ">99.7%"),
    ],
)
def test_a_probability_is_rounded_down_and_never_exceeds_what_was_measured(
    share: float, resolution: float, text: str
) -> None:
    assert share_text(share, resolution) == text


def test_status_summarises_the_staleness_of_the_current_quorums_in_one_line() -> None:
    expected = "n=3 r=1 w=1: 40% of reads fresh immediately after the ack, 99.2% within 1 ms, >99.97% within 10 ms"
    assert staleness_text(typed(StalenessDocument, staleness_document())) == expected
    sure = "n=3 r=2 w=2: every read sees every acknowledged write, unless a fallback replaces a replica"
    assert staleness_text(typed(StalenessDocument, staleness_document(2, 2))) == sure
    assert (
        staleness_text(typed(StalenessDocument, UNMEASURED_DOCUMENT))
        == "n=3 r=1 w=1: not enough measurements yet (12 of 1000)"
    )
    assert staleness_text(typed(StalenessDocument, {**UNMEASURED_DOCUMENT, "r": 2, "w": 2})) == sure, (
        "that needs no measurement"
    )
    assert (
        staleness_text(typed(StalenessDocument, {**staleness_document(), "configurations": [], "replicas": 2}))
        == "n=3 r=1 w=1: there are only 2 replicas"
    )


@pytest.fixture
def node(request: pytest.FixtureRequest) -> ScriptedNode:
    answers = {1: staleness_document(), 2: UNMEASURED_DOCUMENT}

    def script(command: list[bytes]) -> bytes:
        assert command[0] == b"KV.STALENESS"
        body = json.dumps(answers[len(command)]).encode()
        return b"$%d\r\n%b\r\n" % (len(body), body)

    found = ScriptedNode(script)
    request.addfinalizer(found.close)
    return found


def test_the_staleness_table_has_a_row_for_each_combination_of_r_and_w(
    node: ScriptedNode, capfd: pytest.CaptureFixture[str]
) -> None:
    assert run(["staleness", "--node", node.address]) == 0
    out = capfd.readouterr().out
    assert "n2 has timed 12000 writes and 800 reads of others in the last 75 s" in out
    rows = [line.split() for line in out.splitlines()]
    now = ["1*", "1", "40%", "99.2%", ">99.97%", ">99.97%", "7.5", "ms", "0", "/", "0", "/", "0"]
    assert [*now, "0.52", "/", "3.2", "/", "8"] in rows
    assert any(row[:2] == ["2", "1"] and "measured" in row for row in rows)
    assert any(row[:3] == ["2", "2", "certain"] for row in rows)
    assert max(len(line.rstrip()) for line in out.splitlines()) <= 120


def test_staleness_can_be_queried_for_a_bucket_that_has_no_measurements(
    node: ScriptedNode, capfd: pytest.CaptureFixture[str]
) -> None:
    assert run(["staleness", "carts", "--node", node.address]) == 0
    assert "n=3 r=1 w=1: not enough measurements yet (12 of 1000)" in capfd.readouterr().out
    assert node.commands == [[b"KV.STALENESS", b"carts"]]
    assert run(["staleness", "--json", "--node", node.address]) == 0
    assert json.loads(capfd.readouterr().out) == staleness_document()
