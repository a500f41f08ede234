"""A simulated connection between two processes. Each side opens and closes independently."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from quorate.net.age import FrameAge

if TYPE_CHECKING:
    from quorate_testing.sim.transport import SimTransport

OPENING: Final = 0
OPEN: Final = 1
CLOSED: Final = 2


class Connection:
    """The two sides of one connection. `state` and `transports` are indexed by member number."""

    __slots__ = ("_ages", "heard_ms", "state", "transports")

    def __init__(self, transports: dict[int, SimTransport]) -> None:
        assert len(transports) == 2
        self.transports = transports
        self.state = dict.fromkeys(transports, OPENING)
        self.heard_ms = {number: transport.clock.monotonic_ms() for number, transport in transports.items()}
        """When each side last received a frame, by its own monotonic clock."""
        self._ages = {number: FrameAge() for number in transports}

    def stands_between(self, first: SimTransport, second: SimTransport) -> bool:
        """True if the connection joins exactly these two processes, and neither side has closed it."""
        ends = list(self.transports.values())
        return first in ends and second in ends and CLOSED not in self.state.values()

    def arrived(self, receiver: int, sent_ms: float, received_ms: float) -> float:
        """Record the arrival of a frame, and return its age as production computes it. Each time is on its own side's
        clock."""
        self.heard_ms[receiver] = received_ms
        return self._ages[receiver].of(sent_ms, received_ms)
