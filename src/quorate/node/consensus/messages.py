"""The messages of consensus on registers."""

from __future__ import annotations

from quorate.base.ranges import (
    Body,
    Count,
    Hash,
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
    """Of the sender's own record: a replica that has the same one does not send it back."""
    synced: bool = False
    """As in `RegisterAccept`, of the record that the replica has."""

    is_light = True
    checks_key = True


class RegisterAccept(PeerRequest, frozen=True, tag=58):
    """Ask a replica to accept `body`, a register with its ballot."""

    key: StorageKey
    body: Body
    synced: bool = False
    """A transaction depends on it: reply only when it is on the disk."""

    is_light = True
    checks_key = True


class RegisterReply(PeerReply, frozen=True, tag=59):
    """The answer to a `RegisterAsk` or a `RegisterAccept`."""

    promised: Ballot = NO_BALLOT
    """The greatest ballot that the sender has promised or accepted, if that is why it refuses."""
    digest: Hash = 0
    body: Body = b""
    """The record, unless the proposer has the same one."""
    votes: bool = False
    """Does the record count as a vote of this replica? Not if it has promised a greater ballot."""

    is_light = True


class Renewal(PeerMessage, frozen=True, tag=60):
    """Ask a member to give the ring a new version, so that the sender may vote again."""

    ring_version: Count


class WatchKey(PeerMessage, frozen=True, tag=90):
    """Ask a replica for one `KeyChanged` when it holds a newer version than `seen`."""

    number: Count
    """The sender's number for the watch. A later message with this number replaces this one."""
    key: StorageKey
    seen: Context | None = None
    """None closes the watch."""
    since_ms: Count = 0
    """When the sender's oldest client began to wait, in Unix time. 0: the watch needs no turn."""

    checks_key = True


class KeyChanged(PeerMessage, frozen=True, tag=91):
    """The answer to a `WatchKey`."""

    number: Count
