"""Bundles a node's number, its options, and its *ports*: the interfaces to clock, network and disk (`ports`)."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from quorate.base.options import NodeOptions
from quorate.base.ports import Clock, Engine, Rng, Scheduler, Transport
from quorate.base.tasks import Tasks

JUMP_MS_MIN: Final = 1_000
"""Smaller corrections apply immediately."""


class SteadyClock:
    """The `Clock` that a node and its front ends use. It hides a jump of the system's wall clock until other hosts
    confirm it (`node.common.parts.clocks`). Until then, the time continues from the monotonic clock.

    Any request can destroy data with a wrong time. Two hours ahead, a read deletes a live key, and INCR restarts a
    counter. Two hours behind, EXPIRE deletes its key. A periodic check comes too late, so every reading is checked.

    The jump may also be right, as when a laptop wakes, and a TTL that counts from the old time would then end early. So
    new requests wait while the time is *in doubt*: from the jump until the other hosts have answered.
    """

    def __init__(self, system: Clock) -> None:
        self.system: Final = system
        """The machine's own clock, to compare with other hosts, or to detect that the machine was suspended."""
        self.monotonic_ms: Callable[[], float] = system.monotonic_ms
        self._system_wall_ms: Callable[[], int] = system.wall_ms
        self._is_confirmed = False
        """False until another host has had the same time. Before that, a jump is as likely to be a correction."""
        self._checked_wall_ms = 0
        self._checked_monotonic_ms = 0.0
        self._hidden_ms = 0
        self._is_in_doubt = False
        self._waiters: list[Callable[[], None]] = []
        self.on_jump: Callable[[], None] = lambda: None

    def wall_ms(self) -> int:
        wall_ms = self._system_wall_ms()
        if not self._is_confirmed or (not self._hidden_ms and 0 <= wall_ms - self._checked_wall_ms < JUMP_MS_MIN):
            return wall_ms
        return wall_ms - self._measure_jump(wall_ms)

    def jump_ms(self) -> int:
        """How far the system's clock is ahead of this one."""
        return self._measure_jump(self._system_wall_ms()) if self._is_confirmed else 0

    def is_in_doubt(self) -> bool:
        self.wall_ms()  # Notices a jump.
        return self._is_in_doubt

    def after_doubt(self, resume: Callable[[], None]) -> None:
        self._waiters.append(resume)

    def end_doubt(self) -> None:
        self._is_in_doubt = False
        waiters = self._waiters
        self._waiters = []
        for resume in waiters:
            resume()

    def follow_system(self, is_confirmed: bool) -> None:
        """Use the system's time from now on. If it `is_confirmed`, hide its next jump."""
        self._is_confirmed = is_confirmed
        self._checked_wall_ms = self._system_wall_ms()
        self._checked_monotonic_ms = self.monotonic_ms()
        self._hidden_ms = 0

    def _measure_jump(self, wall_ms: int) -> int:
        monotonic_ms = self.monotonic_ms()
        jump_ms = wall_ms - self._checked_wall_ms - int(monotonic_ms - self._checked_monotonic_ms)
        is_new = not self._hidden_ms or abs(jump_ms - self._hidden_ms) >= JUMP_MS_MIN
        self._hidden_ms = jump_ms if abs(jump_ms) >= JUMP_MS_MIN else 0
        if not self._hidden_ms:
            self._checked_wall_ms = wall_ms
            self._checked_monotonic_ms = monotonic_ms
        elif is_new:
            self._is_in_doubt = True
            self.on_jump()
        return self._hidden_ms


class Ports:
    """Created once for each node. Only `options` may be replaced later."""

    def __init__(
        self,
        number: int,
        engine: Engine,
        transport: Transport,
        clock: Clock,
        scheduler: Scheduler,
        rng: Rng,
        options: NodeOptions,
    ) -> None:
        self.number: Final = number
        """This node's member number."""
        self.engine: Final = engine
        self.transport: Final = transport
        self.clock: Final = SteadyClock(clock)
        self.scheduler: Final = scheduler
        self.rng: Final = rng
        self.tasks: Final = Tasks(clock, scheduler)
        self.options = options
        """Replaced as a whole when an operator changes a limit."""
        self.counters: Final[dict[str, int]] = {}
        """How often each event has happened. The counters are only for operators, and never affect a decision."""

    def count(self, event: str, times: int = 1) -> None:
        self.counters[event] = self.counters.get(event, 0) + times
