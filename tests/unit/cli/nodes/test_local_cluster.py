"""The plan of a local cluster is created once, and then reused."""

import shutil
from pathlib import Path

import pytest
from msgspec.structs import replace

from quorate.base.errors import StartupError
from quorate.cli.nodes.local_cluster import (
    NODES_MAX,
    PROCESSES_MAX,
    _example_commands,
    _make_members,
    _refuse_orphaned_data,
    base_port,
    plan_cluster,
)
from quorate.cli.nodes.supervisor import Supervisor
from quorate.metadata.contents import decode_ring_value
from quorate.server.cluster.cluster_file import write_cluster_file
from quorate.server.cluster.identity import determine_identity, write_identity
from quorate.server.configuration import NodeConfiguration
from quorate.server.directory.data_directory import DataDirectory, Retirement
from tests.support.processes.cluster import plan_on_free_ports


def test_node_ports_are_derived_from_the_base_port(tmp_path: Path) -> None:
    plan = plan_on_free_ports(tmp_path, nodes=2, partitions=16)
    port = base_port(plan.cluster)
    assert [(member.name, member.client_address, member.http_address, member.peer_address)
            for member in plan.cluster.ring.members] == [
        (f"n{i}", f"127.0.0.1:{port + i}", f"127.0.0.1:{port + 100 + i}", f"127.0.0.1:{port + 200 + i}")
        for i in (1, 2)
    ]  # fmt: skip
    assert plan.created
    assert not plan_cluster(tmp_path).created
    assert plan_cluster(tmp_path, nodes=2, port=port).cluster == plan.cluster


def test_a_new_cluster_can_have_conflicts_none_as_its_default(tmp_path: Path) -> None:
    plan = plan_on_free_ports(tmp_path, nodes=3, partitions=16, conflicts="none")
    for cluster in (plan.cluster, plan_cluster(tmp_path).cluster, plan_cluster(tmp_path, conflicts="none").cluster):
        properties = decode_ring_value(cluster.founding()).buckets.properties(b"jobs")
        assert (properties.conflicts, properties.n, properties.w) == ("none", 3, 2)
    with pytest.raises(StartupError, match="--conflicts none"):
        plan_cluster(tmp_path, conflicts="lww")


def test_workers_get_ports_by_their_number_and_are_grouped_by_host(tmp_path: Path) -> None:
    plan = plan_on_free_ports(tmp_path, nodes=2, workers=3, partitions=16)
    port = base_port(plan.cluster)
    assert [
        (one.number, one.name, one.host, one.client_address, one.http_address, one.peer_address)
        for one in plan.cluster.ring.members
    ] == [
        (i, name, name[:2], f"127.0.0.1:{port + i}", f"127.0.0.1:{port + 100 + i}", f"127.0.0.1:{port + 200 + i}")
        for i, name in enumerate(["n1.1", "n1.2", "n1.3", "n2.1", "n2.2", "n2.3"], start=1)
    ]
    assert [spec.data_path for spec in plan.specs()][:2] == [tmp_path / "n1.1", tmp_path / "n1.2"]
    assert plan_cluster(tmp_path, nodes=2, workers=3, port=port).cluster == plan.cluster
    assert plan_cluster(tmp_path).cluster == plan.cluster


