"""One region prolongs a key. Before that arrives, the other sees it expire, and takes or replaces what it sees."""

from __future__ import annotations

from typing import Any

import pytest
from msgspec.structs import replace

from quorate.core.limits import EXPIRED_STRINGS_MAX, SIBLINGS_MAX
from quorate.core.record import Record, check
from quorate.core.store import PutResult
from tests.regressions.test_quick_generations_drop_a_prolonged_value import EU, MEMBERS, US, Regions
from tests.unit.collecting import GRACE_HOURS, OPTIONS, collect, deleted, gone
from tests.unit.exchange_cluster import stored_key
from tests.unit.node.serving.test_kept_lifetimes import Cluster, on_key, race
from tests.unit.small_cluster import SmallCluster

CASES: list[tuple[str, str, str, Any]] = [
    ("INCRBY @ 100", "GETSET @ 0", "GET @", b"100"),
    ("INCRBY @ 100", "INCR @; GETSET @ 0; INCRBY @ 2", "GET @", b"102"),
    ("INCRBY @ 100", "INCR @; SET @ 0 GET; INCR @; GETSET @ 0", "GET @", b"100"),
    ("ZINCRBY @ 100 a", "ZINCRBY @ 1 a; ZPOPMIN @", "ZSCORE @ a", b"100"),
    ("ZADD @ 100 a", "ZINCRBY @ 1 a; ZPOPMIN @", "ZSCORE @ a", b"100"),
    ("INCRBY @ 100", "INCR @; RENAME @ @x", "GET @", b"100"),
    ("HINCRBY @ a 100", "HINCRBY @ a 1; RENAME @ @x", "HGET @ a", b"100"),
    ("PFADD @ a b c", "PFADD @ d; RENAME @ @x", "PFCOUNT @", 3),
    ("INCRBY @ 100", "INCR @; KV.DEL @ CTX ?", "GET @", b"100"),
    ("INCRBY @ 100", "KV.DEL @ CTX ?", "GET @", b"100"),
    ("INCRBY @ 100", "INCR @; KV.PUT @ 0 CTX ?; INCR @; KV.PUT @ 5 CTX ?", "GET @", b"105"),
    ("INCRBY @ 100", "INCR @; KV.PUT @ 0 CTX ?; KV.PUT @ 5 CTX !", "GET @", b"105"),
    ("SADD @ a", "SADD @ b; KV.DEL @ CTX ?", "SMEMBERS @", [b"a"]),
    ("PFADD @ a b c", "PFADD @ d; KV.DEL @ CTX ?", "PFCOUNT @", 3),
]


def run(cluster: Any, node: int, number: int, lines: str) -> Any:
    """`?` stands for the context of a read, and `!` for the reply to the command before."""
    reply = b""
    for line in on_key(number, lines).split("; "):
        if "?" in line:
            reply = cluster.call(node, on_key(number, "KV.GET @"))[0]
        reply = cluster.call(node, line[:-1] + reply.decode() if line[-1] in "?!" else line)
    return reply


def prolong(cluster: Regions, number: int, creation: str, change: str = "PERSIST @") -> None:
    lines = on_key(number, f"{creation}; PEXPIRE @ 2000; wait 1950")
    cluster.call(EU, lines.replace("RETRIED", f"TIMEOUT 1000@{cluster.world.now_ms:.0f}:1001"))
    assert cluster.call(US, on_key(number, f"{change}")) == 1
    assert cluster.call(EU, on_key(number, "wait 50; EXISTS @")) == 0


@pytest.mark.parametrize("conflicts", ["siblings", "lww"])
def test_what_no_client_has_seen_stays(conflicts: str) -> None:
    cluster = Regions()
    cluster.call(EU, f"KV.BUCKET b conflicts={conflicts}; wait 2000")
    found = []
    for number, (creation, writes, read, _) in enumerate(CASES):
        prolong(cluster, number, creation)
        assert not isinstance(run(cluster, EU, number, writes), Exception), writes
        found.append([cluster.call(node, on_key(number, f"wait 1000; {read}")) for node in (EU, US)])
    assert found == [[case[3]] * 2 for case in CASES]


def test_without_an_extension_nothing_returns() -> None:
    cluster = Regions()
    found = []
    for number, (creation, writes, read, _) in enumerate(CASES):
        prolong(cluster, number, creation, "EXISTS @")
        run(cluster, EU, number, writes)
        found.append(cluster.call(US, on_key(number, f"wait 1000; {read}")))
    assert found == [b"0", b"2", b"0", None, None, None, None, 0, None, None, b"5", b"5", [], 0]


