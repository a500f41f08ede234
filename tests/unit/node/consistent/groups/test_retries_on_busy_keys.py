"""A client's retry of a put to a `conflicts=none` key that gets more writes between two checkpoints than its record
lists operation ids."""

import pytest

from quorate.base.failure import Failure
from quorate.base.limits import CONSENSUS_OPERATIONS_MAX
from quorate.dynamo.ring.buckets import BucketProperties
from quorate.values.requests import PutRequest
from tests.support.clusters.small_cluster import SmallCluster

WRITES = 3 * CONSENSUS_OPERATIONS_MAX
KEY = b"k"


def put_of(operation, **more):
    return PutRequest(b"b", KEY, value=b"%d" % operation, operation=operation, **more)


def overwrite_quickly(lead_moves, wait_ms):
    """Write the key `WRITES` times within one checkpoint interval. Returns the cluster and the node to retry at."""
    cluster = SmallCluster(3, defaults=BucketProperties(conflicts="none", strict=True))
    cluster.put(1, KEY, b"first")
    cluster.world.run(3_000)
    groups = cluster.nodes[1].consensus.groups
    leader = groups.known_leader(next(iter(groups.groups)))
    replies = []
    for operation in range(1, WRITES + 1):
        cluster.nodes[leader].put(put_of(operation), replies.append)
        cluster.world.run(0.2)
    cluster.run_until(lambda: len(replies) == WRITES, step_ms=1)
    assert not any(isinstance(reply, Failure) for reply in replies)
    cluster.world.run(wait_ms)
    if lead_moves:
        cluster.kill(leader)
    return cluster, leader % 3 + 1 if lead_moves else leader


def retry(cluster, node, operation):
    request = put_of(operation, repeated=True, age_ms=500)
    return cluster.call(lambda reply: cluster.nodes[node].put(request, reply))


@pytest.mark.parametrize("wait_ms", [0, 300])
@pytest.mark.parametrize("lead_moves", [False, True])
def test_a_retry_whose_first_attempt_never_arrived_is_applied(lead_moves, wait_ms):
    cluster, node = overwrite_quickly(lead_moves, wait_ms)
    assert not isinstance(retry(cluster, node, 1_000), Failure)
    assert cluster.values(node, KEY) == [b"1000"]


@pytest.mark.parametrize("wait_ms", [0, 300])
@pytest.mark.parametrize("lead_moves", [False, True])
@pytest.mark.parametrize("operation", [1, WRITES // 2, WRITES - 1])
def test_a_retry_of_an_overwritten_put_does_not_undo_later_writes(operation, lead_moves, wait_ms):
    cluster, node = overwrite_quickly(lead_moves, wait_ms)
    retry(cluster, node, operation)
    assert cluster.values(node, KEY) == [b"%d" % WRITES]
