"""Commands with a condition, and those that read and then write, in `conflicts=none` buckets."""

from collections.abc import Sequence
from typing import Any

import pytest

from quorate.api.resp.server import RespServer
from quorate.base.failure import Failure
from quorate.dynamo.ring.buckets import BucketProperties
from quorate.values.elements.changes import ADD, Change
from quorate.values.elements.elements import COUNTER
from quorate.values.requests import ChangeElements, PutRequest, WriteEnvelope, WriteRequest
from tests.support.clusters.small_cluster import SmallCluster
from tests.support.protocols.cluster_client import ClusterClient, server_of
from tests.support.protocols.resp_session import FakeTransport, Session, command

CONFLICTS_NONE = BucketProperties(conflicts="none", strict=True)
CLIENTS_PER_NODE = 40
"""Enough competing clients to exceed the number of attempts that one command may make."""


def replies_of(cluster: SmallCluster, commands: Sequence[Sequence[bytes | str | int]]) -> list[Any]:
    """Send all commands at the same time, each from its own client, spread over the nodes. Returns the replies."""
    servers = [server_of(cluster, node) for node in cluster.nodes]
    clients = [ClusterClient(cluster, servers[number % len(servers)]) for number in range(len(commands))]
    for client, arguments in zip(clients, commands, strict=True):
        client.send(arguments)
    cluster.world.run(5_000)
    return [client.replies()[0] for client in clients]


def send_concurrently(cluster: SmallCluster, *arguments: bytes | str | int) -> list[Any]:
    return replies_of(cluster, [arguments] * CLIENTS_PER_NODE * len(cluster.nodes))


@pytest.mark.extended
def test_only_one_of_many_concurrent_clients_meets_a_write_condition() -> None:
    cluster = SmallCluster(defaults=CONFLICTS_NONE)
    for arguments, met, missed in (
        (["SET", "lock", "x", "NX", "PX", 30_000], b"OK", None),
        (["SETNX", "once", "x"], 1, 0),
        (["HSETNX", "hash", "field", "x"], 1, 0),
        (["DELEX", "lock", "IFEQ", "x"], 1, 0),
        (["EXPIRE", "once", 100, "NX"], 1, 0),
    ):
        found = send_concurrently(cluster, *arguments)
        assert sorted(found, key=repr) == sorted([met] + [missed] * (len(found) - 1), key=repr), arguments


@pytest.mark.extended
def test_each_read_modify_write_command_sees_the_result_of_the_previous_one() -> None:
    cluster = SmallCluster(defaults=CONFLICTS_NONE)
    clients = CLIENTS_PER_NODE * len(cluster.nodes)
    assert sorted(send_concurrently(cluster, "APPEND", "text", "x")) == list(range(1, clients + 1))
    assert sorted(send_concurrently(cluster, "INCR", "count")) == list(range(1, clients + 1))
    olds = send_concurrently(cluster, "SET", "count", "new", "GET", "KEEPTTL")
    assert sorted(olds) == sorted([b"%d" % clients] + [b"new"] * (clients - 1))


@pytest.mark.extended
@pytest.mark.sample(1)
@pytest.mark.parametrize(
    ("add", "take", "size"), [("SADD", "SPOP", 2), ("ZADD", "ZPOPMIN", 4)], ids=["set", "sorted set"]
)
def test_each_member_is_popped_once_and_none_is_missed(add: str, take: str, size: int) -> None:
    """`size` is the length of a reply with two members."""
    cluster = SmallCluster(defaults=CONFLICTS_NONE)
    clients = CLIENTS_PER_NODE * len(cluster.nodes)
    members = [b"%d" % number for number in range(100, 98 + 2 * clients)]
    replies_of(cluster, [[add, "jobs", *(members if add == "SADD" else [part for part in members for _ in "12"])]])
    taken = send_concurrently(cluster, take, "jobs", 2)
    assert sorted(map(len, taken)) == [0] + [size] * (clients - 1)
    assert sorted({one for reply in taken for one in reply}) == members


@pytest.mark.extended
def test_clients_of_all_nodes_make_progress_on_a_contended_key() -> None:
    cluster = SmallCluster(defaults=CONFLICTS_NONE)
    done = dict.fromkeys(cluster.nodes, 0)

    class Endless(FakeTransport):
        """The transport of a client that sends its next command as soon as it has a reply."""

        def __init__(self, number: int) -> None:
            super().__init__()
            self.number = number
            ports = cluster.ports[number]
            self.connection = RespServer(cluster.nodes[number], ports, ports).connect()
            self.connection.connection_made(self)

        def write(self, data: bytes | bytearray | memoryview) -> None:
            assert bytes(data).startswith(b":"), data
            done[self.number] += 1
            cluster.ports[self.number].call_soon(self.send)

        def send(self) -> None:
            self.connection.data_received(command("APPEND", "text", "x"))

    for number in cluster.nodes:
        Endless(number).send()
    cluster.world.run(500)
    assert min(done.values()) > sum(done.values()) / 10, done


def conflicts_none_session() -> Session:
    session = Session()
    session.call("KV.DEFAULTS", "conflicts=none")
    return session


