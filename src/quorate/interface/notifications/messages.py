"""The messages that report changed keys, query another node's Redis clients, and carry pub/sub."""

from typing import Annotated, Final

import msgspec
from msgspec import Meta

from quorate.base.limits import MEMBERS_MAX, REPLICAS_MAX
from quorate.base.ranges import Body, Bucket, Count, Hash, Key, KeyPart, Number, Numbers, Small
from quorate.interface.notifications.channels import SHARDED
from quorate.net.messages import LIGHT_BYTES, PeerMessage, PeerReply
from quorate.values.consensus.record_types import Ballot

CHANGES_PER_MESSAGE: Final = 1_024
Words = Annotated[list[Body], Meta(max_length=1 << 20)]


class Stamp(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """The position of a message in a replica group's log. Since level 14."""

    voters: Annotated[tuple[Number, ...], Meta(max_length=REPLICAS_MAX)]
    entry: Ballot
    place: Count
    age_ms: Count
    """The entry was committed at least this long ago."""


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
    stamp: Stamp | None = None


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


# --- Pub/sub, since level 13 (`node.queries.channels`) ---

SUBJECTS_PER_MESSAGE: Final = 256

_Subject = tuple[Annotated[int, Meta(ge=0, le=SHARDED)], KeyPart]
_Counts = Annotated[dict[Number, Count], Meta(max_length=MEMBERS_MAX)]


class SubscriptionsReply(PeerReply, frozen=True, tag=76):
    """Confirms a `SubscriptionsUpdate` or a `SubscribersChanged`. `WANTS_WHOLE` means that an update is missing."""


class SubscriptionsUpdate(PeerMessage, frozen=True, tag=75):
    """Registers how many subscribers the sender now has for some channels or patterns."""

    id: Count
    follows: Count
    """The id of the previous update. With 0, this one replaces all of the sender's registrations."""
    layout: Hash
    """The sender's `Directories.id`."""
    counts: Annotated[list[tuple[_Subject, Count]], Meta(max_length=SUBJECTS_PER_MESSAGE)]
    has_more: bool

    replies = (SubscriptionsReply,)


class SubscribersReply(PeerReply, frozen=True, tag=78):
    """For each channel of a `SubscribersAsk`, the number of subscribers by member."""

    counts: Annotated[list[_Counts], Meta(max_length=SUBJECTS_PER_MESSAGE)] = []
    unknown: Numbers = []
    """The members that may have subscribers which are not registered here."""


class SubscribersAsk(PeerMessage, frozen=True, tag=77):
    """Asks a directory for the subscribers of channels. Each flag is True if the sender will cache the answer."""

    id: Count
    layout: Hash
    subjects: Annotated[list[tuple[_Subject, bool]], Meta(max_length=SUBJECTS_PER_MESSAGE)]

    replies = (SubscribersReply,)


class SubscribersChanged(PeerMessage, frozen=True, tag=79):
    """Invalidates the receiver's cached subscribers of these channels."""

    id: Count
    subjects: Annotated[list[_Subject], Meta(max_length=SUBJECTS_PER_MESSAGE)]

    replies = (SubscriptionsReply,)


class ChannelMessage(PeerMessage, frozen=True, tag=80):
    """A published message. Only one with a `stamp` may be repeated."""

    channel: KeyPart
    message: Body
    sharded: bool
    onward: Numbers = []
    """The other members of the receiver's region to which it passes the message on."""
    stamp: Stamp | None = None

    def weigh(self) -> int:
        return LIGHT_BYTES + len(self.message) + 3 * len(self.onward)
