"""The stored form of a consensus key (`records`)."""

from typing import Annotated, Final

import msgspec
from msgspec import Meta

from quorate.base.limits import CONSENSUS_OPERATIONS_MAX
from quorate.base.ranges import Body, Count, Hash, Number
from quorate.dynamo.versions.record_types import Operations, Record
from quorate.values.intent_types import Pending, Trace


class Ballot(msgspec.Struct, array_like=True, frozen=True, gc=False, order=True):
    """Orders the writes of one consensus key. Ballots compare field by field.

    The first three fields are a leader's *term*, and `step` numbers its writes in that term.
    """

    ring_version: Count = 0
    round: Count = 0
    proposer: Hash = 0
    """The leader's member number. Release 0.10 stores an actor id here (`dynamo.versions.actor`)."""
    step: Count = 0
    """Numbers the leader's writes within its term."""


NO_BALLOT: Final = Ballot()
"""The ballot of a record that comes from a backup, or from before its bucket had `conflicts=none`."""


class ForwardResult(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """The result of a write that another node forwarded, kept to answer a resend of that write (`completions`)."""

    number: Count
    attempt: Count
    reply: Body
    """The encoded `PutResult`; empty if this attempt was refused."""


class Sender(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """The stored results of the writes that one member has forwarded to this key."""

    member: Number
    incarnation: Count
    floor: Count
    """The member has stopped waiting for its writes with numbers below this, so their results are dropped."""
    results: tuple[ForwardResult, ...]


class ConsensusHead(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """The first fields of a `ConsensusRecord`, for reading its ballot and operation ids without decoding its value."""

    clock: msgspec.Raw
    siblings: msgspec.Raw
    elements: msgspec.Raw
    ballot: Ballot
    operations: tuple[int, ...]


class ConsensusRecord(Record, frozen=True):
    """The record of a key in a `conflicts=none` bucket. Its last three fields are encoded only when needed."""

    ballot: Ballot = NO_BALLOT
    operations: Annotated[tuple[Hash, ...], Meta(max_length=CONSENSUS_OPERATIONS_MAX)] = ()
    """The operation ids of the latest writes, by which a retry is recognised."""
    refused: Operations = ()
    """The ids of retried writes whose condition failed. A delayed earlier attempt of such a write must not run."""
    senders: tuple[Sender, ...] = ()
    """The stored results of forwarded writes, by the member that forwarded them."""
    pending: Pending | None = None
    """The pending write and the commit decisions of unfinished transactions (`values.transactions.protocol`)."""
    trace: Trace = 0
    """Flags that show whether a multi-key transaction has ever written this key (`values.transactions.traces`)."""
