"""A write with a context resets exactly the increments that were read, even if their totals do not fit into a token."""

import pytest

from quorate.values.crdt.sums import CONTEXT_SUMS_MAX
from tests.support.clusters.redis_cluster import RedisCluster

pytestmark = pytest.mark.cheap_cases

# Each makes a hash whose context cannot carry the total of the field `a`, which is 120.
HASH_SETUP_COMMANDS = {
    "large": "HINCRBY b:k a 120; HSET b:k " + " ".join(f"f{number} v" for number in range(CONTEXT_SUMS_MAX + 1)),
    "paged": "HINCRBY b:k a 120; HSET b:k " + " ".join(f"f{number} v" for number in range(300)),
    "long names": "HINCRBY b:k a 120; " + "; ".join(f"HINCRBY b:k {str(number) * 900} 1" for number in range(9)),
}
each_hash = pytest.mark.parametrize("commands", HASH_SETUP_COMMANDS.values(), ids=HASH_SETUP_COMMANDS)


def read_context(cluster: RedisCluster, commands: str) -> str:
    return str(cluster.call(cluster.first, f"{commands}; KV.GET b:k")[0].decode())


@each_hash
def test_a_write_with_a_partial_context_is_refused_if_a_counter_has_grown_since_the_read(commands: str) -> None:
    cluster = RedisCluster()
    context = read_context(cluster, commands)
    assert isinstance(cluster.call(cluster.first, f"HINCRBY b:k a 3; KV.DEL b:k CTX {context}"), Exception)
    assert cluster.call(cluster.first, "HGET b:k a") == b"123"
    assert cluster.call(cluster.first, f"KV.DEL b:k CTX {cluster.context()}; EXISTS b:k") == 0


def test_a_partial_context_stays_refused_after_the_hash_shrinks() -> None:
    cluster = RedisCluster()
    context = read_context(cluster, HASH_SETUP_COMMANDS["large"])
    cluster.call(cluster.first, "HDEL b:k " + " ".join(f"f{number}" for number in range(50)))
    assert isinstance(cluster.call(cluster.first, f"HINCRBY b:k a 3; KV.DEL b:k CTX {context}"), Exception)


@pytest.mark.sample(1)
@each_hash
@pytest.mark.parametrize("conflicts", ["siblings", "lww"])
def test_an_increment_on_the_other_side_of_a_partition_does_not_revive_reset_counts(
    commands: str, conflicts: str
) -> None:
    cluster = RedisCluster(f"conflicts={conflicts}")
    cluster.on_both_sides(f"KV.DEL b:k CTX {read_context(cluster, commands)}", "HINCRBY b:k a 3")
    assert cluster.call(cluster.second, "HGETALL b:k") == [b"a", b"3"]


@pytest.mark.extended
@each_hash
def test_an_outdated_coordinator_fetches_the_counter_total_before_a_reset(
    commands: str,
) -> None:
    cluster = RedisCluster()
    cluster.muted.add(cluster.second)
    context = read_context(cluster, commands)
    cluster.muted.clear()
    cluster.cut(cluster.first, cluster.second)
    cluster.cut(cluster.fallback, cluster.second)
    cluster.on_both_sides(f"KV.DEL b:k CTX {context}", "HINCRBY b:k a 3")
    assert cluster.call(cluster.second, "HGETALL b:k") == [b"a", b"3"]


@each_hash
def test_a_coordinator_that_cannot_fetch_the_counter_total_refuses_the_write(commands: str) -> None:
    cluster = RedisCluster()
    cluster.part(cluster.second, cluster.fallback)
    context = read_context(cluster, commands)
    assert isinstance(cluster.call(cluster.second, f"KV.DEL b:k CTX {context}"), Exception)
    cluster.call(cluster.first, "HINCRBY b:k a 3")
    cluster.heal()
    assert cluster.call(cluster.second, "wait 5000; HGET b:k a") == b"123"


def settled_contexts_and_values(cluster: RedisCluster) -> list[object]:
    """The context and value of the key, as each node reads it once the cluster is at rest."""
    cluster.heal()
    cluster.world.run(3_000)
    return [cluster.call(node, "KV.GET b:k R 3") for node in cluster.nodes]


@pytest.mark.sample(1)
@each_hash
@pytest.mark.parametrize(("conflicts", "write"), [("siblings", "KV.PUT b:k text"), ("lww", "KV.DEL b:k")])
@pytest.mark.parametrize("cause", ["grown", "cut off"])
def test_a_refused_context_changes_nothing_and_a_fresh_context_works(
    commands: str, conflicts: str, write: str, cause: str
) -> None:
    cluster = RedisCluster(f"conflicts={conflicts}")
    if cause == "cut off":
        cluster.part(cluster.second, cluster.fallback)
    context = read_context(cluster, commands)
    if cause == "grown":
        cluster.call(cluster.first, "HINCRBY b:k a 3")
    before = cluster.call(cluster.first, "KV.GET b:k")
    assert "read the key again" in str(cluster.call(cluster.second, f"{write} CTX {context}"))
    assert settled_contexts_and_values(cluster) == [before] * len(cluster.nodes)
    after = cluster.call(cluster.second, f"{write} CTX {cluster.context()}; GET b:k")
    assert after == (b"text" if "PUT" in write else None)


@each_hash
def test_a_cut_off_coordinator_accepts_the_context_of_its_own_read(commands: str) -> None:
    cluster = RedisCluster()
    read_context(cluster, commands)
    cluster.part(cluster.second, cluster.fallback)
    context = read_context(cluster, "HINCRBY b:k a 3")
    assert "read the key again" in str(cluster.call(cluster.second, f"KV.DEL b:k CTX {context}"))
    assert isinstance(cluster.call(cluster.second, f"KV.DEL b:k CTX {cluster.context()}"), bytes)
    settled_contexts_and_values(cluster)
    assert cluster.call(cluster.first, "HGETALL b:k") == [b"a", b"3"]


@each_hash
def test_subtracting_the_value_that_was_read_keeps_later_increments(commands: str) -> None:
    cluster = RedisCluster()
    context = read_context(cluster, commands)
    assert "HINCRBY" in str(cluster.call(cluster.first, f"HINCRBY b:k a 3; KV.DEL b:k CTX {context}"))
    assert cluster.call(cluster.second, "HINCRBY b:k a -120") == 3


def test_the_context_of_a_deleted_hash_includes_its_counter_resets() -> None:
    cluster = RedisCluster("w=1", "r=1")
    third = cluster.preference_list(b"k")[0][2]
    cluster.call(cluster.first, "HINCRBY b:k a 120")
    cluster.part(cluster.first)
    cluster.part(third)
    context = cluster.call(cluster.second, "DEL b:k; KV.GET b:k")[0].decode()
    cluster.kill(cluster.second)
    cluster.call(third, f"KV.PUT b:k text CTX {context}")
    cluster.call(cluster.first, "wait 10; HINCRBY b:k a 3")
    cluster.heal()
    assert cluster.call(third, "wait 5000; HGET b:k a") == b"3"
