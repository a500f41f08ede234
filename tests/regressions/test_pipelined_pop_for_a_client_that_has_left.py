"""A client timed out on a slow command, and closed its connection. A quick pop behind that command lost an element."""

from __future__ import annotations

from typing import Any

import pytest

from tests.unit.api.resp.test_pops_in_doubt import KEY, Outage
from tests.unit.transaction_cluster import TransactionCluster


@pytest.mark.parametrize("first", [("LPOP", KEY), ("EVAL", "return redis.call('LSET', KEYS[1], 0, 'job')", 1, KEY)])
@pytest.mark.parametrize("done", [False, True])
def test_a_pop_takes_nothing_if_its_client_has_left_during_an_earlier_command(first: Any, done: bool) -> None:
    cluster = TransactionCluster()
    other = cluster.client(2)
    other.call("RPUSH", KEY, "job")
    worker, outage = cluster.client(1), Outage(cluster, done)
    worker.send(first, ("LPOP", KEY))
    cluster.world.run(1_000)
    worker.close_its_side()
    outage.end()
    assert str(worker.reply()).startswith("UNAVAILABLE")
    assert other.call("LRANGE", KEY, 0, -1) == [b"job"]
