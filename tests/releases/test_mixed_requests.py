"""Requests work when either of two releases forwards them to the other."""

import json
import random
from base64 import b64encode
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from http.client import HTTPConnection
from itertools import product

import pytest
import redis

from tests.releases.deployment import PASSWORD
from tests.releases.installed import CURRENT, PREVIOUS
from tests.support.processes.settled import eventually

NODES = (1, 2)
SET_TYPE = "application/vnd.quorate.set+json"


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


def write_under_guards(nodes, node, db, key):
    def edit(**fields):
        bucket, name = key.split(":")
        body = json.dumps({"edit": {"action": "set", "type": "hash", "name": "f", **fields}})
        login = b64encode(f"default:{PASSWORD}".encode()).decode()
        headers = {"Authorization": f"Basic {login}", "Content-Type": "application/json"}
        with closing(HTTPConnection("127.0.0.1", nodes.port + 100 + node, timeout=60)) as http:
            http.request("POST", f"/v1/buckets/{bucket}/entry?key={name}h", body, headers)
            return http.getresponse().status

    assert [edit(value="1", exists=False), edit(value="2", exists=False), edit(value="3", seen="1")] == [204, 412, 204]
    assert db.hgetall(f"{key}h") == {b"f": b"3"}
    db.sadd(f"{key}p", "a")
    first = db.execute_command("KV.GET", f"{key}p")[0]
    part = ("KV.PUTPART", f"{key}p", 1, SET_TYPE, '["b"]', "CTX", first)
    assert db.execute_command(*part) and db.smembers(f"{key}p") == {b"a", b"b"}
    assert db.delete(f"{key}p") and db.sadd(f"{key}p", "c")
    with pytest.raises(redis.ResponseError, match="since its first part"):
        db.execute_command(*part)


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
