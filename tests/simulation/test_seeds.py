"""Runs whole clusters under faults, on fixed seeds. No acknowledged write is lost, and all replicas converge.

`quorate sim --runs 300` is a longer version. Bugs that a seed has found are kept in `test_scenarios.py`, because any
code change gives every seed a different schedule.
"""

import msgspec
import pytest

from quorate.dynamo.ring.transition import staged
from quorate.metadata.placement.joint import JointPlacements
from quorate_testing.sim.base.check_names import Check
from quorate_testing.sim.base.fault_kinds import KINDS, ONE_DOWN, REGION_KINDS
from quorate_testing.sim.base.layout import Layout, make_ring
from quorate_testing.sim.base.random_streams import Streams
from quorate_testing.sim.checks import placement as placement_check
from quorate_testing.sim.checks.placement import check_placement
from quorate_testing.sim.cluster.cluster import add_counts
from quorate_testing.sim.cluster.swarm import PARTITION_COUNTS, choose
from quorate_testing.sim.run import SimOptions, Simulation, run
from quorate_testing.sim.runner.batch import replay_command
from quorate_testing.sim.storage.dispatcher import LARGE_MIN_BYTES
from tests.simulation.tiers import tiers

OPTIONS = SimOptions(seconds=20)
STATES = {
    "exchanges",
    "records_received_in_repair",
    "records_collected",
    "records_damaged",
    "fenced by their disks",
}
"""The counters that at least one of these seeds must raise."""


@pytest.mark.parametrize("seed", tiers(range(3), extended=1))
@pytest.mark.parametrize("nodes", [1, 2, 3, pytest.param(9, marks=pytest.mark.slow)])
def test_simulations_with_other_cluster_sizes_pass(nodes: int, seed: int) -> None:
    options = SimOptions(nodes=nodes, seconds=10, faults=KINDS if nodes > 2 else ("kill", "restart", "pause"))
    outcome = run(seed, options)
    assert outcome.violations == [], replay_command(seed, options)


@pytest.mark.parametrize("seed", tiers(range(3), extended=1))
def test_no_request_fails_in_a_simulation_without_faults(seed: int) -> None:
    outcome = run(seed, SimOptions(seconds=10, clients=5, faults=()))
    assert outcome.violations == []
    assert set(outcome.operations) <= {"get ok", "list ok", "put ok", "put repeated", "lifetime ok"}
    assert outcome.operations["get ok"] > 40 and outcome.operations["put ok"] > 60


@pytest.mark.parametrize("seed", tiers([0, 1, 2, 120_000, 120_003], extended=1))
def test_with_one_node_down_at_a_time_no_request_is_refused(seed: int) -> None:
    """This is the guarantee that sloppy quorums exist for (SOSP 2007, §4.6). The last two seeds have unequal hosts, and
    regions."""
    outcome = run(seed, SimOptions(seconds=20, clients=5, faults=(ONE_DOWN,)))
    assert outcome.violations == []
    assert outcome.faults[ONE_DOWN] >= 1 and outcome.operations["put ok"] > 100


@pytest.mark.slow
def test_the_seeds_cover_every_kind_of_fault_and_outcome() -> None:
    faults: dict[str, int] = {}
    reached: dict[str, int] = {}
    operations: dict[str, int] = {}
    durabilities = set()
    for seed in range(40):
        outcome = run(seed, OPTIONS)
        assert outcome.violations == [], replay_command(seed, OPTIONS)
        durabilities.add(outcome.durability)
        add_counts(faults, outcome.faults)
        add_counts(operations, outcome.operations)
        add_counts(reached, outcome.reached)
    assert set(KINDS) - set(REGION_KINDS) <= set(faults) and "days passed" in faults
    assert set(reached) >= STATES, STATES - set(reached)
    outcomes = {"get ok", "get unanswered", "list ok", "list unanswered", "lifetime ok", "lifetime unanswered"}
    outcomes |= {"cells read", "cells not read", "cells changed", "cells maybe changed", "cells not changed"}
    assert set(operations) == outcomes | {"put ok", "put not done", "put repeated", "put unknown"}
    assert durabilities == {"os", "fsync"}
    assert operations["put ok"] > 1_000, "the clients got something done"


def test_different_seeds_choose_different_cluster_layouts_and_client_counts() -> None:
    choices = [choose(Streams(seed), SimOptions()) for seed in range(100)]
    assert {choice.layout.partitions for choice in choices} == {*PARTITION_COUNTS}
    assert {tuple(sorted(choice.layout.workers)) for choice in choices} >= {(1, 1, 1), (2, 2, 2), (1, 2, 2), (1, 1, 3)}
    assert {choice.layout.zones for choice in choices} == {1, 2, 3}
    assert {choice.clients for choice in choices} == {3, 4, 5, 6, 7, 8}
    assert {choice.skewed for choice in choices} == {choice.large_values for choice in choices} == {True, False}
    assert choose(Streams(1), SimOptions(clients=2)).clients == 2, "what the options name is not drawn"


def test_members_share_hosts_but_replicas_of_a_key_do_not(monkeypatch: pytest.MonkeyPatch) -> None:
    """The real placement passes the check, and a placement that ignores hosts fails it."""
    ring = staged(make_ring(6, 3, Layout(workers=(2, 2, 2), zones=2)))
    ring = msgspec.structs.replace(ring, owners=sorted(ring.owners))  # A host's workers follow each other.
    assert len({member.host for member in ring.members}) == 3
    assert check_placement(ring, 3) == []
    apart = [msgspec.structs.replace(member, host=member.name) for member in ring.members]
    blind = JointPlacements(msgspec.structs.replace(ring, members=apart))
    monkeypatch.setattr(placement_check, "JointPlacements", lambda ring, region: blind)
    assert {violation.check for violation in check_placement(ring, 3)} == {Check.PLACEMENT}


@pytest.mark.slow
def test_the_simulator_writes_and_reads_large_values() -> None:
    """These values need a frame of their own. Retries of a put must have the same value."""
    seed = next(seed for seed in range(50) if choose(Streams(seed), SimOptions()).large_values)
    simulation = Simulation(seed, SimOptions(seconds=10, faults=("kill",)))
    assert simulation.run().violations == []
    writes = simulation.workload.history.writes
    assert any(write.acks and len(write.value) > LARGE_MIN_BYTES for write in writes)
    values = [write.value for write in writes if not write.delete]
    assert len({*values}) == len(values)
