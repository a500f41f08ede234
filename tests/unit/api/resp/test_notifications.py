"""Keyspace events reach the subscribers of all nodes once. tests/oracle compares their names with Redis's."""

from typing import Any
from unittest.mock import Mock

import pytest

from quorate.base.keyspace import prefix_end
from quorate.base.options import NodeOptions
from quorate.base.ports import Space
from quorate.data.database import Database
from quorate.data.run_command import run_command
from quorate.data.session import Session
from quorate.data.types import strings
from quorate.interface.membership import Join
from quorate.node.queries.notifications import expiries
from quorate.node.queries.notifications.expiries import ROW_KEY_PREFIX
from quorate.node.queries.notifications.service import LEASE_MS
from tests.unit.api.resp.three_servers import Client, RedisServers

pytestmark = pytest.mark.cheap_cases

BOTH_KINDS = pytest.mark.parametrize("conflicts", ["siblings", "none"])


def subscribe_to_events(cluster: RedisServers, classes: str = "EA") -> Client:
    return cluster.client(2, f"CONFIG SET notify-keyspace-events {classes}", "PSUBSCRIBE __keyevent@*")


@BOTH_KINDS
def test_keyspace_events_of_writes_through_other_nodes_arrive_in_order(conflicts: Any) -> None:
    cluster = RedisServers(conflicts)
    listener, writer = subscribe_to_events(cluster), cluster.client(1)
    for line in ("SET a:k 1 EX 100", "INCR n", "HSET h f 1", "HDEL h f", "KV.PUT p 1", "COPY p q", "DEL q absent"):
        writer.call(line)
    assert listener.events() == [
        *("set a:k", "expire a:k", "incrby n", "hset h", "hdel h", "del h"),
        *("set p", "copy_to q", "del q"),
    ]


@pytest.mark.sample(3)
@pytest.mark.parametrize("node", [1, 2, 3])
@pytest.mark.parametrize(
    ("conflicts", "lines"),
    [
        *[(one, ["SET k 1", "PUBLISH c:done 1"]) for one in ("siblings", "none")],
        *[(one, ["MULTI", "SET k 1", "PUBLISH c:done 1", "EXEC"]) for one in ("siblings", "none")],
        ("none", ["EVAL redis.call('set',KEYS[1],1);redis.call('publish','c:done',1) 1 k"]),
        ("none", ["EVAL redis.call('set','k',1);redis.call('publish','c:done',1) 0"]),
    ],
)
def test_a_published_message_does_not_overtake_the_keyspace_events_of_earlier_writes(conflicts, node, lines):
    cluster = RedisServers(conflicts)
    cluster.client(1, "CONFIG SET as_redis yes")
    listener = cluster.client(2, "CONFIG SET notify-keyspace-events EA", "PSUBSCRIBE *")
    cluster.client(node).send(*lines)
    assert listener.events() == ["set k", "done 1"]


def test_writes_through_other_protocols_and_databases_publish_keyspace_events() -> None:
    cluster = RedisServers()
    listener = cluster.client(2, "CONFIG SET notify-keyspace-events K$", "PSUBSCRIBE *")
    session = Session(Database(cluster.nodes[3], cluster.ports[3], cluster.ports[3], lambda: 0.5))
    cluster.call(lambda reply: run_command(session, strings.put(session, (b"b", b"k"), b"1"), reply))
    cluster.client(1, "SELECT 4", "SET b:k 1", "DEL b:k")
    assert [one[2:] for one in listener.pushes()] == [[b"__keyspace@%d__:b:k" % number, b"set"] for number in (0, 4)]


def test_racing_transactions_publish_their_events_once_and_only_if_they_commit() -> None:
    cluster = RedisServers()
    listener, writers = subscribe_to_events(cluster), [cluster.client(node) for node in (1, 2, 3)]
    for writer in writers:
        writer.send(*["MULTI", "INCR a", "RPUSH b x", "EXEC"] * 4)
    assert sorted(listener.events(3_000)) == ["incrby a"] * 12 + ["rpush b"] * 12
    writer = cluster.client(1, "WATCH a", "INCR a", "MULTI", "DEL a", "DEL b", "EXEC")
    writer.call("EVAL redis.call('lpop',KEYS[1]);redis.call('set','c',1) 1 b")
    assert listener.events() == ["incrby a", "lpop b", "set c"]


