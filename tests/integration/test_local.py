"""`quorate.local()` runs a real cluster, injects faults, resets it, and leaves nothing behind."""

import asyncio
import os
import signal
import socket
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from urllib.request import Request, urlopen

import pytest
import redis
from botocore.config import Config

import quorate
from tests.support.processes.boto_clients import BOTO_SESSION
from tests.support.processes.cluster import ENVIRONMENT, EVENT_TIMEOUT_S
from tests.support.processes.settled import eventually

pytestmark = pytest.mark.integration

LIBRARY = "#!lua name=lib\nredis.register_function('one', function() return 1 end)"
TABLE_DEFINITION = {
    "TableName": "orders",
    "KeySchema": [{"AttributeName": "id", "KeyType": "HASH"}],
    "AttributeDefinitions": [{"AttributeName": "id", "AttributeType": "S"}],
    "BillingMode": "PAY_PER_REQUEST",
}


def is_listening(address):
    host, _, port = address.rpartition(":")
    with socket.socket() as probe:
        return probe.connect_ex((host, int(port))) == 0


def dynamodb_client(cluster):
    login = {"aws_access_key_id": "any", "aws_secret_access_key": "any"}
    return BOTO_SESSION.client("dynamodb", endpoint_url=cluster.dynamodb_endpoint, config=Config(proxies={}), **login)


def read_sibling_values(client):
    return sorted(sibling.value for sibling in client.bucket("notes").get("k").siblings)


@pytest.fixture(scope="module")
def _three():
    """The local cluster of three nodes that the tests share."""
    with quorate.local(nodes=3) as cluster:
        yield cluster


@pytest.fixture
def three(_three):
    """A local cluster of three nodes, reset for each test."""
    _three.close_clients()
    _three.reset()
    return _three


def test_resetting_a_local_cluster_removes_all_state_and_keeps_open_clients_working():
    with (
        quorate.local(as_redis=True) as cluster,
        redis.Redis.from_url(cluster.redis_url) as first,
        redis.Redis.from_url(cluster.redis_url, db=3) as third,
    ):
        db, tables = cluster.client, dynamodb_client(cluster)
        users = db.bucket("users")
        new = (db.buckets(), users.properties(), first.config_get("notify-keyspace-events"))
        for _ in range(2):
            users.put("ann", {"city": "Rome"})
            users.index("city").create()
            users.feed()
            users.configure(ttl=600, read_only=True)
            assert third.rpush("jobs", "one") == 1
            digest = first.script_load("return 1")
            first.function_load(LIBRARY)
            first.config_set("notify-keyspace-events", "KEA")
            tables.create_table(**TABLE_DEFINITION)
            tables.put_item(TableName="orders", Item={"id": {"S": "1"}}, ConditionExpression="attribute_not_exists(id)")

            cluster.reset()

            assert (db.buckets(), users.properties(), first.config_get("notify-keyspace-events")) == new
            assert (first.dbsize(), third.dbsize(), users.get("ann").value) == (0, 0, None)
            assert (first.script_exists(digest), first.function_list()) == ([False], [])
            assert tables.list_tables()["TableNames"] == []
            with pytest.raises(quorate.CallerError, match="city"):
                users.index("city").status()


def test_both_sides_of_a_partition_accept_writes_and_every_node_has_both_after_healing(three):
    three.client.bucket("notes").configure(r=1, w=1)
    left, right = three.connect("n1"), three.connect("n3")
    three.partition("n3")
    left.bucket("notes").put("k", "left")
    right.bucket("notes").put("k", "right")
    assert (read_sibling_values(left), read_sibling_values(right)) == (["left"], ["right"])
    three.heal()
    assert [read_sibling_values(three.connect(name)) for name in three.nodes] == [["left", "right"]] * 3


def test_fault_injection_waits_for_a_bucket_change_in_progress(three):
    notes, alone = three.client.bucket("notes"), three.connect("n3")
    first_version = three.client.status()["ring_version"]
    with ThreadPoolExecutor() as pool:
        pool.submit(notes.configure, r=1, w=1)
        deadline = time.monotonic() + EVENT_TIMEOUT_S
        while three.client.status()["ring_version"] == first_version:
            assert time.monotonic() < deadline
        three.partition("n3")
    alone.bucket("notes").put("k", "w is 1")
    assert read_sibling_values(alone) == ["w is 1"]


def test_a_partition_keeps_each_side_connected_and_survives_a_node_restart(three):
    three.partition("n2", "n3")
    three.restart("n1", "n3")
    three.connect("n3").bucket("notes").put("k", "majority")
    with pytest.raises(quorate.Unavailable):
        three.connect("n1", timeout_ms=300).bucket("notes").get("k")


def test_a_restarted_node_has_the_writes_that_it_missed(three):
    three.kill("n2")
    assert not is_listening(three.nodes["n2"].address)
    three.client.bucket("notes").put("k", "missed")
    three.restart("n2")
    three.kill("n1", "n3")
    assert three.connect("n2").bucket("notes").get("k", r=1).value == "missed"


def test_data_survives_killing_all_nodes(three):
    three.client.bucket("notes").put("k", "kept")
    three.kill()
    three.restart()
    assert read_sibling_values(three.client) == ["kept"]


