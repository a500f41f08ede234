"""Histories of a register that are known to be linearizable, or not to be."""

from quorate_testing.sim.base.history import FAILED, UNKNOWN
from quorate_testing.sim.registers.history import (
    READ,
    WRITE,
    Operation,
)


def write(value: object, start: int, end: int) -> Operation:
    return Operation(WRITE, value, start, end)


def read(value: object, start: int, end: int) -> Operation:
    return Operation(READ, value, start, end)


def unknown_write(value: object, start: int, end: int | None = None) -> Operation:
    """A write that may have happened at any time since it began, and by `end` at the latest."""
    return Operation(WRITE, value, start, end, UNKNOWN)


LINEARIZABLE_HISTORIES = {
    "nothing happened": [],
    "nothing was there": [read(None, 0, 5), read(None, 3, 8)],
    "one after the other": [write(1, 0, 1), read(1, 2, 3), write(2, 4, 5), read(2, 6, 7)],
    "a read that overlaps a write sees the new value": [write(1, 0, 10), read(1, 2, 3)],
    "or the old one": [write(1, 0, 1), write(2, 2, 10), read(1, 3, 4), read(2, 5, 6)],
    "two writes that overlap, seen in the other order": [write(1, 0, 10), write(2, 1, 9), read(2, 11, 12)],
    "a write that is seen before its acknowledgement": [write(1, 0, 100), read(1, 5, 6), read(1, 50, 51)],
    "an unknown write that appears late": [write(1, 0, 1), unknown_write(2, 2), read(1, 50, 60), read(2, 100, 110)],
    "an unknown write that never appears": [write(1, 0, 1), unknown_write(2, 2), read(1, 100, 110)],
    "what failed never appears": [write(1, 0, 1), Operation(WRITE, 2, 2, None, FAILED), read(1, 5, 6)],
    "all at one moment": [write(1, 5, 5), write(2, 5, 5), read(1, 5, 5), read(2, 5, 5), read(None, 5, 5)],
    "zones that touch": [write(1, 0, 5), read(1, 10, 15), write(2, 3, 10), read(2, 20, 21), write(3, 10, 10)],
    "a backward zone over a gap": [write(1, 0, 1), read(1, 4, 5), write(2, 0, 20), write(3, 7, 8), read(3, 9, 10)],
}


NONLINEARIZABLE_HISTORIES = {
    "a stale read": [write(1, 0, 1), write(2, 2, 3), read(1, 4, 5)],
    "nothing, after something was there": [write(1, 0, 1), read(None, 2, 3)],
    "new and then old": [write(1, 0, 1), write(2, 2, 100), read(2, 10, 11), read(1, 12, 13)],
    "new and then old, by two writes that overlap": [
        write(1, 0, 10),
        write(2, 0, 10),
        read(1, 11, 12),
        read(2, 13, 14),
        read(1, 15, 16),
    ],
    "a value from the future": [read(1, 0, 1), write(1, 2, 3)],
    "a value that nobody wrote": [write(1, 0, 1), read(7, 2, 3)],
    "a value that was not written": [Operation(WRITE, 2, 2, None, FAILED), read(2, 5, 6)],
    "a lost write": [write(1, 0, 1), write(2, 5, 6), read(1, 8, 9)],
    "a write that came and went while another stood": [write(1, 0, 1), write(2, 2, 8), read(1, 9, 10), read(1, 0, 1)],
    "an unknown write that appears and is gone again": [
        write(1, 0, 1),
        unknown_write(2, 2),
        read(2, 10, 11),
        read(1, 12, 13),
    ],
    "two that saw two unknown writes in different orders": [
        unknown_write(1, 0),
        unknown_write(2, 0),
        read(1, 1, 2),
        read(2, 3, 4),
        read(1, 5, 6),
    ],
    "an unknown write that had ended by then": [
        unknown_write(1, 0, 10),
        unknown_write(2, 0, 10),
        read(1, 20, 21),
        read(2, 20, 21),
    ],
}
