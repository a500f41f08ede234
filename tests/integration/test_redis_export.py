"""`quorate export redis://…` from a real node into real Redis servers.

`ROUND_TRIP_KEYS=100000` sets the size of the round trip.
"""

import json
import os
from pathlib import Path
from random import Random
from time import monotonic, sleep
from unittest.mock import Mock

import pytest
from redis import Redis

from quorate.base.errors import Unavailable
from quorate.cli.import_export.redis import contents, export
from quorate.cli.import_export.redis.copier import WritePipeline
from quorate.cli.main import run
from tests.integration.redis_servers import store_every_type
from tests.support.processes.cluster import EVENT_TIMEOUT_S, clusters
from tests.support.processes.patience import retry_until_success

REDIS = "redis-server-8"
pytestmark = [pytest.mark.integration, pytest.mark.needs(REDIS)]
LIBRARY = "#!lua name=answers\nredis.register_function('answer', function() return %d end)"


@pytest.fixture(scope="module")
def node_port(tmp_path_factory):
    for make in clusters(tmp_path_factory.mktemp("export")):
        cluster = make(1, patient=True)
        retry_until_success(cluster, "bucket", "set", "carts", "conflicts=siblings")
        retry_until_success(cluster, "bucket", "set", "--defaults", "conflicts=none")
        yield int(cluster.address(1).rpartition(":")[2])


def connect(port, database=0):
    return Redis("127.0.0.1", port, database, protocol=2, socket_timeout=EVENT_TIMEOUT_S)


@pytest.fixture
def quorate(node_port):
    with connect(node_port) as client:
        client.flushall()
        client.function_flush()
        yield client


@pytest.fixture
def copy(quorate, node_port, tmp_path, monkeypatch, capsys):
    """A function that runs an export or import, and returns its exit code and its result or error."""
    monkeypatch.chdir(tmp_path)

    def run_it(place, *options, verb="export"):
        capsys.readouterr()
        code = run([verb, f"redis://127.0.0.1:{place}", *options, "--node", f"127.0.0.1:{node_port}", "--json"])
        out, err = capsys.readouterr()
        return code, json.loads(out) if out else err

    return run_it


def rejected_keys(result):
    return {json.loads(line)["key"] for line in Path(result["rejects_file"]).read_text().splitlines()}


def store_random_keys(redis, count):
    random = Random(count)
    pipeline = redis.pipeline(transaction=False)
    for number in range(count):
        key = random.choice([b"", b"shop:", b"default:", b"{\xff}:"]) + b"%d" % number
        words = [random.randbytes(random.randrange(20)) for _ in range(2 * random.randint(1, 5))]
        for verb, *arguments in random.choice(
            [
                [("SET", words[0])],
                [("INCRBY", number)],
                [("SETBIT", number % 999, 1)],
                [("HSET", *words)],
                [("HSET", *words), ("HEXPIRE", 90_000, "FIELDS", 1, words[0])],
                [("SADD", *words)],
                [("ZADD", random.uniform(-1e9, 1e9), word) for word in words],
                [("GEOADD", random.uniform(-80, 80), random.uniform(-80, 80), words[0])],
                [("RPUSH", *words)],
                [("PFADD", *words)],
                [("XADD", "*", *words)] * 2,
            ]
        ):
            pipeline.execute_command(verb, key, *arguments)
        if number % 3 == 0:
            pipeline.expire(key, 90_000 + number)
        if len(pipeline) > 1_000:
            pipeline.execute()
    pipeline.execute()


