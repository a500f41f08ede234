"""The queue of an asynchronous client's calls: their order, and when they time out."""

import asyncio

import pytest

from quorate.base.limits import CALL_WAITING_MAX_MS
from quorate.client.connections import streams as module
from quorate.client.connections.streams import CallQueue
from quorate.client.policy.window import CLOSED, FULL


@pytest.fixture
def loop():
    loop = asyncio.new_event_loop()
    yield loop
    loop.close()


def join_queue(
    loop: asyncio.AbstractEventLoop, queue: CallQueue, now_ms: float, patience_ms: float, retry: bool = False
):
    admission = loop.create_future()
    queue.join(admission, now_ms, patience_ms, retry)
    return admission


def test_queued_calls_are_served_in_order_but_retries_come_first(loop) -> None:
    queue = CallQueue()
    first, second = join_queue(loop, queue, 0, 100), join_queue(loop, queue, 0, 100)
    retry = join_queue(loop, queue, 0, 100, retry=True)
    queue.admit_waiting(2, 1)
    assert retry.result() == first.result() == ""
    assert not second.done()


def test_a_moving_queue_extends_the_deadline_of_calls_but_not_of_retries(loop) -> None:
    queue = CallQueue()
    others = [join_queue(loop, queue, 0, 100) for _ in range(5)]
    last = join_queue(loop, queue, 0, 100)
    for now_ms in range(90, 540, 90):
        retry = join_queue(loop, queue, now_ms, 50, retry=True)
        queue.admit_waiting(2, now_ms)
        assert retry.done()
        late = join_queue(loop, queue, now_ms, 50, retry=True)
        queue.fail_overdue(now_ms + 51)
        assert "too many calls" in late.result()
    assert all(other.result() == "" for other in others)
    queue.fail_overdue(549)
    assert not last.done()
    queue.fail_overdue(550)
    assert "too many calls" in last.result()


def test_no_queued_call_waits_forever(loop) -> None:
    queue = CallQueue()
    last = join_queue(loop, queue, 0, 1_000)
    for now_ms in range(0, CALL_WAITING_MAX_MS, 500):
        queue.moved_ms = now_ms
        queue.fail_overdue(now_ms)
        assert not last.done()
    queue.moved_ms = CALL_WAITING_MAX_MS
    queue.fail_overdue(CALL_WAITING_MAX_MS)
    assert last.done()
    assert not queue.calls


def test_cancelled_calls_do_not_occupy_the_queue(loop) -> None:
    queue = CallQueue()
    cancelled, other = join_queue(loop, queue, 0, 10), join_queue(loop, queue, 0, 100)
    cancelled.cancel()
    queue.fail_overdue(10)
    assert len(queue.calls) == 1
    queue.admit_waiting(1, 20)
    assert other.done()


@pytest.mark.sources
def test_a_full_or_closed_queue_refuses_calls(loop, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "CALLS_WAITING_MAX", 2)
    queue = CallQueue()
    turns = [join_queue(loop, queue, 0, 100) for _ in range(3)]
    assert turns[2].result() == FULL
    queue.close()
    assert turns[0].result() == turns[1].result() == CLOSED


def test_the_newest_call_goes_first_while_callers_give_up(loop) -> None:
    queue = CallQueue()
    old, new = join_queue(loop, queue, 100, 5_000), join_queue(loop, queue, 990, 5_000)
    retry = join_queue(loop, queue, 995, 5_000, retry=True)
    queue.order.note_departure(1_000, 1_000)
    queue.admit_waiting(2, 1_000)
    assert retry.done() and new.done() and not old.done()


@pytest.mark.parametrize(("old_ms", "now_ms"), [(100, 1_400), (1_900, 2_000)])
def test_the_oldest_call_goes_first_once_it_has_outwaited_the_others_or_none_gives_up(loop, old_ms, now_ms) -> None:
    queue = CallQueue()
    queue.order.note_departure(1_000, 1_000)
    old, new = join_queue(loop, queue, old_ms, 5_000), join_queue(loop, queue, now_ms, 5_000)
    queue.admit_waiting(1, now_ms)
    assert old.done() and not new.done()
