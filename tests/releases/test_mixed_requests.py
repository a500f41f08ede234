"""Requests work when either of two releases forwards them to the other."""

import json
import random
import subprocess
from base64 import b64encode
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from functools import partial
from http.client import HTTPConnection
from itertools import product

import pytest
import redis

import quorate
from tests.releases.deployment import PASSWORD
from tests.releases.installed import CURRENT, PREVIOUS
from tests.support.processes.cluster import PATIENT_TIMEOUT_MS
from tests.support.processes.settled import eventually

NODES = (1, 2)
SET_TYPE = "application/vnd.quorate.set+json"
BUCKETS = ("siblings", "lww", "none")
CLIENT_PROGRAM = """
import json, sys, quorate
with quorate.connect(sys.argv[1], password=sys.argv[2], timeout_ms=60_000) as db:
    for line in sys.stdin:
        bucket, key, value, context = json.loads(line)
        bucket = db.bucket(bucket)
        print(bucket.get(key).context if value is None else bucket.put(key, value, context), flush=True)
"""


def edit_strings_and_move(db, key):
    assert db.setrange(f"{key}s", 2, "cd") == 4 and db.append(f"{key}s", "e") == 5
    may_move = key.startswith("none:")
    assert (db.rename if may_move else db.copy)(f"{key}s", f"{key}-target")
    assert db.delete(f"{key}s") != may_move and db.copy(f"{key}-target", f"{key}u")
    assert not db.copy(f"{key}-target", f"{key}u")
    assert db.mget(f"{key}s", f"{key}-target", f"{key}u") == [None, b"\0\0cde", b"\0\0cde"]
    assert db.sadd(f"{key}a", 1, 2) == 2
    if may_move:
        assert db.smove(f"{key}a", f"{key}-other", 1)
    else:
        assert db.srem(f"{key}a", 1) and db.sadd(f"{key}-other", 1)
    assert db.sunionstore(f"{key}a", f"{key}a", f"{key}-other") == 2
    assert db.sdiffstore(f"{key}a", f"{key}a", f"{key}-other") == 1
    assert db.spop(f"{key}a", 2) == [b"2"] and db.smembers(f"{key}-other") == {b"1"}
    assert db.zadd(f"{key}z", {"m": 1.5}) and db.zpopmin(f"{key}z") == [(b"m", 1.5)]


def send_http(nodes, node, method, path, body=None, headers=()):
    login = b64encode(f"default:{PASSWORD}".encode()).decode()
    with closing(HTTPConnection("127.0.0.1", nodes.port + 100 + node, timeout=60)) as http:
        http.request(method, f"/v1/buckets/{path}", body, {"Authorization": f"Basic {login}", **dict(headers)})
        return http.getresponse()


def write_under_guards(nodes, node, db, key):
    def edit(**fields):
        bucket, name = key.split(":")
        body = json.dumps({"edit": {"action": "set", "type": "hash", "name": "f", **fields}})
        headers = {"Content-Type": "application/json"}
        return send_http(nodes, node, "POST", f"{bucket}/entry?key={name}h", body, headers).status

    assert [edit(value="1", exists=False), edit(value="2", exists=False), edit(value="3", seen="1")] == [204, 412, 204]
    assert db.hgetall(f"{key}h") == {b"f": b"3"}
    db.sadd(f"{key}p", "a")
    first = db.execute_command("KV.GET", f"{key}p")[0]
    part = ("KV.PUTPART", f"{key}p", 1, SET_TYPE, '["b"]', "CTX", first)
    assert db.execute_command(*part) and db.smembers(f"{key}p") == {b"a", b"b"}
    assert db.delete(f"{key}p") and db.sadd(f"{key}p", "c")
    with pytest.raises(redis.ResponseError, match="since its first part"):
        db.execute_command(*part)


