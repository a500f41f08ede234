"""Budgets and background admission keep their bounds, and recover after overload."""

import pytest

from quorate.base.admission.background import (
    INITIAL_RATE_PER_S,
    RATE_MAX_PER_S,
    RATE_MIN_PER_S,
    WINDOW_MS,
    WINDOWS_KEPT,
    BackgroundAdmission,
)
from quorate.base.admission.hedging import TokenBudget


def test_hedged_requests_stay_below_their_budget_after_the_first_burst() -> None:
    budget = TokenBudget(0.05, 50.0)
    extra = sum(budget.take() for _ in range(1_000))
    assert extra == 50
    for _ in range(10_000):
        budget.earn()
        extra += budget.take()
    assert extra <= 50 + 500
    assert extra >= 50 + 499


def test_a_token_budget_accumulates_no_more_than_its_maximum() -> None:
    budget = TokenBudget(0.5, 2.0)
    for _ in range(100):
        budget.earn()
    assert [budget.take() for _ in range(3)] == [True, True, False]


class Load:
    """Feeds windows of client requests to the admission controller, while background work asks for all it can get."""

    def __init__(self) -> None:
        self.now_ms = 0.0
        self.admission = BackgroundAdmission(0.0)

    def window(self, latency_ms: float, requests: int = 100, wanted: int = 10**6) -> int:
        for _ in range(requests):
            self.admission.on_foreground(latency_ms, self.now_ms)
        self.now_ms += WINDOW_MS
        return self.admission.take(wanted, self.now_ms) if wanted else 0


def test_background_work_reaches_full_speed_without_client_requests() -> None:
    load = Load()
    granted = [load.window(0.0, requests=0) for _ in range(40)]
    assert load.admission.rate_per_s == RATE_MAX_PER_S
    assert granted[-1] == RATE_MAX_PER_S * WINDOW_MS / 1000
    assert sum(granted[:20]) >= 10_000, "ten thousand hints within five seconds"


def test_the_background_rate_halves_while_p99_is_high_and_then_recovers() -> None:
    load = Load()
    for _ in range(50):
        load.window(2.0)
    before = load.admission.rate_per_s
    load.window(2.9)
    assert load.admission.rate_per_s >= before, "within tolerance"
    before = load.admission.rate_per_s
    load.window(3.1)
    assert load.admission.rate_per_s == before / 2
    for _ in range(15):
        load.window(10.0)
    assert load.admission.rate_per_s == RATE_MIN_PER_S
    for _ in range(40):
        load.window(2.0)
    assert load.admission.rate_per_s == RATE_MAX_PER_S


@pytest.mark.parametrize(("slow", "halves"), [(1, False), (2, False), (3, True)])
def test_the_background_rate_halves_only_if_at_least_one_percent_of_requests_are_slow(slow: int, halves: bool) -> None:
    load = Load()
    for _ in range(50):
        load.window(2.0, requests=300)
    before = load.admission.rate_per_s
    for _ in range(slow):
        load.admission.on_foreground(50.0, load.now_ms)
    load.window(2.0, requests=300 - slow)
    assert (load.admission.rate_per_s < before) is halves


def test_the_background_rate_stays_at_its_initial_value_until_there_is_background_work() -> None:
    load = Load()
    for _ in range(20):
        load.window(2.0, wanted=0)
    assert load.admission.baseline_ms() == 2.0
    assert load.admission.rate_per_s == INITIAL_RATE_PER_S
    load.window(10.0)
    assert load.admission.rate_per_s == INITIAL_RATE_PER_S / 2, (
        "its first second already is judged by the minute before"
    )


def test_latency_noise_does_not_starve_background_work() -> None:
    """Two windows in five are slow for unrelated reasons. A cluster still delivers 10,000 hints in 10 s."""
    load = Load()
    for number in range(200):
        load.window(10.0 if number % 5 < 2 else 2.0)
    granted = sum(load.window(10.0 if number % 5 < 2 else 2.0) for number in range(40))
    assert 4 * granted >= 10_000, "four nodes keep the hints of a fifth"


def test_background_work_speeds_up_quickly_when_client_requests_end() -> None:
    load = Load()
    for _ in range(40):
        load.window(2.0)
    for _ in range(15):
        load.window(50.0)
    assert load.admission.rate_per_s == RATE_MIN_PER_S
    load.window(0.0, requests=0)
    assert load.admission.rate_per_s >= INITIAL_RATE_PER_S


def test_the_throttles_history_and_samples_are_bounded() -> None:
    load = Load()
    for _ in range(2 * WINDOWS_KEPT):
        load.window(1.0, requests=20, wanted=0)
    for _ in range(5_000):
        load.admission.on_foreground(1.0, load.now_ms - 1)
    assert len(load.admission._history) == WINDOWS_KEPT
    assert len(load.admission._samples) <= 512


def test_background_work_gets_no_more_tokens_than_it_requests_or_than_one_burst() -> None:
    admission = BackgroundAdmission(0.0)
    assert admission.take(0, 3_600_000.0) == 0
    assert admission.take(3, 3_600_000.0) == 3
    assert admission.take(10**9, 7_200_000.0) <= RATE_MAX_PER_S * WINDOW_MS / 1000
    assert admission.take(10, 7_200_000.0) == 0
    assert admission.delay_ms() > 0
