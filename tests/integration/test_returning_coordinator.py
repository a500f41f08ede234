"""On three real nodes, clients append and pop while one node leaves and returns."""

import threading
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from itertools import count

import pytest
import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

from tests.support.processes.cluster import Cluster

pytestmark = [pytest.mark.integration, pytest.mark.slow]
KEYS = 8
COMMANDS_PER_STEP = 300
"""The number of commands between two steps of a test."""


def connect(cluster: Cluster, node: int) -> redis.Redis:
    """A client that never retries."""
    host, port = cluster.address(node).rsplit(":", 1)
    return redis.Redis(host, int(port), socket_timeout=30, retry=Retry(NoBackoff(), 0))


class Clients:
    """Clients that APPEND each unique token to a log key, and swap it into a slot key with GETSET."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self.stopped = threading.Event()
        self.token_numbers = count()
        self.appended_tokens: list[bytes] = []
        self.refused_tokens: list[bytes] = []
        self.swapped_out_tokens: list[bytes | None] = []

    def run(self, node: int) -> None:
        with connect(self.cluster, node) as client:
            while not self.stopped.is_set():
                number = next(self.token_numbers)
                token, appended = b"%d" % number, False
                try:
                    client.append(f"last:log{number % KEYS}", token + b",")
                    appended = True
                    self.appended_tokens.append(token)
                    self.swapped_out_tokens.append(client.getset(f"last:slot{number % KEYS}", token))
                except redis.RedisError as error:
                    if not appended and str(error).startswith(("UNAVAILABLE", "OVERLOADED")):
                        self.refused_tokens.append(token)
                    self.stopped.wait(0.002)

    def wait_for_progress(self) -> None:
        goal, ends_s = len(self.appended_tokens) + COMMANDS_PER_STEP, time.monotonic() + 120
        while len(self.appended_tokens) < goal:
            assert time.monotonic() < ends_s, "two of three nodes keep accepting appends"
            time.sleep(0.01)


@pytest.mark.parametrize("fault", ["terminate", "kill", "stop"])
def test_a_returning_coordinator_neither_loses_nor_repeats_string_edits(cluster: Cluster, fault: str) -> None:
    with connect(cluster, 1) as client:
        client.execute_command("KV.BUCKET", "last", "conflicts=lww")
    clients = Clients(cluster)
    with ThreadPoolExecutor(12) as pool:
        running = [pool.submit(clients.run, node) for node in 4 * (1, 2, 3)]
        try:
            for node in (1, 2):
                clients.wait_for_progress()
                getattr(cluster.node(node), fault)()
                clients.wait_for_progress()
                if fault == "stop":
                    cluster.node(node).cont()
                else:
                    cluster.restart(node)
            clients.wait_for_progress()
        finally:
            clients.stopped.set()
    for future in running:
        future.result()
    with connect(cluster, 3) as client:
        stored = Counter(b"".join([client.get(f"last:log{key}") for key in range(KEYS)]).split(b",")[:-1])
    lost = [token for token in clients.appended_tokens if token not in stored]
    twice = [
        token for token, times in [*stored.items(), *Counter(clients.swapped_out_tokens).items()] if token and times > 1
    ]
    assert (lost, twice, [token for token in clients.refused_tokens if token in stored]) == ([], [], [])
