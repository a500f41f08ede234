"""A pipeline shares its syncs, and replies as if its commands had been sent one at a time."""

from random import Random
from typing import Any

import pytest

from quorate.api.resp.commands import ALL_COMMANDS
from tests.support.clusters.slow_syncs import SlowSyncs
from tests.support.protocols.command_examples import EXAMPLES, lines_of

ROUNDS = 12
SYNCS_MAX = 6
"""The first command runs alone, and a checkpoint may take a sync too."""

SET_UP = lines_of(
    "SET $s v; HSET $h f 1; SADD $set m; ZADD $z 1 m; GEOADD $geo 1 1 m; PFADD $hll m; RPUSH $l 1 2; XADD $x 1-1 f v; "
    "XGROUP CREATE $x g 0"
)
SCRIPT = "EVAL return(redis.call('INCR',KEYS[#KEYS]))"
WRITES = [f"{name} {words}" for name, words in EXAMPLES.items() if "write" in ALL_COMMANDS[name.encode()].flags]
"""In these and the other forms, `$` stands before a key, and `%` for the number of the round."""
MIXES = [
    "SET $s % EX 100",
    "SET $s %; GET $s",
    "SET $s %; EXPIRE $s 100; GET $s",
    "MSET $s % $to %",
    "PFADD $hll %",
    "ZADD $z GT % m",
    "HSET $h f %; HINCRBY $h f 1",
    "SET $s% 1; GET $s%",
    "INCR $n; EXPIRE $n 100",
    "HSET $h f% 1; EXPIRE $h 100",
    "HSET $h% f 1; EXPIRE $h% 100",
    "HSET $h f% 1; HGET $h f%",
    "SADD $set %; SREM $set %",
    "DEL $h; HSET $h f %; HINCRBY $h f 1",
    "RPUSH $l %; LPOP $l",
    "RPUSH $l% 1; LPOP $l%",
    "RPUSH $l %; LTRIM $l -5 -1; LLEN $l",
    "RPUSH $l %; LMOVE $l $to LEFT RIGHT",
    "SET $s% 1; PUBLISH news %",
    "INCR $n; SPUBLISH news %",
    f"{SCRIPT} 1 $n",
    f"{SCRIPT} 2 $s $n; {SCRIPT} 2 $n $m; GET $m",
    f"{SCRIPT} 1 $n; PUBLISH news %",
    "SET $s %; DEL $s",
    f"{SCRIPT} 1 $n; GET $n",
    "MULTI; INCR $n; EXPIRE $n 100; EXEC",
    "MULTI; INCR $n%; EXPIRE $n% 100; EXEC; GET $n%",
    "MULTI; INCR $n; PUBLISH news %; EXEC",
    "MULTI; INCR $n; SADD $set %; EXEC",
    "MULTI; INCR $n%; SADD $set% 1; EXEC; GET $n%",
    "MULTI; SET $s% 1; PUBLISH news %; EXEC",
]
DEPEND_ON_TIME = ("XADD", "PEXPIRE ", "HPEXPIRE ")


def commands_of(form: str, tag: str, rounds: int = ROUNDS) -> list[Any]:
    return [line.replace("$", f"b:{tag}").replace("%", str(at)) for at in range(rounds) for line in lines_of(form)]


def comparable(replies: list[Any], tag: str) -> str:
    return repr(replies).replace(tag, "")


def survey(cluster: SlowSyncs, node: int, forms: list[str], prefix: str = "{%s}") -> list[str]:
    """Return the forms whose pipelines do not share their syncs. Each is compared with single commands."""
    unshared = []
    client = cluster.client(node)
    for number, form in enumerate(forms):
        together, apart = prefix % f"p{number}", prefix % f"q{number}"
        used = "; ".join(line for line in SET_UP if any(word in form.split() for word in line.split() if "$" in word))
        for tag in (together, apart) if used else ():
            client.pipeline(*commands_of(used, tag, 1))
        syncs, replies = cluster.pipeline(node, commands_of(form, together))
        expected = [client.pipeline(line)[0] for line in commands_of(form, apart, 3)]
        if not form.startswith(DEPEND_ON_TIME):
            assert comparable(replies[: len(expected)], together) == comparable(expected, apart), form
        if syncs > SYNCS_MAX:
            unshared.append(form)
        cluster.sent.clear()
    return unshared


def names_of(forms: list[str]) -> list[str]:
    return [form.split()[0] for form in forms]


@pytest.mark.extended
@pytest.mark.every_case
@pytest.mark.parametrize(("as_redis", "node"), [(False, 1), (False, 2), (True, 2)])
def test_every_write_shares_its_syncs_under_consensus(as_redis: bool, node: int) -> None:
    unshared = survey(SlowSyncs("none", as_redis=as_redis), node, WRITES + MIXES)
    assert names_of(unshared) == ([] if as_redis else ["SORT"])  # It may read any key, so it runs alone.