def test_no_two_processes_share_a_port() -> None:
    for nodes in range(1, NODES_MAX + 1):
        members = _make_members(nodes, PROCESSES_MAX // nodes, 7400)
        ports = [port for one in members for port in (one.client_address, one.http_address, one.peer_address)]
        assert len(set(ports)) == 3 * len(members)


def test_a_different_or_excessive_number_of_workers_is_refused(tmp_path: Path) -> None:
    plan_on_free_ports(tmp_path / "two", nodes=1, workers=2, partitions=16)
    plan_on_free_ports(tmp_path / "one", nodes=2, partitions=16)
    for path, workers in ((tmp_path / "two", 3), (tmp_path / "two", 1), (tmp_path / "one", 2)):
        with pytest.raises(StartupError, match=r"with --workers \d, which .* leave --workers out to resume it"):
            plan_cluster(path, workers=workers)
    with pytest.raises(StartupError, match="with --nodes 1, which"):
        plan_cluster(tmp_path / "two", nodes=2)
    with pytest.raises(StartupError, match="25 nodes of 4 workers each are 100 processes, and `up` runs at most 99"):
        plan_cluster(tmp_path / "many", nodes=25, workers=4)
    assert not (tmp_path / "many").exists()


def test_a_local_cluster_keeps_its_password_until_a_new_one_is_given(tmp_path: Path) -> None:
    plan_on_free_ports(tmp_path, nodes=1, password="one")
    assert plan_cluster(tmp_path).cluster.password == "one"
    assert plan_cluster(tmp_path, password="two").cluster.password == "two"
    assert plan_cluster(tmp_path).cluster.password == "two"
    assert plan_cluster(tmp_path, password="").cluster.password == ""


def test_the_error_for_a_missing_cluster_file_suggests_the_newest_copy_that_a_node_holds(tmp_path: Path) -> None:
    plan = plan_on_free_ports(tmp_path, nodes=3, partitions=16)
    for name, version in (("n1", 1), ("n2", 5), ("n3", 2)):
        ring = replace(plan.cluster.ring, version=version)
        write_cluster_file(tmp_path / name / "cluster.json", replace(plan.cluster, ring=ring))
        (tmp_path / name / "identity.json").touch()
    (tmp_path / "n3" / "cluster.json").write_text("damaged")
    plan.cluster_path.unlink()
    with pytest.raises(StartupError, match=r"n2/cluster\.json"):
        _refuse_orphaned_data(tmp_path)


def test_no_cluster_is_created_over_nodes_that_lost_their_cluster_file(tmp_path: Path) -> None:
    """Otherwise `quorate up` would create a new cluster on top of the data of the old one."""
    plan = plan_on_free_ports(tmp_path, nodes=1, partitions=16)
    directory = DataDirectory.open(tmp_path / "n1")
    configuration = NodeConfiguration(name="n1", cluster=str(plan.cluster_path))
    write_identity(determine_identity(configuration, directory), directory)
    directory.close()
    plan.cluster_path.unlink()
    with pytest.raises(StartupError, match=r"holds the data of n1 but no cluster\.json; copy it back from"):
        plan_cluster(tmp_path)
    shutil.copy(tmp_path / "n1" / "cluster.json", plan.cluster_path)
    assert plan_cluster(tmp_path).cluster == plan.cluster


def test_a_single_nodes_directory_is_not_mistaken_for_a_cluster_directory(tmp_path: Path) -> None:
    directory = DataDirectory.open(tmp_path)
    write_identity(determine_identity(NodeConfiguration(new_cluster=True), directory), directory)
    directory.close()
    for _ in ("with its copy of the cluster file", "and without"):
        with pytest.raises(StartupError, match="is the data directory of one node; start it with: quorate start"):
            plan_cluster(tmp_path)
        (tmp_path / "cluster.json").unlink(missing_ok=True)


def test_a_cluster_directory_is_not_mistaken_for_a_node_directory(tmp_path: Path) -> None:
    plan = plan_on_free_ports(tmp_path, nodes=2, partitions=16)
    for name in ("n1", "n2"):
        directory = DataDirectory.open(tmp_path / name)
        write_identity(
            determine_identity(NodeConfiguration(name=name, cluster=str(plan.cluster_path)), directory), directory
        )
        directory.close()
    directory = DataDirectory.open(tmp_path)
    try:
        with pytest.raises(StartupError, match=r"holds the nodes n1, n2 of a whole cluster; .*--data .*/n1` starts"):
            determine_identity(NodeConfiguration(), directory)
    finally:
        directory.close()


def test_a_node_that_has_left_the_cluster_is_not_started_again(tmp_path: Path) -> None:
    plan = plan_on_free_ports(tmp_path, nodes=2, partitions=16)
    configuration = NodeConfiguration(name="n2", cluster=str(plan.cluster_path))
    directory = DataDirectory.open(tmp_path / "n2")
    write_identity(determine_identity(configuration, directory), directory)
    directory.retire(Retirement("n2", "has left cluster c", "2026-01-01T00:00:00Z"))
    with pytest.raises(StartupError, match=r"node n2 in .* has left cluster c \(2026.*\) and cannot rejoin"):
        determine_identity(configuration, directory)
    directory.close()
    supervisor = Supervisor(plan.specs(), "node", {}, lambda children: None, as_events=False)
    assert [spec.name for spec in supervisor.nodes_to_start()] == ["n1"]


@pytest.mark.parametrize("partitions", [0, 3, 32_768])
def test_an_invalid_partition_count_is_refused(tmp_path: Path, partitions: int) -> None:
    with pytest.raises(StartupError, match="a power of two from 1 to 16384"):
        plan_on_free_ports(tmp_path, partitions=partitions)
    assert list(tmp_path.iterdir()) == []


def test_suggested_commands_ask_for_the_password_if_there_is_one() -> None:
    assert not [line for line in _example_commands("127.0.0.1:7401", has_password=False) if "pass" in line]
    assert not [line for line in _example_commands("127.0.0.1:7401", has_password=True) if "pass" not in line]
