"""Fixtures for the integration tests. Those that start clusters of real processes are in `tests/conftest.py`."""

import asyncio
import signal
import uuid
from collections.abc import Callable, Coroutine, Iterator
from pathlib import Path
from typing import Any

import pytest
import uvloop

from tests.integration.redis_servers import StartRedis, redis_servers
from tests.integration.running_up import UpProcess
from tests.support.processes.cluster import PATIENT_TIMEOUT_MS, Cluster, clusters
from tests.support.protocols.client_flavours import connected_client


@pytest.fixture
def run() -> Callable[[Coroutine[Any, Any, None]], None]:
    """Runs a coroutine on the loop that nodes use."""
    return uvloop.run


@pytest.fixture
def start_redis(tmp_path: Path) -> Iterator[StartRedis]:
    yield from redis_servers(tmp_path)


@pytest.fixture
def up(tmp_path: Path) -> Iterator[Callable[..., UpProcess]]:
    """A function that starts `quorate up`. Processes that still run at the end of the test are stopped."""
    started: list[UpProcess] = []

    def start(port: int | None, *options: str) -> UpProcess:
        started.append(UpProcess(tmp_path / "data", port, *options))
        return started[-1]

    yield start
    for each in started:
        each.end(signal.SIGTERM)


@pytest.fixture(scope="module")
def shared_node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    for make in clusters(tmp_path_factory.mktemp("node")):
        yield make(nodes=1, engine="memory")


@pytest.fixture(params=["sync", "async"])
def with_each_client(request: pytest.FixtureRequest, shared_node: Cluster) -> Callable[..., None]:
    """Runs `scenario(db, name of an empty bucket)` with the synchronous and with the asyncio client."""

    async def main(scenario: Callable[[Any, str], Coroutine[Any, Any, None]]) -> None:
        async with connected_client(request.param, shared_node.address(1), timeout_ms=PATIENT_TIMEOUT_MS) as db:
            await scenario(db, uuid.uuid4().hex)

    return lambda scenario: asyncio.run(main(scenario))
