"""Overload in the simulator: impatient crowds on slow virtual cores."""

from math import inf

import pytest

from quorate.base.admission.window import WindowSizes, next_window
from quorate_testing.sim.base.history import FAILED, OK, UNKNOWN
from quorate_testing.sim.base.loop import Process
from quorate_testing.sim.machine.cores import VirtualCores
from quorate_testing.sim.peak import goodput
from quorate_testing.sim.peak.crowd import Attempt
from quorate_testing.sim.peak.ledger import Ledger
from quorate_testing.sim.run import SimOptions, run
from quorate_testing.sim.runner.coverage import idle_reason
from tests.simulation.tiers import tiers

OPTIONS = SimOptions(workload="peak")


@pytest.mark.extended
@pytest.mark.parametrize("seed", tiers([2, 14, 6, 28, 5188], default=1))
def test_overload_breaks_no_guarantee(seed):
    outcome = run(seed, OPTIONS)
    assert [one for one in outcome.violations if one.check not in ("goodput", "recovery")] == []
    assert not idle_reason(outcome, OPTIONS)


@pytest.mark.extended
@pytest.mark.parametrize("seed", tiers([107, 102, 109, 113, 121, 129, 1027, 1053, 1108], default=1))
def test_a_peak_keeps_its_goodput_and_ends_promptly(seed):
    options = SimOptions(workload="peak", faults=())
    outcome = run(seed, options)
    assert outcome.violations == []
    assert not idle_reason(outcome, options)


@pytest.mark.slow
def test_the_peak_workload_is_deterministic():
    options = SimOptions(workload="peak", features=("http", "dynamodb"), faults=("kill",))
    assert run(1, options) == run(1, options)


def test_a_window_keeps_to_the_sizes_that_it_is_given():
    sizes = WindowSizes(initial=9, efficient=5, least=3, least_at_peak=2)
    assert next_window(1, 0.0, inf, 0.0, False, sizes) == 3
    assert next_window(1, 0.0, 100.0, 0.0, False, sizes) == 2
    assert next_window(5, 0.1, inf, 0.0, True, sizes) == 5


def test_work_delays_only_its_own_node():
    cores = VirtualCores(callback_us=10)
    busy, other, paused = Process(cores), Process(cores), Process(cores)
    paused.pause(5_000)
    started_us = {}
    busy.call_soon(lambda: cores.spend(1_000))
    for name, process in (("busy", busy), ("other", other), ("paused", paused)):
        process.call_soon(lambda name=name: started_us.update({name: cores.now_us}))
    cores.run_until(10_000)
    assert started_us == {"busy": 1_010, "other": 0, "paused": 5_000}


@pytest.mark.parametrize(
    ("attempts", "stored", "checks"),
    [
        ([OK], 1, []),
        ([OK], 0, ["lost"]),
        ([UNKNOWN, OK], 2, ["once"]),
        ([UNKNOWN, FAILED], 1, []),
        ([UNKNOWN], 0, []),
        ([FAILED], 1, ["once"]),
    ],
)
def test_the_ledger_allows_only_counts_that_the_replies_explain(attempts, stored, checks):
    ledger = Ledger()
    write = ledger.add("items", "key")
    for outcome in attempts:
        write.record(outcome)
    ledger.audit("items", {"key": stored})
    assert [one.check for one in ledger.violations] == checks


def test_the_ledger_notices_half_a_transaction_of_unknown_outcome():
    ledger = Ledger()
    ledger.pairs["a", "b"] = None
    ledger.add("strings", "a", "b").record(UNKNOWN)
    ledger.audit("strings", {"a": 1, "b": 0})
    assert [one.check for one in ledger.violations] == ["atomic"]


def test_the_limit_of_connections_delays_recovery_only_once_the_crowd_has_gone():
    attempts = [Attempt(sent_ms, sent_ms + 5, sent_ms >= 1_500, sent_ms < 1_500) for sent_ms in range(0, 4_000, 10)]
    assert goodput.recovery_ms(attempts, 0, 4_000, crowd_gone_ms=1_500) == 0
    assert goodput.recovery_ms(attempts, 0, 4_000, crowd_gone_ms=1_000) == 1_500


def test_recovery_ends_after_the_last_failures():
    attempts = [Attempt(sent_ms, sent_ms + 5, not 1_000 <= sent_ms < 1_500) for sent_ms in range(0, 4_000, 10)]
    assert goodput.recovery_ms(attempts, 0, 4_000) == 1_500
    assert goodput.recovery_ms(attempts, 1_500, 4_000) == 0
