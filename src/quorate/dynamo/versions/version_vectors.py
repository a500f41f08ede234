"""Version vectors: how much of every actor's history is known, as one number per actor.

An actor numbers its events upwards, and a vector that holds (actor, n) knows all of them up to n: no gaps, because a
coordinator sends whole records, never single events. So comparing two histories is comparing numbers.

Each put takes a block of numbers: its event has the first, and if it has to go on as a later event, that has the next
(`dynamo.quorum.second_round`). They are one write with one value, so a writer who has seen one of them replaces the
other as well, if its coordinator holds that. A vector also covers replaced events, whose values the writer has not seen
(`Context.shown`). It never covers a number that nobody has issued yet: an event may only be replaced by a later one, or
three writes can replace each other in a circle, and nothing is left.

Invariants: counters are at least 1 (an unknown actor is simply absent, so that equal histories are equal dicts); a
vector that is part of a record or a context is never changed in place, which lets `join` hand back one of its
arguments.

Rejected: vectors with one entry per client, which grow with the number of clients and have to be pruned, and pruning
invents conflicts (DeCandia et al., SOSP 2007, §4.4).
"""

from __future__ import annotations

from typing import Final

from quorate.dynamo.versions.record import Actor, VersionVector

BLOCK: Final = 64
"""How many numbers a put takes. Of many puts that go on at one moment, the last one needs one for each."""


def end_of_block(counter: int) -> int:
    """The last number of the put that issued `counter`; 0 of 0. The next put begins behind it."""
    return counter + -counter % BLOCK


def writes_since(seen: VersionVector, clock: VersionVector) -> int:
    """How many puts `clock` knows that `seen` does not."""
    return sum([end_of_block(count) - end_of_block(seen.get(actor, 0)) for actor, count in clock.items()]) // BLOCK


def covers(clock: VersionVector, actor: Actor, counter: int) -> bool:
    """Does `clock` know the event (actor, counter)?"""
    return clock.get(actor, 0) >= counter


def descends(left: VersionVector, right: VersionVector) -> bool:
    """Does `left` know everything that `right` knows? True of equal vectors."""
    if len(right) > len(left):
        return False
    for actor, counter in right.items():  # noqa: SIM110 - a generator costs twice as much on the hot path
        if left.get(actor, 0) < counter:
            return False
    return True


def join(left: VersionVector, right: VersionVector) -> VersionVector:
    """The smallest vector that knows what either knows; it may be one of the arguments, so do not change it."""
    if descends(left, right):
        return left
    if descends(right, left):
        return right
    joined = dict(left)
    for actor, counter in right.items():
        if joined.get(actor, 0) < counter:
            joined[actor] = counter
    return joined


def writes_after(clock: VersionVector, known: VersionVector) -> int:
    """The number of writes that `clock` covers and `known` does not."""
    writes = 0
    for actor, counter in clock.items():
        writes += max(0, end_of_block(counter) - end_of_block(known.get(actor, 0))) // BLOCK
    return writes
