"""Collections that are too large for one value, through a backup and through an export, on real nodes."""

import json
from pathlib import Path
from typing import Any

import pytest
from redis import Redis

from quorate.base.limits import ELEMENTS_BYTES_MAX, KIB
from tests.support.processes.cluster import EVENT_TIMEOUT_S, Cluster, MakeCluster
from tests.support.processes.patience import retry_until_answered

pytestmark = [pytest.mark.integration, pytest.mark.slow]

VALUE_BYTES = 32 * KIB
MEMBER_COUNT = ELEMENTS_BYTES_MAX * 5 // 4 // VALUE_BYTES


def connect_redis(cluster: Cluster) -> Redis:
    return Redis.from_url(f"redis://{cluster.address()}", socket_timeout=EVENT_TIMEOUT_S)


def read_collections(redis: Redis, bucket: str) -> list[Any]:
    return [
        retry_until_answered(lambda: redis.lrange(f"{bucket}:list", 0, -1)),
        retry_until_answered(lambda: redis.hgetall(f"{bucket}:hash")),
        retry_until_answered(lambda: redis.ttl(f"{bucket}:hash")) > 0,
        retry_until_answered(lambda: redis.zrange(f"{bucket}:ranks", 0, -1, withscores=True)),
        retry_until_answered(lambda: redis.xrange(f"{bucket}:stream")),
        retry_until_answered(lambda: redis.xpending(f"{bucket}:stream", "workers")),
    ]


def run_cli_command(cluster: Cluster, *words: str) -> bytes:
    done = cluster.cli(*words)
    assert done.returncode == 0, done.stderr.decode()
    return done.stdout


def test_large_collections_are_restored_from_a_backup_and_from_an_export(
    make_cluster: MakeCluster, tmp_path: Path
) -> None:
    cluster = make_cluster(1, patient=True)
    for bucket in ("b", "imported"):
        run_cli_command(cluster, "bucket", "set", bucket, "conflicts=none")
    with connect_redis(cluster) as redis:
        for number in range(MEMBER_COUNT):
            value = b"%d " % number + bytes([97 + number % 26]) * VALUE_BYTES
            redis.lpush("b:list", value)
            redis.hset("b:hash", str(number), value)
            redis.xadd("b:stream", {"job": value})
        redis.zadd("b:ranks", {str(number): number % 7 for number in range(500)})
        redis.expire("b:hash", 10_000)
        redis.xgroup_create("b:stream", "workers", "0")
        redis.xreadgroup("workers", "one", {"b:stream": ">"}, count=3)
        before = read_collections(redis, "b")
        run_cli_command(cluster, "backup", str(tmp_path / "backup"))
        run_cli_command(cluster, "export", "b", str(tmp_path / "b.jsonl"))
        run_cli_command(cluster, "bucket", "load", "imported", str(tmp_path / "b.jsonl"))
        assert read_collections(redis, "imported") == before
    assert max(map(len, (tmp_path / "b.jsonl").read_bytes().splitlines())) < ELEMENTS_BYTES_MAX // 4
    cluster.kill_all()
    other = make_cluster(3)
    assert json.loads(run_cli_command(other, "restore", str(tmp_path / "backup"), "--json"))["keys"] == 4
    with Redis.from_url(f"redis://{other.address(2)}", socket_timeout=EVENT_TIMEOUT_S) as redis:
        assert retry_until_answered(lambda: redis.llen("b:list")) == MEMBER_COUNT
        assert read_collections(redis, "b") == before
