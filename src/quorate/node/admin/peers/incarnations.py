"""The rules by which members detect that a store was restored from an older copy, or belongs to a copy of the cluster.

Each start of a store begins an *incarnation*. Its number comes from the counter behind the actor ids in the store's
version vectors (`dynamo.versions.epochs`). So the number only grows, and two copies of a store never share one. When
two members connect, each sends a `Greeting` that lists the incarnations of other members to which it has been
connected. `check_greeting` concludes:

- If the peer remembers an incarnation that this store has forgotten, or remembers one as lasting longer than this store
  recorded, this store was restored from a backup.
- If the peer has received more frames (network messages) from this incarnation than this node has sent, the machine was
  restored from a snapshot that includes its memory.
- If the peer was in contact with a copy of some member while that member was connected here, the peer belongs to a copy
  of the cluster. The two clusters never merge.

All times are durations on a monotonic clock, so a wrong wall clock cannot split a cluster. A peer whose current
incarnation is already known here is never judged to belong to a copy.

One case goes undetected: two members are restored from copies that have been connected to each other, while no other
member is up.
"""

from collections.abc import Mapping, Sequence
from enum import IntEnum
from typing import Annotated, Final

import msgspec
from msgspec.structs import replace

from quorate.base.errors import PeerError
from quorate.base.ranges import Count, Number
from quorate.dynamo.versions.actor import EPOCH_ADOPTED_MAX, EPOCH_MASK

INCARNATIONS_MAX: Final = 32
"""The number of its own incarnations that a store remembers."""
PEER_INCARNATIONS_MAX: Final = 8
"""How many incarnations of each peer a store remembers. The latest alone is not enough: if the peer was restored, the
evidence is an earlier incarnation that the peer has forgotten."""
CONTACTS_MAX: Final = 64
"""The most members in one greeting. A greeting describes its receiver, and then the members most recently in
contact."""
AGE_SLACK_MS: Final = 120_000
"""How far a store may underestimate how long an incarnation lasted. The duration is saved once a minute, and a crash
can lose another 30 s of writes."""
COEXISTENCE_MS: Final = 15_000
"""If two incarnations of a member seem to have run at the same time for longer than this, they are separate copies.

A plain restart can look like a brief overlap. The old connection counts as alive for 1.5 s, and for 7.5 s more if the
observing node was stalled.
"""
DURATION_MAX_MS: Final = 2**48

Epoch = Annotated[int, msgspec.Meta(ge=0, le=EPOCH_MASK)]
DurationMs = Annotated[int, msgspec.Meta(ge=0, le=DURATION_MAX_MS)]


