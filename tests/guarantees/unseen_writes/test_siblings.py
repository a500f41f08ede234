"""No command hides or destroys a sibling that its client has not seen, and neither does a change of `conflicts`."""

import json
from collections.abc import Callable
from itertools import product
from typing import Any

import pytest

from quorate.dynamo.requests import PutResult
from quorate.dynamo.ring.transition import Stage
from tests.support.clusters.conversion_cluster import (
    begin_conversion,
    conflicts_at,
    resume_conversions,
    stall_conversions,
)
from tests.support.clusters.redis_cluster import RedisCluster, Regions, on_numbered_key, race, tagged_cluster

ONE_VALUE_COMMANDS = (
    "GET b:k",
    "MGET b:other b:k",
    "STRLEN b:k",
    "GETRANGE b:k 0 1",
    "GETBIT b:k 0",
    "BITCOUNT b:k",
    "BITOP OR b:other b:k",
    "LCS b:k b:other",
    "DUMP b:k",
    "COPY b:k b:other",
    "COPY b:k b:other REPLACE",
    "GETEX b:k EX 100",
    "GETEX b:k PERSIST",
    "INCR b:k",
    "DECRBY b:k 2",
    "INCRBYFLOAT b:k 0.5",
    "APPEND b:k x",
    "SETRANGE b:k 0 x",
    "GETSET b:k x",
    "GETDEL b:k",
    "SET b:k x GET",
    "SET b:k x GET KEEPTTL",
)


def write_siblings(cluster: RedisCluster, *values: bytes, key: bytes = b"k", bucket: bytes = b"b") -> None:
    seen = cluster.put(cluster.first, key, b"0", bucket=bucket)
    assert isinstance(seen, PutResult)
    for value in values:
        assert isinstance(cluster.put(cluster.first, key, value, seen.context, bucket=bucket), PutResult)
    cluster.world.run(50)


def stored_values(cluster: RedisCluster, key: str = "b:k") -> list[bytes]:
    return sorted(sibling[0] for sibling in cluster.call(cluster.first, f"KV.GET {key}")[1])


def is_refused(reply: Any) -> bool:
    return isinstance(reply, Exception) and str(reply).startswith("SIBLINGS")


# --- Commands.


@pytest.mark.parametrize(("then", "values"), [("PING", [b"1", b"2"]), ("INCR b:k", [b"1", b"3"])])
def test_commands_for_one_value_refuse_siblings_and_change_nothing(then: str, values: list[bytes]) -> None:
    cluster = RedisCluster()
    cluster.call(cluster.first, "SET b:k 0")
    context = cluster.context()
    cluster.on_both_sides(f"KV.PUT b:k 1 CTX {context}", f"KV.PUT b:k 2 CTX {context}; {then}")
    for line, node in product(ONE_VALUE_COMMANDS, (cluster.first, cluster.fallback)):
        assert is_refused(cluster.call(node, line)), line
    assert stored_values(cluster) == values
    assert [cluster.call(cluster.first, line) for line in ("TTL b:k", "EXISTS b:other")] == [-1, 0]


def test_an_overwrite_and_a_delete_resolve_siblings() -> None:
    cluster = RedisCluster()
    for line, value in (("SET b:k x", b"x"), ("SET b:k y KEEPTTL", b"y"), ("DEL b:k", None)):
        write_siblings(cluster, b"1", b"2")
        assert cluster.call(cluster.first, f"{line}; GET b:k") == value


def test_equal_siblings_count_as_one_value() -> None:
    cluster = RedisCluster()
    write_siblings(cluster, b"1", b"1")
    assert cluster.call(cluster.first, "APPEND b:k 2; GET b:k") == b"12"


@pytest.mark.parametrize("option", ["", " TTL 1000"])
def test_a_set_does_not_hide_a_concurrent_write_with_a_context(option: str) -> None:
    cluster = RedisCluster()
    cluster.call(cluster.first, "SET b:k 0 EX 1000")
    cluster.on_both_sides(f"KV.PUT b:k 1 CTX {cluster.context()}{option}", "SET b:k 2")
    assert is_refused(cluster.call(cluster.first, "GET b:k"))