def test_a_round_trip_through_quorate_keeps_the_digest_of_redis(start_redis, copy):
    before, first_port = start_redis("--enable-debug-command", "local", program=REDIS)
    after, second_port = start_redis("--enable-debug-command", "local", program=REDIS)
    count = int(os.environ.get("ROUND_TRIP_KEYS", "300"))
    store_every_type(before)
    store_random_keys(before, count - count // 10)
    store_random_keys(connect(first_port, 15), count // 10)
    for number in range(5):
        before.xadd("trimmed", {"n": number})
    before.xgroup_create("trimmed", "workers", "0")
    before.xreadgroup("workers", "ann", {"trimmed": ">"}, count=4, noack=True)
    before.xtrim("trimmed", 2, approximate=False)
    before.function_load(LIBRARY % 42)
    assert copy(first_port, verb="import")[0] == 0
    code, result = copy(second_port)
    assert code == 0, result
    assert (result["exported"], result["updated"], result["other_keys"]) == (count + 13, 0, 0)
    # The digest covers neither consumer groups, functions nor the times of expiry.
    reads = ["DEBUG DIGEST", "FCALL answer 0", "XPENDING all:stream workers"]
    reads += [f"XINFO {what} {key}" for what in ("GROUPS", "STREAM") for key in ("all:stream", "all:empty", "trimmed")]
    for command in [*map(str.split, reads), *[("PEXPIRETIME", key) for key in before.scan_iter()]]:
        assert after.execute_command(*command) == before.execute_command(*command), command


def test_a_second_export_copies_changes_but_spares_what_others_wrote(quorate, start_redis, copy):
    redis, port = start_redis(program=REDIS)
    quorate.mset(dict.fromkeys(["taken", "changed", "deleted", "edited", "edited and deleted", ""], "old"))
    quorate.function_load(LIBRARY % 1)
    redis.mset({"taken": "theirs", "other": "theirs"})
    redis.function_load(LIBRARY % 2)
    code, result = copy(port, "--batch", "1")
    assert (code, rejected_keys(result), list(result["rejected_libraries"])) == (1, {"taken"}, ["answers"])
    quorate.set("changed", "new")
    quorate.delete("deleted", "edited and deleted", "")
    redis.mset({"edited": "theirs", "edited and deleted": "theirs"})
    code, result = copy(port, "--batch", "1")
    spared = {"taken", "edited", "edited and deleted"}
    assert (code, rejected_keys(result), result["updated"], result["deleted"]) == (1, spared, 1, 2)
    assert (redis.mget(spared), redis.fcall("answer", 0)) == ([b"theirs"] * 3, 2)
    code, result = copy(port, "--overwrite")
    assert (code, result["other_keys"], redis.fcall("answer", 0)) == (0, 1, 1)
    held = {key: redis.get(key) for key in redis.scan_iter()}
    assert held == {b"taken": b"old", b"edited": b"old", b"changed": b"new", b"other": b"theirs"}


@pytest.mark.parametrize("database", [0, 3])
def test_a_second_export_reads_only_changed_keys_and_streams_one_by_one(
    node_port, start_redis, copy, monkeypatch, database
):
    _, port = start_redis(program=REDIS)
    quorate = connect(node_port, database)
    store_random_keys(quorate, 80)
    quorate.mset({"value": 1, "ttl": 1})
    quorate.rpush("order", 1, 2)
    quorate.hset("field ttl", "a", 1)
    quorate.zadd("score", {"a": "inf"})
    assert copy(port)[0] == 0
    quorate.incr("value")
    quorate.expire("ttl", 9_000)
    quorate.lmove("order", "order")
    quorate.hexpire("field ttl", 9_000, "a")
    quorate.zadd("score", {"a": "-inf"})
    reader = Mock(wraps=contents.read_for_redis)
    monkeypatch.setattr(contents, "read_for_redis", reader)
    code, result = copy(port)
    assert (code, result["compared"], result["updated"], result["other_keys"]) == (0, 85, 5, 0)
    read = {key for call in reader.call_args_list for key in call.args[2] if quorate.type(key) != b"stream"}
    assert read == {b"value", b"ttl", b"order", b"field ttl", b"score"}


def test_an_export_lists_the_keys_again_if_a_page_of_rows_fails(quorate, start_redis, copy, monkeypatch):
    redis, port = start_redis(program=REDIS)
    quorate.mset({"a": 1, "b": 1})
    assert copy(port)[0] == 0
    quorate.mset({"b": 2, "c": 2})
    read_rows = export.read_rows

    def read_only_a(*arguments):
        yield from ({0: {b"a": page[0][b"a"]}} for page in read_rows(*arguments) if b"a" in page.get(0, ()))
        raise Unavailable("the network is down")

    monkeypatch.setattr(export, "read_rows", read_only_a)
    code, result = copy(port)
    assert (code, result["compared"], redis.mget("a", "b", "c")) == (0, 3, [b"1", b"2", b"2"])


def test_an_expired_field_is_no_change_of_a_copy_but_a_deleted_one_is(quorate, start_redis, copy):
    redis, port = start_redis(program=REDIS)
    for key in ("updated", "deleted", "edited"):
        quorate.hset(key, mapping={"city": "Rome", "code": 1, "token": 2})
        quorate.hexpire(key, 3, "code")
        quorate.hexpire(key, 9_000, "token")
    assert copy(port)[0] == 0
    sleep(max(0, redis.hpttl("edited", "code")[0] + 2) / 1000)
    quorate.hset("updated", "city", "Oslo")
    quorate.delete("deleted")
    redis.hdel("edited", "token")
    assert rejected_keys(copy(port)[1]) == {"edited"}
    assert (redis.hget("updated", "city"), redis.exists("deleted")) == (b"Oslo", 0)


def test_a_deleted_library_is_deleted_unless_others_have_changed_its_copy(quorate, start_redis, copy):
    redis, port = start_redis(program=REDIS)
    quorate.set("a", 1)
    quorate.function_load(LIBRARY.replace("answers", "former") % 1)
    assert copy(port)[0] == 0
    quorate.function_delete("former")
    quorate.function_load(LIBRARY % 2)
    code, result = copy(port)
    assert (code, result["deleted_libraries"], redis.fcall("answer", 0)) == (0, 1, 2)
    quorate.function_flush()
    redis.function_load(LIBRARY % 3, replace=True)
    assert (copy(port)[0], redis.fcall("answer", 0)) == (1, 3)


def test_functions_may_move_between_libraries(quorate, start_redis, copy):
    redis, port = start_redis(program=REDIS)
    quorate.set("a", 1)
    for functions in ("fg", "gf", "fh"):
        quorate.function_flush()
        for number, name in enumerate(functions):
            quorate.function_load(LIBRARY.replace("answers", f"library{number}").replace("answer", name) % number)
        code, result = copy(port)
        assert (code, result["libraries"], result["deleted_libraries"]) == (0, 2, 0)
        assert [redis.fcall(name, 0) for name in functions] == [0, 1]


def test_an_export_that_stopped_within_a_key_resumes(quorate, start_redis, copy, monkeypatch):
    redis, port = start_redis(program=REDIS)
    quorate.rpush("jobs", *range(3_000))
    flush = WritePipeline.flush

    def flush_and_fail(pipeline):
        flush(pipeline)
        raise Unavailable("the network is down")

    with monkeypatch.context() as patch:
        patch.setattr(WritePipeline, "flush", flush_and_fail)
        assert copy(port, "--patience", "0")[0] != 0
    assert 0 < redis.llen("jobs") < 3_000
    assert copy(port)[0] == 0
    assert redis.lrange("jobs", 0, -1) == quorate.lrange("jobs", 0, -1)


def test_a_refused_export_claims_no_key(quorate, start_redis, copy):
    redis, port = start_redis("--min-replicas-to-write", "1", program=REDIS)
    quorate.set("a", "ours")
    assert "NOREPLICAS" in copy(port)[1]
    redis.config_set("min-replicas-to-write", 0)
    redis.set("a", "theirs")
    assert (copy(port)[0], redis.get("a")) == (1, b"theirs")


def test_an_export_reports_what_redis_cannot_hold(quorate, start_redis, copy):
    redis, port = start_redis("--rename-command", "HPEXPIRETIME", "", program=REDIS)
    for value in ("milk", "tea", "eggs"):
        quorate.execute_command("KV.PUT", "carts:ann", value, "CTX", "")
    quorate.incrby("carts:count", 5)
    quorate.hincrby("carts:totals", "milk", 2)
    quorate.execute_command("HSETEX", "session", "EX", 5_000, "FIELDS", 1, "a", 1)
    code, result = copy(port)
    assert (code, rejected_keys(result), redis.exists("carts:ann", "session")) == (1, {"carts:ann", "session"}, 0)
    assert (redis.get("carts:count"), redis.hgetall("carts:totals")) == (b"5", {b"milk": b"2"})
    assert rejected_keys(copy(port, "--latest-sibling")[1]) == {"session"}
    assert redis.get("carts:ann") == quorate.execute_command("KV.GET", "carts:ann")[1][-1][0]


@pytest.mark.parametrize("policy", ["allkeys-lru", "noeviction"])
def test_an_export_stops_at_a_full_redis_without_evicting_keys(quorate, start_redis, copy, policy):
    redis, port = start_redis("--maxmemory", "4mb", "--maxmemory-policy", policy, program=REDIS)
    redis.set("other", "theirs")
    for number in range(40):
        quorate.set(f"large{number}", bytes(100_000))
    code, error = copy(port, "--batch", "1")
    assert (code, "maxmemory" in error, redis.info()["evicted_keys"]) == (1, True, 0)
    redis.config_set("maxmemory", 0)
    assert (copy(port)[0], redis.dbsize()) == (0, 41)


def test_a_redis_cluster_takes_database_0_and_the_libraries(quorate, node_port, start_redis, copy):
    (first, port), (second, other) = [start_redis("--cluster-enabled", "yes", program=REDIS) for _ in range(2)]
    first.execute_command("CLUSTER", "ADDSLOTSRANGE", 0, 8191)
    second.execute_command("CLUSTER", "ADDSLOTSRANGE", 8192, 16383)
    first.execute_command("CLUSTER", "MEET", "127.0.0.1", other, second.config_get("cluster-port")["cluster-port"])
    store_random_keys(quorate, 30)
    connect(node_port, 1).set("a", 1)
    quorate.function_load(LIBRARY % 7)
    deadline = monotonic() + EVENT_TIMEOUT_S
    while not all(b"state:ok" in node.execute_command("CLUSTER", "INFO") for node in (first, second)):
        assert monotonic() < deadline
        sleep(0.05)
    assert (copy(port)[0], first.dbsize()) == (1, 0)
    code, result = copy(f"{port}/0")
    assert (code, result["other_databases"], first.dbsize() + second.dbsize()) == (0, [1], 30)
    assert first.fcall("answer", 0) == second.fcall("answer", 0) == 7


def test_a_mistaken_export_writes_nothing(quorate, node_port, start_redis, copy):
    redis, port = start_redis(program=REDIS)
    _, replica_port = start_redis("--replicaof", "127.0.0.1", str(port), program=REDIS)
    assert (copy(port)[0], copy(port, "--allow-empty")[0]) == (4, 0)
    quorate.set("a", 1)
    Path("notes").write_text("my notes")
    mistakes = [(node_port,), (replica_port,), (f"{port}/3",), (port, "carts"), (port, "--journal", "notes")]
    assert [copy(*mistake)[0] for mistake in mistakes] == [1, 1, 4, 2, 1]
    assert (redis.dbsize(), quorate.get("a"), Path("notes").read_text()) == (0, b"1", "my notes")
