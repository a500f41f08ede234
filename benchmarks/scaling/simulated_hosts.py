"""Runs the production nodes and front ends on virtual cores, and counts what they send and spend."""

import json
import time
from collections import Counter
from collections.abc import Callable, Coroutine
from dataclasses import dataclass
from functools import partial
from typing import Any

from benchmarks.scaling.hosts import Connection, Shape
from quorate.api.dynamodb import service
from quorate.api.dynamodb.call import Call
from quorate.api.resp.server import RespServer
from quorate.base import steps
from quorate.data.session import Session
from quorate.data.tables.catalog import Catalog
from quorate.data.tables.upkeep import TableUpkeep
from quorate.dynamo.ring.buckets import BucketProperties
from quorate.server.cluster.cluster_file import found_cluster
from quorate.server.configuration import NodeConfiguration
from quorate_testing.sim.base.layout import CLUSTER_ID, Layout, make_members
from quorate_testing.sim.base.random_streams import Streams
from quorate_testing.sim.base.trace import Trace
from quorate_testing.sim.cluster.cluster import Cluster
from quorate_testing.sim.machine.cores import VirtualCores
from quorate_testing.sim.mixed import redis_port
from quorate_testing.sim.observers.observer import Observer

NOMINAL_CALLBACK_US = 30
FRAME_US = 15
"""Stands for the kernel and TLS, at each end of a frame, a client's request or a reply."""
ONE_WAY_MS = 0.05
WAIT_MS_MAX = 120_000
COMPARISON_MS = 210
SEED = 0


@dataclass
class Usage:
    duration_s: float
    messages: Counter[str]
    frames: int
    """A frame has all messages for one peer from one iteration of the event loop."""
    used_us: list[float]
    """The processor time of each node, also of the clusters beside this one."""


class _NoTrace(Trace):
    def event(self, *arguments: Any) -> None:
        """Hashing the event would count as a node's work."""


def _make_cores(is_timed: bool) -> VirtualCores:
    """A callback takes its real time, or else a nominal one, so that every run forms the same batches."""
    return VirtualCores(0, lambda: time.thread_time_ns() / 1000) if is_timed else VirtualCores(NOMINAL_CALLBACK_US)


class SimulatedHosts:
    """A new cluster, made as `quorate up` makes one."""

    base_port = 7400

    def __init__(
        self,
        shape: Shape,
        as_redis: bool = False,
        conflicts: Any = "",
        is_timed: bool = True,
        beside: SimulatedHosts | None = None,
    ) -> None:
        """A cluster `beside` another one shares its virtual time."""
        self.shape = shape
        self._loop = _make_cores(is_timed) if beside is None else beside._loop
        settings = NodeConfiguration(as_redis=as_redis, conflicts=conflicts)
        members = make_members(shape.members, Layout(workers=(shape.workers,) * shape.hosts))
        self.cluster = Cluster(
            nodes=shape.members,
            defaults=BucketProperties(),
            loop=self._loop,
            streams=Streams(SEED),
            trace=_NoTrace(),
            observer=Observer(False),
            skew_ms=1,
            metadata=found_cluster(CLUSTER_ID, members, settings).first_metadata(),
        )
        self._messages: Counter[str] = Counter()
        self._frames = 0
        self._watch_network()
        self._servers: dict[int, RespServer] = {}
        self._catalogs: dict[int, Catalog] = {}
        self._settled_version = 0
        self._start_nodes()
        if beside is None:
            self.settle()

    def _watch_network(self) -> None:
        network = self.cluster.network
        for link in network.links.values():
            link.set_delay(ONE_WAY_MS, ONE_WAY_MS)
        transmit = network.transmit

        def count_message(source: int, message: object) -> None:
            self._messages[type(message).__name__] += 1

        def count_frame(connection: object, source: int, target: int, frame: bytes) -> None:
            self._frames += 1
            self._charge(source, FRAME_US)
            self._charge(target, FRAME_US)
            transmit(connection, source, target, frame)

        network.on_sent = count_message
        network.transmit = count_frame

    def _start_nodes(self) -> None:
        for member in self.cluster.machines:
            self.cluster.start(member)
        self._wait_until(self.cluster.whole, 100)
        for member, machine in self.cluster.machines.items():
            server = RespServer(machine.node, machine.clock, machine.process)
            machine.node.consensus.groups.preferred_leader = server.sentinel.preferred_leader
            self._servers[member] = server
            self._catalogs[member] = Catalog(machine.node)

    def start_table_upkeep(self) -> None:
        """Run the background work on tables, which belongs to the HTTP server."""

        async def step(upkeep: TableUpkeep, pause_ms: float) -> float:
            await upkeep.round()
            return pause_ms

        for member, server in self._servers.items():
            upkeep = TableUpkeep(server.store, server.database, self._catalogs[member])
            server.tasks.add("dynamodb-tables", partial(step, upkeep, server.timeouts.sweep_ms), 0)

    def _charge(self, member: int, duration_us: float) -> None:
        self._loop.charge(self.cluster.machines[member].process, duration_us)

    def connect(self, member: int) -> Connection:
        connection = redis_port.Connection(self.cluster, member, self._servers[member])

        def send(pipeline: Any) -> steps.Wait[list[Any]]:
            self._charge(member, 2 * FRAME_US)
            return steps.Wait(partial(connection.send, pipeline))

        return send

    async def call_dynamodb(self, member: int, operation: str, body: dict[str, Any]) -> dict[str, Any]:
        self._charge(member, 2 * FRAME_US)
        call = Call(Session(self._servers[member].database), self._catalogs[member])
        work = service.respond(call, f"DynamoDB_20120810.{operation}", json.dumps(body).encode())

        def start(resume: Callable[[Any], None]) -> None:
            def answer(reply: Any) -> None:
                self._loop.after_ms(ONE_WAY_MS, partial(resume, reply.document))

            self.cluster.machines[member].process.call_soon(partial(steps.run, work, answer))

        return await steps.Wait(start)

    def run(self, *clients: Coroutine[Any, Any, Any]) -> None:
        ended: list[object] = []
        for client in clients:
            steps.run(client, ended.append)
        self._wait_until(lambda: len(ended) == len(clients), 1)

    def wait(self, duration_ms: float) -> None:
        self._loop.run_until(self._loop.now_us + int(1000 * duration_ms))

    def settle(self) -> None:
        """Wait for the comparisons that follow a change of the ring. Until then, leaders read each key from a peer."""
        version = self.cluster.ring.version
        self.wait(1_000 if version == self._settled_version else 1_000 + COMPARISON_MS * self.shape.members)
        self._settled_version = version

    def _wait_until(self, is_done: Callable[[], bool], step_ms: int) -> None:
        for _ in range(0, WAIT_MS_MAX, step_ms):
            if is_done():
                return
            self.wait(step_ms)
        raise TimeoutError(f"no result in {WAIT_MS_MAX} simulated milliseconds")

    def usage_of(self, work: Callable[[], None]) -> Usage:
        self._messages.clear()
        self._frames = 0
        self._loop.used_us.clear()
        began_us = self._loop.now_us
        work()
        used_us = list(self._loop.used_us.values())
        return Usage((self._loop.now_us - began_us) / 1e6, self._messages.copy(), self._frames, used_us)
