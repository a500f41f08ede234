"""A request needs about as many messages on large hosts as on small ones, and the workers share the work."""

from functools import cache

import pytest
from benchmarks.scaling.hosts import Shape
from benchmarks.scaling.index_queries import IndexedTable, Load
from benchmarks.scaling.requests import measure
from benchmarks.scaling.simulated_hosts import SimulatedHosts
from benchmarks.scaling.workloads import WORKLOADS, Application

pytestmark = pytest.mark.extended


@pytest.fixture(scope="module")
def cost_of():
    @cache
    def application(workers, as_redis, conflicts, setting):
        hosts = SimulatedHosts(Shape(3, workers), as_redis, conflicts, is_timed=False)
        created = Application(hosts)
        if setting:
            hosts.run(created.call(1, ("KV.DEFAULTS", setting)))
            hosts.settle()
        return created

    def cost(name, workers, setting=""):
        workload = WORKLOADS[name]
        clients = workload.clients or 48 * workers
        loaded = application(workers, workload.as_redis, workload.conflicts, setting)
        return measure([loaded], workload, 12 * clients, clients)

    return cost


@pytest.mark.parametrize("workers", [3, pytest.param(16, marks=pytest.mark.slow)])
@pytest.mark.parametrize(
    ("name", "setting", "messages_max", "growth_max"),
    [
        ("SET", "", 1.8, 1.5),  # Syncs of varying length split the clients into smaller batches.
        ("SET", "durability=os", 1.3, 1.65),  # Three nodes need 0.95 to 1.2, as their batches happen to form.
        ("GET", "", 0.7, 1.5),
        ("Celery job", "", 7.5, 1.5),  # The leader asks a follower before it answers a read.
        ("Celery job", "read_lease=true", 6.0, 1.5),
    ],
)
def test_more_workers_add_few_messages(cost_of, name, setting, messages_max, growth_max, workers):
    small, large = cost_of(name, 1, setting), cost_of(name, workers, setting)
    assert small.messages <= messages_max
    assert large.messages <= growth_max * small.messages


@pytest.mark.parametrize("workers", [3, pytest.param(16, marks=pytest.mark.slow)])
@pytest.mark.parametrize(("name", "messages_max"), [("none GET", 0.3), ("none SET", 0.7), ("16 databases", 1.5)])
def test_leaders_share_the_requests_and_still_batch_them(cost_of, name, messages_max, workers):
    """A single leader puts all requests in flight into one message, so a ratio to it would say little."""
    small, large = cost_of(name, 1), cost_of(name, workers)
    assert large.messages <= messages_max
    assert small.busiest_us / large.busiest_us >= workers / 2


@pytest.mark.parametrize("workers", [3, pytest.param(16, marks=pytest.mark.slow)])
def test_concurrent_index_queries_share_their_messages(workers):
    table = IndexedTable(SimulatedHosts(Shape(3, workers), is_timed=False))
    assert table.measure(Load(hits=1, clients=48 * workers)).messages <= 8
    assert table.measure(Load(hits=1_000, clients=1)).messages <= 300


def test_a_worker_spends_its_comparisons_on_the_members_that_share_its_partitions():
    hosts = SimulatedHosts(Shape(3, 4), is_timed=False)
    hosts.wait(5_000)
    counters = hosts.cluster.machines[1].node.ports.counters
    for _ in range(hosts.shape.members):
        before = counters["partitions_compared"]
        hosts.cluster.machines[1].node.router.bootstrap.wake()
        hosts.wait(300)
        assert counters["partitions_compared"] > before
