"""Asks the members whether a retry or a second round was replaced before it arrived (`core.causality.endings`).

Any member may have stored that write, as a replica or as a fallback. A request asks those that it can reach, before it
uses the attempt. The background keeps asking about a stored record until all members have answered.

Endings stay while any member is out of contact, and for `EXPIRED_KEPT_MS` after that.
"""

from __future__ import annotations

import logging
from collections.abc import Sequence
from typing import Final, NamedTuple

from quorate.core.causality.endings import attempts_in_doubt, covered
from quorate.core.causality.hybrid_logical_clock import LOGICAL_BITS
from quorate.core.causality.retries import ENDINGS_LEVEL
from quorate.core.causality.write_rules import EXPIRED_KEPT_MS
from quorate.core.errors import StorageError
from quorate.core.limits import ENDINGS_ANSWERS_MAX, ENDINGS_ASKED_MAX, ENDINGS_CHUNK_ROWS, ENDINGS_WAIT_MS
from quorate.core.messages import EndingsAsk, EndingsReply, Status
from quorate.core.record import Record, VersionVector, encode_record
from quorate.node.fence import Fence
from quorate.node.load import Load
from quorate.node.peers.peers import Peers
from quorate.node.peers.steps import admission, answers, pause, run, survive
from quorate.node.ports import Ports
from quorate.node.storage.commit_queue import no_waiter
from quorate.node.storage.endings import ENDINGS
from quorate.node.storage.storage import Storage
from quorate.node.view import ClusterView

log = logging.getLogger(__name__)

_PASS_INTERVAL_MS: Final = 500
_BACKGROUND_MS: Final = 5_000


class Question(NamedTuple):
    """Has a write that `clock` covers ended one of these operations?"""

    key: bytes
    clock: VersionVector
    operations: list[int]


def question_about(key: bytes, record: Record) -> Question:
    return Question(key, record.clock, [one.operation for one in attempts_in_doubt(record)[:ENDINGS_ASKED_MAX]])


