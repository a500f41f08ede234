"""The text and figures that describe a membership change."""

from typing import Any

from quorate.cli.membership import transfers
from quorate.cli.membership.transfers import change_text, describe_waits, plan_progress
from quorate.interface.membership import ChangeRequest
from quorate.interface.reports.documents import MembersDocument, PlanDocument, TransfersDocument
from tests.support.protocols.partial_replies import typed
from tests.unit.cli.scripted_cluster import JOIN_CHANGE, report_with_plan


def test_a_plan_shows_its_slowest_job() -> None:
    job = {"name": "rebalance", "subject": "", "unit": "bytes", "total": 120 << 20, "rate_per_s": 1 << 20}
    jobs = [
        {**job, "node": "n4", "done": 30 << 20, "seconds_left": 90},
        {**job, "node": "n5", "done": 60 << 20, "seconds_left": 60},
        {**job, "node": "n1", "done": 0, "seconds_left": 120, "name": "backup"},
    ]
    shown = plan_progress(typed(TransfersDocument, report_with_plan(2, "p", jobs=jobs)))
    assert shown == (0.25, "n4: 30.0 MiB of 120.0 MiB, 1.0 MiB/s, 1.5 min left")


def test_a_plan_without_jobs_shows_its_partitions_and_what_it_waits_for() -> None:
    assert plan_progress(typed(TransfersDocument, report_with_plan(2, "p", left=50))) == (
        0.75,
        "stage 1 of 2, n4 to be filled",
    )
    assert plan_progress(typed(TransfersDocument, report_with_plan(3, "p", "read new")))[0] == 1.0


def test_long_lists_of_partitions_are_shortened() -> None:
    long = report_with_plan(2, "p", left=50)
    long["members"][1]["waits_for"][0]["partitions"] = "0 3 6 9 12 " * 50
    (_, wait) = describe_waits(typed(TransfersDocument, long))
    assert wait.startswith("n4: partitions 0 3 6")
    assert "… from n1" in wait
    assert len(wait) < 120


def has_taken_effect(change, plan, members) -> bool:
    return transfers.has_taken_effect(
        ChangeRequest(**change), typed(PlanDocument, plan), typed(MembersDocument, members)
    )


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


def test_a_running_plan_names_whole_hosts_and_no_unchanged_settings() -> None:
    together = {"n": 3, "r": 2, "w": 2, "placement": "together"}
    align = {
        "joining": [],
        "leaving": [],
        "members": [{"name": name} for name in ("h3.1", "h3.2", "h4.1", "h4.2")],
        "buckets": [{"bucket": "redis-db-1", "before": together, "after": together}],
    }
    assert change_text(typed(TransfersDocument, align)) == "databases or buckets move"
    assert (
        change_text(typed(TransfersDocument, align | {"joining": ["h4.1", "h4.2"], "leaving": ["h3.2"]}))
        == "h4 joins, h3.2 leaves"
    )
