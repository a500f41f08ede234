"""What a node of `small_cluster` runs on: the simulator's loop and clocks, and the memory engine.

Nothing here is random and no delay varies, so a test can name the millisecond in which something happens.
"""

import heapq
from collections.abc import Callable, Iterator, Mapping, MutableMapping, Sequence
from math import ceil

from quorate.adapters.storage.memory import FRESH_STORE_REPORT, CopiedPin, MemoryEngine
from quorate.base.errors import StorageError
from quorate.base.ports import OpenReport, Space, Witness, WriteOperation
from quorate_testing.sim.base.loop import Callback, Process, Timer, VirtualLoop
from quorate_testing.sim.machine.clocks import WALL_START_MS, MachineClock
from quorate_testing.sim.machine.slow_reads import SlowReads

START_MS = 1_800_000_000_000
"""The wall clock when a test begins."""
CLEAN_CLOSE_KEY = (Space.META, b"\xff closed")
"""The key under which an engine records a clean close. A copy of its data includes the key."""
_AFTER_ALL_KEYS = b"\xff" * 64

Place = tuple[Space, bytes]


class SteppedLoop(VirtualLoop):
    def step(self) -> None:
        """Run the next callback alone."""
        self.now_us, _, timer = heapq.heappop(self._heap)
        if timer.callback is not None and (timer.process is None or timer.process.alive):
            timer.callback()

    def withdraw(self, process: Process) -> list[tuple[int, Callback]]:
        """Cancel the timers of a process. Returns the time and the callback of each, in their order."""
        timers = [(time_us, timer) for time_us, _, timer in sorted(self._heap) if timer.process is process]
        withdrawn = [(time_us, timer.callback) for time_us, timer in timers if timer.callback is not None]
        for _, timer in timers:
            timer.cancel()
        return withdrawn


class World:
    """The virtual time of all nodes, in milliseconds."""

    def __init__(self) -> None:
        self.loop = SteppedLoop()
        self.step = self.loop.step
        self.incarnations = 0
        """Counts the processes of all nodes, so that no two draw the same numbers."""

    @property
    def now_ms(self) -> float:
        return self.loop.now_us / 1_000

    def at(self, delay_ms: float, callback: Callback) -> Timer:
        return self.loop.at(self.loop.now_us + ceil(delay_ms * 1_000), callback)

    def run(self, milliseconds: float) -> None:
        self.loop.run_until(self.loop.now_us + ceil(milliseconds * 1_000))

    def before_each_callback(self, hook: Callback) -> None:
        """Call `hook` before each callback that is scheduled from now on."""
        at = self.loop.at
        self.loop.at = lambda time_us, callback, process=None: at(time_us, lambda: (hook(), callback()), process)


class Ports(Process):
    """Scheduler, clock and random numbers of one process."""

    def __init__(self, world: World, skew_ms: int = 0) -> None:
        super().__init__(world.loop)
        self._clock = MachineClock(world.loop, 1.0, START_MS - WALL_START_MS, 0.0)
        self.skew_ms = skew_ms
        self.frozen_ms = 0.0
        """How long the machine was frozen (`virtual_machines`). Monotonic clocks do not count that time."""
        world.incarnations += 1
        self._random_counter = 1_000 * world.incarnations

    def wall_ms(self) -> int:
        return self._clock.wall_ms() + self.skew_ms

    def monotonic_ms(self) -> float:
        return self._clock.monotonic_ms() - self.frozen_ms

    def call_later(self, delay_ms: float, callback: Callback) -> Timer:
        """Schedule a callback exactly on time. The simulator's own timers are a microsecond late."""
        return self._loop.at(self._loop.now_us + ceil(max(delay_ms, 0) * 1_000), callback, self)

    def random(self) -> float:
        return 0.5

    def below(self, bound: int) -> int:
        self._random_counter += 1
        return self._random_counter % bound

    def token_bytes(self, size: int) -> bytes:
        return bytes(size)


