"""A command on many keys, or with a costly pattern, does not hold up the node's other clients."""

from __future__ import annotations

import pytest

from quorate.core.buckets import BucketProperties
from quorate.data.glob import compile_glob, matches
from tests.unit.isolated_sessions import Clients

KEYS = [f"k{number}" for number in range(1_000)]


@pytest.mark.parametrize("name", ["MGET", "EXISTS", "DEL", "SUNION", "PFCOUNT"])
def test_another_client_is_answered_before_a_command_on_many_keys_ends(name: str) -> None:
    clients = Clients(defaults=BucketProperties(n=1, r=1, w=1))
    slow, other = clients.client(), clients.client()
    slow.transport.written = other.transport.written
    slow.send((name, *KEYS))
    other.send(("PING",))
    first, last = other.replies()
    assert first == b"PONG" and last in (0, [], [None] * len(KEYS))


@pytest.mark.parametrize(("name", "reply"), [("SDIFF", []), ("ZDIFF", []), ("SINTERCARD", 1_000)])
def test_another_client_is_answered_while_large_sets_are_combined(name: str, reply: object) -> None:
    clients = Clients(defaults=BucketProperties(n=1, r=1, w=1))
    slow, other = clients.client(), clients.client()
    slow.call("SADD", "set", *KEYS)
    slow.transport.written = other.transport.written
    slow.send((name, *([] if name == "SDIFF" else [20]), *["set"] * 20))
    other.send(("PING",))
    assert other.replies() == [b"PONG", reply]


def test_a_pattern_that_almost_matches_everywhere() -> None:
    """Byte by byte in Python, this takes minutes."""
    glob = compile_glob(b"*" + b"a" * 2_000 + b"b*")
    assert not any(matches(glob, b"a" * 4_000) for _ in range(100))
    assert matches(glob, b"a" * 4_000 + b"bc")
