"""What the Python clients report when real nodes fail or need a password. tests/smoke has a healthy cluster."""

import asyncio
from collections.abc import Callable
from typing import Any

import pytest

import quorate
import quorate.aio
from quorate.base.errors import CallerError, OutcomeUnknown, QuorateError, Unavailable
from tests.support.processes.cluster import PATIENT_TIMEOUT_MS, Cluster, MakeCluster

pytestmark = pytest.mark.integration


def test_clients_report_a_missing_password(make_cluster: MakeCluster) -> None:
    cluster = make_cluster(nodes=1, engine="memory", password="sesame")
    with pytest.raises(CallerError, match="pass password="):
        quorate.connect(cluster.address(1))
    with pytest.raises(CallerError):
        quorate.connect(cluster.address(1), password="wrong")
    with quorate.connect(cluster.address(1), password="sesame", timeout_ms=PATIENT_TIMEOUT_MS) as client:
        client.bucket("b").put("k", 1)


async def put_many(
    bucket: Any, first: int, count: int, workers: int = 32, fault: Callable[[], None] = lambda: None
) -> dict[int, QuorateError | None]:
    """Put keys from `first` on, from many workers, and return each outcome. `fault` runs when one put has succeeded."""
    outcomes: dict[int, QuorateError | None] = {}
    numbers = iter(range(first, first + count))

    async def work() -> None:
        for number in numbers:
            if number == first + workers:
                fault()
            try:
                await bucket.put(f"k{number}", number)
                outcomes[number] = None
            except QuorateError as error:
                outcomes[number] = error

    await asyncio.gather(*(work() for _ in range(workers)))
    return outcomes


@pytest.mark.parametrize("fault", ["kill", "stop"])
def test_clients_do_not_notice_the_loss_of_one_node_in_three(cluster: Cluster, fault: str) -> None:
    async def main() -> None:
        async with quorate.aio.connect(cluster.addresses, timeout_ms=PATIENT_TIMEOUT_MS) as client:
            bucket = client.bucket("b")
            before = await put_many(bucket, 0, 300)
            victim = cluster.node(2)
            outcomes = before | await put_many(bucket, 300, 1_000, fault=getattr(victim, fault))
            assert [error for error in outcomes.values() if error is not None] == []
            for number in range(0, 1_300, 20):
                assert (await bucket.get(f"k{number}")).value == number

    asyncio.run(main())


def test_the_client_reports_the_true_outcome_of_each_put_while_two_of_three_nodes_are_down(cluster: Cluster) -> None:
    def kill_two() -> None:
        cluster.node(2).kill()
        cluster.node(3).kill()

    async def lose_two() -> dict[int, QuorateError | None]:
        async with quorate.aio.connect(cluster.addresses, timeout_ms=1_000) as client:
            bucket = client.bucket("b")
            await asyncio.gather(*(bucket.put(f"k{n}", n, timeout_ms=PATIENT_TIMEOUT_MS) for n in range(100)))
            outcomes = await put_many(bucket, 100, 400, workers=64, fault=kill_two)
            with pytest.raises(Unavailable, match=r"n2|n3"):
                await bucket.get("k0")
            return outcomes

    outcomes = asyncio.run(lose_two())
    not_done = [n for n, error in outcomes.items() if isinstance(error, Unavailable)]
    assert not_done, "some writes were refused"
    assert {type(error) for error in outcomes.values()} <= {type(None), Unavailable, OutcomeUnknown}
    cluster.restart(2)
    cluster.restart(3)
    with quorate.connect(cluster.address(2), timeout_ms=10_000) as client:
        bucket = client.bucket("b")
        for number, error in outcomes.items():
            found = bucket.get(f"k{number}", r=3)
            if error is None:
                assert found.value == number, "an acknowledged write is there"
            elif isinstance(error, Unavailable):
                assert not found, "what was reported as not done never appears"