@BOTH_KINDS
def test_each_expiry_event_is_published_once_and_not_early(conflicts: Any) -> None:
    cluster = RedisServers(conflicts)
    writer = cluster.client(1, "SET gone 1 PX 1", "SET older 1 PX 1500")
    listener = subscribe_to_events(cluster, "Ex")
    for line in ("SET short 1 PX 1", "SADD set m", "PEXPIRE set 300", "SET longer 1 PX 300", "PEXPIRE longer 2500"):
        writer.call(line)
    for line in ("SET kept 1 PX 300", "PERSIST kept", "SET deleted 1 PX 300", "DEL deleted"):
        writer.call(line)
    assert listener.events(900) == ["expired short", "expired set"]
    assert listener.events(1_000) == ["expired older"]
    assert listener.events(2_000) == ["expired longer"]


@pytest.mark.extended
@pytest.mark.parametrize("is_read", [False, True])
def test_expiries_are_published_once_although_replicas_store_the_values_late(is_read: bool) -> None:
    cluster = RedisServers("none")
    listener = subscribe_to_events(cluster, "Ex")
    writer = cluster.client(1)
    for number in range(150):
        writer.send(f"SET k{number} 1 PX 1")
        cluster.world.run(7)
        if is_read:
            writer.send(f"GET k{number}")
    assert sorted(listener.events(3_000)) == sorted(f"expired k{number}" for number in range(150))


@pytest.mark.extended
@BOTH_KINDS
@pytest.mark.parametrize("write", ["SET {} 1", "INCR {}", "SADD {} m"])
def test_an_expiry_is_published_although_the_key_is_written_again_at_once(conflicts, write):
    cluster = RedisServers(conflicts)
    listener = subscribe_to_events(cluster, "Ex")
    writer = cluster.client(1)
    for number in range(6):
        due_ms = cluster.ports[1].wall_ms() + 317
        for key in (f"k{number}", f"extended{number}"):
            writer.call(write.format(key))
            writer.call(f"PEXPIREAT {key} {due_ms}")
        cluster.world.run(due_ms - 10 - cluster.ports[1].wall_ms())
        writer.send(f"PEXPIRE extended{number} 60000")
        cluster.world.run(12)
        writer.send(write.format(f"k{number}"), write.format(f"extended{number}"))
        assert listener.events(300) == [f"expired k{number}"]


@pytest.mark.extended
@BOTH_KINDS
@pytest.mark.parametrize("slow_node", [2, 3])
def test_a_replica_that_gets_each_renewal_late_publishes_only_real_expiries(conflicts, slow_node):
    cluster = RedisServers(conflicts)
    listener = subscribe_to_events(cluster, "Ex")
    writers = [cluster.client(1, f"SET k{number} 1") for number in range(6)]
    for step in range(40):
        cluster.delay_ms[slow_node] = 1 if step < 5 else 900
        for number, writer in enumerate(writers):
            writer.send(f"SET k{number} 1 XX PX {800 if step < 39 else 60_000}")
        cluster.world.run(100)
    cluster.world.run(1_000)
    cluster.delay_ms.clear()
    events = listener.events(4_000)
    reader = cluster.client(1)
    assert sorted(events) == [f"expired k{number}" for number in range(6) if not reader.call(f"EXISTS k{number}")]


def test_hash_fields_publish_their_own_keyspace_events() -> None:
    cluster = RedisServers()
    listener = subscribe_to_events(cluster)
    cluster.client(1, "HSET h a 1 b 2", "HPEXPIRE h 300 FIELDS 1 a", "HPEXPIRE h 700 FIELDS 1 b")
    assert listener.events(1_000) == ["hset h", "hexpire h", "hexpire h", "hexpired h", "hexpired h", "del h"]


@pytest.mark.extended
def test_a_large_hash_publishes_an_event_for_each_expired_field() -> None:
    cluster = RedisServers()
    writer = cluster.client(1, "HSET h " + " ".join(f"f{number} v" for number in range(3_000)))
    listener = subscribe_to_events(cluster)
    for number in (1, 2, 3):
        writer.call(f"HPEXPIRE h {500 * number} FIELDS 1 f{number}")
    assert listener.events(2_500) == ["hexpire h"] * 3 + ["hexpired h"] * 3


@pytest.mark.extended
@BOTH_KINDS
def test_expiry_events_survive_a_node_failure_and_rebalancing_publishes_none(conflicts: Any) -> None:
    cluster = RedisServers(conflicts, anti_entropy=True)
    listener, writer = subscribe_to_events(cluster), cluster.client(1)
    for number in range(30):
        writer.call(f"SET k{number} 1 PX {1_000 + 4_000 * (number % 2)}")
        writer.call(f"SET lasting{number} 1")
    listener.events()
    cluster.kill(3)
    assert sorted(listener.events(2_000)) == sorted(f"expired k{number}" for number in range(0, 30, 2))
    cluster.restart(3)
    assert sorted(listener.events(5_000)) == sorted(f"expired k{number}" for number in range(1, 30, 2))
    cluster.begin(1, Join(cluster.wait_to_join(4).name))
    cluster.until_steady()
    assert listener.events() == []


