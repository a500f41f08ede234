"""The workload `locks`: clients race for locks in always-writable buckets, beside one faulty host, while hosts join.

A client *holds* a lock from the reply that grants it until it sends the release, or until the lock may have expired. No
two such spans may overlap.
"""

from collections import Counter
from collections.abc import Callable
from itertools import count
from typing import Final, NamedTuple

from quorate.metadata.workers import named_hosts
from quorate_testing.sim.base.check_names import Check
from quorate_testing.sim.base.history import Violation
from quorate_testing.sim.base.options import SimOptions
from quorate_testing.sim.base.random_streams import SeededRng
from quorate_testing.sim.base.trace import KIND_FAULT
from quorate_testing.sim.mixed.operator import Operator
from quorate_testing.sim.mixed.redis_port import Words, to_model_reply
from quorate_testing.sim.model.commands import Error
from quorate_testing.sim.one_fault.clients import FAILED_SHARE_MAX, World
from quorate_testing.sim.one_fault.run import OneFaultSimulation
from quorate_testing.sim.one_fault.wrong_clocks import ERROR_MS_MAX

CHECK_NAME: Final = "one holder"
_KEYS: Final = ("siblings:lock", "lww:lock")
_TTL_MS: Final = 2_500
_JOINS_MAX: Final = 2
_RELEASE_SCRIPT: Final = "if redis.call('GET', KEYS[1]) == ARGV[1] then return redis.call('DEL', KEYS[1]) end return 0"


class _Hold(NamedTuple):
    holder: str
    began_ms: float
    ended_ms: float


def _draw_acquisition(rng: SeededRng, key: str, holder: str) -> list[Words]:
    """Return a pipeline whose last reply is "OK", or begins with it, if the client has got the lock."""
    take = ("SET", key, holder, "NX", "PX", str(_TTL_MS))
    forms: list[list[Words]] = [
        [take],
        [take],
        [("EXISTS", key), ("TTL", key), take],
        [("MULTI",), take, ("PTTL", key), ("EXEC",)],
    ]
    return rng.choice(forms)


class LockingClients:
    def __init__(self, world: World) -> None:
        self._world = world
        self._numbers = count(1)
        self._holds: dict[str, list[_Hold]] = {key: [] for key in _KEYS}
        self.is_stopping = False
        self.counts: Counter[str] = Counter()
        self.violations: list[Violation] = []

    async def run_client(self, rng: SeededRng) -> None:
        while not self.is_stopping:
            await self._world.think(rng)
            key = rng.choice(_KEYS)
            for _ in range(rng.choice((1, 2, 4))):
                await self._take_turn(rng, key)

    def check_availability(self) -> None:
        failed, right = self.counts["failed at a healthy host"], self.counts["right"]
        if failed >= FAILED_SHARE_MAX * right:
            self.violations.append(Violation(Check.AVAILABILITY, f"healthy hosts failed {failed} times in {right}"))

    async def _take_turn(self, rng: SeededRng, key: str) -> None:
        world, holder = self._world, f"holder{next(self._numbers)}"
        expires_ms = world.now_ms() + _TTL_MS - ERROR_MS_MAX
        release = rng.choice((("DELEX", key, "IFEQ", holder), ("EVAL", _RELEASE_SCRIPT, "1", key, holder)))
        reply = await self._send(rng, _draw_acquisition(rng, key, holder))
        if isinstance(reply, Error) and rng.chance(0.8):
            await self._send(rng, [release])
        if (reply[0] if isinstance(reply, list) else reply) != "OK":
            return
        self.counts["taken"] += 1
        began_ms = world.now_ms()
        await world.sleep(rng.exponential(rng.choice((2, 2, 50))))
        if rng.chance(0.01):  # The holder crashes.
            self._note_hold(key, _Hold(holder, began_ms, expires_ms))
            return
        self._note_hold(key, _Hold(holder, began_ms, min(world.now_ms(), expires_ms)))
        if await self._send(rng, [release]) == 0 and world.now_ms() < expires_ms:
            self._report(f"{holder} has lost {key} before its end, at {world.now_ms():.0f} ms")

    def _note_hold(self, key: str, hold: _Hold) -> None:
        for other in self._holds[key]:
            if max(hold.began_ms, other.began_ms) < min(hold.ended_ms, other.ended_ms):
                self._report(f"{key} has had two holders: {other} and {hold}")
        self._holds[key].append(hold)

    def _report(self, text: str) -> None:
        self.violations.append(Violation(CHECK_NAME, text))

    async def _send(self, rng: SeededRng, pipeline: list[Words]) -> object:
        exchange = await self._world.send(rng, 0, pipeline)
        reply = to_model_reply(pipeline[-1], exchange.replies[-1])
        has_failed = isinstance(reply, Error)
        self.counts[
            f"failed at a {'healthy' if exchange.is_healthy else 'faulty'} host" if has_failed else "right"
        ] += 1
        return reply


class LockSimulation(OneFaultSimulation):
    def __init__(self, seed: int, options: SimOptions, transcript: Callable[[str], None] | None = None) -> None:
        super().__init__(seed, options, transcript)
        self._clients = LockingClients(self)
        self._has_crowds = False

    def _inject(self, kind: str, workers: list[int], length_ms: int) -> None:
        if self._faults["join"] == _JOINS_MAX or not self._rng.chance(0.25):
            super()._inject(kind, workers, length_ms)
            return
        self._faults["join"] += 1
        self._note(KIND_FAULT, "a host joins")
        operator = Operator(self.cluster)
        operator.add_member()
        self._wait(lambda: not operator.pending, "a join did not begin")
        self._advance_to_change(self._rng.uniform(1, 500))
        super()._inject(kind, workers, length_ms)
        self._wait(self._is_ready, "a join did not finish")
        self._hosts = [[one.number for one in host] for _, host in named_hosts(self.cluster.ring.members)]
