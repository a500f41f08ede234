"""A *sketch* is one actor's part of a HyperLogLog in an always-writable bucket. An *event* is one write.

Items cannot be subtracted from a sketch. If an actor adds one while another node deletes the key, the whole sketch
would survive. So a *reset*, such as that delete, records the time of the last addition that it saw
(`values.crdt.sums`). The sketch keeps a *log* of its recent additions, from which readers rebuild what the reset
missed.

The log covers the time for which a reset can be in flight. An unreachable replica may reset the key much later, but
that reset covers only the additions that the replica had received. So when the actor loses contact with a replica, it
stops changing the sketch and its log, and begins a new sketch.

An addition is dropped from the log if a later one has raised the same register at least as high. The result stays
exact, because a reset that saw the later addition also saw the earlier one. Only a few additions remain for each
register.

The encoding is the registers, `_HEADER_STRUCT`, and for each event an `_EVENT_STRUCT` followed by its additions.
"""

import re
from collections.abc import Iterator, Sequence
from operator import attrgetter
from struct import Struct
from typing import Final, NamedTuple

from quorate.base.hyperloglog import ADDITION_STRUCT, REGISTER_COUNT, is_sparse
from quorate.dynamo.versions.hybrid_logical_clock import LOGICAL_BITS
from quorate.storage.element_types import Element
from quorate.values.elements.elements import HYPERLOGLOG, bytewise_maximum, value_of
from quorate.values.versions.write_rules import WriteRules

SKETCHES_MAX: Final = 4
"""The most sketches that one actor keeps in a key. At the limit, it keeps extending the last sketch and its log instead
of beginning another."""
SHORT_LOG_BYTES: Final = 4_096
"""Old entries are removed from a sketch's log only once it exceeds this size."""

_counter: Final = attrgetter("counter")
_HEADER_STRUCT: Final = Struct(">QQQQI")
_EVENT_STRUCT: Final = Struct(">QH")
"""The header of an event in the log: its HLC time, and the number of its additions."""
_LOG_OFFSET: Final = REGISTER_COUNT + _HEADER_STRUCT.size
_NONZERO_BYTE_PATTERN: Final = re.compile(rb"[^\0]")


