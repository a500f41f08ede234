"""Dotted version vectors."""

from __future__ import annotations

from quorate.dynamo.versions.record import (
    BY_BUCKET,
    EXPIRY_CHANGED,
    TOMBSTONE,
    Actor,
    Dot,
    Sibling,
)


def own_expiry_ms(kind: int, expiry_ms: int) -> int:
    """The expiry that a command has given to a value (0: never); -1: it has the bucket's, or none.

    Records from feature level 1 do not show where a lifetime comes from, so theirs count as a command's: a value
    that was made permanent must not start to expire.
    """
    return expiry_ms if kind % EXPIRY_CHANGED < BY_BUCKET else -1


def is_live(sibling: Sibling, now_ms: int) -> bool:
    return sibling.kind != TOMBSTONE and not 0 < sibling.expiry_ms <= now_ms


def winner(siblings: list[Sibling]) -> Sibling:
    """The one sibling that stays under last-write-wins: the latest, then the one with the highest dot."""
    assert siblings, "there is no winner among none"
    return siblings[0] if len(siblings) == 1 else max(siblings, key=by_time)


def by_dot(sibling: Sibling) -> Dot:
    return (sibling.actor, sibling.counter)


def by_time(sibling: Sibling) -> tuple[int, Actor, int]:
    return (sibling.time, sibling.actor, sibling.counter)
