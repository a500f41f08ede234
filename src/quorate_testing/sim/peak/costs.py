"""The nominal processor time of a node's work. It follows what crosses the node's ports, so every run is repeatable.

The values are microseconds, roughly those of the compiled build. A run multiplies them all by its *slowdown*, so that a
few hundred requests a second overload a cluster.
"""

from collections.abc import Callable
from typing import Final, NamedTuple

from quorate.base.ports import Space
from quorate_testing.sim.machine.cores import VirtualCores
from quorate_testing.sim.network.network import Network
from quorate_testing.sim.observers.observer import Observer


class Cost(NamedTuple):
    fixed_us: float
    per_byte_us: float = 0.0


CALLBACK: Final = Cost(2)
FRAME: Final = Cost(8, 0.06)
"""This and `MESSAGE` are paid by both the sender and the receiver."""
MESSAGE: Final = Cost(6)
ROW_WRITE: Final = Cost(8, 0.01)
ACCEPT: Final = Cost(60)
CLOSE: Final = Cost(25)
DROP: Final = Cost(15)
"""Accepting and closing a connection whose client has left."""
REDIS_READ: Final = Cost(8, 0.02)
REDIS_WRITE: Final = Cost(10, 0.1)
HTTP_READ: Final = Cost(25, 0.02)
HTTP_WRITE: Final = Cost(25, 0.1)


class Meter:
    """Charges work to the node whose callback is running."""

    def __init__(self, cores: VirtualCores) -> None:
        self.cores = cores
        self._slowdown = 1.0

    def slow_down(self, slowdown: float) -> None:
        self._slowdown = slowdown
        self.cores.callback_us = slowdown * CALLBACK.fixed_us

    def spend(self, cost: Cost, size_bytes: int = 0) -> None:
        self.cores.spend(self._slowdown * (cost.fixed_us + cost.per_byte_us * size_bytes))

    def duration_ms(self, cost: Cost) -> float:
        return self._slowdown * cost.fixed_us / 1000

    def watch(self, network: Network) -> None:
        network.on_frame = lambda size_bytes: self.spend(FRAME, size_bytes)
        network.on_sent = lambda source, message: self.spend(MESSAGE)
        network.on_deliver = lambda source, target, message: self.spend(MESSAGE)


class MeteredObserver(Observer):
    """Charges each row that a node writes, and checks nothing."""

    def __init__(self, meter: Meter) -> None:
        super().__init__(judges=False)
        self._meter = meter

    def of_member(self, member: int) -> Callable[[Space, bytes, bytes | None, bytes | None], None]:
        observe = super().of_member(member)

        def charge(space: Space, key: bytes, old: bytes | None, new: bytes | None) -> None:
            self._meter.spend(ROW_WRITE, len(new or b""))
            observe(space, key, old, new)

        return charge
