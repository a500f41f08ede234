"""A few production nodes on a simulated network, disk and clock, as a target for malformed messages.

The simulator's own cluster is not used, because its observers would report the fuzzer's records as violations.
"""

from collections.abc import Callable, Sequence
from typing import Any, Final

from quorate.base.failure import Failure
from quorate.base.node_ports import Ports
from quorate.base.options import NodeOptions
from quorate.dynamo.requests import GetRequest, GetResult, PutResult
from quorate.interface.reports.activity import NodeHistory
from quorate.interface.reports.command_log import CommandLog
from quorate.metadata.contents import encode_metadata
from quorate.node.admin.reports.activity_survey import ActivityReports
from quorate.node.admin.reports.relay import CommandRelay
from quorate.node.node import Node
from quorate.values.requests import PutRequest
from quorate_testing.fuzz.findings import Findings
from quorate_testing.sim.base.founding import new_metadata
from quorate_testing.sim.base.layout import CLUSTER_ID, Layout, make_member, make_members
from quorate_testing.sim.base.loop import Process, VirtualLoop
from quorate_testing.sim.base.probes import NO_PROBES
from quorate_testing.sim.base.random_streams import Streams
from quorate_testing.sim.base.trace import Trace
from quorate_testing.sim.machine.clocks import MachineClock
from quorate_testing.sim.machine.disk import Disk
from quorate_testing.sim.network.network import Network

PARTITIONS: Final = 32
RECOVERY_LIMIT_MS: Final = 60_000
CALL_LIMIT_MS: Final = 20_000
"""A failed request is retried for this long, because nodes may still be recovering from the fuzzer's messages."""
HINTS_LIMIT_MS: Final = 60_000
STEP_MS: Final = 50.0
HINTED_KEYS: Final = 12
"""Number of keys that `FuzzCluster.check` writes to produce hints."""


class Machine:
    """The disk and clock of a node, which outlive its process."""

    def __init__(self, number: int, loop: VirtualLoop, streams: Streams) -> None:
        self.own = make_member(number)
        """The member that this machine runs."""
        self.disk = Disk(loop, streams.stream("disk", number))
        self.clock = MachineClock(loop, 1.0, 0.0, 1e6 * number)
        self.start_count = 0
        self.process: Process | None = None
        self.node: Node | None = None


