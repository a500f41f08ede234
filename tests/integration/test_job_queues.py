"""Celery and RQ run unchanged, and a queue survives its leaders. `make foreign` runs the queues of other languages."""

import sys
from contextlib import closing
from pathlib import Path

import pytest
from redis import Redis
from redis.backoff import NoBackoff
from redis.retry import Retry

from tests.foreign.job_queue_check import REQUEST_TIMEOUT_MS, check_job_queue
from tests.foreign.job_queues import PROGRAMS
from tests.support.processes.audited_queue import AuditedQueue
from tests.support.processes.cluster import EVENT_TIMEOUT_S, Cluster, plan_on_free_ports

pytestmark = [pytest.mark.integration, pytest.mark.slow]

NODES = (1, 2, 3)
LEADER_KILLS = 30


@pytest.mark.parametrize(("program", "key"), [("celery_jobs.py", "celery"), ("rq_jobs.py", "rq:queue:default")])
def test_job_queue_libraries_run_every_job(tmp_path: Path, program: str, key: str) -> None:
    check_job_queue(tmp_path, [sys.executable, PROGRAMS / program], key)


@pytest.mark.timeout(600)
def test_no_command_is_lost_or_repeated_when_leaders_are_killed(tmp_path: Path) -> None:
    def connect(node: int) -> Redis:
        url = f"redis://{cluster.address(node)}"
        return Redis.from_url(url, protocol=2, socket_timeout=EVENT_TIMEOUT_S, retry=Retry(NoBackoff(), 0))

    def make_patient(node: int) -> None:
        with connect(node) as db:
            db.config_set("request_timeout_ms", REQUEST_TIMEOUT_MS)

    with closing(Cluster(plan_on_free_ports(tmp_path / "data", nodes=3, partitions=16, conflicts="none"))) as cluster:
        cluster.start()
        for node in NODES:
            make_patient(node)
        with AuditedQueue(connect, NODES) as queue:
            for _ in range(LEADER_KILLS):
                queue.wait_for_progress()
                with queue.outage(leader := queue.leader()):
                    cluster.kill(leader)
                    queue.wait_for_progress()
                    cluster.restart(leader)
                    make_patient(leader)
        queue.check()
