"""The structs that transactions store in `conflicts=none` records. `values.transactions.protocol`
explains how they are used."""

from typing import Annotated

import msgspec
from msgspec import Meta

from quorate.base.limits import COMMIT_RECORDS_MAX
from quorate.base.ranges import Body, Bucket, Count, Hash, Key, Number
from quorate.dynamo.versions.record_types import VersionVector

KeyName = tuple[Bucket, Key]


class Intent(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """Reserves a key for a transaction, and holds the pending write. `primary` names the key whose record shows whether
    the transaction has committed."""

    transaction: Hash
    coordinator: Number
    primary: KeyName
    version: VersionVector
    """The clock that the primary key must still have for the commit to succeed."""
    patience_ms: Count = 0
    """How long a healthy coordinator may need to commit. Other nodes may abort the transaction after that."""
    now_ms: Count = 0
    ttl_ms: Count = 0
    """The Unix time and the bucket's default TTL when the intent was stored. The write is applied with these values."""
    write: Body = b""
    """The write to apply on commit (`values.flat_writes`); empty if the transaction only read this key."""


class CommitRecord(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """Shows that a transaction has committed. It is stored in the one key that decides the transaction (the primary).

    `keys` are the other written keys, which may still hold the transaction's pending writes.
    """

    transaction: Hash
    keys: tuple[KeyName, ...]


class Pending(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """The state of unfinished transactions in one key's record."""

    intent: Intent | None = None
    commit_records: Annotated[tuple[CommitRecord, ...], Meta(max_length=COMMIT_RECORDS_MAX)] = ()


Trace = Annotated[int, Meta(ge=0, le=7)]
"""Flags in a key's record, which show that a multi-key transaction has written the key
(`values.transactions.traces`)."""
