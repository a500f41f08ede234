"""Virtual time: one heap of callbacks for the whole cluster, and a `Scheduler` for each node's process.

Invariants:
- Time is an integer number of microseconds, and jumps to the time of the next callback, so idle time costs nothing.
- Callbacks of equal time run in the order in which they were made, across all nodes.
- A callback belongs to one incarnation of one process. When that process dies, everything that it had scheduled
  vanishes with it; when it is paused, its callbacks wait and then run in their order.

Rejected: an asyncio loop with a patched clock. Its timers of equal deadline are not FIFO, and it would not know which
callbacks die with a node.
"""

from collections.abc import Callable
from heapq import heappop, heappush

Callback = Callable[[], None]


class Timer:
    """One scheduled callback; `cancel` is idempotent, and safe after the callback has run."""

    __slots__ = ("callback", "process")

    def __init__(self, process: Process | None, callback: Callback) -> None:
        self.process = process
        self.callback: Callback | None = callback

    def cancel(self) -> None:
        self.callback = None


class VirtualLoop:
    """The queue of all callbacks, and the simulation's *true time*, from which the machines' clocks deviate."""

    def __init__(self) -> None:
        self.now_us = 0
        self._heap: list[tuple[int, int, Timer]] = []
        self._timers_scheduled = 0
        self.callbacks_run = 0

    def at(self, time_us: int, callback: Callback, process: Process | None = None) -> Timer:
        """Run `callback` at `time_us`, which must not be in the past. It never runs if `process` dies first."""
        assert time_us >= self.now_us, "a callback cannot be scheduled in the past"
        timer = Timer(process, callback)
        self._timers_scheduled += 1  # Inlines `_push_timer`, because every event passes through here.
        heappush(self._heap, (time_us, self._timers_scheduled, timer))
        return timer

    def after_ms(self, delay_ms: float, callback: Callback) -> Timer:
        """Run a callback of the simulator itself after `delay_ms` of true time."""
        return self.at(self.now_us + int(delay_ms * 1000), callback)

    def _push_timer(self, time_us: int, timer: Timer) -> None:
        self._timers_scheduled += 1
        heappush(self._heap, (time_us, self._timers_scheduled, timer))

    def skip(self, duration_us: int) -> None:
        """Jump ahead, as if all machines were suspended. The callbacks that are then overdue keep their order."""
        self.now_us += duration_us
        overdue = []
        while self._heap and self._heap[0][0] <= self.now_us:
            overdue.append(heappop(self._heap)[2])
        for timer in overdue:
            self._push_timer(self.now_us, timer)

    def run_until(self, end_us: int) -> None:
        """Run every callback that is due by `end_us`, and advance the time to `end_us`."""
        heap = self._heap
        while heap and heap[0][0] <= end_us:
            time_us, sequence, timer = heappop(heap)
            callback = timer.callback
            if callback is None:
                continue
            process = timer.process
            if process is not None:
                if not process.alive:
                    continue
                if process.paused_until_us > time_us:
                    self._push_timer(process.paused_until_us, timer)
                    continue
                if process.callbacks_until_fault:
                    process.callbacks_until_fault -= 1
                    if process.callbacks_until_fault == 0:
                        self.now_us = time_us
                        # Requeue the callback at its old position, because the process may survive the fault.
                        heappush(heap, (time_us, sequence, timer))
                        process.run_scheduled_fault()
                        continue
            self.now_us = time_us
            timer.callback = None
            self.callbacks_run += 1
            callback()
        self.now_us = max(self.now_us, end_us)


class Process:
    """The `Scheduler` port for one incarnation of a node's process. Delays follow the machine's drifting clock."""

    __slots__ = ("_clock_rate", "_loop", "_scheduled_fault", "alive", "callbacks_until_fault", "paused_until_us")

    def __init__(self, loop: VirtualLoop, rate: float = 1.0) -> None:
        """`rate` is the clock drift: the machine's milliseconds per true millisecond."""
        assert 0.5 < rate < 2.0, rate
        self._loop = loop
        self._clock_rate = rate
        self.alive = True
        self.paused_until_us = 0
        self.callbacks_until_fault = 0
        """Number of callbacks until a scheduled fault hits this process. 0 if none is scheduled."""
        self._scheduled_fault: Callback | None = None

    def call_before_callback(self, callbacks: int, explosion: Callback) -> None:
        """Schedule a fault: call `explosion` just before the process's nth callback from now, where n is `callbacks`.

        Iterations of the loop take no virtual time. So a crash at a random time never falls between two of them, but a
        crash after a random number of callbacks does.
        """
        assert callbacks >= 1
        self.callbacks_until_fault, self._scheduled_fault = callbacks, explosion

    def run_scheduled_fault(self) -> None:
        explosion, self._scheduled_fault = self._scheduled_fault, None
        assert explosion is not None
        explosion()

    def call_soon(self, callback: Callback) -> None:
        self._loop.at(self._loop.now_us, callback, self)

    def call_last(self, callback: Callback) -> None:
        self.call_soon(callback)

    def call_later(self, delay_ms: float, callback: Callback) -> Timer:
        """Run `callback` after `delay_ms` by this machine's clock. The delay is rounded up, so it is never early."""
        delay_us = int(max(0.0, delay_ms) * 1000 / self._clock_rate) + 1
        return self._loop.at(self._loop.now_us + delay_us, callback, self)

    def at_true_time(self, time_us: int, callback: Callback) -> Timer:
        """Schedule a callback at a true time, ignoring clock drift. The simulated hardware uses this."""
        return self._loop.at(time_us, callback, self)

    def pause(self, until_us: int) -> None:
        """Run no callbacks before `until_us`, as after SIGSTOP or during a long garbage collection."""
        self.paused_until_us = max(self.paused_until_us, until_us)

    def kill(self) -> None:
        self.alive = False
