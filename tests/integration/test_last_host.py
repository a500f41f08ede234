"""A cart with `when_alone=accept` takes additions for as long as its client reaches any host.

Three hosts with two workers each run in network namespaces, behind HAProxy with our file. Shoppers keep changing their
carts while faults begin and end: with the Python client and no option, and with redis-py through HAProxy.

A cart that is one value never sees an error, because its put has an operation id, and is retried. An addition to a set
has none. So its outcome is unknown if the client loses the host to which it has just sent it, and only then.
"""

import asyncio
import itertools
import threading
import time
from collections.abc import Callable
from contextlib import AsyncExitStack
from pathlib import Path
from typing import NamedTuple

import pytest
from redis import Redis, RedisError
from redis.backoff import NoBackoff
from redis.retry import Retry

import quorate
from quorate_testing.trials.ground import Skipped
from quorate_testing.trials.hosts import Host, new_hosts
from quorate_testing.trials.namespaces import CLIENT_HOST_OCTET, Namespaces, namespaces
from tests.support.processes.haproxy import Server, running_haproxy

pytestmark = [pytest.mark.integration, pytest.mark.slow, pytest.mark.needs("haproxy", "ip", "nft")]
PASSWORD = "last-host"
CARTS = [f"cart{number}" for number in range(8)]
"""Enough for each worker to coordinate some."""
RECOVERY_S = 10
FAULT_S = 12
"""Long enough to see that the additions through HAProxy have recovered, and stay so."""


class Fault(NamedTuple):
    cut: tuple[tuple[int, int], ...] = ()
    """The sources and targets between which all packets are lost."""
    killed: tuple[int, ...] = ()

    @property
    def hits_clients(self) -> bool:
        return bool(self.killed) or any(source == CLIENT_HOST_OCTET for source, _ in self.cut)


def apart(*pairs: tuple[int, int]) -> Fault:
    return Fault(cut=(*pairs, *(pair[::-1] for pair in pairs)))


FAULTS = (
    apart((1, 2)),
    apart((1, 2), (1, 3)),
    Fault(cut=((1, 2), (3, 2))),
    apart((1, 2), (1, 3), (2, 3)),
    Fault(cut=(*apart((1, 3), (2, 3)).cut, (CLIENT_HOST_OCTET, 1), (CLIENT_HOST_OCTET, 2))),
    *(Fault(killed=pair) for pair in itertools.combinations((1, 2, 3), 2)),
)
"""The hosts are alike, so one cut stands for its mirror images."""


class Period(NamedTuple):
    """When a fault began, when the clients must have recovered from it, and when it ended."""

    fault: Fault
    began_s: float
    recovered_s: float
    ended_s: float


Change = Callable[[str, str], object]


class Shopper:
    """Adds new articles to the carts in turn, and removes every third. `run` belongs in a thread."""

    def __init__(self, name: str, add: Change, remove: Change) -> None:
        self.name = name
        self._add, self._remove = add, remove
        self.kept: set[tuple[str, str]] = set()
        self.removed: set[tuple[str, str]] = set()
        self.added_s: list[float] = []
        self.failures: list[tuple[float, Exception]] = []
        """The time and error of each addition that failed."""

    def run(self, stop: threading.Event) -> None:
        for number in itertools.takewhile(lambda _: not stop.wait(0.1), itertools.count()):
            item = CARTS[number % len(CARTS)], f"{self.name}{number}"
            try:
                self._add(*item)
            except (quorate.QuorateError, RedisError) as error:
                self.failures.append((time.monotonic(), error))
                continue
            self.added_s.append(time.monotonic())
            if number % 3:
                self.kept.add(item)
            else:
                self._try_to_remove(item)

    def _try_to_remove(self, item: tuple[str, str]) -> None:
        try:
            if self._remove(*item):  # A host that has not seen the article removes nothing.
                self.removed.add(item)
        except quorate.QuorateError, RedisError:
            pass


