"""`status` shows each link's backlog, rate and outlook, and the connections that keep breaking."""

from typing import Any

import msgspec
import pytest

from quorate.base.options import NodeOptions
from quorate.cli.inspection.links import print_links
from quorate.cli.inspection.problems import problems_of
from quorate.interface.reports.documents import ClusterDocument
from tests.support.clusters.narrow_cluster import US, NarrowCluster
from tests.support.clusters.small_cluster import SmallCluster
from tests.support.protocols.partial_replies import typed

pytestmark = pytest.mark.extended


def status_of(cluster: SmallCluster) -> dict[str, Any]:
    return cluster.call(cluster.nodes[1].admin.inspection.status).document


def test_a_backlog_is_shown_with_its_rate_and_the_time_that_it_will_take(capsys: pytest.CaptureFixture[str]) -> None:
    cluster = NarrowCluster(5e5)
    cluster.burst(200, 50_000)
    cluster.world.run(10_000)
    status = status_of(cluster)
    link, back = status["links"]
    assert {member["report"]["state"] for member in status["members"]} == {"up"}
    assert (link["source"], link["target"], back["writes"]) == ("eu", "us", 0)
    assert (link["bytes"], link["bytes_per_s"], link["lag_s"]) == pytest.approx((5e6, 5e5, 10), rel=0.2)
    assert link["catch_up_s"] == pytest.approx(cluster.seconds_to_agree(), rel=0.25)
    print_links(msgspec.convert(status, ClusterDocument))
    assert "eu to us" in capsys.readouterr().out
    cluster.world.run(1_000)
    assert status_of(cluster)["regions"][1]["behind"]["eu"]["delay_ms"] < 100


def test_no_time_is_promised_while_collections_of_unknown_size_cross() -> None:
    cluster = NarrowCluster(1e5)
    cluster.isolate(*US)
    cluster.call(1, "HSET b:h " + " ".join(f"{field} {'v' * 5_000}" for field in range(200)))
    cluster.burst(5, 50_000)
    cluster.heal()
    cluster.world.run(6_000)
    link = status_of(cluster)["links"][0]
    assert link["sends_collections"] and link["catch_up_s"] is None
    cluster.run_until(lambda: status_of(cluster)["links"][0]["catch_up_s"] == 0, step_ms=2_000)
    assert cluster.stores_agree()


def test_nodes_behind_a_congested_link_are_shown_as_up() -> None:
    cluster = NarrowCluster(5e5)
    for _ in range(30):
        cluster.way_ms += 10
        cluster.world.run(100)
    assert {member["report"]["state"] for member in status_of(cluster)["members"]} == {"up"}
    assert not cluster.suspicions


def test_the_lag_grows_while_writes_are_in_flight_and_unconfirmed() -> None:
    cluster = SmallCluster(6, regions=("eu", "us"))
    cluster.muted = set(US)
    cluster.put(1, b"key", b"value")
    cluster.world.run(5_000)
    assert status_of(cluster)["regions"][1]["behind"]["eu"]["delay_ms"] >= 5_000


def test_writes_without_room_for_hints_count_until_they_are_repaired() -> None:
    cluster = NarrowCluster(5e5, options=NodeOptions(hints_bytes_max=10))
    cluster.isolate(*US)
    cluster.burst(3, 100)
    cluster.world.run(5_000)
    (link,) = status_of(cluster)["links"]
    assert link["needs_repair"] and link["lag_s"] >= 5 and not link["connected"]
    cluster.heal()
    cluster.run_until(lambda: status_of(cluster)["links"][0]["catch_up_s"] == 0, step_ms=2_000)
    assert cluster.stores_agree()


def test_a_pair_that_keeps_reconnecting_is_named_but_a_restarted_or_crashed_node_is_not() -> None:
    cluster = SmallCluster(4)
    for _ in range(3):
        cluster.cut(2, 3)
        cluster.kill(4)
        cluster.world.run(100)
        cluster.heal()
        cluster.come_back(4)
    assert len(status_of(cluster)["unstable_pairs"]) == 1
    cluster.kill(4)
    status = status_of(cluster)
    assert [tuple(pair["nodes"]) for pair in status["unstable_pairs"]] == [("n2", "n3")]
    assert any("n2" in line and "n3" in line for line in problems_of(typed(ClusterDocument, status)))
