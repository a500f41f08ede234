"""The drill: three hosts with two workers keep an encrypted history in S3 through faults, and are then all lost.

Set `DRILL_OUTAGE_S` for another length of the outage of S3, such as 300. With `-s`, it prints each restored second.
"""

import json
import os
import random
import signal
import threading
import time
from collections.abc import Callable
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass
from math import inf

import pytest
from botocore.config import Config
from botocore.exceptions import BotoCoreError, ClientError
from redis import Redis, RedisError

from tests.integration.cloud_servers import only_server
from tests.integration.s3_server import BUCKET, S3Server
from tests.support.processes.boto_clients import BOTO_SESSION, connection_options
from tests.support.processes.cluster import free_base_port, run_cli
from tests.support.processes.hosts import ServiceHost, running_hosts
from tests.support.processes.settled import eventually

OUTAGE_S = float(os.environ.get("DRILL_OUTAGE_S", "20"))
URL = f"s3://{BUCKET}/drill"
ACCOUNTS, FIRST_FIELDS, WRITE_INTERVAL_S = 20, 2_000, 0.2
TOLERANCE_S, LOSS_MAX_S = 1.0, 90.0

pytestmark = [pytest.mark.integration, pytest.mark.slow, pytest.mark.needs("weed"), pytest.mark.timeout(OUTAGE_S + 900)]


@dataclass
class Write:
    began_s: float
    acknowledged_s: float = inf


def transfer_of(number: int) -> tuple[int, int, int]:
    rng = random.Random(number)
    return *rng.sample(range(ACCOUNTS), 2), rng.randrange(1, 100)


class Clients:
    """Writers of numbered changes, which record when each began and was acknowledged."""

    def __init__(self, host: ServiceHost) -> None:
        host.cli("bucket", "set", "bank", "conflicts=none")
        host.cli("user", "set", "shop", "--write", "dynamodb.orders")
        self._redis = host.redis()
        self._redis.hset("wide:hash", mapping={f"first{number}": "x" * 40 for number in range(FIRST_FIELDS)})
        key = dict(line.split("=", 1) for line in host.cli("user", "access-key", "shop").split())
        self._tables = BOTO_SESSION.client(
            "dynamodb",
            endpoint_url=f"http://127.0.0.1:{host.port + 100}",
            aws_access_key_id=key["AWS_ACCESS_KEY_ID"],
            aws_secret_access_key=key["AWS_SECRET_ACCESS_KEY"],
            config=Config(proxies={}, retries={"total_max_attempts": 1}),
        )
        self._tables.create_table(
            TableName="orders",
            KeySchema=[{"AttributeName": "id", "KeyType": "HASH"}],
            AttributeDefinitions=[{"AttributeName": "id", "AttributeType": "S"}],
            BillingMode="PAY_PER_REQUEST",
        )
        self.record: dict[str, list[Write]] = {kind: [] for kind in ("transfer", "job", "field", "order")}

    def transfer(self, number: int) -> None:
        source, target, amount = transfer_of(number)
        pipeline = self._redis.pipeline().decrby(f"bank:a{source}", amount).incrby(f"bank:a{target}", amount)
        pipeline.set(f"bank:t{number}", 1).execute()

    def job(self, number: int) -> None:
        self._redis.pipeline().rpush("bank:queue", number).zadd("bank:due", {str(number): number}).execute()

    def field(self, number: int) -> None:
        self._redis.hset("wide:hash", str(number), "y" * 40)

    def order(self, number: int) -> None:
        items = [{"id": {"S": f"{half} {number}"}} for half in ("order", "invoice")]
        self._tables.transact_write_items(
            TransactItems=[{"Put": {"TableName": "orders", "Item": one}} for one in items]
        )

    @contextmanager
    def writing(self):
        stopping = threading.Event()

        def keep_writing(write: Callable[[int], None], record: list[Write]) -> None:
            while not stopping.wait(WRITE_INTERVAL_S):
                record.append(Write(time.time()))
                with suppress(RedisError, BotoCoreError, ClientError):
                    write(len(record) - 1)
                    record[-1].acknowledged_s = time.time()

        threads = [
            threading.Thread(target=keep_writing, args=(getattr(self, k), one)) for k, one in self.record.items()
        ]
        for thread in threads:
            thread.start()
        try:
            yield
        finally:
            stopping.set()
            for thread in threads:
                thread.join()


