"""An idle node sends few messages, with every feature on, in a ring of any size."""

import pytest
from benchmarks.scaling.hosts import Shape
from benchmarks.scaling.idle import FEATURES, IdleCluster


@pytest.mark.timeout(900)  # 48 nodes take minutes of processor time.
@pytest.mark.parametrize(
    "workers", [pytest.param(4, marks=pytest.mark.extended), pytest.param(16, marks=pytest.mark.slow)]
)
def test_an_idle_node_sends_at_most_40_messages_a_second(workers: int) -> None:
    cluster = IdleCluster(Shape(3, workers), is_timed=False)
    for turn_on in FEATURES.values():
        cluster.hosts.run(turn_on(cluster.hosts))
    cluster.hosts.settle()
    messages = cluster.measure(2.5 * workers).messages
    assert messages.total() <= 40, messages
