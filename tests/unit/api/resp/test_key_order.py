"""Commands of one connection on the same key: which of them wait, for how long, and their results."""

from collections.abc import Callable
from random import Random
from typing import Any

import pytest

from quorate.base import limits
from quorate.base.failure import Failure
from quorate.dynamo.requests import GetRequest
from quorate.values.requests import PutRequest
from tests.support.protocols.resp_session import Session, command

pytestmark = pytest.mark.cheap_cases

KEYS = ("a", "default:a", "b", "b:c")


def random_command(rng: Random, number: int) -> tuple[str, ...]:
    key, other = rng.choices(KEYS, k=2)
    value = f"v{number}"
    return rng.choice(
        [
            ("SET", key, value),
            ("SET", key, value),
            ("SET", key, value, "EX", "100"),
            ("LPUSH", key, value),  # The node refuses this command.
            ("SET", key, value, "get"),
            ("SETEX", key, "200", value),
            ("GETSET", key, value),
            ("GETDEL", key),
            ("GET", key),
            ("TTL", key),
            ("EXPIRE", key, "300"),
            ("PERSIST", key),
            ("MGET", key, other, key),
            ("MSET", key, value, other, value + "o"),
            ("DEL", key, other),
            ("KV.DEL", key),
            ("PING",),
        ]
    )


def random_change_of_members(rng: Random, number: int) -> tuple[str, ...]:
    key, member, other = rng.choice("ab"), *rng.choices("vwxyz", k=2)
    return rng.choice(
        [
            *[("SADD", key, member), ("SADD", key, member, other), ("SREM", key, member, other), ("SMEMBERS", key)] * 2,
            *[("HSET", key, member, str(number)), ("HSET", key, member, "7", other, "8"), ("HDEL", key, member)],
            *[("HINCRBY", key, member, "1"), ("HGETALL", key)],
            *[("ZADD", key, str(number), member), ("ZADD", key, "XX", "CH", "1", member, "2", other)],
            *[("ZADD", key, "GT", "5", member), ("ZINCRBY", key, "2", member), ("ZREM", key, member)],
            ("ZRANGE", key, "0", "-1", "WITHSCORES"),
            ("EXPIRE", key, "300"),
            ("DEL", key),
        ]
    )


def pipeline_outcome(session: Session, lines: list[tuple[str, ...]], replies: list[Any]) -> list[Any]:
    """Return the replies without contexts, and the keys' values afterwards."""
    shown = ["context" if line[0] == "KV.DEL" else str(reply) for line, reply in zip(lines, replies, strict=True)]
    return [*shown, session.call("MGET", *KEYS), *[session.call("TTL", key) for key in KEYS]]


@pytest.mark.sample(15)
@pytest.mark.parametrize("draw", [random_command, random_change_of_members])
@pytest.mark.parametrize("seed", range(150))
def test_a_pipeline_has_the_same_effect_as_its_commands_run_one_by_one(
    seed: int, draw: Callable[[Random, int], tuple[str, ...]]
) -> None:
    """The store may answer in any order. The reference run sends one command at a time."""
    rng = Random(seed)
    lines = [draw(rng, number) for number in range(25)]
    twin = Session()
    expected = pipeline_outcome(twin, lines, [twin.call(*line) for line in lines])
    session = Session()
    session.store.mode = "held"
    session.receive(b"".join([command(*line) for line in lines]))
    while session.store.held:
        session.store.release(rng.randrange(len(session.store.held)))
        session.scheduler.run()
    replies = session.replies()
    session.store.mode = "at once"
    assert session.connection.pipeline.held_bytes == 0
    assert pipeline_outcome(session, lines, replies) == expected


def test_commands_on_different_keys_do_not_wait_for_each_other() -> None:
    session = Session()
    session.store.mode = "held"
    session.receive(b"".join([command("SET", f"k{n}", "v") + command("EXPIRE", f"k{n}", 100) for n in range(100)]))
    assert len(session.store.held) == 100, "all SETs at once"
    for _ in range(100):
        session.store.release()
    assert len(session.store.held) == 100, "then all EXPIREs"


def test_pipelined_reads_of_one_key_run_concurrently() -> None:
    session = Session()
    session.store.mode = "held"
    session.receive(command("GET", "k") * 5 + command("SET", "k", "v") + command("GET", "k") * 5)
    assert len(session.store.held) == 5
    while session.store.held:
        session.store.release()
        session.scheduler.run()
    assert session.replies() == [None] * 5 + [b"OK"] + [b"v"] * 5


