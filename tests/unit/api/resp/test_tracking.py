"""A caching client gets an invalidation for every change, through any node, or is told to empty its cache."""

from random import Random
from typing import Any

import pytest

from quorate.base import limits
from quorate.base.failure import Failure
from quorate.interface.notifications.messages import KeysChanged
from quorate.net.messages import PeerMessage
from tests.oracle.replies import TypedReply
from tests.support.protocols.resp_session import command
from tests.support.protocols.user_examples import PASSWORD, user
from tests.unit.api.resp.three_servers import RedisServers

TRACKING_ON = "CLIENT TRACKING ON"


@pytest.mark.parametrize("conflicts", ["siblings", "none"])
def test_a_tracked_key_is_invalidated_only_by_the_first_write_after_each_read(conflicts: Any) -> None:
    cluster = RedisServers(conflicts)
    reader, writer = cluster.client(1, TRACKING_ON), cluster.client(2)
    for write in (
        "SET a:k 1",
        "INCR a:k",
        "MSET a:k 1 b 2",
        "KV.PUT a:k 2",
        "EXPIRE a:k 99",
        "DEL a:k",
        "HSET a:k f 1",
    ):
        reader.call("EXISTS a:k other")
        writer.call(write)
        assert reader.invalidated(150) == ["a:k"], write
    writer.call("DEL a:k")
    writer.call("DEL other")
    assert reader.invalidated(3_000) == []


def test_expiries_scripts_flushes_and_bucket_deletes_send_invalidations() -> None:
    cluster = RedisServers()
    writer = cluster.client(2, "SET early 1 PX 600", "SET b:k 1")
    reader = cluster.client(1, TRACKING_ON, "GET early", "EVAL_RO return(redis.call('get','undeclared')) 0")
    writer.call("EVAL redis.call('set','undeclared',1) 0")
    assert reader.invalidated(1_000) == ["undeclared", "early"]
    for line in ("SELECT 2", "GET k"):
        reader.call(line)
    cluster.client(3, "SET k 1", "SELECT 2", "SET k 1")
    assert reader.invalidated() == ["k"]
    cluster.call(lambda reply: cluster.nodes[2].admin.delete_buckets([b"b"], reply))
    assert "all" in reader.invalidated()


@pytest.mark.parametrize(("mode", "choice", "told"), [("OPTIN", "YES", ["a", "c", "d"]), ("OPTOUT", "NO", ["b", "e"])])
def test_client_caching_yes_or_no_applies_only_to_the_next_command_or_transaction(
    mode: str, choice: str, told: list[str]
) -> None:
    cluster = RedisServers()
    reader, caching = cluster.client(1, f"{TRACKING_ON} {mode}"), f"CLIENT CACHING {choice}"
    reader.send(caching, "GET a", "GET b", caching, "MULTI", "PTTL c", "GET d", "EXEC", "GET e")
    reader.pushes()
    cluster.client(2, "MSET a 1 b 1 c 1 d 1 e 1")
    assert reader.invalidated() == told


def test_broadcast_tracking_honours_prefixes_and_noloop_skips_the_writer() -> None:
    cluster = RedisServers()
    reader = cluster.client(1, f"{TRACKING_ON} BCAST PREFIX a: PREFIX b:x NOLOOP", "SET a:own 1", "MSET a:own 2 b:x 2")
    cluster.client(2, "SET a:1 1", "SET b:y 1", "SET b:x1 1")
    assert reader.invalidated() == ["a:1", "b:x1"]
    assert reader.call("CLIENT TRACKINGINFO")[1::2] == [[b"on", b"bcast", b"noloop"], 0, [b"a:", b"b:x"]]
    plain = cluster.client(3, f"{TRACKING_ON} NOLOOP")
    plain.send("SET k 1", "GET k")
    assert len(plain.pushes()) == 2
    cluster.client(2, "SET k 2")
    assert plain.invalidated() == ["k"]


@pytest.mark.parametrize("node", [1, 3])
def test_invalidations_are_redirected_to_a_client_of_any_node(node: int) -> None:
    cluster = RedisServers()
    target = cluster.client(node, "SUBSCRIBE __redis__:invalidate", resp3=False)
    reader = cluster.client(1, f"{TRACKING_ON} REDIRECT {target.connection.number}", "MGET a b")
    assert reader.call("CLIENT GETREDIR") == target.connection.number
    writer = cluster.client(2, "SET a 1")
    assert target.pushes() == [[b"message", b"__redis__:invalidate", [b"a"]]]
    target.connection.connection_lost(None)
    writer.call("SET b 1")
    assert reader.pushes() == [[b"tracking-redir-broken", target.connection.number]]
    assert "does not exist" in writer.call(f"{TRACKING_ON} REDIRECT {target.connection.number}").message


