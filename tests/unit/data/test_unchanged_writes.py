"""A write that leaves the value unchanged restarts the bucket's `ttl`. Without a `ttl`, it does not fail a WATCH."""

import pytest

from tests.support.clusters.redis_cluster import RedisCluster
from tests.support.protocols.cluster_client import session_of
from tests.support.protocols.resp_session import command

pytestmark = pytest.mark.cheap_cases

MERGING_COMMANDS = ["SADD @ a", "HSET @ a 1", "ZADD @ 1 a", "INCRBY @ 0", "SETRANGE @ 0 a", "PFADD @ a", "PFMERGE @"]
BITMAP_COMMANDS = ["SETBIT @ 3 1", "BITFIELD @ SET u4 0 5"]


@pytest.mark.extended
@pytest.mark.sample(1)
@pytest.mark.parametrize("conflicts", ["siblings", "lww", "none"])
@pytest.mark.parametrize(("before", "after"), [(100, 100), (0, 100), (100, 0)])
def test_rewriting_the_same_value_renews_the_buckets_ttl(conflicts: str, before: int, after: int) -> None:
    cluster = RedisCluster(f"conflicts={conflicts} ttl={before}")
    lines = MERGING_COMMANDS
    if conflicts == "none":
        lines = [
            *MERGING_COMMANDS,
            *BITMAP_COMMANDS,
            *[f"MULTI; {line}; EXEC" for line in MERGING_COMMANDS + BITMAP_COMMANDS],
        ]
    for number, line in enumerate(lines):
        cluster.call(cluster.first, line.replace("@", f"b:{number}"))
        cluster.call(cluster.first, f"{line}; EXPIRE @ 500".replace("@", f"b:own{number}"))
    cluster.call(cluster.first, f"KV.BUCKET b ttl={after}; wait 10000")
    for key, ttl in (("b:", after or -1), ("b:own", 490)):
        for number, line in enumerate(lines):
            found = cluster.call(cluster.second, f"{line}; TTL @".replace("@", f"{key}{number}"))
            assert found == pytest.approx(ttl, abs=2), (key, line)


@pytest.mark.parametrize("line", ["PFADD b:k a", "SETBIT b:k 3 1"])
def test_rewriting_the_same_value_without_a_ttl_does_not_fail_a_watch(line: str) -> None:
    cluster = RedisCluster("conflicts=none")
    assert cluster.call(cluster.first, f"{line}; WATCH b:k; {line}; MULTI; EXISTS b:k; EXEC") == [1]


def test_a_watch_fails_exactly_if_a_command_has_changed_the_key() -> None:
    cluster = RedisCluster("conflicts=none")
    cases = {
        "SADD @ a b": (
            ["SADD @ a", "SADD @o a; SMOVE @o @ a", "MULTI; SADD @ a; SET @z 1; EXEC"],
            [
                "SADD @ a c",
                *[
                    f"MULTI; {undone}{other}; EXEC"
                    for undone in ("SREM @ a; SADD @ a", "SADD @ c; SREM @ c", "EXPIRE @ 50; PERSIST @")
                    for other in ("", "; SET b:a 1")
                ],
            ],
        ),
        "ZADD @ 1 a": (["ZADD @ 1 a", "ZADD @ XX 1 a", "ZINCRBY @ 0 a"], ["ZADD @ 2 a", "ZINCRBY @ 1 a"]),
        "SET @ v": (["SETNX @ w", "EXPIRE @ 5 XX"], ["SET @ v", "MULTI; EXPIRE @ 50; PERSIST @; EXEC"]),
        "SET @o v": (["DEL @ @o", "DEL @ @p"], []),
    }
    watcher, number = session_of(cluster, cluster.second), 0
    for setup, (idle, changing) in cases.items():
        for line in idle + changing:
            number += 1
            cluster.call(cluster.first, setup.replace("@", f"b:k{number}"))
            watcher.connection.data_received(command("WATCH", f"b:k{number}"))
            cluster.world.run(20)
            cluster.call(cluster.first, line.replace("@", f"b:k{number}"))
            watcher.connection.data_received(command("MULTI") + command("ECHO", "done") + command("EXEC"))
            cluster.world.run(50)
            assert watcher.replies()[-1] == ([b"done"] if line in idle else None), line


@pytest.mark.parametrize("conflicts", ["siblings", "lww"])
def test_an_outdated_coordinator_does_not_skip_adding_a_deleted_element(conflicts: str) -> None:
    cluster = RedisCluster(f"conflicts={conflicts} strict=true ttl=100")
    cluster.call(cluster.first, "PFADD b:k a b c; wait 50; PING")
    context = cluster.context()
    cluster.muted.add(cluster.first)
    assert not isinstance(cluster.call(cluster.second, f"KV.DEL b:k CTX {context}"), Exception)
    cluster.muted.clear()
    assert cluster.call(cluster.first, "PFADD b:k a") == 1
    assert cluster.counter("cell_writes_in_two_rounds") == 1
    assert [cluster.call(cluster.second, line) for line in ("PFCOUNT b:k", "TTL b:k")] == [1, 100]


@pytest.mark.sample(1)
@pytest.mark.parametrize("conflicts", ["siblings", "lww"])
def test_only_the_element_that_was_added_again_survives_a_concurrent_delete(conflicts: str) -> None:
    cluster = RedisCluster(f"conflicts={conflicts} ttl=100")
    cluster.call(cluster.first, "PFADD b:k a b c")
    cluster.on_both_sides("DEL b:k", "PFADD b:k a")
    assert cluster.call(cluster.second, "PFCOUNT b:k") == 1
    assert cluster.call(cluster.first, "PFADD b:k d; PFCOUNT b:k") == 2
