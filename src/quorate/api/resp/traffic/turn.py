"""A Redis connection's place in the queue (`base.admission.fair_queue`): its weight, and how long it may wait."""

from quorate.api.client_presence import WAIT_MS
from quorate.api.resp.options import TimeoutPassed, parse_time_limit
from quorate.api.resp.parser import held_bytes_of
from quorate.api.resp.traffic.flow_control import FlowControl
from quorate.api.resp.traffic.pipeline import Pipeline
from quorate.base.admission.fair_queue import FairQueue, wait_ms_within, weight_of
from quorate.base.admission.seats import Seat
from quorate.base.errors import CallerError, Overloaded
from quorate.base.limits import PIPELINE_REQUEST_ARGUMENTS, REQUEST_TIMEOUT_DEFAULT_MS


def is_small(arguments: list[bytes]) -> bool:
    """True if a command may overtake. A larger one would take the room of all light clients."""
    return len(arguments) <= PIPELINE_REQUEST_ARGUMENTS and not weight_of(held_bytes_of(arguments))


class Turn:
    def __init__(self, queue: FairQueue, pipeline: Pipeline, flow: FlowControl) -> None:
        self._queue = queue
        self._pipeline = pipeline
        self._flow = flow
        self.seat = Seat(flow.presence)
        self.has_deadlines = False
        """True from the wait of a command with a deadline until the input behind it is used up, which is as late."""
        self._limit_ms = REQUEST_TIMEOUT_DEFAULT_MS
        """The time limit that a command has last stated."""

    def load(self) -> int:
        """The number of requests that the connection counts as."""
        pipeline = self._pipeline
        if pipeline.blocked or self._flow.transport is None:
            return 0
        return pipeline.load() + weight_of(pipeline.held_bytes)

    def recount(self) -> None:
        self._queue.count(self.seat, self.load())

    def leave(self) -> None:
        """The connection is gone. Call this again whenever one of its commands has ended."""
        self._queue.leave(self.seat, 0 if self._pipeline.blocked else self._pipeline.load())

    def count_started(self, earlier_load: int, commands: int, on_keys: int) -> None:
        """Count the `commands` that have just arrived. `on_keys` of them have started on keys, and count at least until
        their replies leave, even if they have already ended."""
        load = self.load() if self._pipeline.blocked else max(self.load(), on_keys)
        if load > earlier_load:
            self._queue.count_started(self.seat, max(load - earlier_load, commands), load)

    def note_departure(self) -> None:
        """Report a client that has given up, unless it has asked for its wait, with a blocking pop."""
        waited_ms = self._flow.presence.waited_ms
        if waited_ms >= WAIT_MS and not self._pipeline.blocked:
            self._queue.note_departure(self.seat, waited_ms)

    def note_missed_deadline(self) -> None:
        self._queue.note_missed_deadline(self._limit_ms)

    def stated_wait_ms(self, name: str, arguments: list[bytes]) -> float:
        """Return the time that a command may still wait: 0 if it has no deadline, and less if it must be refused.

        Each command of an unordered connection has a deadline, because it would hold up the others.
        """
        if name.startswith("kv."):
            for at in range(len(arguments) - 2, 1, -1):
                if len(arguments[at]) == len(b"TIMEOUT") and arguments[at].upper() == b"TIMEOUT":
                    return self._wait_ms_within(arguments[at + 1])
        if self._pipeline.unordered:
            return wait_ms_within(REQUEST_TIMEOUT_DEFAULT_MS, REQUEST_TIMEOUT_DEFAULT_MS)
        return 0.0

    def _wait_ms_within(self, text: bytes) -> float:
        try:
            limit = parse_time_limit(text)
            self._limit_ms = limit[0]
            return wait_ms_within(limit[0], self._flow.time_left(limit)) or -1.0
        except TimeoutPassed, Overloaded:
            return -1.0
        except CallerError:
            return 0.0  # The command reports this, or the word is one of its values.
