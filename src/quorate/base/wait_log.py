"""Remembers a node's latest waits for disk and peers, and explains from them why a command was slow.

Each operation adds one entry when its wait ends. Nothing links an entry to a command: one operation often serves many,
and a trace for every request would cost more than the slow log is worth. So a slow command's waits are recognised by
their times. Its longest one began after the command, and is among the last that have ended. The same goes for the
stretches before and after that wait. Time that no wait explains is the command's own work.

On a busy node, another command's wait can be taken for that work. So a command notes its long computations and its
pauses itself (`OwnSpans`), and those take precedence.
"""

from bisect import bisect_right
from collections import deque
from collections.abc import Callable
from operator import itemgetter
from typing import Final

from quorate.base.ports import Clock
from quorate.base.time_parts import Part, TimeParts

WAITS_MAX: Final = 4_096
OWN_SPANS_MAX: Final = 32
SHORTEST_MS: Final = 0.05
"""A shorter stretch of time is not worth explaining."""
_CANDIDATES_MAX: Final = 64
"""How many of the last waits in a stretch are compared. Others can end between a command's wait and its reply."""
_WAITS_PER_COMMAND_MAX: Final = 32
_HEAD_START_MAX: Final = 0.2
"""A command may join a peer batch that has just begun. If more of a wait precedes it, the wait is another command's."""
_STEP_GAP_MS: Final = 20.0
"""Spans of work with a shorter gap are merged, because the gap is the step between two pauses."""

_Wait = tuple[float, float, Part, int, bool]
"""Its beginning, its end, its part, the member if that is `HOSTS`, and whether a sync here is needed as well."""
_end_of: Final = itemgetter(1)


class OwnSpans:
    """The latest times at which one client's commands are known to have worked, or to have paused before a retry."""

    def __init__(self) -> None:
        self.spans: list[tuple[float, float, Part]] = []

    def note(self, part: Part, began_ms: float, ended_ms: float) -> None:
        spans = self.spans
        while part is Part.WORK and spans and spans[-1][2] is part and began_ms - spans[-1][1] < _STEP_GAP_MS:
            began_ms = min(began_ms, spans.pop()[0])
        spans.append((began_ms, ended_ms, part))
        if len(spans) > OWN_SPANS_MAX:
            del spans[0]


class WaitLog:
    """The waits that have ended last, oldest first. All times are monotonic."""

    def __init__(self, clock: Clock, own_number: int) -> None:
        self.clock: Final = clock
        self._own_number: Final = own_number
        self.waits: Final[deque[_Wait]] = deque(maxlen=WAITS_MAX)

    def note(self, part: Part, began_ms: float) -> None:
        """Note a wait within this node that ends now."""
        self.waits.append((began_ms, self.clock.monotonic_ms(), part, 0, False))

    def note_member(self, member: int, began_ms: float, needs_sync: bool = False) -> None:
        """Note a wait for `member` that ends now. This node stands for its disk, and 0 for no wait at all."""
        if member:
            part = Part.DISK if member == self._own_number else Part.HOSTS
            self.waits.append((began_ms, self.clock.monotonic_ms(), part, member, needs_sync))


