"""Measure what the Redis clients of the other hosts notice when one host is killed, frozen or cut off.

    python -m benchmarks.availability.silent_host [--nodes 3 5] [--faults kill freeze drop] [--rounds 3] [--clients 40]

Each client keeps one connection, and never retries. Half of them SET, GET and DEL a string of an always-writable
bucket, and check each reply. The others INCR. `drop` discards the host's packets, and needs root.
"""

import argparse
import asyncio
import itertools
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Iterator
from contextlib import closing, contextmanager, nullcontext
from pathlib import Path

import hiredis

from benchmarks.shared.local_nodes import QUORATE_COMMAND, free_base_port, say, say_table
from quorate.base.members import Member
from quorate.net.address import split_address
from quorate.server.cluster.cluster_file import write_cluster_file
from quorate_testing.processes import NodeProcess, ProcessCluster
from quorate_testing.trials.cluster import make_cluster_file
from quorate_testing.trials.namespaces import Namespaces, namespaces

BEFORE_S = 2.0
FAULT_S = 4.0
AFTER_S = 4.0
THINK_S = 0.02
REPLY_MS_MAX = 2_000
COMMANDS = ("GET", "SET", "DEL", "INCR")
FAULTS = ("kill", "freeze", "drop")


class Clients:
    """Sends the commands, and keeps the longest wait and the number of errors for each."""

    def __init__(self, password: str) -> None:
        self._password = password
        self.longest_ms = dict.fromkeys(COMMANDS, 0.0)
        self.errors: Counter[str] = Counter()
        self.requests = 0

    async def run(self, address: str, name: str, increments: bool) -> None:
        reader, writer = await asyncio.open_connection(*split_address(address))
        parser = hiredis.Reader()

        async def call(*words: str) -> object:
            writer.write(hiredis.pack_command(words))
            while (reply := parser.gets()) is False:
                parser.feed(await reader.readuntil(b"\n"))
            return reply

        with closing(writer):
            await call("AUTH", self._password)
            for number in itertools.count():
                key = f"shop:{name}-{number}"
                strings = [(("SET", key, "v"), b"OK"), (("GET", key), b"v"), (("DEL", key), 1), (("GET", key), None)]
                for words, expected in [(("INCR", key), 1)] if increments else strings:
                    began_s = time.monotonic()
                    reply = await call(*words)
                    self._record(words[0], 1000 * (time.monotonic() - began_s), reply, expected)
                    await asyncio.sleep(THINK_S)

    def _record(self, command: str, waited_ms: float, reply: object, expected: object) -> None:
        self.requests += 1
        self.longest_ms[command] = max(self.longest_ms[command], waited_ms)
        if reply != expected:
            self.errors[command] += 1
            if self.errors[command] == 1:
                say(f"{command}: {reply!r}")


@contextmanager
def cluster_of(count: int, network: Namespaces | None) -> Iterator[tuple[ProcessCluster, str]]:
    base = free_base_port(count)
    file = make_cluster_file(network.address if network else lambda number: ("127.0.0.1", base), 1, count)
    with tempfile.TemporaryDirectory(prefix="quorate-silent-") as folder:
        path = Path(folder, "cluster.json")
        write_cluster_file(path, file)

        def process(member: Member) -> NodeProcess:
            options = ["--name", member.name, "--data", f"{folder}/{member.name}", "--cluster", str(path), "--attached"]
            launcher = network.launcher(member.number) if network else ()
            command = [*launcher, *QUORATE_COMMAND, "start", "--allow-clear-text", *options]
            return NodeProcess(command, Path(folder, f"{member.name}.log"))

        with closing(ProcessCluster(file.ring.members, process)) as nodes:
            nodes.start()
            yield nodes, file.password


async def inject(fault: str, victim: int, nodes: ProcessCluster, network: Namespaces | None) -> None:
    if fault == "kill":
        await asyncio.to_thread(nodes.kill, victim)
        await asyncio.sleep(FAULT_S)
        await asyncio.to_thread(nodes.launch, victim)
    elif fault == "freeze":
        nodes.node(victim).stop()
        await asyncio.sleep(FAULT_S)
        nodes.node(victim).cont()
    else:
        assert network is not None
        await network.split([victim])
        await asyncio.sleep(FAULT_S)
        await network.heal()


async def measure(count: int, fault: str, rounds: int, connections: int) -> Clients:
    with (
        namespaces(count, delays=False) if fault == "drop" else nullcontext() as network,
        cluster_of(count, network) as (nodes, password),
    ):
        clients = Clients(password)
        for turn in range(rounds):
            victim = 1 + turn % count
            others = itertools.cycle([nodes.address(one) for one in range(1, count + 1) if one != victim])
            async with asyncio.TaskGroup() as group:
                tasks = [
                    group.create_task(clients.run(next(others), f"{turn}-{number}", number < connections / 2))
                    for number in range(connections)
                ]
                await asyncio.sleep(BEFORE_S)
                await inject(fault, victim, nodes, network)
                await asyncio.sleep(AFTER_S)
                for task in tasks:
                    task.cancel()
            await asyncio.to_thread(nodes.wait_connected)
        return clients


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--nodes", type=int, nargs="+", default=[3, 5], help="sizes of the cluster")
    parser.add_argument("--faults", choices=FAULTS, nargs="+", default=FAULTS, help="what happens to the host")
    parser.add_argument("--rounds", type=int, default=3, help="how many hosts fail, one after the other")
    parser.add_argument("--clients", type=int, default=40, help="number of connections")
    options = parser.parse_args()
    rows = []
    has_failed = False
    for count, fault in itertools.product(options.nodes, options.faults):
        clients = asyncio.run(measure(count, fault, options.rounds, options.clients))
        cells = [f"{clients.longest_ms[one]:.0f} ms, {clients.errors[one]} failed" for one in COMMANDS]
        rows.append([str(count), fault, str(clients.requests), *cells])
        has_failed |= bool(clients.errors.keys() - {"INCR"}) or max(clients.longest_ms.values()) > REPLY_MS_MAX
    say_table(["nodes", "fault", "requests", *COMMANDS], rows)
    sys.exit(has_failed)


if __name__ == "__main__":
    main()
