"""New connections get in promptly, but take only a part of a busy node's time."""

import pytest

from quorate.base.admission.accept_budget import PLAIN_COST_MS, AcceptBudget
from quorate.base.admission.backlog import LENGTH_MIN, Backlog
from quorate.base.admission.fair_queue import FairQueue
from quorate.base.admission.seats import Seat
from tests.support.protocols.fake_store import FakeClock, FakeScheduler


def queue_that(is_full, is_peak):
    queue = FairQueue(FakeClock(), FakeScheduler(), None)
    queue.is_peak = is_peak
    queue.departures.add(500)
    if is_full:
        queue.wait(Seat(), lambda is_admitted: None)
    return queue


def accepted_in(budget, duration_ms):
    """Accept from an endless backlog, in iterations of 10 ms."""
    count = 0
    for now_ms in range(10, duration_ms + 1, 10):
        budget.refill(now_ms, now_ms)
        while budget.may_accept():
            budget.spend(PLAIN_COST_MS)
            count += 1
    return count


@pytest.mark.parametrize("is_full", [False, True])
def test_a_burst_of_new_clients_gets_in_within_a_few_iterations(is_full):
    assert 200 <= accepted_in(AcceptBudget(queue_that(is_full, False), 0, 0), 60) <= 300


@pytest.mark.parametrize(("is_peak", "least", "most"), [(False, 0.4, 0.6), (True, 0.05, 0.1)])
def test_new_connections_get_a_part_of_a_full_nodes_time(is_peak, least, most):
    count = accepted_in(AcceptBudget(queue_that(True, is_peak), 0, 0), 5_000)
    assert least < count * PLAIN_COST_MS / 5_000 < most


def test_connections_beyond_the_limit_get_little_of_a_full_nodes_time():
    queue = queue_that(True, False)
    queue.note_connection_limit()
    assert accepted_in(AcceptBudget(queue, 0, 0), 5_000) * PLAIN_COST_MS / 5_000 < 0.11


def test_only_a_long_wait_at_a_peak_is_late_and_only_once():
    assert not AcceptBudget(queue_that(True, False), 0, 0).lateness(400)
    budget = AcceptBudget(queue_that(True, True), 0, 0)
    assert [budget.lateness(waited_ms) for waited_ms in (50, 400, 400)] == [0, 4, 0]


def test_the_backlog_shrinks_by_the_lateness_and_grows_back():
    scheduler, lengths = FakeScheduler(), []
    backlog = Backlog(1_000, lengths.append, scheduler.call_later)
    backlog.on_late_client(4)
    backlog.on_late_client(1_000)
    assert lengths == [250, LENGTH_MIN]
    for _ in range(15):
        scheduler.fire_timers()
    assert lengths[-1] == 1_000 and not scheduler.later