def test_a_replica_that_missed_a_new_ttl_publishes_no_expiry_event() -> None:
    cluster = RedisServers("siblings")
    listener, writer = subscribe_to_events(cluster, "Ex"), cluster.client(1)
    for number in range(12):
        writer.call(f"SET k{number} 1 PX 1000")
    cluster.cut(1, 3)
    for number in range(12):
        writer.call(f"SET k{number} 2 PX 60000")
    assert listener.events(2_000) == []


@BOTH_KINDS
@pytest.mark.parametrize("sweep_interval_ms", [500, 3_600_000], ids=["swept", "not swept"])
def test_the_first_subscriber_gets_the_expiries_of_stored_keys_and_causes_no_read_of_others(
    conflicts, sweep_interval_ms, monkeypatch
):
    cluster = RedisServers(conflicts, options=NodeOptions(sweep_interval_ms=sweep_interval_ms, page_fanout=2))
    writes = {"a": "SET a 1", "b": "INCR b", "c": "HSET c f 1", "d": "SADD d " + " ".join(map(str, range(40)))}
    expected = [f"expired {key}" for key in writes]
    cluster.client(1, "SET b:permanent 1", *writes.values(), *[f"EXPIRE {key} 4" for key in writes])
    if conflicts == "none":
        cluster.client(1, "HSET e f 1 g 1", "HEXPIRE e 4 FIELDS 1 f")
        expected.append("hexpired e")
    cluster.world.run(2_000)
    decode = Mock(wraps=expiries.decode_record)
    monkeypatch.setattr(expiries, "decode_record", decode)
    assert sorted(subscribe_to_events(cluster, "Exh").events(3_000)) == expected
    decoded = {one.args[0] for one in decode.call_args_list}
    assert decoded and decoded.isdisjoint(cluster.bodies(b"permanent"))


def test_a_ttl_that_was_too_distant_for_a_timer_is_announced_once():
    cluster = RedisServers(options=NodeOptions(sweep_interval_ms=500, scrub_interval_ms=3_000))
    cluster.client(1, "SET k 1 EX 12")
    cluster.world.run(2_000)
    assert subscribe_to_events(cluster, "Ex").events(18_000) == ["expired k"]


def test_no_events_are_kept_or_sent_after_the_last_subscriber_has_left() -> None:
    cluster = RedisServers()
    listener = subscribe_to_events(cluster)
    cluster.client(1, "SET k 1 EX 1000")

    def rows() -> int:
        return sum(
            len(list(one.ports.engine.scan(Space.META, ROW_KEY_PREFIX, prefix_end(ROW_KEY_PREFIX))))
            for one in cluster.nodes.values()
        )

    listener.pushes()
    assert rows() == 3
    listener.call("PUNSUBSCRIBE")
    cluster.world.run(LEASE_MS + 2_000)
    assert rows() == 0
    assert not any(server.announces for server in cluster.servers.values())


def test_the_notification_setting_is_validated_and_applies_to_all_nodes() -> None:
    cluster = RedisServers()
    client = cluster.client(1, "CONFIG SET Notify-Keyspace-Events KEA")
    assert cluster.client(3).call("CONFIG GET notify-*") == [b"notify-keyspace-events", b"AKE"]
    for wrong in ("notify-keyspace-events En", "notify-keyspace-events E slowlog-max-len 1", "as_redis maybe"):
        assert client.call(f"CONFIG SET {wrong}").word == "ERR"
    assert client.call("CONFIG GET notify-*")[1] == b"AKE"


def test_commands_publish_events_for_their_side_effects() -> None:
    cluster = RedisServers()
    writer = cluster.client(1, "CONFIG SET notify-keyspace-events EA", "XGROUP CREATE s g 0 MKSTREAM")
    listener = cluster.client(2, "PSUBSCRIBE __keyevent*")
    for line, expected in [
        ("HSETEX h FNX EX 100 FIELDS 1 a 1", "hset hexpire"),
        ("HSETEX h PXAT 1 FIELDS 1 a 1", "hset hdel del"),
        ("XADD s MAXLEN 0 * a 1", "xadd xtrim"),
        ("XADD s MAXLEN 1 * a 1", "xadd"),
        ("XADD s MAXLEN 1 * a 1", "xadd xtrim"),
        ("XREADGROUP GROUP g worker STREAMS s >", "xgroup-createconsumer"),
        ("XREADGROUP GROUP g worker STREAMS s 0", ""),
    ]:
        writer.call(line)
        assert [event.split()[0] for event in listener.events()] == expected.split(), line
