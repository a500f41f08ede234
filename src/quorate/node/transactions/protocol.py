"""Transactions over several registers: what the data layer asks of a node, and the steps that nodes send each other.

1. `PREPARE` or `GUARD` puts an *intent* on every key but one, on condition that the key is still as it was read. An
   intent names the transaction, its remaining key (the *primary*), and the version that the primary must have.
2. `COMMIT` writes the primary on the same condition, and adds a *mark*. This one write decides the transaction.
3. `APPLY` or `DISCARD` removes the intents. Then `FORGET` removes the mark.

So the primary always tells the verdict: with the mark, the transaction is committed. Without it, the transaction is
open while the primary has the expected version, and aborted afterwards. Any node can `ABORT` it by giving the primary a
new version. `node.transactions.intents` has the rules of each step, and docs/internals/transactions.md the reasons.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import TYPE_CHECKING, Final, NamedTuple, Protocol

from quorate.dynamo.versions.record_types import Context, KeyName, Step
from quorate.node.crdt.changes import Outcomes, adopts

if TYPE_CHECKING:
    from quorate.base.failure import Failure
    from quorate.dynamo.quorum.requests import GetResult, PutReply, PutRequest
    from quorate.node.pages.adoption import Builder

# The actions of a `dynamo.versions.record_types.Step`.
PREPARE: Final = 1
"""Store the put as an intent."""
GUARD: Final = 2
"""Store an intent that writes nothing, for a key that was only read."""
COMMIT: Final = 3
CHECK: Final = 4
"""Ask the primary for the verdict. The put's context is the version that the commit expects."""
ABORT: Final = 5
"""The same, but abort the transaction if it is still open."""
CONCLUDE: Final = 6
"""An `ABORT` by the transaction's own coordinator, whose `COMMIT` got no answer."""
APPLY: Final = 7
DISCARD: Final = 8
FORGET: Final = 9
RESERVE: Final = 10
"""Wait for a turn at the key (`node.transactions.lock_table`), and read it. With `w=1`, a guess is enough."""
RELEASE: Final = 11
"""Give up the turn."""
WRITE: Final = 12
"""An ordinary put that uses the turn."""

NO_VERSION: Final = {1: 1}
"""No key has it: member 0 does not exist."""

# Verdicts, as the only outcome of `CHECK`, `ABORT` and `CONCLUDE`.
OPEN: Final = 0
COMMITTED: Final = 1
ABORTED: Final = 2


def is_ordinary(step: Step | None) -> bool:
    """True if a put with this step is a write like any other."""
    return step is None or step.action == WRITE


def needs_lasting_marks(step: Step | None) -> bool:
    """True if the step is impossible while `conflicts` is being changed, which removes all intents and marks."""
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
        return not step.lease_ms  # With a lease, its sender sees to the sync before it removes the mark.
    return step.action in (PREPARE, GUARD, CHECK, ABORT, CONCLUDE)


def primary_of(writes: Sequence[PutRequest]) -> PutRequest:
    """Transactions on the same keys choose the same primary, so they meet at the intents and one of them goes on.

    A write that adopts a tree cannot be an intent (`node.pages.adoption`).
    """
    conditional = [write for write in writes if write.condition]
    return min(
        conditional, key=lambda write: (not adopts(write.changes), write.delivery is None, write.bucket, write.key)
    )


class CommitRequest(NamedTuple):
    writes: Sequence[PutRequest]
    """One for each key. At least one has the condition `IF_UNCHANGED`. Those without it replace whatever is there.

    If one has a `delivery`, it is the primary, and its receipt shows the outcome for longer than the mark does.
    """
    reads: Mapping[KeyName, Context]
    """Other keys, which must still be as they were read."""
    ticket: int = 0
    """Of the turns that the transaction has reserved."""
    waited_ms: int = 0
    """Since its first attempt. Other transactions are that much more patient with it."""


class CommitResult(NamedTuple):
    done: bool
    """False: nothing was written, and another attempt may succeed."""
    outcomes: Sequence[Outcomes] = ()
    """Of the first change of each write but the primary's."""
    refused: Sequence[KeyName] = ()
    """The keys that had changed or were taken, as far as that is known."""


class Watch(Protocol):
    """Reports a change of one key."""

    def wait(self, seen: Context, since_ms: int) -> None:
        """Wake once, when the key has a newer version than `seen`. The wake may be lost, or come without a change.

        Watches with a `since_ms` wake one at a time, the lowest first. The next `wait` or `close` ends the turn.
        """
        ...

    def close(self) -> None: ...


class Transactions(Protocol):
    """What a node offers beyond requests for single keys."""

    def commit(self, request: CommitRequest, reply: Callable[[CommitResult | Failure], None]) -> None:
        """Write all keys or none, at one moment between the call and the reply."""
        ...

    def guess(self, key: KeyName) -> GetResult | None:
        """This node's own copy, which may be outdated or undecided. None: use a get."""
        ...

    def reserve(
        self, key: KeyName, ticket: int, lease_ms: int, may_guess: bool, reply: Callable[[GetResult | None], None]
    ) -> None:
        """Read a key, and hold back other writers until this ticket writes it, or for `lease_ms`.

        The lowest ticket goes first. None: it has failed, and a plain get tells why.
        """
        ...

    def release(self, keys: Sequence[KeyName], ticket: int) -> None:
        """End these reservations early."""
        ...

    def label(self, request: PutRequest) -> tuple[PutRequest, Callable[[], None]]:
        """`request` with a delivery, so that repeats count as one write (`node.consensus.completions`), and what ends
        them."""
        ...

    def inquiry(self, labelled: PutRequest) -> PutRequest:
        """A put that is `done` if `labelled` was, and otherwise stops it. For another try, pass the last inquiry."""
        ...

    def attend(self, request: PutRequest, reply: PutReply, has_left: Callable[[], bool]) -> tuple[PutRequest, PutReply]:
        """The arguments for a put that takes nothing once its client has left, if it is a pop or GETDEL."""
        ...

    def bucket_epoch(self, bucket: bytes) -> int:
        """It changes when the bucket is deleted or replaced."""
        ...

    def receipts_last_ms(self) -> int:
        """After this time, a receipt may have been collected with the tombstone that holds it."""
        ...

    def builder(self) -> Builder | None:
        """How to write a large collection in steps. None: this node makes no pages."""
        ...

    def watch(self, key: KeyName, wake: Callable[[], None]) -> Watch: ...
