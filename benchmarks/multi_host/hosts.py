"""Create a cluster on five hosts, back it up, change its membership in every way, destroy it, and restore it.

    python -m benchmarks.multi_host.hosts [--keys 1000000] [--rate 500]

A host is a network namespace with an address of its own, which needs root, `ip` and `nft`. After each step, values,
siblings, TTLs, deletions and bucket properties are checked. In the end, each record of the last backup is compared
with the one in the restored cluster.

It checks the procedures of docs/operate/scale.md and docs/operate/restore.md with a large store.
"""

import argparse
import json
import os
import shutil
import signal
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from itertools import zip_longest
from pathlib import Path
from typing import Any

import quorate
from benchmarks.shared.local_nodes import QUORATE_COMMAND, Load, say
from quorate.base.errors import QuorateError
from quorate.server.backups.parts import chosen_backup
from quorate.server.backups.reader import BackupReader
from quorate_testing.processes import NodeProcess
from quorate_testing.trials.ground import command
from quorate_testing.trials.namespaces import Namespaces

SAMPLE_KEYS = 200
PEER_PORT, CLIENT_PORT = 7601, 7401
WAIT_S = 120.0
SECRET = "only for this measurement"


class Hosts:
    """Hosts h1, h2, …, each with a data directory in `path`."""

    def __init__(self, net: Namespaces, path: Path) -> None:
        self._net = net
        self._path = path
        self.addresses: dict[int, str] = {}
        self.options: dict[int, Sequence[str]] = {}
        """Additional options of `quorate start` for each host."""
        self._processes: dict[int, NodeProcess] = {}

    def start(self, hosts: Sequence[int], option: str, others: Sequence[int]) -> None:
        """Start nodes with `--peers` or `--join`, and the peer addresses of `others`."""
        for host in (*hosts, *others):
            self.addresses.setdefault(host, self._net.address(host)[0])
        peers = ",".join(f"{self.addresses[other]}:{PEER_PORT}" for other in others)
        for host in hosts:
            name = f"h{host}"
            where = ["--name", name, "--host", name, "--data", str(self.data(host)), *self.options.get(host, ())]
            if option == "--join":
                where += [f"--peer-listen={self.addresses[host]}:{PEER_PORT}"]
                where += [f"--client-listen={self.addresses[host]}:{CLIENT_PORT}"]
            start = [*self._net.launcher(host), *QUORATE_COMMAND, "start", "--allow-clear-text", *where, option, peers]
            self._processes[host] = NodeProcess(start, self._path / f"{name}.log", wait_s=WAIT_S)
            self._processes[host].start()

    def data(self, host: int) -> Path:
        """Return the data directory of `host`."""
        return self._path / f"h{host}"

    def end(self, hosts: Sequence[int], how: signal.Signals = signal.SIGTERM) -> None:
        """Send the signal `how` to the nodes on `hosts`, and wait until they have exited."""
        for host in hosts:
            self._processes[host].send_signal(how)
        for host in hosts:
            self._processes.pop(host).wait_until_gone()

    def close(self) -> None:
        while self._processes:
            self._processes.popitem()[1].close()

    def move(self, host: int) -> None:
        """Give a host another address."""
        old = self.addresses[host]
        network, _, number = old.rpartition(".")
        new = self.addresses[host] = f"{network}.{int(number) + 100}"
        for action, address in (("del", old), ("add", new)):
            command(*self._net.launcher(host), "ip", "addr", action, f"{address}/24", "dev", "eth0")

    def node(self) -> str:
        """Return the client address of a running node."""
        return f"{self.addresses[min(self._processes)]}:{CLIENT_PORT}"

    def run(self, *words: str) -> dict[str, Any]:
        """Run a `quorate` command against a running node, and return its JSON output."""
        done = subprocess.run(
            [*QUORATE_COMMAND, *words, "--node", self.node(), "--json"], capture_output=True, check=False
        )
        if done.returncode:
            raise QuorateError(f"`quorate {' '.join(words)}` ended with {done.returncode}: {done.stderr.decode()}")
        document: dict[str, Any] = json.loads(done.stdout)
        return document

    def wait(self) -> None:
        """Wait until all running nodes are up, and their replicas have converged."""
        wait_until(lambda: self._names_of_up_members() >= {f"h{host}" for host in self._processes})
        wait_until(self._try_repair)

    def _try_repair(self) -> bool:
        """Run a repair, and return whether it succeeded. It can fail while newly started nodes are still connecting."""
        try:
            self.run("repair")
        except QuorateError:
            return False
        return True

    def _names_of_up_members(self) -> set[str]:
        try:
            members = self.run("members")["members"]
        except QuorateError:
            return set()
        return {member["name"] for member in members if member["state"] == "up"}


def wait_until(done: Callable[[], bool]) -> None:
    until = time.monotonic() + WAIT_S
    while not done():
        if time.monotonic() > until:
            raise SystemExit(f"not within {WAIT_S:.0f} s")
        time.sleep(0.5)


def write_samples(hosts: Hosts) -> None:
    hosts.run("bucket", "set", "sessions", "conflicts=lww", "w=3")
    with quorate.connect(hosts.node(), SECRET) as db:
        carts, sessions = db.bucket("carts"), db.bucket("sessions")
        for number in range(SAMPLE_KEYS):
            seen = carts.put(f"cart{number}", b"first")
            carts.put(f"cart{number}", b"milk", context=seen)
            carts.put(f"cart{number}", b"eggs", context=seen)
            sessions.put(b"\xff%d" % number, b"token", ttl=86_400)
            carts.put(f"gone{number}", b"x")
            carts.delete(f"gone{number}")


