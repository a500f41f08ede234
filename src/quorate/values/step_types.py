"""The steps of a transaction. Each is sent to its key in a `TransactionStep` or `TransactionWrite`.

`values.transactions.protocol` explains their order. A `ticket` is the number under which the transaction holds locks
(`node.consistent.lock_table`), or 0 if it has none.
"""

from typing import Annotated

import msgspec
from msgspec import Meta

from quorate.base.limits import COMMIT_RECORDS_MAX
from quorate.base.ranges import Body, Hash, Number, WaitMs
from quorate.values.intent_types import Intent, KeyName

Finished = Annotated[tuple[Hash, ...], Meta(max_length=COMMIT_RECORDS_MAX)]
"""The transactions whose commit records a step removes."""


class _Step(msgspec.Struct, array_like=True, frozen=True, gc=False):
    pass


class Prepare(_Step, frozen=True, tag=1):
    """Store the put as an intent."""

    intent: Intent
    ticket: Hash = 0


class Guard(_Step, frozen=True, tag=2):
    """Store an intent that writes nothing, for a key that was only read."""

    intent: Intent
    ticket: Hash = 0


class Commit(_Step, frozen=True, tag=3):
    """Write the primary key and add the commit record, which decides the transaction."""

    transaction: Hash
    ticket: Hash = 0
    keys: tuple[KeyName, ...] = ()
    """The transaction's other written keys."""
    finished: Finished = ()


class Check(_Step, frozen=True, tag=4):
    """Ask the primary key whether the transaction is committed, aborted or still open. Its `context` is the version
    that the commit expects."""

    transaction: Hash


class Abort(_Step, frozen=True, tag=5):
    """Like `Check`, but abort the transaction if it is still open."""

    transaction: Hash


class Conclude(_Step, frozen=True, tag=6):
    """An `Abort` by the transaction's own coordinator, whose `Commit` got no answer."""

    transaction: Hash


class Apply(_Step, frozen=True, tag=7):
    """Apply the write in the key's intent, and remove the intent."""

    transaction: Hash
    syncs_later: bool = False
    """True if the sender will request the disk sync later."""


class Discard(_Step, frozen=True, tag=8):
    """Remove the key's intent without applying it."""

    transaction: Hash


class Forget(_Step, frozen=True, tag=9):
    """Remove the commit records of finished transactions."""

    finished: Finished


class Reserve(_Step, frozen=True, tag=10):
    """Wait for the key's lock, and read the key."""

    member: Number
    """The node that runs the transaction."""
    ticket: Hash
    lease_ms: WaitMs
    may_speculate: bool = False
    """True if the read may skip the Paxos round, and so return a value that is still undecided."""


class Release(_Step, frozen=True, tag=11):
    """Release the key's lock without writing."""

    ticket: Hash


class LockedWrite(_Step, frozen=True, tag=12):
    """An ordinary put by the holder of the key's lock. It also releases the lock."""

    ticket: Hash


class CommitAll(_Step, frozen=True, tag=13):
    """Commit without intents, because all keys are in one replica group (`node.consistent.groups.commits`)."""

    puts: Body
    """The encoded list of the other keys' puts."""
    ticket: Hash = 0
    log_position: Hash = 0
    """If nonzero, the commit runs only if its group's log still ends here."""
    is_traced: bool = True
    """As in `CommitRequest`."""


class CommitLarge(_Step, frozen=True, tag=16):
    """Like `CommitAll`, but the leader pauses between short steps."""

    puts: Body
    ticket: Hash = 0
    is_traced: bool = True


class Validate(_Step, frozen=True, tag=14):
    """Among the puts of a `CommitAll`: check the version of a key that was only read."""


VerdictStep = Check | Abort | Conclude
"""The steps that ask a primary key for the verdict on a transaction."""
KeyStep = Guard | VerdictStep | Apply | Discard | Forget | Reserve | Release | Validate
"""The steps that bring no data."""
WritingStep = Prepare | Commit | LockedWrite | CommitAll | CommitLarge
"""The steps that come with a write of their key."""
Step = KeyStep | WritingStep
"""The tag 15 is taken (`values.flat_writes`)."""
