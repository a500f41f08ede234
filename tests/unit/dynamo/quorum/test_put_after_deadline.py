"""If a busy node commits a put after its deadline, it still replicates the whole record.

If the operation released its record at the deadline, the replicas would get an empty one, and the fast path would store
it unchecked.
"""

import pytest

from quorate.base.errors import PeerError
from quorate.base.failure import Failure
from quorate.dynamo.quorum.messages import HintedWrite, Write
from quorate.dynamo.requests import PutResult
from tests.support.clusters.small_cluster import SmallCluster

KEY = b"k"


@pytest.mark.parametrize("isolated", [False, True])
def test_a_commit_after_the_deadline_replicates_the_whole_record(isolated: bool) -> None:
    """With `isolated`, no fallback is reachable either, so the coordinator keeps some hints itself from the start."""
    cluster = SmallCluster(5)
    write_replicas, fallbacks = cluster.preference_list(KEY)
    first = cluster.put(write_replicas[0], KEY, b"old", w=3)
    assert isinstance(first, PutResult)
    if isolated:
        for other in (*write_replicas[2:], *fallbacks):
            cluster.cut(write_replicas[0], other)
    ports = cluster.ports[write_replicas[0]]
    ports.call_soon = lambda callback: cluster.world.at(100, callback)  # type: ignore[method-assign]
    result = cluster.put(write_replicas[0], KEY, b"new", first.context, timeout_ms=20, w=2)
    assert isinstance(result, Failure)
    assert result.kind == "unknown"
    del ports.call_soon  # type: ignore[method-assign]
    cluster.world.run(200)
    cluster.heal()
    cluster.world.run(10_000)
    bodies = [body for body in cluster.bodies(KEY) if body is not None]
    assert (len(bodies), len(set(bodies))) == (3, 1)
    assert cluster.values(write_replicas[1], KEY, r=3) == [b"new"]
    assert cluster.hints() == {}


def test_a_replica_refuses_an_empty_record() -> None:
    cluster = SmallCluster(5)
    write_replicas, fallbacks = cluster.preference_list(KEY)
    assert isinstance(cluster.put(write_replicas[0], KEY, b"v", w=3), PutResult)
    write = next(message for _, _, message in cluster.sent if isinstance(message, Write))
    with pytest.raises(PeerError, match="cannot be read"):
        cluster.nodes[write_replicas[1]].on_message(
            write_replicas[0], Write(9, 100, 1, write.key, b"", 0, write.previous_digest), 0.0
        )
    with pytest.raises(PeerError):
        cluster.nodes[fallbacks[0]].on_message(
            write_replicas[0], HintedWrite(9, 100, 1, write_replicas[1], write.key, b"", 0), 0.0
        )
    assert cluster.values(write_replicas[1], KEY, r=3) == [b"v"]
