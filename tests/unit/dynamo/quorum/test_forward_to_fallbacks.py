"""A node that is not a replica stores a write itself if the replicas are connected but silent, and if that is safe.

This happens in the first second of a partition, when packets are dropped and no node has detected that yet.
"""

import pytest

from quorate.base.failure import Failure
from quorate.dynamo.requests import GetResult, PutResult
from tests.support.clusters.small_cluster import SmallCluster
from tests.support.scenarios.element_changes import increment

KEY = b"k"


@pytest.fixture
def silent() -> SmallCluster:
    """Return a cluster whose replicas of KEY are connected but never answer."""
    cluster = SmallCluster(5)
    cluster.muted = set(cluster.preference_list(KEY)[0])
    return cluster


def first_non_replica(cluster: SmallCluster) -> int:
    return cluster.preference_list(KEY)[1][0]


@pytest.mark.sample(1)
@pytest.mark.parametrize("w", [1, 2])
def test_an_idempotent_write_goes_to_fallbacks_if_the_replicas_are_silent(silent: SmallCluster, w: int) -> None:
    node = first_non_replica(silent)
    assert isinstance(silent.put(node, KEY, b"v", operation=7, w=w), PutResult)
    silent.muted = set()
    silent.world.run(10_000)
    assert silent.hints() == {}
    assert silent.values(node, KEY) == [b"v"]
    held = [body for body in silent.bodies(KEY) if body is not None]
    assert (len(held), len(set(held))) == (3, 1)


@pytest.mark.parametrize("more", [{"changes": (increment(),)}, {"operation": 7, "strict": True}])
def test_a_non_idempotent_write_does_not_go_to_fallbacks_if_the_replicas_are_silent(
    silent: SmallCluster, more: dict[str, int]
) -> None:
    result = silent.put(first_non_replica(silent), KEY, b"v", w=1, **more)
    assert isinstance(result, Failure)
    assert result.kind == "unknown"
    assert silent.hints() == {}


def test_a_write_that_may_have_been_done_elsewhere_is_never_reported_as_not_done() -> None:
    """The silent replica may have applied the write, so the outcome is unknown even if the fallbacks then fail."""
    cluster = SmallCluster(5)
    write_replicas, (node, other) = cluster.preference_list(KEY)
    cluster.muted = set(write_replicas)

    def later() -> None:
        # Only one node is left, so W=2 cannot be met.
        cluster.kill(other)
        for home in write_replicas[1:]:
            cluster.cut(node, home)

    cluster.world.at(500, later)
    result = cluster.put(node, KEY, b"v", operation=7, w=3)
    assert isinstance(result, Failure)
    assert result.kind == "unknown"


def test_a_read_waits_for_silent_replicas_instead_of_trusting_fallbacks(silent: SmallCluster) -> None:
    """If a fallback lacks a key, the replicas may still have it."""
    assert not isinstance(silent.get(first_non_replica(silent), KEY), GetResult)