def restored_writes(cluster, transfers: int) -> dict[str, set[int]]:
    """Return the numbers of the writes that `cluster` has, and check that each is whole."""
    with Redis("127.0.0.1", cluster.port(), decode_responses=True) as client:
        done = {one for one in range(transfers) if client.exists(f"bank:t{one}")}
        balances = [0] * ACCOUNTS
        for source, target, amount in map(transfer_of, done):
            balances[source] -= amount
            balances[target] += amount
        assert [int(client.get(f"bank:a{one}") or 0) for one in range(ACCOUNTS)] == balances
        queue, fields = client.lrange("bank:queue", 0, -1), client.hkeys("wide:hash")
        assert sorted(queue, key=int) == client.zrange("bank:due", 0, -1)
    assert sum(field.startswith("first") for field in fields) == FIRST_FIELDS
    pages = BOTO_SESSION.client("dynamodb", **connection_options(cluster)).get_paginator("scan")
    ids = [item["id"]["S"].split() for page in pages.paginate(TableName="orders") for item in page["Items"]]
    orders, invoices = ({int(number) for half, number in ids if half == kind} for kind in ("order", "invoice"))
    assert orders == invoices
    return {
        "transfer": done,
        "job": set(map(int, queue)),
        "field": {int(f) for f in fields if f.isdigit()},
        "order": orders,
    }


def error_s(second: int, record: dict[str, list[Write]], restored: dict[str, set[int]]) -> float:
    """Return how long before `second` a missing write was acknowledged, or how long after it a present one began."""
    return max(
        write.began_s - second if number in restored[kind] else second - write.acknowledged_s
        for kind, writes in record.items()
        for number, write in enumerate(writes)
    )


def latest_second(host: ServiceHost) -> float:
    return max(host.metric("quorate_history_latest_seconds").values())


def hold(seconds: float) -> None:
    threading.Event().wait(seconds)


def lose(host: ServiceHost) -> None:
    for pid in [*host.process.pids.values(), host.process.pid]:
        with suppress(ProcessLookupError):
            os.kill(pid, signal.SIGKILL)
    host.process.close()


def await_upload(host: ServiceHost, second: float) -> None:
    """Wait for the nodes' own schedule, without asking them to upload."""
    while latest_second(host) < second:
        assert time.time() < second + 2 * LOSS_MAX_S, host.cli("status")
        hold(1)


def test_ten_seconds_survive_a_kill_a_replacement_an_outage_and_the_loss_of_all_hosts(tmp_path, make_cluster):
    key, seconds = ["--key-file", str(tmp_path / "key")], {}
    assert run_cli("backup", "new-key", key[1]).returncode == 0

    def note(event: str, after_s: float = 2.0) -> None:
        hold(after_s)
        seconds[event] = int(time.time())

    s3 = S3Server(tmp_path)
    with only_server(s3):
        with running_hosts(tmp_path, [2, 2, 2]) as (first, second, third):
            eventually("all workers have joined", lambda: len(first.names("members")) == 6)
            clients = Clients(first)
            new = ServiceHost(tmp_path, "h4", free_base_port(), workers=2, join=[f"127.0.0.1:{first.port + 201}"])
            with closing(new), clients.writing():
                first.cli("backup", URL, "--history", *key)
                note("after the backup")
                second.signal_worker(1, signal.SIGKILL)
                note("while a worker is down", 1.0)
                second.wait_ready(workers=2)
                note("after its restart")
                await_upload(first, seconds["after its restart"])
                lose(third)
                note("while a host is lost")
                new.process.start()
                eventually("the new host waits", lambda: len(first.names("candidates")) == 2)
                first.cli("replace", "h3", "--by", "h4", "--stopped", "--yes")
                note("as its replacement ends", 0.0)
                first.cli("transfers", "--watch")
                new.wait_ready(workers=2)
                note("after the replacement")
                s3.kill()
                note("as the outage begins")
                note("in the outage", OUTAGE_S / 2)
                note("as the outage ends", OUTAGE_S / 2)
                assert latest_second(first) < seconds["as the outage begins"]
                s3.start()
                await_upload(first, seconds["as the outage ends"])
                hold(random.uniform(0, 60))
                lost_s = time.time()
                for host in (first, second, new):
                    lose(host)

        window = json.loads(run_cli("backup", "list", URL, "--json").stdout)[-1]["history"]
        print(f"{window}; {lost_s - window['latest_s']:.0f} s were lost")
        assert lost_s - window["latest_s"] <= LOSS_MAX_S and not window["gaps"]
        target = make_cluster(4, patient=True)
        for event, second in {**seconds, "latest": window["latest_s"]}.items():
            target.output(
                "restore", URL, "--to", event if event == "latest" else str(second), *key, "--replace", "--yes"
            )
            restored = restored_writes(target, len(clients.record["transfer"]))
            wrong_s, counts = error_s(second, clients.record, restored), [len(one) for one in restored.values()]
            print(f"{event}: {counts} writes, {1000 * max(0, wrong_s):.0f} ms from the record")
            assert wrong_s < TOLERANCE_S and all(counts), event
