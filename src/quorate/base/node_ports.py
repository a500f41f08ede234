"""Bundles a node's number, its options, and its *ports*: the interfaces to clock, network and disk (`ports`)."""

from collections.abc import Callable
from typing import Final

from quorate.base.limits import CLOCK_JUMP_MS_MIN, CLOCK_TOLERANCE_MS
from quorate.base.options import NodeOptions
from quorate.base.ports import Clock, Engine, Rng, Scheduler, Transport
from quorate.base.tasks import Tasks
from quorate.base.wait_log import WaitLog


class SteadyClock:
    """The `Clock` that a node and its front ends use. It shows the system's wall clock while that is near the hosts'
    median (`node.common.peers.clocks`). Otherwise, as after a jump, the time continues from the monotonic clock.

    Any request can destroy data with a wrong time. Two hours ahead, a read deletes a live key, and INCR restarts a
    counter. Two hours behind, EXPIRE deletes its key. A periodic check comes too late, so every reading is checked.

    A jump may also be right, as when a laptop wakes, and a TTL that counts from the old time would then end early. So
    new requests wait while the time is *in doubt*: until the other hosts have answered.
    """

    def __init__(self, system: Clock) -> None:
        self.system: Final = system
        """The machine's own clock, to compare with other hosts, or to detect that the machine was suspended."""
        self.monotonic_ms: Callable[[], float] = system.monotonic_ms
        self._system_wall_ms: Callable[[], int] = system.wall_ms
        self._hides_jumps = False
        """False until another host has had the same time. Before that, a jump is as likely to be a correction."""
        self.offset_ms = 0.0
        """This clock minus the monotonic one, as of the last call of `lead_ms`."""
        self._checked_wall_ms = 0
        self._lead_ms = 0
        self._is_in_doubt = False
        self._waiters: list[Callable[[], None]] = []
        self.on_jump: list[Callable[[int], None]] = []

    def wall_ms(self) -> int:
        wall_ms = self._system_wall_ms()
        if not self._hides_jumps or (not self._lead_ms and 0 <= wall_ms - self._checked_wall_ms < CLOCK_TOLERANCE_MS):
            return wall_ms
        return wall_ms - self._measure_lead(wall_ms)

    def lead_ms(self) -> int:
        """How far the system's clock is ahead of this one. Unlike `wall_ms`, this also notices that it has stopped."""
        if not self._hides_jumps:
            self.set_offset(self._system_wall_ms() - self.monotonic_ms())
            return 0
        return self._measure_lead(self._system_wall_ms())

    def hide_jumps(self, hides: bool) -> None:
        self._hides_jumps = hides

    def set_offset(self, offset_ms: float) -> None:
        """Set the time to the monotonic clock plus `offset_ms`."""
        self.offset_ms = offset_ms
        self._checked_wall_ms = self._system_wall_ms()
        self._lead_ms = self._lead_at(self._checked_wall_ms, self.monotonic_ms())

    def is_in_doubt(self) -> bool:
        self.wall_ms()  # Notices a jump.
        return self._is_in_doubt

    def begin_doubt(self) -> None:
        self._is_in_doubt = True

    def after_doubt(self, resume: Callable[[], None]) -> None:
        self._waiters.append(resume)

    def end_doubt(self) -> None:
        self._is_in_doubt = False
        waiters = self._waiters
        self._waiters = []
        for resume in waiters:
            resume()

    def _lead_at(self, wall_ms: int, monotonic_ms: float) -> int:
        lead_ms = wall_ms - int(monotonic_ms + self.offset_ms)
        return lead_ms if abs(lead_ms) >= CLOCK_TOLERANCE_MS else 0

    def _measure_lead(self, wall_ms: int) -> int:
        monotonic_ms = self.monotonic_ms()
        earlier_ms = self._lead_ms
        lead_ms = self._lead_ms = self._lead_at(wall_ms, monotonic_ms)
        if lead_ms:
            # A stopped clock keeps falling behind, and only its first step counts as a jump.
            if not earlier_ms or abs(lead_ms - earlier_ms) >= CLOCK_JUMP_MS_MIN:
                for listener in self.on_jump:
                    listener(lead_ms - earlier_ms)
        elif wall_ms - self._checked_wall_ms >= CLOCK_TOLERANCE_MS:
            self._checked_wall_ms = wall_ms
            self.offset_ms = wall_ms - monotonic_ms
        return lead_ms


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
        self.waits: Final = WaitLog(clock, number)
        self.options = options
        """Replaced as a whole when an operator changes a limit."""
        self.counters: Final[dict[str, int]] = {}
        """How often each event has happened. The counters are only for operators, and never affect a decision."""

    def count(self, event: str, times: int = 1) -> None:
        self.counters[event] = self.counters.get(event, 0) + times
