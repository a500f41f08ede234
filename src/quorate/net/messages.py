"""What all messages between nodes have in common."""

from __future__ import annotations

from enum import IntEnum
from typing import Annotated, Final

import msgspec
from msgspec import Meta

from quorate.base.limits import (
    COLLECT_ENTRIES_MAX,
    HOLDS_ENTRIES_MAX,
)
from quorate.base.ranges import (
    Count,
    Small,
    WaitMs,
)


class Status(IntEnum):
    """How a replica answers."""

    OK = 0
    ABSENT = 1
    """There is no record (a read), which is an answer, and counts towards R."""
    STALE_RING = 2
    """The replica goes by a newer ring than the request, which it sends along (`Announcement`), or did before."""
    NOT_REPLICA = 3
    FENCED = 4
    OVERLOADED = 5
    DAMAGED = 6
    """The record there is does not match its checksum. Not an answer: "absent" would be a false one."""
    NOT_READY = 7
    """This replica is being filled anew (a read), or its tree is being rebuilt (an exchange): ask another, or later."""
    CONFLICT = 8
    """The write is stored, but the replica holds something that it should have replaced (`quorum.second_round`)."""
    UNCERTAIN = 9
    """The write is stored, but the replica is being filled, and may lack what the write should replace."""
    WANTS_WHOLE = 10
    """The replica does not hold the record that a `PartialWrite` edits, and needs a `Write`."""
    OUTBID = 11
    """The replica has promised a greater ballot for this register."""
    ANSWERED = 12
    """The write is stored, and its `EarlyResult` has been used."""


NO_PREVIOUS: Final = -1
"""No digest: 0 stands for an absent record."""
Places = Annotated[list[Small], Meta(max_length=max(COLLECT_ENTRIES_MAX, HOLDS_ENTRIES_MAX))]
"""Places in the list of entries of a question."""


class PeerMessage(msgspec.Struct, array_like=True, frozen=True, gc=False):
    pass


class PeerRequest(PeerMessage, frozen=True):
    """A request about keys or partitions."""

    id: Count
    remaining_ms: WaitMs
    ring_version: Count


class PeerReply(PeerMessage, frozen=True):
    id: Count
    status: Small
