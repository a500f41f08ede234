"""After every workload, an emptied cluster shrinks to the size of a new one, and the check notices if it does not."""

from typing import get_args, get_type_hints

import pytest

from quorate.base.ports import Space
from quorate.dynamo.bulk import Lane
from quorate.interface.notifications.channels import CHANNEL
from quorate.interface.notifications.messages import SubscribersChanged
from quorate.node.upkeep.buckets.deleted_tables import DeletedTables
from quorate_testing.sim.leaks import check
from quorate_testing.sim.leaks.bounds import allowances
from quorate_testing.sim.leaks.sizes import sizes_of
from quorate_testing.sim.run import SimOptions, quiet_logs, run, simulation_of

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("workload", get_args(get_type_hints(SimOptions)["workload"]))
def test_no_workload_leaves_anything_behind(workload):
    options = SimOptions(workload=workload, seconds=8, nodes=3, regions=1, small_pages=True, leaks=True)
    assert [violation.message for violation in run(1, options).violations] == []


def test_the_check_counts_the_parcels_in_a_links_queue():
    simulation = simulation_of(1, SimOptions(seconds=1, nodes=3, faults=()))
    with quiet_logs():
        assert simulation.run().ok
    machine = simulation.cluster.machines[1]
    for _ in range(100):
        machine.node.router.cross_region.links.reply(2, SubscribersChanged(1, [(CHANNEL, bytes(100_000))]), Lane.PAGES)
    assert sizes_of(machine)["Link._queues"] > allowances(simulation.cluster).get("Link._queues", 0)


def test_the_check_finds_leaks_on_disk_in_memory_and_in_the_ring(monkeypatch):
    monkeypatch.setattr(DeletedTables, "due", lambda self: [])
    monkeypatch.setattr(check, "DAYS_MAX", 1)
    simulation = simulation_of(1, SimOptions(workload="tables", seconds=1, nodes=3, regions=1, faults=()))
    with quiet_logs():
        assert simulation.run().ok
        machine = simulation.cluster.machines[2]
        machine.engine.write([(Space.META, b"novelty 1", b"")])
        found = " ".join(violation.message for violation in check.check_leaks(simulation.cluster))
    assert "META novelty" in found and "DeletedTables.due_ms" in found and "BucketTable.buckets" in found