def run_on_one_key_and_overwrite_several(db, key):
    assert db.pipeline().hincrby(f"{key}m", "f", 2).hgetall(f"{key}m").execute() == [2, {b"f": b"2"}]
    double = "return redis.call('HINCRBY', KEYS[1], 'f', redis.call('HGET', KEYS[1], 'f'))"
    assert db.eval(double, 1, f"{key}m") == 4 and db.hget(f"{key}m", "f") == b"4"
    assert db.expire(f"{key}m", 900) and db.ttl(f"{key}m") > 800
    assert db.mset({f"{key}-first": 1, f"{key}-second": 2}) and db.getdel(f"{key}-first") == b"1"
    assert db.delete(f"{key}-first", f"{key}-second", f"{key}m") == 2


def commit_unless_watched_key_changes(db, key):
    with db.pipeline() as pipe:
        pipe.watch(f"{key}-watched")
        pipe.multi()
        assert pipe.incr(f"{key}x").rpush(f"{key}-list", "v").execute() == [1, 1]
        pipe.watch(f"{key}-watched")
        db.set(f"{key}-watched", 1)
        pipe.multi()
        with pytest.raises(redis.WatchError):
            pipe.incr(f"{key}x").execute()
    assert db.get(f"{key}x") == b"1" and db.blmove(f"{key}-list", f"{key}l", 1) == b"v"


def contend(nodes, node):
    with nodes.redis(node) as db:
        for _ in range(3):
            pipe = db.pipeline()
            pipe.watch("none:only-read")
            pipe.multi()
            # The keys lie on both nodes, so they need intents.
            for number in range(16):
                pipe.incr(f"none:shared{number}")
            assert len(set(pipe.execute())) == 1


def test_each_release_serves_the_guards_moves_and_transactions_of_the_other(nodes):
    nodes.found(PREVIOUS, len(NODES))
    for conflicts in ("lww", "none"):
        # With one replica, a node forwards half of its requests.
        nodes.run(PREVIOUS, "bucket", "set", conflicts, "n=1", "r=1", "w=1", f"conflicts={conflicts}", "--yes")
    nodes.stop(1)
    nodes.start(CURRENT, 1)
    for node in NODES:
        with nodes.redis(node) as db:
            eventually("a leader serves", lambda: db.exists(*[f"none:{number}" for number in range(8)]) == 0)
            for number in range(8):
                for bucket in ("lww", "none"):
                    edit_strings_and_move(db, f"{bucket}:{node}.{number}")
                    write_under_guards(nodes, node, db, f"{bucket}:{node}.{number}")
                    run_on_one_key_and_overwrite_several(db, f"{bucket}:{node}.{number}")
                commit_unless_watched_key_changes(db, f"none:{node}.{number}")
    with ThreadPoolExecutor() as pool:
        list(pool.map(lambda node: contend(nodes, node), NODES))
    with nodes.redis(1) as db:
        assert db.get("none:shared0") == b"6"


def test_a_mixed_cluster_forwards_failures_and_completes_plans(nodes):
    keys = [f"b:{number}" for number in range(8)]

    def edit(node):
        with closing(nodes.redis(node)) as client:
            for key in keys:
                client.append(key, "x")
                with pytest.raises(redis.ResponseError, match="WRONGTYPE"):
                    client.sadd(key, "member")

    nodes.found(PREVIOUS, 3)
    nodes.stop(1)
    nodes.start(CURRENT, 1)
    with ThreadPoolExecutor(2) as threads:
        list(threads.map(edit, (1, 2)))
    nodes.run(PREVIOUS, "weight", "n2", 2, "--yes", node=1)
    nodes.run(CURRENT, "weight", "n3", 2, "--yes", node=2)
    assert not nodes.ask("KV.TRANSFERS")["plan"]
    with closing(nodes.redis(1)) as client:
        assert client.mget(keys) == [b"xx"] * len(keys)


