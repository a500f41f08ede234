"""In always-writable buckets, a command or MULTI on several keys acts as one, or is refused."""

from itertools import permutations
from random import Random
from typing import Any

import pytest

from quorate.base.feature_level import LEVEL_0_18
from quorate.data.transactions import multi_puts
from quorate.dynamo.quorum.batch_messages import PeerWriteBatch
from quorate.dynamo.quorum.messages import Write
from quorate.dynamo.store.records import PreviousRecord
from quorate.dynamo.versions.record import Context, Record, Sibling, decode_record, encode_record
from quorate.interface.multi_puts import hash_of
from quorate.node.available.multi_puts.messages import MultiPutsEnded
from quorate.replica.new_versions import FirstRound, yielding_outcome
from quorate.values.flat_writes import ForwardPut
from quorate.values.versions.ended_entries import shared_time_entry
from tests.support.clusters.redis_cluster import RedisCluster, drop, hold_back
from tests.support.protocols.cluster_client import ClusterClient, session_of
from tests.support.scenarios.commands import each_always_writable_kind

KEYS = [f"b:{number}" for number in range(6)]
ALL = " ".join(KEYS)
WRITES = {
    "mset": ([f"MSET {' 1 '.join(KEYS)} 1"], [b"1"] * 6),
    "setex": ([f"SETEX {key} 100 2" for key in KEYS], [b"2"] * 6),
    "del": ([f"DEL {ALL}"], [None] * 6),
    "some": (["MSET b:0 3 b:1 3 b:2 3", "PEXPIRE b:0 100000", "UNLINK b:3 b:4 b:5"], [b"3"] * 3 + [None] * 3),
}
"""Commands, and the values that they leave."""


def start(cluster: RedisCluster, node: int, commands: list[str]) -> ClusterClient:
    client = session_of(cluster, node)
    if len(commands) == 1:
        client.send(commands[0])
    else:
        client.send_multi(commands)
    return client


def values(cluster: RedisCluster, node: int = 3) -> list[Any]:
    return session_of(cluster, node).pipeline(*[f"GET {key}" for key in KEYS])


@each_always_writable_kind
@pytest.mark.parametrize("before", ["SET @ 0", "DEL @", "INCR @", "HSET @ f 0"])
def test_racing_overwrites_have_the_same_winner_on_every_key(conflicts: str, before: str) -> None:
    cluster = RedisCluster(f"conflicts={conflicts}")
    for (one, left), (other, right) in permutations(WRITES.values(), 2):
        session_of(cluster, 3).pipeline(*[line.replace("@", key) for key in KEYS for line in ("DEL @", before)])
        for client in (start(cluster, 1, one), start(cluster, 2, other)):
            assert not isinstance(client.reply(), Exception)
        assert values(cluster) in (left, right), (one, other)


@each_always_writable_kind
@pytest.mark.parametrize(("earlier", "later"), list(permutations(WRITES, 2)))
def test_the_later_overwrite_wins_every_key_after_a_partition(conflicts: str, earlier: str, later: str) -> None:
    cluster = RedisCluster(f"conflicts={conflicts}")
    cluster.call(1, f"MSET {' 0 '.join(KEYS)} 0")
    cluster.part(1, 2)
    for node, name in ((1, earlier), (3, later)):
        assert not isinstance(start(cluster, node, WRITES[name][0]).reply(), Exception)
        cluster.world.run(10)
    cluster.heal()
    cluster.world.run(5_000)
    assert values(cluster) == WRITES[later][1]


@each_always_writable_kind
def test_an_mset_replaces_an_earlier_one_from_a_fast_clock(conflicts: str) -> None:
    cluster = RedisCluster(f"conflicts={conflicts}", size=5)
    hybrid_clock = cluster.nodes[1].storage.hybrid_clock
    for node, key in zip((2, 3, 4, 5), ("b:0", "b:1", "b:2", "b:3"), strict=True):
        hybrid_clock.tick(cluster.nodes[1].ports.clock.wall_ms() + 5_000 * node)
        cluster.call(1, f"MSET {key} old b:5 old")
        cluster.call(node, f"MSET {key} new b:4 new")
        assert cluster.call(1, f"GET {key}") == b"new"


