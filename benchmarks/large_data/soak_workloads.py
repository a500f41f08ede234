"""The applications of `soak.py`. Each keeps its live data constant, and runs on a fixed schedule in its own thread."""

import importlib
import itertools
import os
import random
import subprocess
import sys
import threading
import time
from collections import Counter
from collections.abc import Callable
from contextlib import suppress
from typing import Any

import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

TIMEOUT_S = 30
LATENESS_MAX_S = 10
"""A workload that is further behind its schedule skips steps."""
SESSIONS = 1_000
RESULT_TTL_S = 60
TEST_DATABASE = 1
TEST_KEYS = 20

Step = Callable[[int], None]
"""Runs the step with the given number."""


class Workload(threading.Thread):
    """Runs `step`, which has `operations` operations, `steps_per_s` times a second. It counts errors, and goes on."""

    def __init__(self, name: str, step: Step, steps_per_s: float, operations: int = 1) -> None:
        super().__init__(name=name, daemon=True)
        self._step = step
        self._steps_per_s = steps_per_s
        self._operations = operations
        self.rate_per_s = steps_per_s * operations
        self.stopping = threading.Event()
        self.done = 0
        self.errors: Counter[str] = Counter()
        self.latencies_s: list[float] = []

    def run(self) -> None:
        due_s = time.monotonic()
        for number in itertools.count():
            if self.stopping.wait(due_s - time.monotonic()):
                return
            try:
                self._step(number)
                self.done += self._operations
                self.latencies_s.append(time.monotonic() - due_s)
            except Exception as error:
                self.errors[f"{type(error).__name__}: {str(error)[:400]}"] += 1
            due_s = max(due_s + 1 / self._steps_per_s, time.monotonic() - LATENESS_MAX_S)


def connect(address: str, database: int = 0) -> Any:
    return redis.Redis.from_url(f"redis://{address}/{database}", socket_timeout=TIMEOUT_S, retry=Retry(NoBackoff(), 0))


def cache(address: str, keys: int, value_bytes: int, ttl_s: int) -> Step:
    """Each step writes `keys` new keys, and reads one."""
    client = connect(address)

    def step(number: int) -> None:
        pipeline = client.pipeline(transaction=False)
        for place in range(keys):
            pipeline.set(f"cache:{number}.{place}", os.urandom(value_bytes), ex=ttl_s)
        pipeline.get(f"cache:{number - 1}.0")
        for reply in pipeline.execute(raise_on_error=False):
            if isinstance(reply, Exception):
                raise reply

    return step


def rate_limiter(address: str) -> Step:
    """Each step counts a request of one of 20 users, in a window of ten seconds."""
    client = connect(address)

    def step(number: int) -> None:
        key = f"limits:{number % 20}.{int(time.time()) // 10}"
        client.pipeline().incr(key).expire(key, 20).execute()

    return step


def sessions(address: str) -> Step:
    """Each step updates and extends a recent session, or logs it out. The other sessions expire."""
    client = connect(address)
    choices = random.Random(0)

    def step(number: int) -> None:
        key = f"sessions:{number // 5 + choices.randrange(SESSIONS)}"
        if number % 10:
            client.pipeline().hset(key, mapping={"seen": number, "cart": os.urandom(500)}).expire(key, 120).execute()
        else:
            client.delete(key)

    return step


def celery_task(address: str) -> Any:
    url = f"redis://{address}/0"
    app = importlib.import_module("celery").Celery("soak", broker=url, backend=url)
    app.conf.result_expires = RESULT_TTL_S

    def echo(text: str) -> str:
        return text

    return app.task(name="echo")(echo)


class CeleryWorker:
    """Runs this module as a worker process."""

    def __init__(self, address: str) -> None:
        self._command = [sys.executable, "-m", __name__, address]
        self._process = subprocess.Popen(self._command)

    def restart_if_ended(self) -> None:
        """Raises `ChildProcessError` after a restart, so that it counts as an error."""
        if self._process.poll() is not None:
            self._process = subprocess.Popen(self._command)
            raise ChildProcessError("the worker had ended")

    def stop(self) -> None:
        self._process.kill()
        self._process.wait()


def celery_jobs(address: str, worker: CeleryWorker) -> Step:
    """Each step submits a job, and waits for its result."""
    task = celery_task(address)

    def step(number: int) -> None:
        worker.restart_if_ended()
        text = f"{number:0200}"
        if task.delay(text).get(timeout=TIMEOUT_S) != text:
            raise ValueError("a job has returned the wrong result")

    return step


def flushing_tests(address: str) -> Step:
    """Each step fills a database of its own, and flushes it."""
    client = connect(address, TEST_DATABASE)

    def step(number: int) -> None:
        client.mset({f"fixtures:{number}.{place}": os.urandom(500) for place in range(TEST_KEYS)})
        client.flushdb()

    return step


def table_tests(http_address: str) -> Step:
    """Each step creates a DynamoDB table with a new name, writes to it, and deletes all tables."""
    os.environ["AWS_EC2_METADATA_DISABLED"] = "true"
    client = importlib.import_module("boto3").client(
        "dynamodb",
        endpoint_url=f"http://{http_address}",
        region_name="us-east-1",
        aws_access_key_id="any",
        aws_secret_access_key="any",
        config=importlib.import_module("botocore.config").Config(
            retries={"total_max_attempts": 1}, read_timeout=TIMEOUT_S, proxies={}
        ),
    )

    def step(number: int) -> None:
        try:
            client.create_table(
                TableName=f"test-{number}",
                KeySchema=[{"AttributeName": "id", "KeyType": "HASH"}],
                AttributeDefinitions=[{"AttributeName": "id", "AttributeType": "S"}],
                BillingMode="PAY_PER_REQUEST",
            )
            client.get_waiter("table_exists").wait(TableName=f"test-{number}", WaiterConfig={"Delay": 1})
            client.put_item(TableName=f"test-{number}", Item={"id": {"S": "a"}, "body": {"B": os.urandom(500)}})
        finally:
            for name in client.list_tables()["TableNames"]:
                with suppress(client.exceptions.ResourceNotFoundException):
                    client.delete_table(TableName=name)

    return step


if __name__ == "__main__":
    celery_task(sys.argv[1]).app.worker_main(["--quiet", "worker", "--pool=solo", "--loglevel=WARNING"])
