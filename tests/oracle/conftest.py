"""Fixtures that run Redis, and connect to both Redis and Quorate."""

from collections.abc import Iterator

import pytest

from tests.oracle.episodes import Connect
from tests.oracle.sides import QuorateSide, RedisProcess, RedisSide, Side


@pytest.fixture(scope="module")
def redis(tmp_path_factory: pytest.TempPathFactory, request: pytest.FixtureRequest) -> Iterator[RedisProcess]:
    """Run one Redis server for the test module. A module that needs another version names its program in `REDIS`."""
    running = RedisProcess(tmp_path_factory.mktemp("redis"), getattr(request.module, "REDIS", "redis-server-7.4"))
    yield running
    running.close()


@pytest.fixture
def connect(redis: RedisProcess, request: pytest.FixtureRequest) -> Iterator[Connect]:
    """Yield a function that connects to both servers, and closes the previous Redis connection. The parameter "none"
    selects `conflicts=none` buckets, and "as_redis" a cluster that was created with `--as-redis`."""
    opened: list[RedisSide] = []
    kind = getattr(request, "param", "")

    def connect(protocol: int) -> tuple[Side, Side]:
        while opened:
            opened.pop().close()
        opened.append(redis.connect(protocol))
        return opened[0], QuorateSide(protocol, kind in ("none", "as_redis"), kind == "as_redis")

    yield connect
    for side in opened:
        side.close()