@pytest.mark.parametrize(
    ("edit", "results"),
    [("APPEND b:0 x", [(2, b"1"), (2, b"1x")]), ("GETDEL b:0", [(b"0", b"1"), (b"1", None)])],
)
def test_a_racing_edit_does_not_swallow_an_mset(edit: str, results: list[tuple[Any, Any]]) -> None:
    cluster = RedisCluster()
    replicas, (outsider,) = cluster.preference_list(b"0")
    cluster.call(1, "MSET b:0 0 b:1 0")
    let_go = hold_back(cluster, outsider, ForwardPut)
    writer = start(cluster, outsider, ["MSET b:0 1 b:1 1"])
    cluster.world.run(20)
    reply = cluster.call(replicas[0], edit)
    let_go()
    assert writer.reply() == b"OK"
    assert (reply, values(cluster)[0]) == results[0]


def test_only_one_of_two_racing_deletes_finds_each_key() -> None:
    cluster = RedisCluster()
    cluster.call(1, WRITES["mset"][0][0])
    clients = [start(cluster, node, [f"DEL {ALL} b:absent"]) for node in (1, 2, 3)]
    assert sum(client.reply() for client in clients) == len(KEYS)


@each_always_writable_kind
@pytest.mark.parametrize("ahead_ms", [90_000, 3_600_000])
def test_a_later_overwrite_replaces_one_that_a_wrong_clock_has_dated_ahead(conflicts: str, ahead_ms: int) -> None:
    cluster = RedisCluster(f"conflicts={conflicts}")
    cluster.nodes[1].storage.hybrid_clock.tick(cluster.ports[1].wall_ms() + ahead_ms)
    cluster.call(1, f"MSET {' 0 '.join(KEYS)} 0")
    assert cluster.call(2, WRITES["mset"][0][0]) == b"OK"
    assert values(cluster) == WRITES["mset"][1]


@each_always_writable_kind
@pytest.mark.parametrize("rival", ["DEL b:0", "DEL b:0 b:absent"])
def test_a_key_counts_once_if_its_coordinator_stalls_in_a_delete_of_several(conflicts: str, rival: str) -> None:
    cluster = RedisCluster(f"conflicts={conflicts}")
    (coordinator, other, _), _ = cluster.preference_list(b"0")
    cluster.call(1, "SET b:0 v; wait 10; PING")
    transmit, held = cluster.transmit, []

    def stall_from_first_write(sender: int, target: int, message: Any) -> None:
        is_write = isinstance(message, Write) and message.key.endswith(b"0")
        if coordinator in (sender, target) and (held or is_write):
            held.append((sender, target, message))
        else:
            transmit(sender, target, message)

    cluster.transmit = stall_from_first_write
    stalled = start(cluster, coordinator, ["DEL b:0 b:absent"])
    cluster.run_until(lambda: held)
    assert start(cluster, other, [rival]).reply() == 1
    cluster.transmit = transmit
    for sent in held:
        transmit(*sent)
    assert stalled.reply() != 1
    assert cluster.call(other, "GET b:0") is None


@pytest.mark.parametrize("deletes", [1, 2, 3])
def test_a_key_counts_once_if_its_coordinator_has_missed_it(deletes: int) -> None:
    cluster = RedisCluster(anti_entropy=False)
    (coordinator, other, _), _ = cluster.preference_list(b"0")
    drop(cluster, lambda sender, target, message: target == coordinator and isinstance(message, Write | PeerWriteBatch))
    assert cluster.call(other, "SET b:0 v") == b"OK"
    clients = [start(cluster, coordinator, ["DEL b:0 b:absent"]) for _ in range(deletes)]
    assert sum(client.reply() for client in clients) == 1
    assert cluster.call(other, "GET b:0") is None


def test_a_delete_that_yields_to_a_later_mset_does_not_count_its_value() -> None:
    cluster = RedisCluster()
    (replica, *_), (outsider,) = cluster.preference_list(b"0")
    let_go = hold_back(cluster, outsider, ForwardPut)
    early = start(cluster, outsider, ["DEL b:0 b:absent"])
    cluster.world.run(20)
    cluster.call(replica, "MSET b:0 1 b:1 1")
    let_go()
    assert (early.reply(), cluster.call(replica, "DEL b:0")) == (0, 1)


