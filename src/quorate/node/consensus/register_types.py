"""The stored form of a *register*: a key of a `conflicts=none` bucket, which changes by CASPaxos (`registers`)."""

from __future__ import annotations

from typing import Annotated, Final

import msgspec
from msgspec import Meta

from quorate.base.limits import REGISTER_OPERATIONS_MAX
from quorate.base.ranges import Body, Count, Hash, Number
from quorate.dynamo.versions.record_types import Operations, Record
from quorate.node.transactions.intent_types import Pending, Trace


class Ballot(msgspec.Struct, array_like=True, frozen=True, gc=False, order=True):
    """Orders the writes of one register. Ballots compare field by field.

    A proposer starts a new `round` with a prepare phase, and then numbers its writes in that round by `step`.
    """

    ring_version: Count = 0
    round: Count = 0
    proposer: Hash = 0
    """The proposing member, and which start of its store this is (`node.peers.incarnations`), encoded as an actor."""
    step: Count = 0


NO_BALLOT: Final = Ballot()
"""The ballot of a record that comes from a backup, or from before its bucket had `conflicts=none`."""


class ForwardResult(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """A completion record: the stored result of a forwarded write (`completions`)."""

    number: Count
    attempt: Count
    reply: Body
    """The encoded `PutResult`; empty if this attempt was refused."""


class Sender(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """The completion records of one member that forwards writes to this key."""

    member: Number
    incarnation: Count
    floor: Count
    """The member no longer waits for any write with a lower number."""
    results: tuple[ForwardResult, ...]


class Register(Record, frozen=True):
    """The record of a key in a `conflicts=none` bucket. Its last three fields are encoded only when needed."""

    ballot: Ballot = NO_BALLOT
    operations: Annotated[tuple[Hash, ...], Meta(max_length=REGISTER_OPERATIONS_MAX)] = ()
    """The operation ids of the last writes, to recognise repeated ones."""
    refused: Operations = ()
    """The ids of repeated writes whose condition failed. An earlier attempt that arrives late must not run."""
    senders: tuple[Sender, ...] = ()
    """The completion records of forwarded writes."""
    pending: Pending | None = None
    """The pending write and the commit decisions of unfinished transactions (`node.transactions.protocol`)."""
    trace: Trace = 0
    """Shows that a multi-key transaction has written this key (`node.transactions.traces`)."""