async def suffer(fault: Fault, network: Namespaces, hosts: list[Host]) -> Period:
    """Begin and end `fault`, and wait until the cluster is healthy."""
    killed, began_s = [hosts[number - 1] for number in fault.killed], time.monotonic()
    await asyncio.gather(*(network.cut(*pair) for pair in fault.cut), *(asyncio.to_thread(one.kill) for one in killed))
    recovered_s = time.monotonic() + RECOVERY_S
    await asyncio.sleep(FAULT_S)
    period = Period(fault, began_s, recovered_s, time.monotonic())
    await network.heal()
    for host in killed:
        host.start()
    for host in hosts:
        await host.wait_ready()
    return period


async def start_hosts(folder: Path, network: Namespaces, stack: AsyncExitStack) -> list[Host]:
    hosts = new_hosts(folder, network, (2, 2, 2), as_redis=False, password=PASSWORD)
    for host in hosts:
        stack.callback(host.kill)
        host.start()
    for host in hosts:
        await host.wait_ready()
    for bucket in "carts", "baskets":
        await hosts[0].run("bucket", "set", bucket, "when_alone=accept")
    return hosts


async def shop_through_faults(folder: Path, network: Namespaces, stack: AsyncExitStack) -> None:
    hosts = await start_hosts(folder, network, stack)
    balancer = stack.enter_context(running_haproxy([Server(f"{host.ip}:7400") for host in hosts], folder))
    redis = stack.enter_context(Redis("127.0.0.1", balancer.redis_port, password=PASSWORD, retry=Retry(NoBackoff(), 0)))
    db = stack.enter_context(quorate.connect(f"{hosts[0].ip}:7400", PASSWORD))
    carts, baskets = db.bucket("carts"), db.bucket("baskets", type=set[str], merge=set.union)
    shoppers = whole, direct, balanced = (
        Shopper(
            "whole",
            lambda cart, one: baskets.update(cart, lambda old: {*(old or ()), one}, may_start_empty=True),
            lambda cart, one: 0,  # A union cannot remove.
        ),
        Shopper("direct", lambda cart, one: carts.set(cart).add(one), lambda cart, one: carts.set(cart).remove(one)),
        Shopper(
            "balanced",
            lambda cart, one: redis.sadd(f"carts:{cart}", one),
            lambda cart, one: redis.srem(f"carts:{cart}", one),
        ),
    )

    stop = threading.Event()
    shopping = asyncio.gather(*(asyncio.to_thread(one.run, stop) for one in shoppers))
    try:
        periods = [await suffer(fault, network, hosts) for fault in FAULTS]
    finally:
        stop.set()
        await shopping

    assert whole.kept <= {(cart, one) for cart in CARTS for one in baskets.get(cart).value}
    assert direct.removed and balanced.removed
    for host in hosts:
        with Redis(host.ip, 7400, password=PASSWORD, decode_responses=True) as reader:
            items = {(cart, one) for cart in CARTS for one in reader.smembers(f"carts:{cart}")}
        assert direct.kept | balanced.kept <= items and items.isdisjoint(direct.removed | balanced.removed)

    assert whole.failures == []
    for at_s, error in direct.failures:
        assert isinstance(error, quorate.OutcomeUnknown)
        assert any(one.fault.hits_clients and one.began_s < at_s < one.recovered_s for one in periods), error
    for fault, _, recovered_s, ended_s in periods:
        assert [error for at_s, error in balanced.failures if recovered_s < at_s < ended_s] == [], fault
        assert all(any(recovered_s < at_s < ended_s for at_s in one.added_s) for one in shoppers), fault


@pytest.mark.timeout(900)
def test_carts_take_additions_through_every_cut_and_the_loss_of_any_two_hosts(tmp_path: Path) -> None:
    async def run() -> None:
        async with AsyncExitStack() as stack:
            await shop_through_faults(tmp_path, stack.enter_context(namespaces(3, delays=False)), stack)

    try:
        asyncio.run(run())
    except Skipped as reason:
        pytest.skip(str(reason))