@pytest.mark.parametrize("creation", ["SET @ milk", "KV.PUT @ milk OP 7", "KV.PUT @ milk OP 7 RETRIED"])
@pytest.mark.parametrize(
    ("writes", "values"),
    [
        ("KV.PUT @ tea CTX ?; KV.PUT @ eggs CTX ?", [b"milk", b"eggs"]),
        ("KV.PUT @ tea CTX ?; KV.PUT @ eggs CTX !", [b"milk", b"eggs"]),
        ("KV.DEL @ CTX ?", [b"milk"]),
        ("INCR @; KV.DEL @ CTX ?", [b"milk"]),
    ],
)
def test_a_context_leaves_a_string_that_had_expired(creation: str, writes: str, values: list[bytes]) -> None:
    cluster = Regions()
    prolong(cluster, 0, creation)
    run(cluster, EU, 0, writes)
    assert [row[0] for row in cluster.call(US, on_key(0, "wait 1000; KV.GET @"))[1]] == values


def test_a_context_across_a_partition_and_what_stays_of_it() -> None:
    cluster = Cluster()
    cluster.call(cluster.first, on_key(0, "SET @ milk EX 2"))
    cluster.part(cluster.first, cluster.fallback)
    cluster.call(cluster.first, on_key(0, "PERSIST @; wait 2500"))
    for _ in range(20):
        run(cluster, cluster.second, 0, "KV.PUT @ tea CTX ?; PEXPIRE @ 5")
        cluster.world.run(10)
    record = cluster.nodes[cluster.second].storage.records.previous(stored_key(cluster, b"{k}0"))[0]
    assert (len(record.siblings), len(record.clock)) == (2, 2)
    cluster.heal()
    assert cluster.call(cluster.second, on_key(0, "wait 5000; GET @")) == b"milk"


@pytest.mark.parametrize("conflicts", ["siblings", "lww"])
@pytest.mark.parametrize(("change", "old"), [("PERSIST @", 2_000), ("EXISTS @", 0)])
def test_a_context_leaves_the_expired_members_of_a_large_collection(conflicts: str, change: str, old: int) -> None:
    cluster = Regions()
    cluster.call(EU, f"KV.BUCKET b conflicts={conflicts}; wait 2000")
    for number, (before, after) in enumerate([("PING", "PING"), ("SADD @ b", "PING"), ("SADD @ b", "SADD @ c")]):
        prolong(cluster, number, f"SADD @ {MEMBERS}", change)
        context = cluster.call(EU, on_key(number, f"{before}; KV.GET @"))[0].decode()
        assert not isinstance(cluster.call(EU, on_key(number, f"{after}; KV.DEL @ CTX {context}")), Exception)
        assert cluster.call(US, on_key(number, "wait 3000; SCARD @")) == old + (after != "PING")


def test_a_context_leaves_the_expired_sums_of_a_large_collection() -> None:
    cluster = Regions()
    cluster.call(US, on_key(0, "ZINCRBY @ 100 a; wait 500"))
    prolong(cluster, 0, "ZADD @ " + " ".join([f"1 m{number}" for number in range(500)]))
    assert not isinstance(run(cluster, EU, 0, "ZINCRBY @ 1 a; KV.DEL @ CTX ?"), Exception)
    assert [cluster.call(US, on_key(0, f"wait 1000; {read}")) for read in ("ZSCORE @ a", "ZCARD @")] == [b"100", 501]


def test_a_copy_leaves_a_string_that_had_expired() -> None:
    cluster = Regions()
    cluster.call(EU, on_key(0, "SET @x tea"))
    prolong(cluster, 0, "SET @ milk")
    assert cluster.call(EU, on_key(0, "COPY @x @")) == 1
    assert [row[0] for row in cluster.call(US, on_key(0, "wait 1000; KV.GET @"))[1]] == [b"milk", b"tea"]


@pytest.mark.parametrize("drain", ["GETDEL @", "GETSET @ 0"])
def test_drains_and_increments_in_one_event_beside_an_expired_counter(drain: str) -> None:
    cluster = Cluster()
    cluster.call(cluster.first, on_key(0, "INCRBY @ 100; PEXPIRE @ 5; wait 10; INCR @"))
    lines = ["INCRBY @ 2", "INCRBY @ 4", drain, "INCRBY @ 8", drain, "INCRBY @ 16"]
    replies = race(cluster, *[(0, cluster.first, on_key(0, line)) for line in lines])
    taken = [int(reply) for reply in replies if isinstance(reply, bytes)]
    assert sum(taken) + int(cluster.call(cluster.second, on_key(0, "GET @")) or 0) == 31


def record_at(cluster: Any, number: int) -> Record:
    key = stored_key(cluster, b"{k}%d" % number)
    return next(filter(None, [node.storage.records.previous(key)[0] for node in cluster.nodes.values()]))


@pytest.mark.parametrize("change", ["EXISTS @", "PERSIST @"])
def test_the_context_of_a_reply_keeps_expired_cells_expired(change: str) -> None:
    cluster = Regions()
    for number, node in enumerate((1, 3, 5)):
        prolong(cluster, number, "GETSET @ 50; INCR @", change)  # One actor writes the string and the cell.
        value = run(cluster, node, number, "KV.DEL @ CTX ?; KV.PUT @ 4 CTX !; GET @")
        assert value == b"4"
        assert cluster.call(US, on_key(number, "wait 1000; GET @")) == (b"4" if change == "EXISTS @" else b"5")


