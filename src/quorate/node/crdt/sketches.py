"""An actor's sketch of a HyperLogLog in an always-writable bucket.

A sketch cannot separate its elements. If its actor adds one while another node deletes the key, the whole sketch would
survive. So a sketch is a *run*, like a partial sum, and a reset leaves a mark with the time of the last addition that
it has seen (`node.crdt.sums`). The sketch has a *log* of its recent additions, from which readers build the rest.

The log reaches back as far as a reset can be under way. A replica that is cut off may reset much later, but only what
it had received. So the actor then leaves the sketch as it is, with its log, and begins another.

An addition is dropped from the log if a later one has raised the same register as high. No reset sees only the later
one, so this is exact. It leaves only a few additions for each register.

The bytes are the registers, `_HEAD`, and for each event `_EVENT` and its additions.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from operator import attrgetter
from struct import Struct
from typing import Final, NamedTuple

from quorate.dynamo.versions.hybrid_logical_clock import LOGICAL_BITS
from quorate.dynamo.versions.record_types import Element
from quorate.node.crdt.elements import HYPERLOGLOG, greatest_bytes, value_of
from quorate.node.crdt.hyperloglog import REGISTERS

SKETCHES_MAX: Final = 4
"""Of one actor. If it needs more, the last one keeps its whole log instead."""
SHORT_LOG_BYTES: Final = 4_096
"""A log of this size is not worth shortening."""

_counter: Final = attrgetter("counter")
_HEAD: Final = Struct(">QQQQI")
_EVENT: Final = Struct(">QH")
"""Its HLC time, and the number of its additions."""
_ADDITION: Final = Struct(">HB")
"""A register and its value."""
_LOG_AT: Final = REGISTERS + _HEAD.size
_NOT_EMPTY: Final = re.compile(rb"[^\0]")


class Sketch(NamedTuple):
    registers: bytes
    run: int
    """The counter of the event that began it."""
    lost_ms: int
    """The loss of contact after which it began, or 0. Only compared for equality, because clocks can step back."""
    logged_after: int
    """The log has all additions after this HLC time."""
    absorbed: int = 0
    """The counter of the first event of the older sketches that it includes; 0: it includes none."""
    thinned_bytes: int = 0
    """The size of the log when it was last thinned."""
    log: bytes = b""

    def encoded(self) -> bytes:
        head = _HEAD.pack(self.run, self.lost_ms, self.logged_after, self.absorbed, self.thinned_bytes)
        return b"".join([self.registers, head, self.log])

    def raised(self, registers: bytes, time: int) -> Sketch:
        """After the event at `time` has added a sketch."""
        log, thinned_bytes = self.log, self.thinned_bytes
        if time > self.logged_after:
            places = [found.start() for found in _NOT_EMPTY.finditer(registers)]
            log += _event(time, [(place, registers[place]) for place in places])
        if 2 * len(log) > 3 * max(thinned_bytes, REGISTERS):
            log = _thinned(log)
            thinned_bytes = len(log)
        registers = greatest_bytes([self.registers, registers])
        return self._replace(registers=registers, thinned_bytes=thinned_bytes, log=log)

    def absorbing(self, older: Sequence[Element]) -> Sketch:
        """With the elements of its actor's older sketches."""
        begins = [
            sketch_in(element).absorbed or sketch_in(element).run if has_log(element) else element.counter
            for element in older
        ]
        return self._replace(registers=union(older, self.registers), absorbed=min([self.absorbed or self.run, *begins]))

    def is_overdue(self, now_ms: int, kept_ms: int) -> bool:
        """Should the log be shortened? It may get twice as old as it has to, so that few writes do that."""
        return len(self.log) > SHORT_LOG_BYTES and next(_events(self.log))[0] >> LOGICAL_BITS < now_ms - 2 * kept_ms

    def shortened(self, time: int) -> Sketch:
        """Without the log up to an HLC time."""
        at, logged_after = 0, self.logged_after
        for event_time, _, end in _events(self.log):
            if event_time > time:
                break
            at, logged_after = end, event_time
        log = self.log[at:]
        return self._replace(logged_after=logged_after, thinned_bytes=min(self.thinned_bytes, len(log)), log=log)

    def after_reset(self, time: int) -> Sketch:
        """Only the additions after an HLC time. It stays whole if the log does not reach back so far."""
        if time < self.logged_after:
            return self
        rest, registers = self.shortened(time), bytearray(REGISTERS)
        for _, begin, end in _events(rest.log):
            for place, value in _ADDITION.iter_unpack(rest.log[begin:end]):
                registers[place] = max(registers[place], value)
        return rest._replace(registers=bytes(registers), logged_after=time + 1)  # So the reset applies only once.


