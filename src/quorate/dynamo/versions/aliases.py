"""Encodes the siblings of records that the first release (data format 1) wrote. Skip this at a first reading.

In that release, concurrent writes through one node shared an actor (their name in version vectors). They must keep it,
because clocks and contexts refer to it. But today's encoding allows only one sibling per actor. So such a sibling is
encoded under an *alias*: an actor of the nonexistent member 0, derived from the sibling's dot. The alias keeps an entry
in the clock, and decoding restores the real actor. New writes never create aliases.
"""

from operator import attrgetter
from typing import Final

from msgspec.structs import replace
from xxhash import xxh3_64_intdigest

from quorate.dynamo.versions.record_types import Record, Sibling, VersionVector

ALIAS_END: Final = 1 << 48
"""Every alias is below this number and no real actor is, so aliases come first in a sorted clock."""
_get_dot: Final = attrgetter("dot")


def alias_of(actor: int, counter: int) -> int:
    return xxh3_64_intdigest(b"%d %d" % (actor, counter)) % (ALIAS_END - 1) + 1


def with_aliases(clock: VersionVector, siblings: list[Sibling]) -> list[Sibling]:
    """Return `siblings` as they are encoded: a sibling's actor is replaced by its alias if `clock` contains that alias.
    `clock` must be sorted."""
    for first in clock:
        if first >= ALIAS_END:
            return siblings
        break
    found = []
    for sibling in siblings:
        alias = alias_of(sibling.actor, sibling.counter)
        found.append(replace(sibling, actor=alias) if alias in clock else sibling)
    return sorted(found, key=_get_dot)


def restore_actors(record: Record) -> None:
    """Give the siblings of a freshly decoded record their real actors back, in place."""
    found = {}
    for sibling in record.siblings:
        real = _with_real_actor(sibling, record.clock)
        found[real.dot] = real
    record.siblings[:] = [found[dot] for dot in sorted(found)]


def _with_real_actor(sibling: Sibling, clock: VersionVector) -> Sibling:
    if sibling.actor < ALIAS_END:
        for actor, counter in clock.items():
            if actor >= ALIAS_END and counter >= sibling.counter and alias_of(actor, sibling.counter) == sibling.actor:
                return replace(sibling, actor=actor)
    return sibling
