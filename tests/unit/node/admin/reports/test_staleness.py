"""The staleness that a node reports: what it measures of its own requests, and that it computes the estimate in
steps."""

from typing import Any

import pytest

from quorate.base.errors import StorageError
from quorate.base.failure import Failure
from quorate.base.limits import (
    STALENESS_COMMITS,
    STALENESS_DURATION_MS_MAX,
    STALENESS_GENERATION_MS,
    STALENESS_KEPT_MS,
    STALENESS_SAMPLES_MIN,
    STALENESS_SLICE_REPLICAS,
    STALENESS_TRIALS,
    STALENESS_WAITING_MAX,
)
from quorate.dynamo.requests import GetResult, PutResult
from quorate.dynamo.ring.buckets import BucketProperties
from quorate.interface.store import Admin
from quorate.net.waits import pause
from quorate.node.admin.reports.staleness import service
from quorate.node.admin.reports.staleness.trials import Trials
from tests.support.clusters.small_cluster import SmallCluster

PUTS_FOR_ESTIMATE = STALENESS_SAMPLES_MIN // 2
"""Enough puts for an estimate: each is acknowledged by two peers, and so gives two samples."""


def measured_cluster(**options: Any) -> SmallCluster:
    """Return a cluster whose node 1 has measured enough puts and gets for an estimate."""
    cluster = SmallCluster(3, **options)
    for number in range(PUTS_FOR_ESTIMATE):
        assert isinstance(cluster.put(1, b"key%d" % number), PutResult)
    for number in range(100):
        assert isinstance(cluster.get(1, b"key%d" % number, r=3), GetResult)
    return cluster


def fetch_staleness(cluster: SmallCluster, bucket: bytes = b"", node: int = 1) -> dict[str, Any]:
    answer = request_staleness(cluster, bucket, node)
    cluster.world.run(5_000)
    (found,) = answer
    assert isinstance(found, Admin), found
    return found.document


def request_staleness(cluster: SmallCluster, bucket: bytes = b"", node: int = 1) -> list[Admin | Failure]:
    answers: list[Admin | Failure] = []
    cluster.nodes[node].admin.staleness.ask(bucket, answers.append)
    return answers


def test_an_idle_cluster_reports_too_few_measurements_for_an_estimate() -> None:
    cluster = SmallCluster(3)
    found = fetch_staleness(cluster)
    assert (found["ready"], found["reason"]) == (False, "not enough measurements yet (0 of 1000)")
    assert "configurations" not in found
    cluster.put(1, b"key")
    cluster.world.run(10)
    assert fetch_staleness(cluster)["reason"] == "not enough measurements yet (2 of 1000)"
    assert fetch_staleness(cluster, node=2)["measured"]["writes"] == 0, "each node knows of its own requests alone"


@pytest.mark.slow
def test_staleness_is_reported_for_every_r_and_w_with_the_current_ones_marked() -> None:
    cluster = measured_cluster()
    found = fetch_staleness(cluster, b"carts")
    assert (found["ready"], found["bucket"], found["seen_by"]) == (True, "carts", "n1")
    assert (found["n"], found["replicas"], found["r"], found["w"]) == (3, 3, 2, 2)
    assert found["measured"]["writes"] == 2 * PUTS_FOR_ESTIMATE
    assert found["measured"]["reads"] == 200
    assert found["trials"] == STALENESS_TRIALS
    elements = {(element["r"], element["w"]): element for element in found["configurations"]}
    assert sorted(elements) == [(r, w) for r in (1, 2, 3) for w in (1, 2, 3)]
    assert [pair for pair, element in elements.items() if element["current"]] == [(2, 2)]
    assert {pair for pair, element in elements.items() if element["certain"]} == {
        (1, 3),
        (2, 2),
        (2, 3),
        (3, 1),
        (3, 2),
        (3, 3),
    }
    # Messages take 1 ms here: with w=1, a write is answered immediately, and reaches the other replicas 1 ms later.
    at = {after: place for place, after in enumerate(found["times_ms"])}
    assert elements[1, 1]["fresh_elsewhere"][at[0.5]] == 0.0
    assert elements[1, 1]["fresh_elsewhere"][at[2.0]] == 1.0
    assert elements[2, 1]["fresh_elsewhere"][at[0.2]] == 1.0, "one of two that are asked is the writer, or late enough"
    assert elements[1, 3]["write_wait_ms"]["p50"] == pytest.approx(2.0, rel=0.2)
    assert elements[3, 1]["read_wait_ms"]["p999"] == pytest.approx(2.0, rel=0.2)
    assert elements[1, 1]["write_wait_ms"]["p50"] < 0.1


@pytest.mark.slow
def test_a_slow_replica_is_reflected_in_the_staleness_estimate() -> None:
    slow = SmallCluster(3)
    slow.delay_ms[3] = 30
    for number in range(PUTS_FOR_ESTIMATE):
        assert isinstance(slow.put(1, b"key%d" % number), PutResult)
    slow.world.run(100)
    found = {(element["r"], element["w"]): element for element in fetch_staleness(slow)["configurations"]}
    assert found[1, 3]["write_wait_ms"]["p50"] == pytest.approx(60.0, rel=0.2)
    assert found[1, 2]["write_wait_ms"]["p99"] == pytest.approx(2.0, rel=0.2)
    assert found[2, 1]["read_wait_ms"] is None, "nothing was read from others"


