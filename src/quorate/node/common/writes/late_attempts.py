"""Detects a late *attempt* at a write, such as a retry, that arrives after a newer write has replaced the original.

Any member may have stored the newer write, as a replica or a fallback. That member then has a *deduplication entry*
with the id of the replaced write (`replica.retries.deduplication`). A request asks the reachable members for their
entries before it uses the attempt. A background task keeps asking until all members have answered. Entries are kept for
at least `EXPIRED_KEPT_MS`. After that, they are removed once all members have twice reported that they hold no
undelivered attempt.
"""

from collections.abc import Sequence
from typing import Final, NamedTuple

from quorate.base.errors import StorageError
from quorate.base.limits import (
    DEDUPLICATION_ANSWERS_MAX,
    DEDUPLICATION_ASKED_MAX,
    DEDUPLICATION_STEP_ROWS,
    DEDUPLICATION_WAIT_MS,
)
from quorate.base.node_ports import Ports
from quorate.base.read_only import ReadOnlyMode
from quorate.dynamo.gossip.answers import answers
from quorate.dynamo.load import Load
from quorate.dynamo.versions.hybrid_logical_clock import LOGICAL_BITS
from quorate.dynamo.versions.record import Dot, Record, VersionVector, encode_record
from quorate.metadata.view import NodeView
from quorate.net.messages import Status
from quorate.net.waits import admission, pause
from quorate.node.common.peers.node_peers import NodePeers
from quorate.node.common.writes.messages import BacklogAsk
from quorate.replica.retries.deduplication import attempts_in_doubt, covered_entries
from quorate.replica.retries.deduplication_store import ENTRY_ROW_PREFIX
from quorate.replica.retries.messages import DeduplicationAsk, DeduplicationReply
from quorate.replica.storage import NodeStorage
from quorate.storage.commit_queue import no_waiter
from quorate.values.versions.write_rules import EXPIRED_KEPT_MS

_PASS_INTERVAL_MS: Final = 500
_BACKGROUND_TIMEOUT_MS: Final = 5_000
_IDLE_PASSES: Final = 60
"""How many runs of the background check are skipped while the same members stay unreachable."""
_COLLECT_INTERVAL_MS: Final = EXPIRED_KEPT_MS // 2


class ReplacementQuestion(NamedTuple):
    """Asks whether any of the writes with the ids `operations` was replaced by a write that `clock` covers."""

    key: bytes
    clock: VersionVector
    operations: list[int]
    dots: tuple[Dot, ...] = ()
    """The dots of the record's siblings. Answers are cached until the dots change. If this tuple is empty, answers are
    not cached."""


def question_about(key: bytes, record: Record) -> ReplacementQuestion:
    """Build the question of whether any possible retry in `record` has been replaced by a newer write."""
    operations = [one.operation for one in attempts_in_doubt(record)[:DEDUPLICATION_ASKED_MAX]]
    return ReplacementQuestion(key, record.clock, operations, tuple([one.dot for one in record.siblings]))


