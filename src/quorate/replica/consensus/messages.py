"""The consensus messages that the replicas (*voters*) of a replica group exchange. A node handles them only if it uses
the sender's ring version."""

from typing import Annotated, Final

import msgspec
from msgspec import Meta

from quorate.base.errors import PeerError
from quorate.base.limits import REPLICAS_MAX
from quorate.base.ranges import Body, Count, Hash, Number, StorageKey
from quorate.dynamo.quorum.messages import ForwardReply
from quorate.net.checks import Checks
from quorate.net.codec import weigh_entries
from quorate.net.messages import LIGHT_BYTES, PeerMessage, PeerReply, PeerRequest
from quorate.values.consensus.record_types import NO_BALLOT, Ballot
from quorate.values.crdt.messages import Edits, weigh_edits

TERM_ENDS_MAX: Final = 4
REPLIES_MAX: Final = 256
Voters = Annotated[tuple[Number, ...], Meta(min_length=1, max_length=REPLICAS_MAX)]
"""A group's replicas in ascending order. This is also the group's name."""


class LoggedPublication(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """The messages and keyspace events of an entry's writes. Since level 14."""

    parts: list[Body]
    """An encoded list of messages for each write."""
    early_members: Annotated[tuple[Number, ...], Meta(max_length=REPLICAS_MAX)] = ()
    """The followers that serve their own subscribers as soon as they have stored the entry, for an early reply."""
    age_ms: Count = 0
    """If not 0, the entry was committed at least this long before it was sent."""


class Entry(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """An entry in a replica group's log: the records that the leader wrote in one iteration of its event loop."""

    ballot: Ballot
    """Identifies the entry: the leader's term, with the entry's number in the field `step`. Each of the entry's records
    contains this ballot too."""
    records: dict[StorageKey, Body]
    needs_sync: bool = False
    """True if the entry must be synced to disk before it is applied. Other entries must be too, except in a group so
    small that a majority needs all its voters."""
    has_transaction: bool = False
    """True if the entry has writes of a multi-key transaction. Such entries wait while a backup pauses transactions."""
    publication: LoggedPublication | None = None


def _check_entries(previous: Ballot, entries: list[Entry], checks: Checks) -> None:
    for entry in entries:
        if entry.ballot.step != previous.step + 1 or entry.ballot < previous:
            raise PeerError("a peer sent the entries of a group out of order")
        previous = entry.ballot
        checks.keys(entry.records)


class GroupMessage(PeerMessage, frozen=True):
    """The base class of the messages within one replica group, which `voters` identifies."""

    ring_version: Count
    voters: Voters


class Prepare(GroupMessage, frozen=True, tag=200):
    """Asks a voter to promise that it accepts nothing from a term below `term`."""

    term: Ballot
    last: Ballot
    """The ballot of the sender's last log entry. A voter sends its own entries back only if its log ends later."""

    is_light = True


class Promise(GroupMessage, frozen=True, tag=201):
    """The answer to a `Prepare`. If `promised` is above the prepared term, it is a refusal."""

    promised: Ballot
    remembers: bool
    """False if the voter may have lost entries that it once accepted."""
    last: Ballot
    previous: Ballot
    """The ballot of the entry before `entries`. It is the candidate's last entry if the voter has that entry, and
    otherwise the last entry that the voter has dropped from its log."""
    entries: list[Entry]
    term_ends: Annotated[tuple[Ballot, ...], Meta(max_length=TERM_ENDS_MAX)] = ()
    """As in `Accept`. A former leader that takes over again needs it to answer its open writes."""

    def weigh(self) -> int:
        """The estimated size of this message in bytes."""
        return LIGHT_BYTES + weigh_entries(self.entries)

    def check(self, checks: Checks) -> None:
        _check_entries(self.previous, self.entries, checks)


class Accept(GroupMessage, frozen=True, tag=202):
    """Sends a voter the leader's log entries after the entry `previous`. A message without entries checks that the
    sender is still the leader."""

    term: Ballot
    serial: Count
    """The number of the leader's round of `Accept` messages, counted within this term. The answer repeats the
    number."""
    previous: Ballot
    entries: list[Entry]
    floor: Ballot
    """The ballot of the last entry that the leader has dropped from its log."""
    stable: Count
    """The number of the last entry that voters may apply to their storage."""
    syncs: bool = False
    """True if the voter must sync its disk before it answers."""
    applies: bool = False
    """True if the voter must first apply the entries up to `stable`."""
    term_ends: Annotated[tuple[Ballot, ...], Meta(max_length=TERM_ENDS_MAX)] = ()
    """The last entry of each recent term (`Tail.term_ends`). It is sent only if the voter may have to skip entries."""
    early_replies: Annotated[tuple[ForwardReply, ...], Meta(max_length=REPLIES_MAX)] = ()
    """Replies to the requests that the voter forwarded to the leader. They are valid only if the voter accepts this
    message."""
    wants_answer: bool = True

    def weigh(self) -> int:
        """The estimated size of this message in bytes."""
        size_bytes = LIGHT_BYTES + weigh_entries(self.entries)
        for reply in self.early_replies:
            size_bytes += reply.weigh()
        return size_bytes

    def check(self, checks: Checks) -> None:
        _check_entries(self.previous, self.entries, checks)


class EditedRecord(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """A large record in an entry, as the edits that turn the key's previous record into it."""

    entry_number: Count
    key: StorageKey
    edits: Edits
    digest: Hash
    """The digest of the record after the edits."""


class EditedAccept(Accept, frozen=True, tag=209):
    """An `Accept` whose entries have empty bodies in place of the `edited` records (`record_edits`). Since level 16."""

    edited: tuple[EditedRecord, ...] = ()

    def weigh(self) -> int:
        """The estimated size of this message in bytes."""
        return super().weigh() + sum([LIGHT_BYTES + len(one.key) + weigh_edits(one.edits) for one in self.edited])

    def check(self, checks: Checks) -> None:
        super().check(checks)
        checks.keys([one.key for one in self.edited])


class Accepted(GroupMessage, frozen=True, tag=203):
    """The answer to an `Accept`. A voter refuses if it has promised a higher term, or lacks the `previous` entry."""

    promised: Ballot
    serial: Count
    last: Ballot
    is_refusal: bool = False
    synced: Count = 0
    """The number of the last entry of this term that the voter has synced to disk."""
    applied: Count = 0
    """The number of the last entry whose records the voter has applied to its storage and synced to disk."""
    is_read_only: bool = False
    """True if the voter's disk is full. The voter then still helps to decide earlier terms' entries, but accepts no new
    records."""

    is_light = True


class LeaderSynced(GroupMessage, frozen=True, tag=208):
    """Reports that the leader has synced its log up to the entry `last`. Since level 16."""

    last: Ballot
    early_replies: Annotated[tuple[ForwardReply, ...], Meta(max_length=REPLIES_MAX)]
    """Replies to the requests that the voter forwarded. They are valid once the voter has synced that entry too."""

    def weigh(self) -> int:
        """The estimated size of this message in bytes."""
        return LIGHT_BYTES + sum([reply.weigh() for reply in self.early_replies])


class Hurry(GroupMessage, frozen=True, tag=204):
    """Asks a voter to become the leader if the group has none, and to get the pending entries decided and ready to
    apply, because the sender is waiting for them."""

    term: Ballot = NO_BALLOT
    """The highest term that the sender has promised, or `NO_BALLOT` if it is not an active voter of the group."""

    is_light = True


class Drained(GroupMessage, frozen=True, tag=205):
    """Answers a `Hurry`: the replica group has handed over all keys that the running ring change moves to other
    groups."""

    is_light = True


class LoadReply(PeerReply, frozen=True, tag=207):
    """The answer to a `LoadAsk`."""

    body: Body = b""

    is_light = True


class LoadAsk(PeerRequest, frozen=True, tag=206):
    """Asks a voter for its stored record of a key. The reply omits the record if it matches `digest`."""

    key: StorageKey
    digest: Hash

    replies = (LoadReply,)
    is_light = True
    checks_key = True