class Contact(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """What a store remembers of another member."""

    incarnation: Epoch
    """The member's latest incarnation that the store has been connected to."""
    frames: Count = 0
    """The number of frames received from that incarnation."""
    since_ms: DurationMs = 0
    """How long ago this node first connected to that incarnation. 0 if it has not done so since it last started."""
    last_ms: DurationMs = 0
    """How long ago this node was last connected to the member, or 0 if it is connected now."""
    disk: Epoch = 0
    """The number of the member's very first incarnation. It identifies the member's disk, and all copies of that
    disk."""


class Greeting(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """What a node sends to a member in the handshake, so that each can detect restored and copied stores."""

    age_ms: DurationMs
    """How long the sender has been running without a stall or a jump of its clock."""
    contacts: Annotated[dict[Number, Contact], msgspec.Meta(max_length=CONTACTS_MAX)]
    met: Annotated[list[Epoch], msgspec.Meta(max_length=PEER_INCARNATIONS_MAX)] = []
    """The most recent incarnations of the receiver that the sender has been connected to, ascending."""
    lasted_ms: Count = 0
    """The total time for which the sender was connected to the last incarnation in `met`."""
    disk: Epoch = 0
    """The number of the sender's very first incarnation. It identifies the sender's disk, and all copies of that
    disk."""


class OwnHistory(msgspec.Struct, frozen=True, gc=False):
    """This node's own history, against which it checks a peer's greeting."""

    number: int
    incarnations: Sequence[int]
    """This store's incarnations, ascending. The last is the current one."""
    age_ms: int
    contacts: Mapping[int, Contact]
    connected: bool
    """True if this node is connected to any member other than the one whose greeting is being judged."""
    former_age_ms: int = -1
    """How long this store's previous incarnation lasted, as saved on disk, or -1 if unknown."""
    disk: int = 0


class Verdict(IntEnum):
    """The conclusion that `check_greeting` draws from a peer's greeting."""

    CONSISTENT = 0
    """The peer's memory of this store matches the store's own history."""
    COPY_EXISTS = 1
    """The peer has been connected to a copy of this store, and this store is the original."""
    SET_BACK = 2
    """This store was restored from an older copy."""
    RESUMED = 3
    """This machine was restored together with its memory, and has forgotten part of its current incarnation."""
    OTHER_CLUSTER = 4
    """The peer belongs to a copy of this cluster."""


_encode: Final = msgspec.msgpack.Encoder().encode
_decode: Final = msgspec.msgpack.Decoder(Greeting).decode


def encode_greeting(greeting: Greeting) -> bytes:
    return _encode(greeting)


def decode_greeting(encoded: bytes) -> Greeting:
    """Decode a greeting. Older releases send an empty one. Raises `PeerError` if it is malformed."""
    if not encoded:
        return Greeting(0, {})
    try:
        greeting = _decode(encoded)
    except (ValueError, RecursionError) as error:
        raise PeerError(f"a peer sent an invalid greeting: {error}") from error
    if max(greeting.met, default=0) <= EPOCH_ADOPTED_MAX:
        return greeting
    # Drop incarnation numbers that are impossibly high. Do not reject the greeting: the sender may have received them
    # from a faulty node.
    return replace(greeting, met=[incarnation for incarnation in greeting.met if incarnation <= EPOCH_ADOPTED_MAX])


def check_greeting(own: OwnHistory, peer: int, incarnation: int, greeting: Greeting, sent: int) -> Verdict:
    """Return what the greeting of `peer` reveals about restored or copied stores.

    `incarnation` is the peer's current one. `sent` is the number of frames that this process has sent to the peer.
    """
    present = own.incarnations[-1]
    about_us = greeting.contacts.get(own.number)
    if about_us is not None and about_us.incarnation == present and about_us.frames > sent:
        return Verdict.RESUMED
    known = own.contacts.get(peer)
    if (known is None or known.incarnation != incarnation) and _is_other_cluster(own, peer, incarnation, greeting):
        return Verdict.OTHER_CLUSTER
    forgotten = [met for met in greeting.met if met > own.incarnations[0] and met not in own.incarnations]
    if not forgotten:
        return Verdict.SET_BACK if _peer_remembers_longer(own, greeting) else Verdict.CONSISTENT
    if forgotten[0] < present:
        return Verdict.SET_BACK
    return Verdict.COPY_EXISTS if own.connected else Verdict.RESUMED


def _peer_remembers_longer(own: OwnHistory, greeting: Greeting) -> bool:
    """True if the peer remembers this store's previous incarnation as lasting longer than the store itself recorded.

    The store is then a copy that was taken during that incarnation.
    """
    if own.former_age_ms < 0 or greeting.met[-1:] != own.incarnations[-2:-1]:
        return False
    slack_ms = AGE_SLACK_MS + greeting.lasted_ms // 1000  # Allow 0.1% more, because the two nodes' clocks drift.
    return greeting.lasted_ms > own.former_age_ms + slack_ms


def _is_other_cluster(own: OwnHistory, peer: int, incarnation: int, greeting: Greeting) -> bool:
    """True if the peer was in contact with one copy of some member's store while this node was in contact with another.

    Two stores that began on different disks do not count as copies. That happens when an empty node takes over the name
    of an unreachable member, and the member later returns.
    """
    ours = {**own.contacts, own.number: Contact(own.incarnations[-1], since_ms=own.age_ms, disk=own.disk)}
    others = {**greeting.contacts, peer: Contact(incarnation, since_ms=greeting.age_ms, disk=greeting.disk)}
    for number, theirs in others.items():
        mine = ours.get(number)
        if mine is None or mine.incarnation == theirs.incarnation or mine.disk != theirs.disk:
            continue
        coexisted_ms = min(mine.since_ms, theirs.since_ms) - max(mine.last_ms, theirs.last_ms)
        if coexisted_ms > COEXISTENCE_MS:
            return True
    return False
