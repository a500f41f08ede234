"""Rolling restarts and healed links on five real nodes: no client of a healthy node gets an error."""

import asyncio
import json
import random
from collections import Counter
from collections.abc import Awaitable, Callable, Iterator
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any

import aiohttp
import pytest
from redis import RedisError
from redis.asyncio import Redis
from redis.asyncio.retry import Retry
from redis.backoff import NoBackoff

from quorate._process import settle_garbage_collector
from quorate.base.members import Member
from quorate.server.cluster.cluster_file import found_cluster, write_cluster_file
from quorate.server.configuration import NodeConfiguration
from quorate.server.directory.data_directory import new_id
from quorate_testing.trials.ground import Skipped
from quorate_testing.trials.namespaces import Namespaces, namespaces
from tests.support.processes.cluster import QUORATE, NodeProcess
from tests.support.project.programs import require_programs

pytestmark = [pytest.mark.integration, pytest.mark.slow, pytest.mark.timeout(1_800)]

PASSWORD = "the cluster's password"
NODE_NUMBERS = (1, 2, 3, 4, 5)
EVENTS_PER_SEED = 10
"""The number of restarts, or of cut and healed links, in one test case."""
CLIENTS = 6
REQUESTS_BETWEEN_EVENTS = 150
PAUSE_S = 0.02
PATIENCE_S = 120
BUCKETS = {
    "siblings": "conflicts=siblings",
    "lww": "conflicts=lww",
    "strict": "strict=true",
    "none": "conflicts=none",
}
COMMAND_TEMPLATES = (
    *('SET {b}:s{k} {{"n":{k}}}', "SET {b}:s{k} v EX 100", "GET {b}:s{k}", "DEL {b}:s{k}", "APPEND {b}:s{k} v"),
    *("GET {b}:absent{k}", "MGET {b}:s{k} {b}:absent{k}", "EXPIRE {b}:s{k} 100", "INCR {b}:c{k}"),
    *("HSET {b}:h{k} n {k}", "HDEL {b}:h{k} n", "HGETALL {b}:h{k}", "SADD {b}:t{k} m", "SPOP {b}:t{k}"),
    *("SCAN 0 MATCH {b}:*", "KV.QUERY {b} n LIMIT 5", "KV.CHANGES {b} LIMIT 5"),
)


