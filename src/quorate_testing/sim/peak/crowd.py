"""The impatient clients. After a timeout they close their connection, and retry on another."""

from collections import Counter
from collections.abc import Callable, Sequence
from functools import partial
from typing import Final, NamedTuple

from quorate.base import steps
from quorate.client.policy.retries import RetryBudget
from quorate.data.session import Operation
from quorate_testing.sim.base.history import OK
from quorate_testing.sim.base.loop import VirtualLoop
from quorate_testing.sim.base.trace import KIND_INVOKE, KIND_RESULT, Trace
from quorate_testing.sim.peak.connections import Connection
from quorate_testing.sim.peak.front_ends import FrontEnds
from quorate_testing.sim.peak.plan import Plan
from quorate_testing.sim.peak.requests import KINDS, Keys, Request

BACKOFF_MS_MAX: Final = 100


class Attempt(NamedTuple):
    sent_ms: float
    ended_ms: float
    is_served: bool
    is_over_limit: bool = False
    """True if the node had too many connections."""


class World:
    """What all clients share."""

    def __init__(self, loop: VirtualLoop, trace: Trace, front_ends: FrontEnds, keys: Keys) -> None:
        self.loop = loop
        self.front_ends = front_ends
        self.keys = keys
        self.counts: Counter[str] = Counter()
        self.running = 0
        """The number of clients that have not ended."""
        self._trace = trace

    def now_ms(self) -> float:
        return self.loop.now_us / 1000

    def start(self, client: Operation[None]) -> None:
        def end(_: None) -> None:
            self.running -= 1

        self.running += 1
        steps.run(client, end)

    async def sleep(self, delay_ms: float) -> None:
        def start(resume: Callable[[None], None]) -> None:
            self.loop.after_ms(delay_ms, partial(resume, None))

        await steps.Wait(start)

    def pick_node(self, preferred: Sequence[int] = ()) -> int:
        """Choose a node that is serving, as a load balancer would."""
        serving = list(self.front_ends.servers)
        return self.keys.rng.choice([number for number in preferred if number in serving] or serving)

    def note(self, kind: int, text: str, details: object = "") -> None:
        """Trace an event. Its `details` are not hashed, because HTTP's replies have random request ids."""
        self._trace.event(self.loop.now_us, 0, kind, text.encode(), lambda: f"{text} {details!s:.200}")


class Crowd:
    def __init__(self, world: World, plan: Plan, targets: Sequence[int]) -> None:
        self._world = world
        self._rng = world.keys.rng
        self._plan = plan
        self._targets = targets
        self._idle: dict[tuple[str, int], list[Connection]] = {}
        """The open connections without a request, by their pool and their node."""
        self._retry_budget = RetryBudget()
        self.timeout_ms = plan.timeout_ms
        self.attempts: list[Attempt] = []
        """The attempts that have ended."""
        self.unanswered = 0

    async def arrive(self, per_s: float, duration_ms: float) -> None:
        """Start requests at random times, however many are unanswered. Their retries also end after `duration_ms`."""
        world = self._world
        ends_ms = world.now_ms() + duration_ms
        while world.now_ms() + (gap_ms := self._rng.exponential(1000 / per_s)) < ends_ms:
            await world.sleep(gap_ms)
            world.start(self._call(ends_ms))

    async def repeat(self, duration_ms: float) -> None:
        """Send one request after another, like a benchmark's client."""
        ends_ms = self._world.now_ms() + duration_ms
        while self._world.now_ms() < ends_ms:
            await self._call(0)

    async def preconnect(self, count: int) -> None:
        for _ in range(count):
            kind = self._rng.choice(self._plan.kinds)
            connection = await self._connect(kind, self._world.pick_node(self._targets))
            self._idle.setdefault((KINDS[kind].pool(), connection.number), []).append(connection)
            await self._world.sleep(0.2)

    def disconnect(self) -> None:
        while self._idle:
            for connection in self._idle.popitem()[1]:
                connection.close()

    async def _call(self, retries_end_ms: float) -> None:
        world = self._world
        kind = self._rng.choice(self._plan.kinds)
        request = KINDS[kind](world.keys)
        self._retry_budget.calls += request.has_retry_budget
        for retry in range(1 + self._plan.retries):
            if retry and request.has_retry_budget and not self._retry_budget.spend(world.now_ms()):
                return
            self.unanswered += 1
            attempt = await self._attempt(kind, request)
            self.unanswered -= 1
            self.attempts.append(attempt)
            if attempt.is_served:
                return
            await world.sleep(self._rng.uniform(1, BACKOFF_MS_MAX))
            if world.now_ms() >= retries_end_ms:
                return

    async def _attempt(self, kind: str, request: Request) -> Attempt:
        world = self._world
        sent_ms = world.now_ms()
        number = world.pick_node(self._targets)
        idle = self._idle.setdefault((request.pool(), number), [])
        while idle and not idle[-1].is_open:
            idle.pop()
        connection = idle.pop() if idle else await self._connect(kind, number)
        if not connection.is_open:
            world.counts["connection failed"] += 1
            return Attempt(sent_ms, world.now_ms(), False, connection.is_refused)
        left_ms = sent_ms + self.timeout_ms - world.now_ms()
        message = request.attempt(world.now_ms(), left_ms)
        world.note(KIND_INVOKE, f"n{number} ← {kind}", message.data)
        replies = await connection.ask(message, left_ms)
        outcome = request.judge(replies)
        world.note(KIND_RESULT, f"n{number} → {kind} {outcome}", replies)
        world.counts[f"{kind} {outcome if connection.is_open else 'unanswered'}"] += 1
        if connection.is_open:
            idle.append(connection)
        return Attempt(sent_ms, world.now_ms(), outcome == OK, connection.is_refused)

    async def _connect(self, kind: str, number: int) -> Connection:
        world = self._world
        connection = Connection(world.front_ends, number, KINDS[kind].protocol)
        greeting = KINDS[kind].greeting(world.now_ms(), self.timeout_ms)
        if greeting is not None and world.keys.outcome(await connection.ask(greeting, self.timeout_ms)) != OK:
            connection.close()
        return connection
