"""Finishes the transactions of coordinators that have died or are slow.

An *intent* is a pending write, and a *commit record* in the transaction's *primary* key commits it
(`values.transactions.protocol`).
- If requests wait for an intent, the leader of their key asks the primary whether the transaction has committed. Reads
  never abort a transaction: while it is open, they get the old value. A write aborts it after a timeout, or if its
  coordinator is disconnected.
- In the background, every replica resolves old intents in the same way, and removes old commit records.

Both ways are safe at any time, because only the primary decides a transaction's outcome. The timeouts only avoid
disturbing a healthy coordinator.
"""

from collections.abc import Iterator, Sequence
from typing import Any, Final

from quorate.base import limits
from quorate.base.admission.limit import BACKGROUND, Limit
from quorate.base.keyspace import split_storage_key
from quorate.net.waits import Wait, concurrently, pause, run
from quorate.node.common.context import NodeContext
from quorate.node.common.writes.key_queues import WaitingRequest
from quorate.node.consistent.lock_table import LockTable
from quorate.node.consistent.transactions.backup_pause import BackupPause
from quorate.node.consistent.transactions.steps import ask_primary, convert_in_slices, send_to_all
from quorate.values.intent_types import CommitRecord, Intent, KeyName, Pending
from quorate.values.request_parts import step_of
from quorate.values.requests import NO_VERSION, TransactionStep
from quorate.values.step_types import Abort, Apply, Check, Discard, Forget, KeyStep, Reserve, VerdictStep
from quorate.values.transactions.intents import Blocked
from quorate.values.transactions.protocol import ABORTED, COMMITTED, OPEN

CHECK_INTERVAL_MS: Final = 1_000
_CHECKED_KEYS_PER_MS: Final = 25
"""The background check visits every key with an unfinished transaction, so its interval grows by 1 ms for this many
such keys. Blocked requests do not wait for this check."""
_ASK_AFTER_MS: Final = 4
"""Wait this long before asking the primary, because a healthy coordinator usually resolves its intent sooner."""
_ASK_INTERVAL_MS_MAX: Final = 50
_FINAL_VERDICTS_MAX: Final = 64
_NOTHING_PENDING: Final = Pending()


