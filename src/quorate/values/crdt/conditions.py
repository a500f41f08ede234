"""Tests the conditions of a change, and the guard of a request (`values.elements.changes`)."""

from quorate.base.errors import WrongType
from quorate.base.failure import Code, CodedError
from quorate.dynamo.requests import Outcome
from quorate.dynamo.versions.version_vectors import covers, descends
from quorate.storage.element_types import Element, ElementValue
from quorate.values.crdt import seen
from quorate.values.crdt.counter_writes import add_scores
from quorate.values.crdt.edit_buffer import EditBuffer
from quorate.values.elements import elements as read
from quorate.values.elements.changes import (
    ADD,
    CONTINUED,
    IF_ABSENT,
    IF_GREATER,
    IF_KEY_PRESENT,
    IF_LESS,
    IF_PRESENT,
    IF_SCORE_WITHIN,
    NOT_CONTINUED_ERROR,
    REQUIRE_ABSENT,
    REQUIRE_CONTINUED,
    REQUIRE_UNCHANGED,
    UNKNOWN_CREATION_TIME,
    Change,
    guards_whole_key,
)
from quorate.values.expiry.key_epochs import is_replaced_after


def meets_conditions(buffer: EditBuffer, change: Change, elements: list[Element]) -> bool:
    conditions = change.conditions
    if conditions & IF_KEY_PRESENT and not (buffer.siblings or read.has_data_elements(buffer.current_elements())):
        return False
    compares = conditions & (IF_SCORE_WITHIN | IF_GREATER | IF_LESS)
    return member_meets_conditions(change, len(elements) > 0, buffer.visible_value(elements) if compares else None)


def member_meets_conditions(change: Change, exists: bool, value: ElementValue) -> bool:
    """Test the conditions on one member, whose `value` matters only if it is a score."""
    conditions = change.conditions
    if conditions & (IF_ABSENT if exists else IF_PRESENT):
        return False
    if exists and conditions & IF_SCORE_WITHIN:
        score = value or 0.0
        bounds = change.value
        assert isinstance(score, float) and isinstance(bounds, bytes)
        return read.decode_score(bounds[:8]) <= score <= read.decode_score(bounds[8:])
    if not exists or not conditions & (IF_GREATER | IF_LESS):
        return True
    old = value or 0.0
    assert isinstance(old, float), "only scores are compared"
    given = read.decode_score(change.value)
    new = add_scores(old, given) if change.action == ADD else given
    return new > old if conditions & IF_GREATER else new < old


def check_guard(buffer: EditBuffer, guard: Change) -> Outcome:
    """Raise `CallerError` unless the guard holds. The caller has already checked the type in its name."""
    if guard.action == REQUIRE_CONTINUED:
        assert isinstance(guard.value, int)
        return _require_same_collection(buffer, guard.value)
    if guard.action == REQUIRE_UNCHANGED:
        _refuse_if_changed_since_read(buffer, guard, buffer.versions_of(guard.name))
        return None
    if guard.action == REQUIRE_ABSENT and buffer.open_type():
        raise WrongType("the key exists already")
    return 0


def _require_same_collection(buffer: EditBuffer, time: int) -> Outcome:
    """Check that the collection created at the HLC `time` still exists. Raises `CallerError` if it does not."""
    since = buffer.event.since
    if not buffer.visible_type or since > time or is_replaced_after(buffer.record, time):
        raise CodedError(NOT_CONTINUED_ERROR, Code.COLLECTION_REPLACED)
    # Old records, and copies made by a transaction, have no creation time. Return None to show that the check was
    # not possible.
    return CONTINUED if since > UNKNOWN_CREATION_TIME else None


def _refuse_if_changed_since_read(buffer: EditBuffer, change: Change, elements: list[Element]) -> None:
    read_clock = seen.decode(change.value if isinstance(change.value, bytes) else b"").clock
    if guards_whole_key(change):
        if buffer.changed or not descends(read_clock, buffer.record.clock):
            raise WrongType("the key has changed since it was read; read it again")
        return
    dots = [element.dot for element in buffer.without_reset_sums(elements)]
    if change.name == read.COUNTER:
        dots += [one.dot for one in buffer.siblings]
    if not dots or not all(covers(read_clock, *dot) for dot in dots):
        raise WrongType("the value has changed since it was read; read it again")
