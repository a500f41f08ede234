"""A SET had reset an increment, and reached a replica before it. The increment then replied as if it had followed the
SET, and was missing from the key."""

from __future__ import annotations

import pytest

from quorate.core.cells import HASH
from quorate.core.changes import ADD, REMOVE, Change
from quorate.core.messages import Contested
from quorate.core.store import PutRequest, PutResult
from tests.regressions.test_a_lost_write_forgets_its_retries import third_of
from tests.regressions.test_conversion_revives_expired_cells import adding, shown
from tests.regressions.test_repair_overtakes_a_put import SlowLinks
from tests.unit.cluster_client import ClusterClient, server_of
from tests.unit.node.serving.test_kept_lifetimes import on_key


def reply_to_reset_write(conflicts: str, before: str, write: str, values: list[bytes]):
    """Puts of `values` replace `write`, and reach the second replica before it does."""
    cluster, answers = SlowLinks(conflicts), []
    first, second, third = cluster.first, cluster.second, third_of(cluster)
    cluster.held = {(first, third): []}
    cluster.call(first, on_key(0, before))
    cluster.held |= {(first, second): [], (third, second): [], (second, third): []}
    client = ClusterClient(cluster, server_of(cluster, first))
    client.send(*on_key(0, write).split())
    cluster.world.run(1)
    for value in values:
        cluster.nodes[third].put(PutRequest(b"b", b"{k}0", value), answers.append)
        cluster.world.run(3)
        if (first, third) in cluster.held:
            cluster.held[first, third] = [one for one in cluster.held[first, third] if isinstance(one, Contested)]
            cluster.release(first, third)
        cluster.world.run(5)
    cluster.release(third, second)
    cluster.world.run(3)
    cluster.release(first, second)
    cluster.release(second, third)
    reply = client.receive()
    cluster.world.run(5_000)
    assert [type(answer) for answer in answers] == [PutResult] * len(values)
    assert shown(cluster, "GET @") == values[-1]
    return reply


@pytest.mark.parametrize("conflicts", ["siblings", "lww"])
@pytest.mark.parametrize(
    ("before", "write", "value", "reply"),
    [
        ("INCRBY @ 8", "INCR @", b"100", 9),
        ("INCRBY @ 8", "INCR @", b"text", 9),
        ("HINCRBY @ n 8", "HINCRBY @ n 1", b"100", 9),
        ("HSET @ f 1", "HSET @ f 2", b"100", 0),
    ],
)
def test_it_replies_as_before_the_reset(conflicts: str, before: str, write: str, value: bytes, reply: int) -> None:
    assert reply_to_reset_write(conflicts, before, write, [value]) == reply


@pytest.mark.parametrize("conflicts", ["siblings", "lww"])
def test_its_outcome_is_unknown_if_another_write_may_have_come_before_it(conflicts: str) -> None:
    reply = reply_to_reset_write(conflicts, "INCRBY @ 8", "INCR @", [b"100", b"200"])
    assert str(reply).startswith("UNKNOWN")


@pytest.mark.parametrize("fields", [3, 200])
@pytest.mark.parametrize(
    ("missed", "write"), [(Change(ADD, HASH + b"n", 5), "HINCRBY @ n 1"), (Change(REMOVE, HASH + b"n"), "HSET @ n 1")]
)
def test_so_it_is_if_a_removal_hides_an_acknowledged_write(fields: int, missed: Change, write: str) -> None:
    cluster, answers = SlowLinks("siblings"), []
    first, second, third = cluster.first, cluster.second, third_of(cluster)

    def at_third(change: Change) -> None:
        """As if it could not forward to the first replica."""
        coordinator, request = cluster.nodes[third].coordinator, PutRequest(b"b", b"{k}0", changes=(change,))
        bucket = coordinator.view.bucket(b"b")
        partition, placement = coordinator.place(bucket, b"b", b"{k}0")
        coordinator._coordinate_put(request, answers.append, bucket, placement, partition, 2, 1_000)

    cluster.call(first, on_key(0, f"{adding('HSET', 'f', fields)}; HINCRBY @ n 8; wait 5"))
    cluster.held = {(second, first): [], (third, first): []}
    at_third(missed)
    cluster.run_until(lambda: answers, "the missed write is acknowledged", step_ms=1)
    cluster.held = {(second, first): [], (third, first): [], (first, second): []}
    client = ClusterClient(cluster, server_of(cluster, first))
    client.send(*on_key(0, write).split())
    cluster.world.run(3)
    at_third(Change(REMOVE, HASH + b"n"))
    cluster.world.run(12)
    cluster.release(first, second)
    cluster.release(second, first)
    assert str(client.receive()).startswith("UNKNOWN")
