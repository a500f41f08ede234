"""The replies of two coordinators that make the same change at once, and each hear of the other."""

from __future__ import annotations

import pytest

from quorate.core.causality.cell_events import Rules
from quorate.core.causality.cell_writes import CellWrite
from quorate.core.causality.dotted_version_vectors import sync
from quorate.core.causality.hybrid_logical_clock import LOGICAL_BITS
from quorate.core.causality.missed_writes import FirstEvent, replies_of
from quorate.core.cells import HYPERLOGLOG, SET
from quorate.core.changes import ASSIGN, RAISE, Change
from quorate.core.hyperloglog import registers_of
from quorate.core.record import Record


@pytest.mark.parametrize("change", [Change(ASSIGN, SET + b"a"), Change(RAISE, HYPERLOGLOG, registers_of([b"a"]))])
def test_only_the_earlier_one_reports_the_element_as_new(change: Change) -> None:
    requests, rules, events = [(change,)], Rules(), []
    for member, now_ms in ((1, 1_000), (2, 1_001)):
        write = CellWrite(None, member << 48, now_ms << LOGICAL_BITS, now_ms, rules)
        replies = replies_of(write, requests)
        events.append(FirstEvent(write, Record({}, []), write.result(), replies))
    both = sync(events[0].sent, events[1].sent)
    replies = [
        own.complete(CellWrite(both, own.dot[0], 1_005 << LOGICAL_BITS, 1_005, rules), requests, [other.sent], rules)
        for own, other in (events, events[::-1])
    ]
    assert replies[0] == events[0].replies
    assert replies[1] != events[1].replies
