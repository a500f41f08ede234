"""CLIENT lists, unblocks, mutes and disconnects clients."""

import pytest

from tests.support.protocols.user_examples import PASSWORD, user
from tests.support.scenarios.isolated_sessions import Clients


def list_clients(client, *options):
    lines = client.call("CLIENT", "LIST", *options).decode().splitlines()
    return [dict(field.split("=", 1) for field in line.split()) for line in lines]


def test_client_list_shows_the_state_of_each_client():
    clients = Clients()
    admin, subscriber, waiter, in_multi = [clients.client() for _ in range(4)]
    subscriber.together(("CLIENT", "SETINFO", "LIB-NAME", "my lib\n"), ("PSUBSCRIBE", "a*", "b*"))
    waiter.together(("SELECT", 3), ("BLPOP", "q", 0))
    in_multi.together(("MULTI",), ("PING",))
    shown = [(one["flags"], one["db"], one["psub"], one["multi"], one["cmd"]) for one in list_clients(admin)[1:]]
    assert shown == [("P", "0", "2", "-1", "NULL"), ("b", "3", "0", "-1", "blpop"), ("x", "0", "0", "1", "NULL")]
    assert [one["lib-name"] for one in list_clients(admin, "TYPE", "pubsub")] == ["my_lib_"]
    assert [one["id"] for one in list_clients(admin, "ID", 4, 99, 1)] == ["4", "1"]


@pytest.mark.parametrize(("how", "reply"), [((), None), (("ERROR",), "UNBLOCKED client unblocked via CLIENT UNBLOCK")])
def test_an_unblocked_client_pops_nothing_and_can_continue(how, reply):
    clients = Clients()
    admin, waiter = clients.client(), clients.client()
    number = waiter.call("CLIENT", "ID")
    assert admin.call("CLIENT", "UNBLOCK", number) == 0
    assert waiter.together(("BLPOP", "q", 0), ("PING",)) == []
    assert admin.together(("CLIENT", "UNBLOCK", number, *how), ("RPUSH", "q", "job")) == [1, 1]
    assert waiter.replies() == [reply, b"PONG"]
    assert admin.call("LLEN", "q") == 1


def test_a_user_unblocks_only_its_own_clients():
    clients = Clients()
    clients.servers[1].logins.renew({"ann": user(write=("carts",)), "bob": user(write=("carts",))})
    waiter, ann, bob = [clients.client() for _ in range(3)]
    for client, name in ((waiter, "ann"), (ann, "ann"), (bob, "bob")):
        client.call("AUTH", name, PASSWORD)
    waiter.together(("BLPOP", "carts:q", 0))
    assert [client.call("CLIENT", "UNBLOCK", 1) for client in (bob, ann)] == [0, 1]


def test_a_client_id_from_another_node_matches_no_client():
    clients = Clients(3)
    here, bystander, there = clients.client(1), clients.client(2), clients.client(2)
    assert there.call("CLIENT", "KILL", "ID", here.call("CLIENT", "ID")) == 0
    assert bystander.call("PING") == b"PONG"


def test_client_kill_closes_the_clients_that_match_all_filters():
    clients = Clients()
    admin, subscriber, waiter = [clients.client() for _ in range(3)]
    subscriber.call("SUBSCRIBE", "news")
    waiter.together(("BLPOP", "q", 0))
    for filters in (("TYPE", "pubsub", "ID", 3), ("USER", "nobody"), ("MAXAGE", 60), ("ID", 1)):
        assert admin.call("CLIENT", "KILL", *filters) == 0
    assert admin.together(("CLIENT", "KILL", "TYPE", "normal"), ("RPUSH", "q", "job")) == [1, 1]
    assert [one.transport.closed for one in (admin, subscriber, waiter)] == [False, False, True]
    assert admin.call("LLEN", "q") == 1
    assert admin.call("CLIENT", "KILL", "ID", 1, "SKIPME", "no") == 1 and admin.transport.closed


@pytest.mark.parametrize(
    ("lines", "replies"),
    [
        ("CLIENT REPLY OFF; INCR n; NONSENSE; CLIENT REPLY SKIP; INCR n; CLIENT REPLY ON; INCR n", [b"OK", 3]),
        ("INCR n; CLIENT REPLY SKIP; INCR n; INCR n", [1, 3]),
        ("CLIENT REPLY OFF; MULTI; INCR n; INCR n; EXEC; RESET; INCR n", [b"RESET", 3]),
        ("CLIENT REPLY OFF; SUBSCRIBE news", [[b"subscribe", b"news", 1]]),
    ],
)
def test_commands_after_client_reply_off_run_without_a_reply(lines, replies):
    clients = Clients(3)
    client = clients.client()
    assert client.together(*[tuple(line.split()) for line in lines.split(";")]) == replies
    clients.client().call("PUBLISH", "news", "hello")
    assert client.replies() == [[b"message", b"news", b"hello"]] * ("SUBSCRIBE" in lines)
    assert client.connection.pipeline.held_bytes == 0


def test_replies_cannot_be_turned_off_inside_a_transaction():
    *_, result = Clients().client().together(("MULTI",), ("CLIENT", "REPLY", "SKIP"), ("INCR", "n"), ("EXEC",))
    assert result.startswith("EXECABORT")


def test_config_resetstat_resets_the_counters_that_info_reports():
    client = Clients().client()
    client.together(("GET", "k"), ("GET", "k"), ("SET", "k", 1))
    assert client.call("CONFIG", "RESETSTAT") == b"OK"
    client.call("GET", "k")
    info = client.call("INFO", "commandstats", "stats")
    assert b"cmdstat_get:calls=1," in info and b"cmdstat_set" not in info and b"connections_received:0\r" in info


def test_a_killed_client_has_a_limited_time_to_read_its_popped_element():
    clients = Clients()
    admin, worker = clients.client(), clients.client()
    admin.call("RPUSH", "q", "job")
    worker.transport.taken = False
    worker.send(("LPOP", "q"))
    admin.replies()
    assert admin.call("CLIENT", "KILL", "TYPE", "normal") == 1
    assert worker.transport.closed and not worker.transport.aborted
    assert worker.replies(clients.servers[1].timeouts.request_ms) == [b"job"]
    assert worker.transport.aborted


def test_client_list_counts_watched_keys():
    client = Clients().client()
    client.call("WATCH", "a", "b")
    assert [one["watch"] for one in list_clients(client)] == ["2"]


def test_info_reports_used_memory_and_total_system_memory():
    fields = dict(line.split(b":") for line in Clients().client().call("INFO", "memory").splitlines()[1:])
    assert int(fields[b"total_system_memory"]) > int(fields[b"used_memory"]) > 0
