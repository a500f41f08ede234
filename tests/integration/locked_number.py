"""Clients count in a plain file, each under one lock of the cluster, while clients and nodes are killed and suspended.

    python -m tests.integration.locked_number --clients 50 --troubles 300

Two clients that read the same number write the same next one, and one of the two counts is lost. A lock with a lifetime
cannot prevent that: here, clients stop between reading and writing for longer than the lock lasts. The file can, since
it refuses fencing tokens that are smaller than one it has seen. `--without-tokens` shows what happens otherwise.
"""

import argparse
import multiprocessing
import os
import random
import signal
import sys
import tempfile
from collections import Counter
from collections.abc import Iterator
from contextlib import suppress
from fcntl import LOCK_EX, LOCK_UN, flock
from multiprocessing.connection import Connection
from multiprocessing.context import ForkServerProcess
from pathlib import Path
from typing import Final

import quorate
from tests.support.processes.cluster import EVENT_TIMEOUT_S, PATIENT_TIMEOUT_MS, Cluster, clusters

_FORK_SERVER: Final = multiprocessing.get_context("forkserver")
TTL_S: Final = 1
CLIENT_FAULT_PROBABILITY: Final = 0.03
"""The probability that a client kills or suspends itself at each step of an increment."""
COUNTS_BETWEEN_NODE_FAULTS: Final = 60
RECORD_BYTES: Final = 42
STOPS, REFUSED = -1, 0


class FencedCounterFile:
    """A file that holds a counter and the highest fencing token seen so far.

    Each access checks the token and updates the file atomically, like a conditional UPDATE in a database.
    """

    def __init__(self, path: Path, fenced: bool = True) -> None:
        self._file_descriptor = os.open(path, os.O_RDWR | os.O_CREAT)
        self._fenced = fenced

    def read(self, token: int = 0) -> int | None:
        """Return the number for the holder of `token`, and refuse smaller tokens from now on. None if this one is
        refused."""
        return self._step(None, token)

    def write(self, number: int, token: int) -> int | None:
        return self._step(number, token)

    def _step(self, number: int | None, token: int) -> int | None:
        flock(self._file_descriptor, LOCK_EX)
        try:
            stored, greatest = map(int, (os.pread(self._file_descriptor, RECORD_BYTES, 0) or b"0 0").split())
            if token and self._fenced and token < greatest:
                return None
            number = stored if number is None else number
            os.pwrite(self._file_descriptor, b"%020d %020d\n" % (number, max(token, greatest)), 0)
            return number
        finally:
            flock(self._file_descriptor, LOCK_UN)


def run_client(addresses: list[str], path: Path, events: Connection, fenced: bool) -> None:
    """Increment the counter forever, and report each number. The client kills or suspends itself at random."""
    rng, file, me = random.Random(), FencedCounterFile(path, fenced), os.getpid()

    def report(number: int) -> None:
        os.write(events.fileno(), b"%d %d\n" % (me, number))

    def perhaps_stop() -> None:
        if rng.random() < CLIENT_FAULT_PROBABILITY:
            report(STOPS)
            os.kill(me, rng.choice((signal.SIGSTOP, signal.SIGKILL)))

    with quorate.connect(addresses, timeout_ms=10_000) as db:
        locks = db.bucket("locks")
        while True:
            lock = locks.lock("number", ttl=TTL_S, timeout=60)
            with suppress(quorate.LockNotHeld, quorate.Unavailable, quorate.OutcomeUnknown), lock:
                perhaps_stop()
                number = file.read(lock.token)
                perhaps_stop()
                written = None if number is None else file.write(number + 1, lock.token)
                perhaps_stop()
                report(written or REFUSED)


