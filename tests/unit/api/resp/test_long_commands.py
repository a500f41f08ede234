"""A command on many keys, or with a costly pattern, does not hold up the node's other clients."""

from collections.abc import Callable
from typing import Any

import pytest

from quorate.api.resp import blocked, bucket_refusals, exec_plans, rights, subscriptions
from quorate.api.resp.commands import collections
from quorate.api.resp.commands.streams import groups as group_commands
from quorate.base import limits
from quorate.data import fan_out
from quorate.data.glob import compile_glob, matches
from quorate.data.session import Session
from quorate.data.slices import ITEMS_PER_STEP
from quorate.data.transactions import runner
from quorate.data.types.streams import groups, stored
from quorate.data.waiting import WaitQueue
from quorate.data.workspaces import workspace
from quorate.dynamo.ring.buckets import BucketProperties
from tests.support.protocols.user_examples import PASSWORD, user
from tests.support.scenarios.isolated_sessions import Clients

KEYS = [f"k{number}" for number in range(1_000)]
LARGE_MEMBERS = [b"%03d" % number * 3_000 for number in range(300)]
"""Members whose total size is too large to be read in one step."""
STREAM_ENTRY_IDS = [f"{number}-1" for number in range(1, 301)]


def calls_between_pauses(monkeypatch: pytest.MonkeyPatch, owner: type, name: str) -> list[int]:
    """Return a list that counts the calls of the method `name` between one pause of a session and the next."""
    counts, method, pause = [0], getattr(owner, name), Session.pause

    def counted(self: Any, *arguments: Any) -> Any:
        counts[-1] += getattr(self, "workspace", True) is not None  # Count only sessions inside a transaction.
        return method(self, *arguments)

    def paused(self: Session, delay_ms: float = 0) -> Any:
        counts.append(0)
        return pause(self, delay_ms)

    monkeypatch.setattr(owner, name, counted)
    monkeypatch.setattr(Session, "pause", paused)
    return counts


@pytest.mark.extended
@pytest.mark.sample(1)
@pytest.mark.parametrize("name", ["MGET", "EXISTS", "DEL", "SUNION", "PFCOUNT"])
def test_another_client_is_answered_before_a_command_on_many_keys_ends(name: str) -> None:
    clients = Clients(defaults=BucketProperties(n=1, r=1, w=1))
    slow, other = clients.client(), clients.client()
    slow.transport.written = other.transport.written
    slow.send((name, *KEYS))
    other.send(("PING",))
    first, last = other.replies()
    assert first == b"PONG" and last in (0, [], [None] * len(KEYS))


@pytest.mark.extended
@pytest.mark.sample(1)
@pytest.mark.parametrize(("name", "reply"), [("SDIFF", []), ("ZDIFF", []), ("SINTERCARD", 1_000)])
def test_another_client_is_answered_while_large_sets_are_combined(name: str, reply: object) -> None:
    clients = Clients(defaults=BucketProperties(n=1, r=1, w=1))
    slow, other = clients.client(), clients.client()
    slow.call("SADD", "set", *KEYS)
    slow.call("SADD", "equal", *KEYS)
    slow.transport.written = other.transport.written
    slow.send((name, *([] if name == "SDIFF" else [20]), *["set", "equal"] * 10))
    other.send(("PING",))
    assert other.replies() == [b"PONG", reply]


@pytest.mark.sample(1)
@pytest.mark.parametrize(
    ("words", "reply"),
    [
        (("LRANGE", "list", 1, -2), LARGE_MEMBERS[1:-1]),
        (("LPOS", "list", LARGE_MEMBERS[3], "RANK", -1), 3),
        (("LREM", "list", 0, LARGE_MEMBERS[-1]), 1),
        (("LINSERT", "list", "AFTER", LARGE_MEMBERS[-1], "new"), len(LARGE_MEMBERS) + 1),
        (("ZRANGE", "ranks", 1, -1, "REV"), LARGE_MEMBERS[-2::-1]),
        (("ZRANGE", "ranks", b"(" + LARGE_MEMBERS[0], "+", "BYLEX"), LARGE_MEMBERS[1:]),
        (("ZDIFFSTORE", "result", 2, "ranks", "ranks"), 0),
    ],
    ids=lambda words: words[0] if isinstance(words, tuple) else "",
)
def test_another_client_is_answered_while_a_large_collection_is_read(words: tuple[object, ...], reply: object) -> None:
    clients = Clients()
    slow, other = clients.client(), clients.client()
    slow.call("RPUSH", "list", *LARGE_MEMBERS)
    slow.call("ZADD", "ranks", *[word for member in LARGE_MEMBERS for word in (0, member)])
    slow.transport.written = other.transport.written
    slow.send(words)
    other.send(("PING",))
    assert other.replies() == [b"PONG", reply]


