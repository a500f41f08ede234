"""A copy of a node's directory was started beside the original, and the two disconnected each other
forever.

An operator clones a machine to get another node. Both processes have one identity, so each peer took the newer
connection for a restart and dropped the older one, once a second, and no message named the cause; writes that the two
acknowledged had the same dots.

A peer that is connected with the original asks it whether it is there. It is, so the copy is refused, says why, and
ends. `tests/integration/test_peer_rivals.py` has the cases in between.
"""

from __future__ import annotations

import json
import shutil

import pytest

from tests.conftest import QUORATE, Cluster, NodeProcess
from tests.free_ports import free_ports

pytestmark = pytest.mark.integration


@pytest.mark.parametrize(
    "running",
    [
        pytest.param(True, id="copied while it ran"),
        pytest.param(False, id="copied while it was stopped", marks=pytest.mark.slow),
    ],
)
def test_the_copy_is_refused_with_a_reason_and_the_original_goes_on(cluster: Cluster, running: bool) -> None:
    directory = cluster.plan.data_path(cluster.members[1])
    copy = directory.with_name("copy")
    if running:
        cluster.node(2).stop()
        shutil.copytree(directory, copy)
        cluster.node(2).cont()
    else:
        assert cluster.node(2).terminate() == 0
        shutil.copytree(directory, copy)
        cluster.restart(2)
    client, http, peer = (f"127.0.0.1:{port}" for port in free_ports(3))
    listen = ["--client-listen", client, "--http-listen", http, "--peer-listen", peer]
    clone = NodeProcess([*QUORATE, "start", "--data", str(copy), *listen], copy.with_suffix(".log"))
    clone.start()
    try:
        assert clone.wait_until_gone() == 1, "it ends by itself"
    finally:
        clone.close()
    log = clone.log()
    assert "n2 is already running" in log and "copy of its data directory" in log
    assert "To add a node, start it with an empty directory and --join HOST:PORT" in log
    for number in (1, 2, 3):
        assert cluster.cli("put", "b", f"k{number}", "v", node=number).returncode == 0
    members = json.loads(cluster.cli("status", "--json").stdout)["members"]
    assert [member["report"]["state"] for member in members] == ["up"] * 3
    assert members[1]["peer_address"] == cluster.members[1].peer_address, "the cluster does not go to the copy"
