"""Redis clients of the surviving nodes get no error when another node fails, and each of their writes counts once."""

from concurrent.futures import ThreadPoolExecutor
from threading import Event
from time import monotonic, sleep

import pytest
import redis

from tests.support.processes.cluster import MakeCluster
from tests.support.processes.patience import retry_until_success

pytestmark = pytest.mark.integration

WORKERS = 12
ROUNDS = 12
SCRIPT = "return redis.call('INCR', KEYS[1])"


def write_and_check_replies(client: redis.Redis, worker: int, under_way: Event) -> None:
    """Send writes and check each reply: a write that was lost or applied twice changes the reply."""
    for done in range(ROUNDS):
        if done == 2:
            under_way.set()
        item, name = b"%d" % done, f"safe:{worker}"
        assert client.incr(f"{name}:count") == done + 1
        assert client.rpush(f"{name}:queue", item) == 1
        assert client.blpop([f"{name}:queue"], 20) == (f"{name}:queue".encode(), item)
        assert client.sadd(f"{name}:set", item) == 1
        assert client.getset(f"{name}:last", item) == (b"%d" % (done - 1) if done else None)
        assert client.set(f"{name}:once{done}", item, nx=True)
        assert client.expire(f"{name}:once{done}", 100, nx=True)
        assert client.get(f"{name}:once{done}") == item
        assert client.delete(f"{name}:once{done}") == 1
        assert client.eval(SCRIPT, 1, f"{name}:script") == done + 1
        client.incr("safe:shared")


def wait_until_it_serves(client: redis.Redis) -> None:
    deadline = monotonic() + 30
    while True:
        try:
            client.get("safe:shared")
            return
        except redis.ResponseError:
            if monotonic() > deadline:
                raise
            sleep(0.05)


@pytest.mark.parametrize("fault", ["kill", "stop", pytest.param("terminate", marks=pytest.mark.slow)])
def test_the_failure_of_one_node_does_not_affect_clients_of_the_others(make_cluster: MakeCluster, fault: str) -> None:
    cluster = make_cluster(patient=True)  # Each write needs both survivors, and either may stall.
    retry_until_success(cluster, "bucket", "set", "safe", "conflicts=none")
    clients = [redis.Redis.from_url(f"redis://{cluster.address(number)}", socket_timeout=30) for number in (1, 2)]
    under_way = Event()
    with clients[0], clients[1], ThreadPoolExecutor(WORKERS) as pool:
        workers = [
            pool.submit(write_and_check_replies, clients[worker % 2], worker, under_way) for worker in range(WORKERS)
        ]
        for worker in workers:
            worker.add_done_callback(lambda _: under_way.set())
        assert under_way.wait(60)
        getattr(cluster.node(3), fault)()
        for worker in workers:
            worker.result()
        if fault == "stop":
            cluster.node(3).cont()  # The resumed node finds the first attempts in its socket buffers.
        else:
            cluster.restart(3)
        with redis.Redis.from_url(f"redis://{cluster.address(3)}", socket_timeout=30) as returned:
            wait_until_it_serves(returned)
            assert returned.get("safe:shared") == b"%d" % (WORKERS * ROUNDS)
            assert [returned.get(f"safe:{worker}:count") for worker in range(WORKERS)] == [b"%d" % ROUNDS] * WORKERS
