"""Long reads stop when their clients leave, and equal ones share their passes."""

import select
import socket

import pytest

from quorate._platform import peer_closed, peer_reset
from quorate.api import client_presence
from quorate.data import listing
from quorate.dynamo.ring.buckets import BucketProperties
from tests.support.protocols.user_examples import PASSWORD, user
from tests.support.scenarios.isolated_sessions import Clients

KEYS = 20
PAGE_MS = 100
PASS_MS = 3_000
COUNT_KEYS = "return #redis.call('KEYS', '*')"


class SlowListings(Clients):
    """A node that lists one key in `PAGE_MS`. The socket of a client that has left is reset by the next write."""

    def __init__(self, monkeypatch, *defaults):
        super().__init__(1, *defaults)
        self.run = self.cluster.world.run
        self.pages = []
        self._left = {}
        self.client().together(*[("SET", f"b:{number}", 1) for number in range(KEYS)])
        keys = self.cluster.nodes[1].keys

        def slowly(request, reply):
            self.pages.append(request)
            self.cluster.ports[1].call_later(PAGE_MS, lambda: keys(request, reply))

        monkeypatch.setattr(self.cluster.nodes[1], "keys", slowly)
        monkeypatch.setattr(listing, "LIST_PAGE_KEYS_MAX", 1)
        monkeypatch.setattr(client_presence, "has_peer_reset", self._is_reset)

    def _is_reset(self, transport):
        return transport in self._left and len(transport.written) > self._left[transport]

    def start(self, *commands):
        client = self.client()
        client.send(*commands)
        return client

    def leave(self, client):
        self._left[client.transport] = len(client.transport.written)
        client.close_its_side()


@pytest.mark.parametrize(
    ("defaults", "commands"),
    [
        ((), ["KEYS *x", "KEYS *y", "SET a 1"]),
        ((), ["MULTI", "KEYS *x", "SET a 1", "EXEC"]),
        ((BucketProperties(n=1, r=1, w=1),), ["KEYS *x", "KEYS *y", "SET a 1"]),
    ],
    ids=["conflicts=none", "in MULTI", "always writable"],
)
def test_the_reads_of_a_client_that_has_left_stop_and_its_writes_run(monkeypatch, defaults, commands):
    node = SlowListings(monkeypatch, *defaults)
    client = node.start(*commands)
    node.run(10)
    node.leave(client)
    node.run(PASS_MS)
    assert len(node.pages) < KEYS // 2
    assert client.transport.closed and node.client().call("GET", "a") == b"1"


def test_nothing_is_popped_behind_an_abandoned_read(monkeypatch):
    node = SlowListings(monkeypatch)
    node.client().call("RPUSH", "jobs", "one")
    node.leave(node.start("PING", "KEYS *x", "LPOP jobs"))
    node.run(PASS_MS)
    assert node.client().call("LLEN", "jobs") == 1


@pytest.mark.parametrize("delay_ms", [0, 700])
def test_a_half_closed_client_gets_every_reply(monkeypatch, delay_ms):
    node = SlowListings(monkeypatch)
    client = node.start(("EVAL_RO", COUNT_KEYS, 0), "KEYS *19", "SET a 1", "KEYS *a", ("EVAL_RO", COUNT_KEYS, 0))
    node.run(delay_ms)
    client.close_its_side()
    replies = client.replies(4 * PASS_MS)
    if delay_ms:  # It cannot be told from a client that has timed out, so its write is refused.
        assert replies.pop(2).startswith("UNAVAILABLE") and replies == [KEYS, [b"b:19"], [], KEYS]
    else:
        assert replies == [KEYS, [b"b:19"], b"OK", [b"a"], KEYS + 1]


def test_a_half_closed_client_gets_the_error_of_a_reply_that_has_begun(monkeypatch):
    node = SlowListings(monkeypatch)
    monkeypatch.setattr(listing, "COMMAND_BYTES_MAX", 150)
    client = node.start("KEYS *", "PING")
    client.close_its_side()
    (error,), pong = client.replies(PASS_MS)
    assert error.startswith("ERR") and pong == b"PONG"


def test_a_script_stops_only_if_it_cannot_write(monkeypatch):
    node = SlowListings(monkeypatch)
    for command in ("EVAL_RO", COUNT_KEYS, 0), ("EVAL", "redis.call('SET', 'n', #redis.call('KEYS', 'b*'))", 0):
        assert len(node.pages) < KEYS // 2
        client = node.start(command)
        node.run(300 if command[0] == "EVAL_RO" else 10)
        node.leave(client)
        node.run(PASS_MS)
    assert node.client().call("GET", "n") == b"%d" % KEYS


def test_a_script_that_is_abandoned_while_it_is_queued_stops_and_spares_its_commit_group(monkeypatch):
    node = SlowListings(monkeypatch)
    script = "return #redis.call('KEYS', ARGV[1])"
    _, leaving, patient = [node.start(("EVAL_RO", script, 1, "k", pattern)) for pattern in ("*", "b:*", "*9")]
    node.run(1_500)
    node.leave(leaving)
    assert patient.replies(3 * PASS_MS) == [2]
    assert sum(page.bucket == b"b" for page in node.pages) < KEYS // 2


def test_equal_reads_share_a_pass_that_begins_after_they_arrive(monkeypatch):
    node = SlowListings(monkeypatch)
    node.start("KEYS *")
    node.run(KEYS * PAGE_MS - 300)
    node.start(("DEL", *[f"b:{number}" for number in range(1, KEYS)]))
    node.run(10)
    clients = [node.start("KEYS *") for _ in range(10)]
    node.run(PASS_MS)
    assert [one.replies(0) for one in clients] == [[[b"b:0"]]] * 10
    assert sum(not page.cursor for page in node.pages) == 2


def test_a_reader_outlasts_those_that_leave_before_and_behind_it(monkeypatch):
    node = SlowListings(monkeypatch)
    first, second, patient, last = [node.start("KEYS *19") for _ in range(4)]
    node.leave(first)
    second.hang_up()
    node.leave(last)
    node.run(1_000)
    assert last.transport.closed
    assert patient.replies(PASS_MS) == [[b"b:19"]]


def test_a_waiting_reader_gets_no_keys_that_it_may_no_longer_read(monkeypatch):
    node = SlowListings(monkeypatch)
    logins = node.servers[1].logins
    logins.renew({"shop": user(read=("b",))})
    admins = [node.start("KEYS *19") for _ in range(2)]
    shops = [node.start(("AUTH", "shop", PASSWORD), "KEYS *19") for _ in range(2)]
    node.run(500)
    logins.renew({"shop": user(read=("c",))})
    assert shops[1].replies(2 * PASS_MS) == [b"OK", []]
    assert admins[1].replies(0) == [[b"b:19"]]


def test_dbsize_does_not_wait_for_a_slow_listing(monkeypatch):
    assert SlowListings(monkeypatch).start("DBSIZE").replies(500) == [KEYS]


def test_only_a_closed_socket_answers_data_with_a_reset():
    with socket.create_server(("127.0.0.1", 0)) as listener:
        client = socket.create_connection(listener.getsockname())
        with client, listener.accept()[0] as served:
            client.shutdown(socket.SHUT_WR)
            served.send(b"*")
            assert (client.recv(1), served.recv(1)) == (b"*", b"")
            assert peer_closed(served.fileno()) and not peer_reset(served.fileno())
            client.close()
            served.send(b"0")
            poll = select.poll()
            poll.register(served, select.POLLERR)
            poll.poll(5_000)
            assert peer_reset(served.fileno())
