"""While nodes catch up after a failure, requests wait for them, and errors blame no node that is up."""

from typing import Any

import pytest

from quorate.dynamo.quorum.messages import Write
from quorate.dynamo.requests import GetRequest, GetResult
from quorate.dynamo.ring.buckets import BucketProperties
from quorate.dynamo.store.bootstrap import HINT_POLL_INTERVAL_MS
from quorate.node.admin.reports.readiness import MEMBER_WAIT_MS
from tests.support.clusters.membership_cluster import MembershipCluster
from tests.support.protocols.cluster_client import call
from tests.support.scenarios.indexed_bucket import KEYS, create_index, fill_bucket, put

pytestmark = pytest.mark.cheap_cases

AWAY = 5


def five_nodes(**properties: Any) -> MembershipCluster:
    """Return a cluster with an index and a feed, whose `replicas` and `others` are those of `key_elsewhere`."""
    cluster = MembershipCluster(5, defaults=BucketProperties(**properties))
    cluster.world.run(3_000)
    create_index(cluster)
    call(cluster, "KV.FEED", "ON", "b")
    call(cluster, "KV.BUCKET", "hinted", "strict=false")
    cluster.world.run(500)
    cluster.follow_key(key_elsewhere(cluster).encode())
    return cluster


def key_elsewhere(cluster: MembershipCluster) -> str:
    """Return the first key of which `AWAY` is not a replica."""
    return next(key for key in KEYS if AWAY not in cluster.preference_list(key.encode())[0])


def come_back_slowly(cluster: MembershipCluster, late_ms: int) -> None:
    """Reconnect `AWAY`, whose hints for all other nodes arrive only after `late_ms`."""
    cluster.postpones = lambda sender, target, message: late_ms if sender == AWAY and isinstance(message, Write) else 0
    cluster.heal()
    cluster.run_until(lambda: nodes_catching_up(cluster) == [1, 2, 3, 4], "all await hints", 1_000, step_ms=1)


def collect_hints_while_away(cluster: MembershipCluster) -> None:
    cluster.isolate(AWAY)
    cluster.world.run(1_000)
    for key in KEYS[:8]:
        assert isinstance(call(cluster, "KV.PUT", f"hinted:{key}", "v", "W", 1, node=AWAY), bytes)


def nodes_catching_up(cluster: MembershipCluster) -> list[int]:
    return [number for number in range(1, AWAY) if cluster.nodes[number].bootstrap.may_lack_keys(0, 3)]


def test_nodes_answer_again_as_soon_as_their_hints_are_delivered() -> None:
    cluster = five_nodes()
    collect_hints_while_away(cluster)
    come_back_slowly(cluster, 20)
    cluster.world.run(HINT_POLL_INTERVAL_MS / 5)
    assert nodes_catching_up(cluster) == []


@pytest.mark.sample(4)
@pytest.mark.parametrize("strict", [False, True], ids=["sloppy", "strict"])
@pytest.mark.parametrize("at_replica", [False, True], ids=["forwarded", "at a replica"])
@pytest.mark.parametrize(
    ("before", "line", "reply"),
    [
        ("", "GET @", None),
        ("", "MGET @ @", [None, None]),
        ("", "EXPIRE @ 5", 0),
        ("", "HDEL @ f", 0),
        ("", "APPEND @ v", 1),
        ("", "INCR @", 1),
        ("INCR @", "INCR @", 2),
        ("SET @ v", "SET @ w", b"OK"),
        ("SET @ v", "DEL @", 1),
        ("SET @ v", "EXPIRE @ 5", 1),
        ("SET @ v", "GETDEL @", b"v"),
        ("SADD @ m", "SPOP @", b"m"),
        ("HSET @ f v", "HSET @ g v", 1),
        ("HSET @ f v", "DEL @", 1),
        ("", "SCAN 0 MATCH b:* COUNT 100", [b"0", []]),
        ("", "KV.QUERY b n", [b"", []]),
    ],
)
def test_a_request_waits_for_replicas_that_are_catching_up(
    strict, at_replica, before: str, line: str, reply: Any
) -> None:
    cluster = five_nodes(strict=strict)
    node = (cluster.replicas if at_replica else [one for one in cluster.others if one != AWAY])[0]
    if before:
        call(cluster, *before.replace("@", f"b:{key_elsewhere(cluster)}").split(), node=node)
    collect_hints_while_away(cluster)
    come_back_slowly(cluster, 400)
    assert call(cluster, *line.replace("@", f"b:{key_elsewhere(cluster)}").split(), node=node) == reply