def test_a_script_without_keys_runs_once_at_a_leader_of_either_release(nodes):
    script = "redis.call('PUBLISH', 'news', 1) return redis.call('INCR', ARGV[1])"
    nodes.up(PREVIOUS, 3, "--nodes", 3, "--as-redis")
    nodes.stop()
    nodes.start(PREVIOUS, 1, 2, 3)
    for upgraded in (3, 1):
        nodes.stop(upgraded)
        nodes.start(CURRENT, upgraded)
        counts = []
        for node in (1, 2, 3):
            with nodes.redis(node) as db:
                eventually("a leader serves", lambda: db.exists("absent") == 0)
                counts += [db.eval(script, 0, upgraded), db.eval(script, 0, upgraded)]
                counts += db.pipeline().eval(script, 0, upgraded).eval(script, 0, upgraded).execute()
        assert counts == list(range(1, 13))


def test_small_changes_of_large_records_reach_the_replicas_of_either_release(nodes):
    value, elements = random.Random(1).randbytes(100_000), list(range(300))
    nodes.found(PREVIOUS, 3)
    for conflicts in ("lww", "none"):
        nodes.run(PREVIOUS, "bucket", "set", conflicts, f"conflicts={conflicts}", "--yes")
    nodes.stop(1)
    nodes.start(CURRENT, 1)
    with nodes.redis(1) as new, nodes.redis(2) as old:
        eventually("a leader serves", lambda: new.exists(*[f"none:{number}" for number in range(8)]) == 0)
        for key, (writer, reader) in product(("lww:", "none:"), [(new, old), (old, new)]):
            for name in (f"{key}{number}" for number in range(4)):
                assert reader.set(name, value) and writer.expire(name, 900)
                assert 800 < reader.ttl(name) <= 900 and reader.getex(name, ex=500) == value
                assert writer.persist(name) and reader.ttl(name) == -1 and writer.delete(name)
                assert reader.pfadd(name, *elements) and writer.pfadd(name, "a", "b", "c")
                assert not reader.pfadd(name, "a", "b", "c") and reader.pfcount(name) == writer.pfcount(name) > 290
        assert new.dbsize() == old.dbsize() == len(new.keys()) == len(list(old.scan_iter())) == 8
        assert old.exists(new.randomkey())


def start_mixed_buckets(nodes, replicas):
    """Run node 1 with this release and node 2 with the previous one. With one replica, half the keys are forwarded."""
    nodes.found(PREVIOUS, len(NODES))
    quorums = [f"{name}={replicas}" for name in "nrw"]
    for conflicts in BUCKETS:
        nodes.run(PREVIOUS, "bucket", "set", conflicts, *quorums, f"conflicts={conflicts}", "--yes")
    nodes.stop(1)
    nodes.start(CURRENT, 1)
    for node in NODES:
        with nodes.redis(node) as db:
            eventually("a leader serves", lambda: db.exists(*[f"none:{number}" for number in range(8)]) == 0)


# Each of these reads a key, or writes it if it gets a value. It returns the context.
def use_redis(db, bucket, key, value=None, context=None):
    if value is None:
        return db.execute_command("KV.GET", f"{bucket}:{key}")[0].decode()
    return db.execute_command("KV.PUT", f"{bucket}:{key}", value, "CTX", context).decode()


def use_http(nodes, node, bucket, key, value=None, context=None):
    method, headers = ("PUT", {"Quorate-Context": context}) if value else ("GET", {})
    response = send_http(nodes, node, method, f"{bucket}/keys/{key}", value, headers)
    assert response.status in (200, 204)
    return response.headers["Quorate-Context"]


def use_python(program, bucket, key, value=None, context=None):
    print(json.dumps([bucket, key, value, context]), file=program.stdin, flush=True)
    return program.stdout.readline().strip() or pytest.fail("the client has failed")


