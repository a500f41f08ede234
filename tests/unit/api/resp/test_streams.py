"""Streams on several nodes, and with other features. tests/oracle compares single commands with Redis."""

import json
from typing import Any

import pytest

from quorate.data.types.streams import entries, groups
from quorate.dynamo.ring.buckets import BucketProperties
from tests.support.protocols.user_examples import PASSWORD, user
from tests.support.scenarios.isolated_sessions import Client, Clients

KEY = "carts:events"
STREAM_CONTENT_TYPE = "application/vnd.quorate.stream+json"
SHORT_WAIT_MS = 40
READ_NEW_ENTRY_COMMAND = ("XREADGROUP", "GROUP", "g", "ann", "BLOCK", 0, "COUNT", 1, "STREAMS", KEY, ">")


def expected_entry(number: int) -> list[Any]:
    return [b"%d-0" % number, [b"n", b"%d" % number]]


def add_entries(client: Client, *numbers: int) -> None:
    client.together(("MULTI",), *[("XADD", KEY, number, "n", number) for number in numbers], ("EXEC",))


def start_blocking_command(client: Client, *command: Any) -> Client:
    client.send(command)
    assert client.replies(SHORT_WAIT_MS) == []
    return client


def with_group(client: Client) -> Client:
    """Create a stream with the entries 1 and 3, and a group for which those and the deleted entry 2 are pending."""
    add_entries(client, 1, 2, 3)
    client.together(
        ("XGROUP", "CREATE", KEY, b"g\xff", 0),
        ("XREADGROUP", "GROUP", b"g\xff", "ann", "STREAMS", KEY, ">"),
        ("XGROUP", "CREATECONSUMER", KEY, b"g\xff", "bob"),
        ("XDEL", KEY, 2),
    )
    return client


def test_a_new_stream_entry_wakes_all_readers_and_one_consumer_of_each_group() -> None:
    clients = Clients(4)
    producer = clients.client(4)
    producer.together(("XGROUP", "CREATE", KEY, "g", "$", "MKSTREAM"), ("XGROUP", "CREATE", KEY, "h", "$"))
    readers = [
        start_blocking_command(clients.client(node), "XREAD", "BLOCK", 0, "STREAMS", "other", KEY, "$", "$")
        for node in (1, 1, 2)
    ]
    ahead = start_blocking_command(clients.client(), "XREAD", "BLOCK", 0, "STREAMS", KEY, 1)
    first, second = [start_blocking_command(clients.client(node), *READ_NEW_ENTRY_COMMAND) for node in (3, 1)]
    other = start_blocking_command(clients.client(), "XREADGROUP", "GROUP", "h", "bob", "BLOCK", 0, "STREAMS", KEY, ">")
    for number, woken in ((1, [*readers, first, other]), (2, [ahead, second])):
        add_entries(producer, number)
        assert [client.replies(0) for client in woken] == [[[[KEY.encode(), [expected_entry(number)]]]]] * len(woken)


def test_blocked_stream_consumers_cause_no_writes() -> None:
    clients = Clients(3)
    producer = clients.client()
    for node in (1, 2):
        producer.call("XGROUP", "CREATE", KEY, node, "$", "MKSTREAM")
        start_blocking_command(
            clients.client(node), "XREADGROUP", "GROUP", node, "ann", "BLOCK", 0, "STREAMS", KEY, ">"
        )
    before = producer.call("KV.GET", KEY)
    producer.replies(3_000)
    assert producer.call("KV.GET", KEY) == before


@pytest.mark.sample(2)
@pytest.mark.parametrize("ending", [("DEL", KEY), ("XGROUP", "DESTROY", KEY, "g"), ("PEXPIRE", KEY, 200)])
def test_consumers_stop_waiting_when_their_group_is_gone(ending: tuple[Any, ...]) -> None:
    clients = Clients(3)
    clients.client().call("XGROUP", "CREATE", KEY, "g", "$", "MKSTREAM")
    consumers = [start_blocking_command(clients.client(node), *READ_NEW_ENTRY_COMMAND) for node in (1, 1, 2)]
    clients.client(3).call(*ending)
    assert all(consumer.replies(1_100)[0].startswith("NOGROUP") for consumer in consumers)


@pytest.mark.sources
def test_an_entry_that_cannot_be_delivered_goes_to_the_next_consumer(monkeypatch: pytest.MonkeyPatch) -> None:
    clients = Clients(3)
    leaving, other = clients.client(), clients.client(2)
    add_entries(other, 1)
    other.call("XGROUP", "CREATE", KEY, "g", 0)
    monkeypatch.setattr(leaving.connection, "flush_soon", lambda: None)
    leaving.together(READ_NEW_ENTRY_COMMAND)
    start_blocking_command(other, *READ_NEW_ENTRY_COMMAND)
    leaving.connection.connection_lost(None)
    assert other.replies() == [[[KEY.encode(), [expected_entry(1)]]]]


