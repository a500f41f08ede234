"""What a node of `small_cluster` runs on: virtual time, and an engine that is a dictionary."""

from __future__ import annotations

import heapq
from collections.abc import Callable, Iterator, Sequence

from quorate.adapters.storage.memory import CopiedPin
from quorate.core.errors import StorageError
from quorate.core.ports import OpenReport, Space, Witness, WriteOperation


class World:
    """Virtual time for everybody: a heap of (time, order, callback)."""

    def __init__(self) -> None:
        self.now_ms = 0.0
        self.incarnations = 0
        """Of all nodes: so that no two incarnations draw the same numbers."""
        self._order = 0
        self._heap: list[tuple[float, int, Callable[[], None]]] = []

    def at(self, delay_ms: float, callback: Callable[[], None]) -> None:
        self._order += 1
        heapq.heappush(self._heap, (self.now_ms + delay_ms, self._order, callback))

    def run(self, milliseconds: float) -> None:
        end = self.now_ms + milliseconds
        while self._heap and self._heap[0][0] <= end:
            self.now_ms, _, callback = heapq.heappop(self._heap)
            callback()
        self.now_ms = end

    def step(self) -> None:
        """Run the next callback alone."""
        self.now_ms, _, callback = heapq.heappop(self._heap)
        callback()


class _Handle:
    def cancel(self) -> None:
        raise AssertionError("no node cancels a timer")


class Ports:
    """Clock, scheduler and randomness of one node; a stopped node's callbacks are dropped."""

    def __init__(self, world: World, skew_ms: int = 0) -> None:
        self._world = world
        self.skew_ms = skew_ms
        self.alive = True
        self.held: list[Callable[[], None]] | None = None
        """What should have run since the machine was frozen (`virtual_machines`); None: it runs."""
        self.frozen_ms = 0.0
        """How long that lasted: monotonic clocks do not count it."""
        world.incarnations += 1
        self._draws = 1_000 * world.incarnations

    def wall_ms(self) -> int:
        return 1_800_000_000_000 + int(self._world.now_ms) + self.skew_ms

    def monotonic_ms(self) -> float:
        return self._world.now_ms - self.frozen_ms

    def call_soon(self, callback: Callable[[], None]) -> None:
        self._world.at(0, lambda: self._run(callback))

    def call_later(self, delay_ms: float, callback: Callable[[], None]) -> _Handle:
        self._world.at(delay_ms, lambda: self._run(callback))
        return _Handle()

    def _run(self, callback: Callable[[], None]) -> None:
        if self.held is not None:
            self.held.append(callback)
        elif self.alive:
            callback()

    def random(self) -> float:
        return 0.5

    def below(self, bound: int) -> int:
        self._draws += 1
        return self._draws % bound

    def token_bytes(self, size: int) -> bytes:
        return bytes(size)


CLOSED = (Space.META, b"\xff closed")
"""Where an engine notes that it was closed properly. A copy of its data has that as well."""


class DictEngine:
    """An engine that is a dictionary, with failures on demand."""

    def __init__(self, ports: Ports) -> None:
        self._ports = ports
        self._data: dict[tuple[Space, bytes], bytes] = {}
        self._witness = Witness.AGREES
        self.report = OpenReport(fresh=True, clean=True, may_have_lost_writes=False)
        self.failure: StorageError | None = None
        self.free = 0.5
        self.held_syncs: list[Callable[[StorageError | None], None]] | None = None

    @property
    def data(self) -> dict[tuple[Space, bytes], bytes]:
        return self._data

    @data.setter
    def data(self, disk: dict[tuple[Space, bytes], bytes]) -> None:
        """Another disk is put in, or this one is set back: the machine, which was up all the time, notices."""
        self._data = disk
        self._witness = Witness.DISAGREES

    def lose_power(self) -> None:
        """The machine goes down and remembers nothing. What was written is on the disk all the same."""
        self._witness = max(self._witness, Witness.SILENT)

    def open(self) -> None:
        """A new process finds what the one before it has left."""
        clean = self._data.pop(CLOSED, None) is not None
        self.report = OpenReport(False, clean, not clean and self._witness != Witness.AGREES, self._witness)

    def get(self, space: Space, key: bytes) -> bytes | None:
        return self.data.get((space, key))

    def get_many(self, space: Space, keys: list[bytes]) -> list[bytes | None]:
        return [self.get(space, key) for key in keys]

    def scan(self, space: Space, start: bytes, end: bytes, reverse: bool = False) -> Iterator[tuple[bytes, bytes]]:
        found = sorted(((key, value) for (where, key), value in self.data.items() if where == space), reverse=reverse)
        return iter([(key, value) for key, value in found if start <= key < end])

    def pin(self) -> CopiedPin:
        return CopiedPin(self.scan(Space.DATA, b"", b"\xff" * 4))

    def write(self, batch: Sequence[WriteOperation]) -> None:
        if self.failure is not None:
            raise self.failure
        for space, key, value in batch:
            if value is None:
                self.data.pop((space, key), None)
            else:
                self.data[(space, key)] = value

    def sync(self, done: Callable[[StorageError | None], None]) -> None:
        self._witness = Witness.AGREES
        if self.held_syncs is not None:
            self.held_syncs.append(done)
        else:
            self._ports.call_soon(lambda: done(self.failure))

    def data_bytes(self) -> int:
        return sum(len(key) + len(value) for (_, key), value in self.data.items())

    def free_fraction(self) -> float:
        return self.free

    def close(self) -> None:
        self._data[CLOSED] = b""
