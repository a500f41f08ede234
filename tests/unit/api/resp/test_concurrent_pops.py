"""ZPOPMIN, ZPOPMAX and SPOP from many clients at the same time, such as workers that take jobs out of a queue."""

import pytest

from quorate.api.resp.server import RespServer
from quorate.base.keyspace import split_name
from tests.support.clusters.small_cluster import SmallCluster
from tests.support.protocols.cluster_client import ClusterClient, server_of

WORKERS = 40


class JobQueue:
    """Workers that use one node, and a key with jobs."""

    def __init__(self, jobs: int, add: tuple[str, ...] = ("ZADD", "jobs")) -> None:
        self.cluster = SmallCluster()
        self.server: RespServer = server_of(self.cluster, 1)
        self.workers = [ClusterClient(self.cluster, self.server) for _ in range(WORKERS)]
        self.job_names = [f"job{number:03}".encode() for number in range(jobs)]
        scored = add[0] == "ZADD"
        parts = [part for number, name in enumerate(self.job_names) for part in ([number] * scored + [name.decode()])]
        assert self.workers[0].call(*add, *parts) == jobs

    def take(self, *arguments: str) -> list[object]:
        """Let all workers pop at the same moment, and return what they get."""
        for worker in self.workers:
            worker.send(arguments)
        return [worker.reply() for worker in self.workers]


@pytest.mark.sample(1)
@pytest.mark.parametrize(("command", "first"), [("ZPOPMIN", 0), ("ZPOPMAX", 100 - WORKERS)])
def test_one_write_serves_the_pops_of_all_waiting_workers(command: str, first: int) -> None:
    queue = JobQueue(100)
    before = queue.cluster.nodes[1].load.requests_made
    got = queue.take(command, "jobs")
    assert sorted(name for name, _ in got) == queue.job_names[first : first + WORKERS]  # type: ignore[misc]
    requests = queue.cluster.nodes[1].load.requests_made - before
    assert requests < 2 * WORKERS, "a read for each, and a few writes"
    assert queue.server.database.taken == {}


def test_when_there_are_fewer_jobs_than_workers_the_others_get_none() -> None:
    queue = JobQueue(3)
    got = queue.take("ZPOPMIN", "jobs")
    assert sorted([reply for reply in got if reply]) == [[name, b"%d" % n] for n, name in enumerate(queue.job_names)]  # type: ignore[type-var]
    assert got.count([]) == WORKERS - 3
    assert queue.server.database.taken == {}


def test_concurrent_spops_each_get_a_different_member() -> None:
    queue = JobQueue(WORKERS + 1, ("SADD", "jobs"))
    got = queue.take("SPOP", "jobs")
    assert len(set(got)) == WORKERS and set(got) < set(queue.job_names)
    assert queue.server.database.taken == {}


def test_a_job_stays_available_to_other_workers_after_a_pop_fails() -> None:
    queue = JobQueue(5)
    worker, other = queue.workers[:2]
    worker.send(("ZPOPMIN", "jobs"))
    while not queue.server.database.taken:
        queue.cluster.world.run(1)
    assert queue.server.database.taken == {split_name(b"jobs"): {b"z" + queue.job_names[0]}}
    queue.cluster.muted = {2, 3}
    assert str(worker.reply()).startswith("UNAVAILABLE")
    assert queue.server.database.taken == {}
    queue.cluster.muted = set()
    assert other.call("ZCARD", "jobs") == 5, "a removal reads first, so nothing was written"