class FuzzCluster:
    """Nodes 1 to `size`, and the checks that they must pass after any input."""

    def __init__(self, seed: int, faults: Findings, size: int = 4) -> None:
        self.faults = faults
        """The fuzzer's findings so far."""
        self.streams = Streams(seed)
        self.loop = VirtualLoop()
        self.network = Network(self.loop, self.streams, Trace(), [])
        self.founding = encode_metadata(new_metadata(CLUSTER_ID, make_members(size, Layout()), PARTITIONS), 0)
        """The cluster's first ring."""
        self.machines = {number: Machine(number, self.loop, self.streams) for number in range(1, size + 1)}
        for number in self.machines:
            self.network.add(number)
        for number in self.machines:
            self.start(number)
        self._keys_written = 0

    def start(self, number: int) -> None:
        """Start a node's process on its existing disk."""
        machine = self.machines[number]
        machine.start_count += 1
        process = machine.process = Process(self.loop)
        engine = machine.disk.open(process)
        transport = self.network.transport(number, process, machine.clock)

        def boot() -> None:
            rng = self.streams.stream("node", number, machine.start_count)
            options = NodeOptions(anti_entropy_interval_ms=2_000, sweep_interval_ms=60_000, scrub_interval_ms=60_000)
            ports = Ports(number, engine, transport, machine.clock, process, rng, options)
            node = machine.node = Node(
                ports,
                probes=NO_PROBES,
                founding=self.founding,
                own=machine.own,
                newborn=False,
                new_cluster=machine.start_count == 1,
            )
            ActivityReports(node.router, CommandLog(), lambda _: NodeHistory([], [], None), node.admin.bucket_sizes)
            CommandRelay(node.router, lambda _, reply: reply(b""))
            transport.attach(node)
            node.start(lambda: None)

        process.call_soon(boot)

    def kill(self, number: int) -> None:
        """End a process; its disk keeps what was written."""
        machine = self.machines[number]
        assert machine.process is not None
        machine.process.kill()
        machine.node = None
        self.network.process_died(number, False)

    def node(self, number: int) -> Node:
        found = self.machines[number].node
        assert found is not None, "it runs"
        return found

    def advance(self, milliseconds: float) -> None:
        """Let time pass. An exception in a callback ends only that callback, as in production."""
        end_us = self.loop.now_us + int(milliseconds * 1000)
        while True:
            try:
                self.loop.run_until(end_us)
                return
            except Exception as error:
                self.faults.record_exception(error)

    def wait_until(self, holds: Callable[[], bool], limit_ms: float) -> bool:
        """Advance time until `holds()` is true. Returns False if the limit passes first."""
        for _ in range(int(limit_ms / STEP_MS)):
            if holds():
                return True
            self.advance(STEP_MS)
        return holds()

    # --- checks that must pass after any input ---

    def whole(self) -> bool:
        """True if all nodes serve requests and consider each other usable."""
        for number, machine in self.machines.items():
            node = machine.node
            if node is None or node.read_only_mode.reason or not node.serves:
                return False
            if not all(node.reachable(other) for other in self.machines if other != number):
                return False
        return True

    def check(self, restarted: Sequence[int]) -> None:
        """Check that all nodes serve, all hints are delivered, and the `restarted` nodes recover from their disks."""
        self.faults.context = f"check at {self.loop.now_us / 1e6:.1f} s"
        self._expect_service("after hostile messages")
        for number in restarted:
            self.kill(number)
            self.advance(2_000)
            writer = next(other for other in self.machines if other != number)
            for _ in range(HINTED_KEYS):
                self._write(writer)
            self.start(number)
            self._expect_service(f"after a restart of n{number}")
            if not self.wait_until(lambda: not self.hints(), HINTS_LIMIT_MS):
                self.faults.add(f"hints were not delivered: {self.hints()}")

    def hints(self) -> dict[int, dict[int, int]]:
        """Return the number of hints, by the node that holds them and the replica that they are for."""
        nodes = {number: machine.node for number, machine in self.machines.items()}
        return {
            number: {home: count.hints for home, count in node.storage.hints.backlog_by_replica.items()}
            for number, node in nodes.items()
            if node is not None and node.storage.hints.backlog_by_replica
        }

    def _expect_service(self, when: str) -> None:
        if not self.wait_until(self.whole, RECOVERY_LIMIT_MS):
            reasons = {
                number: "down"
                if machine.node is None
                else machine.node.read_only_mode.reason or machine.node.unready_reason()
                for number, machine in self.machines.items()
            }
            self.faults.add(f"not all nodes serve {when}: {reasons}")
        for number in self.machines:
            key = self._write(number)
            other = number % len(self.machines) + 1
            found = self._retry_request(
                lambda reply, at=other, key=key: self.node(at).get(GetRequest(b"b", key), reply)  # type: ignore[misc]
            )
            if not isinstance(found, GetResult) or [sibling.value for sibling in found.siblings] != [key]:
                self.faults.add(f"a get {when} gives {_describe_result(found)}")

    def _write(self, number: int) -> bytes:
        """Put a new key through this node, and return the key."""
        self._keys_written += 1
        key = b"checked-%d" % self._keys_written
        found = self._retry_request(lambda reply: self.node(number).put(PutRequest(b"b", key, key), reply))
        if not isinstance(found, PutResult):
            self.faults.add(f"a put fails: {_describe_result(found)}")
        return key

    def _retry_request(self, ask: Callable[[Callable[[Any], None]], None]) -> Any:
        """Retry a request until it succeeds. Returns the reply, or the last failure."""
        answers: list[Any] = []
        ends_us = self.loop.now_us + CALL_LIMIT_MS * 1000
        while self.loop.now_us < ends_us:
            answers.clear()
            try:
                ask(answers.append)
            except Exception as error:
                self.faults.record_exception(error)
            self.wait_until(lambda: bool(answers), 2_000)
            if answers and not isinstance(answers[0], Failure):
                return answers[0]
            self.advance(250)
        return answers[0] if answers else None


def _describe_result(result: object) -> str:
    return f"{result.kind}: {result.message}" if isinstance(result, Failure) else type(result).__name__
