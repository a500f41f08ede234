"""The base classes of all messages between nodes. Each folder defines its own messages in a `messages.py`.

On the wire, a message is a msgpack array that begins with the message's tag. Every field has a type with a range
(`base.ranges`), which the decoder enforces. A new message needs a new tag (10, 11, 27 to 29, 54 and 55 are retired).
A new field goes at the end and has a default, so that neighbouring releases understand each other.
"""

from enum import IntEnum
from typing import ClassVar, Final

import msgspec

from quorate.base.limits import BUCKET_NAME_BYTES_MAX, KEY_BYTES_MAX, KIB
from quorate.base.ranges import Count, Small, WaitMs
from quorate.net.checks import Checks

LIGHT_BYTES: Final = 5 * KIB
"""Upper bound on the encoded size of a message's fixed part: its numbers, one key and the list header."""
ABSENT_DIGEST: Final = 0
"""The digest of a key that has no record."""
NO_PREVIOUS: Final = -1
"""The `previous_digest` of a write that does not name the record that it replaces. It is not 0, which means that there
was no record."""

assert KEY_BYTES_MAX + BUCKET_NAME_BYTES_MAX + 256 < LIGHT_BYTES

_encode: Final = msgspec.msgpack.Encoder().encode


class Status(IntEnum):
    """The outcome of a request to a replica."""

    OK = 0
    ABSENT = 1
    """The key has no record. This answer counts towards R."""
    STALE_RING = 2
    """The replica uses a newer ring than the request, and sends that ring separately."""
    NOT_REPLICA = 3
    FENCED = 4
    """The node is in read-only mode."""
    OVERLOADED = 5
    DAMAGED = 6
    """The stored record fails its checksum. This answer does not count towards R."""
    NOT_READY = 7
    """The replica is still bootstrapping or rebuilding its Merkle tree. Ask another replica, or retry later."""
    CONFLICT = 8
    """The write is stored, but the replica holds a version that the coordinator missed and must still overwrite."""
    UNCERTAIN = 9
    """The write is stored, but the replica is still bootstrapping, so it cannot rule out a `CONFLICT`."""
    WANTS_WHOLE = 10
    """The write was sent as a delta, but the replica lacks the record that it applies to. Send the whole record."""
    OUTBID = 11
    """The replica has promised a higher Paxos ballot for this key (`values.consensus`)."""
    UNSYNCED = 12
    """The record with this digest is not on the disk yet. The final answer follows (`dynamo.quorum.synced_reads`)."""


class PeerMessage(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """Any message between nodes. A subclass declares its replies, its size and its checks on arrival."""

    replies: ClassVar[tuple[type, ...]] = ()
    """The message types that may answer this one, if it is sent with `dynamo.gossip.answers`."""
    is_light: ClassVar[bool] = False
    """True if the message, apart from its `body` field, always fits in `LIGHT_BYTES`. `weigh` is then skipped."""
    checks_key: ClassVar[bool] = False
    """If True, the receiver checks that the field `key` is a valid storage key, and does not call `check`."""

    def weigh(self) -> int:
        """Return an upper bound on the encoded size in bytes, which the transport uses to limit its send queue.

        Messages that carry large values override this, to avoid encoding those values twice.
        """
        return LIGHT_BYTES + len(_encode(self))

    def check(self, checks: Checks) -> None:
        """Raise `PeerError` if no node of this cluster could have sent the message. Runs before its handler."""


class PeerRequest(PeerMessage, frozen=True):
    """A request about keys or partitions. A replica executes it only if it uses the same ring version as the sender."""

    id: Count
    remaining_ms: WaitMs
    ring_version: Count


class PeerReply(PeerMessage, frozen=True):
    """The answer to the request with the same `id`."""

    id: Count
    status: Small
