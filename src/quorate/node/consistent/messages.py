"""The messages that renew the ring (`votes`), watch and read `conflicts=none` keys, and pause leaders."""

from typing import Annotated

from msgspec import Meta

from quorate.base.limits import BULK_READ_KEYS_MAX
from quorate.base.ranges import Body, Bucket, Count, Hash, Key, StorageKey
from quorate.dynamo.quorum.messages import Read
from quorate.dynamo.versions.record_types import Context
from quorate.net.checks import Checks
from quorate.net.messages import PeerMessage


class Renewal(PeerMessage, frozen=True, tag=60):
    """Asks a member to propose a new ring version. The sender has lost its Paxos state, and can vote again only under a
    new version."""

    ring_version: Count


class LocalRead(Read, frozen=True, tag=122):
    """Asks a copy in the sender's region for its record, however old (`local_reads`). The reply is not a vote."""


class WatchKey(PeerMessage, frozen=True, tag=90):
    """Ask a replica to send one `KeyChanged` when its copy of `key` is newer than `seen`."""

    number: Count
    """The sender's number for the watch. A later message with this number replaces this one."""
    key: StorageKey
    seen: Context | None = None
    """The version that the watcher has read. None closes the watch."""
    since_ms: Count = 0
    """When the sender's oldest client began to wait (Unix ms). Watches are notified oldest first; 0 skips the queue."""

    checks_key = True


class KeyChanged(PeerMessage, frozen=True, tag=91):
    """Answers a `WatchKey`: the key has changed, so the watcher should read it again."""

    number: Count


class KeyAwaited(PeerMessage, frozen=True, tag=92):
    """Announces that the sender has a blocked pop on a key."""

    bucket: Bucket
    key: Key


class WaitersServed(PeerMessage, frozen=True, tag=94):
    """Answers `AwaitWaiters`, once the replica has stopped waiting for the key's blocked pops."""

    id: Count


class AwaitWaiters(PeerMessage, frozen=True, tag=93):
    """Asks a replica to reply once the blocked pops of `key` have tried to pop from the key's current version."""

    id: Count
    key: StorageKey

    replies = (WaitersServed,)
    checks_key = True


class PauseReply(PeerMessage, frozen=True, tag=96):
    """The answer to a `PauseAsk`."""

    id: Count


class PauseAsk(PeerMessage, frozen=True, tag=95):
    """Asks a member to pause the groups that it leads until the ring changes (`groups.pause`)."""

    id: Count
    ring_version: Count

    replies = (PauseReply,)


StoredCopy = tuple[Hash, Body] | None
"""The digest of a replica's record (0 if it has none), and the record if it was asked for. None is no vote."""


class BulkReadReply(PeerMessage, frozen=True, tag=98):
    """The answer to a `BulkRead`, for as many of its first keys as fit."""

    id: Count
    copies: Annotated[list[StoredCopy], Meta(max_length=BULK_READ_KEYS_MAX)]


class BulkRead(PeerMessage, frozen=True, tag=97):
    """Asks a replica for its copies of many keys (`transactions.bulk_reads`)."""

    id: Count
    ring_version: Count
    keys: Annotated[list[tuple[StorageKey, bool]], Meta(max_length=BULK_READ_KEYS_MAX)]
    """Each key, and whether its record is wanted besides the digest."""

    replies = (BulkReadReply,)

    def check(self, checks: Checks) -> None:
        checks.keys([key for key, _ in self.keys])
