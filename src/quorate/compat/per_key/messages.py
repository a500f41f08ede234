"""The messages of CASPaxos for one key."""

from __future__ import annotations

from quorate.base.ranges import Body, Hash, StorageKey
from quorate.net.messages import PeerReply, PeerRequest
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
