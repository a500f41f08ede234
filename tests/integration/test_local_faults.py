"""`quorate local` refuses a wipe that could lose data, and `quorate up` resumes the nodes that were added."""

import json

import pytest

from quorate.node.admin.reports.links import UNSTABLE_LOSSES_MIN
from tests.integration.running_up import UpProcess
from tests.support.processes.cluster import free_base_port, run_cli

pytestmark = [pytest.mark.integration, pytest.mark.slow]


def test_a_disk_is_wiped_only_if_other_nodes_have_its_data(tmp_path):
    with UpProcess(tmp_path / "data", free_base_port(), "--partitions", "1024") as up:
        node = ("--node", up.wait_for("ready")["nodes"]["n1"])
        (marker := tmp_path / "data" / "n3" / "marker").touch()
        calm = run_cli("status", *node).stdout
        assert b"healthy" in calm and not any(word in calm for word in (b"warning", b"backup", b"freshness"))
        for before, after in (("local cut n2", "local heal n2"), ("bucket set lone n=1", "bucket set lone n=default")):
            assert run_cli(*before.split(), *node).returncode == 0
            refused = run_cli("local", "wipe", "n3", *node)
            assert refused.returncode != 0 and b"could lose data" in refused.stderr and marker.exists()
            assert run_cli(*after.split(), *node).returncode == 0


def test_deliberate_cuts_leave_no_warning_about_the_network(tmp_path):
    with UpProcess(tmp_path / "data", free_base_port()) as up:
        node = ("--node", up.wait_for("ready")["nodes"]["n1"])
        for action in ("cut", "heal") * UNSTABLE_LOSSES_MIN:
            assert run_cli("local", action, "n3", *node).returncode == 0
        assert json.loads(run_cli("status", "--json", *node).stdout)["unstable_pairs"] == []


def test_an_added_node_is_resumed_until_it_has_left(tmp_path):
    with UpProcess(tmp_path / "data", free_base_port()) as up:
        node = ("--node", up.wait_for("ready")["nodes"]["n1"])
        for name in ("n2", "..", "x y"):
            assert run_cli("local", "add", name, *node).returncode != 0
        for command in ("local add n4", "join n4 --yes", "local add n5"):
            assert run_cli(*command.split(), *node).returncode == 0
    with UpProcess(tmp_path / "data", None) as up:
        assert sorted(up.wait_for("ready")["nodes"]) == ["n1", "n2", "n3", "n4"], "n5 has never joined"
        assert run_cli("leave", "n4", "--yes", *node).returncode == 0
        up.wait_for("exited")
    with UpProcess(tmp_path / "data", None) as up:
        assert sorted(up.wait_for("ready")["nodes"]) == ["n1", "n2", "n3"]
        for command in ("local add n4", "join n4 --yes"):
            assert run_cli(*command.split(), *node).returncode == 0
