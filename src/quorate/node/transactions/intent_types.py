"""What transactions store in registers and send with puts."""

from __future__ import annotations

from typing import Annotated

import msgspec
from msgspec import Meta

from quorate.base.limits import (
    COMMIT_RECORDS_MAX,
)
from quorate.base.ranges import Body, Bucket, Count, Hash, Key, Number, WaitMs
from quorate.dynamo.versions.record_types import VersionVector

KeyName = tuple[Bucket, Key]


class Intent(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """A transaction holds this key (`node.transactions.protocol`)."""

    transaction: Hash
    coordinator: Number
    primary: KeyName
    version: VersionVector
    """The primary's clock that the commit expects."""
    patience_ms: Count = 0
    """How long a healthy coordinator may need."""
    now_ms: Count = 0
    ttl_ms: Count = 0
    """The time and the bucket's `ttl` when the intent was stored."""
    write: Body = b""
    """An encoded `PutRequest`. Empty: the key was only read."""


class CommitRecord(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """In a primary: the transaction is committed, and these keys may still have its intents."""

    transaction: Hash
    keys: tuple[KeyName, ...]


class Pending(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """What unfinished transactions keep in a register."""

    intent: Intent | None = None
    marks: Annotated[tuple[CommitRecord, ...], Meta(max_length=COMMIT_RECORDS_MAX)] = ()


class Step(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """Makes a put a step of a transaction. `node.transactions.protocol` lists the actions."""

    action: Annotated[int, Meta(ge=1, le=12)]
    transaction: Hash = 0
    """In a `RESERVE`: the number of the member that runs it."""
    ticket: Hash = 0
    intent: Intent | None = None
    keys: tuple[KeyName, ...] = ()
    """The written keys other than the primary: for the mark. A `GUARD` names the primary."""
    finished: Annotated[tuple[Hash, ...], Meta(max_length=COMMIT_RECORDS_MAX)] = ()
    """The transactions whose marks are to be removed."""
    lease_ms: WaitMs = 0
    """Of a turn. In an `APPLY`: its sender sees to the sync after about this time."""


Trace = Annotated[int, Meta(ge=0, le=7)]
"""See `node.transactions.traces`."""