UNSHARED_WITHOUT_CONSENSUS = {
    "BITOP NOT $to $s",
    *[form for form in WRITES if "STORE" in form],
}
"""These commands use several keys, so each waits for the one before it."""
UNSHARED_UNDER_ONE_TAG = [
    "SET $s% 1; GET $s%",
    "HSET $h% f 1; EXPIRE $h% 100",
    "MULTI; INCR $n%; EXPIRE $n% 100; EXEC; GET $n%",
    "MULTI; SET $s% 1; PUBLISH news %; EXEC",
]
"""These use a new always-writable key in each round. Under one tag, that key waits for the one before it."""


@pytest.mark.extended
@pytest.mark.every_case
@pytest.mark.parametrize(("conflicts", "node"), [("siblings", 1), ("siblings", 2), ("lww", 3)])
def test_simple_writes_share_their_syncs_in_an_always_writable_bucket(conflicts: str, node: int) -> None:
    cluster = SlowSyncs(conflicts)
    assert set(survey(cluster, node, WRITES + MIXES)) <= {*UNSHARED_WITHOUT_CONSENSUS, *UNSHARED_UNDER_ONE_TAG}
    assert survey(cluster, node, UNSHARED_UNDER_ONE_TAG, prefix="%s-") == []


@pytest.mark.parametrize("form", ["SET $s% 1", "SETEX $s% 100 1; SET $latest %", "MSET $s % $to %"])
@pytest.mark.parametrize("conflicts", ["siblings", "lww", "none"])
def test_the_sets_of_one_tag_share_their_syncs_at_every_node(conflicts: str, form: str) -> None:
    cluster = SlowSyncs(conflicts, 4)
    for node in cluster.nodes:
        syncs, replies = cluster.pipeline(node, commands_of(form, "{t}", 60))
        assert syncs <= SYNCS_MAX and set(replies) == {b"OK"}


@pytest.mark.every_case
@pytest.mark.parametrize(
    ("conflicts", "as_redis", "form"),
    [
        ("none", False, "RPUSH $l %"),
        ("siblings", False, "HINCRBY $h f 1; EXPIRE $h 100"),
        ("siblings", False, "GETSET $s %; SETRANGE $s 1 w; DEL $s"),
        ("lww", True, "HSET $h f %; HGET $h f"),
        ("none", True, "SET $s% 1; PUBLISH news %"),
        ("siblings", False, "SET $s% 1; PUBLISH news %"),
    ],
)
def test_a_long_pipeline_takes_few_syncs(conflicts: str, as_redis: bool, form: str) -> None:
    assert SlowSyncs(conflicts, as_redis=as_redis).pipeline(2, commands_of(form, "", 300))[0] < 10


def test_no_lone_write_waits_for_the_sync_of_a_checkpoint() -> None:
    cluster = SlowSyncs("none", as_redis=True)
    cluster.pipeline(2, ["RPUSH b:l first"])
    assert {cluster.pipeline(2, ["RPUSH b:l job"])[0] for _ in range(40)} == {1}
    assert all(len(tail.entries) < 25 for node in cluster.nodes.values() for tail in node.storage.tails.busy)


@pytest.mark.every_case
@pytest.mark.parametrize("conflicts", ["none", "siblings"])
def test_a_listing_waits_for_no_sync_of_other_keys(conflicts: str) -> None:
    cluster = SlowSyncs(conflicts, partitions=1_024)
    client = cluster.client(2)
    client.call("SET", "b:old", 1)
    assert client.call("KEYS", "b:new*") == []
    client.call("SET", "b:new", 1)
    assert client.call("KEYS", "b:new*") == [b"b:new"]
    cluster.world.run(1_000)
    hold_syncs(cluster)
    cluster.client(1).send("SET b:other 1")
    cluster.world.run(20)
    assert cluster.pipeline(2, ["KEYS b:new*"]) == (0, [[b"b:new"]])


def test_the_queues_of_different_groups_share_their_syncs_side_by_side() -> None:
    form = "; ".join(f"RPUSH $l{queue} %" for queue in range(8))
    syncs, replies = SlowSyncs("none", 5).pipeline(1, commands_of(form, ""))
    assert syncs <= SYNCS_MAX and replies == [length + 1 for length in range(ROUNDS) for _ in range(8)]