@pytest.mark.parametrize("before", ["PING", "SET b:k 0"])
@pytest.mark.parametrize(("one", "other"), [("SET b:k 1", "SET b:k 2"), ("APPEND b:k 1", "SET b:k 2")])
def test_a_set_wins_over_an_earlier_command_on_the_other_side_of_a_partition(before: str, one: str, other: str) -> None:
    cluster = RedisCluster()
    cluster.call(cluster.first, before)
    cluster.on_both_sides(one, other)
    assert len(stored_values(cluster)) == 2
    assert cluster.call(cluster.first, "INCR b:k; GET b:k") == b"3"
    assert cluster.call(cluster.first, "COPY b:k b:other; GET b:other") == b"3"


def test_appends_on_both_sides_of_a_partition_are_not_hidden() -> None:
    cluster = RedisCluster()
    cluster.call(cluster.first, "SET b:k 0")
    cluster.on_both_sides("APPEND b:k 1", "APPEND b:k 2")
    assert is_refused(cluster.call(cluster.first, "GET b:k"))
    assert stored_values(cluster) == [b"01", b"02"]


@pytest.mark.extended
def test_appends_in_two_regions_are_not_hidden() -> None:
    cluster = Regions()
    cluster.race((0, 1, "APPEND b:k 1"), (0, 2, "APPEND b:k 2"))
    assert is_refused(cluster.call(1, "GET b:k"))


@pytest.mark.extended
@pytest.mark.parametrize("before", ["SET b:{k} 0", "SET @ 0", "SET @ 0 EX 1000"])
def test_racing_redis_clients_are_never_refused(before: str) -> None:
    cluster = tagged_cluster()
    cluster.link_ms[cluster.second, cluster.first] = 6
    cluster.call(cluster.first, "SET b:{k}source s")
    edits = ("APPEND @ a", "SETRANGE @ 0 r", "GETSET @ g", "SET @ t KEEPTTL", "COPY b:{k}source @")
    for number, (edit, other, delay_ms) in enumerate(product(edits, ("SET @ x", "APPEND @ y"), range(0, 14, 2))):
        cluster.call(cluster.first, on_numbered_key(number, before))
        sent = (
            (6, cluster.first, on_numbered_key(number, edit)),
            (delay_ms, cluster.second, on_numbered_key(number, other)),
        )
        replies = [*race(cluster, *sent), cluster.call(cluster.first, on_numbered_key(number, "GET @"))]
        assert not any(map(is_refused, replies)), (edit, other, delay_ms)


# --- Changes of `conflicts`.


@pytest.mark.sample(2)
@pytest.mark.parametrize("command", ["KV.BUCKET b", "KV.DEFAULTS"])
@pytest.mark.parametrize("conflicts", ["lww", "none"])
def test_siblings_abort_a_change_of_conflicts_unless_they_may_be_dropped(command: str, conflicts: str) -> None:
    cluster = RedisCluster()
    write_siblings(cluster, b"1", b"2", key=b"ann")
    assert "'ann'" in str(cluster.call(cluster.fallback, f"{command} conflicts={conflicts}"))
    assert cluster.nodes[1].view.ring.transition is None
    assert (conflicts_at(cluster, 1), stored_values(cluster, "b:ann")) == ("siblings", [b"1", b"2"])
    assert "'ann'" in json.loads(cluster.call(1, "KV.TRANSFERS"))["abort_reason"]

    cluster.call(cluster.first, f"{command} conflicts={conflicts} drop_siblings=true")
    assert (conflicts_at(cluster, 1), stored_values(cluster, "b:ann")) == (conflicts, [b"2"])
    assert "abort_reason" not in json.loads(cluster.call(1, "KV.TRANSFERS"))


