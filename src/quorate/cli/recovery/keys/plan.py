"""Stores what a restore does with each selected key. A bucket's keys may not fit in memory."""

import sqlite3
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from quorate.cli.output.jobs import local_job
from quorate.cli.recovery.keys.comparison import KeyComparison
from quorate.cli.recovery.keys.rules import Action, Reason
from quorate.cli.selection.key_sets import temporary_table
from quorate.cli.selection.left_keys import WRITTEN_SINCE

COPIES: Final[tuple[Action, ...]] = ("overwrite", "recreate")
WRITES: Final[tuple[Action, ...]] = (*COPIES, "delete")
_REASONS_BY_OUTCOME: Final = {"written_since": WRITTEN_SINCE, "missing": Reason.NOT_LOADED.value}


@contextmanager
def temporary_plan() -> Iterator[KeyPlan]:
    with temporary_table("plan (bucket, key, action, time, expiry, reason, PRIMARY KEY (bucket, key))") as database:
        yield KeyPlan(database)


class KeyPlan:
    """Buckets have the names that they have in the backup."""

    def __init__(self, database: sqlite3.Connection) -> None:
        self._database = database
        self.counts: dict[bytes, Counter[Action]] = {}
        self.traced_buckets: set[bytes] = set()
        """The buckets in which a key changes that a transaction wrote together with others."""

    def fill(self, comparison: KeyComparison, buckets: list[bytes]) -> None:
        self.counts = {bucket: Counter() for bucket in buckets}
        done = 0
        with local_job("compared", "records") as show:
            for keys, changes in comparison.changes(buckets):
                for key, (action, reason, expiry_ms), old, end, present in changes:
                    self.counts[keys.bucket][action] += 1
                    if action in WRITES and (old.is_traced or (end is not None and end.is_traced)):
                        self.traced_buckets.add(keys.bucket)
                    if action in (*WRITES, "left"):
                        row = [keys.bucket, key, action, present.time, expiry_ms, reason and reason.value]
                        self._database.execute("INSERT INTO plan VALUES (?, ?, ?, ?, ?, ?)", row)
                done += len(changes)
                show(done, None)
        for bucket, counts in self.counts.items():
            counts["equal"] += comparison.equal[bucket]
        if any(one.uncovered()[0] or one.caveats for one in comparison.states.all):
            self._leave_deletes()

    def _leave_deletes(self) -> None:
        query = "UPDATE plan SET action = 'left', reason = ? WHERE action = 'delete'"
        self._database.execute(query, [Reason.MAY_BE_MISSING.value])
        for counts in self.counts.values():
            counts["left"] += counts.pop("delete", 0)

    def count(self, bucket: bytes, *actions: Action) -> int:
        return sum(self.counts[bucket][action] for action in actions)

    def total(self, *actions: Action) -> int:
        return sum(self.count(bucket, *actions) for bucket in self.counts)

    def times(self, bucket: bytes, *actions: Action) -> Iterator[tuple[bytes, int]]:
        """Yield the keys that have these actions, each with the HLC time of its last write."""
        for action in actions:
            yield from self._database.execute(
                "SELECT key, time FROM plan WHERE bucket = ? AND action = ?", [bucket, action]
            )

    def kept_expiries(self, bucket: bytes) -> Iterator[tuple[bytes, int | None]]:
        """Yield the keys to copy, each with its `Step.kept_expiry_ms`."""
        query = "SELECT key, expiry FROM plan WHERE bucket = ? AND action IN (?, ?)"
        return self._database.execute(query, [bucket, *COPIES])

    def note_outcome(self, bucket: bytes, key: bytes, outcome: str) -> None:
        """Record a node's `restored_keys.Outcome`."""
        if reason := _REASONS_BY_OUTCOME.get(outcome):
            where, name = "WHERE bucket = ? AND key = ?", [bucket, key]
            (action,) = self._database.execute(f"SELECT action FROM plan {where}", name).fetchone()
            self._database.execute(f"UPDATE plan SET action = 'left', reason = ? {where}", [reason, *name])
            self.counts[bucket][action] -= 1
            self.counts[bucket]["left"] += 1

    def left_keys(self) -> Iterator[tuple[bytes, bytes, str]]:
        return self._database.execute("SELECT bucket, key, reason FROM plan WHERE action = 'left'")

    def left_by_reason(self) -> list[tuple[str, int]]:
        return self._database.execute(
            "SELECT reason, count(*) FROM plan WHERE action = 'left' GROUP BY reason"
        ).fetchall()
