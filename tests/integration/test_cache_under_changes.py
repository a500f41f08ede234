"""A cache at 80% of `maxmemory` evicts and refuses nothing while its hosts restart, refill, join and restore."""

import json
import os
import shutil
import threading
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing

import pytest
import redis

from quorate.cli.nodes.local_cluster import base_port
from tests.support.processes.cluster import QUORATE, Cluster, NodeProcess, plan_on_free_ports
from tests.support.processes.settled import eventually

pytestmark = [pytest.mark.slow, pytest.mark.integration]

KEPT = [f"user:{number}" for number in range(300)]
DELETED = [f"report:{number}" for number in range(900)]
VALUE_BYTES = 8_000


def used_memory(client):
    return client.info("memory")["used_memory"]


def probe(client, is_over):
    """Write until `is_over`. Returns the count of each kind of reply, and the highest `used_memory`."""
    replies = Counter()
    highest = 0
    while not is_over.wait(0.05):
        highest = max(highest, used_memory(client))
        try:
            replies["ok"] += client.set("probe:key", "v")
        except redis.ResponseError as error:
            replies[type(error)] += 1
    return replies, highest


def start_and_catch_up(cluster, numbers, limit):
    def has_caught_up():
        members = json.loads(cluster.cli("status", "--json").stdout)["members"]
        return 2.3 < sum(one["report"].get("live_bytes", 0) for one in members) / limit < 2.5  # Three copies of 80%.

    cluster.launch(*numbers)
    eventually("each key has three copies", has_caught_up)


def new_host(cluster, workers, path):
    port = base_port(cluster.plan.cluster) + 50
    words = ["--name", "n4", "--data", str(path), "--cluster", str(cluster.plan.cluster_path), *cluster.options]
    words += ["--join", cluster.members[0].peer_address, *(["--workers", str(workers)] if workers > 1 else [])]
    for kind, offset in (("client", 1), ("http", 101), ("peer", 201)):
        words += [f"--{kind}-listen", f"127.0.0.1:{port + offset}"]
    return NodeProcess([*QUORATE, "start", *words], path.with_suffix(".log"))


@pytest.mark.parametrize("workers", [1, 2])
@pytest.mark.parametrize("as_redis", [False, True])
def test_a_cache_below_its_limit_keeps_every_key(workers, as_redis, tmp_path):
    plan = plan_on_free_ports(tmp_path / "cluster", nodes=3, workers=workers, partitions=32, as_redis=as_redis)
    with closing(Cluster(plan, patient=True)) as cluster, ThreadPoolExecutor() as pool, ExitStack() as stack:
        cluster.start()
        second, third = ([one.number for one in cluster.members if one.name.startswith(host)] for host in ("n2", "n3"))
        client = stack.enter_context(redis.Redis("127.0.0.1", cluster.port(), protocol=2, socket_timeout=60))
        for key in KEPT + DELETED:
            client.set(key, os.urandom(VALUE_BYTES))
        for number in second:
            cluster.node(number).terminate()
        for key in DELETED:
            client.delete(key)
        limit = int(len(KEPT) * VALUE_BYTES / 0.79)
        client.config_set("maxmemory", limit, "maxmemory-policy", "allkeys-lru")
        is_over = threading.Event()
        stack.callback(is_over.set)
        probing = pool.submit(probe, client, is_over)

        start_and_catch_up(cluster, second, limit)
        cluster.kill(*third)
        start_and_catch_up(cluster, third, limit)
        cluster.kill(*second)
        for member in cluster.members:
            if member.number in second:
                shutil.rmtree(plan.data_path(member))
        start_and_catch_up(cluster, second, limit)

        joining = stack.enter_context(closing(new_host(cluster, workers, tmp_path / "n4")))
        joining.start()
        for _ in range(workers):
            joining.wait_for("waiting")
        cluster.output("join", "n4", "--yes")
        cluster.output("backup", str(tmp_path / "backups"))
        cluster.output("restore", str(tmp_path / "backups"), "--replace")
        eventually("the restored keys count", lambda: used_memory(client) > 0.79 * limit)

        is_over.set()
        replies, highest = probing.result()
        assert client.exists(*KEPT) == len(KEPT)
        assert replies["ok"] > 20 and not replies[redis.OutOfMemoryError]
        assert 0.79 < highest / limit < 0.82
