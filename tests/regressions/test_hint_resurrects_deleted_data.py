"""A hint restored deleted data (scylladb#23712); a failed replay counted as success (scylladb#24415).

Nothing is collected of a key as long as any node keeps a hint of it, and a hint whose delivery was not acknowledged is
never forgotten.
"""

from __future__ import annotations

import pytest

from quorate.core.messages import Message, Status, WriteReply
from quorate.core.store import GetResult, PutResult
from tests.unit.collecting import GRACE_HOURS, OPTIONS, collect, gone
from tests.unit.small_cluster import SmallCluster


def test_while_a_hint_waits_anywhere_nothing_of_its_key_is_collected() -> None:
    """All replicas agree that the key is deleted. One fallback, which cannot reach its home, still keeps the value."""
    cluster = SmallCluster(size=5, options=OPTIONS)
    homes, (fallback, _) = cluster.preference_list(b"k")
    cluster.cut(fallback, homes[2])
    cluster.kill(homes[2])
    assert isinstance(cluster.put(homes[0], b"k", b"v", w=3), PutResult)
    assert fallback in cluster.hints()
    cluster.come_back(homes[2])
    read = cluster.get(homes[0], b"k", r=3)
    assert isinstance(read, GetResult)
    assert isinstance(cluster.delete(homes[0], b"k", read.context), PutResult)
    cluster.world.run(100)
    cluster.wait(hours=3 * GRACE_HOURS)
    collect(cluster)
    assert all(cluster.bodies(b"k")[home - 1] is not None for home in homes)
    cluster.heal()
    cluster.world.run(3_000)
    assert cluster.hints() == {}
    assert cluster.values(homes[2], b"k", r=3) == []
    collect(cluster)
    assert gone(cluster)


@pytest.mark.parametrize("status", [Status.FENCED, Status.OVERLOADED, None])
def test_a_replay_that_failed_is_no_success(status: Status | None) -> None:
    cluster = SmallCluster()
    cluster.kill(3)
    assert isinstance(cluster.put(1, b"k", b"v"), PutResult)
    assert cluster.hints() == {1: {3: 1}}
    transmit = cluster.transmit

    def failing(sender: int, target: int, message: Message) -> None:
        if not isinstance(message, WriteReply):
            transmit(sender, target, message)
        elif status is not None:
            transmit(sender, target, WriteReply(message.id, status))

    cluster.transmit = failing  # type: ignore[method-assign]
    cluster.join(3)
    cluster.world.run(12_000)
    assert cluster.hints() == {1: {3: 1}}
    assert cluster.counter("hints_delivered") == 0
