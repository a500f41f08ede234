"""`quorate import redis://…` from real Redis servers into a real cluster."""

import json
import subprocess
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path
from time import monotonic, sleep, time
from typing import Any

import pytest
from redis import Redis

from quorate.base.errors import Unavailable
from quorate.cli.import_export.redis import contents, copier
from quorate.cli.import_export.redis.copier import Copier
from quorate.cli.import_export.redis.servers import Command, Server
from quorate.cli.import_export.redis.source import Source
from quorate.cli.main import run
from tests.integration.redis_servers import StartRedis, store_every_type
from tests.support.processes.cluster import EVENT_TIMEOUT_S, Cluster, clusters
from tests.support.processes.free_ports import free_ports
from tests.support.processes.patience import retry_until_success
from tests.support.processes.settled import eventually

pytestmark = [pytest.mark.integration, pytest.mark.needs("redis-server")]
Import = Callable[..., tuple[int, Any]]


@pytest.fixture(scope="module")
def shared_cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """Two nodes: the import writes to one, and the tests read from the other."""
    for make in clusters(tmp_path_factory.mktemp("shared")):
        yield make(2, patient=True)


@pytest.fixture
def run_import(
    shared_cluster: Cluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> Import:
    monkeypatch.chdir(tmp_path)

    def run_it(url: str, *options: str) -> tuple[int, Any]:
        code = run(["import", url, *options, "--node", shared_cluster.address(1), "--batch", "4", "--json"])
        out, err = capsys.readouterr()
        return code, json.loads(out) if out else err

    return run_it


def client_of(cluster: Cluster, database: int = 0) -> Redis:
    host, port = cluster.address(2).split(":")
    return Redis(host, int(port), database, protocol=2, socket_timeout=EVENT_TIMEOUT_S)


def test_all_redis_types_are_imported_and_a_second_run_copies_the_changes(
    shared_cluster: Cluster, start_redis: StartRedis, run_import: Import
) -> None:
    (redis, port), copy = start_redis(), client_of(shared_cluster)
    store_every_type(redis)
    Redis("127.0.0.1", port, 3, protocol=2, socket_timeout=EVENT_TIMEOUT_S).pfadd("plain", "x", "y")
    copy.set("all:own", "stays")
    code, result = run_import(f"redis://127.0.0.1:{port}")
    rejects = [json.loads(line) for line in Path(result["rejects_file"]).read_text().splitlines()]
    assert (code, {row["key"] for row in rejects}) == (1, {"all:list", "all:stream", "all:empty"})
    retry_until_success(shared_cluster, "bucket", "set", "all", "conflicts=none")
    redis.delete("plain")
    redis.srem("wide:set", 7)
    redis.config_set("requirepass", "p@ss")
    code, result = run_import(f"redis://:wrong@127.0.0.1:{port}")
    assert (code, "WRONGPASS" in result) == (1, True)
    code, result = run_import(f"redis://:p%40ss@127.0.0.1:{port}")
    assert (code, result["deleted"], result["updated"], result["compared"]) == (0, 1, 4, 12)
    reads = ["GET plain", "INCR all:number", "GET all:lookalike", "HGETALL wide:hash", "SMEMBERS wide:set"]
    reads += ["LRANGE all:list 0 -1", "PFCOUNT wide:sparse", "PFCOUNT all:dense", "PFADD all:dense 1 2 3"]
    reads += ["XRANGE all:stream - +", "XPENDING all:stream workers", "XADD all:stream 210-* a b", "TYPE all:empty"]
    for command in [*map(str.split, reads), *[("PEXPIRETIME", key) for key in redis.scan_iter()]]:
        assert copy.execute_command(*command) == redis.execute_command(*command), command
    assert copy.zrange("all:zset", 0, -1, withscores=True) == redis.zrange("all:zset", 0, -1, withscores=True)
    assert (copy.get(b"all:\xff"), copy.get("all:own")) == (b"\0\xfe", b"stays")
    assert client_of(shared_cluster, 3).pfcount("plain") == 2


def test_an_interrupted_import_of_a_redis_cluster_resumes(
    shared_cluster: Cluster, start_redis: StartRedis, run_import: Import, monkeypatch: pytest.MonkeyPatch
) -> None:
    (first, port), (second, other) = [start_redis("--cluster-enabled", "yes") for _ in range(2)]
    first.execute_command("CLUSTER", "ADDSLOTSRANGE", 0, 8191)
    second.execute_command("CLUSTER", "ADDSLOTSRANGE", 8192, 16383)
    first.execute_command("CLUSTER", "MEET", "127.0.0.1", other, second.config_get("cluster-port")["cluster-port"])
    deadline = monotonic() + EVENT_TIMEOUT_S
    while not all(b"state:ok" in node.execute_command("CLUSTER", "INFO") for node in (first, second)):
        assert monotonic() < deadline
        sleep(0.05)
    keys = [f"sharded:{number}" for number in range(200)]
    for key in keys:
        (first if first.execute_command("CLUSTER", "KEYSLOT", key) < 8192 else second).set(key, key)
    batches: list[list[bytes]] = []
    copy = Copier.copy

    def interrupted(self: Copier, batch: list[bytes], persist: bool = False) -> dict[bytes, str]:
        batches.append(batch)
        if len(batches) == 4:
            raise KeyboardInterrupt
        return copy(self, batch, persist)

    monkeypatch.setattr(Copier, "copy", interrupted)
    assert run_import(f"redis://127.0.0.1:{port}")[0] == 130
    code, result = run_import(f"redis://127.0.0.1:{port}")
    assert (code, result["imported"], result["compared"], result["updated"]) == (0, 200, 200, 0)
    assert sum(map(len, batches)) == 200 + len(batches[3])
    assert client_of(shared_cluster).mget(keys) == [key.encode() for key in keys]


def test_a_cluster_cannot_be_imported_into_itself(shared_cluster: Cluster, run_import: Import) -> None:
    code, error = run_import(f"redis://{shared_cluster.address(2)}")
    assert code == 1
    assert "quorate export" in error


def test_a_redis_import_does_not_apply_a_write_twice_if_its_reply_was_lost(
    shared_cluster: Cluster, start_redis: StartRedis, run_import: Import, monkeypatch: pytest.MonkeyPatch
) -> None:
    redis, port = start_redis()
    redis.rpush("queue:a", "x", "y")
    redis.set("queue:large", b"x" * 3_000_000)
    retry_until_success(shared_cluster, "bucket", "set", "queue", "conflicts=none")
    each, lost = Server.pipeline_commands, []

    def losing_a_reply(self: Server, commands: Iterable[Command], *window: int) -> Iterator[Any]:
        sent = list(commands)
        replies = list(each(self, sent, *window))
        if not lost and any(command[0] == b"RPUSH" for command in sent):
            lost.append(replies)
            raise Unavailable("the connection was closed")
        return iter(replies)

    monkeypatch.setattr(Server, "pipeline_commands", losing_a_reply)
    code, result = run_import(f"redis://127.0.0.1:{port}/0")
    assert (code, len(lost), result["imported"], result["updated"]) == (0, 1, 2, 0)
    assert client_of(shared_cluster).lrange("queue:a", 0, -1) == [b"x", b"y"]


def test_collections_with_large_members_are_imported(
    shared_cluster: Cluster, start_redis: StartRedis, run_import: Import
) -> None:
    (redis, port), values = start_redis(), [b"%05d" % number * 45_000 for number in range(40)]
    redis.hset("heavy:hash", mapping=dict(enumerate(values)))
    redis.rpush("heavy:list", *values)
    retry_until_success(shared_cluster, "bucket", "set", "heavy", "conflicts=none")
    code, result = run_import(f"redis://127.0.0.1:{port}")
    assert (code, result["compared"]) == (0, 2)
    copy = client_of(shared_cluster)
    assert (copy.hget("heavy:hash", "39"), copy.lindex("heavy:list", 39)) == (values[39], values[39])


def test_imported_data_stays_if_redis_restarts_empty(
    shared_cluster: Cluster, start_redis: StartRedis, run_import: Import, monkeypatch: pytest.MonkeyPatch
) -> None:
    (redis, port), (_, empty_port) = start_redis(), start_redis()
    redis.set("restarted:a", "milk")
    copy, connect, restarted = Copier.copy, Source._connect, []

    def restarting(self: Copier, batch: list[bytes], persist: bool = False) -> dict[bytes, str]:
        refused = copy(self, batch, persist)
        restarted.append(redis.client_kill_filter(_type="normal"))
        return refused

    monkeypatch.setattr(Copier, "copy", restarting)
    monkeypatch.setattr(Source, "_connect", lambda self, to: connect(self, (to[0], empty_port) if restarted else to))
    code, error = run_import(f"redis://127.0.0.1:{port}")
    assert (code, client_of(shared_cluster).get("restarted:a")) == (1, b"milk")
    assert "--restart" in error


def test_importing_from_a_nearly_full_redis_cache_evicts_no_key(
    shared_cluster: Cluster, start_redis: StartRedis, run_import: Import
) -> None:
    """Redis counts unread replies as used memory, and the data of each type here exceeds its free memory."""
    (redis, port), values = start_redis("--maxmemory-policy", "allkeys-lru"), [b"%02d" % n * 50_000 for n in range(25)]
    for number, value in enumerate(values):
        redis.set(f"cache:{number}", value)
        redis.hset("cache:hash", str(number), value)
        redis.rpush("cache:list", value)
    redis.config_set("maxmemory", redis.info()["used_memory"] + 1_500_000)
    retry_until_success(shared_cluster, "bucket", "set", "cache", "conflicts=none")
    code, result = run_import(f"redis://127.0.0.1:{port}", "--batch", "64")
    assert (code, result["compared"], redis.info()["evicted_keys"]) == (0, 27, 0)


def after_the_first_batch(monkeypatch: pytest.MonkeyPatch, change: Callable[[], object]) -> None:
    copy, changes = Copier.copy, [change]

    def copying(self: Copier, batch: list[bytes], persist: bool = False) -> dict[bytes, str]:
        refused = copy(self, batch, persist)
        while changes:
            changes.pop()()
        return refused

    monkeypatch.setattr(Copier, "copy", copying)


def test_an_imported_key_stays_after_redis_evicts_the_original(
    shared_cluster: Cluster, start_redis: StartRedis, run_import: Import, monkeypatch: pytest.MonkeyPatch
) -> None:
    redis, port = start_redis("--maxmemory-policy", "allkeys-lru")
    redis.set("evicted:a", "milk")
    after_the_first_batch(monkeypatch, lambda: [redis.config_set("maxmemory", limit) for limit in (1, 0)])
    code, error = run_import(f"redis://127.0.0.1:{port}")
    assert (code, redis.dbsize(), client_of(shared_cluster).get("evicted:a")) == (1, 0, b"milk")
    assert "evicted" in error


def test_an_import_skips_no_redis_database_without_reporting_it(
    start_redis: StartRedis, run_import: Import, monkeypatch: pytest.MonkeyPatch
) -> None:
    redis, port = start_redis()
    redis.mset({"late:a": 1, "late:b": 2})
    after_the_first_batch(monkeypatch, lambda: redis.move("late:b", 5))
    assert run_import(f"redis://127.0.0.1:{port}")[0] == 1
    code, result = run_import(f"redis://127.0.0.1:{port}")
    assert (code, result["compared"], result["other_databases"]) == (0, 2, [])
    assert run_import(f"redis://127.0.0.1:{port}/0")[1]["other_databases"] == [5]


def test_importing_from_a_redis_replica_without_its_primary_is_refused(
    start_redis: StartRedis, run_import: Import
) -> None:
    _, port = start_redis("--replicaof", "127.0.0.1", str(free_ports(1)[0]))
    code, error = run_import(f"redis://127.0.0.1:{port}")
    assert code == 5 and "REPLICAOF NO ONE" in error


@pytest.mark.needs("openssl")
def test_tls_errors_of_a_redis_import_name_the_option_that_fixes_them(
    start_redis: StartRedis, run_import: Import, tmp_path: Path
) -> None:
    certificate, key, port = str(tmp_path / "certificate.pem"), str(tmp_path / "key.pem"), free_ports(1)[0]
    request = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=redis -addext"
    command = [*request.split(), "subjectAltName=IP:127.0.0.1", "-keyout", key, "-out", certificate]
    subprocess.run(command, capture_output=True, check=True)
    files = "--tls-cert-file", certificate, "--tls-key-file", key, "--tls-ca-cert-file", certificate
    start_redis("--tls-port", str(port), *files)[0].set("tls:a", "milk")
    url, trusting = f"rediss://127.0.0.1:{port}", ("--redis-ca", certificate)
    assert "rediss://" in run_import(f"redis://127.0.0.1:{port}")[1]
    assert "--redis-ca" in run_import(url)[1]
    assert "--redis-certificate" in run_import(url, *trusting)[1]
    assert run_import(url, *trusting, "--redis-certificate", certificate, "--redis-key", key)[1]["compared"] == 1


@pytest.mark.needs("redis-server-8")
def test_imported_hash_fields_keep_their_ttls(
    shared_cluster: Cluster, start_redis: StartRedis, run_import: Import
) -> None:
    (source, port), target = start_redis(program="redis-server-8"), client_of(shared_cluster)
    retry_until_success(shared_cluster, "bucket", "set", "tokens", "conflicts=none")
    source.hset("tokens:eve", mapping={"phone": "p", "laptop": "l"})
    source.hpexpireat("tokens:eve", 4_000_000_000_123, "phone")
    assert run_import(f"redis://127.0.0.1:{port}/0")[0] == 0
    assert target.hpexpiretime("tokens:eve", "phone", "laptop") == [4_000_000_000_123, -1]
    source.hpersist("tokens:eve", "phone")  # Redis now has no TTL on any field.
    assert run_import(f"redis://127.0.0.1:{port}/0")[0] == 0
    assert target.hpexpiretime("tokens:eve", "phone", "laptop") == [-1, -1]
    target.delete("tokens:eve")


def test_function_libraries_are_imported_or_reported_as_skipped(
    shared_cluster: Cluster, start_redis: StartRedis, run_import: Import
) -> None:
    (redis, port), copy = start_redis(), client_of(shared_cluster)
    library = "#!lua name={}\nredis.register_function('{}', function() return {} end)".format
    for version in (1, 2):
        redis.function_load(library("shop", "price", version), replace=True)
        code, result = run_import(f"redis://127.0.0.1:{port}")
        assert (code, result["libraries"], copy.fcall("price", 0)) == (0, 1, version)
    copy.function_load(library("ours", "taken", 1))
    redis.function_load(library("theirs", "taken", 2))
    code, result = run_import(f"redis://127.0.0.1:{port}")
    assert (code, list(result["rejected_libraries"]), copy.fcall("taken", 0)) == (1, ["theirs"], 1)
    copy.function_load(library("shop", "price", 3), replace=True)
    assert "shop" in run_import(f"redis://127.0.0.1:{port}")[1]["rejected_libraries"]
    assert copy.fcall("price", 0) == 3


def rejected_keys(result: dict[str, Any]) -> set[str]:
    return {json.loads(line)["key"] for line in Path(result["rejects_file"]).read_text().splitlines()}


@pytest.mark.parametrize("conflicts", ["none", "siblings"])
def test_a_second_import_undoes_no_write_of_a_client(
    shared_cluster: Cluster, start_redis: StartRedis, run_import: Import, conflicts: str
) -> None:
    (redis, port), copy, bucket = start_redis(), client_of(shared_cluster), f"again-{conflicts}"
    url = f"redis://127.0.0.1:{port}"
    retry_until_success(shared_cluster, "bucket", "set", bucket, f"conflicts={conflicts}")
    names = "set", "deleted", "renewed", "retyped", "both", "untouched"
    text, deleted, renewed, retyped, both, untouched = [f"{bucket}:{name}" for name in names]
    redis.mset(dict.fromkeys([text, deleted, renewed, retyped, both, untouched], "old"))
    redis.hset(cart := f"{bucket}:cart", "milk", "1")
    assert run_import(url)[0] == 0
    writes = copy.pipeline(transaction=False).set(text, "new").delete(deleted).expire(renewed, 900).set(both, "new")
    writes.delete(retyped).sadd(retyped, "a").hset(cart, "tea", "2").execute()
    redis.pipeline().delete(both).set(untouched, "changed").execute()
    code, result = run_import(url)
    assert (code, rejected_keys(result)) == (1, {text, deleted, renewed, retyped, both, cart})
    assert copy.mget(deleted, both, untouched) == [None, b"new", b"changed"]
    for options in (["--journal", "another"], ["--restart"]):
        code, result = run_import(url, *options)
        assert (code, rejected_keys(result)) == (1, {text, renewed, retyped, cart})
    assert (copy.get(text), copy.ttl(renewed) > 0, copy.scard(retyped), copy.hlen(cart)) == (b"new", True, 1, 2)
    assert run_import(url, "--overwrite")[0] == 0
    assert (copy.mget(text, retyped), copy.ttl(renewed), copy.hlen(cart)) == ([b"old", b"old"], -1, 1)


def test_siblings_in_quorate_stay_unless_the_import_overwrites(
    shared_cluster: Cluster, start_redis: StartRedis, run_import: Import
) -> None:
    (redis, port), copy = start_redis(), client_of(shared_cluster)
    redis.set("forked:a", "old")
    assert run_import(f"redis://127.0.0.1:{port}")[0] == 0
    context = copy.execute_command("KV.GET", "forked:a")[0]
    for value in ("left", "right"):
        copy.execute_command("KV.PUT", "forked:a", value, "CTX", context)
    assert run_import(f"redis://127.0.0.1:{port}")[0] == 1
    assert len(copy.execute_command("KV.GET", "forked:a")[1]) == 2
    assert (run_import(f"redis://127.0.0.1:{port}", "--overwrite")[0], copy.get("forked:a")) == (0, b"old")


def test_a_copy_that_has_expired_is_written_again_if_redis_has_renewed_its_key(
    shared_cluster: Cluster, start_redis: StartRedis, run_import: Import
) -> None:
    (redis, port), copy = start_redis(), client_of(shared_cluster)
    retry_until_success(shared_cluster, "bucket", "set", "capped", "ttl=900")
    redis.set("capped:a", "lasting")
    redis.set("renewed:a", "old", px=1_000)
    assert (run_import(f"redis://127.0.0.1:{port}")[0], copy.ttl("capped:a")) == (0, -1)
    redis.set("renewed:a", "new")
    eventually("the copy expires", lambda: not copy.exists("renewed:a"))
    assert (run_import(f"redis://127.0.0.1:{port}")[0], copy.get("renewed:a")) == (0, b"new")


@pytest.mark.parametrize(("database", "count", "others"), [(0, 1, 0), (4, 100, 1)])
def test_a_second_import_from_a_flushed_redis_deletes_nothing_unasked(
    shared_cluster: Cluster, start_redis: StartRedis, run_import: Import, database: int, count: int, others: int
) -> None:
    (redis, port), copy = start_redis(), client_of(shared_cluster, database)
    flushed = Redis("127.0.0.1", port, database, protocol=2, socket_timeout=EVENT_TIMEOUT_S)
    flushed.mset({f"flushed:{number}": "milk" for number in range(count)})
    for number in range(others):
        redis.set(f"unflushed:{number}", "tea")
    assert run_import(f"redis://127.0.0.1:{port}")[0] == 0
    flushed.flushdb()
    assert (run_import(f"redis://127.0.0.1:{port}")[0], copy.get("flushed:0")) == (1, b"milk")
    assert (run_import(f"redis://127.0.0.1:{port}", "--overwrite")[0], copy.get("flushed:0")) == (0, None)


def test_a_second_import_from_a_replica_with_another_primary_deletes_nothing(
    shared_cluster: Cluster, start_redis: StartRedis, run_import: Import
) -> None:
    options = ("--repl-ping-replica-period", "1", "--repl-diskless-sync-delay", "0")
    (replica, port), copy = start_redis(), client_of(shared_cluster)
    for values, code in [({"lost:a": "1", "lost:b": "old"}, 0), ({"lost:b": "new"}, 1)]:
        primary, primary_port = start_redis(*options)
        primary.mset(values)
        replica.replicaof("127.0.0.1", str(primary_port))
        eventually("the replica has the keys", lambda: replica.info()["master_link_status"] == "up")
        assert run_import(f"redis://127.0.0.1:{port}")[0] == code
    assert run_import(f"redis://127.0.0.1:{port}", "--restart")[0] == 0
    assert copy.mget("lost:a", "lost:b") == [b"1", b"new"]


def test_a_selection_limits_the_import_and_the_journal_insists_on_it(
    shared_cluster: Cluster, start_redis: StartRedis, run_import: Import
) -> None:
    (redis, port), copy = start_redis(), client_of(shared_cluster)
    url, keys = f"redis://127.0.0.1:{port}", ["picked:a1", "picked:a2", "picked:b", "unpicked:a"]
    redis.mset(dict.fromkeys(keys, "v"))
    assert run_import(url, "--bucket", "pickd", "--journal", "typo")[0] == 4
    assert run_import(url, "--bucket", "pick*", "--prefix", "a", "--rate", "1000")[1]["compared"] == 2
    redis.delete("picked:a1")
    code, error = run_import(url)
    assert (code, "--prefix" in error) == (1, True)
    assert run_import(url, "--bucket", "pick*", "--prefix", "a")[0] == 0
    assert copy.mget(keys) == [None, b"v", None, None]


@pytest.mark.needs("redis-server-8")
@pytest.mark.parametrize("mode", ["FAIL", "FATAL"])
def test_an_entry_that_xnack_has_released_can_be_claimed_immediately(
    shared_cluster: Cluster, start_redis: StartRedis, run_import: Import, mode: str
) -> None:
    (redis, port), copy, key = start_redis(program="redis-server-8"), client_of(shared_cluster), f"released:{mode}"
    if not redis.command_list(pattern="xnack"):
        pytest.skip("XNACK needs Redis 8.8")
    retry_until_success(shared_cluster, "bucket", "set", "released", "conflicts=none")
    for entry_id in ("1-1", "2-1", "3-1"):
        redis.xadd(key, {"task": "mail"}, entry_id)
    redis.xgroup_create(key, "workers", "0")
    redis.xreadgroup("workers", "ann", {key: ">"})
    redis.execute_command("XNACK", key, "workers", mode, "IDS", 2, "3-1", "1-1")
    assert run_import(f"redis://127.0.0.1:{port}")[0] == 0
    claims = [one.xautoclaim(key, "workers", "bob", 3_600_000)[1] for one in (copy, redis)]
    assert claims[0] == claims[1] != []


@pytest.mark.parametrize(("behind_ms", "code"), [(4_000, 0), (600_000, 1)])
def test_a_copy_may_expire_only_a_little_earlier_than_its_key(
    start_redis: StartRedis, run_import: Import, monkeypatch: pytest.MonkeyPatch, behind_ms: int, code: int
) -> None:
    """Redis's clock is behind, so a key that it still has is already too old for Quorate."""
    redis, port = start_redis()
    redis.set(f"early:{behind_ms}", "v", ex=900)
    monkeypatch.setattr(copier, "redis_time_ms", lambda server: int(time() * 1000) - behind_ms)
    monkeypatch.setattr(contents, "_expiry_ms", lambda *_: int(time() * 1000) - 100)
    found, result = run_import(f"redis://127.0.0.1:{port}")
    assert found == code and (not code or "clock" in Path(result["rejects_file"]).read_text())
