"""The simulator's clients and checks of tables, on real processes, through a kill, a partition, a pause and a join."""

import asyncio
import json
import time
from base64 import b64decode
from collections.abc import Awaitable, Callable, Iterator, Mapping
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any

import aiohttp
import pytest
from botocore.auth import SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials

from quorate.base.members import Member
from quorate.server.cluster.cluster_file import found_cluster, write_cluster_file
from quorate.server.configuration import NodeConfiguration
from quorate.server.directory.data_directory import new_id
from quorate_testing.sim.base.random_streams import SeededRng
from quorate_testing.sim.tables.ledger import BUCKET, Ledger
from quorate_testing.sim.tables.sdk import Document, FeedPage
from quorate_testing.sim.transactions.dialogue import Table
from quorate_testing.trials.ground import Skipped
from quorate_testing.trials.namespaces import Namespaces, namespaces
from tests.support.processes.cluster import QUORATE, NodeProcess, run_cli
from tests.support.project.programs import require_programs

pytestmark = [pytest.mark.integration, pytest.mark.slow, pytest.mark.timeout(900)]

PASSWORD = "the cluster's password"
CLIENTS = 4
TURNS_PER_FAULT = 15
PATIENCE_S = 120


class Nodes:
    """Three members and a newcomer, each in a network namespace."""

    def __init__(self, network: Namespaces, folder: Path) -> None:
        self.network = network
        self.members = [self._member(number) for number in (1, 2, 3, 4)]
        file = folder / "cluster.json"
        write_cluster_file(
            file,
            found_cluster(
                new_id(), self.members[:3], NodeConfiguration(partitions=16, engine="rocksdb", password=PASSWORD)
            ),
        )
        self.processes: list[NodeProcess] = []
        for member in self.members:
            flags = ["--name", member.name, "--data", str(folder / member.name), "--cluster", str(file), "--attached"]
            if member.number == 4:
                flags += ["--join", self.members[0].peer_address, "--peer-listen", member.peer_address]
                flags += ["--client-listen", member.client_address, "--http-listen", member.http_address]
            command = [*network.launcher(member.number), *QUORATE, "start", "--allow-clear-text", *flags]
            self.processes.append(NodeProcess(command, folder / f"{member.name}.log"))

    def _member(self, number: int) -> Member:
        host, port = self.network.address(number)
        client, http, peer = (f"{host}:{port + offset + number}" for offset in (0, 100, 200))
        return Member(number, new_id(), f"n{number}", f"machine{number}", "", 1, peer, client, http)

    async def cli(self, *arguments: str, unless: str = "") -> Any:
        """Repeat a command until it succeeds, or until `quorate members` shows `unless`."""
        options = ("--node", self.members[0].client_address, "--password", PASSWORD, "--json")
        async with asyncio.timeout(PATIENCE_S):
            while (done := await asyncio.to_thread(run_cli, *arguments, *options)).returncode:
                listed = await asyncio.to_thread(run_cli, "members", *options)
                if not listed.returncode and unless in [one["name"] for one in json.loads(listed.stdout)["members"]]:
                    return None
        return json.loads(done.stdout)


class HttpLink:
    """An `sdk.Link` that sends signed HTTP requests to real nodes."""

    def __init__(self, http: aiohttp.ClientSession, members: list[Member], key: Document) -> None:
        self._http = http
        self._members = members
        self._signer = SigV4Auth(Credentials(key["access_key_id"], key["secret_access_key"]), "dynamodb", "us-east-1")

    async def post(self, rng: SeededRng, headers: Mapping[str, str], request: Document) -> Document | None:
        signed = AWSRequest("POST", self._url(rng), dict(headers), json.dumps(request).encode())
        self._signer.add_auth(signed)
        with suppress(aiohttp.ClientError, TimeoutError):
            async with self._http.post(signed.url, data=signed.data, headers=dict(signed.headers)) as response:
                document: Document = json.loads(await response.read())
                # The newcomer is no member at first, and a stalled node may not know the user yet.
                return document if response.ok or "Unrecognized" not in document.get("__type", "Unrecognized") else None
        return None

    async def changes(self, rng: SeededRng, bucket: bytes, cursor: str, limit: int) -> FeedPage | None:
        url, query = f"{self._url(rng)}v1/buckets/{bucket.decode()}/changes", {"limit": str(10 * limit)}
        query |= {"cursor": cursor} if cursor else {}
        with suppress(aiohttp.ClientError, TimeoutError):
            async with self._http.get(url, params=query, headers={"Authorization": f"Bearer {PASSWORD}"}) as response:
                response.raise_for_status()
                page = await response.json()
            values = [
                (_decode_key_name(one["key"]), [_decode_key_name(of["value"]) for of in one["siblings"]])
                for one in page["changes"]
            ]
            return FeedPage(values, page["cursor"], page["more"])
        return None

    async def pause(self, delay_ms: float) -> None:
        await asyncio.sleep(delay_ms / 1000)

    def _url(self, rng: SeededRng) -> str:
        return f"http://{rng.choice(self._members).http_address}/"