@pytest.mark.parametrize("replicas", [1, 2])
def test_a_context_from_either_release_works_in_the_other(nodes, replicas):
    start_mixed_buckets(nodes, replicas)
    with ExitStack() as stack:
        dbs = {node: stack.enter_context(nodes.redis(node)) for node in NODES}
        ways = {f"redis{node}": partial(use_redis, dbs[node]) for node in NODES}
        ways |= {f"http{node}": partial(use_http, nodes, node) for node in NODES}
        for release in (CURRENT, PREVIOUS):
            command = [release.bin / "python", "-c", CLIENT_PROGRAM, nodes.address(1), PASSWORD]
            pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
            program = subprocess.Popen(command, env=nodes.environment, cwd=nodes.path, text=True, **pipes)
            ways[f"python-{release}"] = partial(use_python, stack.enter_context(program))
        for case in product(BUCKETS, ways, ways, (0, 900)):
            bucket, reader, writer, ttl = case
            key = f"{reader}.{writer}.{ttl}"
            name = f"{bucket}:{key}"
            dbs[1].execute_command("KV.PUT", name, "first", *(("TTL", ttl) if ttl else ()))
            expiry_ms = dbs[1].pexpiretime(name)
            is_all_new = {reader, writer} <= {"redis1", "http1"} and replicas == 2
            context = ways[writer](bucket, key, "[2]", ways[reader](bucket, key))
            ways[reader](bucket, key, "last", context)
            for db in dbs.values():
                assert [row[0] for row in db.execute_command("KV.GET", name)[1]] == [b"last"], case
                # A node of 0.17 drops the TTL, as it always has.
                assert db.pexpiretime(name) in (expiry_ms, expiry_ms if is_all_new and bucket != "none" else -1), case
        for bucket, number in product(BUCKETS, range(8)):
            check_entity_tags(nodes, bucket, f"tagged{number}")


def check_entity_tags(nodes, bucket, key):
    path = f"{bucket}/keys/{key}"
    for writer, reader in (NODES, NODES[::-1]):
        written = send_http(nodes, writer, "PUT", f"{path}?ttl=900", "old").headers["ETag"]
        tag = send_http(nodes, writer, "GET", path).headers["ETag"]
        assert send_http(nodes, reader, "GET", path, None, {"If-None-Match": tag}).status == 304
        if bucket == "none":
            assert written == tag
            conditions = [{"If-None-Match": tag}, {"If-Match": tag}, {"If-Match": tag}]
            assert [send_http(nodes, reader, "PUT", path, "new", one).status for one in conditions] == [412, 204, 412]


def put_json(key, reads, tx):
    bucket = tx.bucket("none")
    bucket.put(key, bucket.get(key).value if reads else [1])


def test_clients_replace_no_collection_by_accident_before_the_level_is_raised(nodes):
    start_mixed_buckets(nodes, 1)
    client = quorate.connect(nodes.address(1), password=PASSWORD, timeout_ms=PATIENT_TIMEOUT_MS)
    with client, nodes.redis(2) as db:
        for name, key in product(BUCKETS, "abcdefgh"):
            bucket = client.bucket(name)
            db.hset(f"{name}:{key}", "f", 1)
            accidents = [partial(bucket.put, key, {"f": 2}), partial(bucket.put_many, {"other": 1, key: [1]})]
            if name == "none":
                accidents += [partial(client.transaction, partial(put_json, key, reads)) for reads in (False, True)]
            for accident in accidents:
                with pytest.raises(quorate.WrongType):
                    accident()
            assert db.hgetall(f"{name}:{key}") == {b"f": b"1"}
        for node in NODES:
            assert "holds a hash" in nodes.attempt(CURRENT, "put", "lww", "a", "[1]", node=node).stderr
        client.bucket("lww").put("a", [1], content_type="application/json")
        client.bucket("lww").put("a", [2])
        client.transaction(lambda tx: (tx.bucket("none").delete("a"), tx.bucket("none").put("a", [2])))
        assert db.get("lww:a") == db.get("none:a") == b"[2]"
