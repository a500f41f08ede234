"""This node's registers (`node.consensus.registers`): what it has accepted, and what it has promised.

What a key's record says of its ballot is what this node has accepted. What it has promised beyond that is in
`promises`.

A copy also comes by repair, by a transfer, or from a proposer while this node does not vote. It is stored if its ballot
is the greater one. If a greater ballot was promised before, the copy is no vote: the proposer of that ballot does not
know of it, and may replace it.
"""

from __future__ import annotations

from collections.abc import Callable, Container
from typing import Any, Final

import msgspec

from quorate.base.errors import DamagedRecord, StorageError
from quorate.base.limits import KIB, MIB
from quorate.base.ports import Engine
from quorate.dynamo.quorum.get_tally import ABSENT_DIGEST
from quorate.dynamo.ring.view import ClusterView
from quorate.dynamo.versions.actor import remembers
from quorate.dynamo.versions.record import Record, VersionVector
from quorate.dynamo.versions.record_types import NO_BALLOT, Ballot, Pending, Register
from quorate.dynamo.versions.records import CommitCallback, RecordStore
from quorate.node.consensus.promises import Promises
from quorate.node.consensus.registers import (
    decode_register,
    is_later,
    may_have_pending,
    operations_of,
    pending_of,
    register_of_peer,
    trace_in,
)
from quorate.node.transactions.intents import is_marked
from quorate.node.transactions.traced_buckets import TracedBuckets
from quorate.storage.commit_queue import CommitQueue


class Held:
    """What this node holds of a key."""

    __slots__ = ("ballot", "body", "digest", "marker", "register")

    def __init__(self, register: Register | None, marker: int, digest: int, body: bytes) -> None:
        self.register = register
        self.marker = marker
        self.digest = digest
        self.body = body
        self.ballot = NO_BALLOT if register is None else register.ballot


_NOTHING: Final = Held(None, 0, ABSENT_DIGEST, b"")
_DECODED_BYTES_MAX: Final = 8 * KIB
"""Of one encoded register that is kept decoded."""
_ALL_DECODED_BYTES_MAX: Final = 2 * MIB
_DECODED_ENTRY_BYTES: Final = 512
"""What each counts for beside its encoded size."""