def test_a_strict_put_waits_for_two_lagging_replicas_if_the_third_is_down() -> None:
    cluster = five_nodes(strict=True)
    first, _, third = cluster.replicas
    collect_hints_while_away(cluster)
    come_back_slowly(cluster, 400)
    cluster.kill(third)
    assert call(cluster, "SET", f"b:{key_elsewhere(cluster)}", "v", node=first) == b"OK"


def test_a_strict_increment_is_not_applied_if_it_times_out_while_replicas_catch_up() -> None:
    cluster = five_nodes(strict=True)
    collect_hints_while_away(cluster)
    come_back_slowly(cluster, 2_000)
    assert str(call(cluster, "INCR", f"b:{key_elsewhere(cluster)}")).startswith("UNAVAILABLE")
    cluster.world.run(2_000)
    assert call(cluster, "INCR", f"b:{key_elsewhere(cluster)}") == 1


def test_a_reconnecting_node_is_not_ready_until_all_its_links_are_back() -> None:
    cluster = five_nodes()
    cluster.world.run(MEMBER_WAIT_MS)
    cluster.isolate(AWAY)
    cluster.cut_links -= {(AWAY, 1), (1, AWAY)}
    cluster.connect(1, AWAY)
    cluster.world.run(200)
    assert "n2, n3, n4" in cluster.nodes[AWAY].unready_reason()
    cluster.heal()
    cluster.world.run(200)
    assert cluster.nodes[AWAY].unready_reason() == ""


def test_batched_reads_and_feeds_wait_for_replicas_that_catch_up() -> None:
    cluster = five_nodes()
    collect_hints_while_away(cluster)
    come_back_slowly(cluster, 400)
    results: list[Any] = []
    for key in KEYS:
        cluster.nodes[1].get(GetRequest(b"b", key.encode()), results.append)
    assert call(cluster, "KV.CHANGES", "b")[1:] == [[], 0]
    cluster.world.run(200)
    assert [isinstance(result, GetResult) and not result.found for result in results] == [True] * len(KEYS)


@pytest.mark.every_case
@pytest.mark.parametrize("command", [("GET",), ("KV.DEL",)], ids=lambda words: words[0])
def test_a_request_that_waits_for_catch_up_sees_hinted_writes(command: tuple[str]) -> None:
    cluster = five_nodes()
    collect_hints_while_away(cluster)
    name = f"b:{key_elsewhere(cluster)}"
    assert isinstance(call(cluster, "KV.PUT", name, "hinted", "W", 1, node=AWAY), bytes)
    come_back_slowly(cluster, 400)
    reply = call(cluster, *command, name, node=cluster.replicas[0])
    assert isinstance(reply, bytes)
    cluster.world.run(1_000)
    assert call(cluster, "GET", name) == (reply if command == ("GET",) else None)


@pytest.mark.sample(2)
@pytest.mark.parametrize("line", ["GET @", "HDEL @ f", "SCAN 0 MATCH b:*"])
def test_a_redis_command_outlasts_a_slow_catch_up(line: str) -> None:
    cluster = five_nodes()
    collect_hints_while_away(cluster)
    cluster.talking = set(cluster.nodes)
    come_back_slowly(cluster, 4_000)
    began_ms = cluster.world.now_ms
    assert not isinstance(call(cluster, *line.replace("@", f"b:{key_elsewhere(cluster)}").split()), Exception)
    assert cluster.world.now_ms - began_ms > 3_900


