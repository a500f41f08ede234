"""A listing can be split into segments, and continued after a key."""

from typing import Any

import pytest

from quorate.base.failure import Failure
from quorate.interface.store import KeysRequest
from quorate.values.requests import PutRequest
from tests.support.clusters.small_cluster import SmallCluster

KEYS = [b"{%d}%d" % (tag, number) for tag in range(12) for number in range(2)]


def call_and_wait(cluster: SmallCluster, call: Any, request: Any) -> Any:
    answers: list[Any] = []
    call(request, answers.append)
    cluster.world.run(50)
    return answers[0]


@pytest.mark.sample(2)
@pytest.mark.parametrize("count", [1, 3, 40])
def test_listing_segments_return_each_key_once_and_can_continue_after_any_key(count: int) -> None:
    cluster = SmallCluster()
    node, found = cluster.nodes[1], []
    for key in KEYS:
        call_and_wait(cluster, node.put, PutRequest(b"b", key, b"v"))
    for index in range(count):
        keys = call_and_wait(cluster, node.keys, KeysRequest(b"b", segment=(index, count))).keys
        found += keys
        for at, key in enumerate(keys):
            assert (
                call_and_wait(cluster, node.keys, KeysRequest(b"b", segment=(index, count), after=key)).keys
                == keys[at + 1 :]
            )
        if keys and count > 1:
            other = KeysRequest(b"b", segment=((index + 1) % count, count), after=keys[0])
            assert isinstance(call_and_wait(cluster, node.keys, other), Failure)
    assert sorted(found) == sorted(KEYS)
