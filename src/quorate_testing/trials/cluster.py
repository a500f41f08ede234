"""A cluster of real node processes that a trial can kill, stop and start.

A node has at most one process, and `close` ends them all. If the trial itself is killed, the kernel kills its nodes
(`node.die_with_parent`).
"""

import asyncio
import os
import shutil
import signal
from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

from quorate._process import python_command
from quorate.adapters.storage.high_water_mark import high_water_mark_file
from quorate.base.errors import QuorateError
from quorate.base.keyspace import canonical_name, slot_of_name, storage_key
from quorate.base.members import Member
from quorate.dynamo.ring.preference import PreferenceLists
from quorate.server.cluster.cluster_file import ClusterFile, found_cluster, write_cluster_file
from quorate.server.configuration import NodeConfiguration
from quorate.server.directory.data_directory import new_id
from quorate_testing.processes import LaunchError, NodeProcess, first_free_base_port

NODES: Final = 5
REPLICAS: Final = 3
PARTITIONS: Final = 64
"""The number of partitions. It is small, because a full repair visits every one of them."""
NODE_COMMAND: Final = tuple(python_command("quorate_testing.trials.node"))
BASE_PORTS: Final = range(10_200, 31_000, 300)
"""Possible base ports. All lie below the range that the kernel uses for outgoing connections."""


class TrialError(QuorateError):
    """The trial could not continue: the nodes did not settle, or did not stop cleanly."""


class RealNode:
    """A member and its process. Waits run in threads, so that the trial's clients keep working."""

    def __init__(self, member: Member, data: Path, command: Sequence[str], log: Path, clock: Path) -> None:
        self.member = member
        self.data = data
        self.clock_path = clock
        environment = {name: value for name, value in os.environ.items() if not name.startswith("QUORATE_")}
        # Only the trial should receive Ctrl-C, because it stops its nodes itself.
        self.process = NodeProcess(command, log, environment, own_session=True)
        self.paused = False

    @property
    def name(self) -> str:
        return self.member.name

    @property
    def number(self) -> int:
        return self.member.number

    @property
    def running(self) -> bool:
        return self.process.running

    @property
    def ready(self) -> bool:
        return self.running and "ready" in self.process.latest

    async def start(self) -> None:
        """Start the process; `wait_ready` waits until it serves."""
        self.paused = False
        self.process.start()  # In this thread, because `die_with_parent` ties the node to the thread that starts it.

    async def wait_ready(self) -> None:
        await asyncio.to_thread(self.process.wait_ready)

    async def wait_connected(self, names: frozenset[str]) -> None:
        await asyncio.to_thread(self.process.wait_connected, names)

    async def wait_clock(self, offset_ms: int) -> None:
        def has_jumped() -> bool:
            return bool(self.process.latest.get("clock", {}).get("offset_ms") == offset_ms)

        await asyncio.to_thread(self.process.wait_until, has_jumped, f"a clock offset of {offset_ms} ms")

    async def kill(self) -> None:
        """Send SIGKILL, and wait until the process has exited."""
        self.process.send_signal(signal.SIGKILL)
        await self.wait_ended()

    async def lose_power(self) -> None:
        """Kill the process, and make its next start look like one after a reboot. The disk loses nothing."""
        await self.kill()
        high_water_mark_file(self.data / "store").unlink(missing_ok=True)

    async def terminate(self) -> int:
        """Send SIGTERM, and return the exit code."""
        self.process.send_signal(signal.SIGTERM)
        return await self.wait_ended()

    def pause(self) -> None:
        """Send SIGSTOP. The node's connections stay open, but it does not respond."""
        self.process.send_signal(signal.SIGSTOP)
        self.paused = True

    def resume(self) -> None:
        self.process.send_signal(signal.SIGCONT)
        self.paused = False

    def signal_clock(self) -> None:
        self.process.send_signal(signal.SIGUSR1)

    def log_tail(self) -> str:
        return self.process.log_tail()

    async def wait_ended(self) -> int:
        """Wait for the process to exit, and return its exit code."""
        return await asyncio.to_thread(self.process.wait_until_gone)


