"""The text and figures that describe a membership change."""

from __future__ import annotations

from typing import Any

from quorate.cli.membership.transfers import PlanProgress, describe_waits, has_taken_effect
from tests.unit.cli.scripted_cluster import JOIN_CHANGE, report_with_plan


def test_the_progress_of_a_membership_change_is_shown_as_numbers_and_text() -> None:
    progress = PlanProgress()
    assert progress.update(report_with_plan(2, "p", left=50), 0.0) == (
        0.75,
        "n4: 50 partitions left, 1.0 MiB/s, about 1.5 min left",
    )
    assert progress.update(report_with_plan(2, "p", left=0), 1.0) == (1.0, "stage 1 of 2, n4 to be filled")
    assert progress.update(report_with_plan(3, "p", "read new"), 2.0)[0] == 1.0


def test_the_progress_estimate_counts_finished_members_and_needs_no_reported_times() -> None:
    def two(left: int, other_left: int) -> dict[str, Any]:
        document = report_with_plan(2, "p", left=left)
        fields = {"filled": other_left == 0, "partitions": 100 if other_left else 0, "partitions_left": other_left}
        document["members"].append({**document["members"][1], "name": "n5", **fields, "seconds_left": None})
        return document

    progress = PlanProgress()
    assert progress.update(two(200, 100), 10.0) == (0.0, "n4, n5: 300 partitions left, 2.0 MiB/s, time left unknown")
    fraction, text = progress.update(two(150, 50), 20.0)
    assert (round(fraction, 3), text.split(", ")[-1]) == (0.333, "about 20 s left")
    fraction, text = progress.update(two(75, 0), 30.0)
    assert fraction == 0.75, "what n5 took in still counts"
    assert text.startswith("n4: 75 partitions left")


def test_long_lists_of_partitions_are_shortened() -> None:
    long = report_with_plan(2, "p", left=50)
    long["members"][1]["waits_for"][0]["partitions"] = "0 3 6 9 12 " * 50
    (_, wait) = describe_waits(long)
    assert wait.startswith("n4: partitions 0 3 6")
    assert "… from n1" in wait
    assert len(wait) < 120


def test_the_member_list_shows_whether_a_membership_change_has_taken_effect() -> None:
    def members(**sides: str) -> dict[str, Any]:
        return {"members": [{"name": name, "id": name * 2, "side": side, "weight": 2} for name, side in sides.items()]}

    def plan(**names: str) -> dict[str, Any]:
        return {side: [{"name": name, "id": name * 2}] for side, name in names.items()}

    join = plan(joining="n4")
    assert has_taken_effect(JOIN_CHANGE, join, members(n4="stays"))
    assert has_taken_effect(JOIN_CHANGE, join, members(n4="leaves")), "and another plan lets it go"
    assert not has_taken_effect(JOIN_CHANGE, join, members(n4="joins")), "by another plan"
    assert not has_taken_effect(JOIN_CHANGE, join, members(n1="stays"))
    for kind in ("leave", "replace"):
        change = {"kind": kind, "node": "n1"}
        assert has_taken_effect(change, plan(leaving="n1"), members(n2="stays"))
        assert not has_taken_effect(change, plan(leaving="n1"), members(n1="stays"))
    assert has_taken_effect({"kind": "weight", "node": "n1", "weight": 2}, {}, members(n1="stays"))
    relocate = {"kind": "relocate", "node": "n1", "host": "", "zone": "b"}
    there = {"members": [{"name": "n1", "id": "1", "side": "stays", "weight": 1, "host": "h", "zone": "b"}]}
    assert has_taken_effect(relocate, {}, there)
    assert not has_taken_effect({**relocate, "host": "h2"}, {}, there)
    assert has_taken_effect({"kind": "weight", "node": "n1n1", "weight": 2}, {}, members(n1="stays")), (
        "called by its id"
    )
    assert not has_taken_effect({"kind": "weight", "node": "n1", "weight": 3}, {}, members(n1="stays"))
