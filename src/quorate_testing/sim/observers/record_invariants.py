"""Checks that a record is well-formed, for tests and the simulator."""

from quorate.dynamo.versions.aliases import alias_of
from quorate.dynamo.versions.record import Record, elements_in_order


def check(record: Record) -> None:
    """Assert the invariants of `quorate.dynamo.versions.record`."""
    dots = [sibling.dot for sibling in record.siblings]
    assert dots == sorted(set(dots)), "siblings are ordered by dot, each dot once"
    for actor, counter in dots:
        assert 1 <= counter <= record.clock.get(actor, 0), "the clock covers each sibling"
        is_last = counter == record.clock[actor] or alias_of(actor, counter) in record.clock
        assert record.elements or is_last, "a sibling is the last event of its actor"
    assert elements_in_order(record.elements, record.clock), (
        "elements are ordered by name and dot, and the clock covers them"
    )
    assert all(counter >= 1 for counter in record.clock.values())
