"""With no option set, a power cut of all nodes of `quorate up` loses no write that a real client saw acknowledged."""

import itertools
import os
import signal
import subprocess
import urllib.request
from collections.abc import Callable, Collection, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, suppress
from functools import partial
from pathlib import Path
from threading import Event
from typing import Any

import pytest
import redis
from botocore.config import Config
from botocore.exceptions import ClientError
from redis.backoff import NoBackoff
from redis.retry import Retry

import quorate
from quorate.adapters.storage.high_water_mark import high_water_mark_file
from quorate.cli.connections.link import Link
from quorate.interface.calls.reports import ShowStatus
from quorate.interface.reports.documents import hints_document
from quorate_testing.processes import wait_until_gone
from tests.integration.running_up import UpProcess
from tests.support.clusters.table_cluster import TABLE, definition, item
from tests.support.disks.loop_disk import LoopDisk, loop_disk
from tests.support.processes.boto_clients import BOTO_SESSION
from tests.support.processes.cluster import EVENT_TIMEOUT_S, QUORATE, free_base_port, run_cli
from tests.support.processes.settled import eventually

pytestmark = pytest.mark.integration

WRITES_BEFORE_A_CUT = 30
"""The least that each client writes. All go on until the cut, so that their last replies come just before it."""
MISSED_KEYS = 6_000


def process_tree(pid: int) -> list[int]:
    children = [
        int(one) for task in Path(f"/proc/{pid}/task").iterdir() for one in (task / "children").read_text().split()
    ]
    return [pid, *itertools.chain.from_iterable(map(process_tree, children))]


class Rack:
    """A cluster whose nodes share one disk and one power supply."""

    def __init__(self, disk: LoopDisk, folder: Path, options: tuple[str, ...]) -> None:
        self._disk = disk
        self._options = options
        self._port = free_base_port()
        self._data = folder / "data"  # The log goes beside this link, and so survives.
        (disk.path / "data").mkdir()
        self._data.symlink_to(disk.path / "data")
        self.start()

    def start(self) -> None:
        self.up = UpProcess(self._data, self._port, *self._options)
        self.up.wait_for("ready")

    def kill(self) -> None:
        """Stop all processes before any dies, so that none can react to the end of another."""
        pids = process_tree(self.up.pid) if self.up.running else []
        for number in (signal.SIGSTOP, signal.SIGKILL):
            for pid in pids:
                os.kill(pid, number)
        for pid in pids:
            wait_until_gone(pid)
        self.up.wait_until_gone()

    def reboot(self) -> None:
        self._disk.cut_power()
        stores = list(self._data.glob("*/store"))
        assert stores
        for store in stores:  # A reboot empties the shared memory. A mark that survived would show a restored snapshot.
            high_water_mark_file(store).unlink()
        self.start()

    def address(self, node: int) -> str:
        return f"127.0.0.1:{self._port + node}"

    def url(self, node: int) -> str:
        return f"http://127.0.0.1:{self._port + 100 + node}"

    def redis(self, node: int) -> redis.Redis:
        retry = Retry(NoBackoff(), 0)
        return redis.Redis("127.0.0.1", self._port + node, socket_timeout=EVENT_TIMEOUT_S, retry=retry)

    def dynamodb(self, node: int) -> Any:
        config = Config(proxies={}, retries={"total_max_attempts": 1})
        keys = {"aws_access_key_id": "any", "aws_secret_access_key": "any"}
        return BOTO_SESSION.client("dynamodb", endpoint_url=self.url(node), config=config, **keys)

    def command(self, *words: str) -> None:
        done = run_cli(*words, "--node", self.address(1))
        assert done.returncode == 0, done.stderr


