"""Refuses the requests that have waited for half of their deadline, but only within a part of the node's time.

A refusal costs about a third of a cheap request, and its client then sends the next one. At three times the capacity,
prompt refusals would leave no time for anything else. A late one slows its client down, and costs nothing if that
client gives up first.
"""

from collections import OrderedDict
from typing import Final

from quorate.base.admission.seats import Resume, Seat

REFUSALS_PER_TICK: Final = 256
"""About 8% of a core. It counts connections, because the commands of one are refused together, which is cheap."""


class Refusals:
    """The connections that have left the queue, and wait for their refusal. The oldest goes first."""

    def __init__(self) -> None:
        self.per_tick = REFUSALS_PER_TICK
        self.due: Final[OrderedDict[Seat, Resume]] = OrderedDict()
        self._sent = 0

    def add(self, seat: Seat) -> None:
        """Take the waiting `seat` out of its share's line."""
        self.due[seat] = seat.share.waiting.pop(seat)
        self._send()

    def tick(self) -> None:
        self._sent = 0
        self._send()

    def _send(self) -> None:
        while self.due and self._sent < self.per_tick:
            self._sent += 1
            seat, resume = self.due.popitem(last=False)
            seat.deadline = None
            resume(False)