class LateAttempts:
    """Asks and answers questions about deduplication entries, and removes old entries."""

    def __init__(
        self,
        ports: Ports,
        read_only_mode: ReadOnlyMode,
        view: NodeView,
        peers: NodePeers,
        load: Load,
        storage: NodeStorage,
    ) -> None:
        self._ports = ports
        self._read_only_mode = read_only_mode
        self._view = view
        self._peers = peers
        self._load = load
        self._storage = storage
        self._answers_by_key: dict[bytes, tuple[ReplacementQuestion, set[int]]] = {}
        """For each storage key, the last question about it and the members that have answered."""
        self._has_new_keys = self._had_no_backlog = False
        self._missing_at_last_pass: list[int] = []
        self._skipped_passes = 0
        self._settle_task = ports.tasks.add("late-retries", self._settle_if_due)
        ports.tasks.add("deduplication-cleanup", self._collect_if_no_backlog, _COLLECT_INTERVAL_MS)
        self._lacks_answers = False
        """True if the last background check left keys about which some members have not answered."""
        storage.deduplication.on_key_in_doubt.append(self._on_key_in_doubt)
        peers.dispatch.register(
            {
                DeduplicationAsk: self._on_deduplication_ask,
                BacklogAsk: self._on_backlog_ask,
                DeduplicationReply: peers.dispatch.on_reply,
            }
        )

    def load(self) -> None:
        """Resume the background check of stored records that may hold a late retry. Raises `StorageError`."""
        if self._storage.deduplication.keys_in_doubt(b"", 1):
            self._on_key_in_doubt()

    def must_ask(self, key: bytes, record: Record) -> bool:
        """True if a request must call `ask` before it uses `record`, because a sibling may be an outdated retry.

        A put's second round (`values.plain.second_round`) also counts as an attempt, and is common on busy keys. It
        needs `ask` only after contact with a member was lost, because nothing else can make it arrive late.
        """
        attempts = attempts_in_doubt(record)
        if not attempts or not (any(one.operation in one.ended for one in attempts) or self._has_lost_contact()):
            return False
        return any(map(self._peers.usable, self._unasked_members(question_about(key, record))))

    async def ask(self, question: ReplacementQuestion, left_ms: float) -> bool:
        """Send `question` to the members, and store the deduplication entries that they return. Waits at most half of
        `left_ms`. Returns True if all members answered."""
        key, peers = question.key, self._peers
        members = [one for one in self._unasked_members(question) if peers.usable(one)]
        work_ms = min(DEDUPLICATION_WAIT_MS, max(1, left_ms / 2) - peers.patience_ms(members))
        replies = await answers(
            peers, members, lambda number: DeduplicationAsk(number, key, question.operations), work_ms
        )
        if self._ports.tasks.stopped:
            return False
        answered = self._members_that_answered(question)
        for member, reply in replies.items():
            if entries := covered_entries(reply.entries, question.clock):
                self._storage.deduplication.add(key, entries)
            if reply.status == Status.OK:
                answered.add(member)
        if len(self._answers_by_key) >= DEDUPLICATION_ANSWERS_MAX:
            self._answers_by_key.clear()
        if question.dots:
            self._answers_by_key[key] = (question, answered)
        return answered.issuperset(self._view.other_numbers)

    async def settled(self, key: bytes, record: Record) -> tuple[Record, bool]:
        """Ask the members whether `record` holds retries of replaced writes. Returns the record with those hidden, and
        whether that result is final. Raises `StorageError`.
        """
        question = question_about(key, record)
        if not question.operations:
            return record, True
        is_complete = await self.ask(question, _BACKGROUND_TIMEOUT_MS)
        if self._ports.tasks.stopped:
            return record, False
        record = self._storage.deduplication.hide_stale_retries(key, record, self._view.bucket_of(key).last_write_wins)
        left = question_about(key, record).operations
        return record, not left or (is_complete and set(left) <= set(question.operations))

    def _members_that_answered(self, question: ReplacementQuestion) -> set[int]:
        last = self._answers_by_key.get(question.key)
        # After a disk failure, the entries that members sent may not be stored, so ask them again.
        if last is None or self._read_only_mode.broken:
            return set()
        return last[1] if (last[0].dots, last[0].operations) == (question.dots, question.operations) else set()

    def _unasked_members(self, question: ReplacementQuestion) -> Sequence[int]:
        answered = self._members_that_answered(question)
        return [member for member in self._view.other_numbers if member not in answered]

    def _unreachable_members(self) -> list[int]:
        return [member for member in self._view.other_numbers if not self._peers.usable(member)]

    def _has_lost_contact(self) -> bool:
        return bool(self._unreachable_members()) or self._peers.apart_since_ms((), EXPIRED_KEPT_MS) > 0

    def _on_deduplication_ask(self, member: int, message: DeduplicationAsk, age_ms: float) -> None:
        try:
            found = [one for asked in message.operations for one in self._storage.deduplication.of(message.key, asked)]
        except StorageError:
            self._peers.send(member, DeduplicationReply(message.id, Status.FENCED))
        else:
            self._peers.send(member, DeduplicationReply(message.id, Status.OK, found))

    # The background task that checks stored records for retries of writes that have since been replaced.

    def _on_key_in_doubt(self) -> None:
        self._has_new_keys = True
        # Wait before checking: on a busy key, the next write usually replaces the retried one, and then no member needs
        # to be asked.
        self._settle_task.wake(_PASS_INTERVAL_MS)

    async def _settle_if_due(self) -> float | None:
        missing = self._unreachable_members()
        self._skipped_passes += 1
        if (
            self._has_new_keys
            or not missing
            or missing != self._missing_at_last_pass
            or self._skipped_passes > _IDLE_PASSES
        ):
            self._has_new_keys = False
            self._missing_at_last_pass = []  # Cleared first, so that a failed pass is retried, not skipped.
            await self._settle_keys_in_doubt()
            self._missing_at_last_pass, self._skipped_passes = missing, 0
        return _PASS_INTERVAL_MS if (self._has_new_keys or self._lacks_answers) and self._may_write() else None

    async def _settle_keys_in_doubt(self) -> None:
        start, lacks_answers = b"", False
        while self._may_write() and (keys := self._storage.deduplication.keys_in_doubt(start, DEDUPLICATION_STEP_ROWS)):
            start = keys[-1] + b"\0"
            for key in keys:
                lacks_answers |= not (self._may_write() and await self._settle_key(key))
                await admission(self._ports, self._load.background, 1)
                await pause(self._ports, 0)
        self._lacks_answers = lacks_answers

    async def _settle_key(self, key: bytes) -> bool:
        """Ask the members whether the stored record of `key` holds retries of replaced writes, and hide those. Returns
        False if some members have not answered. Raises `StorageError`.
        """
        storage, view, version = self._storage, self._view, self._view.version
        record = storage.records.previous(key).record
        if record is None or view.bucket_of(key).uses_consensus:
            storage.deduplication.clear_in_doubt(key)
            return True
        _, is_complete = await self.settled(key, record)
        if not self._may_write() or view.version != version:
            return False
        bucket, latest = view.bucket_of(key), storage.records.previous(key).record
        if latest is None or latest.siblings != record.siblings:
            self._has_new_keys = True
        elif (shown := storage.deduplication.hide_stale_retries(key, latest, bucket.last_write_wins)) is not latest:
            storage.merge(key, encode_record(shown), bucket, no_waiter, None)
            self._has_new_keys = True
        elif is_complete:
            storage.deduplication.clear_in_doubt(key)
        return is_complete

    def _may_write(self) -> bool:
        return not self._read_only_mode.broken

    # The background task that removes old entries.

    async def _collect_if_no_backlog(self) -> float | None:
        if not self._may_write():
            return None
        was_clear, self._had_no_backlog = self._had_no_backlog, False
        if not self._storage.deduplication.is_empty() and await self._no_member_has_backlog():
            if was_clear:
                await self._remove_old_entries()
            self._had_no_backlog = True
        return _COLLECT_INTERVAL_MS

    async def _no_member_has_backlog(self) -> bool:
        members = self._view.other_numbers
        if self._has_backlog():
            return False
        replies = await answers(self._peers, members, BacklogAsk, _BACKGROUND_TIMEOUT_MS)
        return len(replies) == len(members) and all(reply.status == Status.OK for reply in replies.values())

    def _has_backlog(self) -> bool:
        """True if this node may still hold an undelivered attempt at a write, for example in a hint."""
        old_ms = self._ports.clock.monotonic_ms() - _COLLECT_INTERVAL_MS
        has_old_hints = any(count.since_ms < old_ms for count in self._storage.hints.backlog_by_replica.values())
        return has_old_hints or self._lacks_answers or bool(self._read_only_mode.reason) or self._has_lost_contact()

    def _on_backlog_ask(self, member: int, message: BacklogAsk, age_ms: float) -> None:
        self._peers.send(member, DeduplicationReply(message.id, Status.NOT_READY if self._has_backlog() else Status.OK))

    async def _remove_old_entries(self) -> None:
        start, before = ENTRY_ROW_PREFIX, (self._ports.clock.wall_ms() - EXPIRED_KEPT_MS) << LOGICAL_BITS
        while start and self._may_write():
            start = self._storage.deduplication.remove_older(before, start, DEDUPLICATION_STEP_ROWS)
            await admission(self._ports, self._load.background, 1)
            await pause(self._ports, 1)
