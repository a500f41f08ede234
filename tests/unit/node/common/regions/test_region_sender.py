"""Other regions get each type promptly, and only its changes."""

from itertools import product
from random import Random

import pytest

from tests.support.clusters.narrow_cluster import NarrowCluster

pytestmark = pytest.mark.extended
WRITES = ["HSET b:k {n} {v}", "SADD b:k {v}", "ZADD b:k {n} {v}", "APPEND b:k {v}", "PFADD b:k {v}"]
KINDS = ["conflicts=siblings", "conflicts=none"]
CASES = [*product(KINDS, WRITES), (KINDS[1], "RPUSH b:k {v}"), (KINDS[1], "XADD b:k * f {v}")]


def two_regions(kind: str) -> NarrowCluster:
    cluster = NarrowCluster(5e6, kind, anti_entropy=False)
    cluster.until_steady()
    return cluster


def record_bytes(cluster: NarrowCluster) -> int:
    return sum(cluster.bytes_by_kind[one] for one in ("FarWrite", "FarEdits", "PagesPush", "PagesReply", "Fragment"))


@pytest.mark.sample(2)
@pytest.mark.parametrize(("kind", "write"), CASES)
def test_a_busy_key_arrives_promptly_without_fetches(kind: str, write: str) -> None:
    cluster = two_regions(kind)
    random = Random(1)
    for number in range(200):
        assert not isinstance(cluster.call(1, write.format(n=number, v=random.randbytes(100).hex())), Exception)
        cluster.world.run(10)
    cluster.world.run(400)
    assert len(set(cluster.bodies(b"k"))) == 1
    assert not cluster.bytes_by_kind["PagesAsk"]
    assert record_bytes(cluster) < 200 * (3_000 if write.startswith("PFADD") else 1_000)


@pytest.mark.sample(1)
@pytest.mark.parametrize("count", [20, 200])
def test_a_collection_that_both_regions_write_converges_promptly(count: int) -> None:
    cluster = two_regions(KINDS[0])
    for number in range(count):
        cluster.call(1 + number % 2, f"HSET b:k {number} {'v' * 100}; wait 10")
    cluster.world.run(600)
    assert cluster.call(1, "HLEN b:k") == cluster.call(2, "HLEN b:k") == count


@pytest.mark.sample(2)
@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize(
    ("first", "change"),
    [
        pytest.param("SET b:k " + Random(1).randbytes(20_000).hex(), "EXPIRE b:k 1000", id="expire"),
        pytest.param("HSET b:k " + " ".join(f"f{n} {n}" for n in range(100)), "HINCRBY b:k f50 1", id="100"),
        pytest.param("HSET b:k " + " ".join(f"f{n} {n}" for n in range(3000)), "HINCRBY b:k f50 1", id="3000"),
    ],
)
def test_a_small_change_of_a_large_value_sends_little(kind: str, first: str, change: str) -> None:
    cluster = two_regions(kind)
    cluster.call(1, f"{first}; wait 2000")
    cluster.bytes_by_kind.clear()
    for _ in range(10):
        cluster.call(1, f"{change}; wait 400")
    assert len(set(cluster.bodies(b"k"))) == 1
    assert 0 < record_bytes(cluster) < 10 * 1_500


def test_writes_that_wait_for_a_lost_version_become_one_hint() -> None:
    cluster = two_regions(KINDS[0])
    cluster.call(1, "SADD b:k " + " ".join(map(str, range(300))) + "; SADD b:k a; SADD b:k b")
    cluster.isolate(*cluster.far)
    cluster.world.run(20_000)
    assert cluster.counter("hints_kept") == 1
    cluster.heal()
    assert cluster.call(2, "wait 2000; SCARD b:k") == 302
