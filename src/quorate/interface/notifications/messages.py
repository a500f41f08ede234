"""The messages about changed keys, and the questions between Redis front ends."""

from __future__ import annotations

from typing import Annotated, Final

import msgspec
from msgspec import Meta

from quorate.base.ranges import Body, Bucket, Count, Key, Numbers, Small
from quorate.net.messages import PeerMessage

CHANGES_PER_MESSAGE: Final = 1_024
Words = Annotated[list[Body], Meta(max_length=1 << 20)]


class Changed(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """A key has changed, so cached copies of it are invalid."""

    bucket: Bucket
    key: Key
    client: Count = 0
    """The id of the Redis client that changed the key, or 0."""
    event: Annotated[bytes, Meta(max_length=32)] = b""
    channels: Annotated[bytes, Meta(max_length=2)] = b""
    """Where to publish `event`: K for the key's channel, and E for the event's."""


class KeysChanged(PeerMessage, frozen=True, tag=150):
    changes: Annotated[list[Changed], Meta(max_length=CHANGES_PER_MESSAGE)]


class ListenReply(PeerMessage, frozen=True, tag=152):
    id: Count
    sequence: Count
    """Grows by one with each `KeysChanged` for the listener, sent or not. A new lease begins at a random number."""
    usable: Numbers
    """The members that the sender can reach."""


class Listen(PeerMessage, frozen=True, tag=151):
    """Takes or renews a lease on the changes that the receiver announces."""

    id: Count
    interest: Small

    replies = (ListenReply,)


class FrontEndReply(PeerMessage, frozen=True, tag=154):
    id: Count
    words: Words


class FrontEndAsk(PeerMessage, frozen=True, tag=153):
    """A question about the receiver's Redis clients (`FrontEnd.answer`)."""

    id: Count
    words: Words

    replies = (FrontEndReply,)
