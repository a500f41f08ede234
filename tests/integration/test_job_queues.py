"""Celery and RQ run unchanged. `make foreign` also runs the job queues of other languages."""

from __future__ import annotations

import sys
from pathlib import Path

import pytest

from tests.foreign.job_queue_check import check_job_queue
from tests.foreign.job_queues import PROGRAMS

pytestmark = [pytest.mark.integration, pytest.mark.slow]


@pytest.mark.parametrize(("program", "key"), [("celery_jobs.py", "celery"), ("rq_jobs.py", "rq:queue:default")])
def test_job_queue_libraries_run_every_job(tmp_path: Path, program: str, key: str) -> None:
    check_job_queue(tmp_path, [sys.executable, PROGRAMS / program], key)
