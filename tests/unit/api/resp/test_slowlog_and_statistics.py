"""SLOWLOG, MEMORY USAGE, INFO and KV.TOP."""

from functools import partial
from typing import Any

import pytest

from quorate.base.time_parts import TimeParts
from quorate.interface.reports.activity import NodeHistory, TopDocument
from quorate.interface.reports.bucket_sizes import BucketSize, SizesPage, SizesRequest
from quorate.interface.reports.command_log import LOGGED_ARGUMENTS_MAX, CommandLog
from quorate.node.admin.reports.activity_survey import ActivityReports
from quorate.values.requests import PutRequest
from tests.support.clusters.small_cluster import SmallCluster
from tests.support.protocols.resp_session import Session, command
from tests.support.scenarios.isolated_sessions import Clients
from tests.unit.api.resp.user_sessions import session_of


def info_fields(session: Session, *sections: str) -> dict[str, str]:
    lines = session.call("INFO", *sections).decode().splitlines()
    return dict(line.split(":", 1) for line in lines if ":" in line)


def test_a_command_that_waits_for_replicas_appears_in_the_slow_log() -> None:
    session = Session()
    session.call("SET", "carts:fast", "milk")
    session.store.mode = "held"
    for words in (("GET", "carts:slow"), ("HGET", "carts:slow", "field")):
        session.receive(command(*words))
        session.clock.monotonic += 25
        session.store.release()
        session.scheduler.run()
    entries = session.call("SLOWLOG", "GET")
    assert [entry[2:5] for entry in entries] == [
        [25_000, [b"HGET", b"carts:slow", b"field"], b"127.0.0.1:50000"],
        [25_000, [b"GET", b"carts:slow"], b"127.0.0.1:50000"],
    ]
    assert info_fields(session, "commandstats")["cmdstat_get"].startswith("calls=1,usec=25000,")
    assert (session.call("SLOWLOG", "RESET"), session.call("SLOWLOG", "LEN")) == (b"OK", 0)


def test_the_slow_log_is_bounded_and_has_no_passwords() -> None:
    session = Session(password="sesame")
    session.call("AUTH", "sesame")
    session.call("CONFIG", "SET", "slowlog-log-slower-than", 0, "slowlog-max-len", 3)
    for _ in range(5):
        session.call("SADD", "carts:a", *[b"%d" % number * 500 for number in range(50)])
    session.call("HELLO", 2, "AUTH", "default", "sesame")
    entries = session.call("SLOWLOG", "GET", -1)
    assert len(entries) == 3
    assert "sesame" not in str(entries)
    assert len(entries[1][3]) == LOGGED_ARGUMENTS_MAX
    assert max(map(len, entries[1][3])) < 200


def test_a_flood_of_commands_does_not_displace_the_slowest_one_from_the_slow_log() -> None:
    log = CommandLog()
    log.add(log.usage("eval", False), [b"EVAL"], TimeParts(work_ms=900.0), 1, "", b"")
    for unix_ms in range(1_000):
        log.add(log.usage("hget", False), [b"HGET"], TimeParts(work_ms=11.0), unix_ms, "", b"")
    assert log.slowest(1_000, 1)[0].arguments == [b"EVAL"]


def test_commands_are_counted_by_their_outcome() -> None:
    session = session_of()
    session.call("SET", "carts:a", "milk")
    session.error("SET", "payroll:a", "1")
    session.error("INCR", "carts:a")
    found = info_fields(session, "all")
    assert found["cmdstat_set"].startswith("calls=1,")
    assert found["cmdstat_set"].endswith("rejected_calls=1,failed_calls=0")
    assert found["cmdstat_incr"].endswith("rejected_calls=0,failed_calls=1")
    assert "cmdstat_set" not in info_fields(session)


def test_memory_usage_reports_about_the_size_of_a_keys_contents() -> None:
    session = Session()
    session.call("SET", "carts:a", b"x" * 1_000)
    session.call("HSET", "carts:b", "one", b"x" * 1_000, "two", b"x" * 1_000)
    assert session.call("MEMORY", "USAGE", "carts:a") == 1_001
    assert 2_000 < session.call("MEMORY", "USAGE", "carts:b", "SAMPLES", 0) < 2_020
    assert session.call("MEMORY", "USAGE", "carts:none") is None
    assert "MEMORY USAGE" in session.error("MEMORY", "STATS", "carts:a")


def test_info_keyspace_lists_only_buckets_that_the_user_may_read() -> None:
    session = session_of()
    admin = Session(server=session.server)
    admin.call("AUTH", "sesame")
    page = SizesPage([BucketSize(b"carts", 1, 9), BucketSize(b"payroll", 1, 9)], "")
    session.store.admin.bucket_sizes = lambda request, reply: reply(page)  # type: ignore[method-assign]
    assert info_fields(admin, "keyspace")["db0"].startswith("keys=2,")
    assert info_fields(session, "keyspace")["db0"].startswith("keys=1,")


def test_info_counts_the_keys_with_a_ttl() -> None:
    cluster = SmallCluster(4)
    for number, ttl_ms in enumerate((0, 60_000, 120_000)):
        cluster.call(partial(cluster.nodes[1].put, PutRequest(b"b", b"%d" % number, b"x", w=3, ttl_ms=ttl_ms)))
    [size] = cluster.call(partial(cluster.nodes[2].admin.bucket_sizes, SizesRequest())).buckets
    assert (size.keys, size.expiring) == (3, 2)
    assert 80_000 < size.mean_ttl_ms <= 90_000


@pytest.mark.extended
def test_any_node_reports_the_hot_and_large_keys_of_the_cluster() -> None:
    cluster = SmallCluster(4)
    reports: dict[int, Any] = {
        number: ActivityReports(node.router, CommandLog(), lambda _: NodeHistory([], [], None), node.admin.bucket_sizes)
        for number, node in cluster.nodes.items()
    }
    for size in range(1, 60):
        cluster.put(1, b"key%d" % size, b"x" * 10 * size)
    for number in (2, 3, 4) * 10:
        cluster.get(number, b"key7")
    top: TopDocument = cluster.call(reports[1].top)
    assert (top.hot_keys[0].key, top.missing) == ("key7", [])
    assert top.hot_keys[0].reads_per_s > 20 * top.hot_keys[0].writes_per_s
    cluster.world.run(3_000)
    top = cluster.call(reports[1].top)
    assert top.searched == 1
    assert [one.key for one in top.large_keys[:3]] == ["key59", "key58", "key57"]

    cluster.call(lambda reply: cluster.nodes[2].put(PutRequest(b"b", b"new", b"x" * 20_000), reply))
    cluster.delete(1, b"key59", None)
    cluster.world.run(3_000)
    assert [one.key for one in cluster.call(reports[3].top).large_keys[:2]] == ["new", "key58"]

    first, asked, _ = cluster.preference_list(b"key58")[0]
    cluster.kill(first)
    for _round in range(2):
        cluster.world.run(3_000)
        top = cluster.call(reports[asked].top)
    assert "key58" in [one.key for one in top.large_keys], "another replica takes over the search"


@pytest.mark.parametrize("words", [("SET", "k", "v"), ("LPUSH", "k", "v"), ("INCR", "k")])
def test_the_latency_of_each_write_at_a_leader_is_recorded_once(words) -> None:
    clients = Clients(3)
    for node in (1, 2, 3):
        clients.client(node).call(*words)
    assert sum(node.load.measures.put_latency.count for node in clients.cluster.nodes.values()) == 3
