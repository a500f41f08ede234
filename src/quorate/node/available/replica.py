"""The replica's side of reads and writes. It stores what coordinators send, and reports the versions that they missed.

A large collection is stored outside its record, in *pages*.
"""

from functools import partial
from typing import Final

from quorate.base.errors import Overloaded, StorageError
from quorate.base.limits import ELEMENTS_BYTES_MAX
from quorate.dynamo.quorum.messages import Conflict, HintedWrite, Read, ReadReply, Write, WriteReply
from quorate.dynamo.quorum.replica import Replica
from quorate.dynamo.store.records import CommitCallback
from quorate.dynamo.versions.record import Record, encode_record
from quorate.dynamo.write_flags import (
    FLAG_CHANGES_ELEMENTS,
    FLAG_CONSENSUS,
    FLAG_FSYNC,
    FLAG_LAST_WRITE_WINS,
    FLAG_REPLACES_ALL,
)
from quorate.net.dispatch import Handler
from quorate.net.messages import Status
from quorate.node.common.context import NodeContext
from quorate.replica.pages.conflicts import ConflictReplies
from quorate.replica.pages.messages import PagesPush
from quorate.storage.envelope import digest_of
from quorate.values.collections.conflicts import PagedConflict, conflict_if_paged
from quorate.values.crdt.edits import apply_edits
from quorate.values.crdt.messages import PartialWrite
from quorate.values.pages.layout import paged_bytes
from quorate.values.pages.missing import PagesMissing
from quorate.values.plain.second_round import ConflictReport, conflict_report

_CONFLICT: Final = int(Status.CONFLICT)
_UNCERTAIN: Final = int(Status.UNCERTAIN)
_READ_ONLY: Final = int(Status.FENCED)
_WANTS_CONFLICTS_FLAGS: Final = FLAG_REPLACES_ALL | FLAG_CHANGES_ELEMENTS
_PendingConflict = tuple[tuple[int, int], ConflictReport | PagedConflict]
"""A pair: the write's (coordinator, request id), and the local versions that the coordinator had missed."""


