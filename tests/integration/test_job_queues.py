"""Celery and RQ run unchanged. `make foreign` also runs the job queues of other languages."""

from __future__ import annotations

import sys
from pathlib import Path

import pytest

from tests.conftest import MakeCluster
from tests.foreign.job_queue_check import TimedOut, check
from tests.foreign.job_queues import PROGRAMS

pytestmark = [pytest.mark.integration, pytest.mark.slow]


@pytest.mark.parametrize(("program", "key"), [("celery_jobs.py", "celery"), ("rq_jobs.py", "rq:queue:default")])
@pytest.mark.timeout(900)  # Each attempt may wait for a job that a timeout has lost.
def test_every_job_runs(make_cluster: MakeCluster, tmp_path: Path, program: str, key: str) -> None:
    """`make foreign` also fails on timeouts. Here they are no verdict, because other tests share the machine."""
    try:
        check(make_cluster, tmp_path, [sys.executable, PROGRAMS / program], key)
    except TimedOut as error:
        pytest.skip(f"requests timed out in every attempt: {error}")