def test_stream_ids_increase_although_the_clock_of_a_node_is_behind() -> None:
    clients = Clients(3)
    clients.cluster.ports[2].skew_ms -= 400
    ids = [clients.client(node).call("XADD", KEY, "*", "n", 1) for node in (1, 2, 2, 3)]
    assert [found[0] for found in clients.client().call("XRANGE", KEY, "-", "+")] == ids


def test_a_script_can_use_streams_and_a_streams_expiry_removes_its_groups() -> None:
    client = with_group(Clients(3).client())
    script = "redis.call('XADD', KEYS[1], 'MAXLEN', 1, 4, 'n', 4) return redis.call('XREAD', 'STREAMS', KEYS[1], 0)"
    assert client.together(("PEXPIRE", KEY, 500), ("EVAL", script, 1, KEY)) == [
        1,
        [[KEY.encode(), [expected_entry(4)]]],
    ]
    client.replies(500)
    assert client.together(("XADD", KEY, 1, "n", 1), ("XINFO", "GROUPS", KEY), ("TTL", KEY)) == [b"1-0", [], -1]


@pytest.mark.parametrize("how", ["COPY", "RENAME", "import"])
def test_a_copied_stream_keeps_its_groups_and_pending_entries(how: str) -> None:
    client = with_group(Clients(3).client())
    before = client.call("XINFO", "STREAM", KEY, "FULL")
    if how == "import":
        [(value, content_type, *_)] = client.call("KV.GET", KEY)[1]
        assert json.loads(value)["entries"] == [["1-0", ["n", "1"]], ["3-0", ["n", "3"]]]
        client.call("KV.PUT", "copy", value, "TYPE", content_type)
    else:
        client.call(how, KEY, "copy")
    assert client.call("XINFO", "STREAM", "copy", "FULL") == before


@pytest.mark.parametrize(
    "document",
    [
        [],
        {"entries": [["2-0", ["a", "b"]], ["1-0", ["a", "b"]]]},
        {"entries": [["1-0", ["a"]]]},
        {"entries": [["one", ["a", "b"]]]},
        {"entries": [["1-0", ["a", "\ud800"]]]},
        {"entries": [], "groups": [{"name": "g", "last_id": "0", "entries_read": 1 << 70}]},
    ],
)
def test_an_invalid_stream_document_is_refused(document: Any) -> None:
    client = Clients().client()
    assert client.call("KV.PUT", KEY, json.dumps(document), "TYPE", STREAM_CONTENT_TYPE).startswith("ERR")
    assert client.call("EXISTS", KEY) == 0


def test_no_command_can_store_a_stream_in_a_bucket_that_does_not_support_it() -> None:
    client = Clients(3, BucketProperties()).client()
    assert "conflicts=none" in client.call("XADD", KEY, "*", "n", 1)
    assert "conflicts=none" in client.call("XREAD", "BLOCK", 0, "STREAMS", KEY, "$")
    assert "conflicts=none" in client.call("KV.TRANSACT", "PUT", KEY, '{"entries": []}', STREAM_CONTENT_TYPE, -1)


def test_a_stream_survives_a_bucket_conversion_and_its_reversal() -> None:
    clients = Clients(3)
    client = with_group(clients.client())
    before = client.call("XINFO", "STREAM", KEY, "FULL")

    def convert(conflicts: str) -> None:
        clients.cluster.call(
            lambda reply: clients.cluster.nodes[1].admin.set_bucket(b"carts", {"conflicts": conflicts}, reply)
        )
        client.replies(10_000)

    client.call("COPY", KEY, "kept")
    convert("siblings")
    assert "conflicts=none" in client.call("XLEN", KEY)
    assert "conflicts=none" in client.call("RENAME", "kept", "carts:moved") and client.call("XLEN", "kept") == 2
    convert("none")
    assert client.call("XINFO", "STREAM", KEY, "FULL") == before


def test_rights_apply_to_every_stream_that_a_command_names() -> None:
    clients = Clients()
    clients.servers[1].logins.renew({"shop": user(read=("carts",))})
    client = clients.client()
    client.call("AUTH", "shop", PASSWORD)
    assert client.call("XREAD", "COUNT", 1, "STREAMS", KEY, 0) is None
    for command in (
        ("XREAD", "STREAMS", KEY, "secret:s", 0, 0),
        READ_NEW_ENTRY_COMMAND,
        ("XINFO", "STREAM", "secret:s"),
    ):
        assert client.call(*command).startswith("NOPERM")


