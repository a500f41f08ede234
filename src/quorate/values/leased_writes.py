"""Classifies the writes that cannot merge in an always-writable bucket, and so need a lease on their key."""

from quorate.values.elements.changes import (
    ADD,
    ASSIGN,
    EXCHANGE,
    GUARDS,
    LOCK_SOURCE,
    PATCH,
    POP,
    REMOVE,
    REMOVE_SEEN,
    Change,
    adopts_tree,
    keeps_expiry,
)
from quorate.values.elements.elements import EXPIRY, SORTED_SET
from quorate.values.plain.conditional_writes import is_conditional


def needs_lease(changes: tuple[Change, ...]) -> bool:
    """True if these changes edit the old value, remove all or part of it, have a condition, or set its TTL."""
    first = changes[0]
    if first.action in (PATCH, EXCHANGE, REMOVE, POP) or first.action in GUARDS or keeps_expiry(changes):
        return True
    if adopts_tree(changes):
        return is_conditional(changes)
    return bool(first.conditions) and (first.name == EXPIRY or first.name[:1] == SORTED_SET)


def depends_on_condition(changes: tuple[Change, ...]) -> bool:
    """True for ZADD with NX, XX, GT or LT, and for a write that requires its key to be absent or unchanged."""
    first = changes[0]
    if first.action in (ASSIGN, ADD):
        return bool(first.conditions) and first.name[:1] == SORTED_SET
    return is_conditional(changes)


def takes_data(changes: tuple[Change, ...]) -> bool:
    """True for a pop or GETDEL."""
    first = changes[0]
    return first.action == POP or (first.action == EXCHANGE and first.value is None)


def may_read_and_reset(changes: tuple[Change, ...]) -> bool:
    """True for GETSET and SET with GET, which may read a counter and reset it."""
    return changes[0].action == EXCHANGE and changes[0].value is not None


def is_part_of_move(changes: tuple[Change, ...]) -> bool:
    """True if these changes lock or remove the source of a move (such as RENAME), and so run under its `MOVE` lease."""
    return changes[0].action in (LOCK_SOURCE, REMOVE_SEEN) or (adopts_tree(changes) and not changes[1].name)
