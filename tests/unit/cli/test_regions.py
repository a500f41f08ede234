"""What the command line says about regions."""

from typing import Any

import pytest

from quorate.cli.data.bucket import property_texts
from quorate.cli.inspection.members import print_ring
from quorate.cli.inspection.staleness import print_staleness
from quorate.cli.inspection.where import print_replicas
from quorate.cli.output.regions import column, print_regions, regions_behind
from quorate.dynamo.ring.buckets import BucketProperties, BucketSettings
from quorate.interface.calls.reports import RingReply
from quorate.interface.reports.documents import ClusterDocument, StalenessDocument, WhereDocument
from tests.support.protocols.partial_replies import typed
from tests.unit.cli.scripted_cluster import ScriptedCluster, cluster, run_command

__all__ = ["cluster"]


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (["join"], "Missing argument 'NODE'"),
        (["leave", "n1", "--region", "us"], "not both"),
        (["relocate", "n1", "--region", "us"], "a node cannot change its region"),
        (["relocate", "n1", "--deciding-region", "us"], "takes no node"),
    ],
)
def test_invalid_ways_to_name_nodes_and_regions_are_refused(
    cluster: ScriptedCluster, capfd: pytest.CaptureFixture[str], arguments: list[str], message: str
) -> None:
    assert run_command(cluster, *arguments, "--plan-only") == 2
    assert message in capfd.readouterr().err
    assert not cluster.sent(b"KV.PLAN")


def test_the_plan_for_a_joining_region_lists_its_nodes_and_consequences(
    cluster: ScriptedCluster, capfd: pytest.CaptureFixture[str]
) -> None:
    cluster.consequences = ["us gets a copy of all data"]
    assert run_command(cluster, "join", "--region", "us", "--plan-only") == 0
    out = capfd.readouterr().out
    assert "region us joins: n4" in out
    assert "us gets a copy of all data" in out


def region_lag(delay_ms: float | None = None, hints: int = 0, hints_s: float = 0.0) -> dict[str, Any]:
    return {"delay_ms": delay_ms, "hints": hints, "hints_s": hints_s}


REGION_REPORTS = [
    {"region": "eu", "nodes": 3, "up": 3, "behind": {"us": region_lag(81.4)}},
    {"region": "us", "nodes": 3, "up": 2, "behind": {"eu": region_lag(80.0, 3400, 720.0)}},
]


def test_status_shows_how_far_each_region_is_behind_the_others(capfd: pytest.CaptureFixture[str]) -> None:
    print_regions(typed(ClusterDocument, {"regions": REGION_REPORTS}))
    rows = [line.split() for line in capfd.readouterr().out.splitlines()]
    assert ["region", "nodes", "up", "behind", "eu", "behind", "us"] in rows
    assert ["eu", "3", "of", "3", "–", "81", "ms"] in rows
    assert ["us", "2", "of", "3", "12.0", "min,", "3400", "writes", "–"] in rows
    assert regions_behind(typed(ClusterDocument, {"regions": REGION_REPORTS})) == [
        "us is 12.0 min behind eu: 3400 writes wait"
    ]


def test_output_has_no_region_column_if_the_cluster_has_only_one_region(capfd: pytest.CaptureFixture[str]) -> None:
    print_regions(typed(ClusterDocument, {"members": []}))
    assert capfd.readouterr().out == "" and regions_behind(typed(ClusterDocument, {})) == []
    assert column(["", ""]) == ()
    assert column(["eu", ""]) == ("region",)


def test_the_where_command_shows_the_region_of_each_copy(capfd: pytest.CaptureFixture[str]) -> None:
    replicas = [{"node": "n1", "region": "eu", "state": "absent"}, {"node": "n4", "region": "us", "state": "absent"}]
    document = {"slot": 1, "partition": 0, "preference_list": ["n1"], "fallbacks": [], "replicas": replicas}
    print_replicas(typed(WhereDocument, document))
    assert ["n4", "us", "absent"] in [line.split()[:3] for line in capfd.readouterr().out.splitlines()]
    for replica in replicas:
        del replica["region"]
    print_replicas(typed(WhereDocument, document))
    assert "region" not in capfd.readouterr().out


def test_ring_ownership_shares_are_calculated_within_each_region(capfd: pytest.CaptureFixture[str]) -> None:
    members = [
        {"name": name, "number": number, "region": region, "weight": 1, "zone": "", "host": "h", "id": "f"}
        for number, (name, region) in enumerate([("n1", "eu"), ("n2", "us"), ("n3", "us")], 1)
    ]
    document = {"cluster_id": "c", "version": 1, "members": members, "owners": [1, 1], "further": {"us": [2, 3]}}
    print_ring(typed(RingReply, document))
    rows = [line.split()[:5] for line in capfd.readouterr().out.splitlines()]
    assert ["n1", "eu", "2", "100.0%", "100.0%"] in rows
    assert ["n3", "us", "1", "50.0%", "100.0%"] in rows


def test_a_buckets_regions_are_shown_as_they_were_set() -> None:
    properties = BucketSettings(w="each", regions="eu,us").over(BucketProperties())
    assert property_texts(properties)[:3] == ["n=3", "r=2", "w=each"]
    assert "regions=eu,us" in property_texts(properties)
    plain = " ".join(property_texts(BucketProperties()))
    assert plain == "n=3 r=2 w=2 conflicts=siblings ttl=0 durability=os strict=false"


def test_staleness_is_estimated_within_a_region(capfd: pytest.CaptureFixture[str]) -> None:
    document = {
        "bucket": None,
        "seen_by": "n1",
        "n": 3,
        "r": 2,
        "w": 2,
        "ready": False,
        "reason": "not enough",
        "measured": {"writes": 1, "reads": 2, "window_s": 9.0},
        "region": "eu",
        "regions": {"us": region_lag(81.4), "ap": region_lag()},
    }
    print_staleness(typed(StalenessDocument, document))
    text = "This holds within eu. Time until a write reaches other regions: us 81 ms. Not measured yet: ap."
    assert text in capfd.readouterr().out
