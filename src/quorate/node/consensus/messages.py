"""The CASPaxos messages for `conflicts=none` keys (`registers`), and those that watch such keys (`watches`)."""

from __future__ import annotations

from quorate.base.ranges import (
    Body,
    Bucket,
    Count,
    Hash,
    Key,
    StorageKey,
)
from quorate.dynamo.versions.record_types import Context
from quorate.net.messages import PeerMessage, PeerReply, PeerRequest
from quorate.node.consensus.register_types import NO_BALLOT, Ballot


class RegisterAsk(PeerRequest, frozen=True, tag=57):
    """Ask a replica to promise `ballot` and to send its record; with `NO_BALLOT`, only to send its record."""

    key: StorageKey
    ballot: Ballot
    digest: Hash
    """The digest of the sender's own copy. A replica with the same copy does not send it back."""
    synced: bool = False
    """If true, the replica syncs its copy before it replies, because a transaction depends on it."""

    is_light = True
    checks_key = True


class RegisterAccept(PeerRequest, frozen=True, tag=58):
    """Ask a replica to accept `body`, an encoded register that includes its ballot."""

    key: StorageKey
    body: Body
    synced: bool = False
    """If true, the replica syncs the record before it replies, because a transaction depends on it."""

    is_light = True
    checks_key = True


class RegisterReply(PeerReply, frozen=True, tag=59):
    """The answer to a `RegisterAsk` or a `RegisterAccept`."""

    promised: Ballot = NO_BALLOT
    """The highest ballot that the replica has promised or accepted. In a refusal, the proposer must exceed it."""
    digest: Hash = 0
    body: Body = b""
    """The replica's copy; empty if it has none, or the same one as the proposer."""
    votes: bool = False
    """True if the replica's copy counts towards a majority. False if the replica has promised a higher ballot."""

    is_light = True


class Renewal(PeerMessage, frozen=True, tag=60):
    """Asks a member to propose a new ring version. The sender has lost its Paxos state, and needs one to vote again."""

    ring_version: Count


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
    """The answer to a `WatchKey`."""

    number: Count


class KeyAwaited(PeerMessage, frozen=True, tag=92):
    """Announces that the sender has a blocked pop on a key. Sent from level 10."""

    bucket: Bucket
    key: Key


class WaitersServed(PeerMessage, frozen=True, tag=94):
    """The answer to `AwaitWaiters`."""

    id: Count


class AwaitWaiters(PeerMessage, frozen=True, tag=93):
    """Ask a replica to reply when the blocked pops of `key` have tried its current version. Sent from level 10."""

    id: Count
    key: StorageKey

    replies = (WaitersServed,)
    checks_key = True
