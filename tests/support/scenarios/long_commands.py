"""Measures how much work a long command does in one turn of the event loop."""

from collections.abc import Callable, Iterator
from importlib import import_module
from typing import Any

import pytest

from quorate.base.failure import Failure
from quorate.dynamo.requests import PutResult
from quorate.values.pages.page_set import PageSet
from quorate.values.requests import DataWrite
from tests.support.clusters.small_cluster import SmallCluster
from tests.support.protocols.cluster_client import ClusterClient

PageCounter = Callable[[SmallCluster], list[int]]


@pytest.fixture
def pages_per_turn(monkeypatch: pytest.MonkeyPatch) -> PageCounter:
    """Count the distinct pages that each callback of a cluster reads or creates. Unlike timing, this is exact."""
    used: set[bytes] = set()
    find, make = PageSet.find, PageSet.make
    monkeypatch.setattr(PageSet, "find", lambda self, page: used.add(page) or find(self, page))
    monkeypatch.setattr(PageSet, "make", lambda *given: used.add(page := make(*given)) or page)

    def watch(cluster: SmallCluster) -> list[int]:
        counts = [0]

        def count() -> None:
            counts.append(len(used))
            used.clear()

        used.clear()
        cluster.world.before_each_callback(count)
        return counts

    return watch


def while_running(cluster: SmallCluster, redis: ClusterClient, *words: Any) -> Iterator[int]:
    """Send a command, and yield after each millisecond until it has its reply."""
    redis.send(words)
    for number in range(10_000):
        if redis.has_reply():
            return
        yield number
        cluster.world.run(1)


def put_at_coordinator(cluster: SmallCluster, node: int, request: DataWrite) -> PutResult | Failure:
    """Send the put as a forwarded request, so that this replica coordinates it."""
    return cluster.call(lambda reply: cluster.coordinate(node, request, reply, 2_000))


def calls_per_turn(cluster: SmallCluster, monkeypatch: pytest.MonkeyPatch, module: str, *names: str) -> list[int]:
    counts = [0]

    def counted(function: Callable[..., Any]) -> Callable[..., Any]:
        def call(*given: Any) -> Any:
            counts[-1] += 1
            return function(*given)

        return call

    for name in names:
        monkeypatch.setattr(f"{module}.{name}", counted(getattr(import_module(module), name)))
    cluster.world.before_each_callback(lambda: counts.append(0))
    return counts