class RegisterStore:
    """Of one node."""

    def __init__(
        self, engine: Engine, commits: CommitQueue, records: RecordStore, view: ClusterView, syncs_transactions: bool
    ) -> None:
        self.syncs_transactions = syncs_transactions
        """The node's setting `sync_transactions`."""
        self._commits = commits
        self._records = records
        self._view = view
        self._decoded: dict[bytes, tuple[bytes, Register]] = {}
        """Storage key → a recent register, encoded and decoded. A transaction writes a key twice in a row."""
        self._decoded_bytes = 0
        self.promises = Promises(engine, commits)
        self.traced = TracedBuckets(engine, commits, view)
        self.syncing: dict[bytes, int] = {}
        """Storage key → how many copies were accepted that are to be synced first. A loss of power may take them back,
        and this node would not know: nobody is shown them before."""
        self.open: dict[bytes, Pending] = {}
        """Storage key → its intent and marks. After a restart, the sweep adds those that are stored."""
        self.watched: Container[bytes] = ()
        self.on_watched: Callable[[bytes], None] = lambda key: None
        """Called when a `watched` key is written (`node.consensus.watches`)."""
        self.frozen = False
        """No intent or mark may change (`node.transactions.backup_pause`)."""
        self.abstains: Callable[[bytes], bool] = lambda key: False
        """May this node have forgotten what it has promised about a key, or accepted? Then it does not vote."""
        self.on_damaged: Callable[[bytes], None] = lambda key: None
        """Called with each key whose record turns out to be damaged. Raises `StorageError`."""

    def held(self, key: bytes) -> Held:
        """What this node holds, for whoever may show it to others. Raises `StorageError`, `DamagedRecord`."""
        try:
            stored = self._records.read_written(key)
            if stored is None:
                return _NOTHING
            return Held(self._decode(key, stored[2]), stored[1], stored[0], stored[2])
        except (DamagedRecord, msgspec.DecodeError) as error:
            if not self.abstains(key):
                self.on_damaged(key)
            raise DamagedRecord(str(error)) from error

    def _decode(self, key: bytes, body: bytes) -> Register:
        """Raises `msgspec.DecodeError`."""
        known = self._decoded.get(key)
        if known is not None and known[0] == body:
            return known[1]
        register = decode_register(body)
        self.remember(key, body, register)
        return register

    def remember(self, key: bytes, body: bytes, register: Register) -> None:
        """`register` is the decoded `body`, and may be needed again soon."""
        if len(body) > _DECODED_BYTES_MAX:
            return
        if self._decoded_bytes >= _ALL_DECODED_BYTES_MAX:
            self._decoded.clear()
            self._decoded_bytes = 0
        known = self._decoded.get(key)
        self._decoded_bytes += len(body) + (len(key) + _DECODED_ENTRY_BYTES if known is None else -len(known[0]))
        self._decoded[key] = (body, register)

    def promised(self, key: bytes, held: Held) -> Ballot:
        """The greatest ballot that was promised or accepted."""
        accepted = self.promises.removed if held.ballot == NO_BALLOT else held.ballot
        return max(accepted, self.promises.given.get(key, NO_BALLOT))

    def votes(self, key: bytes, held: Held) -> bool:
        """Is what this node holds its vote?"""
        given = self.promises.given.get(key) if self.promises.given else None
        return (given is None or given <= held.ballot) and not self.abstains(key)

    def doubts(self, key: bytes) -> bool:
        """Is what this node holds of `key` no vote, or can it not be read?"""
        if self.abstains(key):
            return True
        try:
            return key in self.promises.given and not self.votes(key, self.held(key))
        except StorageError:
            return True

    def remove(self, key: bytes, digest: int, callback: CommitCallback, argument: Any) -> bool:
        """As `RecordStore.remove`. Whoever writes the key again begins above the ballot of what was removed."""
        held = self.held(key)
        if held.digest == digest:
            self.promises.on_removed(held.ballot)
            self._records.recent.note_unlisted(key, operations_of(held.register))
        return self._records.remove(key, digest, callback, argument)

    def promise(self, key: bytes, ballot: Ballot, synced: bool, callback: CommitCallback, argument: Any) -> None:
        """Accept nothing below `ballot` from now on; `callback(argument, durable)` follows. Raises `Overloaded`."""
        self.promises.give(key, ballot)
        self._commits.wait(synced, callback, argument)

    def write(
        self,
        key: bytes,
        body: bytes,
        ballot: Ballot,
        held: Held,
        marker: int,
        synced: bool,
        callback: CommitCallback,
        argument: Any,
    ) -> None:
        """Accept a register with this ballot, which was not outbid, in place of what is held.

        `callback(argument, durable)` follows.
        """
        if self.promises.given:
            self.promises.keep(key, ballot)
        self.note_pending(key, body)
        if synced:
            self.syncing[key] = self.syncing.get(key, 0) + 1
            callback, argument = self._on_synced, (key, callback, argument)
        self._records.write(key, body, marker, synced, callback, argument, held.digest)
        if key in self.watched:
            self.on_watched(key)

    def note_pending(self, key: bytes, body: bytes) -> None:
        """`body` is what this node stores."""
        self._note_trace(key, body)
        try:
            pending = self._decode(key, body).pending if may_have_pending(body) else None
        except msgspec.DecodeError:
            pending = None
        if pending is not None:
            self.open[key] = pending
        elif self.open:
            self.open.pop(key, None)

    def _note_trace(self, key: bytes, body: bytes) -> None:
        trace = trace_in(body)
        if trace:
            self.traced.note(key, trace)

    def note_operations(self, key: bytes, held: Held, register: Record) -> None:
        """Remember the operation ids that are lost when `register` takes the place of what is held."""
        self._records.recent.note_register(key, operations_of(held.register), register, operations_of(register))

    def syncs_step(self, asked: bool) -> bool:
        """Must this node sync before it answers a proposer? `asked`: `node.transactions.protocol.needs_sync`."""
        return asked and self.syncs_transactions

    def syncs_commit(self, key: bytes, held: Held, pending: Pending | None) -> bool:
        """Does a record with `pending` bring the commit of several keys, which this disk may not have yet?

        Any write can bring it, if this node has missed the commit. A reader must not see it before it is synced.
        """
        if pending is None or not self.syncs_transactions:
            return False
        on_disk = None if key in self.syncing else pending_of(held.register)
        return not all(is_marked(on_disk, mark.transaction) for mark in pending.marks if mark.keys)

    def syncs_copy(self, body: bytes) -> bool:
        """Must this copy from a repair, transfer or restore be synced? It may replace one that a transaction synced."""
        return self.syncs_transactions and (trace_in(body) != 0 or may_have_pending(body))

    def when_synced(self, key: bytes, callback: CommitCallback, argument: Any) -> None:
        """Call `callback(argument, durable)` when others may be shown what is held: now, unless it is `syncing`."""
        if key in self.syncing:
            self._commits.wait(True, callback, argument)
        else:
            callback(argument, True)

    def sync(self, key: bytes, callback: CommitCallback, argument: Any) -> None:
        """Sync what was just written without; `callback(argument, durable)` follows."""
        self.syncing[key] = self.syncing.get(key, 0) + 1
        self._commits.wait(True, self._on_synced, (key, callback, argument))

    def _on_synced(self, write: tuple[bytes, CommitCallback, Any], durable: bool) -> None:
        key, callback, argument = write
        if durable:
            self.syncing[key] -= 1
            if not self.syncing[key]:
                del self.syncing[key]
        callback(argument, durable)

    def learn(self, key: bytes, body: bytes, synced: bool, callback: CommitCallback, argument: Any) -> None:
        """Take in a copy that came by repair or transfer; `callback(argument, durable)` follows. Raises `StorageError`,
        `PeerError`."""
        theirs = register_of_peer(body)
        if theirs.elements:
            self._records.pages.require(key, theirs)
        try:
            held = self.held(key)
        except DamagedRecord:
            held = _NOTHING
        synced = synced or self.syncs_copy(body) or self.syncs_commit(key, held, theirs.pending)
        if held.body != body and theirs.ballot == held.ballot == NO_BALLOT:
            self._note_trace(key, body)
            self._records.merge(key, body, True, synced, callback, argument)
        elif held.body == body or (held.register is not None and not is_later(theirs, held.register)):
            self._commits.wait(synced, callback, argument)
        else:
            if theirs.ballot == NO_BALLOT:
                self.promises.on_removed(held.ballot)
            self.note_operations(key, held, theirs)
            self.write(key, body, theirs.ballot, held, marker_after(held, theirs.clock), synced, callback, argument)


def marker_after(held: Held, clock: VersionVector) -> int:
    """The marker beside a record with this clock when it takes the place of what is held: this store still vouches for
    its actor if both know the same of it (`dynamo.versions.actor`)."""
    marker = held.marker
    if not marker or held.register is None:
        return 0
    mine = held.register.clock
    return marker if remembers(marker, mine, clock) and remembers(marker, clock, mine) else 0
