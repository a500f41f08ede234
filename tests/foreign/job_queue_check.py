"""A job queue runs with workers on three nodes, and survives the loss of a fourth."""

import sys
from collections.abc import Sequence
from contextlib import closing
from pathlib import Path

from redis import Redis

from tests.foreign.job_queues import JobQueue
from tests.support.processes.cluster import EVENT_TIMEOUT_S, Cluster, plan_on_free_ports

JOB_COUNT = 12
REQUEST_TIMEOUT_MS = 30_000
"""Requests must outlast a stall of the machine: queues do not repeat a command that has timed out."""


def check_job_queue(folder: Path, command: Sequence[str | Path], key: str) -> None:
    """Run the queue and kill its leader. `key` is the queue's Redis key."""
    with closing(Cluster(plan_on_free_ports(folder / "data", nodes=4, partitions=64, conflicts="none"))) as cluster:
        try:
            cluster.start()
            for address in cluster.addresses:
                with Redis.from_url(f"redis://{address}", socket_timeout=EVENT_TIMEOUT_S) as client:
                    client.config_set("request_timeout_ms", REQUEST_TIMEOUT_MS)
            ports = [int(address.rpartition(":")[2]) for address in cluster.addresses]
            victim = ports.index(_proposer_port(cluster, key))
            with closing(JobQueue(command, ports[:victim] + ports[victim + 1 :], folder)) as queue:
                _run_jobs(queue, cluster, victim + 1)
        finally:
            sys.stderr.write(cluster.logs())


def _run_jobs(queue: JobQueue, cluster: Cluster, victim: int) -> None:
    queue.warm_up(3)
    queue.add(JOB_COUNT)
    queue.wait_for_jobs()
    assert sorted(number for number, _ in queue.runs()) == queue.accepted
    assert not queue.errors(), queue.logs()

    queue.add(JOB_COUNT, meanwhile=cluster.node(victim).kill)
    queue.wait_for_jobs()
    assert queue.are_all_workers_alive() and not queue.failures, queue.logs()


def _proposer_port(cluster: Cluster, key: str) -> int:
    """Return the port of the node that orders the queue's writes. Losing that node disrupts the queue most."""
    with Redis.from_url(f"redis://{cluster.address()}", socket_timeout=EVENT_TIMEOUT_S) as client:
        slot = client.execute_command("CLUSTER", "KEYSLOT", key)
        return next(
            first[1] for low, high, first, *_ in client.execute_command("CLUSTER", "SLOTS") if low <= slot <= high
        )
