"""Bundles a node's number, its options, and its *ports*: the interfaces to clock, network and disk (`ports`)."""

from __future__ import annotations

from typing import Final

from quorate.base.options import NodeOptions
from quorate.base.ports import Clock, Engine, Rng, Scheduler, Transport
from quorate.base.steady_clock import SteadyClock
from quorate.base.tasks import Tasks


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
