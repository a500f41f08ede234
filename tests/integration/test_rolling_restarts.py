"""Rolling restarts that wait only for `/readyz` lose no job, although the workers use the nodes that restart."""

import sys
import threading
import time
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress

import pytest

from tests.foreign.job_queues import PROGRAMS, JobQueue, bullmq_command
from tests.support.processes.cluster import EVENT_TIMEOUT_S, Cluster, plan_on_free_ports

pytestmark = [pytest.mark.integration, pytest.mark.slow, pytest.mark.timeout(1_800)]

ROUNDS = 20
"""The number of rounds. Each restarts all three nodes."""
NODE_NUMBERS = (1, 2, 3)
PAUSE_S = 0.05
CELERY_SETTINGS = "broker_transport_options = {'visibility_timeout': 10, 'unacked_restore_throttle': 1}"
"""A worker that loses its connection leaves its prefetched jobs unacknowledged, by default for an hour."""


def wait_for_readyz(cluster, number):
    ends_s = time.monotonic() + EVENT_TIMEOUT_S
    while time.monotonic() < ends_s:
        with suppress(OSError), urllib.request.urlopen(f"http://{cluster.members[number - 1].http_address}/readyz"):
            return
        time.sleep(PAUSE_S)
    pytest.fail(f"n{number} does not become ready:\n{cluster.node(number).log()}")


def restart_in_turn(cluster):
    for number in NODE_NUMBERS * ROUNDS:
        assert cluster.node(number).terminate() == 0
        cluster.node(number).start()
        wait_for_readyz(cluster, number)


def add_jobs(queue, stopped):
    while not stopped.wait(PAUSE_S):
        queue.add(2)


@pytest.mark.parametrize("library", ["celery", pytest.param("bullmq", marks=pytest.mark.needs("npm"))])
def test_rolling_restarts_lose_no_job(tmp_path, monkeypatch, library):
    (tmp_path / "settings.py").write_text(CELERY_SETTINGS)
    monkeypatch.setenv("PYTHONPATH", str(tmp_path))
    monkeypatch.setenv("CELERY_CONFIG_MODULE", "settings")
    command = bullmq_command() if library == "bullmq" else [sys.executable, PROGRAMS / "celery_jobs.py"]
    plan = plan_on_free_ports(tmp_path / "data", nodes=len(NODE_NUMBERS), partitions=64, conflicts="none")
    with closing(Cluster(plan, patient=True)) as cluster:
        cluster.start()
        with closing(JobQueue(command, [cluster.port(number) for number in NODE_NUMBERS], tmp_path)) as queue:
            queue.warm_up(len(NODE_NUMBERS))
            before, stopped = len(queue.runs()), threading.Event()
            with ThreadPoolExecutor(1) as pool:
                producer = pool.submit(add_jobs, queue, stopped)
                try:
                    restart_in_turn(cluster)
                finally:
                    stopped.set()
                producer.result()
            assert len(queue.runs()) - before > ROUNDS, "jobs ran during the restarts"
            queue.wait_for_jobs()
            print(f"{len(queue.accepted)} jobs accepted, {len(queue.failures)} refused, {len(queue.runs())} runs")