class ExtendedReplica(Replica):
    """Extends the paper's replica with partial writes, paged collections and reports of conflicts."""

    def __init__(self, node: NodeContext) -> None:
        super().__init__(node.parts)
        self._node = node
        self._storage = node.storage
        self._conflict_replies = ConflictReplies(node.ports, node.storage.pages)
        self._on_conflict: CommitCallback = self._report_conflict

    def handlers(self) -> dict[type, Handler]:
        return {
            **super().handlers(),
            PartialWrite: self.on_partial_write,
            PagesPush: self.on_pages_push,
            Conflict: self._node.peers.dispatch.on_reply,
        }

    # --- Writes ---

    def on_partial_write(self, member: int, message: PartialWrite, age_ms: float) -> None:
        """Handle a write sent as a delta. If it does not apply to the local record, ask for the whole record."""
        key = message.key
        previous_digest = message.previous_digest
        stored = self._stored_body(key, previous_digest)
        body = b"" if stored is None else apply_edits(stored, message.edits)
        if stored is None or digest_of(key, body) != message.digest:
            self._node.ports.count("partial_writes_refused")
            self._send(member, WriteReply(message.id, Status.WANTS_WHOLE))
            return
        whole = Write(message.id, message.remaining_ms, message.ring_version, key, body, message.flags, previous_digest)
        self.on_write(member, whole, age_ms, True)

    def _stored_body(self, key: bytes, digest: int) -> bytes | None:
        """The encoded local record of `key`, or None if it is absent, unreadable, or has another digest."""
        try:
            stored = self._storage.records.read(key)
        except StorageError:
            return None
        return stored[2] if stored is not None and stored[0] == digest else None

    def on_pages_push(self, member: int, message: PagesPush, age_ms: float) -> None:
        try:
            if not self._node.read_only_mode.reason:
                self._storage.pages.store_pushed(message)
        except StorageError:
            # Only count the error. The write that needs these pages follows, and will notice that they are missing.
            self._node.ports.count("records_not_repaired")

    def _merge(
        self, origin: tuple[int, int], key: bytes, body: bytes, flags: int, previous_digest: int, is_checked: bool
    ) -> None:
        view = self._node.view
        synced = bool(flags & FLAG_FSYNC)
        if view.has_bucket_epochs and view.discards(key):
            self._acknowledge(origin, True)
            return
        stored = self._on_committed
        if flags & FLAG_CONSENSUS:
            self._storage.consensus_records.learn(key, body, synced, self._on_committed, origin)
            return
        conflict: CommitCallback | None = None
        if flags & _WANTS_CONFLICTS_FLAGS:
            conflict = self._on_conflict
            if self._node.bootstrap.may_lack_writes(key):
                stored = self._acknowledge_uncertain
                conflict = partial(self._report_conflict, status=_UNCERTAIN)
        last_write_wins = bool(flags & FLAG_LAST_WRITE_WINS)
        self._storage.records.merge(
            key, body, last_write_wins, synced, stored, origin, previous_digest, conflict, flags, is_checked, True
        )

    def _on_write_error(self, member: int, message: Write, age_ms: float, error: StorageError) -> None:
        if isinstance(error, PagesMissing):
            self._storage.pages.source().defer(member, message, age_ms, error)
        else:
            super()._on_write_error(member, message, age_ms, error)

    def _acknowledge_uncertain(self, origin: tuple[int, int], durable: bool) -> None:
        """Acknowledge a write as `UNCERTAIN`: this replica is bootstrapping, so it cannot report missed versions."""
        self._send(origin[0], WriteReply(origin[1], _UNCERTAIN if durable else _READ_ONLY))

    def _report_conflict(self, conflicting: _PendingConflict, durable: bool, status: int = _CONFLICT) -> None:
        (member, number), found = conflicting
        if not durable:
            self._send(member, WriteReply(number, _READ_ONLY))
        elif isinstance(found, PagedConflict):
            self._conflict_replies.report_conflict(found, partial(self._send_conflict, member, number, status))
        else:
            self._send_conflict(member, number, status, found)

    def _send_conflict(self, member: int, number: int, status: int, found: ConflictReport | Status) -> None:
        if isinstance(found, Status):
            self._send(member, WriteReply(number, found))
        else:
            self._send(member, Conflict(number, status, found[0], found[1]))

    # --- Hints ---

    def _keep_hint(self, member: int, message: HintedWrite, age_ms: float, record: Record) -> None:
        if record.elements and self._awaits_pages(member, message, age_ms, record):
            return
        wants_conflicts = message.flags & _WANTS_CONFLICTS_FLAGS
        others = self._conflict_with_hints(message.key, record, message.flags) if wants_conflicts else None
        if others is None:
            super()._keep_hint(member, message, age_ms, record)
            return
        report = ((member, message.id), others)
        self._storage.hints.keep(
            message.replica, message.key, message.body, message.flags, 0, self._on_conflict, report
        )

    def _awaits_pages(self, member: int, message: HintedWrite, age_ms: float, record: Record) -> bool:
        """If pages of the hinted collection are missing here, defer the hint until they are fetched, and return True.
        Raises `Overloaded` if the collection is too large to copy; the coordinator then keeps the hint itself."""
        missing = self._storage.page_merges.missing_pages_error(message.key, message.body)
        if missing is None:
            return False
        reached = sum([self._node.peers.usable(one) for one in self._view.placement_of(message.key).read_replicas])
        is_needed = reached < self._view.bucket_of(message.key).w
        if paged_bytes(record) > (self._storage.hints.bytes_max if is_needed else ELEMENTS_BYTES_MAX):
            raise Overloaded("the collection is too large to store on a fallback node", 1_000)
        self._storage.pages.source().defer(member, message, age_ms, missing)
        return True

    def _conflict_with_hints(self, key: bytes, record: Record, flags: int) -> ConflictReport | PagedConflict | None:
        """The versions in this node's hints for `key` that the coordinator of `record` had missed."""
        held = self._storage.hints.held(self._view.placement_of(key).write_replicas, key)[0]
        if held is None:
            return None
        values = self._storage.values
        last_write_wins = bool(flags & FLAG_LAST_WRITE_WINS)
        merged = values.merged(key, held, record)
        if last_write_wins:
            merged = values.resolved(merged)
        merged = record if merged == record else merged
        found = conflict_report(flags, record, merged, encode_record(held), last_write_wins, held)
        return None if found is None else conflict_if_paged(key, merged, flags, found)

    # --- Reads of consensus keys ---

    def on_read(self, member: int, message: Read, age_ms: float) -> None:
        tails = self._storage.tails
        if tails.busy and tails.has_key(message.key):
            tails.when_key_applied(message.key, partial(self._on_applied, member, message, age_ms))
        else:
            super().on_read(member, message, age_ms)

    def _on_applied(self, member: int, message: Read, age_ms: float, is_applied: bool) -> None:
        if is_applied:
            super().on_read(member, message, age_ms)
        else:
            self._send(member, ReadReply(message.id, Status.NOT_READY))

    def _may_answer(self, key: bytes) -> bool:
        view = self._node.view
        if not super()._may_answer(key):
            return False
        if not (view.has_consensus_buckets and view.bucket_of(key).uses_consensus):
            return True
        return not (self._node.abstention.covers(key) or self._storage.tails.grants.may_serve_replaced_keys())

    def awaits_sync(self, key: bytes) -> bool:
        return key in self._storage.consensus_records.syncing or super().awaits_sync(key)

    def _send_record(self, member: int, key: bytes, reply: ReadReply) -> None:
        """Send the record. If it belongs to a `conflicts=none` key and is being fsynced, wait for that first: the
        reader treats the reply as a consensus vote, which must survive a power failure.
        """
        if key in self._storage.consensus_records.syncing:
            self._storage.commits.wait(True, self._on_synced, (member, reply))
        else:
            super()._send_record(member, key, reply)

    def _on_synced(self, answer: tuple[int, ReadReply], durable: bool) -> None:
        member, reply = answer
        self._send(member, reply if durable else ReadReply(reply.id, _READ_ONLY))
