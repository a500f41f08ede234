"""The commit protocol for transactions over several registers: its steps, and its interface to the data layer.

1. `PREPARE` or `GUARD` stores an *intent* in every key but one, if the key is still as it was read. An intent names the
   transaction, its remaining key (the *primary*), and the version that the primary must have.
2. `COMMIT` writes the primary on the same condition, and adds a *commit record*. This write decides the transaction.
3. `APPLY` or `DISCARD` removes the intents. Then `FORGET` removes the commit record.

So the primary always has the verdict. With the commit record, the transaction is committed. Without it, it is open
while the primary has the expected version, and aborted afterwards. Any node can `ABORT` it by giving the primary a new
version. `intents` implements each step, and docs/internals/transactions.md gives the reasons.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Final, NamedTuple, Protocol

from quorate.base.failure import Failure
from quorate.dynamo.quorum.requests import GetResult, Outcomes, PutReply
from quorate.dynamo.versions.record_types import Context
from quorate.node.crdt.changes import adopts
from quorate.node.pages.adoption import Builder
from quorate.node.requests import PutRequest
from quorate.node.transactions.intent_types import KeyName, Step

# The actions of a `node.transactions.intent_types.Step`.
PREPARE: Final = 1
"""Store the put as an intent."""
GUARD: Final = 2
"""Store an intent that writes nothing, for a key that was only read."""
COMMIT: Final = 3
CHECK: Final = 4
"""Ask the primary for the verdict. The put's context is the version that the commit expects."""
ABORT: Final = 5
"""Ask the primary for the verdict, and abort the transaction if it is still open."""
CONCLUDE: Final = 6
"""An `ABORT` by the transaction's own coordinator, whose `COMMIT` got no answer."""
APPLY: Final = 7
DISCARD: Final = 8
FORGET: Final = 9
RESERVE: Final = 10
"""Wait for the key's lock (`lock_table`), and read the key. With `w=1`, a speculative read is enough."""
RELEASE: Final = 11
"""Release the key's lock without writing."""
WRITE: Final = 12
"""An ordinary put by the holder of the key's lock. It also releases the lock."""

NO_VERSION: Final = {1: 1}
"""A version that no key has, because member 0 does not exist."""

# Verdicts, as the only outcome of `CHECK`, `ABORT` and `CONCLUDE`.
OPEN: Final = 0
COMMITTED: Final = 1
ABORTED: Final = 2


def is_ordinary(step: Step | None) -> bool:
    """True if a put with this step is an ordinary write, not a part of the commit protocol."""
    return step is None or step.action == WRITE


def needs_commit_records(step: Step | None) -> bool:
    """True if the step is impossible while `conflicts` changes, which removes all intents and commit records."""
    return step is not None and step.action in (PREPARE, GUARD, COMMIT, CONCLUDE)


def needs_sync(step: Step | None) -> bool:
    """True if a majority must have synced the register before this step is answered, whatever the `durability`.

    Other keys change because of the answer, and could keep that change through a power failure. `DISCARD` and `FORGET`
    need no sync, because recovery repeats them. Neither does the commit of a transaction that writes one key.
    """
    if step is None:
        return False
    if step.action == COMMIT:
        return bool(step.keys)
    if step.action == APPLY:
        return not step.lease_ms  # A nonzero `lease_ms` means that the sender syncs later.
    return step.action in (PREPARE, GUARD, CHECK, ABORT, CONCLUDE)


def primary_of(writes: Sequence[PutRequest]) -> PutRequest:
    """Choose the primary. Transactions on the same keys choose the same one, so one of them always proceeds.

    A write that adopts a tree of pages comes first, because it cannot be an intent (`node.pages.adoption`).
    """
    conditional = [write for write in writes if write.condition]
    return min(
        conditional, key=lambda write: (not adopts(write.changes), write.delivery is None, write.bucket, write.key)
    )


class CommitRequest(NamedTuple):
    writes: Sequence[PutRequest]
    """One put for each written key. At least one has the condition `IF_UNCHANGED`; the others may be unconditional.

    A put from `Transactions.label` becomes the primary, so that its stored reply shows the outcome to a retry.
    """
    reads: Mapping[KeyName, Context]
    """The keys that were only read, with the versions that they must still have."""
    ticket: int = 0
    """The number under which the transaction holds locks (`lock_table`); 0 if it has none."""
    waited_ms: int = 0
    """Time since the first attempt. Other writers wait that much longer before they abort this transaction."""


class CommitResult(NamedTuple):
    done: bool
    """True if the transaction committed. Otherwise nothing was written, and another attempt may succeed."""
    outcomes: Sequence[Outcomes] = ()
    """The outcome of the first change in each write, except the primary's."""
    refused: Sequence[KeyName] = ()
    """The keys that are known to have changed, or to be held by another transaction."""


class Watch(Protocol):
    """Reports a change of one key."""

    def wait(self, seen: Context, since_ms: int) -> None:
        """Wake once, when the key has a newer version than `seen`. The wake may be lost, or come without a change.

        Watches with a `since_ms` wake one at a time, oldest first. Calling `wait` or `close` lets the next one wake.
        """
        ...

    def close(self) -> None: ...


class Transactions(Protocol):
    """The node's operations that the data layer needs for transactions and blocking commands."""

    def commit(self, request: CommitRequest, reply: Callable[[CommitResult | Failure], None]) -> None:
        """Write all keys or none, at one moment between the call and the reply."""
        ...

    def read_speculatively(self, key: KeyName) -> GetResult | None:
        """Read this node's own copy, which may be outdated or undecided. If it returns None, use a get."""
        ...

    def reserve(
        self, key: KeyName, ticket: int, lease_ms: int, may_speculate: bool, reply: Callable[[GetResult | None], None]
    ) -> None:
        """Lock a key and read it. Other writers wait until this ticket writes the key, or for `lease_ms`.

        The lowest ticket goes first. On a failure the reply is None, and a plain get shows the reason.
        """
        ...

    def release(self, keys: Sequence[KeyName], ticket: int) -> None:
        """Release the ticket's locks on these keys before their leases end."""
        ...

    def label(self, request: PutRequest) -> tuple[PutRequest, Callable[[], None]]:
        """Label `request` so that its repeats count as one write. Call the returned function when they are over."""
        ...

    def inquiry(self, labelled: PutRequest) -> PutRequest:
        """Return a put that is `done` if `labelled` ran, and otherwise cancels it. To ask again, pass that put."""
        ...

    def attend(self, request: PutRequest, reply: PutReply, has_left: Callable[[], bool]) -> tuple[PutRequest, PutReply]:
        """Wrap a pop or GETDEL and its reply callback, so that it removes nothing once its client has disconnected."""
        ...

    def bucket_epoch(self, bucket: bytes) -> int:
        """Return the id that changes whenever the bucket is deleted or replaced (`node.buckets.bucket_epochs`)."""
        ...

    def completion_records_last_ms(self) -> int:
        """Return how long a labelled put's reply surely stays stored. Later it may be removed with a tombstone."""
        ...

    def builder(self) -> Builder | None:
        """Return the builder that writes large collections in steps, or None if this node makes no pages."""
        ...

    def watch(self, key: KeyName, wake: Callable[[], None]) -> Watch: ...
