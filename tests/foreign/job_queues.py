"""Runs the programs in `queues/`: real workers and a producer of one job queue, each a process.

A program has two arguments, a role and a port. With `work`, it runs jobs, and appends "NUMBER PORT" for each to the
file `$JOBS_FILE`. With `add`, it adds a job for each number on its input, and prints "accepted" or why it failed.
If `$JOBS_SENTINELS` lists addresses, it asks these Sentinels for a node, with the password `$JOBS_PASSWORD`.
The programs of Celery, RQ and BullMQ run or add `$JOBS_AT_ONCE` jobs at a time.
"""

import contextlib
import os
import re
import shutil
import signal
import subprocess
import time
from collections.abc import Callable, Sequence
from pathlib import Path

from tests.foreign.installing import install_packages

PROGRAMS = Path(__file__).parent / "queues"
TIMEOUT_S = 90
_ERROR_LINE_PATTERN = re.compile(r"^.*(?:\bERROR\b|\bCRITICAL\b|Error\b|Exception\b|Traceback).*$", re.MULTILINE)


def bullmq_command() -> list[str]:
    folder = install_packages("bullmq@6.9.14 ioredis@6.2.0", for_node=True)
    # Node.js looks for modules beside the program.
    return ["node", str(shutil.copy(PROGRAMS / "bullmq_jobs.mjs", folder))]


class JobQueue:
    """A producer and one worker for each of the `ports`, all started by `command`. The producer uses the first port."""

    def __init__(self, command: Sequence[str | Path], ports: Sequence[int], folder: Path, at_once: int = 1) -> None:
        """Each worker runs `at_once` jobs at a time. Above 1, the producer adds as many at a time as all workers run,
        and `accepted` is exact only if there are no `failures`."""
        self.accepted: list[int] = []
        """The numbers of the jobs that the queue has accepted."""
        self.failures: list[str] = []
        self._folder = folder
        self._jobs_file = folder / "jobs"
        self._jobs_file.touch()
        self._workers = [
            self._start([*command, "work", str(port)], f"worker{at}", at_once) for at, port in enumerate(ports)
        ]
        adding = at_once * len(ports) if at_once > 1 else 1
        self._producer = self._start(
            [*command, "add", str(ports[0] if ports else 0)], "producer", adding, subprocess.PIPE
        )

    def _start(
        self, command: list[str | Path], name: str, at_once: int, pipe: int | None = None
    ) -> subprocess.Popen[str]:
        with (self._folder / f"{name}.log").open("wb") as log:
            return subprocess.Popen(
                command,
                stdin=pipe or subprocess.DEVNULL,
                stdout=pipe or log,
                stderr=log,
                env={
                    **os.environ,
                    "JOBS_FILE": str(self._jobs_file),
                    "JOBS_AT_ONCE": str(at_once),
                    "C_FORCE_ROOT": "1",
                },
                text=True,
                start_new_session=True,  # Workers start child processes.
            )

    def add(self, count: int, meanwhile: Callable[[], object] = lambda: None) -> None:
        """Add jobs. `meanwhile` is called after the first."""
        producer, first = self._producer, len(self.accepted) + len(self.failures)
        assert producer.stdin is not None and producer.stdout is not None
        producer.stdin.write("".join(f"{number}\n" for number in range(first, first + count)))
        producer.stdin.flush()
        for number in range(first, first + count):
            line = producer.stdout.readline()
            assert line, f"the producer has ended:\n{self.logs()}"
            self.accepted.append(number) if line == "accepted\n" else self.failures.append(line)
            if number == first:
                meanwhile()

    def runs(self) -> list[tuple[int, int]]:
        """The number of each job that has run, and the port of its worker."""
        lines = self._jobs_file.read_text().split("\n")[:-1]
        return [(int(number), int(port)) for number, port in map(str.split, lines)]

    def wait_for_jobs(self) -> None:
        """Wait until every accepted job has run, if there are workers. No worker may exit."""
        ends_s = time.monotonic() + TIMEOUT_S
        while self._workers and (missing := set(self.accepted) - {number for number, _ in self.runs()}):
            assert self.are_all_workers_alive(), f"a worker has exited:\n{self.logs()}"
            assert time.monotonic() < ends_s, f"jobs {sorted(missing)} did not run:\n{self.logs()}"
            time.sleep(0.02)

    def warm_up(self, ports: int) -> None:
        """Add jobs until workers of this many ports have run one."""
        ends_s = time.monotonic() + TIMEOUT_S
        while len({port for _, port in self.runs()}) < ports:
            assert self.are_all_workers_alive() and time.monotonic() < ends_s, f"a worker gets no job:\n{self.logs()}"
            self.add(3)
            self.wait_for_jobs()
            time.sleep(0.1)

    def are_all_workers_alive(self) -> bool:
        return all(worker.poll() is None for worker in self._workers)

    def errors(self) -> list[str]:
        return [*self.failures, *_ERROR_LINE_PATTERN.findall(self.logs())]

    def logs(self) -> str:
        paths = sorted(self._folder.glob("*.log"))
        return "\n".join(f"--- {path.stem}\n{path.read_text(errors='replace')}" for path in paths)

    def close(self) -> None:
        for process in (*self._workers, self._producer):
            _kill_with_children(process.pid)
            process.communicate()


def _kill_with_children(leader: int) -> None:
    """RQ runs each job in a process group of its own, which would go on to write to the next cluster on these ports."""
    with contextlib.suppress(ProcessLookupError):
        os.killpg(leader, signal.SIGKILL)
    for pid in map(int, subprocess.check_output(["ps", "-A", "-o", "pid="]).split()):
        with contextlib.suppress(ProcessLookupError):
            if os.getsid(pid) == leader:
                os.kill(pid, signal.SIGKILL)
