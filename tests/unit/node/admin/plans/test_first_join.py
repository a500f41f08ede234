"""A cluster of one node grows. Writes keep succeeding, even if the newcomer dies before it has connected."""

from collections.abc import Callable

import pytest

from quorate.base.failure import Failure
from quorate.dynamo.requests import GetResult, PutResult
from quorate.dynamo.ring.transition import Stage
from quorate.interface.membership import Join
from tests.support.clusters.membership_cluster import KEYS, MembershipCluster

STARTS_AFTER_MS = 3_000
"""The time that the joining node takes to open its store."""


def begin_first_join(number: int = 2) -> MembershipCluster:
    """One node with data, and a plan that has just begun to add a second."""
    cluster = MembershipCluster(1)
    cluster.starts_newcomers = False
    for key in KEYS:
        assert isinstance(cluster.put(1, key, b"v-" + key), PutResult)
    cluster.wait_to_join(number)
    cluster.begin(1, Join(f"n{number}"))
    return cluster


def write_while(cluster: MembershipCluster, goes_on: Callable[[], bool]) -> int:
    """Write and read one key after another while `goes_on()`, and return the number of keys."""
    count = 0
    while goes_on():
        key = KEYS[count % len(KEYS)]
        put = cluster.put(1, key, b"v-" + key)
        assert isinstance(put, PutResult), (cluster.stage(1), put)
        assert isinstance(cluster.get(1, key), GetResult)
        cluster.world.run(5)
        count += 1
    return count


@pytest.mark.extended
def test_writes_go_on_while_the_second_node_starts_and_joins() -> None:
    cluster = begin_first_join()
    starts_ms = cluster.world.now_ms + STARTS_AFTER_MS
    assert write_while(cluster, lambda: cluster.world.now_ms < starts_ms) > 100
    assert cluster.starting == 2 and not cluster.steady()
    cluster.join(2, newborn=True)
    write_while(cluster, lambda: not cluster.steady())
    assert [member.number for member in cluster.ring_now().members] == [1, 2]
    assert cluster.nodes[1].bucket_properties(b"b").w == 2
    cluster.check_all()


@pytest.mark.slow
def test_the_plan_is_aborted_if_the_newcomer_never_connects() -> None:
    cluster = begin_first_join()
    cluster.world.run(30_000)
    assert cluster.stage(1) == Stage.CONNECT
    document = cluster.call(cluster.nodes[1].admin.progress.transfers).document
    assert "n2: not answering" in document["blocked"][0] and "abort" in document["blocked"][0]
    write_while(cluster, lambda: not cluster.steady())
    assert [member.number for member in cluster.ring_now().members] == [1]
    cluster.join(2, newborn=True)
    cluster.run_until(lambda: cluster.ended == [2], "the newcomer hears of it and ends")
    cluster.wait_to_join(2)
    cluster.begin(1, Join("n2"))
    cluster.run_until(lambda: cluster.starting == 3, "it may try again")
    cluster.join(3, newborn=True)
    cluster.check_all()


def test_the_log_advises_an_abort_if_the_newcomer_dies_after_it_has_connected(caplog: pytest.LogCaptureFixture) -> None:
    """The joining node may already hold a write, so the plan is not aborted automatically."""
    cluster = begin_first_join()
    cluster.run_until(lambda: cluster.starting == 2, "it is told")
    cluster.reports_plan_progress = False
    cluster.join(2, newborn=True)
    cluster.until_stage(Stage.READ_OLD)
    cluster.kill(2)
    cluster.world.run(120_000)
    assert cluster.stage(1) == Stage.READ_OLD
    found = [record.getMessage() for record in caplog.records if "quorate abort" in record.getMessage()]
    assert len(found) == 1 and "n2: not answering" in found[0]
    assert not isinstance(cluster.abort(1), Failure)
    write_while(cluster, lambda: not cluster.steady())
    assert isinstance(cluster.put(1, KEYS[0], b"v-" + KEYS[0]), PutResult)


def test_the_log_advises_no_abort_while_a_slow_newcomer_is_connected(caplog: pytest.LogCaptureFixture) -> None:
    cluster = begin_first_join()
    cluster.run_until(lambda: cluster.starting == 2, "it is told")
    cluster.reports_plan_progress = False
    cluster.join(2, newborn=True)
    cluster.until_stage(Stage.READ_OLD)
    cluster.holds = lambda sender, target, message: sender == 2
    cluster.nodes[1].peers.detector.suspect(2, cluster.ports[1].monotonic_ms(), "it is slow")
    cluster.world.run(60_000)
    assert "waits. n2" in caplog.text and "quorate abort" not in caplog.text
    cluster.kill(2)
    cluster.world.run(60_000)
    assert "quorate abort" in caplog.text
