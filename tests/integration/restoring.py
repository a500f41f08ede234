"""An operator who makes mistakes and restores, and the times that tell writes apart."""

import io
import time
from contextlib import redirect_stdout

import pytest

from quorate.cli.main import run
from tests.support.processes.settled import eventually

KINDS = ["siblings", pytest.param("lww", marks=pytest.mark.slow), "none"]
LARGE = " ".join(f"{number} m{number}" for number in range(5_000))


class Operator:
    def __init__(self, cluster, folder, link):
        self.cluster = cluster
        self.folder = str(folder)
        self.link = link

    def send(self, bucket, *commands):
        """Run commands whose first argument is a key of `bucket`."""
        return [self.link.command(verb, f"{bucket}:{key}", *rest) for verb, key, *rest in map(str.split, commands)]

    def contents(self, bucket):
        return sorted(self.cluster.output("export", bucket, "--allow-empty").splitlines())

    def back_up(self):
        self.cluster.output("backup", self.folder)

    def restore(self, *options, code=0):
        done = self.cluster.cli("restore", self.folder, *options)
        assert done.returncode == code, done.stderr.decode()
        return done.stderr.decode()

    def run_here(self, *arguments):
        with redirect_stdout(io.StringIO()):
            return run([*arguments, "--node", self.cluster.address()])


def moment():
    """Return a time that shares its millisecond with no write."""
    time.sleep(0.002)
    now = time.time()
    time.sleep(0.002)
    return str(now)


def next_second() -> int:
    """Return a second that follows all earlier writes, and precedes all later ones."""
    second = int(time.time()) + 1
    eventually("that second is marked", lambda: time.time() > second + 0.5)
    return second
