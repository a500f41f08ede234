"""Real Redis servers and their data, for the tests of imports and exports."""

import subprocess
from collections.abc import Callable, Iterator
from pathlib import Path

from redis import Redis

from tests.support.processes.cluster import EVENT_TIMEOUT_S
from tests.support.processes.free_ports import free_ports
from tests.support.project.programs import find_program

StartRedis = Callable[..., tuple[Redis, int]]


def redis_servers(tmp_path: Path) -> Iterator[StartRedis]:
    processes: list[subprocess.Popen[bytes]] = []

    def start(*options: str, program: str = "redis-server") -> tuple[Redis, int]:
        port, cluster_port = free_ports(2)
        (folder := tmp_path / f"redis{len(processes)}").mkdir()
        command = ["redis-server", "--bind", "127.0.0.1", "--port", str(port), "--save", "", *options]
        if "--cluster-enabled" in options:
            command += ["--cluster-port", str(cluster_port)]
        process = subprocess.Popen(command, executable=find_program(program), stdout=subprocess.PIPE, cwd=folder)
        processes.append(process)
        assert any(b"eady to accept connections" in line for line in process.stdout or ()), "Redis did not start"
        return Redis("127.0.0.1", port, protocol=2, socket_timeout=EVENT_TIMEOUT_S), port

    yield start
    for process in processes:
        process.kill()
        process.communicate()


def store_every_type(redis: Redis) -> None:
    redis.set(b"all:\xff", b"\0\xfe", ex=5_000)
    redis.set("plain", "")
    redis.set("all:number", 41)
    redis.set("all:lookalike", b"HYLL\1\0\0\0 and more")
    redis.hset("wide:hash", mapping={b"\xff%d" % number: number for number in range(1_100)})
    redis.sadd("wide:set", *range(700))
    redis.zadd("all:zset", {"a": float("-inf"), "b": 0.1, "c": 1e300})
    redis.rpush("all:list", *range(1_000))
    redis.pfadd("wide:sparse", *range(50))
    redis.pfadd("all:dense", *range(9_000))
    for number in range(1, 211):
        redis.xadd("all:stream", {"n": number}, f"{number}-1")
    redis.xgroup_create("all:stream", "workers", "0")
    redis.xreadgroup("workers", "ann", {"all:stream": ">"}, count=3)
    redis.xgroup_createconsumer("all:stream", "workers", "idle")
    redis.xdel("all:stream", "2-1", "210-1")
    redis.xgroup_create("all:empty", "workers", "$", mkstream=True)
    for key in ("wide:hash", "wide:sparse", "all:list", "all:stream"):
        redis.expire(key, 5_000)
