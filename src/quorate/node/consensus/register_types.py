"""The stored form of a register."""

from __future__ import annotations

from typing import Annotated, Final

import msgspec
from msgspec import Meta

from quorate.base.limits import (
    REGISTER_OPERATIONS_MAX,
)
from quorate.base.ranges import Body, Count, Hash, Number
from quorate.dynamo.versions.record_types import Operations, Record
from quorate.node.transactions.intent_types import Pending, Trace


class Ballot(msgspec.Struct, array_like=True, frozen=True, gc=False, order=True):
    """The place of a write among all writes of a register (`node.consensus.registers`): the fields are compared in
    their order.

    A proposer takes a new `round` by asking the replicas, and then makes one `step` after the other in it.
    """

    ring_version: Count = 0
    round: Count = 0
    proposer: Hash = 0
    """Like an actor: the member, and the incarnation of its store."""
    step: Count = 0


NO_BALLOT: Final = Ballot()
"""Of a record that was written before its bucket was one without conflicts, or comes from a backup."""


class ForwardResult(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """The result of a forwarded write (`node.consensus.completions`)."""

    number: Count
    attempt: Count
    reply: Body
    """An encoded `PutResult`. Empty: this attempt was refused."""


class Sender(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """The receipts of one member that forwards writes."""

    member: Number
    incarnation: Count
    floor: Count
    """The member has finished its writes with lower numbers."""
    receipts: tuple[ForwardResult, ...]


class Register(Record, frozen=True):
    """The record of a key in a bucket without conflicts. Decoded as a `Record`, it has no ballot."""

    ballot: Ballot = NO_BALLOT
    operations: Annotated[tuple[Hash, ...], Meta(max_length=REGISTER_OPERATIONS_MAX)] = ()
    """The operation ids of the last writes, to recognise repeated ones."""
    refused: Operations = ()
    """Repeated writes whose condition was not met. An earlier attempt that arrives late must not be done."""
    senders: tuple[Sender, ...] = ()
    """It is not encoded while it is empty."""
    pending: Pending | None = None
    """It is encoded only if it is there."""
    trace: Trace = 0
    """It is not encoded while it is 0."""