def test_pipelined_removals_of_different_members_run_concurrently() -> None:
    session = Session()
    session.call("SADD", "k", *range(150))
    session.store.mode = "held"
    session.transport.written.clear()
    session.receive(b"".join([command("SREM", "k", n) for n in [*range(100), 7, *range(100, 150)]]))
    assert len(session.store.held) == 1, "the first came alone, and what it changes was not kept"
    session.store.release()
    assert len(session.store.held) == 99, "up to the member that is named again"
    while session.store.held:
        session.store.release(-1)
        session.scheduler.run()
    assert session.replies() == [1] * 100 + [0] + [1] * 50


def test_pipelined_increments_of_one_key_share_a_request() -> None:
    session = Session()
    session.store.mode = "held"
    session.receive(command("INCR", "k") * 50 + command("DECRBY", "k", 2) + command("INCRBYFLOAT", "k", 0.5))
    while session.store.held:
        session.store.release()
        session.scheduler.run()
    assert len(session.store.requests) == 3, "the first came alone, and the others fetch and commit"
    assert session.replies() == [*range(1, 51), 48, b"48.5"]


def test_many_pipelined_sets_of_one_key_are_coalesced_into_two_puts() -> None:
    session = Session()
    session.store.mode = "held"
    session.receive(b"".join([command("SET", "k", n) for n in range(1000)]))
    session.store.release()
    session.store.release()
    session.scheduler.run()
    assert session.replies() == [b"OK"] * 1000
    assert [request.value for request in session.store.requests] == [b"0", b"999"]


def test_two_set_commands_merged_into_one_write_both_get_its_error() -> None:
    session = Session()
    session.store.mode = "held"
    session.receive(b"".join([command("SET", "k", n) for n in range(3)]))
    session.store.fail_next = [Failure("unknown", "no answer")]
    session.store.release()
    session.store.release()
    session.scheduler.run()
    assert [str(reply) for reply in session.replies()] == [str(b"OK"), "UNKNOWN no answer", "UNKNOWN no answer"]


def test_a_long_chain_of_immediately_answered_commands_completes() -> None:
    session = Session()
    session.store.mode = "held"
    refused = command("SET", "k", "v", "NO")
    session.receive((command("SET", "k", "v") + command("GET", "k")) * 300 + refused * 400)
    session.store.mode = "at once"
    session.store.release()
    session.scheduler.run()
    replies = session.replies()
    assert replies[:600] == [b"OK", b"v"] * 300
    assert len(replies) == 1000 and all(isinstance(reply, Exception) for reply in replies[600:])


def test_waiting_commands_are_dropped_when_their_client_times_out() -> None:
    session = Session()
    session.store.mode = "held"
    session.receive(command("GET", "k") + command("SET", "k", "late"))
    session.time_out()
    session.store.release()
    assert [type(request) for request in session.store.requests] == [GetRequest]


def test_the_time_limit_of_a_command_begins_when_it_arrives() -> None:
    session = Session()
    session.store.mode = "held"
    session.receive(command("DEL", "k") + command("KV.PUT", "k", "v", "TIMEOUT", 500))
    session.clock.monotonic += 200
    session.store.release()
    put = session.store.requests[-1]
    assert isinstance(put, PutRequest) and put.timeout_ms == 300
    session.receive(command("KV.PUT", "k", "w", "TIMEOUT", 500) + command("GET", "k"))
    session.clock.monotonic += 500
    session.store.release()
    session.store.release()
    session.scheduler.run()
    assert str(session.replies()[2]).startswith(
        "OVERLOADED retry-after-ms=100 not done: timed out behind earlier commands"
    )


def test_waiting_for_earlier_commands_has_a_time_limit() -> None:
    session = Session()
    session.store.mode = "held"
    session.receive(command("DEL", "k") + command("SET", "k", "v"))
    session.clock.monotonic += limits.REQUEST_TIMEOUT_MAX_MS
    session.store.release()
    session.scheduler.run()
    assert str(session.replies()[1]).startswith("OVERLOADED")
    assert session.store.held == []


def test_a_reply_uses_the_protocol_version_from_when_its_command_was_sent() -> None:
    session = Session()
    session.store.mode = "held"
    session.receive(command("DEL", "k") + command("GET", "k") + command("HELLO", 3) + command("GET", "k"))
    while session.store.held:
        session.store.release()
    session.scheduler.run()
    written = b"".join(session.transport.written)
    assert written.startswith(b":0\r\n$-1\r\n%") and written.endswith(b"_\r\n")


@pytest.mark.parametrize("asked", ["UNORDERED", "unordered"])
def test_a_client_can_turn_off_the_ordering_of_its_commands(asked: str) -> None:
    session = Session()
    session.call("KV.CLUSTER", asked)
    session.store.mode = "held"
    session.receive(command("KV.PUT", "k", "v") * 3 + command("KV.GET", "k") * 3)
    assert len(session.store.held) == 6
    session.receive(command("RESET") + command("SET", "k", "v") * 3)
    assert len(session.store.held) == 7
