"""Count the instructions that three nodes execute for one request, here and in a release.

    python -m benchmarks.request_cost.instructions [--last | --release PATH] [--requests 256] [--only put,SET]
        [--keep FOLDER]

Exits with 1 if any request needs over 5% more instructions here. The release is 4392c5a55 (0.13.0), and `--last` takes
the last release instead. It comes from the git history, and is compiled once, in build/instructions. PATH is any
checkout after `make compile`.

Unlike times, the counts hardly depend on what else the machine does. They leave out the kernel, reading the clock, and
waiting for memory.

The nodes run under callgrind (Debian: apt install valgrind libfaketime), which is about 50 times slower. Their clocks
almost stand still, or timeouts and periodic work would distort the counts. They also run in turns, so every run forms
the same batches. 16 requests are sent at a time, except in the *lone* cases. They are for different keys that exist,
with values of 100 bytes. Put and get are KV.PUT and KV.GET, as the Python client sends them. `--keep` saves the
profiles, for callgrind_annotate.
"""

import argparse
import json
import os
import random
import re
import select
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path
from typing import Any

import hiredis
from tests.releases.installed import RELEASES, ROOT, git

from benchmarks.shared.local_nodes import free_base_port, say
from quorate_testing.processes import NodeProcess

GROWTH_FACTOR_MAX = 1.05
BASELINE_COMMIT = "4392c5a55"
NODES = ("n1", "n2", "n3")
PIPELINE_DEPTH = 16
KEYS = 64
VALUE = "v" * 100
FIELDS = [part for field in range(10) for part in (f"f{field}", VALUE)]
START_CLOCK_RATE = 0.05
COUNT_CLOCK_RATE = 0.000001
"""The speed of the nodes' clocks while instructions are counted, relative to real time. While the nodes start, their
clocks run at `START_CLOCK_RATE`."""
WAIT_S = 300
NODE_PROGRAM = """
import threading
from quorate.cli.main import main

wait = threading.Event.wait
threading.Event.wait = lambda event, timeout=None: wait(event)
main()
"""
"""Runs a node whose threads wait without a timeout. Python uses `sem_clockwait`, whose deadline libfaketime does not
convert, so under a slow clock such a wait would end immediately, and its thread would never be idle."""

Case = Callable[[int, Any], tuple[Any, ...]]
"""Builds a request from a key's number and that key's last reply. In `CASES`, upper-case names are Redis commands."""
CASES: dict[str, Case] = {
    "put": lambda key, _: ("KV.PUT", f"plain:{key}", VALUE, *operation_id_option(), *timeout_option()),
    "get": lambda key, _: ("KV.GET", f"plain:{key}", *timeout_option()),
    "SET": lambda key, _: ("SET", f"plain:{key}", VALUE),
    "GET": lambda key, _: ("GET", f"plain:{key}"),
    "SET EX": lambda key, _: ("SET", f"plain:e{key}", VALUE, "EX", 3600),
    "INCR": lambda key, _: ("INCR", f"plain:c{key}"),
    "HSET": lambda key, last: ("HSET", f"plain:h{key}", *(FIELDS if last is None else ("f0", os.urandom(100)))),
    "HGETALL": lambda key, _: ("HGETALL", f"plain:h{key}"),
    "conditional put": lambda key, last: (
        "KV.PUT",
        f"none:{key}",
        VALUE,
        "IF",
        last or "ABSENT",
        *operation_id_option(),
        *timeout_option(),
    ),
    "get, conflicts=none": lambda key, _: ("KV.GET", f"none:{key}", *timeout_option()),
    "SET, conflicts=none": lambda key, _: ("SET", f"none:s{key}", VALUE),
    "INCR, conflicts=none": lambda key, _: ("INCR", f"none:c{key}"),
    "HSET, conflicts=none": lambda key, _: ("HSET", f"none:h{key}", "f0", os.urandom(100)),
}
SEPARATE_CONNECTIONS = ", 16 connections"
"""The suffix of cases that send each request on its own connection. Other cases use one connection for all."""
CASES |= {name + SEPARATE_CONNECTIONS: CASES[name] for name in ("put", "get")}
LONE = " (lone)"
"""The suffix of cases that wait for each reply before they send the next request."""
CASES |= {name + LONE: CASES[name] for name in ("SET", "GET", "HSET", "SET, conflicts=none", "get, conflicts=none")}
CASES["SET of a new key" + LONE] = lambda key, _: ("SET", f"plain:{os.urandom(4).hex()}", VALUE)


