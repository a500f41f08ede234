"""The figures of `quorate bench`: percentiles, windows, and sums over several processes."""

import math
import pickle
from collections import Counter
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from quorate_testing.bench.recorded import PhaseRecorder, percentiles_ms

OUTCOMES = st.lists(
    st.tuples(
        st.integers(0, 2),
        st.sampled_from(["put", "get"]),
        st.floats(0, 5),
        st.one_of(st.floats(1e-6, 100), st.sampled_from(["Unavailable", "OutcomeUnknown"])),
    ),
    max_size=60,
)


def record_outcomes(outcomes: list[Any], process: int | None = None) -> PhaseRecorder:
    found = PhaseRecorder("mixed", 1.0)
    for by, kind, due_s, outcome in outcomes:
        if process not in (None, by):
            continue
        if isinstance(outcome, str):
            found.failed(due_s, kind, outcome)
        else:
            found.succeeded(due_s, kind, outcome)
    found.seconds = 6.0
    found._began_unix_ms = 1000 + (process or 0)
    return found


@given(OUTCOMES)
@settings(max_examples=25)
def test_splitting_operations_among_processes_does_not_change_the_figures(
    outcomes: list[Any],
) -> None:
    one = record_outcomes(outcomes)
    first, *others = [pickle.loads(pickle.dumps(record_outcomes(outcomes, process))) for process in range(3)]
    for other in others:
        first.add(other)
    assert first.report() == one.report()
    assert first.windows() == one.windows()


def test_a_phase_is_over_when_its_last_process_has_finished() -> None:
    first, second = record_outcomes([]), record_outcomes([], 1)
    first.seconds, second.seconds = 2.0, 3.0
    first.add(second)
    assert (first.report()["seconds"], first.report()["unix_ms"]) == (3.0, 1000)


def test_operations_are_counted_in_the_time_window_in_which_they_were_scheduled() -> None:
    found = PhaseRecorder("mixed", 2.0)
    found.succeeded(0.5, "put", 3.0)  # The operation ended in the next window, but was due in this one.
    found.succeeded(1.9, "get", 0.001)
    found.failed(6.0, "put", "Unavailable")
    found.failed(7.9, "get", "Overloaded")
    first, second, third, fourth = found.windows()
    assert [window["at_s"] for window in (first, second, third, fourth)] == [0, 2, 4, 6]
    assert fourth["unix_ms"] - first["unix_ms"] == 6000
    assert (first["ops_per_s"], first["success"], first["p99_ms"]) == (1, 1.0, 3000)
    assert (second["ops_per_s"], second["success"], third["errors"]) == (0, 1.0, {})
    assert (fourth["success"], fourth["failed_puts"], fourth["failed_gets"]) == (0.0, 1, 1)
    assert fourth["errors"] == {"Overloaded": 1, "Unavailable": 1}


def test_each_kind_of_operation_has_its_own_figures() -> None:
    outcomes = [(0, "get", 0.0, 0.001)] * 3 + [(0, "put", 0.0, 0.1), (0, "put", 0.0, "Unavailable")]
    report = record_outcomes(outcomes).report()
    assert (report["failed_puts"], report["failed_gets"], report["success"]) == (1, 0, 0.8)
    get, put = report["operations"]["get"], report["operations"]["put"]
    assert (get["count"], get["errors"], put["count"], put["errors"]) == (3, {}, 1, {"Unavailable": 1})
    assert get["p999_ms"] == 1
    assert put["p50_ms"] == report["p999_ms"] == 100


@given(st.lists(st.floats(1e-6, 100), min_size=1, max_size=200))
@settings(max_examples=50, deadline=None)
def test_latency_percentiles_equal_those_computed_from_a_sorted_list(seconds: list[float]) -> None:
    """Percentiles are accurate to a microsecond, or to a thousandth of their value."""
    found = PhaseRecorder("get")
    for each in seconds:
        found.succeeded(0.0, "get", each)
    ordered = sorted(seconds)
    percentiles = (50.0, 99.0, 99.9, 100.0)
    counted_ms = percentiles_ms(found._tallies[0, "get"].latencies_us, percentiles)
    for percentile, counted in zip(percentiles, counted_ms, strict=True):
        exact_ms = ordered[math.ceil(len(ordered) * percentile / 100) - 1] * 1000
        assert counted == pytest.approx(exact_ms, rel=1e-3, abs=1e-3)


def test_the_percentiles_of_a_phase_without_operations_are_zero() -> None:
    assert percentiles_ms(Counter(), (50, 99)) == [0, 0]
