"""A node's report keeps the JSON of its parts, and names leaders and full buckets."""

import json

from quorate.cli.inspection.problems import problems_of
from quorate.interface.reports.documents import ClusterDocument
from quorate.interface.reports.node_report import NodeReport
from quorate.interface.store import Admin
from tests.support.clusters.membership_cluster import MembershipCluster
from tests.support.protocols.partial_replies import typed


def configure(cluster, bucket, **changes):
    assert isinstance(cluster.call(lambda reply: cluster.nodes[1].admin.set_bucket(bucket, changes, reply)), Admin)
    cluster.until_steady()


def status_of(cluster):
    return cluster.call(cluster.nodes[1].admin.inspection.status).document


def test_the_report_declares_every_field_that_the_nodes_parts_supply():
    node = MembershipCluster(3).nodes[1]
    parts = {
        "trees": node.storage.trees.report(),
        "anti_entropy": node.upkeep.anti_entropy.report(),
        "sweep": node.upkeep.scrub.report(),
        "groups": node.consensus.groups.report(),
    }
    report = node.admin.inspection.report().document
    assert json.dumps({name: report[name] for name in parts}) == json.dumps(parts)


def test_status_passes_on_the_fields_of_a_newer_node_and_invents_none_for_a_dead_one():
    cluster = MembershipCluster(3)
    newer = cluster.nodes[2].admin.inspection.report().document | {"added_later": 1}
    cluster.nodes[2].admin.inspection.report = lambda: typed(NodeReport, newer)
    cluster.kill(3)
    _, second, third = status_of(cluster)["members"]
    assert second["report"] == newer
    assert third["report"].keys() == {"state", "reason"}


def test_status_names_a_full_bucket_once_until_its_limit_is_raised():
    cluster = MembershipCluster(3)
    configure(cluster, b"b", max_size="1MB")
    for index in range(12):
        cluster.put(1, b"k%d" % index, bytes(100_000))
    cluster.world.run(5_000)
    (line,) = problems_of(typed(ClusterDocument, status_of(cluster)))
    assert "'b' is full" in line
    configure(cluster, b"b", max_size="1GB")
    cluster.world.run(5_000)
    assert problems_of(typed(ClusterDocument, status_of(cluster))) == []


def test_only_the_leader_reports_that_it_leads_a_bucket():
    cluster = MembershipCluster(4)
    configure(cluster, b"b", conflicts="none", placement="together")
    cluster.put(1, b"k", b"v")
    (leader,) = [one["report"] for one in status_of(cluster)["members"] if "led_buckets" in one["report"]]
    assert leader["led_buckets"] == ["b"] and leader["groups"]["leading"]
