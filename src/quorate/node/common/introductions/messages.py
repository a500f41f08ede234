"""The messages that nodes exchange when they connect, publish and stop."""

from typing import Annotated

import msgspec
from msgspec import Meta

from quorate.base.limits import (
    SLOTS,
)
from quorate.base.ranges import (
    Body,
    Count,
    Hash,
    KeyPart,
    Numbers,
    Partition,
)
from quorate.net.checks import Checks
from quorate.net.messages import LIGHT_BYTES, PeerMessage
from quorate.replica.tombstones.messages import check_stamp
from quorate.replica.tombstones.stamps import time_of


class StoreState(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """What a node reports about its store to a newly connected peer. New fields go at the end, with defaults."""

    empty: bool
    """True if the store holds no record and no hint."""
    stamps: Annotated[dict[Partition, tuple[Hash, Hash]], Meta(max_length=SLOTS)] = {}
    """For each partition, the ids of two tombstone collections: the last that this store agreed to, and the last that
    it knows of. Peers compare them to detect a store that missed a collection (`replica.tombstones.stamps`)."""
    keeps_hints_for: Numbers = []
    """The members for which the node holds hints."""
    ring_version: Count = 0
    wall_ms: Count = 0
    """The node's system clock."""
    is_emptied: bool = False
    """True if the node has lost its disk, and may lack writes even after its bootstrap
    (`node.consistent.transactions.emptied_check`).
    """
    confirmed_ms: Count = 0
    """The time that the node uses, if other hosts have confirmed it (`node.common.peers.clocks`). Since level 16."""

    def check(self, checks: Checks) -> None:
        checks.partitions(self.stamps)
        for confirmed, collected in self.stamps.values():
            check_stamp(checks, max(confirmed, collected))
            checks.time(max(time_of(confirmed), time_of(collected)))


class IntroductionReply(PeerMessage, frozen=True, tag=49):
    """Answers an `Introduction` with the state of the sender's own store."""

    id: Count
    state: StoreState

    def check(self, checks: Checks) -> None:
        self.state.check(checks)


class Introduction(PeerMessage, frozen=True, tag=48):
    """Describes the sender's store. Each side sends this as its first request on a connection (`introductions`)."""

    id: Count
    state: StoreState

    replies = (IntroductionReply,)

    def check(self, checks: Checks) -> None:
        self.state.check(checks)


class Published(PeerMessage, frozen=True, tag=52):
    """Delivers `message` to the receiver's subscribers of `channel`. It is neither acknowledged nor repeated."""

    channel: KeyPart
    message: Body
    sharded: bool
    """True for a sharded channel (SSUBSCRIBE)."""

    def weigh(self) -> int:
        """The estimated size of this message in bytes."""
        return LIGHT_BYTES + len(self.message)


class Stopping(PeerMessage, frozen=True, tag=62):
    """Announces that the sender is shutting down, and should get no new requests."""