class Contents(MutableMapping[Place, bytes]):
    """A store as a dictionary by space and key, which tests read and change without the node."""

    def __init__(self, store: MemoryEngine) -> None:
        self.store = store

    def __getitem__(self, place: Place) -> bytes:
        if (value := self.store.get(*place)) is None:
            raise KeyError(place)
        return value

    def __setitem__(self, place: Place, value: bytes) -> None:
        self.store.write([(*place, value)])

    def __delitem__(self, place: Place) -> None:
        self.store.write([(*place, None)])

    def __iter__(self) -> Iterator[Place]:
        return ((space, key) for space in Space for key, _ in self.store.scan(space, b"", _AFTER_ALL_KEYS))

    def __len__(self) -> int:
        return sum(1 for _ in self)

    def clear(self) -> None:
        self.store.write([(*place, None) for place in self])


class DictEngine:
    """The memory engine, with restarts and with failures on demand."""

    def __init__(self, ports: Ports) -> None:
        self._ports = ports
        self._data = Contents(MemoryEngine(ports))
        self._witness = Witness.AGREES
        self.report = FRESH_STORE_REPORT
        self.failure: StorageError | None = None
        """The error that the engine raises while its disk is failing."""
        self.read_failure: StorageError | None = None
        """The error that gets and scans raise."""
        self.free = 0.5
        """The fraction of the disk that is reported as free."""
        self.reads = SlowReads(ports, ports, 0.0, 100_000)
        self.held_syncs: list[Callable[[StorageError | None], None]] | None = None

    @property
    def data(self) -> MutableMapping[Place, bytes]:
        return self._data

    @data.setter
    def data(self, disk: Mapping[Place, bytes]) -> None:
        """Replace or restore the disk. The machine keeps running, and notices the change."""
        self._data = Contents(MemoryEngine(self._ports))
        self.data.update(disk)
        self._witness = Witness.DISAGREES

    def lose_power(self) -> None:
        """Simulate a reboot: the machine's memory is cleared, but all writes are on the disk."""
        self._witness = max(self._witness, Witness.SILENT)

    def open(self) -> None:
        """Open the data that the previous process has left."""
        clean = self.data.pop(CLEAN_CLOSE_KEY, None) is not None
        self.report = OpenReport(False, clean, not clean and self._witness != Witness.AGREES, self._witness)

    def get(self, space: Space, key: bytes) -> bytes | None:
        if self.read_failure is not None:
            self.reads.check(lambda: self.read_failure)
        self.reads.on_get((space, key))
        return self._data.store.get(space, key)

    def get_many(self, space: Space, keys: list[bytes]) -> list[bytes | None]:
        return [self.get(space, key) for key in keys]

    def scan(self, space: Space, start: bytes, end: bytes, reverse: bool = False) -> Iterator[tuple[bytes, bytes]]:
        if self.read_failure is not None:
            self.reads.check(lambda: self.read_failure)
        return self.reads.scanned(space, self._data.store.scan(space, start, end, reverse))

    def bulk_scan(self, space: Space, start: bytes, end: bytes, caches: bool = False) -> Iterator[tuple[bytes, bytes]]:
        return self.scan(space, start, end)

    def pin(self) -> CopiedPin:
        return self._data.store.pin()

    def write(self, batch: Sequence[WriteOperation]) -> None:
        if self.failure is not None:
            raise self.failure
        self._data.store.write(batch)
        self.reads.on_write(batch)

    def delete_range(self, space: Space, start: bytes, end: bytes, size_bytes: int = 0) -> None:
        self.write([(space, key, None) for key, _ in self._data.store.scan(space, start, end)])

    def sync(self, done: Callable[[StorageError | None], None]) -> None:
        self._witness = Witness.AGREES
        if self.held_syncs is not None:
            self.held_syncs.append(done)
        else:
            self._ports.call_soon(lambda: done(self.failure))

    def write_count(self) -> int:
        return self._data.store.write_count()

    def data_bytes(self) -> int:
        return sum(len(key) + len(value) for (_, key), value in self.data.items())

    def free_fraction(self) -> float:
        return self.free

    def close(self) -> None:
        self.data[CLEAN_CLOSE_KEY] = b""