def operation_id_option() -> tuple[str, int]:
    return "OP", random.randrange(10**18, 9 * 10**18)


def timeout_option() -> tuple[str, str]:
    return "TIMEOUT", f"05000@{time.monotonic_ns() // 10**6:012}"


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    other = parser.add_mutually_exclusive_group()
    other.add_argument(
        "--last", action="store_true", help=f"compare with the last release instead of {BASELINE_COMMIT}"
    )
    other.add_argument("--release", type=Path, help="compare with this compiled checkout, which has its .venv")
    parser.add_argument("--requests", type=int, default=256, help="requests of each kind")
    parser.add_argument("--only", help="kinds of requests, separated by commas")
    parser.add_argument("--keep", type=Path, help="a new folder for the profiles and logs")
    options = parser.parse_args()
    if not shutil.which("valgrind"):
        raise SystemExit("valgrind is missing")
    checkout = options.release or compiled_release(RELEASES[-1].commit if options.last else BASELINE_COMMIT)
    pythons = {"release": str(checkout.absolute() / ".venv/bin/python"), "here": sys.executable}
    for python in pythons.values():
        check_compiled(python)
    rounds = max(1, options.requests // KEYS)
    cases = [name for name in CASES if not options.only or name in re.split(",(?! )", options.only)]
    with tempfile.TemporaryDirectory(prefix="quorate-instructions-") as temporary:
        folder = options.keep or Path(temporary)
        release, here = [measure(python, folder / side, cases, rounds) for side, python in pythons.items()]
    say(f"{'instructions':27} {'release':>10} {'here':>10}  ratio")
    for name in cases:
        say(f"{name:27} {release[name]:10,.0f} {here[name]:10,.0f}  {here[name] / release[name]:.3f}")
    grown = [name for name in cases if here[name] > GROWTH_FACTOR_MAX * release[name]]
    if grown:
        say(f"Grown by more than {GROWTH_FACTOR_MAX - 1:.0%}: {', '.join(grown)}")
    return int(bool(grown))


def compiled_release(commit: str) -> Path:
    """Return a checkout of the release `commit`, compiled for this interpreter."""
    folder = ROOT / "build" / "instructions" / commit
    if not (folder / ".compiled").exists():
        say(f"Installing and compiling the release {commit}, which takes a few minutes")
        shutil.rmtree(folder, ignore_errors=True)
        folder.mkdir(parents=True)
        subprocess.run(["tar", "-x", "-C", folder], input=git("archive", commit), check=True)
        subprocess.run(["make", "-C", folder, "compile", f"PYTHON={sys.executable}"], check=True)
        check_compiled(str(folder / ".venv/bin/python"))
        (folder / ".compiled").touch()
    return folder


def check_compiled(python: str) -> None:
    check = "from quorate._compiled import COMPILED; raise SystemExit(not COMPILED)"
    if not Path(python).exists() or subprocess.run([python, "-c", check], check=False).returncode:
        raise SystemExit(f"{python} does not run the compiled modules: run `make compile` in its checkout")


def measure(python: str, folder: Path, cases: list[str], rounds: int) -> dict[str, float]:
    """Return the instructions per request for each case, summed over all nodes."""
    quorate = [python, "-m", "quorate.cli.main"]
    port = free_base_port()
    folder.mkdir(parents=True)
    create_cluster(quorate, folder, port)
    set_clocks(folder, START_CLOCK_RATE)
    counts = {}
    with ExitStack() as stack:
        nodes = [
            stack.enter_context(running_process(start_command_in_callgrind(python, folder, name), folder))
            for name in NODES
        ]
        for node in nodes:
            node.wait_ready()
        sockets = [stack.enter_context(connect(port + 1)) for _ in range(2 + PIPELINE_DEPTH)]
        redis, python, apart = Client(sockets[:1]), Client(sockets[1:2]), Client(sockets[2:])
        redis.wait_connected()
        set_clocks(folder, COUNT_CLOCK_RATE)
        # Wait until the clocks have stopped. If a periodic tick ran under load, the node would switch to timing only a
        # sample of its requests, which changes the count.
        time.sleep(2)
        python.exchange([("KV.CLUSTER", "UNORDERED")])
        apart.exchange([("KV.CLUSTER", "UNORDERED")] * PIPELINE_DEPTH)
        clients = {
            name: redis if name[0].isupper() else apart if name.endswith(SEPARATE_CONNECTIONS) else python
            for name in cases
        }
        replies = {name: clients[name].run(name, [None] * KEYS, 2, nodes) for name in cases}
        send_to_callgrind(nodes, "instrumentation", "on")
        for number, name in enumerate(cases, 1):
            send_to_callgrind(nodes, "zero")
            clients[name].run(name, replies[name], rounds, nodes)
            send_to_callgrind(nodes, "dump")
            counts[name] = sum(total_instructions(folder / f"{node}.profile.{number}") for node in NODES) / (
                rounds * KEYS
            )
    return counts


def create_cluster(quorate: list[str], folder: Path, port: int) -> None:
    """Create a cluster with the command `quorate`, so that each compared release uses its own data formats."""
    up = [*quorate, "up", "--json", "--partitions=16", f"--port={port}", f"--data={folder / 'data'}"]
    with running_process(up, folder) as process:
        process.wait_ready()
        # How many writes share a sync depends on the disk, so the counts would vary.
        for settings in (["--defaults", "durability=os"], ["none", "conflicts=none"]):
            command = [*quorate, "bucket", "set", *settings, f"--node=127.0.0.1:{port + 1}"]
            subprocess.run(command, capture_output=True, check=True, timeout=WAIT_S)
        process.terminate()


def set_clocks(folder: Path, rate: float) -> None:
    """Set the speed of the nodes' clocks to `rate`. The nodes pick up the change within a second."""
    (folder / "clock.new").write_text(f"+0 x{rate:f}\n")
    (folder / "clock.new").replace(folder / "clock")


def start_command_in_callgrind(python: str, folder: Path, name: str) -> list[str]:
    options = [f"--name={name}", f"--data={folder / 'data' / name}", f"--cluster={folder / 'data/cluster.json'}"]
    node = [python, "-c", NODE_PROGRAM, "start", *options, "--attached"]
    return [*slow_clock_prefix(folder), *callgrind_prefix(folder, name), *node]


def slow_clock_prefix(folder: Path) -> list[str]:
    """Return a command prefix that runs a program under libfaketime, with a clock that `set_clocks` controls."""
    library = next(Path("/usr/lib").glob("**/faketime/libfaketimeMT.so.1"), None)
    if library is None:
        raise SystemExit("libfaketime is missing. Install it (on Debian: apt install libfaketime)")
    return [
        "env", f"LD_PRELOAD={library}", f"FAKETIME_TIMESTAMP_FILE={folder / 'clock'}", "FAKETIME_XRESET=1",
        "FAKETIME_CACHE_DURATION=1", "PYTHONHASHSEED=0",
    ]  # fmt: skip


def callgrind_prefix(folder: Path, name: str) -> list[str]:
    return [
        "valgrind", "--quiet", "--tool=callgrind", "--instr-atstart=no", "--toggle-collect=clock_gettime",
        "--collect-atstart=yes", f"--callgrind-out-file={folder / name}.profile",
    ]  # fmt: skip


@contextmanager
def running_process(command: list[str], folder: Path) -> Iterator[NodeProcess]:
    with closing(NodeProcess(command, folder / "log", wait_s=WAIT_S)) as process:
        process.start()
        yield process


def send_to_callgrind(nodes: list[NodeProcess], *command: str) -> None:
    """Send `command` to the callgrind instance of each node."""

    def send_to_one(node: NodeProcess) -> None:
        subprocess.run(["vgdb", f"--pid={node.pid}", *command], capture_output=True, check=True, timeout=WAIT_S)

    with ThreadPoolExecutor() as pool:
        list(pool.map(send_to_one, nodes))


def total_instructions(profile: Path) -> int:
    (count,) = re.findall(rb"^totals: (\d+)", profile.read_bytes(), re.MULTILINE)
    return int(count)


def connect(port: int) -> socket.socket:
    connection = socket.create_connection(("127.0.0.1", port), WAIT_S)
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    return connection


def signal_and_wait(node: NodeProcess, number: int, state: str) -> None:
    """Send a signal, and wait until all threads of the node are in this state (see proc_pid_stat(5))."""
    node.send_signal(number)
    deadline = time.monotonic() + WAIT_S
    threads = Path(f"/proc/{node.pid}/task")
    while not all(stat.read_text().rpartition(") ")[2].startswith(state) for stat in threads.glob("*/stat")):
        if not node.running or time.monotonic() > deadline:
            raise SystemExit("a node has ended, or stays busy")
        time.sleep(0.005)


@contextmanager
def stopped_nodes(nodes: Sequence[NodeProcess]) -> Iterator[None]:
    """Stop the nodes, so that they run only in `take_turns`."""
    for node in nodes:
        signal_and_wait(node, signal.SIGSTOP, "T")
    yield
    for node in nodes:
        signal_and_wait(node, signal.SIGCONT, "S")


def take_turns(nodes: Sequence[NodeProcess]) -> None:
    """Let each of the stopped nodes run until it is idle."""
    for node in nodes:
        signal_and_wait(node, signal.SIGCONT, "S")
        signal_and_wait(node, signal.SIGSTOP, "T")


class Client:
    """A client that sends the same bytes to both compared releases. With several connections, each gets one request."""

    def __init__(self, connections: list[socket.socket]) -> None:
        self._readers = {connection: hiredis.Reader() for connection in connections}

    def wait_connected(self) -> None:
        for _ in range(WAIT_S):
            members = json.loads(self.exchange([("KV.STATUS",)])[0])["members"]
            if all(len(member["report"].get("connected_to", [])) == len(members) - 1 for member in members):
                return
            time.sleep(1)
        raise SystemExit("the nodes did not connect")

    def run(self, name: str, replies: list[Any], rounds: int, nodes: list[NodeProcess]) -> list[Any]:
        """Send the request for each key, `rounds` times, while the nodes run in turns. Returns the last replies."""
        depth = 1 if name.endswith(LONE) else PIPELINE_DEPTH
        with stopped_nodes(nodes):
            for _ in range(rounds):
                requests = [CASES[name](key, last) for key, last in enumerate(replies)]
                batches = [requests[at : at + depth] for at in range(0, KEYS, depth)]
                replies = [reply for batch in batches for reply in self.exchange(batch, nodes)]
        return replies

    def exchange(self, requests: list[tuple[Any, ...]], stopped: Sequence[NodeProcess] = ()) -> list[Any]:
        self.send(requests)
        return self.replies(requests, stopped)

    def send(self, requests: list[tuple[Any, ...]]) -> None:
        for place, connection in enumerate(self._readers):
            connection.sendall(b"".join(map(hiredis.pack_command, requests[place :: len(self._readers)])))

    def replies(self, requests: list[tuple[Any, ...]], stopped: Sequence[NodeProcess]) -> list[Any]:
        """Return the replies to `requests`, and let the `stopped` nodes run in turns until all replies have arrived."""
        replies: dict[socket.socket, list[Any]] = {connection: [] for connection in self._readers}
        deadline = time.monotonic() + WAIT_S
        while sum(map(len, replies.values())) < len(requests):
            if time.monotonic() > deadline:
                raise SystemExit(f"{requests[0][0]} got no reply")
            take_turns(stopped)
            for connection in select.select(list(replies), [], [], 0 if stopped else WAIT_S)[0]:
                replies[connection] += self._receive(connection, requests[0][0])
        return [reply for own in replies.values() for reply in own]

    def _receive(self, connection: socket.socket, command: str) -> Iterator[Any]:
        reader, received = self._readers[connection], connection.recv(1 << 16)
        if not received:
            raise SystemExit("the node has closed the connection")
        reader.feed(received)
        while (reply := reader.gets()) is not False:
            if isinstance(reply, Exception) or (command == "KV.PUT" and isinstance(reply, list)):
                raise SystemExit(f"{command} failed: {reply}")
            yield reply


if __name__ == "__main__":
    sys.exit(main())