def test_a_second_round_yields_although_its_fallback_has_delivered_the_hint() -> None:
    earlier, later = 1 << 50, (1 << 50) + 5
    sent = Record({1: 1}, [Sibling(1, 1, earlier, b"v", ended=(shared_time_entry(earlier),))])
    told = Context({1: 1, 2: 1}, later, 0, (shared_time_entry(later),))
    outcome = yielding_outcome(b"key", PreviousRecord(None, 0, 0), 0, FirstRound(encode_record(sent), told, None))
    assert decode_record(outcome.body) == sent


@pytest.mark.parametrize("write", ["mset", "del"])
@pytest.mark.parametrize("reads", [[f"MGET {ALL}"], [f"GET {key}" for key in KEYS]], ids=["mget", "multi"])
def test_a_read_waits_for_a_write_of_which_it_has_found_a_part(write: str, reads: list[str]) -> None:
    cluster = RedisCluster()
    _, (writer,) = cluster.preference_list(b"0")
    cluster.call(1, f"MSET {' 0 '.join(KEYS)} 0")
    transmit, held = cluster.transmit, []
    is_late = lambda sent: isinstance(sent[2], ForwardPut) and sent[2].request.key == b"0"  # noqa: E731
    cluster.transmit = lambda *sent: held.append(sent) if is_late(sent) else transmit(*sent)
    start(cluster, writer, WRITES[write][0])
    cluster.world.run(20)
    assert values(cluster) == [b"0", *WRITES[write][1][1:]]
    readers = [start(cluster, node, reads) for node in cluster.nodes]
    cluster.world.run(20)
    transmit(*held[0])
    assert [reader.reply() for reader in readers] == [WRITES[write][1]] * len(readers)


def test_a_read_does_not_wait_for_a_writer_that_has_failed() -> None:
    cluster = RedisCluster()
    cluster.call(1, "MSET b:0 1 b:1 1")
    cluster.kill(1)
    assert cluster.call(2, "MGET b:0 b:1 b:2") == [b"1", b"1", None]


