"""The feature level rises only when every member supports it, and keeps older programs away from then on."""

from pathlib import Path

import pytest

from quorate.base.errors import PeerError, StartupError
from quorate.base.failure import Failure
from quorate.base.feature_level import FEATURE_LEVEL_MAX, FEATURE_LEVEL_MIN
from quorate.cli.inspection.problems import problems_of
from quorate.interface.membership import Leave
from quorate.interface.store import Admin
from quorate.metadata.contents import as_detached_cluster, decode_ring_value, encode_metadata
from quorate.server.cluster.cluster_file import read_cluster_file, write_cluster_file
from quorate.server.directory.data_directory import DataDirectory, Identity
from tests.support.clusters.membership_cluster import MembershipCluster
from tests.unit.server.cluster_files import cluster_of


def raise_level(cluster, node=1):
    result = cluster.call(cluster.nodes[node].admin.levels.raise_level)
    cluster.world.run(50)
    return result


def feature_levels(cluster):
    return {node.view.metadata.level for node in cluster.nodes.values()}


def run_the_previous_release(node):
    """Make `node` report only the lowest feature level as supported, as Quorate 0.10 does."""
    report = node.admin.inspection.report
    node.admin.inspection.report = lambda: report().amended(feature_level_max=FEATURE_LEVEL_MIN)


def suggests_raising(cluster):
    return any(
        "`quorate level raise`" in line for line in problems_of(cluster.call(cluster.nodes[1].admin.inspection.status))
    )


def test_a_raised_feature_level_reaches_all_members_and_survives_later_ring_changes():
    cluster = MembershipCluster(4, level=FEATURE_LEVEL_MIN)
    assert feature_levels(cluster) == {FEATURE_LEVEL_MIN} and suggests_raising(cluster)
    assert raise_level(cluster).document["feature_level"] == FEATURE_LEVEL_MAX
    assert feature_levels(cluster) == {FEATURE_LEVEL_MAX} and not suggests_raising(cluster)
    version = cluster.ring_now().version
    assert isinstance(raise_level(cluster, node=2), Admin) and cluster.ring_now().version == version

    cluster.begin(1, Leave("n4"))
    cluster.run_until(lambda: 4 not in cluster.nodes[1].view.names, "n4 has left")
    cluster.kill(3)
    assert isinstance(cluster.call(lambda reply: cluster.nodes[1].admin.plans.force(["n3"], reply)), Admin)
    assert cluster.nodes[1].view.metadata.level == FEATURE_LEVEL_MAX


def test_a_member_with_an_older_version_blocks_raising_the_level():
    cluster = MembershipCluster(level=FEATURE_LEVEL_MIN)
    run_the_previous_release(cluster.nodes[3])
    refused = raise_level(cluster)
    assert isinstance(refused, Failure) and refused.kind == "caller" and "n3" in refused.message
    assert feature_levels(cluster) == {FEATURE_LEVEL_MIN} and not suggests_raising(cluster)
    shown = cluster.call(cluster.nodes[2].admin.levels.show).document
    assert shown["supported"] == {"n1": FEATURE_LEVEL_MAX, "n2": FEATURE_LEVEL_MAX, "n3": FEATURE_LEVEL_MIN}


def test_a_member_that_is_down_blocks_raising_the_level():
    """The member may come back with an older version."""
    cluster = MembershipCluster(level=FEATURE_LEVEL_MIN)
    cluster.kill(3)
    refused = raise_level(cluster)
    assert isinstance(refused, Failure) and refused.kind == "unavailable" and "n3" in refused.message
    assert feature_levels(cluster) == {FEATURE_LEVEL_MIN}


def test_the_feature_level_cannot_be_raised_during_a_membership_change():
    cluster = MembershipCluster(4, level=FEATURE_LEVEL_MIN)
    cluster.begin(1, Leave("n4"))
    assert isinstance(raise_level(cluster), Failure) and feature_levels(cluster) == {FEATURE_LEVEL_MIN}


def test_new_and_detached_clusters_have_the_highest_feature_level(tmp_path: Path):
    write_cluster_file(tmp_path / "cluster.json", cluster_of(3))
    ring = read_cluster_file(tmp_path / "cluster.json").founding()
    assert (
        decode_ring_value(ring).level
        == decode_ring_value(as_detached_cluster(ring, "d" * 32, {})).level
        == FEATURE_LEVEL_MAX
    )


def test_a_ring_with_an_unsupported_feature_level_is_refused():
    newer = decode_ring_value(cluster_of(3).founding()).at_level(FEATURE_LEVEL_MAX + 1)
    with pytest.raises(PeerError, match="newer version"):
        decode_ring_value(encode_metadata(newer, 0))


def test_a_data_directory_keeps_its_highest_feature_level_and_older_releases_refuse_it(tmp_path: Path):
    directory = DataDirectory.open(tmp_path / "n1")
    directory.claim(Identity("c" * 32, "a" * 32, "n1", 1, "rocksdb"))
    directory.require_level(FEATURE_LEVEL_MAX)
    directory.require_level(FEATURE_LEVEL_MIN)
    assert directory.identity().feature_level == FEATURE_LEVEL_MAX
    directory.require_level(FEATURE_LEVEL_MAX + 1)
    with pytest.raises(StartupError, match="newer version"):
        directory.identity()
    directory.close()
