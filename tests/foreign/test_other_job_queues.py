"""BullMQ, Sidekiq and Redisson's locks run unchanged. tests/integration has the job queues for Python."""

from pathlib import Path

import pytest

from tests.foreign.installing import java_command
from tests.foreign.job_queue_check import check_job_queue
from tests.foreign.job_queues import PROGRAMS, bullmq_command

pytestmark = [pytest.mark.integration, pytest.mark.foreign]


@pytest.mark.needs("npm")
def test_bullmq_runs_every_job(tmp_path: Path) -> None:
    check_job_queue(tmp_path, bullmq_command(), "bull:jobs:wait")


@pytest.mark.needs("sidekiq")
def test_sidekiq_runs_every_job(tmp_path: Path) -> None:
    check_job_queue(tmp_path, ["ruby", PROGRAMS / "sidekiq_jobs.rb"], "queue:default")


@pytest.mark.needs("mvn", "java")
def test_redisson_runs_every_job(tmp_path: Path) -> None:
    check_job_queue(tmp_path, [*java_command(PROGRAMS), PROGRAMS / "RedissonJobs.java"], "lock")
