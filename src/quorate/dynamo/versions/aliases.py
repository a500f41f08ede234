"""Several siblings of one actor, in an encoding that allows only one.

In data format 1, concurrent writes through one node were events of the same actor. They have to keep that actor: a
replica that has replaced them says so only by its clock entry for the actor, and so does a client's context.

The encoding of format 2 allows one sibling for each actor, and its decoders refuse other records. So such a sibling is
encoded under an *alias*: an actor of member 0, which no member has, derived from the sibling's dot. The alias has an
entry in the clock, where it stays. Decoding gives the sibling its real actor back.

New writes never create aliases (`causality.actor.unobstructed`).
"""

from __future__ import annotations

from typing import Final

from msgspec.structs import replace
from xxhash import xxh3_64_intdigest

from quorate.dynamo.versions.record_types import Record, Sibling, VersionVector

ALIAS_END: Final = 1 << 48
"""Aliases are below this, and the actors of members are not. So aliases come first in a clock and among siblings."""


def alias_of(actor: int, counter: int) -> int:
    return xxh3_64_intdigest(b"%d %d" % (actor, counter)) % (ALIAS_END - 1) + 1


def aliased(clock: VersionVector, siblings: list[Sibling]) -> list[Sibling]:
    """`siblings` as they are encoded: each under its alias, if `clock` has one. The clock must be in order."""
    for first in clock:
        if first >= ALIAS_END:
            return siblings
        break
    found = []
    for sibling in siblings:
        alias = alias_of(sibling.actor, sibling.counter)
        found.append(replace(sibling, actor=alias) if alias in clock else sibling)
    return sorted(found, key=_dot)


def restore_actors(record: Record) -> None:
    """Give the siblings of a freshly decoded record their real actors back, in place."""
    siblings = record.siblings
    if not siblings or siblings[0].actor >= ALIAS_END:
        return
    found = {}
    for sibling in siblings:
        real = _with_real_actor(sibling, record.clock)
        found[real.dot] = real
    siblings[:] = sorted(found.values(), key=_dot)


def _with_real_actor(sibling: Sibling, clock: VersionVector) -> Sibling:
    if sibling.actor < ALIAS_END:
        for actor, counter in clock.items():
            if actor >= ALIAS_END and counter >= sibling.counter and alias_of(actor, sibling.counter) == sibling.actor:
                return replace(sibling, actor=actor)
    return sibling


def _dot(sibling: Sibling) -> tuple[int, int]:
    return (sibling.actor, sibling.counter)
