"""A coordinator whose disk failed during a read raised `StorageError` when it repaired its own copy."""

from __future__ import annotations

import pytest

from quorate.core.errors import StorageError
from quorate.core.messages import Message, Write, WriteBatch
from quorate.node.storage.storage import Storage
from tests.unit.node.serving.test_kept_lifetimes import Cluster, on_key


class FirstMissesWrites(Cluster):
    def transmit(self, sender: int, target: int, message: Message) -> None:
        if not isinstance(message, Write | WriteBatch) or target != self.first:
            super().transmit(sender, target, message)


@pytest.mark.sources
def test_the_read_is_answered_and_the_failed_repair_is_counted(monkeypatch: pytest.MonkeyPatch) -> None:
    def fail(*arguments: object) -> None:
        raise StorageError("EIO")

    cluster = FirstMissesWrites("r=3")
    cluster.put(cluster.second, b"{k}0", b"new")
    monkeypatch.setattr(Storage, "merge", fail)
    assert cluster.call(cluster.first, on_key(0, "GET @")) == b"new"
    assert cluster.counter("records_not_repaired") == 1
