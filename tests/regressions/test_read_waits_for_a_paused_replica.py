"""While one of three nodes was paused, reads of busy `conflicts=none` keys failed at the other two.

One replica had promised a ballot, and so gave no vote. The read then waited for the paused one until its time was over.
"""

from __future__ import annotations

import pytest

from quorate.core.keyspace import storage_key
from quorate.core.record_types import Ballot
from tests.unit.transaction_cluster import TransactionCluster


@pytest.mark.parametrize("promised", [1, 2])
@pytest.mark.parametrize("name", [b"a", b"b", b"c", b"d"])
def test_the_other_two_answer(name: bytes, promised: int) -> None:
    cluster = TransactionCluster()
    cluster.client(1).call("SET", b"b:" + name, "value")
    cluster.world.run(50)
    node = cluster.nodes[promised]
    key = storage_key(node.coordinator.place(node.view.bucket(b"b"), b"b", name)[0], b"b", name)
    held = node.storage.registers.held(key).ballot
    node.storage.registers.promise(
        key, Ballot(held.ring_version, held.round + 1, held.proposer), False, lambda *_: None, 0
    )
    cluster.delay_ms[3] = 60_000
    assert cluster.client(1).call("GET", b"b:" + name) == b"value"