class RealCluster:
    """Five node processes that share one folder. They listen on loopback, unless `addresses` is given."""

    def __init__(
        self,
        folder: Path,
        node_command: Sequence[str] = NODE_COMMAND,
        addresses: Callable[[int], tuple[str, int]] | None = None,
        launcher: Callable[[int], Sequence[str]] = lambda number: (),
        workers: int = 1,
    ) -> None:
        """`addresses` gives each node's (host, base port), and defaults to free ports on loopback. `launcher` gives the
        prefix of each node's command. `workers` is the number of nodes on each host."""
        self.folder = folder
        self.record = folder / "record"
        """The folder in which the nodes record their disk writes."""
        self.record.mkdir(parents=True)
        self._addresses = addresses or _free_addresses()
        self._node_command = node_command
        self._launcher = launcher
        self.cluster = make_cluster_file(self._addresses, workers)
        self.ring = self.cluster.ring
        self._cluster_file_path = folder / "cluster.json"
        write_cluster_file(self._cluster_file_path, self.cluster)
        self.nodes: dict[int, RealNode] = {}
        for member in self.ring.members:
            self._add_node(member)
        self._preferences = PreferenceLists(self.ring)

    def _add_node(self, member: Member, *more: str) -> RealNode:
        data = self.folder / member.name
        clock = self.folder / f"{member.name}.clock"
        options = {
            "name": member.name,
            "data": data,
            "cluster": self._cluster_file_path,
            "record": self.record,
            "clock": clock,
        }
        flags = [text for name, value in options.items() for text in (f"--{name}", str(value))]
        command = [*self._launcher(member.number), *self._node_command, *flags, *more]
        self.nodes[member.number] = RealNode(member, data, command, self.folder / f"{member.name}.log", clock)
        return self.nodes[member.number]

    def add_candidate(self) -> RealNode:
        """Add a sixth node, which waits for `quorate join` once it is started. `ring` and `replicas` do not include
        it.
        """
        new = _make_member(NODES + 1, self._addresses)
        peers = ",".join(one.peer_address for one in self.ring.members)
        listen = ("--client-listen", new.client_address, "--peer-listen", new.peer_address)
        return self._add_node(new, "--join", peers, "--host", new.host, *listen)

    async def wipe(self, node: RealNode) -> None:
        """Kill `node`, and leave it an empty directory and the cluster file of another member."""
        await node.kill()
        shutil.rmtree(node.data)
        node.data.mkdir()
        other = next(one for one in self.nodes.values() if one is not node)
        shutil.copy(other.data / self._cluster_file_path.name, self._cluster_file_path)

    @property
    def password(self) -> str:
        return self.cluster.password

    @property
    def names(self) -> dict[int, str]:
        return {number: node.name for number, node in self.nodes.items()}

    @property
    def hosts(self) -> dict[int, str]:
        return {number: node.member.host for number, node in self.nodes.items()}

    def addresses(self) -> list[str]:
        return [node.member.client_address for node in self.nodes.values()]

    def locate(self, bucket: bytes, key: bytes) -> bytes:
        """Return the storage key under which nodes store `key` of `bucket`."""
        slot = slot_of_name(canonical_name(bucket, key))
        return storage_key(self.ring.partition_of_slot(slot), bucket, key)

    def replicas(self, stored_key: bytes) -> tuple[int, ...]:
        return self._preferences.of(int.from_bytes(stored_key[:2], "big"), REPLICAS).replicas

    async def start_all(self) -> None:
        """Start every node, and wait until all serve and are connected."""
        down = [node for node in self.nodes.values() if not node.running]
        for node in self.nodes.values():
            if node.paused:
                node.resume()
        for node in down:
            await node.start()
        everybody = frozenset(node.name for node in self.nodes.values())
        for node in self.nodes.values():
            await node.wait_ready()
        for node in self.nodes.values():
            await node.wait_connected(everybody - {node.name})

    async def stop_all(self) -> None:
        """Send SIGTERM to all nodes. Raises `TrialError` unless each exits cleanly."""
        codes = await asyncio.gather(*(node.terminate() for node in self.nodes.values()))
        bad = [f"{node.name}: {code}" for node, code in zip(self.nodes.values(), codes, strict=True) if code]
        if bad:
            raise TrialError(f"nodes did not stop cleanly (exit codes: {', '.join(bad)})")

    async def close(self) -> None:
        """End all processes, whatever they are doing."""
        for node in self.nodes.values():
            with suppress(LaunchError):
                node.process.close()


def _make_member(number: int, addresses: Callable[[int], tuple[str, int]], workers: int = 1) -> Member:
    host, port = addresses(number)
    client, http, peer = (f"{host}:{port + offset + number}" for offset in (0, 100, 200))
    return Member(number, new_id(), f"n{number}", f"machine{1 + (number - 1) // workers}", "", 1, peer, client, http)


def make_cluster_file(addresses: Callable[[int], tuple[str, int]], workers: int, count: int = NODES) -> ClusterFile:
    members = [_make_member(number, addresses, workers) for number in range(1, count + 1)]
    return found_cluster(
        new_id(), members, NodeConfiguration(partitions=PARTITIONS, engine="rocksdb", password=new_id())
    )


def _free_addresses() -> Callable[[int], tuple[str, int]]:
    base = first_free_base_port(BASE_PORTS, NODES + 1)
    return lambda number: ("127.0.0.1", base)
