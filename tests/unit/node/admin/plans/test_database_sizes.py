"""Plans measure the databases, place them by size, and say what to spread."""

import pytest

from quorate.base.databases import BUCKETS
from quorate.interface.membership import AlignWorkers, Join
from quorate.interface.store import Admin
from tests.unit.api.resp.three_servers import RedisServers

pytestmark = pytest.mark.extended

SIZE = 20_000


def started(size):
    cluster = RedisServers(size=size, anti_entropy=True, as_redis=True)
    cluster.run_until(lambda: not any(node.unready_reason() for node in cluster.nodes.values()), "all nodes are ready")
    return cluster


def fill(cluster, databases):
    for database in databases:
        cluster.client(1, f"SELECT {database}", f"SET k {'v' * SIZE}")
    cluster.world.run(1_000)


def databases_by_node(cluster):
    cluster.until_steady()
    cluster.check_places()
    return [len(cluster.held(node)) for node in cluster.nodes]


def test_another_node_commits_a_plan_although_the_sizes_have_changed():
    cluster = started(3)
    cluster.wait_to_join(4)
    plan = cluster.plan(1, Join("n4"))
    fill(cluster, range(4))
    assert isinstance(cluster.commit(2, Join("n4"), plan["id"]), Admin)
    assert databases_by_node(cluster) == [3] * 4


def test_align_does_what_its_preview_has_shown():
    cluster = started(4)
    groups = cluster.servers[1].topology.view().voters_by_database
    fill(cluster, [number for number, group in enumerate(groups) if group == groups[0]])
    plan = cluster.plan(1, AlignWorkers())
    assert sorted(one["bytes_before"] // SIZE for one in plan["members"]) == [0, 4, 4, 4]
    assert [one["bytes_after"] // SIZE for one in plan["members"]] == [3] * 4 and not plan["warnings"]
    assert isinstance(cluster.commit(1, AlignWorkers(), plan["id"]), Admin)
    assert databases_by_node(cluster) == [3] * 4
    assert cluster.plan(2, AlignWorkers())["layout_before"] == plan["layout_after"] != plan["layout_before"]


@pytest.mark.parametrize(("database", "bucket"), [(0, "default"), (5, "redis-db-5")])
def test_a_plan_and_the_status_name_a_database_that_is_too_large_to_share(database, bucket):
    cluster = started(3)
    fill(cluster, [database])
    cluster.wait_to_join(4)
    command = f"`quorate bucket set {bucket} placement=spread`"
    assert any("n4 will store 0%" in one and command in one for one in cluster.plan(1, Join("n4"))["warnings"])
    assert command.encode() in cluster.client(1, resp3=False).call("KV.STATUS")


def test_a_plan_says_where_each_large_database_moves():
    cluster = started(3)
    fill(cluster, range(4))
    assert "consequences" not in cluster.plan(1, AlignWorkers())
    cluster.wait_to_join(4)
    shown = cluster.plan(1, Join("n4"))["consequences"]
    cluster.begin(1, Join("n4"))
    cluster.until_steady()
    groups = cluster.servers[1].topology.view().voters_by_database
    moves = [(database, node) for database in range(4) for node in (1, 2, 3) if node not in groups[database]]
    assert sorted(shown) == [f"database {database} moves from n{node} to n4" for database, node in moves]


def test_the_status_names_the_leader_of_each_database():
    cluster = started(4)
    fill(cluster, range(16))
    members = cluster.call(cluster.nodes[1].admin.inspection.status).document["members"]
    led = {name for member in members for name in member["report"].get("led_buckets", [])}
    assert led >= {None, *(name.decode() for name in BUCKETS.values())}
