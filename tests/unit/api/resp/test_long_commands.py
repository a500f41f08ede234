"""A command on many keys, or with a costly pattern, does not hold up the node's other clients."""

from __future__ import annotations

import pytest

from quorate.core.buckets import BucketProperties
from quorate.data.glob import compile_glob, matches
from tests.unit.isolated_sessions import Clients

KEYS = [f"k{number}" for number in range(1_000)]
WIDE = [b"%03d" % number * 3_000 for number in range(300)]
"""More than is read in one turn."""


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


@pytest.mark.parametrize(
    ("words", "reply"),
    [
        (("LRANGE", "list", 1, -2), WIDE[1:-1]),
        (("LPOS", "list", WIDE[3], "RANK", -1), 3),
        (("LREM", "list", 0, WIDE[-1]), 1),
        (("LINSERT", "list", "AFTER", WIDE[-1], "new"), len(WIDE) + 1),
        (("ZRANGE", "ranks", 1, -1, "REV"), WIDE[-2::-1]),
        (("ZRANGE", "ranks", b"(" + WIDE[0], "+", "BYLEX"), WIDE[1:]),
        (("ZDIFFSTORE", "result", 2, "ranks", "ranks"), 0),
    ],
    ids=lambda words: words[0] if isinstance(words, tuple) else "",
)
def test_another_client_is_answered_while_a_large_collection_is_read(words: tuple[object, ...], reply: object) -> None:
    clients = Clients()
    slow, other = clients.client(), clients.client()
    slow.call("RPUSH", "list", *WIDE)
    slow.call("ZADD", "ranks", *[word for member in WIDE for word in (0, member)])
    slow.transport.written = other.transport.written
    slow.send(words)
    other.send(("PING",))
    assert other.replies() == [b"PONG", reply]


def test_a_script_reads_a_large_collection_without_pauses() -> None:
    client = Clients().client()
    client.call("RPUSH", "list", *WIDE)
    assert client.call("EVAL", "return redis.call('lpos', KEYS[1], ARGV[1])", 1, "list", WIDE[-1]) == len(WIDE) - 1


@pytest.mark.parametrize("level", [1, 2])
@pytest.mark.parametrize("lifetime", [("PERSIST",), ("EXPIRE", 1_000)])
def test_a_trim_that_keeps_little_keeps_the_lifetime(level: int, lifetime: tuple[object, ...]) -> None:
    client = Clients(level=level).client()
    client.call("RPUSH", "list", *range(600))
    client.call("ZADD", "ranks", *[number for number in range(600) for _ in range(2)])
    for key in ("list", "ranks"):
        client.call(lifetime[0], key, *lifetime[1:])
    expiries = client.together(("PEXPIRETIME", "list"), ("PEXPIRETIME", "ranks"))
    assert client.together(("LTRIM", "list", 7, 8), ("ZREMRANGEBYRANK", "ranks", 1, -2)) == [b"OK", 598]
    assert client.call("LRANGE", "list", 0, -1) == [b"7", b"8"]
    assert client.call("ZRANGE", "ranks", 0, -1, "WITHSCORES") == [b"0", b"0", b"599", b"599"]
    assert client.together(("PEXPIRETIME", "list"), ("PEXPIRETIME", "ranks")) == expiries


def test_a_pattern_that_almost_matches_everywhere() -> None:
    """Byte by byte in Python, this takes minutes."""
    glob = compile_glob(b"*" + b"a" * 2_000 + b"b*")
    assert not any(matches(glob, b"a" * 4_000) for _ in range(100))
    assert matches(glob, b"a" * 4_000 + b"bc")
