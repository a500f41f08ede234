"""Gives each simulated node a core of its own, so that its work takes time, and queues and batches form."""

from collections import defaultdict, deque
from collections.abc import Callable
from functools import partial
from heapq import heappop

from quorate_testing.sim.base.loop import Callback, Process, Timer, VirtualLoop


class VirtualCores(VirtualLoop):
    """A callback occupies its node, and the node's other callbacks wait in the order in which they became due.

    A callback takes `callback_us`, plus what it passes to `spend`. With `read_meter_us`, it also takes as long as that
    meter advances. A meter of real time makes the run irreproducible.
    """

    def __init__(self, callback_us: float, read_meter_us: Callable[[], float] = lambda: 0.0) -> None:
        super().__init__()
        self.callback_us = callback_us
        self._read_meter_us = read_meter_us
        self._waiting: dict[Process, deque[Timer]] = {}
        self._owed_us: defaultdict[Process, float] = defaultdict(float)
        self._is_node_running = False
        self.used_us: defaultdict[Process, float] = defaultdict(float)

    def charge(self, process: Process, duration_us: float) -> None:
        """Add work that is not simulated, such as a system call, to the node's running or next callback."""
        self._owed_us[process] += duration_us

    def spend(self, duration_us: float) -> None:
        """Let time pass for the running callback, which then reads a later clock and sends its messages later.

        Other nodes work in parallel, so the time returns to the callback's start when it ends.
        """
        if self._is_node_running:
            self.now_us += int(duration_us)

    def run_until(self, end_us: int) -> None:
        while self._heap and self._heap[0][0] <= end_us:
            self.now_us, _, timer = heappop(self._heap)
            if timer.callback is None:
                continue
            if timer.process is None:
                timer.callback()
            elif timer.process in self._waiting:
                self._waiting[timer.process].append(timer)
            else:
                self._waiting[timer.process] = deque([timer])
                self._run_next(timer.process)
        self.now_us = end_us

    def _run_next(self, process: Process) -> None:
        waiting = self._waiting[process]
        while waiting and waiting[0].callback is None:
            waiting.popleft()
        if not waiting or not process.alive:
            del self._waiting[process]
            return
        free_us = process.paused_until_us
        if free_us <= self.now_us:
            timer = waiting.popleft()
            callback, timer.callback = timer.callback, None
            assert callback is not None
            used_us = self._measure_us(callback) + self._owed_us.pop(process, 0)
            self.used_us[process] += used_us
            free_us = self.now_us + int(used_us)
        self.at(free_us, partial(self._run_next, process))

    def _measure_us(self, callback: Callback) -> float:
        began_us = self.now_us
        metered_us = self._read_meter_us()
        self._is_node_running = True
        callback()
        self._is_node_running = False
        spent_us = self.now_us - began_us
        self.now_us = began_us
        return self.callback_us + spent_us + self._read_meter_us() - metered_us