@pytest.mark.sample(2)
@pytest.mark.parametrize("line", ["KV.GET @ TIMEOUT 1000", "KV.QUERY b n", "KV.CHANGES b"])
def test_a_timeout_error_does_not_report_lagging_replicas_as_down(line: str) -> None:
    cluster = five_nodes()
    collect_hints_while_away(cluster)
    come_back_slowly(cluster, 4_000)
    began_ms = cluster.ports[1].monotonic_ms()
    error = str(call(cluster, *line.replace("@", f"b:{key_elsewhere(cluster)}").split()))
    assert 700 < cluster.ports[1].monotonic_ms() - began_ms <= 1_010
    assert error.startswith("UNAVAILABLE") and "catching up" in error and "no answer" not in error


@pytest.mark.sample(1)
@pytest.mark.parametrize("line", ["GET @", "KV.QUERY b n"])
def test_a_request_does_not_wait_for_replicas_that_are_down(line: str) -> None:
    cluster = five_nodes()
    up, *down = cluster.replicas
    for number in down:
        cluster.kill(number)
    began_ms = cluster.ports[up].monotonic_ms()
    error = str(call(cluster, *line.replace("@", f"b:{key_elsewhere(cluster)}").split(), node=up))
    assert cluster.ports[up].monotonic_ms() - began_ms < 50
    assert error.endswith(f"(no answer from n{min(down)}, n{max(down)})")


def _with_two_nodes_down(conflicts: str) -> tuple[MembershipCluster, int, list[str]]:
    """A filled cluster, a node that is up, and the keys that the remaining replicas can serve."""
    cluster = five_nodes(conflicts=conflicts, strict=conflicts == "none")
    fill_bucket(cluster)
    cluster.world.run(200)
    up, *down = cluster.replicas
    for number in down:
        cluster.kill(number)
    lost = [key for key in KEYS if set(down) <= set(cluster.preference_list(key.encode())[0])]
    return cluster, up, [key for key in KEYS if conflicts != "none" or key not in lost]


@pytest.mark.every_case
@pytest.mark.parametrize("conflicts", ["siblings", "none"])
def test_a_partial_query_returns_the_results_of_the_reachable_replicas(conflicts: str) -> None:
    cluster, node, readable = _with_two_nodes_down(conflicts)
    assert str(call(cluster, "KV.QUERY", "b", "n", node=node)).startswith("UNAVAILABLE")
    cursor, found = "", []
    while cursor or not found:
        following, keys, incomplete = call(
            cluster, "KV.QUERY", "b", "n", "PARTIAL", "LIMIT", 7, "CURSOR", cursor, node=node
        )
        assert incomplete == 1
        cursor, found = following.decode(), found + [key.decode() for key in keys]
    assert found == readable
    cluster.come_back(*cluster.replicas[1:])
    cluster.world.run(3_000)
    assert call(cluster, "KV.QUERY", "b", "n", "PARTIAL") == [b"", [key.encode() for key in KEYS], 0]


@pytest.mark.every_case
@pytest.mark.parametrize("conflicts", ["siblings", "none"])
@pytest.mark.parametrize("later", [("PARTIAL",), ()], ids=["stays partial", "becomes whole"])
def test_a_partial_feed_continues_and_later_delivers_the_skipped_keys(conflicts: str, later: tuple[str, ...]) -> None:
    cluster, node, readable = _with_two_nodes_down(conflicts)
    cursor = ""

    def catch_up(*options: str) -> tuple[list[str], list[int]]:
        nonlocal cursor
        found: set[str] = set()
        for _ in range(50):
            reply = call(cluster, "KV.CHANGES", "b", "CURSOR", cursor, "LIMIT", 7, *options, node=node)
            cursor, found = reply[0].decode(), found | {row[0].decode() for row in reply[1]}
            if not reply[2]:
                return sorted(found), reply[3:]
        raise AssertionError("the feed does not end")

    assert str(call(cluster, "KV.CHANGES", "b", node=node)).startswith("UNAVAILABLE")
    assert catch_up("PARTIAL") == (readable, [1])
    assert catch_up("PARTIAL") == ([], [1])
    assert put(cluster, readable[0], 99, node=node) == b"OK"
    assert catch_up("PARTIAL") == (readable[:1], [1])
    cluster.come_back(cluster.replicas[1])
    cluster.world.run(3_000)
    assert catch_up(*later) == (KEYS, [0] * len(later))
    assert catch_up(*later) == ([], [0] * len(later))
