"""Stalls one node of a healthy cluster while clients send it a write and close their connections.

The write of a client that closes immediately must run, exactly once. That of a client that first waits must not run.
"""

from collections.abc import Sequence
from functools import partial
from typing import Any, Final

from quorate.base.limits import COMMAND_WAIT_MS_MAX
from quorate.base.steps import Wait, run
from quorate.net.waits import together
from quorate_testing.sim.base.check_names import Check
from quorate_testing.sim.base.fault_lengths import fault_length_ms
from quorate_testing.sim.base.history import Violation
from quorate_testing.sim.base.random_streams import SeededRng
from quorate_testing.sim.cluster.cluster import Cluster
from quorate_testing.sim.mixed.clients import Clients
from quorate_testing.sim.mixed.redis_port import Words

_CLIENTS: Final = 16
_PROMPT_MS: Final = 0.1
_TIMEOUT_MIN_MS: Final = 50
_WRITES_AND_READS: Final = (
    ("SET @ 1", "GET @"),
    ("INCR @", "GET @"),
    ("APPEND @ 1", "GET @"),
    ("HINCRBY @ f 1", "HGET @ f"),
    ("ZINCRBY @ 1 m", "ZSCORE @ m"),
    ("GET @; SET @ 0; INCR @", "GET @"),
    ("MULTI; SET @ 0; INCR @; EXEC", "GET @"),
)
"""After each pipeline, its read returns "1"."""


class LeavingClients:
    def __init__(self, cluster: Cluster, clients: Clients, buckets: Sequence[str], rng: SeededRng) -> None:
        self._cluster = cluster
        self._clients = clients
        self._buckets = buckets
        self._rng = rng
        self.violations: list[Violation] = []
        self.is_done = False

    async def check(self) -> None:
        cluster = self._cluster
        node = self._rng.choice(cluster.present_machines())
        process = cluster.machines[node].process
        assert process is not None, "the cluster is healthy"
        stall_ms = fault_length_ms(self._rng)
        until_us = cluster.loop.now_us + 1000 * stall_ms
        process.pause(until_us)
        cluster.network.process_paused(node, until_us)
        work = [self._write_and_leave(node, f"left{number}", stall_ms) for number in range(_CLIENTS)]
        await together([Wait[None](partial(run, one)) for one in work])
        self.is_done = True

    async def _write_and_leave(self, node: int, name: str, stall_ms: int) -> None:
        rng = self._rng
        key = f"{rng.choice(self._buckets)}:{name}"
        write, read = [line.replace("@", key) for line in rng.choice(_WRITES_AND_READS)]
        waits = stall_ms > _TIMEOUT_MIN_MS and rng.chance(0.5)
        open_ms = rng.uniform(_TIMEOUT_MIN_MS, stall_ms) if waits else _PROMPT_MS
        await self._call(node, [command.split() for command in write.split("; ")], open_ms)
        await self._sleep(stall_ms - open_ms + COMMAND_WAIT_MS_MAX / 2)
        (found,) = await self._call(node, [read.split()], 0)
        if found != (None if waits else "1"):
            problem = f"a client sent {write} to n{node} in a stall of {stall_ms} ms, and closed after {open_ms:.0f} ms"
            check = Check.WRITE_ORDER if waits else Check.LOST_WRITE
            self.violations.append(Violation(check, f"{problem}; then {read} → {found!r}"))

    def _call(self, node: int, pipeline: Sequence[Words], timeout_ms: float) -> Wait[list[Any]]:
        return Wait(partial(self._clients.call, node, pipeline, timeout_ms=timeout_ms))

    def _sleep(self, delay_ms: float) -> Wait[None]:
        def start(resume: Any) -> None:
            self._cluster.loop.after_ms(delay_ms, partial(resume, None))

        return Wait(start)
