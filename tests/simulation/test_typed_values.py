"""Clients of counters, hashes and sets while nodes fail, and the check "cells" on correct and incorrect histories."""

import pytest

from quorate.base.keyspace import storage_key
from quorate.values.crdt.writes import ElementWrite
from quorate.values.elements.changes import ADD, ASSIGN, REMOVE, Change
from quorate.values.elements.elements import COUNTER, HASH, SET
from quorate_testing.sim.base.buckets import BUCKET_ELEMENTS
from quorate_testing.sim.base.history import History
from quorate_testing.sim.base.options import SimOptions
from quorate_testing.sim.run import run
from quorate_testing.sim.runner.replay import replay_command
from quorate_testing.sim.storage.element_client import (
    ElementHistory,
    ElementReadEntry,
    ElementWriteEntry,
    check_elements,
)
from tests.simulation.tiers import tiers

KEYS = {
    kind: storage_key(0, BUCKET_ELEMENTS, key) for kind, key in ((COUNTER, b"count"), (HASH, b"hash"), (SET, b"set"))
}


@pytest.mark.parametrize("seed", tiers(range(8), extended=1))
def test_no_increment_and_no_member_is_lost_or_doubled(seed: int) -> None:
    options = SimOptions(seconds=15, cell_clients=4)
    outcome = run(seed, options)
    assert outcome.violations == [], replay_command(seed, options)
    assert outcome.operations["cells changed"] > 20


@pytest.mark.slow
def test_without_faults_every_write_to_a_counter_or_collection_succeeds() -> None:
    outcome = run(1, SimOptions(seconds=8, cell_clients=6, faults=()))
    assert outcome.violations == []
    assert {name for name in outcome.operations if "cells" in name} == {"cells changed", "cells read"}


class KeyHistory:
    """The history of one key, and its final record."""

    def __init__(self, kind: bytes) -> None:
        self.key = KEYS[kind]
        self.elements = ElementHistory()
        self.write = ElementWrite(None, 1 << 48, 1, 1)

    def has(self, change: Change, began: int, ended: int | None, stored: bool = True) -> KeyHistory:
        """Add `change` with its start and end time. An end of None means that its outcome is unknown."""
        entry = ElementWriteEntry(self.key, 0, change, began)
        if ended is not None:
            entry.ended_us, entry.acknowledged = ended, True
        self.elements.by_key.setdefault(self.key, []).append(entry)
        if stored:
            self.write.apply((change,))
        return self

    def violations(self, strict: bool = True) -> list[str]:
        found = check_elements(self.elements, {self.key: self.write.result()}, strict, History())
        assert {violation.check for violation in found} <= {"cells"}
        return [violation.message.removeprefix(f"{self.key!r} ") for violation in found]


def test_the_checker_requires_acknowledged_increments_to_count_once_and_unknown_ones_at_most_once() -> None:
    one = Change(ADD, COUNTER, 1)
    assert KeyHistory(COUNTER).has(one, 1, 2).has(one, 3, None).violations() == []
    assert KeyHistory(COUNTER).has(one, 1, 2).has(one, 3, None, stored=False).violations() == []
    lost = KeyHistory(COUNTER).has(one, 1, 2).has(one, 3, 4, stored=False)
    assert lost.violations() == ["has 1 increments of client 0, and there were 2 to 2, in the end"]
    doubled = KeyHistory(COUNTER).has(one, 1, None)
    doubled.write.apply((one,))
    assert doubled.violations() == ["has 2 increments of client 0, and there were 0 to 1, in the end"]


def test_the_checker_requires_added_members_to_stay_and_removed_ones_not_to_return() -> None:
    add, remove = Change(ASSIGN, SET + b"m1"), Change(REMOVE, SET + b"m1")
    assert KeyHistory(SET).has(add, 1, 2, stored=False).violations() == ["lacks b'sm1', in the end"]
    assert KeyHistory(SET).has(add, 1, 2).has(remove, 3, 4, stored=False).violations() == ["has b'sm1', in the end"]
    assert KeyHistory(SET).has(add, 1, 2).has(remove, 3, 4, stored=False).violations(strict=False) == []
    concurrent = KeyHistory(SET).has(add, 1, 3).has(remove, 2, 4)
    assert concurrent.violations() == [], "either is right"
    assert concurrent.has(add, 5, 6, stored=False).violations() == ["lacks b'sm1', in the end"]


def test_the_checker_requires_a_hash_field_to_have_the_value_that_was_written_last() -> None:
    first, second = Change(ASSIGN, HASH + b"m1", b"1"), Change(ASSIGN, HASH + b"m1", b"2")
    assert KeyHistory(HASH).has(first, 1, 2).has(second, 3, 4).violations() == []
    late = KeyHistory(HASH).has(first, 1, 2).has(second, 3, 4, stored=False)
    assert late.violations() == ["has b'1' in b'hm1', which was overwritten, in the end"]
    late.elements.by_key[late.key].pop(0)
    assert late.violations() == ["has b'1' in b'hm1', which was never written, in the end"]


def test_the_checker_reports_a_stale_counter_read_unless_it_is_sloppy_or_follows_a_permitted_data_loss() -> None:
    past = KeyHistory(COUNTER).has(Change(ADD, COUNTER, 1), 1, 2)
    past.elements.reads.append(ElementReadEntry(past.key, 3, 4, 0, {}, {}))
    assert past.violations() == ["has 0 increments of client 0, and there were 1 to 1, read from 3 to 4 µs"]
    assert past.violations(strict=False) == []
    finals = {past.key: past.write.result()}
    assert check_elements(past.elements, finals, True, History(losses_us=[4])) == []
