"""Two regions of one real node each: a switch by the command line, and local reads by HTTP and Python."""

from contextlib import ExitStack, closing
from http.client import HTTPConnection

import pytest

import quorate
from tests.support.processes.cluster import ENVIRONMENT, QUORATE, NodeProcess, free_base_port, run_cli

pytestmark = [pytest.mark.integration, pytest.mark.extended]


def test_a_region_hands_over_deciding_and_still_reads_alone(tmp_path, monkeypatch):
    base = free_base_port()
    addresses = {
        region: [f"127.0.0.1:{base + number + offset}" for offset in (0, 100, 200)]
        for number, region in enumerate(("eu", "us"), start=1)
    }
    peers = ",".join(peer for _, _, peer in addresses.values())
    monkeypatch.setitem(ENVIRONMENT, "QUORATE_SECRET", "s" * 32)
    with ExitStack() as stack:
        nodes = {}
        for region, (client, http, peer) in addresses.items():
            options = f"--name {region} --host {region} --region {region} --peers {peers} --partitions 16"
            options += f" --client-listen {client} --http-listen {http} --peer-listen {peer}"
            command = [*QUORATE, "start", "--data", str(tmp_path / region), *options.split()]
            nodes[region] = NodeProcess(command, tmp_path / f"{region}.log")
            nodes[region].start()
            stack.callback(nodes[region].close)
        for node in nodes.values():
            node.wait_ready()
        client, http, _ = addresses["eu"]
        bucket = stack.enter_context(quorate.connect(client, region="eu")).bucket("b")
        bucket.set(conflicts="none")
        bucket.index("city").create("city")
        bucket.put("{a}1", {"city": "rome"})

        switched = run_cli("relocate", "--deciding-region", "us", "--yes", "--node", client)
        assert switched.returncode == 0, switched.stderr
        assert b"deciding region: us" in run_cli("members", "--node", client).stdout
        nodes["us"].close()

        with pytest.raises(quorate.Unavailable):
            bucket.get("{a}1", timeout_ms=300)
        assert bucket.get("{a}1", local=True).value == {"city": "rome"}
        assert bucket.get_many(["{a}1"], local=True)["{a}1"].value == {"city": "rome"}
        assert list(bucket.keys(local=True)) == ["{a}1"]
        assert [key for key, _ in bucket.range("{a}", local=True)] == ["{a}1"]
        assert [key for key, _ in bucket.index("city").query("rome", local=True)] == ["{a}1"]
        connection = stack.enter_context(closing(HTTPConnection(http)))
        for path in "keys/%7Ba%7D1?", "keys?", "range?prefix=%7Ba%7D&", "indexes/city?":
            connection.request("GET", f"/v1/buckets/b/{path}local=true")
            assert (b"rome" if "%7D1" in path else b"{a}1") in connection.getresponse().read(), path
