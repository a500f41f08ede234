"""A queued request leaves nothing in the table of requests in flight, whose size limits admission."""

import pytest

from quorate.base.admission.limit import CLIENT, Limit
from quorate.node.common.writes.key_queues import WaitingRequest
from quorate.values.requests import PutRequest
from tests.support.clusters.small_cluster import SmallCluster


@pytest.mark.parametrize("is_answered", [False, True])
def test_a_held_request_is_answered_once_and_forgotten(is_answered):
    cluster = SmallCluster(1)
    parts = cluster.nodes[1].router.parts
    replies = []
    request = WaitingRequest(
        parts, PutRequest(b"b", b"k", b"v"), 1, Limit(parts.ports.clock, CLIENT, 100), replies.append
    )
    if is_answered:
        request.answer("done")
    request.hold()
    cluster.world.run(500)
    assert len(replies) == 1 and request not in parts.peers.requests.pending.values()