def test_reads_of_several_keys_see_single_writes_in_order() -> None:
    cluster = RedisCluster()
    cluster.call(1, "MSET b:0 0 b:1 0")
    for delay_ms in range(12):
        reader = start(cluster, 1 + delay_ms % 4, ["GET b:0", "GET b:1"])
        cluster.world.run(delay_ms // 4)
        cluster.call(2, "INCR b:0; INCR b:1")
        first, second = map(int, reader.reply())
        assert first - second in (0, 1)


def test_overwrites_reply_as_separate_commands_would() -> None:
    commands = [
        *("DEL b:0 b:0 b:1", "SET b:0 a EX 100", "PERSIST b:0", "PERSIST b:0", "EXPIRE b:1 5", "PING"),
        *("MSET b:1 b b:2 c", "EXPIRE b:1 50", "EXPIRE b:2 -1", "EXPIRE b:2 5", "SET b:3 d EX 0", "PSETEX b:4 9000 e"),
        *("UNLINK b:4 b:5", "SET b:5 f PXAT 1", "PUBLISH news done"),
    ]
    cluster = RedisCluster()
    client = session_of(cluster, 1)
    outcomes = []
    for run in (client.multi, lambda lines: [client.call(*line.split()) for line in lines]):
        client.pipeline(f"DEL {ALL}", "SET b:0 old", "SADD b:5 m")
        outcomes.append(
            (list(map(str, run(commands))), values(cluster), client.pipeline(*[f"TTL {key}" for key in KEYS]))
        )
    assert outcomes[0] == outcomes[1]


@pytest.mark.parametrize(
    "commands",
    [
        ["INCR b:0", "INCR b:1"],
        ["SET b:0 1", "GET b:1"],
        ["SET b:0 1", "EXPIRE b:1 5"],
        ["SET b:0 1 KEEPTTL", "SET b:1 1"],
        ["SET b:0 1", "SADD b:1 m"],
        ["SET b:0 1", "COPY b:0 b:1"],
        ["SET b:0 1", "SET c:0 1"],
        ["SET b:0 1", "DBSIZE"],
    ],
    ids="; ".join,
)
def test_a_multi_that_needs_a_transaction_is_refused_and_changes_nothing(commands: list[str]) -> None:
    cluster = RedisCluster()
    cluster.call(1, "KV.BUCKET c conflicts=none; wait 1000; PING")
    refusal = str(session_of(cluster, 1).multi(commands))
    assert refusal.startswith("EXECABORT") and "transaction=False" in refusal and "b conflicts=none" in refusal
    assert cluster.call(1, f"EXISTS {ALL} c:0") == 0


def test_keys_of_both_kinds_of_bucket_can_be_read_and_deleted_but_not_set_together() -> None:
    cluster = RedisCluster()
    cluster.call(1, "KV.BUCKET c conflicts=none; wait 1000; SET b:0 1; SET c:0 2; SET c:1 3")
    client = session_of(cluster, 2)
    assert isinstance(cluster.call(2, "MSET b:0 x c:0 x"), Exception)
    client.call("WATCH", "c:0")
    assert str(client.multi(["SET b:0 x"])).startswith("EXECABORT")
    assert cluster.call(2, "MGET c:0 b:0 c:1") == [b"2", b"1", b"3"]
    assert client.multi(["GET b:0", "STRLEN c:0"]) == [b"1", 1]
    assert client.multi(["DEL c:0 b:1", "DEL b:0"]) == [1, 1]
    assert cluster.call(2, "DEL b:0 c:1") == 1


def test_a_later_write_drops_the_shared_time() -> None:
    cluster = RedisCluster(anti_entropy=False)
    cluster.call(1, "MSET b:0 1 b:1 1")
    sizes = [len(cluster.call(1, "SET b:0 2; KV.GET b:0")[0])]
    cluster.world.run(121_000)
    sizes.append(len(cluster.call(1, "SET b:0 3; KV.GET b:0")[0]))
    assert sizes[1] < sizes[0]


@each_always_writable_kind
def test_pipelined_msets_take_effect_in_order(conflicts: str) -> None:
    cluster = RedisCluster(f"conflicts={conflicts}")
    random = Random(1)
    for node in cluster.nodes:
        lines, expected = [f"MSET {' 0 '.join(KEYS)} 0"], dict.fromkeys(KEYS, b"0")
        for number in range(1, 60):
            keys = random.sample(KEYS, random.randint(1, 3))
            lines.append(random.choice([f"GET {keys[0]}", "MSET b:0 1 b:1", "PING"]) if number % 7 == 0 else "PING")
            lines.append("MSET " + " ".join(f"{key} {number}" for key in keys))
            expected.update(dict.fromkeys(keys, b"%d" % number))
        session_of(cluster, node).pipeline(*lines)
        assert values(cluster) == list(expected.values())


def test_a_read_does_not_wait_for_a_paused_node_whose_write_ended_a_second_ago() -> None:
    cluster = RedisCluster(size=3)
    cluster.call(3, "SET b:0 0; MSET b:1 1 b:2 1; wait 1000; PING")
    cluster.muted.add(3)
    reader = start(cluster, 1, ["MGET b:0 b:1"])
    cluster.world.run(100)
    assert reader.replies() == [[b"0", b"1"]]


def test_a_node_announces_no_ended_writes_to_the_last_release() -> None:
    cluster = RedisCluster(size=3, level=LEVEL_0_18 - 1)
    cluster.call(3, "MSET b:1 1 b:2 1; wait 1000; PING")
    assert not cluster.count_sent(MultiPutsEnded)


@pytest.mark.extended
def test_a_read_of_the_keys_of_many_writes_is_linear(monkeypatch: pytest.MonkeyPatch) -> None:
    """An older multi-put is still running, so the reader must ask about each of the others."""
    cluster, pairs, hashed = RedisCluster(size=3), 300, []
    cluster.nodes[1].multi_puts.begin([(b"b", b"slow")], [])
    session_of(cluster, 1).pipeline(*[f"MSET b:{at}a 1 b:{at}b 1" for at in range(pairs)])
    monkeypatch.setattr(multi_puts, "hash_of", lambda key: hashed.append(key) or hash_of(key))
    keys = [f"b:{at}{part}" for at in range(pairs) for part in "ab"]
    assert session_of(cluster, 2).call("MGET", *keys) == [b"1"] * len(keys)
    assert len(hashed) == len(keys)
