"""Two regions of one real node each: a switch and a restore by the command line, and local reads by HTTP and Python."""

import time
from contextlib import ExitStack, closing
from http.client import HTTPConnection

import pytest

import quorate
from quorate.cli.connections.link import Cluster, Link
from quorate.cli.recovery.other_regions import OtherRegions
from quorate.cli.selection.cluster_keys import fetch_times
from tests.support.processes.cluster import ENVIRONMENT, QUORATE, NodeProcess, free_base_port, run_cli

pytestmark = [pytest.mark.integration, pytest.mark.extended]


@pytest.fixture
def regions(tmp_path, monkeypatch):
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
        yield addresses, nodes


def test_a_restore_by_time_keeps_the_writes_of_another_region(regions, tmp_path):
    addresses, nodes = regions
    near, far = addresses["eu"][0], addresses["us"][0]
    with Link(near) as eu, Link(far) as us:
        eu.command("KV.BUCKET", "b", "conflicts=lww", "w=each")
        eu.command("MSET", "b:1", "good", "b:2", "good")
        assert run_cli("backup", str(tmp_path / "backups"), "--node", near).returncode == 0
        start = str(time.time())
        eu.command("MSET", "b:1", "bad", "b:2", "bad")
        done = run_cli(
            "restore",
            str(tmp_path / "backups"),
            "--bucket",
            "b",
            "--written-between",
            start,
            "now",
            "--yes",
            "--node",
            near,
        )
        assert done.returncode == 0, done.stderr
        assert us.command("MGET", "b:1", "b:2") == [b"good", b"good"]

        times = {key: written for key, _, written in fetch_times(eu, b"b", [b"1", b"2"])}
        others = OtherRegions(Cluster(near, None), eu, b"b")
        us.command("SET", "b:2", "new")
        with others.writes_refused():
            assert others.written_later(times) == {b"2"}
            with pytest.raises(quorate.Unavailable):
                us.command("SET", "b:1", "new")
        nodes["us"].close()
        with pytest.raises(quorate.Unavailable), others.writes_refused():
            pass


def test_a_region_hands_over_deciding_and_still_reads_alone(regions):
    addresses, nodes = regions
    with ExitStack() as stack:
        client, http, _ = addresses["eu"]
        bucket = stack.enter_context(quorate.connect(client, region="eu")).bucket("b")
        bucket.configure(conflicts="none")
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
