"""Removes the commit records of this node's transactions, with as few writes and syncs as possible.

A *commit record* in a transaction's *primary* key shows that its *intents*, the pending writes in its other keys, must
be applied (`values.transactions.protocol`). The record can be removed once the intents are applied and synced. The next
commit at the same primary removes it at no extra cost. If no commit comes, the record is removed together with other
such records.

Consecutive transactions on the same keys apply their intents without a sync, because the next transaction syncs those
keys anyway. All this state is only in memory: `recovery` removes the commit records that a node has forgotten.
"""

from collections.abc import Collection, Sequence
from functools import partial
from typing import Final

from quorate.base import limits
from quorate.net.waits import concurrently, run
from quorate.node.common.context import NodeContext
from quorate.node.consistent.transactions.backup_pause import BackupPause
from quorate.node.consistent.transactions.steps import send, send_to_all
from quorate.values.intent_types import CommitRecord, KeyName
from quorate.values.requests import TransactionStep
from quorate.values.step_types import Apply, Forget

FORGET_AFTER_MS: Final = 3_000
_CHECK_INTERVAL_MS: Final = 50
_CONCURRENT_REMOVALS_MAX: Final = 32


class _PrimaryState:
    """The commit records in one primary key that this node has yet to remove."""

    __slots__ = ("finished", "latest_keys", "since_ms", "unsynced")

    def __init__(self, since_ms: float) -> None:
        self.since_ms = since_ms
        self.latest_keys: tuple[KeyName, ...] = ()
        """The keys, except the primary, that the latest transaction with this primary wrote."""
        self.finished: list[int] = []
        """The transactions whose commit records are no longer needed."""
        self.unsynced: CommitRecord | None = None
        """A commit record whose intents were applied without a sync. It must stay until their keys are synced."""


class OwnCommitRecords:
    """Tracks the commit records that this node has written, until it has removed them."""

    def __init__(self, node: NodeContext, backup_pause: BackupPause) -> None:
        self._node = node
        self._backup_pause = backup_pause
        self._primaries: dict[KeyName, _PrimaryState] = {}
        """The primary keys with commit records to remove, oldest first."""
        self._task = node.ports.tasks.add(
            "commit-record-cleanup", self._remove_due_records, progress=lambda: f"keys left: {len(self._primaries):,}"
        )

    def unsynced(self, primary: KeyName) -> CommitRecord | None:
        """Return the primary's commit record whose intents were applied without a sync, if there is one.

        Call this before storing a new transaction's intents, and pass the result to `removable`.
        """
        known = self._primaries.get(primary)
        return None if known is None else known.unsynced

    def removable(self, primary: KeyName, unsynced: CommitRecord | None, prepared: Collection[KeyName]) -> list[int]:
        """Return the transactions whose commit records can be removed, now that the keys in `prepared` are synced."""
        known = self._primaries.get(primary)
        finished = [] if known is None else known.finished[: limits.COMMIT_RECORDS_MAX - 1]
        if unsynced is not None and all(key in prepared for key in unsynced.keys):
            finished.append(unsynced.transaction)
        return finished

    def on_committed(self, primary: KeyName, commit_record: CommitRecord, removed: Sequence[int]) -> bool:
        """Note a commit, and return True if its intents may be applied without a sync.

        If this returns False, the caller must sync them and then call `on_finished`.
        """
        known = self._state_of(primary, renews=True, removed=removed)
        repeats = known.latest_keys == commit_record.keys and 0 < len(commit_record.keys) <= limits.FAN_OUT_REQUESTS_MAX
        known.latest_keys = commit_record.keys
        if repeats and known.unsynced is None:
            known.unsynced = commit_record
        return known.unsynced is commit_record

    def on_finished(self, primary: KeyName, transaction: int) -> None:
        finished = self._state_of(primary).finished
        if len(finished) < limits.COMMIT_RECORDS_MAX - 1:
            finished.append(transaction)

    def _state_of(self, primary: KeyName, renews: bool = False, removed: Sequence[int] = ()) -> _PrimaryState:
        ports, known = self._node.ports, self._primaries.get(primary)
        if known is None:
            known = self._primaries[primary] = _PrimaryState(ports.clock.monotonic_ms())
        elif renews:
            known.finished = [one for one in known.finished if one not in removed]
            if known.unsynced is not None and known.unsynced.transaction in removed:
                known.unsynced = None
            if not known.finished and known.unsynced is None:
                known.since_ms = ports.clock.monotonic_ms()
                self._primaries[primary] = self._primaries.pop(primary)
        self._task.wake(_CHECK_INTERVAL_MS)
        return known

    def _remove_due_records(self) -> float | None:
        ports, due = self._node.ports, list[tuple[KeyName, _PrimaryState]]()
        old_ms = ports.clock.monotonic_ms() - FORGET_AFTER_MS
        for primary, known in self._primaries.items():
            if known.since_ms > old_ms:
                break
            due.append((primary, known))
        for primary, _ in due:
            del self._primaries[primary]
        if due:
            run(self._remove_all_records(due))
        return _CHECK_INTERVAL_MS if self._primaries else None

    async def _remove_all_records(self, due: list[tuple[KeyName, _PrimaryState]]) -> None:
        for at in range(0, len(due), _CONCURRENT_REMOVALS_MAX):
            chunk = due[at : at + _CONCURRENT_REMOVALS_MAX]
            await concurrently(self._backup_pause.outside(partial(self._remove_records_of, *one)) for one in chunk)

    async def _remove_records_of(self, primary: KeyName, known: _PrimaryState) -> None:
        finished, commit_record = known.finished, known.unsynced
        if commit_record is not None and await send_to_all(
            self._node, commit_record.keys, Apply(commit_record.transaction)
        ):
            finished.append(commit_record.transaction)
        if finished:
            await send(self._node, TransactionStep(*primary, Forget(finished=tuple(finished))))
