"""Hosts with 1, 2 and 5 workers are upgraded one at a time under load, and do not depend on the largest."""

import itertools
import json
import shutil
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
import redis

from quorate.base.feature_level import FEATURE_LEVEL_MAX
from tests.releases.installed import CURRENT, PREVIOUS
from tests.releases.origins import PREVIOUS_LEVEL
from tests.support.processes.hosts import running_hosts
from tests.support.processes.settled import eventually

pytestmark = [pytest.mark.integration, pytest.mark.slow, pytest.mark.timeout(900)]


def write_until(stopping, host, acknowledged):
    with host.redis() as client:
        for number in itertools.count():
            if stopping.wait(0.1):
                return
            key = f"{('carts', 'locks')[number % 2]}:{host.name}-{number}"
            try:
                client.set(key, key)
            except redis.RedisError:
                continue
            acknowledged.append(key)


def restart(host, keys, loses_disk=False):
    assert host.process.terminate() == 0
    if loses_disk:
        shutil.rmtree(host.data)
    host.process.command[0] = str(CURRENT.bin / "quorate")
    host.process.start()
    host.wait_ready()
    written = len(keys)
    eventually(f"{host.name} takes writes", lambda: len(keys) > written + 10)


def test_a_rolling_upgrade_of_unequal_hosts_loses_nothing(tmp_path):
    stopping = threading.Event()
    with running_hosts(tmp_path, (1, 2, 5), program=PREVIOUS.bin / "quorate") as hosts, ThreadPoolExecutor() as pool:
        small, _, large = hosts
        assert json.loads(small.cli("level", "show", "--json"))["feature_level"] == PREVIOUS_LEVEL
        small.cli("bucket", "set", "locks", "conflicts=none")
        keys = {host: [] for host in hosts}
        writers = [pool.submit(write_until, stopping, host, keys[host]) for host in hosts]
        try:
            eventually("all hosts take writes", lambda: min(map(len, keys.values())) > 10)
            for host in hosts:
                restart(host, keys[host])
            assert json.loads(small.cli("level", "raise", "--yes", "--json"))["feature_level"] == FEATURE_LEVEL_MAX
            restart(large, keys[large], loses_disk=True)
        finally:
            stopping.set()
        for writer in writers:
            writer.result()
        small.process.terminate()
        with large.redis(decode_responses=True) as client:
            assert [key for written in keys.values() for key in written if client.get(key) != key] == []
