"""The messages of the ring's Paxos, and the rules that allow at most one ring of each version.

Each version is one instance of single-decree Paxos among the *voters* of the previous version, its *base*. The paper
spreads changes by gossip alone (§4.8.1), so two concurrent changes can produce two histories. Here the second change
finds the first one decided, and is planned again on top of it. There is no log and no leader, because rings change
rarely and the newest ring holds the complete state.

To Paxos a ring is opaque bytes plus a list of voters. So an older release can vote on a ring and pass it on without
losing fields that it does not know.

Invariants, for each base (identified by position and digest):
- A ballot belongs to one attempt of one member, which starts with that member's own durable promise.
- A vote is synced to disk before it leaves the node, and is kept until a newer ring is durable.
- A decision needs a majority of the votes, which the base alone distributes (`metadata.contents.ring_votes`). Any two
  majorities overlap, so a later proposer finds the decided ring and proposes it again.

The exception is `quorate force`, with which an operator replaces a lost majority. It increments `forced`, which
outranks the version.
"""

from enum import IntEnum
from typing import Annotated, Final

import msgspec
from msgspec import Meta
from xxhash import xxh3_64_intdigest

from quorate.base.limits import FRAME_BYTES_MAX, MEMBERS_MAX, MIB
from quorate.base.members import Votes, equal_votes
from quorate.base.ranges import NUMBER_MAX, Count, Hash, Number, Small, Text
from quorate.net.messages import PeerMessage

RING_BYTES_MAX: Final = 4 * MIB
"""The largest encoded ring. One with 1,024 members and 16,384 partitions is well under 1 MiB, even during a change."""
ROUND_MAX: Final = 2**40
"""The highest valid round of a ballot. Only a faulty peer reaches it, so proposers do not try to outbid such a
ballot."""

assert 3 * RING_BYTES_MAX < FRAME_BYTES_MAX


