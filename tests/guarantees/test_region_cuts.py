"""While two regions are cut off from each other, requests work or fail promptly, and no advice splits the cluster."""

import pytest

from quorate.base.failure import Failure
from quorate.cli.inspection.problems import problems_of
from quorate.data.tables.table import bucket_of
from quorate.node.admin.reports.inspection import POSSIBLY_LOST_MS
from tests.support.clusters.table_cluster import TABLE, Refused, definition, item
from tests.support.clusters.two_regions import TwoRegions
from tests.support.protocols.cluster_client import session_of

pytestmark = pytest.mark.extended

PROMPT_MS = 3_000
CHANGES = [
    "KV.BUCKET b ttl=5",
    "KV.BUCKET b conflicts=none",
    "KV.INDEX CREATE b by_city city",
    "CONFIG SET notify-keyspace-events KEA",
    'KV.PLAN {"kind":"switch","region":"us"}',
]


def problems_at(cluster, node):
    return problems_of(cluster.call(cluster.nodes[node].admin.inspection.status))


@pytest.mark.parametrize("is_noticed", [True, False])
def test_changes_that_need_both_regions_fail_promptly_and_do_nothing(is_noticed):
    cluster = TwoRegions()
    cluster.create()
    cluster.replicate()
    cluster.cut_link(is_noticed)
    for node in 1, 2:
        for operation, request in ("CreateTable", definition(TableName="other")), ("DeleteTable", {}):
            began_ms = cluster.now_ms()
            with pytest.raises(Refused, match="ServiceUnavailable"):
                cluster.ask(operation, node, **request)
            assert cluster.now_ms() - began_ms < PROMPT_MS, operation
        for line in CHANGES:
            began_ms = cluster.now_ms()
            error = str(session_of(cluster, node).pipeline(line)[0])
            assert error.startswith("UNAVAILABLE") and "force" not in error, line
            assert cluster.now_ms() - began_ms < PROMPT_MS, line
    assert cluster.ask("PutItem", Item=item(pk="a")) == {}


@pytest.mark.parametrize("is_noticed", [True, False])
def test_both_sides_list_and_describe_tables(is_noticed):
    cluster = TwoRegions()
    for name in TABLE, "deleted", "european":
        cluster.create(TableName=name)
    cluster.configure(bucket_of("european"), regions="eu")
    cluster.ask("DeleteTable", TableName="deleted")
    cluster.replicate()
    cluster.cut_link(is_noticed)
    for node in 2, 1:
        assert cluster.ask("ListTables", node) == {"TableNames": ["european", TABLE]}
        assert cluster.ask("ListTables", node, ExclusiveStartTableName="european") == {"TableNames": [TABLE]}
        assert cluster.ask("DescribeTable", node)["Table"]["TableStatus"] == "ACTIVE"


def test_status_advises_neither_side_to_remove_the_other():
    cluster = TwoRegions()
    cluster.cut_link()
    cluster.world.run(POSSIBLY_LOST_MS + 1_000)
    for node in 1, 2:
        remedy = cluster.call(cluster.nodes[node].admin.inspection.status).document["awaited"]["remedy"]
        assert "force" not in remedy and "leave" not in remedy


def test_status_names_the_rebooted_nodes_that_cannot_vote_until_the_cut_ends():
    cluster = TwoRegions(anti_entropy=True)
    cluster.configure(b"b", conflicts="none")
    cluster.put(1, b"k", b"v")
    cluster.replicate()
    cluster.cut_link()
    for node in 1, 3:
        cluster.reboot(node)
        cluster.world.run(10_000)
    assert isinstance(cluster.get(5, b"k"), Failure)
    (line,) = [line for line in problems_at(cluster, 5) if "no vote" in line]
    assert "n1" in line and "n3" in line and "n5" not in line
    cluster.heal()
    cluster.world.run(10_000)
    assert cluster.values(5, b"k") == [b"v"]
    assert not [line for line in problems_at(cluster, 5) if "no vote" in line]


def test_a_region_that_serves_local_reads_stays_ready():
    cluster = TwoRegions()
    cluster.configure(b"", conflicts="none", placement="together")
    cluster.cut_link()
    assert not cluster.nodes[2].unready_reason()
    cluster.isolate(2)
    assert cluster.nodes[2].unready_reason()
