"""Background requests share the event loop with other work."""

from types import SimpleNamespace

import pytest

from quorate.base.tasks import Tasks
from quorate.net import fair_share
from quorate.net.fair_share import FairShare


class FakeLoop:
    """A fake event loop that runs one iteration at a time. Handling a message takes a millisecond."""

    def __init__(self):
        self.now_ms, self.due_callbacks, self.handled_messages = 0.0, [], []
        self.tasks = Tasks(self, self)
        self.share = FairShare(SimpleNamespace(tasks=self.tasks, clock=self, scheduler=self, count=lambda event: None))

    def monotonic_ms(self):
        return self.now_ms

    def call_soon(self, callback):
        self.due_callbacks.append(callback)

    def receive(self, *messages):
        for message in messages:
            self.share.add(self._handle, 2, message, 0.0)

    def _handle(self, member, message, age_ms):
        self.now_ms += 1
        if isinstance(message, Exception):
            raise message
        self.handled_messages.append((message, age_ms))

    def turn(self, other_work_ms=0):
        self.now_ms += other_work_ms
        due, self.due_callbacks, self.handled_messages = self.due_callbacks, [], []
        for callback in due:
            callback()
        return self.handled_messages


def test_queued_requests_get_as_much_time_as_other_work_and_their_age_includes_the_wait():
    loop = FakeLoop()
    loop.receive(1, 2, 3, 4, 5)
    assert loop.turn() == [(1, 0)]
    assert loop.turn(other_work_ms=3) == [(2, 4), (3, 5), (4, 6)]
    assert loop.turn() == [(5, 7)]
    assert not loop.due_callbacks


def test_an_error_in_one_request_does_not_stop_the_others():
    loop = FakeLoop()
    loop.receive(KeyError(), 1)
    with pytest.raises(KeyError):
        loop.turn()
    assert loop.turn() == [(1, 1)]


def test_the_background_request_queue_is_bounded_and_stops_with_the_node(monkeypatch):
    monkeypatch.setattr(fair_share, "WAITING_MAX", 2)
    loop = FakeLoop()
    loop.receive(1, 2, 3)
    assert len(loop.turn(other_work_ms=10)) == 2
    loop.receive(4)
    loop.tasks.stop()
    assert loop.turn() == []
