"""Transactions on several keys in the simulator: fixed seeds, and the coordinator's death after every single step."""

import random
from collections import Counter
from collections.abc import Callable

import pytest

from quorate_testing.sim.base.options import SimOptions
from quorate_testing.sim.run import quiet_logs, run
from quorate_testing.sim.transactions.dialogue import Answer, Dialogue
from quorate_testing.sim.transactions.intents import describe_progress, unfinished_transactions
from quorate_testing.sim.transactions.run import TransactionSimulation
from tests.simulation.tiers import tiers

OPTIONS = SimOptions(workload="transactions", seconds=10)
USABLE_AGAIN_US = 2_000_000


@pytest.mark.parametrize("seed", tiers(range(1, 41), default=1))
@pytest.mark.extended
def test_the_transaction_workload_passes_its_checks(seed: int) -> None:
    assert run(seed, OPTIONS).violations == []


@pytest.mark.parametrize("seed", tiers(range(1, 11), extended=1))
def test_transactions_survive_a_blackout(seed: int) -> None:
    outcome = run(seed, SimOptions(workload="transactions", seconds=6, durability="os", faults=("blackout",)))
    assert outcome.violations == []
    assert outcome.faults["blackout"]


@pytest.mark.parametrize("seed", tiers(range(1, 11), extended=1))
def test_contended_transactions_survive_failovers(seed: int) -> None:
    options = SimOptions(workload="transactions", seconds=3, regions=1, faults=("failover",), features=("contention",))
    outcome = run(seed, options)
    assert outcome.violations == []
    assert outcome.faults["failover"]


@pytest.mark.parametrize("seed", tiers(range(1, 6), extended=1))
def test_each_second_that_a_history_covers_is_a_state_of_the_clients_record(seed: int) -> None:
    faults = ("kill", "power", "wipe", "pause", "partition", "clock jump", "membership")
    outcome = run(seed, SimOptions(workload="transactions", seconds=10, features=("history",), faults=faults))
    assert outcome.violations == []
    assert outcome.operations["seconds restored"]


@pytest.mark.slow
def test_without_faults_every_request_has_a_known_outcome() -> None:
    outcome = run(1, SimOptions(workload="transactions", seconds=5, faults=(), regions=1))
    assert outcome.violations == []
    assert outcome.operations["multi ok"] and outcome.operations["script ok"] and outcome.operations["sums checked"]
    assert not [name for name in outcome.operations if name.endswith("unknown")]
    assert "command failed" not in outcome.operations and "script failed" not in outcome.operations


@pytest.mark.extended
def test_the_transaction_workload_is_deterministic() -> None:
    options = SimOptions(workload="transactions", seconds=3)
    results = []
    for state in (1, 2):
        random.seed(state)  # No run may draw from this generator.
        before = random.getstate()
        results.append(run(7, options))
        assert random.getstate() == before
    assert results[0] == results[1]


def _ask(simulation: TransactionSimulation, number: int, dialogue: Dialogue[Answer]) -> Answer:
    answers: list[Answer] = []
    simulation.load.run_dialogue(number, dialogue, answers.append)
    while not answers:
        simulation.loop.run_until(simulation.loop.now_us + 5_000)
    return answers[0]


@pytest.mark.parametrize("power", [False, True], ids=["killed", "without power"])
@pytest.mark.slow
def test_keys_are_consistent_and_usable_within_two_seconds_after_their_transaction_coordinator_dies(
    power: bool,
) -> None:
    options = SimOptions(workload="transactions", faults=(), nodes=5, regions=1, durability="fsync")
    simulation = TransactionSimulation(1, options)
    keys = simulation.load.table.spread_keys("counter", 3)
    steps = Counter[str]()
    cluster, table = simulation.cluster, simulation.load.table
    end: Callable[[int], object] = cluster.lose_power if power else cluster.kill
    count, died_us = 0, 0

    def die() -> None:
        nonlocal died_us
        died_us = simulation.loop.now_us
        steps[describe_progress(cluster, 1)] += 1
        end(1)

    with quiet_logs():
        simulation.boot()
        for callbacks in range(1, 45):
            process = cluster.machines[1].process
            assert process is not None
            process.call_before_callback(callbacks, die)
            first = _ask(simulation, 1, table.multi([("INCR", key) for key in keys]))
            simulation.wait(lambda: not cluster.machines[1].up, "the coordinator does not die")
            while not (second := _ask(simulation, 2, table.multi([("INCR", key) for key in keys]))).ok:
                assert second.outcome == "failed" and simulation.loop.now_us - died_us <= USABLE_AGAIN_US
            assert simulation.loop.now_us - died_us <= USABLE_AGAIN_US, callbacks
            assert second.value in ([[count + 2] * 3] if first.ok else [[count + 1] * 3, [count + 2] * 3]), callbacks
            count = second.value[0]
            cluster.start(1)
            simulation.wait(lambda: cluster.whole() and not cluster.bootstrap(), "the coordinator does not return")
        simulation.wait(lambda: not unfinished_transactions(cluster), "intents or marks stay")
    assert {"before the commit", "after the commit", "with only marks left"} <= set(steps)