class _PaxosStruct(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """Base class of the values inside the messages below."""


class RingId(_PaxosStruct, frozen=True):
    """Identifies a decided ring. Two rings with the same position and different digests are a *fork*."""

    forced: Count
    """The number of times that `quorate force` has imposed a ring."""
    version: Count
    digest: Hash

    @property
    def position(self) -> tuple[int, int]:
        """The sort key of rings: the number of times that `quorate force` was used, then the version."""
        return (self.forced, self.version)


class RingValue(_PaxosStruct, frozen=True):
    """A ring as Paxos sees it. `body` is the encoded `ClusterMetadata`, and `voters` decide the next ring."""

    cluster_id: Text
    forced: Count
    """The number of times that `quorate force` has imposed a ring."""
    version: Count
    voters: Annotated[tuple[Number, ...], Meta(max_length=MEMBERS_MAX)]
    """The member numbers of the voters, ascending."""
    body: Annotated[bytes, Meta(max_length=RING_BYTES_MAX)]

    @property
    def id(self) -> RingId:
        return RingId(self.forced, self.version, xxh3_64_intdigest(msgspec.msgpack.encode(self)))

    @property
    def position(self) -> tuple[int, int]:
        return (self.forced, self.version)


class Ballot(_PaxosStruct, frozen=True, order=True):
    """Identifies one attempt to decide a ring. Ballots are ordered by round, and then by the proposer's member
    number."""

    round: Count
    member: Annotated[int, Meta(ge=0, le=NUMBER_MAX)]


NO_BALLOT: Final = Ballot(0, 0)
"""A ballot that is lower than every real one."""


class Accepted(_PaxosStruct, frozen=True):
    """A vote for `value`, cast in the attempt `ballot`."""

    ballot: Ballot
    value: RingValue


class Prepare(PeerMessage, frozen=True, tag=30):
    """Phase 1: asks a voter to promise to ignore ballots below `ballot`, and to report its vote so far.

    `base` is only an id. If the voter has answered that it lacks that ring, `catch_up` carries the whole ring.
    """

    base: RingId
    """The ring whose successor is being decided."""
    ballot: Ballot
    catch_up: RingValue | None = None
    """The ring `base` itself, for a voter that has only an older ring."""


class Accept(PeerMessage, frozen=True, tag=31):
    """Phase 2: asks a voter to vote for `value` as the successor of `base`."""

    base: RingId
    """The ring whose successor is being decided."""
    ballot: Ballot
    value: RingValue
    catch_up: RingValue | None = None
    """The ring `base` itself, for a voter that has only an older ring."""


class Promise(PeerMessage, frozen=True, tag=32):
    """Answers a `Prepare`: the voter will ignore lower ballots. `accepted` is its vote so far."""

    base: RingId
    """The ring whose successor is being decided."""
    ballot: Ballot
    accepted: Accepted | None


class Assent(PeerMessage, frozen=True, tag=33):
    """Confirms that the vote requested by an `Accept` is durable."""

    base: RingId
    """The ring whose successor is being decided."""
    ballot: Ballot


class Reason(IntEnum):
    """The reason why a voter refuses a `Prepare` or an `Accept`."""

    OUTBID = 0
    """The voter has promised a higher ballot, given in `promised`, or has just rebooted."""
    BEHIND = 1
    """The voter has not yet received the ring that the proposal builds on."""
    OUTDATED = 2
    """The voter has a newer ring than the one that the proposal builds on, and sends it in `ring`."""
    ABSTAINS = 3
    """The node is not among the base ring's voters, or may have forgotten how it voted on that ring's successor."""
    FORKED = 4
    """The voter has a different ring with the same version as the base: the history has forked (`node.admin.forks`)."""


class Refusal(PeerMessage, frozen=True, tag=34):
    """Refuses a `Prepare` or an `Accept`. `reason` is a `Reason`."""

    base: RingId
    """The ring whose successor is being decided."""
    ballot: Ballot
    reason: Small
    promised: Ballot = NO_BALLOT
    ring: RingValue | None = None


class Announcement(PeerMessage, frozen=True, tag=35):
    """Reports that `ring` has been decided or forced."""

    ring: RingValue


class RecoveryQuestion(PeerMessage, frozen=True, tag=36):
    """Sent by a voter that has lost the record of its votes, to find out whether a successor of `base` may have been
    decided.

    `nonce` is new for each round of questions. It keeps a delayed answer from counting after the voter has lost its
    disk again.
    """

    base: RingId
    nonce: Hash


class RecoveryAnswer(PeerMessage, frozen=True, tag=37):
    """Answers a `RecoveryQuestion` with the sender's ring and the state of its votes."""

    base: RingId
    nonce: Hash
    blank: bool
    """True if the sender's ring is `base`, it has lost none of its votes, and it has accepted no successor."""
    ring: RingValue | None = None
    """The sender's ring, if it is newer than `base`."""
    quiet: bool = False
    """True if the sender's ring is `base`, it has accepted no successor, and it is not collecting votes for one."""
    lost: bool = False
    """True if the sender, like the asker, has no record of earlier votes: its memory is `Memory.LOST` or
    `Memory.FOUNDING`."""
    promised: Ballot = NO_BALLOT
    """The highest ballot that the sender has promised on `base`. The recovering voter must not use it again."""


class RingAsk(PeerMessage, frozen=True, tag=38):
    """Asks the receiver to send its ring, if that is newer than the sender's, or differs at the same version."""

    forced: Count
    """The number of times that `quorate force` has imposed a ring."""
    version: Count
    digest: Hash = 0
    """The digest of the sender's ring. Older releases send 0."""


Reply = Promise | Assent | Refusal


def one_vote_each(ring: RingValue) -> Votes:
    return equal_votes(ring.voters)


def why_ring_is_invalid(value: RingValue) -> str:
    """Return the reason why a ring from a peer is invalid, or "" if it is valid."""
    if len(value.body) > RING_BYTES_MAX:
        return f"the ring has {len(value.body)} bytes, and the limit is {RING_BYTES_MAX}"
    if not 1 <= len(value.voters) <= MEMBERS_MAX:
        return f"the ring has {len(value.voters)} voters, but must have 1 to {MEMBERS_MAX}"
    if list(value.voters) != sorted(set(value.voters)) or value.voters[0] < 1:
        return f"the ring's voters are not distinct ascending member numbers: {value.voters}"
    if value.version < 1 or value.forced < 0:
        return f"the ring has the invalid position {value.position}"
    return ""


def why_not_successor(base: RingValue, value: RingValue) -> str:
    """Return the reason why `value` cannot be the successor of `base`, or "" if it can."""
    if value.cluster_id != base.cluster_id:
        return f"the ring belongs to cluster {value.cluster_id}, not to {base.cluster_id}"
    if value.position != (base.forced, base.version + 1):
        return f"a ring at {value.position} (forced, version) does not follow the one at {base.position}"
    return why_ring_is_invalid(value)