RANDOM_FORMS = [
    *lines_of(
        "INCR $a#; GET $a#; SET $a# 5; DEL $a#; RPUSH $l# %; LPOP $l#; LRANGE $l# 0 -1; LMOVE $l# $l0 LEFT RIGHT; "
        "MSET $a# % $a0 %; MGET $a# $a1; GETDEL $a#; PUBLISH news %; PING; SADD $s# %; SCARD $s#; RPUSH $a# wrong"
    ),
    f"{SCRIPT} 2 $a0 $a#",
    "EVAL redis.call('DBSIZE')return(redis.call('INCR',KEYS[1])) 1 $a#",
    "MULTI; INCR $a#; RPUSH $l# %; EXEC",
    "MULTI; INCR $a#; PUBLISH news %; EXEC",
]


@pytest.mark.cheap_cases
@pytest.mark.parametrize("seed", range(6))
@pytest.mark.parametrize("size", [3, 5])
def test_a_random_pipeline_replies_like_single_commands(size: int, seed: int) -> None:
    cluster, rng = SlowSyncs("none", size), Random(seed)
    form = "; ".join(rng.choice(RANDOM_FORMS).replace("#", rng.choice("012")).replace("%", str(at)) for at in range(60))
    client = cluster.client(2)
    expected = [client.pipeline(line)[0] for line in commands_of(form, "q", 1)]
    assert repr(cluster.pipeline(2, commands_of(form, "p", 1))[1]) == repr(expected)


JOINED_FORMS = lines_of(
    "INCR $k; INCRBY $k 9223372036854775800; INCRBYFLOAT $k 0.5; GET $k; SET $k %; SET $k text EX 100; APPEND $k %; "
    "SET $k % GET; SET $k % KEEPTTL; SET $k % PXAT 1; EXPIRE $k 100; EXPIRE $k 900; EXPIRE $k -1; PERSIST $k; DEL $k; "
    "HSET $k f %; HSET $k f text g %; HINCRBY $k f 1; HGETALL $k; SADD $k #; SREM $k #; ZADD $k GT # m; ZADD $k # m; "
    "ZADD $k XX INCR # m; ZINCRBY $k 1 m; ZSCORE $k m; PFADD $k #; PFCOUNT $k"
)


@pytest.mark.cheap_cases
@pytest.mark.parametrize("seed", range(8))
def test_joined_commands_reply_and_store_like_single_commands(seed: int) -> None:
    cluster, rng = SlowSyncs("lww" if seed % 2 else "siblings", as_redis=seed % 3 == 0), Random(seed)
    client = cluster.client(2)
    for number in range(12):
        forms = [*rng.sample(JOINED_FORMS, 3), "EXPIRE $k 100"]
        lines = [rng.choice(forms).replace("#", rng.choice("012")).replace("%", str(at)) for at in range(16)]
        form = "; ".join([*lines, "TYPE $k", "GET $k", "HGETALL $k", "ZSCORE $k m"])
        expected = [client.pipeline(line)[0] for line in commands_of(form, f"q{number}", 1)]
        expected_ttl = client.call("TTL", f"b:q{number}k")
        assert repr(cluster.pipeline(2, commands_of(form, f"p{number}", 1))[1]) == repr(expected), form
        assert abs(client.call("TTL", f"b:p{number}k") - expected_ttl) <= (expected_ttl > 0), form


@pytest.mark.every_case
@pytest.mark.parametrize("before", ["PING", "SET $k 5 EX 50", "SET $k text", "SADD $k m"])
def test_an_increment_and_its_expire_reply_and_store_like_single_commands(before: str) -> None:
    client = SlowSyncs("siblings").client(2)
    endings = ["EXPIRE $k 100", "EXPIRE $k 900; DECR $k", "PEXPIRE $k 7000; INCR $k; EXPIRE $k 300", "EXPIRE $k 0"]
    endings += ["EXPIRE $k soon", "EXPIRE $k 100 XX", "EXPIREAT $k 1; INCR $k", "PERSIST $k"]
    for number, ending in enumerate(endings):
        single, piped = [commands_of(f"{before}; INCR $k; {ending}; TTL $k", f"{tag}{number}", 1) for tag in "qp"]
        expected = [client.pipeline(line)[0] for line in single]
        found = [reply for part in (piped[:1], piped[1:-1], piped[-1:]) for reply in client.pipeline(*part)]
        assert repr(found) == repr(expected), ending


def test_an_increment_and_its_expire_take_one_sync() -> None:
    assert SlowSyncs("siblings").pipeline(2, ["INCR b:n", "EXPIRE b:n 100"]) == (1, [1, 1])


def test_a_batch_of_overwrites_that_all_fail_gets_their_errors_and_changes_nothing() -> None:
    client = SlowSyncs("siblings").client(2)
    invalid = ["SET b:k new EX 0", "SETEX b:k soon new"]
    errors = [client.pipeline(line)[0] for line in invalid]
    assert all(isinstance(error, Exception) for error in errors)
    assert repr(client.pipeline("SET b:k old", *invalid)[1:]) == repr(errors)
    assert repr(client.pipeline("MULTI", *invalid, "EXEC")[-1]) == repr(errors)
    assert client.call("GET", "b:k") == b"old"