def test_siblings_that_no_replica_holds_together_abort_a_change_of_conflicts() -> None:
    cluster = RedisCluster(anti_entropy=False)
    cluster.call(cluster.first, "SET b:k 0")
    context = cluster.context()
    cluster.part(cluster.first, cluster.fallback)
    cluster.call(cluster.first, f"KV.PUT b:k 1 CTX {context}")
    cluster.call(cluster.second, f"KV.PUT b:k 2 CTX {context}")
    cluster.heal()
    cluster.world.run(50)
    assert "'k'" in str(cluster.call(cluster.first, "KV.BUCKET b conflicts=lww"))
    assert stored_values(cluster) == [b"1", b"2"]


def test_equal_or_deleted_siblings_do_not_abort_a_change_of_conflicts() -> None:
    cluster = RedisCluster()
    write_siblings(cluster, b"1", b"1")
    write_siblings(cluster, b"1", b"2", key=b"gone")
    cluster.call(cluster.first, "DEL b:gone; KV.BUCKET b conflicts=none")
    assert conflicts_at(cluster, 1) == "none"


def test_one_of_two_racing_updates_is_refused_while_conflicts_changes() -> None:
    cluster = RedisCluster()
    cluster.call(cluster.first, "SET b:k 0")
    context = cluster.context()
    stall_conversions(cluster)
    begin_conversion(cluster, 1, "lww", drop_siblings="false")
    cluster.until_stage(Stage.READ_OLD)
    cluster.world.run(50)
    nodes = (cluster.first, cluster.second)
    replies = race(cluster, *[(0, node, f"KV.PUT b:k {node} CTX {context}") for node in nodes])
    (done,) = [node for node, reply in zip(nodes, replies, strict=True) if not isinstance(reply, Exception)]
    resume_conversions(cluster)
    cluster.run_until(lambda: conflicts_at(cluster, 1) == "lww", "the change ends")
    assert stored_values(cluster) == [b"%d" % done]


def check_race_during_conversion(cluster: RedisCluster, send_both: Callable[[str], list[Any]]) -> None:
    """Both writes are acknowledged through different coordinators, so the change must fail before its walk ends."""
    cluster.call(1, "SET b:k 0; wait 1000; PING")
    context = cluster.call(1, "KV.GET b:k")[0].decode()
    stall_conversions(cluster)
    begin_conversion(cluster, 1, "lww", drop_siblings="false")
    cluster.until_stage(Stage.READ_OLD)
    cluster.world.run(1_000)
    assert not isinstance(cluster.call(1, "SET b:other 0"), Exception)
    send_both(context)
    cluster.world.run(3_000)
    assert "'k'" in json.loads(cluster.call(1, "KV.TRANSFERS"))["abort_reason"]
    assert (conflicts_at(cluster, 1), len(stored_values(cluster))) == ("siblings", 2)


@pytest.mark.extended
@pytest.mark.parametrize("line", ["KV.PUT b:k {node} CTX {context}", "APPEND b:k {node}"])
def test_a_sibling_from_another_region_aborts_a_change_of_conflicts(line: str) -> None:
    cluster = Regions()
    check_race_during_conversion(
        cluster, lambda context: cluster.race(*[(0, node, line.format(node=node, context=context)) for node in (1, 2)])
    )


def test_a_sibling_from_a_second_coordinator_aborts_a_change_of_conflicts() -> None:
    cluster = RedisCluster()

    def send_both(context: str) -> list[Any]:
        cluster.nodes[cluster.second].peers.note_return(cluster.first)  # It now prefers itself as the coordinator.
        sent = [(0, node, f"KV.PUT b:k {node} CTX {context}") for node in (cluster.first, cluster.second)]
        replies = race(cluster, *sent)
        assert not any(isinstance(reply, Exception) for reply in replies)
        return replies

    check_race_during_conversion(cluster, send_both)


def test_an_empty_bucket_changes_while_another_ones_hints_are_delivered() -> None:
    cluster = RedisCluster()
    cluster.isolate(cluster.second)
    cluster.call(cluster.first, "SET b:k 0")
    cluster.world.run(3_000)
    cluster.heal(introduced=True)
    assert any(cluster.hints().values())
    assert not isinstance(cluster.call(cluster.first, "KV.BUCKET empty conflicts=lww"), Exception)