def count_wrong_samples(hosts: Hosts) -> int:
    wrong = 0
    with quorate.connect(hosts.node(), SECRET) as db:
        carts, sessions = db.bucket("carts"), db.bucket("sessions")
        for number in range(SAMPLE_KEYS):
            found = sorted(sibling.data for sibling in carts.get(f"cart{number}").siblings)
            (session,) = sessions.get(b"\xff%d" % number).siblings
            wrong += found != [b"eggs", b"milk"] or session.data != b"token" or bool(carts.get(f"gone{number}"))
    properties = hosts.run("bucket", "show", "sessions")
    assert (properties["conflicts"], properties["w"]) == ("lww", 3), properties
    return wrong


@contextmanager
def timed_step(hosts: Hosts, name: str, *, empty: bool = False) -> Iterator[None]:
    """Time the block as one step, wait until the replicas have converged, and check the sample keys unless the cluster
    is `empty`."""
    began = time.monotonic()
    yield
    hosts.wait()
    checked = "" if empty else f", {count_wrong_samples(hosts)} of {3 * SAMPLE_KEYS} keys wrong"
    say(f"{name}: {time.monotonic() - began:.0f} s{checked} ({describe_load_average()})")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--keys", type=int, default=1_000_000, help="number of keys")
    parser.add_argument("--rate", type=int, default=500, help="operations a second during backup and restarts")
    options = parser.parse_args()
    os.environ["QUORATE_SECRET"] = os.environ["QUORATE_PASSWORD"] = SECRET
    net = Namespaces(9, delays=False)
    net.open()
    with tempfile.TemporaryDirectory(prefix="quorate-hosts-") as name:
        hosts = Hosts(net, Path(name))
        try:
            run_lifecycle(hosts, Path(name), options.keys, options.rate)
        except QuorateError as error:
            raise SystemExit(f"{type(error).__name__}: {error}") from error
        finally:
            hosts.close()
            net.close()


def run_lifecycle(hosts: Hosts, path: Path, keys: int, rate: int) -> None:
    first = (1, 2, 3, 4, 5)
    with timed_step(hosts, "founded on five hosts", empty=True):
        hosts.start(first, "--peers", first)
    with timed_step(hosts, f"wrote {keys} keys"):
        write_samples(hosts)
        many = ("--keys", str(keys), "--value-bytes", "50", "--processes", "2")
        Load(hosts.node(), "--workload", "get", "--seconds", "1", *many).finish()
    load = checked_load(hosts, rate, 20)
    made = hosts.run("backup", str(path / "backups"))
    say(f"backed up {made['size_bytes'] / 2**20:.0f} MiB in {made['seconds']} s, with {describe_load_average()}")
    report_errors(load)
    with timed_step(hosts, "lost the disk of h3"):
        hosts.end([3], signal.SIGKILL)
        shutil.rmtree(path / "h3")
        hosts.start([3], "--peers", first)
    with timed_step(hosts, "gave all hosts new addresses"):
        hosts.end(first)
        for host in first:
            hosts.move(host)
        hosts.start(first, "--peers", first)
    with timed_step(hosts, "restarted all hosts in turn, under load"):
        load = checked_load(hosts, rate, 30)
        for host in reversed(first):
            hosts.end([host])
            hosts.start([host], "--peers", first)
            wait_until(lambda: len(hosts._names_of_up_members()) == len(first))
        report_errors(load)
    with timed_step(hosts, "replaced the dead host h5 by h6"):
        hosts.end([5], signal.SIGKILL)
        hosts.start([6], "--join", (1, 2))
        wait_until(lambda: any(one["name"] == "h6" for one in hosts.run("members")["candidates"]))
        hosts.run("replace", "h5", "--by", "h6", "--stopped", "--yes")
    hosts.run("backup", str(path / "backups"))
    hosts.close()
    for data in path.glob("h*"):
        shutil.rmtree(data, ignore_errors=True)
    rest = (7, 8, 9)
    with timed_step(hosts, "lost all directories, and restored the backup on three hosts"):
        hosts.start(rest, "--peers", rest)
        wait_until(lambda: len(hosts._names_of_up_members()) == len(rest))
        say(f"restored: {hosts.run('restore', str(path / 'backups'))}")
    hosts.run("backup", str(path / "again"))
    compare_backups(path / "backups", path / "again")


def checked_load(hosts: Hosts, rate: int, seconds: int) -> Load:
    """Start a load that checks each read against the acknowledged writes, in a separate bucket."""
    figures = ("--rate", str(rate), "--seconds", str(seconds), "--keys", "2000", "--bucket", "other")
    return Load(hosts.node(), "--workload", "mixed", "--check", *figures)


def report_errors(load: Load) -> None:
    checked, phases = load.finish()
    succeeded = phases[-1]["success"]
    say(f"  clients: {succeeded:.2%} succeeded, {checked['lost']} writes lost, {checked['unread']} keys not readable")


def compare_backups(one: Path, other: Path) -> None:
    readers = [BackupReader(chosen_backup(folder, None)) for folder in (one, other)]
    differing = count = 0
    for left, right in zip_longest(*(reader.records() for reader in readers)):
        count += 1
        differing += left != right
    say(f"compared {count} records: {differing} differ")


def describe_load_average() -> str:
    return f"load average {os.getloadavg()[0]:.0f} on {os.cpu_count()} cores"


if __name__ == "__main__":
    main()
