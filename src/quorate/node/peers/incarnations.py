"""Incarnations: how members tell the latest state of a store from an older one, and from a copy that runs beside it.

Each start of a store begins an *incarnation*. Its number is the first epoch that it may mint (`causality.actor`), so it
only grows, and two copies of one store never get the same. When two members connect, each says which incarnation it
is in, and what it remembers of all others: the latest incarnation that it has met, how many frames came from it, and
for how long they have been in contact. Then each judges the other, before anything else is said (`judge`).

- A peer that remembers a later incarnation of this store than the store itself was connected with another state of it.
  So the store was set back: to a snapshot, or by a backup that was put in its place. The same is true if the last
  incarnation has lasted longer for the peer than for the store.
- A peer that has received more from this very incarnation than it remembers to have sent: the machine was set back
  together with its memory.
- A peer that was in contact with a copy of some member's store while that member was connected here belongs to a copy
  of the cluster. The two never merge, whichever connected first.

That a store of the same member is connected to the peer right now is not judged here: the transport asks it.

Invariants: times are durations by each teller's monotonic clock, and of its present incarnation, so no wall clock can
split a cluster. A peer whose present incarnation is known here is never an alien: what it remembers of a copy that has
visited it is corrected as soon as the original connects. A store never goes on from an incarnation that leaves it too
few epochs, whoever says that it had one.

What this cannot tell: two members whose disks were lost and restored from two copies that have met each other before,
while no other member is up.

Not to be confused with the generation in gossip, which also grows within one incarnation (`gossip`).

Rejected: an id for each incarnation of the cluster (a copy has it as well); a fingerprint of machine and directory (a
clone of a machine keeps it, and a move changes it).
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from enum import IntEnum
from typing import Annotated, Final

import msgspec
from msgspec.structs import replace

from quorate.base.errors import PeerError
from quorate.base.ranges import Count, Number
from quorate.dynamo.versions.actor import EPOCH_GIVEN_MAX, EPOCH_MASK

INCARNATIONS_MAX: Final = 32
"""Incarnations that a store remembers of itself."""
INCARNATIONS_MET_MAX: Final = 8
"""Incarnations that it remembers of each other member: the latest may not have heard yet that there was one before
it."""
CONTACTS_MAX: Final = 64
"""Members that one greeting tells of: the peer itself, and those in contact last."""
AGE_SLACK_MS: Final = 120_000
"""A store notes once a minute how long its incarnation has lasted, and a crash may cost it half a minute more."""
COEXISTENCE_MS: Final = 15_000
"""Two stores of one member that were alive side by side for longer are two. A restart that one peer notices later than
another looks like that for a while: for the 1.5 s until a connection counts as dead, and 7.5 s more if that peer stood
still, which it does not notice (`node.peers.known_incarnations`)."""
DURATION_MAX_MS: Final = 2**48

Epoch = Annotated[int, msgspec.Meta(ge=0, le=EPOCH_MASK)]
DurationMs = Annotated[int, msgspec.Meta(ge=0, le=DURATION_MAX_MS)]


class Contact(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """What a store remembers of another member."""

    incarnation: Epoch
    """The latest that it has met."""
    frames: Count = 0
    """How many came from that incarnation."""
    since_ms: DurationMs = 0
    """How long ago the teller met it, in the teller's present incarnation; 0: in an earlier one."""
    last_ms: DurationMs = 0
    """How long ago they were last connected; 0: they are."""
    disk: Epoch = 0
    """The first incarnation of the store on its disk. Copies of a disk have the same one."""


