"""Limits on the processor time of one iteration of the event loop, and on the process's memory growth."""

from collections.abc import Callable
from time import thread_time

from quorate._platform import peak_memory_bytes
from quorate.base.limits import MIB
from quorate.base.ports import Cancellable, Scheduler
from quorate_testing.fuzz.findings import Findings


class Caps:
    """Reports a finding if an iteration of the event loop takes too long, or memory use grows too much.

    It wraps a `Scheduler` to detect where each iteration ends.
    """

    def __init__(self, faults: Findings, scheduler: Scheduler, iteration_ms: int, growth_mib: int) -> None:
        self._findings = faults
        self._scheduler = scheduler
        self._iteration_ms_max = iteration_ms
        self._growth_mib_max = growth_mib
        self._first_peak_bytes = peak_memory_bytes()
        self._iteration_number = 0
        self._iteration_began_ms = self.monotonic_ms()

    def monotonic_ms(self) -> float:
        """Return processor time instead of real time, so that the caps do not depend on how busy the machine is."""
        return 1000 * thread_time()

    def wall_ms(self) -> int:
        return int(self.monotonic_ms())

    def begin(self) -> None:
        """Restart the measurement, to exclude the fuzzer's own work."""
        self._iteration_began_ms = self.monotonic_ms()

    def end_iteration(self) -> None:
        if self.monotonic_ms() - self._iteration_began_ms > self._iteration_ms_max:
            self._findings.add(f"one iteration takes more than {self._iteration_ms_max} ms of processor time")
        if peak_memory_bytes() - self._first_peak_bytes > self._growth_mib_max * MIB:
            self._findings.add(f"the process has grown by more than {self._growth_mib_max} MiB")
            self._first_peak_bytes = peak_memory_bytes()
        self._iteration_number += 1
        self.begin()

    def call_last(self, callback: Callable[[], None]) -> None:
        self.call_soon(callback)

    def call_soon(self, callback: Callable[[], None]) -> None:
        scheduled_in = self._iteration_number

        def run() -> None:
            if scheduled_in == self._iteration_number:
                self.end_iteration()
            callback()

        self._scheduler.call_soon(run)

    def call_later(self, delay_ms: float, callback: Callable[[], None]) -> Cancellable:
        return self._scheduler.call_later(delay_ms, callback)