@pytest.mark.sample(1)
@pytest.mark.parametrize(("add", "store"), [("SADD", "SUNIONSTORE"), ("ZADD", "ZUNIONSTORE")])
def test_concurrent_unions_into_one_of_their_own_sources_lose_no_member(add: str, store: str) -> None:
    cluster = SmallCluster(defaults=CONFLICTS_NONE)
    clients = 4 * len(cluster.nodes)
    names = [f"set{number}" for number in range(clients)]
    scores = [] if add == "SADD" else ["1"]
    replies_of(cluster, [[add, name, *scores, name] for name in names])
    counts = ["2"] if add == "ZADD" else []
    stored = replies_of(cluster, [[store, "all", *counts, "all", name] for name in names])
    assert sorted(stored) == list(range(1, clients + 1))


@pytest.mark.parametrize("refused", [False, True])
def test_conditional_commands_that_wait_for_the_same_key_share_one_write(refused: bool) -> None:
    """With `refused`, the store refuses the shared write, so each command is retried alone."""
    sessions = [conflicts_none_session()]
    sessions += [Session(server=sessions[0].server) for _ in range(3)]
    store = sessions[0].store
    store.mode = "held"
    for session in sessions:
        session.raw("APPEND", "k", "x")
    for _ in "read", "write":
        store.release()
    assert sessions[0].replies() == []
    sessions[0].scheduler.run()
    assert sessions[0].replies() == [1]
    if refused:
        store.fail_next = [Failure("caller", "together they are too large")]
    store.mode = "at once"
    store.release()  # Answer the read of the waiting commands.
    sessions[0].scheduler.run()
    assert [session.replies() for session in sessions[1:]] == [[2], [3], [4]]
    assert sum([isinstance(request, WriteEnvelope) for request in store.requests]) == (5 if refused else 2)


def reply_when_interrupted(session: Session, change: WriteRequest, *arguments: str) -> Any:
    """Return the reply to a command when another client applies `change` between the command's read and write."""
    store = session.store
    store.mode = "held"
    session.raw(*arguments)
    store.release()  # Answer the command's read.
    store.mode = "at once"
    store.put(change, lambda _: None)
    store.release()  # Answer the command's write.
    session.scheduler.run()
    [reply] = session.replies()
    return reply


def test_a_concurrent_write_between_a_commands_read_and_its_write_is_detected() -> None:
    session = conflicts_none_session()
    session.call("SET", "k", "a")
    other = PutRequest(b"default", b"k", b"b")
    assert reply_when_interrupted(session, other, "APPEND", "k", "c") == 2
    assert session.call("GET", "k") == b"bc"
    assert reply_when_interrupted(session, other, "SET", "k", "new", "IFEQ", "bc") is None
    assert reply_when_interrupted(session, other, "SET", "k", "new", "IFNE", "x", "GET") == b"b"
    number = ChangeElements(b"default", b"k", (Change(ADD, COUNTER, 1),))
    session.call("SET", "k", "1")
    assert reply_when_interrupted(session, number, "SETRANGE", "k", "1", "0") == 2
    assert session.call("GET", "k") == b"20"


def test_keepttl_keeps_the_ttl_of_the_replaced_value() -> None:
    session = conflicts_none_session()
    session.call("SET", "k", "a")
    assert (
        reply_when_interrupted(session, PutRequest(b"default", b"k", b"x", ttl_ms=50_000), "SET", "k", "b", "KEEPTTL")
        == b"OK"
    )
    assert (session.call("GET", "k"), session.call("PTTL", "k")) == (b"b", 50_000)


def test_conditional_commands_compare_by_value_or_by_digest() -> None:
    session = conflicts_none_session()
    session.call("SET", "k", "v")
    digest = session.call("DIGEST", "k")
    assert len(digest) == 16
    for options, met in (
        (["IFEQ", "v"], True),
        (["IFEQ", "x"], False),
        (["IFNE", "v"], False),
        (["IFNE", "x"], True),
        (["IFDEQ", digest.upper()], True),
        (["IFDEQ", "0" * 16], False),
        (["IFDNE", digest], False),
        (["IFDNE", "0" * 16], True),
    ):
        assert session.call("SET", "k", "v", *options) == (b"OK" if met else None), options
        assert session.call("DELEX", "k", *options) == int(met), options
        session.call("SET", "k", "v")
    assert session.call("SET", "none", "v", "IFEQ", "") is None
    assert session.call("SET", "none", "v", "IFNE", "") == b"OK"
    session.call("SADD", "set", "a")
    for arguments in (["SET", "set", "v", "IFNE", "x"], ["DELEX", "set", "IFEQ", "x"], ["DIGEST", "set"]):
        assert session.error(*arguments).startswith("WRONGTYPE"), arguments
    assert "cannot be combined" in session.error("SET", "k", "v", "NX", "IFEQ", "x")


@pytest.mark.parametrize("arguments", [["MSETNX", "b:k", "v", "b:j", "v"], ["RENAMENX", "b:j", "b:k"]])
def test_an_always_writable_bucket_refuses_conditions_on_several_keys(arguments: list[str]) -> None:
    session = Session()
    assert "quorate bucket set b conflicts=none" in session.error(*arguments)
    assert session.store.requests == []


def test_a_conditional_command_gives_up_if_other_clients_change_the_key_at_every_attempt(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    session = conflicts_none_session()
    store, put = session.store, session.store.put

    def after_another(request: WriteRequest, reply: Any, gave_up=None) -> None:
        put(PutRequest(b"default", b"k", b"other"), lambda _: None)
        put(request, reply)

    monkeypatch.setattr(store, "put", after_another)
    assert session.raw("APPEND", "k", "x") == b""
    for _ in range(200):  # The command pauses between its attempts.
        session.pass_time(100)
    (reply,) = session.replies()
    assert str(reply).startswith("OVERLOADED")
    assert session.call("GET", "k") == b"other"
