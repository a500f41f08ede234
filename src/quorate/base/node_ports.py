"""Who this node is, and what it reaches the world through.

Everything that a part does outside of itself goes through here, so the simulator runs the parts as they are.
"""

from __future__ import annotations

from typing import Final

from quorate.base.options import NodeOptions
from quorate.base.ports import Clock, Engine, Rng, Scheduler, Transport


class Ports:
    """Made once, when the node is assembled; only `options` may change."""

    __slots__ = ("clock", "counters", "engine", "number", "options", "rng", "scheduler", "transport")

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
        """This member's own."""
        self.engine: Final = engine
        self.transport: Final = transport
        self.clock: Final = clock
        self.scheduler: Final = scheduler
        self.rng: Final = rng
        self.options = options
        """Replaced as a whole when an operator changes a limit."""
        self.counters: Final[dict[str, int]] = {}
        """Event → how often it has happened: for operators, and never for a decision."""

    def count(self, event: str, times: int = 1) -> None:
        self.counters[event] = self.counters.get(event, 0) + times