def _decode_key_name(name: Any) -> bytes:
    return name.encode() if isinstance(name, str) else b64decode(name["base64"])


@pytest.fixture
def nodes(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Nodes]:
    require_programs("ip", "nft")
    monkeypatch.setenv("AWS_EC2_METADATA_DISABLED", "true")
    with ExitStack() as stack:
        try:
            made = Nodes(stack.enter_context(namespaces(4, delays=False)), tmp_path)
        except Skipped as reason:
            pytest.skip(str(reason))
        for process in made.processes:
            process.start()
            stack.callback(process.close)
        for process, event in zip(made.processes, ("ready", "ready", "ready", "waiting"), strict=True):
            process.wait_for(event)
        yield made


async def retry_until_success(attempt: Callable[[SeededRng], Awaitable[bool]], rng: SeededRng) -> None:
    async with asyncio.timeout(PATIENCE_S):
        while not await attempt(rng):  # noqa: ASYNC110
            await asyncio.sleep(0.05)


async def inject_faults(nodes: Nodes, turns: Callable[[], Awaitable[None]]) -> None:
    await turns()
    nodes.processes[1].kill()
    await turns()
    nodes.processes[1].start()
    await asyncio.to_thread(nodes.processes[1].wait_for, "ready")
    await nodes.network.split([3])
    await turns()
    await nodes.network.heal()
    nodes.processes[0].stop()
    await turns()
    nodes.processes[0].cont()
    await nodes.cli("join", "n4", "--yes", unless="n4")
    await turns()


async def run_clients_under_faults(nodes: Nodes, link: HttpLink, table: Table) -> None:
    ledger, rng, turned, running = Ledger(link, table, shards=2), SeededRng(0), asyncio.Queue[None](), True
    await retry_until_success(ledger.create, rng)
    await nodes.cli("feed", "on", BUCKET.decode())

    async def repeat(turn: Callable[[SeededRng], Awaitable[object]], rng: SeededRng) -> None:
        while running:
            await turn(rng)
            turned.put_nowait(None)
            await asyncio.sleep(0.05)

    async def turns() -> None:
        for _ in range(turned.qsize() + TURNS_PER_FAULT):
            await turned.get()

    async with asyncio.TaskGroup() as tasks:
        for number, turn in enumerate([ledger.follow, *[ledger.take_turn] * CLIENTS], start=1):
            tasks.create_task(repeat(turn, SeededRng(number)))
        tasks.create_task(ledger.add_index(rng))
        await inject_faults(nodes, turns)
        running = False
    await retry_until_success(ledger.audit, rng)


def test_table_totals_indexes_streams_and_feeds_stay_correct_under_faults(nodes: Nodes) -> None:
    table = Table(lambda: time.monotonic_ns() // 1000)

    async def main() -> None:
        await nodes.cli("user", "set", "shop", "--write", "dynamodb.*")
        key = await nodes.cli("user", "access-key", "shop")
        # A short time limit makes clients retry requests that are still running.
        async with aiohttp.ClientSession(timeout=aiohttp.ClientTimeout(2)) as http:
            await run_clients_under_faults(nodes, HttpLink(http, nodes.members, key), table)

    asyncio.run(main())
    assert table.violations == []
    assert table.counts["TransactWriteItems ok"] and table.counts["stream records"] and table.counts["retries"]
