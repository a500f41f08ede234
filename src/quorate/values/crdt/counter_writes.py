"""Writes that add to a number, a score or a HyperLogLog. An actor changes only its *shard* (`values.crdt.sums`)."""

from decimal import Decimal
from math import isinf, isnan
from typing import Final

from quorate.base.errors import CallerError
from quorate.base.hyperloglog import REGISTER_COUNT, is_sparse
from quorate.base.numbers import number_of, refuse_overflow, text_of, total
from quorate.base.ranges import COUNT_MAX
from quorate.dynamo.requests import Outcome
from quorate.storage.element_types import Element, ElementValue, Sum, SumWithReset
from quorate.values.crdt import sketches
from quorate.values.crdt.edit_buffer import EditBuffer
from quorate.values.crdt.sums import shard_of
from quorate.values.elements import elements as read
from quorate.values.elements import rescoring
from quorate.values.elements.changes import (
    CHANGED,
    UNCHANGED,
)

_FLOAT_INTEGERS_END: Final = 1 << 53
"""A float represents every integer below this exactly."""
_NOT_INTEGER_ERROR_BY_KIND: Final = {
    read.COUNTER: "value is not an integer or out of range",
    read.HASH: "hash value is not an integer",
}
_NOT_FLOAT_ERROR_BY_KIND: Final = {read.COUNTER: "value is not a valid float", read.HASH: "hash value is not a float"}


def add_scores(score: float, amount: float) -> float:
    """Add `amount` to a score. Raises `CallerError` if they are infinities that cancel each other."""
    new = score + amount
    if isnan(new):
        raise CallerError("resulting score is not a number (NaN)")
    return new


def stored_sum(sum_: int | Decimal, amount: int | float) -> int | float:
    """Convert a shard's total, after adding `amount`, to the type that is stored. Raises `CallerError` on overflow."""
    refuse_overflow(sum_)
    if isinstance(sum_, int):
        return sum_
    # A float this large would lose whole increments to rounding, so store an integer if possible.
    if abs(sum_) >= _FLOAT_INTEGERS_END:
        if sum_ == int(sum_) and abs(sum_) <= COUNT_MAX:
            return int(sum_)
        if isinstance(amount, int):
            raise CallerError("increment or decrement would overflow")
    return float(sum_)


def add_to_counter(buffer: EditBuffer, name: bytes, elements: list[Element], amount: ElementValue) -> Outcome:
    """Add `amount` to this actor's counter shard of the element."""
    if name[:1] == read.SORTED_SET:
        return _add_to_score(buffer, name, elements, read.decode_score(amount))
    assert isinstance(amount, (int, float))
    own = _own_sum(buffer, elements)
    number = _compute_sum(buffer, name, elements, amount)
    if name == read.COUNTER and not buffer.event.merges and buffer.written_string() is not None:
        buffer.write_string(text_of(number))
    elif not buffer.event.merges and own is None and _is_assigned_by_event(buffer, elements):
        buffer.written[name] = [buffer.event.element(name, text_of(number))]
    else:
        sum_ = total([0 if own is None else read.amount_in(own.value) or 0, amount])
        _write_sum(buffer, name, elements, own, stored_sum(sum_, amount))
    buffer.changed = True
    return number if isinstance(number, int) and isinstance(amount, int) else text_of(number)


def _add_to_score(buffer: EditBuffer, name: bytes, elements: list[Element], amount: float) -> bytes:
    """Add `amount` to a member's score. An infinite result is stored as an assignment rather than in a shard, since
    no increment can change it."""
    before = buffer.visible_value(elements) or 0.0
    assert isinstance(before, float)
    score = add_scores(before, amount)
    own = _own_sum(buffer, elements)
    added = amount if own is None else amount + float(read.amount_in(own.value) or 0)
    if (
        isinf(score)
        or isinf(added)
        or (not buffer.event.merges and own is None and _is_assigned_by_event(buffer, elements))
    ):
        buffer.replace_versions(name, [buffer.event.element(name, read.encode_score(score))])
    else:
        _write_sum(buffer, name, elements, own, added)
        # The sum of the shards rounds differently from Redis's single addition, so assign the exact score.
        if buffer.is_conflicts_none and buffer.visible_value(buffer.written[name]) != score:
            buffer.replace_versions(name, [buffer.event.element(name, read.encode_score(score))])
            # Add a shard of 0, to record that this score was incremented and not only assigned.
            _write_sum(buffer, name, buffer.written[name], None, 0)
    buffer.changed = True
    # Return what readers will see, which may differ from `score` in the last digit.
    after = buffer.visible_value(buffer.written[name])
    assert isinstance(after, float)
    return read.encode_score(after)


