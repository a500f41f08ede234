"""No request fails or misses an acknowledged write while nodes and regions join and leave (docs/operate/scale.md)."""

import itertools
import threading
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager

import pytest

import quorate
from quorate.cli.connections.link import Link
from tests.integration.newcomers import Newcomer
from tests.support.processes.cluster import PATIENT_TIMEOUT_MS
from tests.support.processes.settled import differing_keys, eventually, wait_until_hints_are_delivered

pytestmark = [pytest.mark.integration, pytest.mark.slow]
KEYS = [f"key{number}" for number in range(200)]


@contextmanager
def checked_load(cluster):
    """Read and overwrite all keys in turn, until the block has ended and each has been read once more."""
    stopping = threading.Event()

    def work():
        for written in itertools.count():
            is_last = stopping.is_set()
            for key in KEYS:
                got = bucket.get(key)
                assert got.value == written, key
                bucket.put(key, written + 1, context=got.context)
            if is_last:
                return

    with quorate.connect(cluster.addresses, timeout_ms=PATIENT_TIMEOUT_MS) as db, ThreadPoolExecutor() as pool:
        bucket = db.bucket("b")
        for key in KEYS:
            bucket.put(key, 0)
        working = pool.submit(work)
        try:
            yield
        finally:
            stopping.set()
        working.result()
    with Link(cluster.address()) as link:
        wait_until_hints_are_delivered(link)
        eventually("the replicas are equal", lambda: not differing_keys(link, [f"b:{key}" for key in KEYS]))


@contextmanager
def three_candidates(cluster, *flags):
    nodes = [Newcomer(cluster, number) for number in (4, 5, 6)]
    with ExitStack() as stack:
        for node in nodes:
            stack.callback(lambda node=node: node.process.close())
            node.start(*node.flags, *cluster.options, "--host", node.name, *flags).wait_for("waiting")
        eventually("all ask to join", lambda: len(cluster.document("members")["candidates"]) == len(nodes))
        yield nodes


def test_clients_keep_working_while_nodes_join_leave_move_and_restart(make_cluster):
    cluster = make_cluster(3, patient=True)
    with three_candidates(cluster) as (n4, n5, n6), checked_load(cluster), ThreadPoolExecutor() as pool:
        joins = [pool.submit(cluster.output, "join", f"n{node + 2}", "--yes", node=node) for node in (2, 3)]
        for join in joins:
            join.result()
        cluster.output("leave", "n2", "--yes")
        cluster.output("replace", "n3", "--by", "n6", "--yes")

        assert n4.process.terminate() == 0
        port = cluster.port() + 10
        n4.start("--client-listen", f"127.0.0.1:{port}", "--peer-listen", f"127.0.0.1:{port + 200}", *cluster.options)
        n4.process.wait_connected({"n1", "n5", "n6"})
        processes = {"n1": cluster.node(1), "n4": n4.process, "n5": n5.process, "n6": n6.process}
        for name, process in processes.items():
            with Link(cluster.address()) as link:
                wait_until_hints_are_delivered(link)
            assert process.terminate() == 0
            process.start()
            process.wait_ready()
            process.wait_connected(processes.keys() - {name})

        with Link(cluster.address()) as link:
            owned = Counter(link.document("KV.RING")["owners"])
        assert list(owned.values()) == pytest.approx([owned.total() / 4] * 4, rel=0.05)


def test_clients_keep_working_while_a_region_joins_and_leaves(make_cluster):
    cluster = make_cluster(3, patient=True)
    with three_candidates(cluster, "--region", "west") as (n4, _, _), checked_load(cluster):
        cluster.output("join", "--region", "west", "--yes")
        with Link(n4.client) as west:
            assert all(west.command("GET", f"b:{key}") for key in KEYS)
            west.command("SET", "b:western", "kept")
        cluster.output("leave", "--region", "west", "--yes")
        assert cluster.output("get", "b", "western").strip() == b"kept"