class LockTrial:
    """Runs clients that count under a lock. `numbers` counts how often each number was reported: more than once means
    that a count was lost."""

    def __init__(self, cluster: Cluster, path: Path, clients: int, fenced: bool = True) -> None:
        self.numbers: Counter[int] = Counter()
        self.happened: Counter[str] = Counter()
        """Counts the faults and the refused tokens, by kind."""
        self._cluster = cluster
        self._counter_file = FencedCounterFile(path, fenced)
        self._event_reader, self._event_writer = _FORK_SERVER.Pipe(duplex=False)
        self._client_arguments = (cluster.addresses, path, self._event_writer, fenced)
        self._client_by_pid: dict[int, ForkServerProcess] = {}
        self._stopped: dict[int, int] = {}
        """Maps the pid of each stopped client to the number of increments reported before it stopped."""
        self._node_faults = self._inject_node_faults()
        with quorate.connect(cluster.addresses, timeout_ms=PATIENT_TIMEOUT_MS) as db:
            db.bucket("locks").configure(conflicts="none")
        for _ in range(clients):
            self._start_client()

    def run(self, troubles: int) -> None:
        """Run until this many clients have stopped, and then end all clients."""
        while self.happened["clients stopped"] < troubles:
            assert self._event_reader.poll(EVENT_TIMEOUT_S), f"nobody counts any more: {self.happened}"
            self._read_events()
        for client in self._client_by_pid.values():
            client.kill()
            client.join()
        self._event_writer.close()
        while self._read_events():
            pass

    @property
    def lost(self) -> int:
        return sum(times - 1 for times in self.numbers.values())

    @property
    def unreported(self) -> int:
        """The number of increments whose clients were killed before they could report them."""
        return (self._counter_file.read() or 0) - len(self.numbers)

    def _start_client(self) -> None:
        client = _FORK_SERVER.Process(target=run_client, args=self._client_arguments, daemon=True)
        client.start()
        assert client.pid is not None
        self._client_by_pid[client.pid] = client

    def _read_events(self) -> bool:
        """Read the available events. Returns False if no more will come. A client writes each event in one piece."""
        found = os.read(self._event_reader.fileno(), 1 << 16)
        while found and found[-1:] != b"\n":
            found += os.read(self._event_reader.fileno(), 1 << 16)
        for line in found.splitlines():
            self._on_event(*map(int, line.split()))
        return bool(found)

    def _on_event(self, client: int, number: int) -> None:
        if number == STOPS:
            self.happened["clients stopped"] += 1
            self._stopped[client] = self.numbers.total()
        elif number == REFUSED:
            self.happened["tokens refused"] += 1
        else:
            self.numbers[number] += 1
            if not self._event_writer.closed:
                self._resume_suspended_clients()

    def _resume_suspended_clients(self) -> None:
        """Resume each suspended client once others have incremented the counter, which means that it has lost the
        lock."""
        counts = self.numbers.total()
        for pid in [pid for pid, before in self._stopped.items() if counts > before + 1]:
            del self._stopped[pid]
            if self._client_by_pid[pid].is_alive():
                os.kill(pid, signal.SIGCONT)
            else:
                del self._client_by_pid[pid]
                self.happened["clients killed"] += 1
                self._start_client()
        if counts % COUNTS_BETWEEN_NODE_FAULTS == 0:
            self.happened[next(self._node_faults)] += 1

    def _inject_node_faults(self) -> Iterator[str]:
        while True:
            for member in self._cluster.members:
                node = self._cluster.node(member.number)
                node.kill()
                yield "nodes killed"
                self._cluster.restart(member.number)
                yield "nodes restarted"
                node.stop()
                yield "nodes suspended"
                node.cont()
                yield "nodes resumed"


def main() -> None:
    parser = argparse.ArgumentParser()
    parser.add_argument("--clients", type=int, default=50)
    parser.add_argument("--troubles", type=int, default=300)
    parser.add_argument("--without-tokens", action="store_true")
    arguments = parser.parse_args()
    with tempfile.TemporaryDirectory() as folder:
        for make in clusters(Path(folder)):
            story = LockTrial(make(3), Path(folder) / "number", arguments.clients, not arguments.without_tokens)
            story.run(arguments.troubles)
            sys.stdout.write(f"{len(story.numbers)} numbers, {story.lost} counts lost; {dict(story.happened)}\n")
    sys.exit(bool(story.lost))


if __name__ == "__main__":
    main()
