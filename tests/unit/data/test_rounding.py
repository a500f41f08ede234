"""No increment is lost to rounding in a counter's partial sums."""

import pytest

from tests.support.clusters.redis_cluster import RedisCluster

pytestmark = pytest.mark.cheap_cases

LARGE_INTEGER = 2**60


@pytest.mark.sample(2)
@pytest.mark.parametrize("conflicts", ["siblings", "none"])
@pytest.mark.parametrize(("add", "element", "read"), [("INCRBY", "b:k", "GET"), ("HINCRBY", "b:k f", "HGET")])
def test_large_integer_increments_stay_exact_after_fractional_increments(
    conflicts: str, add: str, element: str, read: str
) -> None:
    cluster = RedisCluster(f"conflicts={conflicts}")
    cluster.call(cluster.first, f"{add}FLOAT {element} 0.5; {add}FLOAT {element} 0.5; {add} {element} {LARGE_INTEGER}")
    assert cluster.call(cluster.first, f"{add} {element} 1") == LARGE_INTEGER + 2
    assert cluster.call(cluster.second, f"{read} {element}") == b"%d" % (LARGE_INTEGER + 2)


def test_an_increment_that_would_lose_precision_in_a_float_counter_is_refused() -> None:
    cluster = RedisCluster()
    reply = cluster.call(cluster.first, f"SET b:k 0.5; INCRBYFLOAT b:k 0.5; INCRBY b:k {LARGE_INTEGER + 1}")
    assert "overflow" in str(reply)
    assert cluster.call(cluster.second, "GET b:k") == b"1"


@pytest.mark.sample(1)
@pytest.mark.parametrize("amounts", [(0.1, 0.2, 0.3), (1e17, -1e17, 1), (1e6, -1e6, 0.1, 0.2)])
@pytest.mark.parametrize("members", [1, 200])
def test_a_score_in_a_conflicts_none_bucket_is_the_same_alone_and_in_a_transaction(
    amounts: tuple[float, ...], members: int
) -> None:
    cluster = RedisCluster("conflicts=none")
    score, *increments = amounts
    for key in ("b:alone", "b:multi"):
        cluster.call(cluster.first, f"ZADD {key} " + " ".join([f"{score} m{number}" for number in range(members)]))
    for amount in increments:
        score += amount
        assert float(cluster.call(cluster.first, f"ZINCRBY b:alone {amount} m0")) == score
        assert (
            float(cluster.call(cluster.first, f"MULTI; ZINCRBY b:multi {amount} m0; EXEC; ZSCORE b:multi m0")) == score
        )
    assert cluster.call(cluster.second, f"ZRANGEBYSCORE b:alone {score} {score}") == [b"m0"]
