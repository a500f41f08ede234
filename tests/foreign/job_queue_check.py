"""A job queue runs with workers on three nodes, and survives the loss of a fourth."""

from __future__ import annotations

import re
import time
from collections.abc import Sequence
from contextlib import closing
from pathlib import Path

from redis import Redis, ResponseError

from tests.conftest import EVENT_TIMEOUT_S, Cluster, MakeCluster
from tests.foreign.job_queues import JobQueue
from tests.patience import succeeded

JOBS = 12
ATTEMPTS = 3
_STALLED = re.compile(r"\b(UNKNOWN|UNAVAILABLE|OVERLOADED|TimeoutError)\b")


class TimedOut(AssertionError):
    """Requests have timed out in every attempt, as they do on a very busy machine."""


def check(make_cluster: MakeCluster, folder: Path, command: Sequence[str | Path], key: str) -> None:
    """On a machine so busy that a request times out, the cluster is not healthy. Then it tries again."""
    for attempt in range(1, ATTEMPTS + 1):
        cluster = make_cluster(4)
        _refuse_conflicts(cluster)
        ports = [int(address.rpartition(":")[2]) for address in cluster.addresses]
        victim = ports.index(_proposer_port(cluster, key))
        (folder / str(attempt)).mkdir()
        with closing(JobQueue(command, ports[:victim] + ports[victim + 1 :], folder / str(attempt))) as queue:
            try:
                _run_jobs(queue, cluster, victim + 1)
            except AssertionError as error:
                if not _STALLED.search(queue.logs() + "".join(queue.failures)):
                    raise
                if attempt == ATTEMPTS:
                    raise TimedOut(str(error)) from error
                cluster.close()
            else:
                return


def _refuse_conflicts(cluster: Cluster) -> None:
    """Returns when every node accepts the commands of a queue."""
    succeeded(cluster, "bucket", "set", "--defaults", "conflicts=none")
    ends_s = time.monotonic() + EVENT_TIMEOUT_S
    for address in cluster.addresses:
        with Redis.from_url(f"redis://{address}", socket_timeout=EVENT_TIMEOUT_S) as client:
            while not _pushes(client):
                assert time.monotonic() < ends_s, f"{address} refuses lists"
                time.sleep(0.05)


def _pushes(client: Redis) -> bool:
    try:
        return bool(client.rpush("probe", "x"))
    except ResponseError:
        return False


def _run_jobs(queue: JobQueue, cluster: Cluster, victim: int) -> None:
    queue.warm_up(3)
    queue.add(JOBS)
    queue.wait_for_jobs()
    assert sorted(number for number, _ in queue.runs()) == queue.accepted
    assert not queue.errors(), queue.logs()

    queue.add(JOBS, meanwhile=cluster.node(victim).kill)
    queue.wait_for_jobs()
    assert queue.all_work() and not queue.failures, queue.logs()


def _proposer_port(cluster: Cluster, key: str) -> int:
    """Of the node that orders the writes of the queue. Its loss hurts most."""
    with Redis.from_url(f"redis://{cluster.address()}", socket_timeout=EVENT_TIMEOUT_S) as client:
        slot = client.execute_command("CLUSTER", "KEYSLOT", key)
        return next(
            first[1] for low, high, first, *_ in client.execute_command("CLUSTER", "SLOTS") if low <= slot <= high
        )
