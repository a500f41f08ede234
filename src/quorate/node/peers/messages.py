"""The messages that nodes exchange when they connect, publish and stop."""

from __future__ import annotations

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
from quorate.node.tombstones.messages import check_stamp
from quorate.node.tombstones.stamps import time_of


class StoreState(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """What a node says of its own store when it introduces itself. New fields stand at the end, with defaults."""

    empty: bool
    """It holds no record and no hint at all."""
    stamps: Annotated[dict[Partition, tuple[Hash, Hash]], Meta(max_length=SLOTS)] = {}
    """Partition → its collection stamps (`node.tombstones.stamps`)."""
    keeps_hints_for: Numbers = []
    """Members to which it has writes to hand over."""
    ring_version: Count = 0
    """Of the ring that it goes by."""
    wall_ms: Count = 0
    """Its clock. Quorate 0.10 ignores it, and sends none."""

    def check(self, checks: Checks) -> None:
        checks.partitions(self.stamps)
        for confirmed, collected in self.stamps.values():
            check_stamp(checks, max(confirmed, collected))
            checks.time(max(time_of(confirmed), time_of(collected)))


class IntroductionReply(PeerMessage, frozen=True, tag=49):
    id: Count
    state: StoreState

    def check(self, checks: Checks) -> None:
        self.state.check(checks)


class Introduction(PeerMessage, frozen=True, tag=48):
    """The first question on every connection, in each direction; see `node.peers.introductions`."""

    id: Count
    state: StoreState

    replies = (IntroductionReply,)

    def check(self, checks: Checks) -> None:
        self.state.check(checks)


class Published(PeerMessage, frozen=True, tag=52):
    """Hand `message` to the subscribers of `channel`. Not repeated, and not answered."""

    channel: KeyPart
    message: Body
    sharded: bool
    """The channel is one of SSUBSCRIBE."""

    def weigh(self) -> int:
        return LIGHT_BYTES + len(self.message)


class Stopping(PeerMessage, frozen=True, tag=62):
    """The sender is about to close its connections: send it no new requests."""
