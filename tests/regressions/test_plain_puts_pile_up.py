"""Each put without a context added a sibling.

The second put of a key was a conflict that nobody had made, and one writer's 101st put was refused. A put without a
context now replaces the value that is there, whichever node coordinates it. To add a sibling on purpose, a writer
passes the empty context.
"""

from __future__ import annotations

import pytest

from quorate.core.record import EMPTY_CONTEXT
from quorate.core.store import PutResult
from tests.unit.small_cluster import SmallCluster


def test_one_writer_that_knows_no_contexts_is_never_refused() -> None:
    cluster = SmallCluster()
    for index in range(300):
        result = cluster.put(1 + index % 3, b"thermostat", b"%d" % index)
        assert isinstance(result, PutResult) and result.siblings == 1, (index, result)
    assert cluster.values(2, b"thermostat", r=3) == [b"299"]
    assert max(len(body or b"") for body in cluster.bodies(b"thermostat")) < 100, "the record does not grow"


@pytest.mark.parametrize("conflicts", ["siblings", "lww"])
@pytest.mark.parametrize("ahead_ms", [0, -60_000, 60_000])
def test_a_put_replaces_what_its_coordinator_has_not_heard_of(conflicts: str, ahead_ms: int) -> None:
    """The first put is on two replicas; the second goes to the third, which the first has not reached yet."""
    cluster = SmallCluster()
    cluster.call(lambda reply: cluster.nodes[1].set_bucket(b"b", {"conflicts": conflicts, "strict": "true"}, reply))
    cluster.world.run(20)
    cluster.ports[1].skew_ms = ahead_ms
    cluster.delay_ms[3] = 40
    assert isinstance(cluster.put(1, b"k", b"first"), PutResult)
    assert cluster.bodies(b"k")[2] is None
    second = cluster.put(3, b"k", b"second")
    assert isinstance(second, PutResult)
    later = conflicts == "siblings" or ahead_ms > 0
    assert cluster.counter("puts_in_two_rounds") == later, "only where the first put would stand beside it, or win"
    for reader in cluster.nodes:
        assert cluster.values(reader, b"k") == [b"second"]
    cluster.world.run(200)
    assert cluster.values(1, b"k", r=3) == [b"second"]
    assert len(set(cluster.bodies(b"k"))) == 1


def test_a_writer_that_passes_the_empty_context_stands_beside_what_is_there() -> None:
    cluster = SmallCluster()
    cluster.put(1, b"k", b"one")
    cluster.put(2, b"k", b"two", EMPTY_CONTEXT)
    assert cluster.values(3, b"k", r=3) == [b"one", b"two"]
