"""Transactions for a `FakeStore`. It answers immediately, so no other request can come between the reads and writes."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from quorate.core.transactions import CommitRequest, CommitResult
from tests.unit.fake_store import FakeStore


class FakeTransactions:
    def __init__(self, store: FakeStore) -> None:
        self._store = store

    def can_guess(self) -> bool:
        return False

    def commit(self, request: CommitRequest, reply: Callable[[CommitResult], None]) -> None:
        results: list[Any] = []
        for write in request.writes:
            self._store.put(write, results.append)
        assert [result.done for result in results] == [True] * len(request.writes)
        reply(CommitResult(True))


def allow_transactions(store: FakeStore, *buckets: bytes) -> None:
    """Raise the store to feature level 2, and give these buckets `conflicts=none`."""
    store.transactions = lambda: FakeTransactions(store)
    for bucket in buckets:
        store.set_bucket(bucket, {"conflicts": "none"}, lambda _: None)