@pytest.mark.every_case
@pytest.mark.parametrize("after_ms", [5, 15, 25])
def test_a_pipeline_on_one_key_runs_once_and_in_order_if_the_leader_dies(after_ms: int) -> None:
    cluster = SlowSyncs("none")
    leader, follower, _ = cluster.preference_list(b"l")[0]
    client = cluster.client(follower)
    client.send(*commands_of("RPUSH $l %", "", 20))
    cluster.world.run(after_ms)
    cluster.kill(leader)
    assert client.wait_for_replies() == list(range(1, 21))
    assert client.call("LRANGE", "b:l", 0, -1) == [b"%d" % number for number in range(20)]


def test_no_later_command_overtakes_a_pipelined_multi() -> None:
    cluster = SlowSyncs("none")
    client = cluster.client(2)
    client.send("MULTI", "INCR b:x", "INCR b:y", "EXEC", "SET done 1")
    while client.connection.pipeline.pending[0].body is not None or len(client.connection.pipeline.pending) > 1:
        assert not any(b"done" in key for engine in cluster.engines.values() for _, key in engine.data)
        cluster.world.step()
    assert client.wait_for_replies()[-2:] == [[1, 1], b"OK"]


kinds_of_pipeline = pytest.mark.parametrize(
    ("conflicts", "as_redis"), [("none", True), ("none", False), ("siblings", False), ("lww", True)]
)


def hold_syncs(cluster: SlowSyncs) -> list[Any]:
    held: list[Any] = []
    for engine in cluster.engines.values():
        engine.held_syncs = held
    return held


def release_syncs(cluster: SlowSyncs, held: list[Any]) -> None:
    for engine in cluster.engines.values():
        engine.held_syncs = None
    for done in held:
        done(None)


@pytest.mark.every_case
@kinds_of_pipeline
def test_a_message_waits_for_the_syncs_of_earlier_writes(conflicts: str, as_redis: bool) -> None:
    cluster = SlowSyncs(conflicts, as_redis=as_redis)
    subscriber, client = cluster.client(3), cluster.client(2)
    subscriber.pipeline("SUBSCRIBE news")
    client.pipeline("SET b:first 1")
    held = hold_syncs(cluster)
    client.send(*commands_of("SET $s% 1; PUBLISH news %", "", 5))
    assert subscriber.pushed() == []
    release_syncs(cluster, held)
    assert client.wait_for_replies()[::2] == [b"OK"] * 5
    assert [message[-1] for message in subscriber.pushed()] == [b"0", b"1", b"2", b"3", b"4"]


@pytest.mark.every_case
@kinds_of_pipeline
def test_no_message_of_a_script_or_multi_overtakes_a_waiting_one(conflicts: str, as_redis: bool) -> None:
    cluster = SlowSyncs(conflicts, as_redis=as_redis)
    subscriber = cluster.client(3)
    subscriber.pipeline("SUBSCRIBE news")
    script = "EVAL redis.call('INCR',KEYS[1])redis.call('publish','news','b') 1 $m"
    form = f"INCR $n; PUBLISH news a; {script}; INCR $n; PUBLISH news c; MULTI; INCR $k; PUBLISH news d; EXEC"
    cluster.pipeline(2, commands_of(form, "", 2))
    assert b"".join(message[-1] for message in subscriber.pushed()) == b"abcdabcd"


@pytest.mark.every_case
@kinds_of_pipeline
def test_a_message_is_dropped_with_the_connection_that_it_waits_in(conflicts: str, as_redis: bool) -> None:
    cluster = SlowSyncs(conflicts, as_redis=as_redis)
    subscriber, client = cluster.client(3), cluster.client(2)
    subscriber.pipeline("SUBSCRIBE news")
    hold_syncs(cluster)
    client.send("SET b:k 1", "PUBLISH news 1")
    cluster.world.run(100)
    client.connection.kill()
    assert subscriber.pushed() == []


def test_with_as_redis_no_message_follows_a_write_whose_outcome_is_unknown() -> None:
    cluster = SlowSyncs("lww", as_redis=True)
    subscriber, client = cluster.client(3), cluster.client(2)
    subscriber.pipeline("SUBSCRIBE news")
    client.pipeline("SET b:first 1")
    hold_syncs(cluster)
    written, published = client.pipeline("SET b:k 1", "PUBLISH news 1")
    assert str(written).startswith("UNKNOWN") and str(published).startswith("UNAVAILABLE")
    assert subscriber.pushed() == []