class RoutineEventsCluster:
    """Five nodes, each in a network namespace, and their clients, which do not retry."""

    def __init__(self, network: Namespaces, folder: Path) -> None:
        self.network = network
        self.members = {number: self._member(number) for number in NODE_NUMBERS}
        file = folder / "cluster.json"
        settings = NodeConfiguration(partitions=64, engine="rocksdb", password=PASSWORD)
        write_cluster_file(file, found_cluster(new_id(), [*self.members.values()], settings))
        self.processes = {}
        for number, member in self.members.items():
            flags = ["--name", member.name, "--data", str(folder / member.name), "--cluster", str(file), "--attached"]
            command = [*network.launcher(number), *QUORATE, "start", "--allow-clear-text", *flags]
            self.processes[number] = NodeProcess(command, folder / f"{member.name}.log")
        self.client_by_node: dict[int, Redis] = {}
        self.is_running = True
        self.victim = 0
        """The node that clients do not use now."""
        self.event = ""
        """The event in progress. Empty while errors are allowed: a write forwarded over a breaking link may time
        out."""
        self.finished_requests = asyncio.Queue[None]()
        self.outcome_counts = Counter[str]()
        self.errors: list[str] = []

    def _member(self, number: int) -> Member:
        host, port = self.network.address(number)
        client, http, peer = (f"{host}:{port + offset + number}" for offset in (0, 100, 200))
        return Member(number, new_id(), f"n{number}", f"machine{number}", "", 1, peer, client, http)

    async def use(self, number: int) -> None:
        """Wait until the node is ready, as a load balancer does, and send it clients."""
        url = f"http://{self.members[number].http_address}/readyz"

        async def is_ready() -> bool:
            async with aiohttp.ClientSession() as http, http.get(url) as response:
                return response.ok

        await wait_until(is_ready)
        if number in self.client_by_node:
            await self.client_by_node[number].aclose()
        host, port = self.members[number].client_address.split(":")
        self.client_by_node[number] = Redis(host=host, port=int(port), password=PASSWORD, retry=Retry(NoBackoff(), 0))
        self.victim = 0

    async def prepare(self) -> None:
        for number in NODE_NUMBERS:
            await self.use(number)
        for name, setting in BUCKETS.items():
            for line in (f"KV.BUCKET {name} {setting}", f"KV.INDEX CREATE {name} n n NUMBER", f"KV.FEED ON {name}"):
                await wait_until(lambda line=line: self.client_by_node[1].execute_command(*line.split()))
        for name in BUCKETS:
            await wait_until(lambda name=name: self._is_prepared(name))

    async def _is_prepared(self, name: str) -> bool:
        found = json.loads(await self.client_by_node[1].execute_command("KV.INDEX", "LIST", name))
        converts = "becomes" in json.loads(await self.client_by_node[1].execute_command("KV.BUCKET", name))
        return found["feed"] == found["indexes"][0]["state"] == "ready" and not found["missing"] and not converts

    async def client(self, rng: random.Random) -> None:
        while self.is_running:
            number, event = rng.choice([one for one in NODE_NUMBERS if one != self.victim]), self.event
            line = rng.choice(COMMAND_TEMPLATES).format(b=rng.choice([*BUCKETS]), k=rng.randrange(50))
            try:
                await self.client_by_node[number].execute_command(*line.split())
            except RedisError as error:
                if event and self.event:
                    self.errors.append(f"{event}: n{number} {line}: {error}")
                    print(self.errors[-1], flush=True)
                else:
                    self.outcome_counts["failed as a link broke"] += 1
            self.outcome_counts["judged" if event and self.event else "not judged"] += 1
            self.finished_requests.put_nowait(None)
            await asyncio.sleep(PAUSE_S * 2 * rng.random())

    async def requests(self, count: int = REQUESTS_BETWEEN_EVENTS) -> None:
        for _ in range(self.finished_requests.qsize() + count):
            await self.finished_requests.get()

    async def restart(self, number: int) -> None:
        self.victim = number
        await self.requests(4 * CLIENTS)
        self.event, process = f"restart of n{number}", self.processes[number]
        assert await asyncio.to_thread(process.terminate) == 0
        process.start()
        await self.use(number)  # The next restart follows immediately.

    async def cut_and_heal(self, number: int) -> None:
        self.victim, self.event, name = number, "", f"n{number}"
        await self.network.split([number])
        await self._wait_for_sides({number}, set(NODE_NUMBERS) - {number})
        # The node returns with hints for every other, which makes them all catch up.
        for key in range(20):
            await self.client_by_node[number].execute_command("KV.PUT", f"siblings:apart{key}", "v", "W", 1)
        self.event = f"{name} is cut off"
        await self.requests()
        self.event = f"links of {name} heal"
        await self.network.heal()
        await self._wait_for_sides(set(NODE_NUMBERS))
        await self.use(number)
        await self.requests()

    async def _wait_for_sides(self, *sides: set[int]) -> None:
        """Wait until each node is connected with exactly the other nodes of its side."""

        def wait(process: NodeProcess, names: set[str]) -> None:
            process.wait_until(lambda: set(process.latest["peers"]["connected"]) == names, f"the peers {names}")

        for side in sides:
            for number in side:
                await asyncio.to_thread(wait, self.processes[number], {f"n{one}" for one in side - {number}})


async def wait_until(condition: Callable[[], Awaitable[Any]]) -> None:
    async with asyncio.timeout(PATIENCE_S):
        while True:
            with suppress(RedisError, aiohttp.ClientError):
                if await condition():
                    return
            await asyncio.sleep(0.1)


@pytest.fixture
def trial(tmp_path: Path) -> Iterator[RoutineEventsCluster]:
    require_programs("ip", "nft")
    settle_garbage_collector()  # Collecting what earlier tests have left could stall the clients for seconds.
    with ExitStack() as stack:
        try:
            made = RoutineEventsCluster(stack.enter_context(namespaces(len(NODE_NUMBERS), delays=False)), tmp_path)
        except Skipped as reason:
            pytest.skip(str(reason))
        for process in made.processes.values():
            process.start()
            stack.callback(process.close)
        for number, process in made.processes.items():
            process.wait_connected({f"n{one}" for one in NODE_NUMBERS if one != number})
        yield made


@pytest.mark.parametrize("seed", [1, 2])
@pytest.mark.parametrize(
    "event", [RoutineEventsCluster.restart, RoutineEventsCluster.cut_and_heal], ids=["restarts", "links"]
)
def test_routine_operations_cause_no_error_for_clients_of_healthy_nodes(
    trial: RoutineEventsCluster, event: Callable[[RoutineEventsCluster, int], Awaitable[None]], seed: int
) -> None:
    async def main() -> None:
        await trial.prepare()
        async with asyncio.TaskGroup() as tasks:
            for number in range(CLIENTS):
                tasks.create_task(trial.client(random.Random(f"{seed} {number}")))
            await trial.requests()
            for count in range(EVENTS_PER_SEED):
                await event(trial, NODE_NUMBERS[count % len(NODE_NUMBERS)])
            await trial.requests()
            trial.is_running = False
        for link in trial.client_by_node.values():
            await link.aclose()

    asyncio.run(main())
    print(dict(trial.outcome_counts))
    assert trial.errors == []
    assert trial.outcome_counts["judged"] > EVENTS_PER_SEED * CLIENTS
