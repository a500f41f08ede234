"""With `auto-replace` and a spare, faults that hosts survive remove nobody. The hosts are real, and have workers."""

import asyncio
import signal
import sys
import time
from collections import Counter
from contextlib import ExitStack
from pathlib import Path

import pytest

from quorate_testing.processes import WAIT_S
from quorate_testing.trials.admin_client import ask
from quorate_testing.trials.clocks import set_offset
from quorate_testing.trials.ground import Skipped
from quorate_testing.trials.hosts import new_hosts
from quorate_testing.trials.namespaces import namespaces
from tests.support.processes.settled import eventually

pytestmark = [pytest.mark.integration, pytest.mark.slow, pytest.mark.needs("ip", "nft"), pytest.mark.timeout(900)]

PASSWORD = "living-hosts"
PROGRAM = (sys.executable, str(Path(__file__).with_name("shifted_host.py")))
DELAY_S = 30
OVERDUE_S = DELAY_S + 12
DAY_MS = 86_400_000


class Hosts:
    """The members h1, h2, … and a spare for h1. Commands go to the last member."""

    def __init__(self, folder, network, shape):
        self.network = network
        self.all = new_hosts(folder, network, shape, True, PASSWORD, spares=[2], program=PROGRAM)
        self.members = self.all[:-1]
        self._folder = folder

    def start(self, regions):
        for host, region in zip(self.all, regions or [""] * len(self.all), strict=True):
            host.start(*(["--region", region] if region else []))
        self.wait_ready()
        self.ask("KV.AUTOREPLACE", "SET", str(DELAY_S))
        self.check_that_nobody_was_removed()

    def ask(self, *words):
        return asyncio.run(ask(f"{self.members[-1].ip}:7401", PASSWORD, *words, timeout_s=WAIT_S))

    def wait_ready(self):
        for host in self.members:
            asyncio.run(host.wait_ready())

    def wait_for_text(self, text):
        eventually(f"the status says {text!r}", lambda: text in self.ask("KV.AUTOREPLACE", "SHOW").get("text", ""))

    def workers(self):
        return Counter(member["host"] for member in self.ask("KV.RING")["members"])

    def cut(self, *links):
        for source, target in links:
            asyncio.run(self.network.cut(source, target))

    def outlast_delay_and_heal(self):
        time.sleep(OVERDUE_S)
        assert asyncio.run(self.network.heal()) > 0

    def set_clocks(self, hosts, offset_ms):
        for host in hosts:
            set_offset(self._folder / f"{host.name}.clock", offset_ms)
            host.signal_all(signal.SIGUSR1)

    def check_that_nobody_was_removed(self):
        def is_armed():
            document = self.ask("KV.AUTOREPLACE", "SHOW")
            return document["state"] == "watching" and [one["state"] for one in document["spares"]] == ["ready"]

        self.wait_ready()
        eventually("all hosts answer, and the spare waits", is_armed)
        assert self.workers() == {host.name: host.workers for host in self.members}
        assert not any("(auto-replace)" in log.read_text() for log in self._folder.glob("*.log"))


@pytest.fixture
def start(tmp_path):
    with ExitStack() as stack:

        def start_hosts(shape=(2, 2, 2), regions=()):
            try:
                hosts = Hosts(tmp_path, stack.enter_context(namespaces(len(shape) + 1, delays=False)), shape)
            except Skipped as reason:
                pytest.skip(str(reason))
            for host in hosts.all:
                stack.callback(host.kill)
            hosts.start(regions)
            return hosts

        yield start_hosts


def test_a_rolling_restart_removes_nobody(start):
    hosts = start()
    for host in hosts.members:
        host.stop()
        host.start()
        hosts.wait_ready()
    time.sleep(OVERDUE_S)
    hosts.check_that_nobody_was_removed()


def test_a_power_failure_of_all_hosts_removes_nobody(start):
    hosts = start()
    h1, h2, h3, spare = hosts.all
    for host in hosts.all:
        host.signal_all(signal.SIGSTOP)
    for host in hosts.all:
        host.lose_power()
    hosts.set_clocks(hosts.all, DAY_MS)
    for host, after_s in ((spare, 0), (h3, 0), (h2, OVERDUE_S), (h1, DELAY_S / 2)):
        time.sleep(after_s)
        host.start()
    hosts.check_that_nobody_was_removed()


def test_a_cut_between_regions_that_heals_unevenly_removes_nobody(start):
    hosts = start((2, 1, 1, 2, 1, 1, 1), ["eu"] * 3 + ["us"] * 4 + ["eu"])
    asyncio.run(hosts.network.split([1, 2, 3, 8]))
    hosts.wait_for_text("several hosts are silent")
    time.sleep(OVERDUE_S)
    asyncio.run(hosts.network.isolate(1))
    asyncio.run(hosts.network.heal())
    hosts.wait_for_text("Unless h1 returns")
    time.sleep(DELAY_S / 3)
    asyncio.run(hosts.network.rejoin(1))
    hosts.check_that_nobody_was_removed()


def test_a_one_way_partition_removes_nobody_while_any_packet_of_the_host_arrives(start):
    hosts = start()
    # A cut towards h1 leaves half-open connections, which are signs of life for a minute. So those cuts come first.
    for links in ([(2, 1)], [(2, 1), (3, 1)], [(1, 2), (3, 1)], [(1, 2)]):
        hosts.cut(*links)
        if len(links) > 1:
            hosts.wait_for_text("it still runs")
        hosts.outlast_delay_and_heal()
        hosts.check_that_nobody_was_removed()
    hosts.cut((1, 2), (1, 3))
    time.sleep(DELAY_S)
    eventually("the host that nobody hears is replaced", lambda: "h4" in hosts.workers())


def test_jumps_of_the_clocks_remove_nobody(start):
    hosts = start()
    h1 = hosts.members[0]
    h1.signal_all(signal.SIGSTOP)  # On busy cores, a restart would use up the delay.
    hosts.wait_for_text("Unless h1 returns")
    hosts.set_clocks(hosts.all, DAY_MS)
    time.sleep(DELAY_S / 3)
    h1.signal_all(signal.SIGCONT)
    hosts.check_that_nobody_was_removed()
    for offset_ms in (2 * DAY_MS, 0):
        hosts.set_clocks([h1], offset_ms)
        time.sleep(OVERDUE_S)
        assert all("clock" in one["report"]["reason"] for one in hosts.ask("KV.STATUS")["members"][:2])
    hosts.set_clocks([h1], DAY_MS)
    hosts.check_that_nobody_was_removed()
