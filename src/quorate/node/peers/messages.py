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
from quorate.net.messages import PeerMessage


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


class Introduction(PeerMessage, frozen=True, tag=48):
    """The first question on every connection, in each direction; see `node.peers.introductions`."""

    id: Count
    state: StoreState


class IntroductionReply(PeerMessage, frozen=True, tag=49):
    id: Count
    state: StoreState


class Published(PeerMessage, frozen=True, tag=52):
    """Hand `message` to the subscribers of `channel`. Not repeated, and not answered."""

    channel: KeyPart
    message: Body
    sharded: bool
    """The channel is one of SSUBSCRIBE."""


class Stopping(PeerMessage, frozen=True, tag=62):
    """The sender is about to close its connections: send it no new requests."""
