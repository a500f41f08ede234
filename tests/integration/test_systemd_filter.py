"""A node works under the system call filter of the shipped systemd unit."""

import re
import signal
import subprocess
import sys
import time
from contextlib import closing
from pathlib import Path

import pytest
import redis

from tests.support.processes import system_call_filter
from tests.support.processes.cluster import Cluster, free_base_port, plan_on_free_ports
from tests.support.processes.hosts import ServiceHost

pytestmark = [pytest.mark.integration, pytest.mark.needs("systemd-analyze")]

UNIT = Path(__file__).parents[2] / "deploy/quorate.service"


def confined(unit, *command):
    return [sys.executable, system_call_filter.__file__, str(unit), *command]


@pytest.fixture
def killing_unit(tmp_path):
    """The unit of earlier releases, which an upgraded host may still have. A forbidden call ends the process."""
    unit = tmp_path / "killing.service"
    unit.write_text(re.sub(r"SystemCallErrorNumber=.*", "", UNIT.read_text()))
    return unit


def test_a_forbidden_call_fails_without_ending_the_process(killing_unit, tmp_path):
    command = [sys.executable, "-c", "import os; os.chroot('/')"]
    assert b"PermissionError" in subprocess.run(confined(UNIT, *command), capture_output=True, check=False).stderr
    assert subprocess.run(confined(killing_unit, *command), cwd=tmp_path, check=False).returncode < 0


def test_huge_pages_need_no_forbidden_call(killing_unit, tmp_path):
    (tmp_path / "enabled").write_text("[madvise]")
    (tmp_path / "hpage_pmd_size").write_text(str(2 << 20))
    code = "import pathlib, quorate._platform as platform; platform.use_huge_pages(pathlib.Path())"
    assert subprocess.run(confined(killing_unit, sys.executable, "-c", code), cwd=tmp_path, check=False).returncode == 0


def test_a_node_serves_backs_up_compacts_and_stops_under_the_filter(killing_unit, tmp_path):
    plan = plan_on_free_ports(tmp_path / "cluster", nodes=2, partitions=16)
    units = {1: UNIT, 2: killing_unit}
    values = {f"key{number}": b"%01000d" % number for number in range(500)}
    with closing(Cluster(plan, True, lambda member, command: confined(units[member.number], *command))) as cluster:
        cluster.start()
        for number in units:
            with redis.Redis("127.0.0.1", cluster.port(number)) as client:
                for key, value in values.items():
                    client.set(key, value)
                assert client.eval("return 6 * 7", 0) == 42
                cluster.output("backup", str(tmp_path / f"backups{number}"), node=number)
                cluster.output("compact", node=number)
                assert {key: client.get(key) for key in values} == values
        assert [cluster.node(number).terminate() for number in units] == [0, 0]


@pytest.mark.slow
def test_a_killed_worker_serves_again_within_15_s_under_the_filter(killing_unit, tmp_path):
    with closing(ServiceHost(tmp_path, "h1", free_base_port(), workers=2)) as host:
        host.process.command = confined(killing_unit, *host.process.command)
        host.process.start()
        host.wait_ready(workers=2)
        with host.redis() as client:
            assert all(client.set(f"key{number}", number) for number in range(20))
        killed_s = time.monotonic()
        host.signal_worker(2, signal.SIGKILL)
        host.process.wait_for("exited")
        host.wait_ready(workers=2)
        with host.redis(2) as client:
            assert [int(client.get(f"key{number}")) for number in range(20)] == list(range(20))
        assert time.monotonic() - killed_s < 15


@pytest.mark.slow
def test_a_history_is_shipped_under_the_filter(killing_unit, tmp_path):
    plan = plan_on_free_ports(tmp_path / "cluster", nodes=1, partitions=16)
    with closing(Cluster(plan, True, lambda member, command: confined(killing_unit, *command))) as cluster:
        cluster.start()
        assert cluster.document("backup", str(tmp_path / "backups"), "--history")["history"]["works"]
        assert cluster.node(1).terminate() == 0 and "shipper has ended" not in cluster.logs()