class Sketch(NamedTuple):
    registers: bytes
    run: int
    """Identifies the sketch. It is the actor's vector-clock counter at the write that created the sketch."""
    lost_ms: int
    """If this sketch began because a replica became unreachable, the Unix time of that loss of contact. Otherwise 0.
    The time is only compared for equality, because clocks can step back."""
    logged_after: int
    """The log has all additions after this HLC time."""
    absorbed: int = 0
    """The `run` of the oldest sketch that was merged into this one, or 0 if none was."""
    thinned_bytes: int = 0
    """The size of the log just after its superseded additions were last removed."""
    log: bytes = b""

    def encoded(self) -> bytes:
        head = _HEADER_STRUCT.pack(self.run, self.lost_ms, self.logged_after, self.absorbed, self.thinned_bytes)
        return b"".join([self.registers, head, self.log])

    def with_registers(self, registers: bytes, time: int) -> Sketch:
        """Return this sketch after a write at the HLC `time` has added `registers` to it."""
        log, thinned_bytes = self.log, self.thinned_bytes
        if time > self.logged_after:
            additions = _as_sparse(registers)
            log += _EVENT_STRUCT.pack(time, len(additions) // ADDITION_STRUCT.size) + additions
        if 2 * len(log) > 3 * max(thinned_bytes, REGISTER_COUNT):
            log = _drop_superseded_additions(log)
            thinned_bytes = len(log)
        registers = _raised(self.registers, registers)
        return self._replace(registers=registers, thinned_bytes=thinned_bytes, log=log)

    def merged_with(self, older: Sequence[Element]) -> Sketch:
        """This sketch merged with the `older` sketches of its actor."""
        begins = [
            sketch_in(element).absorbed or sketch_in(element).run if has_log(element) else element.counter
            for element in older
        ]
        return self._replace(
            registers=union_of_registers(older, self.registers), absorbed=min([self.absorbed or self.run, *begins])
        )

    def is_overdue(self, now_ms: int, kept_ms: int) -> bool:
        """True if the log should be shortened. Entries are needed for `kept_ms` but may stay twice as long, so that few
        writes have to shorten it."""
        return (
            len(self.log) > SHORT_LOG_BYTES
            and next(_scan_log_events(self.log))[0] >> LOGICAL_BITS < now_ms - 2 * kept_ms
        )

    def without_log_until(self, time: int) -> Sketch:
        """This sketch without the log entries up to the HLC `time`."""
        at, logged_after = 0, self.logged_after
        for event_time, _, end in _scan_log_events(self.log):
            if event_time > time:
                break
            at, logged_after = end, event_time
        log = self.log[at:]
        return self._replace(logged_after=logged_after, thinned_bytes=min(self.thinned_bytes, len(log)), log=log)

    def after_reset(self, time: int) -> Sketch:
        """Rebuild the sketch from only the additions after the HLC `time`. If the log does not reach back that far,
        return the whole sketch."""
        if time < self.logged_after:
            return self
        rest, registers = self.without_log_until(time), bytearray(REGISTER_COUNT)
        for _, begin, end in _scan_log_events(rest.log):
            for place, value in ADDITION_STRUCT.iter_unpack(rest.log[begin:end]):
                registers[place] = max(registers[place], value)
        # Start the log after `time`, so that applying the same reset again changes nothing.
        return rest._replace(registers=bytes(registers), logged_after=time + 1)


def add(own: list[Element], added: Element, raises: bool, now_ms: int, rules: WriteRules) -> list[Element] | None:
    """Add the registers of `added` to `own`, which are the current sketches of the same actor. Returns the sketches to
    store, with the changed one last, or None if nothing has to be stored.

    `raises` is True if the addition changes the key's merged HyperLogLog. Otherwise the addition matters only if
    another node resets the key concurrently.
    """
    kept_ms, lost_ms = rules.in_flight_max_ms, rules.replica_lost_ms
    registers, logged = added.value, list(filter(has_log, own))
    assert isinstance(registers, bytes)
    last = max(logged, key=_counter, default=None)
    sketch = None if last is None else sketch_in(last)
    others = [element for element in own if element is not last]
    # Use the next counter if another sketch already has this dot.
    counter = added.counter + any(element.dot == added.dot for element in others)
    is_shared = sketch is not None and 0 < lost_ms != sketch.lost_ms
    if last is None or sketch is None or (is_shared and len(own) < SKETCHES_MAX and last.time < added.time):
        if not raises and not lost_ms:
            return None
        others, sketch = own, Sketch(union_of_registers([], registers), added.counter, lost_ms, added.time)
    elif is_shared:
        sketch = sketch.with_registers(registers, added.time)
    elif sketch.is_overdue(now_ms, kept_ms):
        sketch = sketch.without_log_until((now_ms - kept_ms) << LOGICAL_BITS).with_registers(registers, added.time)
    elif raises or (lost_ms and not includes_registers([last], registers)):
        sketch = sketch.with_registers(registers, added.time)
    else:
        return None
    if others and not lost_ms and sketch.logged_after >> LOGICAL_BITS < now_ms - kept_ms:
        # Every reset that can still arrive has seen all of the older sketches, so they can merge into this one.
        others, sketch = [], sketch.merged_with(others)
    return [*others, Element(added.name, added.actor, counter, added.time, sketch.encoded())]


def union_of_registers(elements: Sequence[Element], registers: bytes) -> bytes:
    """The union of these sketches and `registers`, which may be sparse."""
    stored = [element.value[:REGISTER_COUNT] for element in elements if isinstance(element.value, bytes)]
    return _raised(bytewise_maximum(stored or [bytes(REGISTER_COUNT)]), registers)


def _raised(registers: bytes, added: bytes) -> bytes:
    """The union of `registers` and `added`, which may be sparse."""
    if not is_sparse(added):
        return bytewise_maximum([registers, added])
    raised = bytearray(registers.ljust(REGISTER_COUNT, b"\0"))
    for place, value in ADDITION_STRUCT.iter_unpack(added):
        raised[place] = max(raised[place], value)
    return bytes(raised)


def includes_registers(elements: Sequence[Element], registers: bytes) -> bool:
    """True if `registers` would raise no register of the union of these sketches."""
    before = value_of(elements)
    assert isinstance(before, bytes)
    return _raised(before, registers) == before


def has_log(element: Element) -> bool:
    """True for a sketch with a log. A sketch has none if it was set as a whole, as by COPY, or by an old release."""
    value = element.value
    return element.name == HYPERLOGLOG and isinstance(value, bytes) and len(value) >= _LOG_OFFSET


def sketch_in(element: Element) -> Sketch:
    """Decode the sketch in `element`, which must have a log."""
    value = element.value
    assert isinstance(value, bytes)
    run, lost_ms, logged_after, absorbed, thinned_bytes = _HEADER_STRUCT.unpack_from(value, REGISTER_COUNT)
    return Sketch(value[:REGISTER_COUNT], run, lost_ms, logged_after, absorbed, thinned_bytes, value[_LOG_OFFSET:])


def _as_sparse(registers: bytes) -> bytes:
    if is_sparse(registers):
        return registers
    places = [found.start() for found in _NONZERO_BYTE_PATTERN.finditer(registers)]
    return b"".join([ADDITION_STRUCT.pack(place, registers[place]) for place in places])


def _scan_log_events(log: bytes) -> Iterator[tuple[int, int, int]]:
    """Yield each event's HLC time, and the offsets at which its additions begin and end."""
    at = 0
    while at < len(log):
        time, count = _EVENT_STRUCT.unpack_from(log, at)
        begin = at + _EVENT_STRUCT.size
        at = begin + count * ADDITION_STRUCT.size
        yield time, begin, at


def _drop_superseded_additions(log: bytes) -> bytes:
    highest = bytearray(REGISTER_COUNT)
    events = []
    for time, begin, end in reversed(list(_scan_log_events(log))):
        kept = []
        for at in range(begin, end, 3):
            place = log[at] << 8 | log[at + 1]
            if log[at + 2] > highest[place]:
                highest[place] = log[at + 2]
                kept.append(log[at : at + 3])
        if kept:
            events.append(_EVENT_STRUCT.pack(time, len(kept)) + b"".join(kept))
    return b"".join(reversed(events))