def _write_sum(
    buffer: EditBuffer, name: bytes, elements: list[Element], own: Element | None, amount: int | float
) -> None:
    """Store the new total `amount` in the shard `own`, or begin a shard if that is None."""
    event = buffer.event
    others = [element for element in elements if element is not own]
    counter = buffer.counter
    if any(element.actor == buffer.actor and element.counter == counter for element in others):
        # This event has already used its dot to assign the element, so give the shard the next dot.
        counter = buffer.last_counter = counter + 1
    value = Sum(buffer.counter if own is None else shard_of(own)[2], amount) if event.merges else amount
    buffer.written[name] = [*others, Element(name, buffer.actor, counter, event.time, value)]


def _own_sum(buffer: EditBuffer, elements: list[Element]) -> Element | None:
    """Return this actor's counter shard among `elements`, or None if the actor must begin a new shard. The actor
    also begins a new shard if its old one was partly reset, or dates from when the bucket had `conflicts=none`."""
    resets = buffer.event.resets
    merges = buffer.event.merges
    for element in elements:
        value = element.value
        if element.actor != buffer.actor or read.amount_in(value) is None:
            continue
        if merges and not (isinstance(value, Sum) and value.run):
            continue
        if not (resets and shard_of(element) in resets) and not (type(value) is SumWithReset and value.reset):
            return element
    return None


def _is_assigned_by_event(buffer: EditBuffer, elements: list[Element]) -> bool:
    """True if this event has replaced all versions of the element."""
    return len(elements) == 1 and elements[0].dot == buffer.dot


def _compute_sum(buffer: EditBuffer, name: bytes, elements: list[Element], amount: int | float) -> int | Decimal:
    """Return the number in a string or hash field plus `amount`. Raises `CallerError` if the value is not a
    number."""
    kind = name[:1]
    value: ElementValue
    if kind == read.COUNTER:
        if len(buffer.siblings) > 1:
            buffer.only_string()  # Refuses siblings that need a merge.
        text = buffer.siblings[-1].value if buffer.siblings else None
        value = (
            read.number_text_plus_sums(text, read.amounts_in(buffer.without_reset_sums(elements))) if elements else text
        )
    else:
        value = buffer.visible_value(elements)
    return number_plus(kind, value, amount)


def number_plus(kind: bytes, value: ElementValue, amount: int | float) -> int | Decimal:
    """Add to the text of a string or field, which is None if that is absent. Raises `CallerError`."""
    assert value is None or isinstance(value, bytes)
    before = 0 if value is None else number_of(value)
    if isinstance(amount, int) and not isinstance(before, int):
        raise CallerError(_NOT_INTEGER_ERROR_BY_KIND[kind])
    if before is None:
        raise CallerError(_NOT_FLOAT_ERROR_BY_KIND[kind])
    result = total([before, amount])
    refuse_overflow(result)
    return result


def recompute_score(buffer: EditBuffer, name: bytes, elements: list[Element], how: ElementValue) -> int:
    before = buffer.visible_value(elements)
    assert isinstance(how, bytes) and (before is None or isinstance(before, float))
    score = rescoring.apply_rescore(how, before)
    if score is None or (before is not None and read.encode_score(score) == read.encode_score(before)):
        return UNCHANGED  # Do not assign the same score again, because that would undo a concurrent removal.
    buffer.replace_versions(name, [buffer.event.element(name, read.encode_score(score))])
    return CHANGED


def raise_registers(buffer: EditBuffer, name: bytes, elements: list[Element], registers: ElementValue) -> int:
    """Merge `registers` into the key's HyperLogLog. Returns 1 if any register rose, else 0."""
    assert isinstance(registers, bytes)
    event = buffer.event
    counted = buffer.without_reset_sums(elements)
    raises = not counted or not sketches.includes_registers(counted, registers)
    own = [element for element in counted if element.actor == buffer.actor]
    if event.merges and (len(registers) == REGISTER_COUNT or is_sparse(registers)):
        after = sketches.add(own, event.element(name, registers), raises, event.now_ms, event.rules)
    else:
        after = [event.element(name, sketches.union_of_registers(own, registers))] if raises else None
    if after is None:
        # No HyperLogLog register changes, but the record must still be stored if the write restarts the bucket's
        # `ttl`.
        buffer.changed |= event.expiry_after_write() != event.expiry_ms
        return 0
    buffer.last_counter = max(buffer.last_counter, after[-1].counter)
    # Keep the older sketches as they are stored. Do not store their copies in `after`, from which the reset items
    # have been removed.
    staying = [element.dot for element in after[:-1]]
    buffer.written[name] = [
        *[one for one in elements if one.actor != buffer.actor or one.dot in staying],
        after[-1],
    ]
    buffer.changed = True
    return int(raises)