def test_an_approximate_trim_removes_entries_in_multiples_of_100() -> None:
    client = Clients().client()
    add_entries(client, *range(1, 351))
    assert client.call("XTRIM", KEY, "MAXLEN", "~", 5, "LIMIT", 150) == 100
    assert client.call("XTRIM", KEY, "MAXLEN", "~", 5) == 200


@pytest.mark.parametrize(
    ("command", "reply", "length", "pending"),
    [
        (("XTRIM", KEY, "MAXLEN", 1), 6, 1, 7),
        (("XADD", KEY, "MINID", 7, 8, "n", 8), b"8-0", 2, 7),
        (("XGROUP", "DELCONSUMER", KEY, "g", "ann"), 7, 7, 0),
        (("XGROUP", "DESTROY", KEY, "g"), 1, 7, 0),
    ],
)
def test_large_stream_removals_run_in_several_steps(
    command: tuple[Any, ...], reply: Any, length: int, pending: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    client = Clients().client()
    add_entries(client, *range(1, 8))
    client.together(("XGROUP", "CREATE", KEY, "g", 0), ("XREADGROUP", "GROUP", "g", "ann", "STREAMS", KEY, ">"))
    for module in (entries, groups):
        monkeypatch.setattr(module, "STEP_ENTRIES_MAX", 2)
    assert client.call(*command) == reply
    client.call("XGROUP", "CREATE", KEY, "g", 0)
    assert client.call("XLEN", KEY) == length and client.call("XPENDING", KEY, "g")[0] == pending


def test_xautoclaim_has_the_same_maximum_count_as_in_redis() -> None:
    client = Clients().client()
    client.call("XGROUP", "CREATE", "events", "group", 0, "MKSTREAM")
    claim = ("XAUTOCLAIM", "events", "group", "me", 0, 0, "COUNT")
    assert client.call(*claim, 2**59 - 1) == [b"0-0", [], []]
    assert client.call(*claim, 2**59).startswith("ERR COUNT must be > 0")


def test_the_lag_of_a_group_does_not_count_trimmed_entries():
    client = Clients().client()
    client.together(*[("XADD", "s", "*", "n", number) for number in range(10)], ("XGROUP", "CREATE", "s", "g", 0))

    def lag_after(*command):
        client.call(*command)
        (group,) = client.call("XINFO", "GROUPS", "s")
        return group[group.index(b"lag") + 1]

    read = ("XREADGROUP", "GROUP", "g", "c", "COUNT", 2, "STREAMS", "s", ">")
    assert [lag_after(*one) for one in (read, ("XTRIM", "s", "MAXLEN", 3), read, read)] == [8, 3, 1, 0]


@pytest.mark.parametrize(
    "command",
    [
        ("XREADGROUP", "GROUP", "g", "ann", "STREAMS", KEY, ">"),
        ("XREADGROUP", "GROUP", "g", "ann", "BLOCK", 10, "STREAMS", KEY, ">"),
        ("XAUTOCLAIM", KEY, "g", "ann", 0, 0),
        ("XCLAIM", KEY, "g", "ann", 0, 1),
    ],
)
def test_a_consumer_that_finds_nothing_is_registered_and_not_idle(command: tuple[Any, ...]) -> None:
    clients = Clients(3)
    clients.client().together(("XGROUP", "CREATE", KEY, "g", "$", "MKSTREAM"))
    for client in map(clients.client, (1, 2, 3)):
        client.together(command)
        [[consumer]] = client.together(("XINFO", "CONSUMERS", KEY, "g"))
        name, pending, idle_ms, inactive_ms = consumer[1::2]
        assert (name, pending, inactive_ms) == (b"ann", 0, -1) and idle_ms < 500
        client.replies(1_100)


def test_blocked_consumers_write_nothing_while_they_wait() -> None:
    clients = Clients(3)
    client = clients.client()
    client.together(("XGROUP", "CREATE", KEY, "g", "$", "MKSTREAM"))
    for node in (1, 2, 3):
        start_blocking_command(clients.client(node), "XREADGROUP", "GROUP", "g", node, "BLOCK", 0, "STREAMS", KEY, ">")
    client.replies(4_000)
    [consumers] = client.together(("XINFO", "CONSUMERS", KEY, "g"))
    assert [consumer[5] >= 4_000 for consumer in consumers] == [True] * 3