@pytest.mark.parametrize("loss", ["a dropped message", "a dead node", "a one-sided cut", "an unknown outcome"])
def test_the_client_cache_is_flushed_if_an_invalidation_may_have_been_lost(
    loss: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster = RedisServers()
    reader, writer, transmit = cluster.client(1, TRACKING_ON, "GET k"), cluster.client(3), cluster.transmit

    def lossy(sender: int, target: int, message: PeerMessage) -> None:
        if not isinstance(message, KeysChanged):
            transmit(sender, target, message)

    if loss == "a dropped message":
        monkeypatch.setattr(cluster, "transmit", lossy)
        writer.call("SET k 1")
    elif loss == "a dead node":
        cluster.kill(3)
    elif loss == "a one-sided cut":
        cluster.cut(1, 3)
    else:
        monkeypatch.setattr(
            cluster.nodes[3], "put", lambda request, reply, gave_up=None: reply(Failure("unknown", "no answer"))
        )
        writer.call("SET k 1")
    assert "all" in reader.invalidated(1_100)
    reader.pushes(3_000)
    assert ("all" in reader.invalidated(1_100)) == (loss == "a one-sided cut")


def test_a_write_that_reaches_the_replicas_late_sends_a_second_invalidation() -> None:
    cluster = RedisServers("siblings", size=5)
    replicas, others = cluster.preference_list(b"k")
    reader, writer = cluster.client(replicas[0], TRACKING_ON), cluster.client(others[0])
    cluster.isolate(*others)
    assert writer.call("SET b:k 1") == b"OK"
    reader.call("GET b:k")
    reader.pushes()
    cluster.heal()
    assert "b:k" in reader.invalidated(5_000)


@pytest.mark.parametrize("conflicts", ["siblings", "none"])
def test_no_stale_value_stays_cached_while_reads_and_writes_race(conflicts: Any) -> None:
    cluster, random = RedisServers(conflicts), Random(1)
    reader, writers = cluster.client(1, TRACKING_ON), [cluster.client(node) for node in (1, 2, 3)]
    for number in range(40):
        random.choice(writers).send(f"SET k {number}")
        cluster.world.run(random.random() * 3)
        reader.send(*random.choice([["GET k"], ["MULTI", "GET k", "PTTL k", "EXEC"]]))
        reader.wait(150)
        last, reader.received = reader.received[-1], []
        is_invalidated = isinstance(last, TypedReply) and last.type == ">"
        assert is_invalidated or (last[0] if isinstance(last, list) else last) == b"%d" % number


def test_the_oldest_tracked_keys_are_invalidated_at_the_memory_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "TRACKED_BYTES_MAX", 5 * limits.KEY_IN_USE_BYTES)
    cluster = RedisServers()
    reader = cluster.client(1, TRACKING_ON, "MGET a b c d")
    assert reader.invalidated() == ["a", "b"]
    reader.call("RESET")
    assert not cluster.servers[1].tracking.readers


def test_tracking_reveals_nothing_about_other_buckets_or_other_users_clients() -> None:
    cluster = RedisServers()
    admin = cluster.client(1)
    cluster.servers[1].logins.renew({"ann": user(read=("a",))})
    broadcast, plain = cluster.client(1), cluster.client(1)
    for client, options in ((broadcast, "BCAST"), (plain, "")):
        client.connection.data_received(command("AUTH", "ann", PASSWORD))
        client.send(f"{TRACKING_ON} {options}", "GET b:k")
        assert client.pushes(1_000)[:2] == [b"OK", b"OK"]
    cluster.client(2, "MSET a:k 1 b:k 1")
    assert (broadcast.invalidated(), plain.invalidated()) == (["a:k"], [])
    assert plain.call(f"{TRACKING_ON} REDIRECT {admin.connection.number}").word == "ERR"


def test_contradictory_client_tracking_options_are_refused() -> None:
    client = RedisServers(size=1).client(1)
    for options in ("PREFIX a", "BCAST OPTIN", "OPTIN OPTOUT", "BCAST PREFIX a PREFIX ab", "REDIRECT x", "SOON"):
        assert client.call(f"{TRACKING_ON} {options}").word == "ERR"
    assert client.call("CLIENT CACHING YES").word == "ERR"
    assert client.call("CLIENT GETREDIR") == -1
    client.call(f"{TRACKING_ON} OPTIN")
    assert [client.call(f"{TRACKING_ON} {options}").word for options in ("BCAST", "OPTOUT")] == ["ERR", "ERR"]