def test_resetting_a_local_cluster_ends_all_faults_including_those_from_the_dashboard(three):
    three.client.bucket("notes").put("k", "old")
    three.partition("n1")
    three.kill("n2")
    pause = Request(f"{three.http_url}/v1/local/n3/pause", b"{}", {"Content-Type": "application/json"})
    urlopen(pause, timeout=EVENT_TIMEOUT_S).close()
    three.reset()
    assert three.client.bucket("notes").get("k", r=3).value is None
    three.client.bucket("notes").put("k", "new", w=3)


def test_invalid_calls_are_refused_and_leave_the_local_cluster_usable(three):
    for mistake in (
        lambda: three.kill("n4"),
        lambda: three.kill(3),
        lambda: three.partition(["n1"]),
        lambda: three.connect("n0"),
        three.partition,
        lambda: three.partition("n1", "n2", "n3"),
        lambda: quorate.local(nodes=0),
        lambda: quorate.local("folder"),
        lambda: quorate.local(data=__file__),
    ):
        with pytest.raises(quorate.CallerError):
            mistake()
    three.client.bucket("notes").put("k", "fine", w=3)


def test_only_a_temporary_cluster_leaves_its_writes_unsynced(three, tmp_path):
    three.reset()
    assert three.client.bucket("notes").properties()["durability"] == "os"
    with quorate.local(data=tmp_path) as cluster:
        assert cluster.client.bucket("notes").properties()["durability"] == "fsync"


def test_a_local_cluster_keeps_its_data_in_the_given_folder_and_locks_out_a_second_cluster(tmp_path):
    with quorate.local(data=tmp_path) as cluster:
        cluster.client.bucket("notes").put("k", "kept")
        with pytest.raises(quorate.StartupError, match="already running"):
            quorate.local(data=tmp_path)
        with pytest.raises(quorate.CallerError, match="erase"):
            cluster.reset()
    with pytest.raises(quorate.CallerError, match="closed"):
        cluster.kill()
    with pytest.raises(quorate.CallerError, match="nodes=1"):
        quorate.local(nodes=3, data=tmp_path)
    port = int(cluster.address.rpartition(":")[2])
    with socket.create_server(("127.0.0.1", port)), pytest.raises(quorate.StartupError, match=f"{port} is in use"):
        quorate.local(data=tmp_path)
    with quorate.local(data=tmp_path) as again:
        assert read_sibling_values(again.client) == ["kept"]


def test_a_local_cluster_outlives_the_thread_that_started_it_and_works_inside_an_event_loop():
    started = []
    thread = threading.Thread(target=lambda: started.append(quorate.local()))
    thread.start()
    thread.join()

    async def cell_of_a_notebook():
        with started[0] as cluster:
            cluster.restart()
            cluster.client.bucket("notes").put("k", "v")
            return read_sibling_values(cluster.client)

    assert asyncio.run(cell_of_a_notebook()) == ["v"]


def test_the_asyncio_local_cluster_can_partition_kill_restart_and_reset_its_nodes():
    async def run():
        async with quorate.aio.local(nodes=2) as cluster:
            await cluster.client.bucket("notes").configure(r=1, w=1)
            first, second = [(await cluster.connect(name)).bucket("notes") for name in cluster.nodes]
            await cluster.partition("n2")
            await first.put("k", "v")
            assert (await second.get("k")).value is None
            await cluster.heal()
            await cluster.kill("n1")
            assert (await second.get("k")).value == "v"
            await cluster.restart("n1")
            assert (await first.get("k")).value == "v"
            await cluster.reset()
            assert (await first.get("k")).value is None
        assert not any(is_listening(node.address) for node in cluster.nodes.values())

    asyncio.run(run())


PARENT_SCRIPT = """
import os, sys, quorate
cluster = quorate.local(nodes=2)
if os.fork() == 0:
    sys.exit()  # This runs the exit handlers in a fork, which must not stop the cluster.
os.wait()
cluster.client.bucket("notes").put("k", "v", w=2)
if os.fork():  # The second fork keeps the parent's descriptors open.
    print(cluster.address, flush=True)
sys.stdin.read()
"""


def test_the_nodes_stop_and_their_data_is_removed_when_the_parent_is_killed(tmp_path):
    environment = {**ENVIRONMENT, "TMPDIR": str(tmp_path), "QUORATE_PASSWORD": "of another cluster"}
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    with subprocess.Popen([sys.executable, "-c", PARENT_SCRIPT], env=environment, text=True, **pipes) as parent:
        addresses = parent.stdout.readline().strip().split(",")
        assert all(map(is_listening, addresses)) and any(tmp_path.iterdir())
        os.kill(parent.pid, signal.SIGKILL)
        eventually("the data is removed", lambda: not any(tmp_path.iterdir()))
        assert not any(map(is_listening, addresses))


def test_local_nodes_exit_when_their_supervisor_does(monkeypatch, tmp_path):
    monkeypatch.setenv("TMPDIR", str(tmp_path))
    with quorate.local(nodes=2) as cluster:
        cluster._process.kill()
        eventually("the nodes end", lambda: not any(is_listening(node.address) for node in cluster.nodes.values()))
        with pytest.raises(quorate.Unavailable):
            cluster.restart()
