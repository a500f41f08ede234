"""Voters store decided records a few at a time, so that a checkpoint holds up no request."""

from collections import Counter

import pytest

from quorate.base.ports import Space
from tests.unit.node.consistent.groups.group_cluster import GROUP, group_cluster


def stored_batches(cluster, node):
    """Return a list that collects the record keys of each write batch that `node` writes from now on."""
    engine, batches = cluster.nodes[node].ports.engine, []
    write = engine.write

    def noting_write(batch):
        batches.append([key for space, key, _ in batch if space is Space.DATA])
        write(batch)

    engine.write = noting_write
    return batches


def write_steadily(cluster, keys):
    clients = [cluster.client(node) for node in GROUP]
    for number, key in enumerate(keys):
        assert clients[number % 3].call("SET", f"b:{key}", number) == b"OK"
        cluster.world.run(1)


def test_a_steady_stream_of_writes_is_stored_in_small_write_batches():
    cluster = group_cluster()
    batches = [stored_batches(cluster, node) for node in GROUP]
    write_steadily(cluster, range(200))
    sizes = [[len(batch) for batch in own] for own in batches]
    assert min(map(sum, sizes)) > 80
    assert max(map(max, sizes)) <= 16
    cluster.world.run(1_000)
    for own in batches:
        counts = Counter(key for batch in own for key in batch)
        assert (len(counts), set(counts.values())) == (200, {1})


def test_a_frequently_written_key_is_stored_only_once_per_checkpoint():
    cluster = group_cluster()
    batches = stored_batches(cluster, 2)
    write_steadily(cluster, ["x"] * 100)
    cluster.world.run(1_000)
    assert 0 < sum(map(len, batches)) <= 4


@pytest.mark.extended
def test_a_key_flushed_before_a_checkpoint_still_ends_with_its_last_value():
    cluster = group_cluster()
    write_steadily(cluster, [number % 40 for number in range(160)])
    cluster.world.run(1_000)
    assert not any(node.storage.tails.busy for node in cluster.nodes.values())
    for node in GROUP:
        assert [int(cluster.client(node).call("GET", f"b:{key}")) for key in range(40)] == list(range(120, 160))
