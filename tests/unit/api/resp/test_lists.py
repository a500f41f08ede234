"""Lists with several clients. tests/oracle compares the replies of single commands with Redis."""

from quorate.dynamo.ring.buckets import BucketProperties
from tests.support.scenarios.isolated_sessions import Clients


def test_concurrent_pushes_and_pops_neither_lose_nor_duplicate_elements() -> None:
    clients = Clients(3)
    everyone = [clients.client(node) for node in (1, 2, 3) for _ in range(2)]
    for number, client in enumerate(everyone):
        client.send(("RPUSH", "l", f"{number}a", f"{number}b"), ("LPUSH", "l", f"{number}c"))
    assert [reply for client in everyone for reply in client.replies(3_000)].count(3 * len(everyone)) == 1
    for client in everyone:
        client.send(("LPOP", "l", 2), ("RPOP", "l"))
    taken = [reply for client in everyone for reply in client.replies(3_000)]
    flat = [element for reply in taken for element in (reply if isinstance(reply, list) else [reply])]
    assert len(flat) == len(set(flat)) == 3 * len(everyone)
    assert clients.client().call("EXISTS", "l") == 0


def test_blpop_waits_for_an_element_that_comes_through_another_node() -> None:
    clients = Clients(3)
    waiting, other = clients.client(1), clients.client(2)
    waiting.send(("BLPOP", "k", "l", 5), ("PING",))
    assert waiting.replies(1_000) == []
    assert other.call("RPUSH", "l", "x", "y") == 2
    assert waiting.replies(200) == [[b"l", b"x"], b"PONG"]
    assert waiting.call("BRPOP", "l", 0) == [b"l", b"y"]


def test_blpop_gives_up_after_its_timeout_or_when_its_client_has_gone() -> None:
    clients = Clients()
    client = clients.client()
    client.send(("BLPOP", "l", 0.5))
    assert client.replies(300) == []
    assert client.replies(300) == [None]
    client.send(("BLPOP", "l", 0))
    client.connection.eof_received()
    assert client.replies(200) == [None]
    assert client.transport.closed
    assert clients.client().call("BLPOP", "l", -1).startswith("ERR timeout is negative")


def test_bzpopmin_takes_the_members_in_their_order() -> None:
    clients = Clients(3)
    client = clients.client(2)
    clients.client(1).call("ZADD", "z", 2, "b", 1, "a", 3, "c")
    assert client.call("BZPOPMIN", "k", "z", 1) == [b"z", b"a", b"1"]
    assert client.call("BZPOPMAX", "z", 1) == [b"z", b"c", b"3"]
    client.send(("BZPOPMIN", "z", 1), ("BZPOPMIN", "z", 0.2))
    assert client.replies(1_000) == [[b"z", b"b", b"2"], None]


def test_always_writable_buckets_refuse_lists() -> None:
    client = Clients(defaults=BucketProperties(n=1, r=1, w=1)).client()
    for command in (("LPUSH", "jobs:l", 1), ("LRANGE", "jobs:l", 0, 1), ("BLPOP", "jobs:l", 1)):
        error = client.call(*command)
        assert error.startswith("ERR")
        assert "quorate bucket set jobs conflicts=none" in error


def test_a_list_can_be_read_and_written_as_a_whole() -> None:
    client = Clients().client()
    client.call("RPUSH", "l", "a", "b")
    _, [sibling] = client.call("KV.GET", "l")
    assert sibling[:2] == [b'["a","b"]', b"application/vnd.quorate.list+json"]
    client.call("KV.PUT", "m", '["x",1]', "TYPE", sibling[1])
    assert client.call("LRANGE", "m", 0, -1) == [b"x", b"1"]