class Greeting(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """What a store says to a member when they connect."""

    age_ms: DurationMs
    """For how long it has been alive and watching, without a gap."""
    contacts: Annotated[dict[Number, Contact], msgspec.Meta(max_length=CONTACTS_MAX)]
    met: Annotated[list[Epoch], msgspec.Meta(max_length=INCARNATIONS_MET_MAX)] = []
    """The latest incarnations of the member that is greeted, ascending."""
    lasted_ms: Count = 0
    """For how long, in all, the teller was connected with the last one of them."""
    disk: Epoch = 0
    """The first incarnation of the teller's store."""


class Own(msgspec.Struct, frozen=True, gc=False):
    """What a store knows when it judges a greeting."""

    number: int
    incarnations: Sequence[int]
    """Its own, ascending; the last one is the present one."""
    age_ms: int
    contacts: Mapping[int, Contact]
    connected: bool
    """Is any other member than the one that greets connected?"""
    former_age_ms: int = -1
    """How long the incarnation before the present one lasted, as far as the disk knows; -1: it does not."""
    disk: int = 0


class Verdict(IntEnum):
    """What follows from a greeting."""

    FINE = 0
    """The peer remembers no incarnation that this store does not."""
    VISITED = 1
    """A copy of this store has been connected with the peer, and was not the original."""
    SET_BACK = 2
    """This store is an older state of itself."""
    RESUMED = 3
    """This machine was set back together with its memory: what the present incarnation did since is forgotten."""
    ALIEN = 4
    """The peer belongs to a copy of this cluster."""


_encode: Final = msgspec.msgpack.Encoder().encode
_decode: Final = msgspec.msgpack.Decoder(Greeting).decode


def encode_greeting(greeting: Greeting) -> bytes:
    return _encode(greeting)


def decode_greeting(encoded: bytes) -> Greeting:
    """Raises `PeerError` if it is malformed or out of bounds. Empty (an earlier release): it remembers nothing."""
    if not encoded:
        return Greeting(0, {})
    try:
        greeting = _decode(encoded)
    except (ValueError, RecursionError) as error:
        raise PeerError(f"a greeting is malformed, or out of bounds: {error}") from error
    if max(greeting.met, default=0) <= EPOCH_GIVEN_MAX:
        return greeting
    # Not refused: the teller may only repeat what another peer has made it believe, and has to stay connected.
    return replace(greeting, met=[incarnation for incarnation in greeting.met if incarnation <= EPOCH_GIVEN_MAX])


def judge(own: Own, peer: int, incarnation: int, greeting: Greeting, sent: int) -> Verdict:
    """What follows from what `peer`, in its `incarnation`, remembers. `sent`: frames sent to it in the present
    incarnation."""
    present = own.incarnations[-1]
    about_us = greeting.contacts.get(own.number)
    if about_us is not None and about_us.incarnation == present and about_us.frames > sent:
        return Verdict.RESUMED
    known = own.contacts.get(peer)
    if (known is None or known.incarnation != incarnation) and _is_alien(own, peer, incarnation, greeting):
        return Verdict.ALIEN
    forgotten = [
        incarnation
        for incarnation in greeting.met
        if incarnation > own.incarnations[0] and incarnation not in own.incarnations
    ]
    if not forgotten:
        return Verdict.SET_BACK if _outlasted(own, greeting) else Verdict.FINE
    if forgotten[0] < present:
        return Verdict.SET_BACK
    return Verdict.VISITED if own.connected else Verdict.RESUMED


def _outlasted(own: Own, greeting: Greeting) -> bool:
    """Was the peer connected with the former incarnation of this store when that, by the store's disk, was over?"""
    if own.former_age_ms < 0 or greeting.met[-1:] != own.incarnations[-2:-1]:
        return False
    slack_ms = AGE_SLACK_MS + greeting.lasted_ms // 1000  # Clocks drift.
    return greeting.lasted_ms > own.former_age_ms + slack_ms


def _is_alien(own: Own, peer: int, incarnation: int, greeting: Greeting) -> bool:
    """Was a copy of some member's store alive in the peer's world while that member was in contact with this one?

    Two stores that began on different disks are no copies. The members have given an empty one the name of a member
    that they could not reach, and now that one is back.
    """
    ours = {**own.contacts, own.number: Contact(own.incarnations[-1], since_ms=own.age_ms, disk=own.disk)}
    others = {**greeting.contacts, peer: Contact(incarnation, since_ms=greeting.age_ms, disk=greeting.disk)}
    for number, theirs in others.items():
        mine = ours.get(number)
        if mine is None or mine.incarnation == theirs.incarnation or mine.disk != theirs.disk:
            continue
        if _coexisted_ms(mine, theirs) > COEXISTENCE_MS:
            return True
    return False


def _coexisted_ms(left: Contact, right: Contact) -> int:
    return min(left.since_ms, right.since_ms) - max(left.last_ms, right.last_ms)
