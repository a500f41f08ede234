"""The messages that report changed keys to other nodes, and that query another node's Redis clients."""

from __future__ import annotations

from typing import Annotated, Final

import msgspec
from msgspec import Meta

from quorate.base.ranges import Body, Bucket, Count, Key, Numbers, Small
from quorate.net.messages import PeerMessage

CHANGES_PER_MESSAGE: Final = 1_024
Words = Annotated[list[Body], Meta(max_length=1 << 20)]


class Changed(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """Reports that a key has changed, so that clients' cached copies of it are invalid."""

    bucket: Bucket
    key: Key
    client: Count = 0
    """The id of the Redis client that changed the key, or 0."""
    event: Annotated[bytes, Meta(max_length=32)] = b""
    channels: Annotated[bytes, Meta(max_length=2)] = b""
    """Where to publish `event`: K for Redis's keyspace channel, and E for its keyevent channel."""


class KeysChanged(PeerMessage, frozen=True, tag=150):
    """Reports changed keys to a node that listens for them."""

    changes: Annotated[list[Changed], Meta(max_length=CHANGES_PER_MESSAGE)]


class ListenReply(PeerMessage, frozen=True, tag=152):
    """Confirms a `Listen`."""

    id: Count
    sequence: Count
    """Counts the `KeysChanged` messages for the listener, including those that could not be sent. The listener uses it
    to detect lost messages. Each new lease starts counting at a random number."""
    usable: Numbers
    """The members that the sender can reach."""


class Listen(PeerMessage, frozen=True, tag=151):
    """Subscribes to the receiver's reports of changed keys for a limited time (a lease), or renews the subscription."""

    id: Count
    interest: Small
    """Why the sender wants the reports: the flags `TRACKS` and `SUBSCRIBES`."""

    replies = (ListenReply,)


class FrontEndReply(PeerMessage, frozen=True, tag=154):
    """The answer to a `FrontEndAsk`."""

    id: Count
    words: Words


class FrontEndAsk(PeerMessage, frozen=True, tag=153):
    """A question about the receiver's Redis clients (`FrontEnd.answer`)."""

    id: Count
    words: Words

    replies = (FrontEndReply,)
