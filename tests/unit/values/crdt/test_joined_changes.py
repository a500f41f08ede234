"""A put with the changes of several commands is corrected like separate puts, if it has missed a write."""

from quorate.base.hyperloglog import registers_of
from quorate.values.crdt.missed_writes import UncorrectedWrite, apply_requests
from quorate.values.crdt.writes import ElementWrite
from quorate.values.elements.changes import DELETE, RAISE, Change
from quorate.values.elements.elements import HYPERLOGLOG
from quorate.values.versions.algebra import sync
from quorate.values.versions.write_rules import WriteRules

OWN, OTHER = 1 << 32, 2 << 32


def adding(*items):
    return tuple(Change(RAISE, HYPERLOGLOG, registers_of([item])) for item in items)


def after(record, actor, time, changes):
    write = ElementWrite(record, actor, time, 0)
    return write, apply_requests(write, [changes]), write.result()


def test_an_item_that_seemed_present_is_added_again_after_a_missed_delete():
    base = after(None, OWN, 1, adding(b"a"))[2]
    missed = after(base, OTHER, 2, DELETE)[2]
    first, replies, sent = after(base, OWN, 3, adding(b"a", b"b"))
    assert replies == [(0, 1)]
    second = ElementWrite(sync(sent, missed), OWN, 4, 0)
    uncorrected = UncorrectedWrite(first, base, sent, replies)
    assert uncorrected.complete(second, [adding(b"a", b"b")], [missed], WriteRules()) == [(1, 1)]
    assert after(second.result(), OWN, 5, adding(b"a", b"b"))[1] == [(0, 0)]