@pytest.mark.parametrize("more", ["", "; KV.PUT @ tea CTX ?", "; KV.PUT @ tea CTX !; KV.PUT @ tea CTX ?"])
def test_a_string_stays_whose_actor_has_written_cells_since(more: str) -> None:
    cluster = Regions()
    for number, node in enumerate((1, 3, 5)):
        cluster.call(node, on_key(number, "KV.PUT @ milk OP 7; PEXPIRE @ 2000; wait 1950"))
        assert cluster.call(US, on_key(number, "PERSIST @; wait 60")) == 1
        run(cluster, node, number, "SADD @ a; KV.PUT @ tea CTX ?" + more)
        check(record_at(cluster, number))
        assert [row[0] for row in cluster.call(US, on_key(number, "wait 1000; KV.GET @"))[1]] == [b"milk", b"tea"]


@pytest.mark.parametrize("creation", ["SET @ 50", "SET @ 50; INCR @"])
def test_a_key_that_keeps_expiring_stays_writable_and_small(creation: str) -> None:
    cluster = Regions()
    cluster.call(EU, on_key(0, f"{creation}; PEXPIRE @ 500; wait 510"))
    for _ in range(SIBLINGS_MAX + 10):
        assert run(cluster, EU, 0, "KV.PUT @ 1 CTX ?; PEXPIRE @ 5") == 1
        cluster.world.run(400)
    record = record_at(cluster, 0)
    assert max(len(record.siblings), len(record.clock)) <= EXPIRED_STRINGS_MAX + 4


def test_a_context_is_accepted_after_its_version_was_collected() -> None:
    cluster = SmallCluster(options=OPTIONS)
    node = deleted(cluster)[0]
    context = cluster.get(node, b"k").context
    cluster.wait(hours=GRACE_HOURS + 1)
    collect(cluster)
    assert gone(cluster)
    assert isinstance(cluster.put(node, b"k", b"v", context=replace(context, since=context.time)), PutResult)


@pytest.mark.parametrize("conflicts", ["siblings", "lww"])
def test_generations_that_begin_with_a_put_do_not_pile_up(conflicts: str) -> None:
    cluster = Cluster(f"conflicts={conflicts}")
    cluster.call(cluster.first, on_key(0, "HSET @ milk 1; EXPIRE @ 2"))
    cluster.part(cluster.first, cluster.fallback)
    cluster.call(cluster.first, on_key(0, "PERSIST @; wait 2500"))
    for _ in range(80):
        assert run(cluster, cluster.second, 0, "KV.PUT @ 1 CTX ?; INCR @; PEXPIRE @ 5") == 1
        cluster.world.run(200)
    record = cluster.nodes[cluster.second].storage.records.previous(stored_key(cluster, b"{k}0"))[0]
    check(record)
    assert len(record.cells) < 75
    assert b"hmilk" in [cell.name for cell in record.cells]


def test_a_fresh_context_works_in_the_other_region() -> None:
    cluster = Regions()
    prolong(cluster, 0, "INCRBY @ 100", "EXISTS @")
    context = cluster.call(EU, on_key(0, "INCR @; KV.GET @"))[0].decode()
    assert cluster.call(US, on_key(0, f"KV.PUT @ 5 CTX {context}; wait 1000; GET @")) == b"5"


def test_a_replaced_lifetime_does_not_apply_beside_spared_cells() -> None:
    cluster = Regions()
    prolong(cluster, 0, "SADD @ a", "EXISTS @")
    context = cluster.call(EU, on_key(0, "SADD @ b; KV.GET @"))[0].decode()
    assert cluster.call(EU, on_key(0, f"EXPIRE @ 900; KV.PUT @ v CTX {context} TTL 100; TTL @")) == 100


@pytest.mark.parametrize(
    "write", ["KV.DEL @ CTX ?", "KV.PUT @ v CTX ?; KV.DEL @ CTX ?", "KV.DEL @ CTX ?; INCR @; KV.DEL @ CTX ?"]
)
@pytest.mark.parametrize("addition", ["SADD @ old", "INCR @", f"SADD @ {MEMBERS}"], ids=["set", "counter", "large"])
def test_spared_values_keep_the_lifetime_that_has_ended_them(addition: str, write: str) -> None:
    cluster = Cluster()
    cluster.call(cluster.first, on_key(0, addition))
    cluster.part(cluster.first, cluster.fallback)
    cluster.call(cluster.second, on_key(0, "EXPIRE @ 2"))
    cluster.call(cluster.first, on_key(0, addition.replace("old", "far").replace(MEMBERS, "far") + "; wait 3000"))
    run(cluster, cluster.second, 0, f"{addition.replace('old', 'new').replace(MEMBERS, 'new')}; {write}")
    cluster.heal()
    assert cluster.call(cluster.first, on_key(0, "wait 5000; EXISTS @")) == 0