class Clients:
    """One writer for each protocol and kind of value. Each write has a number of its own."""

    def __init__(self, rack: Rack) -> None:
        rack.command("bucket", "set", "jobs", "conflicts=none")
        self._rack = rack
        self._redis, self._tables = rack.redis(1), rack.dynamodb(2)
        self._python = quorate.connect(rack.address(2))
        self._http = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        self._tables.create_table(**definition())
        self._numbers = itertools.count()
        self._writes: dict[str, Callable[[int], object]] = {
            "SET": lambda number: self._redis.set(f"app:set{number}", "v"),
            "SADD": lambda number: self._redis.sadd("app:members", number),
            "DEL": lambda number: (self._redis.set(f"app:del{number}", "v"), self._redis.delete(f"app:del{number}")),
            "MULTI": lambda number: self._redis.pipeline().rpush("jobs:list", number).incr("jobs:count").execute(),
            "HTTP": self._put_over_http,
            "boto3": lambda number: self._tables.put_item(TableName=TABLE, Item=item(pk=str(number))),
            "Python": lambda number: self._python.bucket("app").put(f"python{number}", b"v"),
        }
        self.acknowledged: dict[str, list[int]] = {kind: [] for kind in self._writes}

    def _put_over_http(self, number: int) -> None:
        request = urllib.request.Request(f"{self._rack.url(1)}/v1/buckets/app/keys/http{number}", b"v", method="PUT")
        self._http.open(request, timeout=EVENT_TIMEOUT_S).close()

    def write_once(self, kind: str) -> None:
        number = next(self._numbers)
        self._writes[kind](number)
        self.acknowledged[kind].append(number)

    def write_until_power_cut(self, is_time: Callable[[], bool] = lambda: True, idle: Collection[str] = ()) -> None:
        """Write until `is_time()`, and cut the power while all but the `idle` clients are busy. Then start again."""
        is_cut = Event()
        kinds = [kind for kind in self._writes if kind not in idle]

        def write(kind: str) -> None:
            while not is_cut.is_set():
                with suppress(Exception):  # Each library has its own errors, and a failed write promises nothing.
                    self.write_once(kind)

        wanted = {kind: len(self.acknowledged[kind]) + WRITES_BEFORE_A_CUT for kind in kinds}
        with ThreadPoolExecutor(len(kinds)) as pool:
            for kind in kinds:
                pool.submit(write, kind)
            try:
                eventually("all write", lambda: all(len(self.acknowledged[kind]) >= wanted[kind] for kind in wanted))
                eventually("it is time for the cut", is_time)
                self._rack.kill()
            finally:
                is_cut.set()
        self._rack.reboot()

    def lost_writes(self) -> dict[str, list[int]]:
        """Return the acknowledged writes that a read does not show, for each kind that has any."""
        reader = self._rack.redis(3)
        keys = patiently(lambda: {key.decode() for key in reader.keys("app:*")})
        members = {int(one) for one in patiently(lambda: reader.smembers("app:members"))}
        jobs, count = patiently(lambda: reader.pipeline().lrange("jobs:list", 0, -1).get("jobs:count").execute())
        assert len(jobs) == int(count or 0), "each transaction is whole"
        items = patiently(lambda: self._rack.dynamodb(3).scan(TableName=TABLE, ConsistentRead=True)["Items"])
        holds: dict[str, Callable[[int], bool]] = {
            "SET": lambda number: f"app:set{number}" in keys,
            "SADD": lambda number: number in members,
            "DEL": lambda number: f"app:del{number}" not in keys,
            "MULTI": lambda number: b"%d" % number in jobs,
            "HTTP": lambda number: f"app:http{number}" in keys,
            "boto3": lambda number: item(pk=str(number)) in items,
            "Python": lambda number: f"app:python{number}" in keys,
        }
        lost = {kind: list(itertools.filterfalse(holds[kind], numbers)) for kind, numbers in self.acknowledged.items()}
        return {kind: numbers for kind, numbers in lost.items() if numbers}

    def close(self) -> None:
        self._redis.close()
        self._tables.close()
        self._python.close()


def patiently(read: Callable[[], Any]) -> Any:
    """Repeat `read` until it gives an answer. Nodes that have lost power refuse reads until they have recovered."""
    found: list[Any] = []

    def answers() -> bool:
        with suppress(redis.RedisError, ClientError):
            found.append(read())
        return bool(found)

    eventually("the cluster answers a read", answers)
    return found[0]


Start = Callable[..., tuple[Rack, Clients]]


@pytest.fixture
def start(tmp_path: Path) -> Iterator[Start]:
    with loop_disk(tmp_path) as disk, ExitStack() as stack:

        def start_rack(*options: str) -> tuple[Rack, Clients]:
            rack = Rack(disk, tmp_path, options)
            stack.callback(rack.kill)
            return rack, stack.enter_context(closing(Clients(rack)))

        yield start_rack


@pytest.mark.parametrize(
    "options",
    [
        pytest.param((), marks=pytest.mark.extended),
        pytest.param(("--workers", "2"), marks=pytest.mark.slow),
        pytest.param(("--as-redis",), marks=pytest.mark.slow),
    ],
    ids=["plain", "workers", "as redis"],
)
def test_a_power_cut_loses_no_acknowledged_write(start: Start, options: tuple[str, ...]) -> None:
    _, clients = start(*options)
    clients.write_until_power_cut()
    assert clients.lost_writes() == {}


@pytest.mark.slow
def test_a_power_cut_during_a_repair_loses_no_acknowledged_write(start: Start) -> None:
    rack, clients = start()
    os.kill(rack.up.pids["n3"], signal.SIGKILL)
    rack.up.wait_for("exited")
    missed = [f"missed:{number}" for number in range(MISSED_KEYS)]
    for first in range(0, MISSED_KEYS, 200):
        patiently(lambda first=first: rack.redis(1).mset(dict.fromkeys(missed[first : first + 200], "v" * 500)))
    rack.kill()  # No power cut yet: the nodes would compare their stores as they start, and leave nothing to repair.
    rack.start()

    def is_half_repaired() -> bool:
        with Link(rack.address(1)) as link:
            hints = hints_document(link.call(ShowStatus())).hints
        assert hints and repair.poll() is None, "the repair must still be running"
        return hints < MISSED_KEYS

    command = [*QUORATE, "repair", "--node", rack.address(1)]
    with subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as repair:
        try:
            clients.write_until_power_cut(is_half_repaired)
        finally:
            repair.kill()
    assert clients.lost_writes() == {}
    assert len(patiently(lambda: rack.redis(3).keys("missed:*"))) == MISSED_KEYS


@pytest.mark.slow
def test_the_same_power_cut_loses_writes_with_durability_os(start: Start) -> None:
    """This is the control. The cut may come just after the sync of each second, so it gets three attempts."""
    rack, clients = start()
    rack.command("bucket", "set", "app", "durability=os")
    synced = {"MULTI", "boto3"}
    for _ in range(3):
        for kind in synced:
            patiently(partial(clients.write_once, kind))
        clients.write_until_power_cut(idle=synced)  # All buckets share a log, so their syncs would save the others too.
        if lost := clients.lost_writes():
            assert not synced & lost.keys(), "the other buckets still have the default"
            return
    pytest.fail("the power cuts discarded nothing, so the other tests prove nothing")