class Division:
    """Divides the time of one command, which has begun to run at `began_ms`.

    `stalled_ms` returns for how long the event loop was held up between two times. No peer or disk has caused that.
    """

    def __init__(self, log: WaitLog, began_ms: float, stalled_ms: Callable[[float, float], float]) -> None:
        self._waits = log.waits
        self._began_ms = began_ms
        self._stalled_ms = stalled_ms
        self._waits_left = _WAITS_PER_COMMAND_MAX
        self._queue_ms = 0.0
        self._disk_ms = 0.0
        self._ms_by_member: dict[int, float] = {}

    def divide(self, arrived_ms: float, ended_ms: float, own: OwnSpans, name_of: Callable[[int], str]) -> TimeParts:
        """Return the parts, in whole microseconds. The command has waited for its turn since `arrived_ms`."""
        self._queue_ms = self._began_ms - arrived_ms
        until_ms = ended_ms
        for span_began_ms, span_ended_ms, part in reversed(own.spans):
            from_ms = max(span_began_ms, self._began_ms)
            to_ms = min(span_ended_ms, until_ms)
            if from_ms < to_ms:
                self._explain(to_ms, until_ms, Part.WORK)
                self._add_unexplained(to_ms - from_ms, part)
                until_ms = from_ms
        self._explain(self._began_ms, until_ms, Part.WORK)
        by_member = self._ms_by_member
        queue_us = int(1000 * self._queue_ms)
        disk_us = int(1000 * self._disk_ms)
        hosts_us = int(1000 * sum(by_member.values(), 0.0))
        work_us = max(0, round(1000 * (ended_ms - arrived_ms)) - queue_us - disk_us - hosts_us)
        waited_for = name_of(max(by_member, key=lambda member: by_member[member])) if hosts_us else None
        return TimeParts(queue_us / 1000, disk_us / 1000, hosts_us / 1000, work_us / 1000, waited_for)

    def _explain(self, from_ms: float, to_ms: float, otherwise: Part) -> None:
        """Explain a stretch by its longest wait, and then the rest of it."""
        wait = None
        if self._waits_left and to_ms - from_ms >= SHORTEST_MS:
            wait = self._longest_wait(from_ms, to_ms, otherwise is Part.WORK)
        if wait is None:
            self._add_unexplained(to_ms - from_ms, otherwise)
            return
        self._waits_left -= 1
        began_ms = max(wait[0], from_ms)
        ended_ms = wait[1]
        if not self._is_own(wait):
            self._queue_ms += ended_ms - began_ms
        elif wait[2] is Part.QUEUE:
            self._explain(began_ms, ended_ms, Part.QUEUE)
        else:
            self._add_wait(wait, began_ms)
        self._explain(ended_ms, to_ms, otherwise)
        self._explain(from_ms, began_ms, otherwise)

    def _add_unexplained(self, duration_ms: float, part: Part) -> None:
        if part is Part.QUEUE:
            self._queue_ms += duration_ms

    def _add_wait(self, wait: _Wait, began_ms: float) -> None:
        """Add a wait for the disk or a member. While a write has waited for both, the disk counts."""
        _, ended_ms, part, member, needs_sync = wait
        waited_ms = self._subtract_stalls(began_ms, ended_ms)
        self._queue_ms += ended_ms - began_ms - waited_ms
        disk_ms = waited_ms if part is Part.DISK else 0.0
        if part is Part.HOSTS:
            for other in self._ending_in(began_ms, ended_ms) if needs_sync else []:
                if other[2] is Part.DISK and other[0] >= began_ms and other[1] - other[0] > disk_ms:
                    disk_ms = max(disk_ms, self._subtract_stalls(other[0], other[1]))
            self._ms_by_member[member] = self._ms_by_member.get(member, 0.0) + waited_ms - disk_ms
        self._disk_ms += disk_ms

    def _subtract_stalls(self, from_ms: float, to_ms: float) -> float:
        return to_ms - from_ms - self._stalled_ms(from_ms, to_ms)

    def _longest_wait(self, from_ms: float, to_ms: float, may_be_queue: bool) -> _Wait | None:
        """Return the longest wait of the command in a stretch, or else an earlier command's, which it may follow."""
        longest: _Wait | None = None
        longest_ms = 0.0
        earlier: _Wait | None = None
        for wait in self._ending_in(from_ms, to_ms):
            duration_ms = wait[1] - max(wait[0], from_ms)
            if not self._is_own(wait):
                earlier = wait if earlier is None else earlier
            elif duration_ms > longest_ms and (may_be_queue or wait[2] is not Part.QUEUE):
                longest = wait
                longest_ms = duration_ms
        return earlier if longest is None else longest

    def _is_own(self, wait: _Wait) -> bool:
        return self._began_ms - wait[0] <= _HEAD_START_MAX * (wait[1] - wait[0])

    def _ending_in(self, from_ms: float, to_ms: float) -> list[_Wait]:
        """Return the last waits that end in a stretch, newest first."""
        waits = self._waits
        end = bisect_right(waits, to_ms, key=_end_of)
        start = bisect_right(waits, from_ms, max(0, end - _CANDIDATES_MAX), end, key=_end_of)
        return [waits[place] for place in range(end - 1, start - 1, -1)]
