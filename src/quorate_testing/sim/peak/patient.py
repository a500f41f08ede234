"""The clients that never time out: a job queue's producer and worker, and another user with light requests."""

from collections import defaultdict
from typing import Any, Final

from quorate_testing.sim.base.history import OK
from quorate_testing.sim.base.trace import KIND_RESULT
from quorate_testing.sim.peak.connections import Connection, commands, pipeline
from quorate_testing.sim.peak.crowd import World
from quorate_testing.sim.peak.front_ends import OTHER_PASSWORD, OTHER_USER

JOBS_BUCKET: Final = "jobs"
WAITING_JOBS: Final = "jobs:waiting"
TAKEN_JOBS: Final = "jobs:taken"
THINKING_MS: Final = 300
_LIGHT_USER: Final = "the light user"


class PatientClients:
    def __init__(self, world: World, has_faults: bool) -> None:
        self._world = world
        self._ledger = world.keys.ledger
        self._has_faults = has_faults
        self._connections: dict[str, Connection] = {}
        self.is_stopping = False
        self.waits_ms: defaultdict[str, float] = defaultdict(float)
        """Each client's longest wait for a reply."""
        self.taken: list[bytes] = []
        """The jobs that the worker has received."""

    def start(self) -> None:
        for client in (self._produce, self._work, self._read_and_write):
            self._world.start(client())

    def disconnect(self) -> None:
        for connection in self._connections.values():
            connection.close()

    async def _produce(self) -> None:
        keys = self._world.keys
        while await self._think(THINKING_MS):
            job = f"job{next(keys.numbers)}"
            write = self._ledger.add("jobs", job)
            write.record(keys.outcome(await self._ask("the producer", f"LPUSH {WAITING_JOBS} {job}")))

    async def _work(self) -> None:
        while await self._think(1):
            replies = await self._ask("the worker", f"BLMOVE {WAITING_JOBS} {TAKEN_JOBS} RIGHT LEFT 0.5")
            if self._world.keys.outcome(replies) == OK and replies[0] is not None:
                self.taken.append(replies[0])

    async def _read_and_write(self) -> None:
        keys = self._world.keys
        while await self._think(THINKING_MS):
            key = keys.new()
            write = self._ledger.add("strings", key)
            write.record(keys.outcome(await self._ask(_LIGHT_USER, f"SET {key} 1")))
            if write.outcome == OK and not self._has_faults:
                keys.outcome(await self._ask(_LIGHT_USER, f"GET {key}"), expected=b"1")

    async def _think(self, duration_ms: float) -> bool:
        await self._world.sleep(duration_ms)
        return not self.is_stopping

    async def _ask(self, client: str, line: str) -> list[Any]:
        world = self._world
        connection = self._connections.get(client)
        if connection is None or not connection.is_open:
            connection = self._connections[client] = Connection(world.front_ends, world.pick_node(), "redis")
            if client == _LIGHT_USER:
                world.keys.outcome(await connection.ask(commands([("AUTH", OTHER_USER, OTHER_PASSWORD)])))
        sent_ms = world.now_ms()
        replies = await connection.ask(pipeline(line))
        waited_ms = world.now_ms() - sent_ms
        self.waits_ms[client] = max(self.waits_ms[client], waited_ms)
        outcome = world.keys.outcome(replies)
        world.counts[f"patient {outcome}"] += 1
        world.note(KIND_RESULT, f"n{connection.number} → {client}: {line} {outcome}", replies)
        if outcome != OK and not self._has_faults:
            self._ledger.report("patient", f"{client} got {replies or 'no reply'} to {line} after {waited_ms:.0f} ms")
        return replies