@pytest.mark.slow
def test_one_staleness_estimate_is_cached_for_a_while(monkeypatch: pytest.MonkeyPatch) -> None:
    cluster = measured_cluster()
    runs: list[int] = []
    run = Trials.run
    monkeypatch.setattr(Trials, "run", lambda self, trials: (runs.append(trials), run(self, trials))[1])
    answers = [request_staleness(cluster) for _ in range(3)]
    assert runs == [], "nothing is done at once"
    cluster.world.run(5_000)
    assert sum(runs) == STALENESS_TRIALS
    assert max(runs) <= STALENESS_SLICE_REPLICAS // 3, "no turn of the loop takes long"
    assert [len(answer) for answer in answers] == [1, 1, 1]
    assert fetch_staleness(cluster)["computed_s_ago"] > 0
    assert sum(runs) == STALENESS_TRIALS
    cluster.world.run(STALENESS_KEPT_MS)
    assert fetch_staleness(cluster)["ready"]
    assert sum(runs) == 2 * STALENESS_TRIALS


@pytest.mark.slow
def test_the_staleness_estimate_is_recomputed_for_another_n_but_not_for_another_r(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    cluster = measured_cluster()
    made: list[Trials] = []
    monkeypatch.setattr(Trials, "__init__", _record_instances(Trials.__init__, made))
    fetch_staleness(cluster)
    for bucket, changes in ((b"quick", {"r": "1", "w": "1"}), (b"two", {"n": "2", "r": "1", "w": "1"})):
        cluster.call(lambda reply, b=bucket, c=changes: cluster.nodes[1].admin.set_bucket(b, c, reply))
    quick = fetch_staleness(cluster, b"quick")
    assert [(element["r"], element["w"]) for element in quick["configurations"] if element["current"]] == [(1, 1)]
    assert len(made) == 1
    two = fetch_staleness(cluster, b"two")
    assert (two["replicas"], len(two["configurations"])) == (2, 4)
    assert len(made) == 2


@pytest.mark.extended
def test_a_busy_node_estimates_in_time_and_reports_the_lower_resolution(monkeypatch: pytest.MonkeyPatch) -> None:
    cluster, iteration_ms = measured_cluster(), 50
    monkeypatch.setattr(service, "pause", lambda ports, _: pause(ports, iteration_ms))
    answers = request_staleness(cluster)
    cluster.world.run(STALENESS_DURATION_MS_MAX + iteration_ms)
    (found,) = answers
    assert found.ready
    assert 0 < found.trials < STALENESS_SAMPLES_MIN
    assert found.resolution == pytest.approx(3 / found.trials, rel=0.01)


@pytest.mark.parametrize(("r", "overlap"), [(1, False), (2, True)])
def test_the_status_says_whether_reads_can_be_stale(r: int, overlap: bool) -> None:
    cluster = SmallCluster(3, defaults=BucketProperties(n=3, r=r, w=2))
    assert cluster.call(cluster.nodes[1].admin.inspection.status).quorums_overlap is overlap


def _record_instances(init: Any, made: list[Trials]) -> Any:
    def noting(self: Trials, *arguments: Any) -> None:
        made.append(self)
        init(self, *arguments)

    return noting


def test_a_single_replica_is_reported_as_never_stale_without_measurements() -> None:
    cluster = SmallCluster(1, defaults=BucketProperties(n=1, r=1, w=1))
    found = fetch_staleness(cluster)
    assert [
        (element["r"], element["w"], element["certain"], element["current"]) for element in found["configurations"]
    ] == [(1, 1, True, True)]


@pytest.mark.extended
def test_old_measurements_do_not_count_in_the_staleness_estimate() -> None:
    cluster = measured_cluster()
    cluster.world.run(2 * STALENESS_GENERATION_MS + 1)
    assert fetch_staleness(cluster)["reason"] == "not enough measurements yet (0 of 1000)"


@pytest.mark.extended
def test_a_fenced_node_reports_why_it_has_no_estimate() -> None:
    cluster = measured_cluster()
    cluster.nodes[1].on_disk_failed(StorageError("the disk is gone"))
    assert fetch_staleness(cluster)["reason"] == "this node is not accepting writes: the disk is gone"
    assert fetch_staleness(cluster, node=2)["ready"] is False, "and others are not held up"


@pytest.mark.slow
def test_commit_times_are_measured_at_the_buckets_durability_level() -> None:
    cluster = measured_cluster()
    cluster.call(lambda reply: cluster.nodes[1].admin.set_bucket(b"fast", {"durability": "os"}, reply))
    cluster.world.run(5_000)
    syncs: list[int] = []
    engine = cluster.engines[1]
    sync = engine.sync
    engine.sync = lambda done: (syncs.append(1), sync(done))[1]  # type: ignore[method-assign]
    fetch_staleness(cluster, b"fast")
    assert syncs == []
    fetch_staleness(cluster)
    assert len(syncs) == STALENESS_COMMITS


@pytest.mark.slow
def test_staleness_requests_for_invalid_buckets_or_above_the_rate_limit_are_refused() -> None:
    cluster = SmallCluster(3)
    (refused,) = request_staleness(cluster, b"a:b")
    assert isinstance(refused, Failure) and refused.kind == "caller"
    cluster = measured_cluster()
    answers = [request_staleness(cluster) for _ in range(STALENESS_WAITING_MAX + 2)]
    (last,) = answers[-1]
    assert isinstance(last, Failure) and last.kind == "overloaded"
    cluster.world.run(5_000)
    assert all(len(answer) == 1 for answer in answers)