class Writer:
    """Adds the registers in `added`, an element of the event, to the sketches of its actor."""

    def __init__(self, added: Element, now_ms: int, kept_ms: int, lost_ms: int) -> None:
        """`kept_ms`: how long a reset can be under way. `lost_ms`: when (Unix milliseconds) a replica last became
        unreachable, if one may still hold a reset; 0: none may."""
        self._added = added
        self._now_ms = now_ms
        self._kept_ms = kept_ms
        self._lost_ms = lost_ms

    def add(self, own: list[Element], raises: bool) -> list[Element] | None:
        """Those of the actor's elements `own` that stay, and then the new one. None: nothing has to be stored.

        `raises`: the key's estimate may change. Otherwise the elements matter only if a reset is on its way.
        """
        added, now_ms, lost_ms = self._added, self._now_ms, self._lost_ms
        registers, logged = added.value, list(filter(has_log, own))
        assert isinstance(registers, bytes)
        last = max(logged, key=_counter, default=None)
        sketch = None if last is None else sketch_in(last)
        others = [element for element in own if element is not last]
        counter = added.counter + any(
            element.dot == added.dot for element in others
        )  # The event may have assigned one.
        is_shared = sketch is not None and 0 < lost_ms != sketch.lost_ms
        if last is None or sketch is None or (is_shared and len(own) < SKETCHES_MAX and last.time < added.time):
            if not raises and not lost_ms:
                return None
            others, sketch = own, Sketch(registers, added.counter, lost_ms, added.time)
        elif is_shared:
            sketch = sketch.raised(registers, added.time)
        elif sketch.is_overdue(now_ms, self._kept_ms):
            sketch = sketch.shortened((now_ms - self._kept_ms) << LOGICAL_BITS).raised(registers, added.time)
        elif raises or (lost_ms and not includes([last], registers)):
            sketch = sketch.raised(registers, added.time)
        else:
            return None
        if others and not lost_ms and sketch.logged_after >> LOGICAL_BITS < now_ms - self._kept_ms:
            # Each reset that is still to arrive has seen the older sketches whole.
            others, sketch = [], sketch.absorbing(others)
        return [*others, Element(added.name, added.actor, counter, added.time, sketch.encoded())]


def union(elements: Sequence[Element], registers: bytes) -> bytes:
    return greatest_bytes(
        [registers, *[element.value[:REGISTERS] for element in elements if isinstance(element.value, bytes)]]
    )


def includes(elements: Sequence[Element], registers: bytes) -> bool:
    """True if `registers` would raise none of these sketches' registers."""
    before = value_of(elements)
    assert isinstance(before, bytes)
    return greatest_bytes([before, registers]) == before


def has_log(element: Element) -> bool:
    """False for other types, and for sketches that were assigned, as by COPY, or stored by an old release."""
    value = element.value
    return element.name == HYPERLOGLOG and isinstance(value, bytes) and len(value) >= _LOG_AT


def sketch_in(element: Element) -> Sketch:
    """`element` has a log."""
    value = element.value
    assert isinstance(value, bytes)
    run, lost_ms, logged_after, absorbed, thinned_bytes = _HEAD.unpack_from(value, REGISTERS)
    return Sketch(value[:REGISTERS], run, lost_ms, logged_after, absorbed, thinned_bytes, value[_LOG_AT:])


def _event(time: int, additions: list[tuple[int, int]]) -> bytes:
    return _EVENT.pack(time, len(additions)) + b"".join([_ADDITION.pack(place, value) for place, value in additions])


def _events(log: bytes) -> Iterator[tuple[int, int, int]]:
    """The time of each, and where its additions begin and end."""
    at = 0
    while at < len(log):
        time, count = _EVENT.unpack_from(log, at)
        begin = at + _EVENT.size
        at = begin + count * _ADDITION.size
        yield time, begin, at


def _thinned(log: bytes) -> bytes:
    highest = bytearray(REGISTERS)
    events = []
    for time, begin, end in reversed(list(_events(log))):
        kept = []
        for at in range(begin, end, 3):
            place = log[at] << 8 | log[at + 1]
            if log[at + 2] > highest[place]:
                highest[place] = log[at + 2]
                kept.append(log[at : at + 3])
        if kept:
            events.append(_EVENT.pack(time, len(kept)) + b"".join(kept))
    return b"".join(reversed(events))
