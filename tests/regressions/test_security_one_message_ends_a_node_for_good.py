"""Attack 9: a peer told a node of an epoch beyond all that there are. The node believed it, made it durable, and failed
an assertion with each write and each start.

What a peer says of this node's former incarnations is bounded, and leaves epochs for a thousand years of restarts.
"""

from __future__ import annotations

import pytest

from quorate.core.causality.actor import EPOCH_GIVEN_MAX, EPOCH_MASK
from quorate.core.errors import PeerError
from quorate.core.membership.incarnations import Greeting, encode_greeting
from quorate.core.store import PutResult
from tests.unit.small_cluster import SmallCluster


def greeted(epoch: int) -> SmallCluster:
    """A cluster in which node 2 has said that it had met node 1 in the incarnation `epoch`. No other peer is connected,
    so node 1 takes itself for the copy."""
    cluster = SmallCluster(size=2)
    node = cluster.nodes[1]
    node.on_greeting(2, cluster.nodes[2].incarnation, encode_greeting(Greeting(1_000, {}, [epoch])))
    cluster.world.run(15_000)
    return cluster


@pytest.mark.parametrize("epoch", [EPOCH_MASK, EPOCH_GIVEN_MAX + 1, EPOCH_GIVEN_MAX])
def test_the_node_takes_writes_and_starts_again(epoch: int) -> None:
    cluster = greeted(epoch)
    assert isinstance(cluster.put(1, b"k", b"v"), PutResult)
    for _ in range(3):
        cluster.kill(1)
        cluster.come_back(1)
        cluster.world.run(15_000)
        assert isinstance(cluster.put(1, b"k", b"w"), PutResult)
    cluster.kill(1)
    cluster.wipe(1)
    cluster.come_back(1)
    cluster.world.run(60_000)
    assert isinstance(cluster.put(1, b"k", b"x"), PutResult)
    assert cluster.values(2, b"k", r=2) == [b"x"]


@pytest.mark.parametrize("epoch", [EPOCH_MASK + 1, 2**63])
def test_what_is_no_epoch_costs_the_connection(epoch: int) -> None:
    cluster = SmallCluster()
    greeting = encode_greeting(Greeting(1_000, {}, [epoch]))
    with pytest.raises(PeerError):
        cluster.nodes[1].on_greeting(2, cluster.nodes[2].incarnation, greeting)
    with pytest.raises(PeerError):
        cluster.nodes[1].on_greeting(2, epoch, encode_greeting(Greeting(1_000, {})))
    assert isinstance(cluster.put(1, b"k", b"v"), PutResult)