class LateAttempts:
    """Of one node."""

    def __init__(
        self, ports: Ports, fence: Fence, view: ClusterView, peers: Peers, load: Load, storage: Storage
    ) -> None:
        self._ports = ports
        self._fence = fence
        self._view = view
        self._peers = peers
        self._load = load
        self._storage = storage
        self._answered: dict[bytes, tuple[Question, set[int]]] = {}
        """Storage key → the last question about it, and the members that have answered."""
        self._has_doubts = self._is_settling = self._stopped = False
        storage.endings.on_doubt = self._on_doubt
        peers.dispatch.register({EndingsAsk: self._on_ask, EndingsReply: peers.dispatch.on_reply})

    def start(self) -> None:
        """Raises `StorageError`."""
        run(self._collect_for_ever(), lambda _: None)
        if self._storage.endings.keys_in_doubt(b"", 1):
            self._on_doubt()

    def stop(self) -> None:
        """Touch the store no more."""
        self._stopped = True

    # Asking.

    def must_ask(self, key: bytes, record: Record) -> bool:
        """True if a request has to `ask` before it uses `record`.

        Busy keys have second rounds all the time. Only a loss of contact can hold one back.
        """
        attempts = attempts_in_doubt(record)
        if not attempts or not (any(one.operation in one.ended for one in attempts) or self._was_apart()):
            return False
        return any(map(self._responds, self._unasked(question_about(key, record))))

    async def ask(self, question: Question, left_ms: float) -> bool:
        """Store the endings that the members send within half of `left_ms`. True if all have answered by now."""
        key, peers = question.key, self._peers
        members = [one for one in self._unasked(question) if self._responds(one)]
        work_ms = min(ENDINGS_WAIT_MS, max(1, left_ms / 2) - peers.patience_ms(members))
        replies = await answers(peers, members, lambda number: EndingsAsk(number, key, question.operations), work_ms)
        if self._stopped:
            return False
        answered = self._members_that_answered(question)
        for member, reply in replies.items():
            if endings := covered(reply.endings, question.clock):
                self._storage.endings.add(key, endings)
            if reply.status == Status.OK:
                answered.add(member)
        if len(self._answered) >= ENDINGS_ANSWERS_MAX or self._fence.broken:  # A broken disk keeps no endings.
            self._answered.clear()
        else:
            self._answered[key] = (question, answered)
        return self._view.level < ENDINGS_LEVEL or answered.issuperset(self._view.other_numbers)

    async def settled(self, key: bytes, record: Record) -> tuple[Record, bool]:
        """`record` with its ended attempts hidden, and whether no doubt is left. Raises `StorageError`."""
        question = question_about(key, record)
        if not question.operations:
            return record, True
        is_complete = await self.ask(question, _BACKGROUND_MS)
        if self._stopped:
            return record, False
        record = self._storage.endings.applied(key, record, self._view.bucket_of(key).last_write_wins)
        return record, is_complete or not attempts_in_doubt(record)

    def _members_that_answered(self, question: Question) -> set[int]:
        last = self._answered.get(question.key)
        return last[1] if last is not None and last[0] == question else set()

    def _unasked(self, question: Question) -> Sequence[int]:
        if self._view.level < ENDINGS_LEVEL:
            return ()
        answered = self._members_that_answered(question)
        return [member for member in self._view.other_numbers if member not in answered]

    def _responds(self, member: int) -> bool:
        return self._peers.usable(member) and member not in self._peers.detector.silent

    def _was_apart(self) -> bool:
        peers = self._peers
        return not all(map(peers.usable, self._view.other_numbers)) or peers.apart_since_ms((), EXPIRED_KEPT_MS) > 0

    def _on_ask(self, member: int, message: EndingsAsk, age_ms: float) -> None:
        try:
            found = [one for asked in message.operations for one in self._storage.endings.of(message.key, asked)]
        except StorageError:
            self._peers.send(member, EndingsReply(message.id, Status.FENCED))
        else:
            self._peers.send(member, EndingsReply(message.id, Status.OK, found))

    # Stored records.

    def _on_doubt(self) -> None:
        self._has_doubts = True
        if not self._is_settling:
            self._is_settling = True
            run(self._settle_all(), lambda _: None)

    async def _settle_all(self) -> None:
        while self._has_doubts and self._may_write():
            await pause(self._ports, _PASS_INTERVAL_MS)  # The next write of a busy key ends most doubts.
            self._has_doubts = False
            await survive(self._ports, self._settle_pass())
        self._is_settling = False

    async def _settle_pass(self) -> None:
        start = b""
        try:
            while self._may_write() and (keys := self._storage.endings.keys_in_doubt(start, 1)):
                start = keys[0] + b"\0"
                if await self._settle(keys[0]):
                    self._storage.endings.end_doubt(keys[0])
                else:
                    self._has_doubts = True
                await admission(self._ports, self._load.background, 1)
                await pause(self._ports, 0)
        except StorageError as error:
            log.error("cannot look for retries that were replaced: %s", error)

    async def _settle(self, key: bytes) -> bool:
        """True if the stored record of `key` has no doubt left. Raises `StorageError`."""
        storage, view, version = self._storage, self._view, self._view.version
        record, _, digest = storage.records.previous(key)
        if record is None or view.bucket_of(key).serialised:
            return True
        settled, is_complete = await self.settled(key, record)
        if not self._may_write() or view.version != version or storage.records.previous(key)[2] != digest:
            return False
        if settled is not record:
            storage.merge(key, encode_record(settled), view.bucket_of(key), no_waiter, None)
        return is_complete

    def _may_write(self) -> bool:
        return not self._stopped and not self._fence.broken

    # Old endings.

    async def _collect_for_ever(self) -> None:
        while self._may_write():
            await pause(self._ports, EXPIRED_KEPT_MS)
            await survive(self._ports, self._collect())

    async def _collect(self) -> None:
        start, before = ENDINGS, self._ports.clock.wall_ms() - EXPIRED_KEPT_MS << LOGICAL_BITS
        try:
            while start and self._may_write() and not self._was_apart():
                start = self._storage.endings.remove_older(before, start, ENDINGS_CHUNK_ROWS)
                await admission(self._ports, self._load.background, 1)
                await pause(self._ports, 1)
        except StorageError as error:
            log.error("cannot remove the ids of old writes: %s", error)
