"""A command does not use up its time limit behind the earlier commands of its own connection."""

from __future__ import annotations

import pytest

from quorate.base import limits
from tests.unit.resp_session import Session, command

MEMBERS = 3_000


def members(number):
    return range(number * MEMBERS, (number + 1) * MEMBERS)


@pytest.mark.extended
@pytest.mark.sample(1)
@pytest.mark.parametrize(
    "words",
    [
        lambda number: ("SADD", "k", *members(number)),
        lambda number: ("SADD", f"k{number}", *members(number)),
        lambda number: ("HSET", "k", *members(number)),
        lambda number: ("HSET", "k", number, b"x" * 1_000_000),
    ],
    ids=["one set", "many sets", "many fields", "large fields"],
)
def test_only_a_few_large_commands_run_together(words):
    session, count = Session(), 8
    session.store.mode = "held"
    session.receive(b"".join([command(*words(number)) for number in range(count)]))
    while session.store.held:
        assert len(session.store.held) <= 5
        session.store.release()
        session.scheduler.run()
    assert [type(reply) for reply in session.replies()] == [int] * count
    assert session.connection.in_flight == 0


def test_a_long_queue_does_not_time_out_while_it_moves():
    session, count = Session(), 10
    session.store.mode = "held"
    session.receive(command("KV.PUT", "k", "v") * count)
    while session.store.held:
        session.clock.monotonic += limits.REQUEST_TIMEOUT_MAX_MS // 3
        session.store.release()
    session.scheduler.run()
    assert [isinstance(reply, Exception) for reply in session.replies()] == [False] * count
