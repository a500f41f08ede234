"""On three real nodes, increments and edits race against resets and changes of the lifetime."""

from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from itertools import cycle
from uuid import uuid4

import pytest
import redis

from tests.support.processes.cluster import Cluster
from tests.support.processes.patience import retry_until_answered, retry_until_success

pytestmark = pytest.mark.integration
INCREMENTS_PER_CLIENT = 100
"""The number of increments that each of the six clients sends."""
UNKNOWN_MAX = 20
"""The most increments that may have an unknown outcome. They occur only while a busy machine makes a node look slow."""


def connect(cluster: Cluster, node: int) -> redis.Redis:
    host, port = cluster.address(node).rsplit(":", 1)
    return redis.Redis(host, int(port), socket_timeout=30)


def reset_with_context(client: redis.Redis, key: str) -> bytes | None:
    """Read the counter, and later replace what was read by 0."""
    context, *_ = reply = client.execute_command("KV.GET", key)
    client.execute_command("KV.PUT", key, 0, "CTX", context)
    return reply[1][-1][0] if reply[1] else None


@pytest.fixture
def clients(shared_cluster: Cluster) -> Iterator[list[redis.Redis]]:
    with ExitStack() as stack:
        yield [stack.enter_context(connect(shared_cluster, node)) for node in (1, 2, 3)]


@pytest.mark.parametrize("conflicts", ["siblings", "lww", "none"])
def test_each_increment_is_returned_by_exactly_one_counter_reset(
    shared_cluster: Cluster, clients: list[redis.Redis], conflicts: str
) -> None:
    """If the outcome of a reset is unknown, so is the sum. Such a race is repeated on a new key."""
    retry_until_success(shared_cluster, "bucket", "set", f"races-{conflicts}", f"conflicts={conflicts}", "ttl=600")
    retry_until_answered(lambda: race_increments_with_resets(clients, f"races-{conflicts}:{uuid4()}", conflicts))


def race_increments_with_resets(clients: list[redis.Redis], key: str, conflicts: str) -> None:
    resets = [lambda client: client.getset(key, 0), lambda client: client.getdel(key)]
    resets.append(resets[0] if conflicts == "none" else lambda client: reset_with_context(client, key))

    def count(client: redis.Redis) -> None:
        for _ in range(INCREMENTS_PER_CLIENT):
            try:
                client.incr(key)
            except redis.ResponseError as error:
                if not str(error).startswith("UNKNOWN"):
                    raise
                unknown.append(error)

    def change_lifetimes() -> None:
        for client in cycle(clients):
            client.expire(key, 300)
            client.persist(key)
            if all(future.done() for future in counting):
                return

    taken, unknown = [], []
    with ThreadPoolExecutor(7) as pool:
        counting = [pool.submit(count, client) for client in 2 * clients]
        changing = pool.submit(change_lifetimes)
        while not changing.done():
            turn = len(taken)
            taken.append(int(resets[turn % 3](clients[turn // 3 % 3]) or 0))
    for future in (*counting, changing):
        future.result()
    assert (
        6 * INCREMENTS_PER_CLIENT - len(unknown)
        <= sum(taken) + int(clients[2].get(key) or 0)
        <= 6 * INCREMENTS_PER_CLIENT
    )
    assert len(unknown) <= UNKNOWN_MAX, unknown[0]
    assert sum(map(bool, taken)) > 3, "the resets have raced with the increments"


@pytest.mark.parametrize("conflicts", ["siblings", "lww"])
def test_no_string_edit_undoes_a_concurrent_ttl_change(
    shared_cluster: Cluster, clients: list[redis.Redis], conflicts: str
) -> None:
    retry_until_success(shared_cluster, "bucket", "set", f"edits-{conflicts}", f"conflicts={conflicts}")
    with ThreadPoolExecutor(4) as pool:
        for turn in range(30):
            key, expires = f"edits-{conflicts}:{turn}", turn % 2 == 0
            clients[0].set(key, "1", ex=None if expires else 600)
            edit = [("APPEND", key, "x"), ("SETRANGE", key, 1, "x"), ("SET", key, "x", "KEEPTTL")][turn // 2 % 3]
            change = ("EXPIRE", key, 600) if expires else ("PERSIST", key)
            sent = [*[(client, edit) for client in clients], (clients[turn % 3], change)]
            assert all(list(pool.map(lambda one: one[0].execute_command(*one[1]), sent)))
            assert b"x" in clients[1].get(key)
            assert (clients[2].ttl(key) > 0) == expires