class TransactionRecovery:
    """Applies or discards the intents of abandoned transactions, and removes their commit records."""

    def __init__(self, node: NodeContext, lock_table: LockTable, backup_pause: BackupPause) -> None:
        self._node = node
        self._lock_table = lock_table
        self._ports = node.ports
        self._backup_pause = backup_pause
        self._pending_by_key = node.storage.consensus_records.open
        self._keys_being_unblocked: set[bytes] = set()
        self._first_seen_ms: dict[tuple[int, bool], float] = {}
        """When the background check first saw a transaction's intent, under (transaction, False), or its commit record,
        under (transaction, True)."""
        self._final_verdicts: dict[int, int] = {}
        """Caches the outcomes of recent large transactions. Their commit records are too large to read once per
        intent."""
        lock_table.on_blocked.append(self._on_blocked)
        node.ports.tasks.add(
            "transaction-recovery",
            self._check_overdue,
            CHECK_INTERVAL_MS,
            lambda: f"open keys: {len(self._pending_by_key):,}",
        )

    async def finish(self, key: bytes, pending: Pending) -> bool:
        """Resolve the intent and remove the commit records in a copy of `key`. If this returns False, retry later."""
        return await self._backup_pause.outside(lambda: self._finish_pending(key, pending))

    async def resolve_intents_of(self, key: bytes, commit_records: Sequence[CommitRecord]) -> bool:
        """Apply or discard the intents in the keys that these commit records list. If this returns False, retry later.

        `key` is the primary that holds the commit records.
        """

        async def resolve() -> bool:
            for commit_record in commit_records:
                verdict = await self._outcome_of_intent(key, commit_record)
                if verdict is None:
                    return False
                if not await send_to_all(self._node, commit_record.keys, _resolution_step(commit_record, verdict)):
                    return False
            return True

        return await self._backup_pause.outside(resolve)

    # --- intents that block requests ---

    def _on_blocked(self, key: bytes) -> None:
        if key not in self._keys_being_unblocked:
            self._keys_being_unblocked.add(key)
            run(self._unblock_key(key), lambda _: self._keys_being_unblocked.discard(key))

    async def _unblock_key(self, key: bytes) -> None:
        blocked = self._lock_table.blocked
        delay_ms = _ASK_AFTER_MS
        transaction = -1
        since_ms = 0.0
        while waiting := [one for one in blocked.get(key, ()) if not one.answered]:
            intent: Intent = waiting[0].outcome.intent
            if intent.transaction != transaction:
                transaction = intent.transaction
                delay_ms = _ASK_AFTER_MS
                since_ms = self._first_seen_ms.get((transaction, False), self._ports.clock.monotonic_ms())
            else:
                met = [one for one in waiting if one.outcome.intent.transaction == transaction]
                outcomes: list[Blocked] = [one.outcome for one in met]
                waits_ms = [
                    self._wait_before_abort_ms(intent, one, since_ms) for one in met if one.outcome.before is None
                ]
                aborts = bool(waits_ms) and self._is_overdue(intent, since_ms, min(waits_ms))
                verdict = await self._ask_for_verdict(intent, Abort if aborts else Check)
                if verdict == OPEN:
                    for one, outcome in zip(met, outcomes, strict=True):
                        if outcome.before is not None:
                            one.answer(outcome.before)
                elif verdict is not None:
                    await self._resolve_here(key, _resolution_step(intent, verdict))
                delay_ms = min(2 * delay_ms, _ASK_INTERVAL_MS_MAX)
            await pause(self._ports, delay_ms)
        blocked.pop(key, None)

    def _wait_before_abort_ms(self, intent: Intent, write: WaitingRequest, since_ms: float) -> float:
        """How long the blocked `write` waits before it aborts the transaction of `intent`. The wait must end before the
        write times out."""
        step = step_of(write.request)
        is_rival = type(step) is Reserve
        if is_rival and intent.patience_ms > limits.ISOLATED_MS_MAX:
            return intent.patience_ms  # Wait the full time: if long transactions aborted each other, none might finish.
        wait_ms = min(intent.patience_ms, limits.INTENT_WAIT_MS_MAX)
        if is_rival:
            return wait_ms
        return min(wait_ms, self._lock_table.wait_deadline_ms(write, since_ms) - since_ms)

    def _resolve_here(self, key: bytes, step: KeyStep) -> Wait[Any]:
        """Resolve an intent through this node's queue for the key, even if another node is now the proposer.

        The blocked requests wait on this node, and only a step in its own queue wakes them.
        """
        request = TransactionStep(*_key_name_of(key), step)
        timeout_ms = self._node.parts.time_limits.limit_ms()
        limit = Limit(self._ports.clock, BACKGROUND, timeout_ms)
        return Wait(lambda resume: self._node.queues.submit(key, request, 0, limit, resume))

    def _is_overdue(self, intent: Intent, since_ms: float, patience_ms: float) -> bool:
        if not self._node.peers.connected(intent.coordinator):
            return True
        return self._ports.clock.monotonic_ms() - since_ms >= patience_ms

    async def _ask_for_verdict(self, intent: Intent, question: type[VerdictStep]) -> int | None:
        if not self._node.view.bucket(intent.primary[0]).uses_consensus:
            # The primary's bucket has left `conflicts=none`. Every committed transaction was finished before that, so
            # this intent can be discarded.
            return ABORTED
        verdict = self._final_verdicts.get(intent.transaction)
        if verdict is None:
            verdict = await ask_primary(self._node, intent, question)
            if verdict is not None and verdict != OPEN and intent.patience_ms >= limits.COMMIT_MS_MAX:
                if len(self._final_verdicts) >= _FINAL_VERDICTS_MAX:
                    self._final_verdicts.clear()
                self._final_verdicts[intent.transaction] = verdict
        return verdict

    async def _outcome_of_intent(self, key: bytes, commit_record: CommitRecord) -> int | None:
        """Ask the primary `key` for the transaction's outcome. This node's copy of the commit record is not enough,
        because it may be an undecided proposal."""
        return await self._ask_for_verdict(
            Intent(commit_record.transaction, self._ports.number, _key_name_of(key), NO_VERSION), Check
        )

    # --- the background check ---

    async def _check_overdue(self) -> float:
        now_ms = self._ports.clock.monotonic_ms()
        seen_ms = dict[tuple[int, bool], float]()
        late: dict[int, bool] = {}

        def first_seen_ms(name: tuple[int, bool]) -> float:
            return seen_ms.setdefault(name, self._first_seen_ms.get(name, now_ms))

        def is_late(intent: Intent) -> bool:
            if intent.transaction not in late:
                since_ms = first_seen_ms((intent.transaction, False))
                patience_ms = intent.patience_ms + CHECK_INTERVAL_MS
                late[intent.transaction] = since_ms < now_ms and self._is_overdue(intent, since_ms, patience_ms)
            return late[intent.transaction]

        def is_old(record: CommitRecord) -> bool:
            since_ms = first_seen_ms((record.transaction, True))
            return now_ms - since_ms >= limits.COMMIT_RECORD_KEPT_MS + len(record.keys) * limits.COMMIT_MS_PER_KEY

        def overdue_in(keys: Sequence[bytes]) -> Iterator[tuple[bytes, Pending, Pending]]:
            for key in keys:
                pending = self._pending_by_key.get(key, _NOTHING_PENDING)
                intent = pending.intent if pending.intent is not None and is_late(pending.intent) else None
                records = tuple(filter(is_old, pending.commit_records))
                if intent is not None or records:
                    yield key, pending, Pending(intent, records)

        due = await convert_in_slices(self._node, list(self._pending_by_key), overdue_in)
        self._first_seen_ms = seen_ms
        for at in range(0, len(due), limits.FAN_OUT_REQUESTS_MAX):
            chunk = [one for one in due[at : at + limits.FAN_OUT_REQUESTS_MAX] if one[0] in self._pending_by_key]
            finished = await concurrently(self.finish(key, overdue) for key, _, overdue in chunk)
            for (key, pending, overdue), done in zip(chunk, finished, strict=True):
                # Remove the finished key from `_pending_by_key`. A write of the key normally does that, but if this
                # node's copy was merely outdated, no write may follow.
                if done and overdue == pending and self._pending_by_key.get(key) is pending:
                    del self._pending_by_key[key]
            await pause(self._ports, 0)
        return CHECK_INTERVAL_MS + len(self._pending_by_key) // _CHECKED_KEYS_PER_MS

    async def _finish_pending(self, key: bytes, pending: Pending) -> bool:
        done = True
        if pending.intent is not None:
            verdict = await self._ask_for_verdict(pending.intent, Abort)
            done = verdict is not None and await self._send_step(key, _resolution_step(pending.intent, verdict))
            self._ports.count("intents_recovered", int(done))
        for commit_record in pending.commit_records:
            done = done and await self._remove_commit_record(key, commit_record)
        return done

    async def _remove_commit_record(self, key: bytes, commit_record: CommitRecord) -> bool:
        """Apply the intents that a commit record lists, and then remove the record."""
        verdict = await self._outcome_of_intent(key, commit_record)
        if verdict != COMMITTED:
            return verdict is not None
        if not await send_to_all(self._node, commit_record.keys, Apply(commit_record.transaction)):
            return False
        return await self._send_step(key, Forget(finished=(commit_record.transaction,)))

    async def _send_step(self, key: bytes, step: KeyStep) -> bool:
        return await send_to_all(self._node, [_key_name_of(key)], step)


def _resolution_step(found: Intent | CommitRecord, verdict: int) -> Apply | Discard:
    return Apply(found.transaction) if verdict == COMMITTED else Discard(found.transaction)


def _key_name_of(key: bytes) -> KeyName:
    return split_storage_key(key)[1:]