@pytest.mark.slow
@pytest.mark.parametrize("name", ["BLPOP", "LMPOP", "XREAD"])
@pytest.mark.sources
def test_a_pop_or_read_of_many_keys_yields_the_event_loop(name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    client, steps = Clients().client(), calls_between_pauses(monkeypatch, Session, "get")
    client.call(*(("XADD", KEYS[-1], "1-1", "a", "b") if name == "XREAD" else ("RPUSH", KEYS[-1], "a")))
    words = {"BLPOP": (*KEYS, 0), "LMPOP": (len(KEYS), *KEYS, "LEFT"), "XREAD": ("STREAMS", *KEYS, *[0] * len(KEYS))}
    assert KEYS[-1] in str(client.call(name, *words[name]))
    assert sum(steps) >= len(KEYS) and max(steps) < len(KEYS) / 2


@pytest.mark.extended
@pytest.mark.sample(1)
@pytest.mark.parametrize(
    ("words", "found"),
    [
        (("XREADGROUP", "GROUP", "new", "b", "STREAMS", "b:s", ">"), lambda reply: len(reply[0][1])),
        (("XREADGROUP", "GROUP", "g", "a", "STREAMS", "b:s", 0), lambda reply: len(reply[0][1])),
        (("XCLAIM", "b:s", "g", "b", 0, *STREAM_ENTRY_IDS), len),
        (("XAUTOCLAIM", "b:s", "g", "b", 0, 0, "COUNT", len(STREAM_ENTRY_IDS)), lambda reply: len(reply[1])),
        (("XPENDING", "b:s", "g", "-", "+", len(STREAM_ENTRY_IDS), "a"), len),
        (("XINFO", "STREAM", "b:s", "FULL", "COUNT", 0), lambda reply: len(reply[reply.index(b"entries") + 1])),
        (("XACK", "b:s", "g", *STREAM_ENTRY_IDS, STREAM_ENTRY_IDS[0]), int),
        (("XDEL", "b:s", *STREAM_ENTRY_IDS, STREAM_ENTRY_IDS[0]), int),
        (("XGROUP", "DELCONSUMER", "b:s", "g", "a"), int),
    ],
    ids=lambda words: words[0] if isinstance(words, tuple) else "",
)
@pytest.mark.sources
def test_a_command_on_many_stream_entries_yields_the_event_loop(
    words: tuple[object, ...], found: Callable[[Any], int], monkeypatch: pytest.MonkeyPatch
) -> None:
    for module in (stored, groups, group_commands):
        monkeypatch.setattr(module, "VISITS_PER_STEP", 8)
    clients = Clients(4)
    client = clients.client(clients.cluster.preference_list(b"s")[1][0])  # The node has to fetch the pages.
    client.together(("MULTI",), *[("XADD", "b:s", one, "a", "b") for one in STREAM_ENTRY_IDS], ("EXEC",))
    for group in ("g", "new"):
        client.call("XGROUP", "CREATE", "b:s", group, 0)
    client.call("XREADGROUP", "GROUP", "g", "a", "STREAMS", "b:s", ">")
    steps = calls_between_pauses(monkeypatch, stored.Stream, "_get")
    client.send(words)
    (reply,) = client.replies(1_000)
    assert found(reply) == len(STREAM_ENTRY_IDS)
    assert sum(steps) >= len(STREAM_ENTRY_IDS) and max(steps) < len(STREAM_ENTRY_IDS) / 2


def test_a_large_pfadd_counts_the_same_as_several_small_ones() -> None:
    client, elements = Clients().client(), range(2 * ITEMS_PER_STEP + 1)
    client.call("PFADD", "whole", *elements)
    for first in range(3):
        client.call("PFADD", "parts", *elements[first::3])
    assert client.call("PFCOUNT", "whole") == client.call("PFCOUNT", "parts") == pytest.approx(len(elements), rel=0.02)


def test_a_script_can_search_a_list_that_takes_several_steps_to_read() -> None:
    client = Clients().client()
    client.call("RPUSH", "list", *LARGE_MEMBERS)
    assert (
        client.call("EVAL", "return redis.call('lpos', KEYS[1], ARGV[1])", 1, "list", LARGE_MEMBERS[-1])
        == len(LARGE_MEMBERS) - 1
    )


@pytest.mark.parametrize("lifetime", [("PERSIST",), ("EXPIRE", 1_000)])
def test_trimming_a_collection_to_a_few_elements_keeps_its_ttl(lifetime: tuple[object, ...]) -> None:
    client = Clients().client()
    client.call("RPUSH", "list", *range(600))
    client.call("ZADD", "ranks", *[number for number in range(600) for _ in range(2)])
    for key in ("list", "ranks"):
        client.call(lifetime[0], key, *lifetime[1:])
    expiries = client.together(("PEXPIRETIME", "list"), ("PEXPIRETIME", "ranks"))
    assert client.together(("LTRIM", "list", 7, 8), ("ZREMRANGEBYRANK", "ranks", 1, -2)) == [b"OK", 598]
    assert client.call("LRANGE", "list", 0, -1) == [b"7", b"8"]
    assert client.call("ZRANGE", "ranks", 0, -1, "WITHSCORES") == [b"0", b"0", b"599", b"599"]
    assert client.together(("PEXPIRETIME", "list"), ("PEXPIRETIME", "ranks")) == expiries


def test_a_pattern_with_many_near_matches_does_not_stall_the_node() -> None:
    """A byte-by-byte match in Python would take minutes."""
    glob = compile_glob(b"*" + b"a" * 2_000 + b"b*")
    assert not any(matches(glob, b"a" * 4_000) for _ in range(100))
    assert matches(glob, b"a" * 4_000 + b"bc")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("owner", "name"), [(WaitQueue, "add"), (WaitQueue, "remove"), (blocked.BlockedClient, "_attempt")]
)
@pytest.mark.sources
def test_a_blocking_pop_on_many_keys_yields_the_event_loop_while_it_starts_and_stops_waiting(
    owner: type, name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    clients, steps, method = Clients(), [0], getattr(owner, name)

    def counted(*arguments: Any) -> None:
        if not steps[-1]:
            clients.servers[1].scheduler.call_soon(lambda: steps.append(0))
        steps[-1] += 1
        method(*arguments)

    monkeypatch.setattr(owner, name, counted)
    client = clients.client()
    client.send(("BLPOP", *KEYS, 1.5 * limits.WATCH_RENEWAL_MS / 1_000))
    assert client.replies(2 * limits.WATCH_RENEWAL_MS) == [None]
    assert sum(steps) >= len(KEYS) and max(steps) < len(KEYS) / 2
    assert not clients.servers[1].database.lines.open


@pytest.mark.sample(2)
@pytest.mark.parametrize("size", [1, 3])
@pytest.mark.parametrize("at", [0, 5, -1])
@pytest.mark.sources
def test_clients_blocked_on_many_keys_get_each_element_once(
    size: int, at: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(blocked, "_LINES_PER_STEP", 1)
    clients, keys = Clients(size), KEYS[:12]
    workers = [clients.client() for _ in range(4)]
    for worker in workers:
        worker.send(("BLPOP", *keys, 0))
        assert worker.replies() == []
    workers.pop(1).connection.connection_lost(None)
    producer = clients.client(size)
    producer.send(("MULTI",), *[("RPUSH", key, key) for key in (keys[at], keys[3], keys[7], keys[8])], ("EXEC",))
    taken = [reply[1] for worker in workers for reply in worker.replies(300)]
    producer.replies()
    left = [element for key in keys for element in producer.call("LRANGE", key, 0, -1)]
    assert len(taken) == 3 and sorted(taken + left) == sorted([keys[one].encode() for one in (at, 3, 7, 8)])
    assert not clients.servers[1].database.lines.open


@pytest.mark.sources
def test_a_channel_pattern_is_compiled_once_and_only_when_needed(monkeypatch: pytest.MonkeyPatch) -> None:
    compiled: list[bytes] = []
    monkeypatch.setattr(subscriptions, "compile_glob", lambda one: compiled.append(one) or compile_glob(one))
    clients = Clients()
    subscriber, publisher = clients.client(), clients.client()
    assert len(subscriber.together(("PSUBSCRIBE", *[f"{key}:*" for key in KEYS], r"\k7:?"))) == len(KEYS) + 1
    assert not compiled
    assert publisher.together(("PUBLISH", "k7:a", "m"), ("PUBLISH", "k7:ab", "m")) == [2, 1]
    assert compiled == [b"k7:*", rb"\k7:?"]


@pytest.mark.sources
def test_the_size_of_a_large_random_sample_is_computed_in_steps(monkeypatch: pytest.MonkeyPatch) -> None:
    client = Clients().client()
    client.call("HSET", "hash", "field", b"v" * (limits.COMMAND_BYTES_MAX // 1_000 + 1))
    monkeypatch.setattr(collections, "ITEMS_PER_STEP", 100)
    steps = calls_between_pauses(monkeypatch, Session, "get")
    assert "ask for fewer" in client.call("HRANDFIELD", "hash", -1_000, "WITHVALUES")
    assert len(steps) >= 10
    assert client.call("HRANDFIELD", "hash", -1_000) == [b"field"] * 1_000


@pytest.mark.parametrize("word", ["and", "or", "elseif", "break"])
def test_only_whole_lua_keywords_count_towards_the_limit_on_a_scripts_branches(word: str) -> None:
    client = Clients().client()
    assert client.call("EVAL", "return 1 --" + f" x{word} {word}x _{word} ({word})" * 8_000, 0) == 1
    assert "at most 8000" in client.call("EVAL", "return 1 or 2 --" + f" {word}" * 8_000, 0)


@pytest.mark.sources
def test_planning_a_large_multi_yields_after_every_few_key_names(monkeypatch: pytest.MonkeyPatch) -> None:
    clients = Clients()
    clients.servers[1].logins.renew({"ann": user(write=("carts",))})
    clients.servers[1].database.transaction_keys_max = 10_000
    client, keys = clients.client(), [f"carts:{number}" for number in range(12_000)]
    client.call("AUTH", "ann", PASSWORD)
    assert client.call("DEL", *keys[:2_000], "stock:k", *keys[:9]).startswith("NOPERM")
    counts = [
        calls_between_pauses(monkeypatch, module, "split_name") for module in (rights, bucket_refusals, exec_plans)
    ]
    *_, refusal = client.together(("MULTI",), ("DEL", *keys), ("DEL", "carts:k"), ("EXEC",))
    assert "at most" in refusal
    assert max(map(max, counts)) < 10_000


@pytest.mark.sources
@pytest.mark.extended
@pytest.mark.parametrize("call", ["call", "pcall"])
def test_a_script_yields_the_event_loop_within_a_command_on_many_keys(
    call: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    client = Clients().client()
    client.together(("SET", "k1", 1), ("SET", "k2000", 1))
    counts = [calls_between_pauses(monkeypatch, *one) for one in ((runner, "size_of"), (workspace, "draft_of"))]
    start_some = fan_out._FanOut._start_some  # It runs once in each iteration of the event loop.
    monkeypatch.setattr(fan_out._FanOut, "_start_some", lambda *given: counts[1].append(0) or start_some(*given))
    script = f"local all = {{}} for n = 1, 2000 do all[n] = 'k' .. n end return redis.{call}('DEL', unpack(all))"
    client.send(("EVAL", script, 0))
    assert client.replies(5_000) == [2]
    assert max(map(max, counts)) < 1_200
