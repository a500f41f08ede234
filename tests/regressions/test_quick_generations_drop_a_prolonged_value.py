"""One region prolongs a key. Before that arrives, the other sees the key expire, and recreates it several times."""

from __future__ import annotations

from typing import Any

import pytest

from quorate.core.causality.late_extensions import ALL_BOUNDARIES_MAX
from quorate.core.causality.write_rules import EXPIRED_KEPT_MS
from quorate.core.cells import lifetime_cells
from quorate.core.messages import Message
from tests.unit.exchange_cluster import stored_key
from tests.unit.membership_cluster import MembershipCluster
from tests.unit.node.serving.test_kept_lifetimes import Cluster, apart, on_key

EU, US = 1, 2
DELAY_MS = 150
MEMBERS = " ".join(map(str, range(2_000)))
AGAIN = "PEXPIRE @ 5; wait 8"


class Regions(MembershipCluster):
    """Odd nodes are in eu, and even ones in us. Nothing fails."""

    call = Cluster.call
    between_regions_ms = DELAY_MS

    def __init__(self) -> None:
        places = {node: "eu" if node % 2 else "us" for node in range(1, 7)}
        super().__init__(6, anti_entropy=True, regions=("eu", "us"), places=places)
        self.world.run(5_000)

    def transmit(self, sender: int, target: int, message: Message) -> None:
        if sender % 2 == target % 2:
            super().transmit(sender, target, message)
        else:
            self.world.at(self.between_regions_ms, lambda: MembershipCluster.transmit(self, sender, target, message))


CASES: list[tuple[str, str, str, Any]] = [
    ("HSET @ milk 1", f"HSET @ tea 1; {AGAIN}; HSET @ eggs 1", "HKEYS @", [b"eggs", b"milk", b"tea"]),
    ("INCRBY @ 50", f"INCR @; {AGAIN}; " * 4 + "INCR @", "GET @", b"55"),
    ("SET @ 50", f"INCR @; {AGAIN}; " * 2 + "INCR @", "GET @", b"53"),
    ("ZADD @ 50 a", f"ZINCRBY @ 1 a; {AGAIN}; " * 2 + "ZINCRBY @ 1 a", "ZSCORE @ a", b"53"),
    ("PFADD @ a", f"PFADD @ b; {AGAIN}; PFADD @ c", "PFCOUNT @", 3),
    (f"SADD @ {MEMBERS}", f"SADD @ a; {AGAIN}; SADD @ b; {AGAIN}; SADD @ c", "SCARD @", 2_003),
    # A generation also ends with its last element.
    ("SADD @ a", "SADD @ b; SREM @ b; SADD @ c", "SMEMBERS @", [b"a", b"c"]),
    ("SET @ a", "SADD @ b; SREM @ b; SADD @ c; SREM @ c", "GET @", b"a"),
]


@pytest.mark.parametrize("properties", ["conflicts=siblings", "conflicts=lww ttl=300"])
def test_nothing_is_lost(properties: str) -> None:
    cluster = Regions()
    cluster.call(EU, f"KV.BUCKET b {properties}; wait 2000")
    found = []
    for number, (creation, writes, read, _) in enumerate(CASES):
        assert cluster.call(EU, on_key(number, f"{creation}; wait 1000; PEXPIRE @ 1000; wait 970; PERSIST @")) == 1
        assert cluster.call(US, on_key(number, "wait 30; EXISTS @")) == 0
        cluster.call(US, on_key(number, f"{writes}; wait 1000"))
        found.append([cluster.call(node, on_key(number, line)) for node in (EU, US) for line in (read, "TTL @")])
    assert found == [[case[3], -1] * 2 for case in CASES]


@pytest.mark.parametrize("conflicts", ["siblings", "lww"])
@pytest.mark.parametrize("change", ["PERSIST @", "TTL @"])
def test_emptying_the_next_generation_spares_an_expired_string(conflicts: str, change: str) -> None:
    cluster = Cluster(f"conflicts={conflicts}")
    writes = ["INCR @; GETDEL @", "INCR @; RENAME @ @x", "SADD @ a; SPOP @", "INCR @; GETDEL @; INCR @; GETDEL @"]
    apart(cluster, [("SET @ 50 EX 2", change, lines) for lines in writes], wait_ms=2_500)
    found = [cluster.call(cluster.second, on_key(number, "GET @")) for number in range(len(writes))]
    assert found == [b"50" if change == "PERSIST @" else None] * len(writes)


def test_a_late_extension_and_many_short_lifetimes() -> None:
    cluster = Regions()
    cluster.call(EU, "INCRBY b:k 500; wait 1000; PEXPIRE b:k 1000; wait 970")
    cluster.between_regions_ms = 2_500
    assert cluster.call(EU, "PERSIST b:k; wait 30") == 1
    cluster.between_regions_ms = DELAY_MS
    assert cluster.call(US, "EXISTS b:k") == 0
    cluster.call(US, "INCR b:k; PEXPIRE b:k 5; wait 8; " * 90 + "INCR b:k; wait 8000")
    assert [cluster.call(node, "GET b:k") for node in (EU, US)] == [b"591"] * 2


@pytest.mark.parametrize("count", [5, 200])
@pytest.mark.parametrize(
    ("creation", "replacement", "read", "value"),
    [
        ("HSET @ f 1", "HSET @ f 2", "HGET @ f", b"2"),
        ("HINCRBY @ f 1", "HSET @ f 2", "HGET @ f", b"2"),
        ("SADD @ f", "SADD @ f", "SISMEMBER @ f", 1),
        ("ZINCRBY @ 1 f", "ZADD @ 2 f", "ZSCORE @ f", b"2"),
    ],
)
def test_a_member_outlives_the_generation_that_replaced_it(
    count: int, creation: str, replacement: str, read: str, value: Any
) -> None:
    def others(number: int) -> str:
        name, *words = replacement.replace(" @", "").split()
        return f"{name} @ " + " ".join([" ".join(words).replace("f", f"m{number}-{at}") for at in range(count)])

    later = [
        f"{others(number)}; PEXPIRE @ 5; wait {20_000 // (1 + 200 // count)}" for number in range(1, 4 + 200 // count)
    ]
    lines = [f"{others(0)}; PEXPIRE @ 5; wait 10; {replacement}; PEXPIRE @ 5; wait 10", *later, others(99)]
    cluster = Cluster()
    apart(cluster, [(f"{creation}; EXPIRE @ 2", "PERSIST @", "; ".join(lines))], wait_ms=2_500)
    assert cluster.call(cluster.first, on_key(0, read)) == value


@pytest.mark.parametrize("restarts", [False, True])
def test_a_node_expects_late_writes_after_a_partition_in_which_it_wrote_nothing(restarts: bool) -> None:
    cluster = Cluster()
    cluster.call(cluster.first, "SADD b:{k} a")
    cluster.part(cluster.first, cluster.fallback)
    peers = cluster.nodes[cluster.first].peers
    peers._unusable_ms -= EXPIRED_KEPT_MS
    if restarts:
        cluster.kill(cluster.first)
        cluster.boot(cluster.first)
    cluster.heal()
    cluster.world.run(2_000)
    assert cluster.nodes[cluster.first].peers.apart_since_ms((cluster.second,), EXPIRED_KEPT_MS)


def test_a_moved_member_does_not_return_with_the_generation_that_it_replaced() -> None:
    expected = {
        ("SADD @ a z", "SADD @ a; SMOVE @ @x a", "SMEMBERS @"): [b"z"],
        (f"SADD @ a {MEMBERS}", "SADD @ a; SMOVE @ @x a", "SCARD @"): 2_000,
        ("HSET @ a 1 z 1", "HSET @ a 2; RENAME @ @x", "HGETALL @"): [b"z", b"1"],
        ("ZADD @ 1 a 1 z", "ZADD @ 2 a; ZINCRBY @ 1 a; RENAME @ @x", "ZRANGE @ 0 -1"): [b"z"],
    }
    cluster = Cluster()
    apart(cluster, [(f"{creation}; EXPIRE @ 2", "PERSIST @", lines) for creation, lines, _ in expected], 2_500)
    assert {case: cluster.call(cluster.first, on_key(at, case[2])) for at, case in enumerate(expected)} == expected


def generations(begin: int, end: int, members: int) -> str:
    lines = ["SADD @ " + " ".join([f"m{number}-{at}" for at in range(members)]) for number in range(begin, end)]
    return "; ".join([f"{line}; PEXPIRE @ 5; wait 700" for line in lines])


def interrupt(cluster: Cluster) -> None:
    cluster.part(cluster.fallback)
    cluster.heal()
    cluster.world.run(300)


@pytest.mark.parametrize("members", [25, 200])
def test_a_partition_soon_after_another_keeps_the_prolonged_generation(members: int) -> None:
    cluster = Cluster()
    interrupt(cluster)
    creation = f"{generations(0, 9, members)}; SADD @ a; EXPIRE @ 2"
    apart(cluster, [(creation, "PERSIST @", generations(9, 30, members))], 2_500)
    assert cluster.call(cluster.first, on_key(0, "SISMEMBER @ a")) == 1


def test_a_partition_soon_after_another_keeps_the_prolonged_string() -> None:
    cluster = Cluster()
    interrupt(cluster)
    apart(cluster, [("SET @ a EX 2", "PERSIST @", "APPEND @ b")], 2_500)
    assert [row[0] for row in cluster.call(cluster.second, on_key(0, "KV.GET @"))[1]] == [b"a", b"b"]


def test_a_member_that_keeps_failing_does_not_make_keys_grow() -> None:
    cluster = Cluster()
    for number in range(2 * ALL_BOUNDARIES_MAX):
        cluster.call(cluster.first, on_key(0, generations(number, number + 1, 25)))
        cluster.call(cluster.first, on_key(1, "APPEND @ a; PEXPIRE @ 5"))
        interrupt(cluster)
    records = cluster.nodes[cluster.first].storage.records
    members, string = [records.previous(stored_key(cluster, key))[0] for key in (b"{k}0", b"{k}1")]
    assert len(lifetime_cells(members.cells)) < ALL_BOUNDARIES_MAX + 20 and len(string.siblings) < 8


@pytest.mark.parametrize("members", ["a", MEMBERS.replace(" ", "x ")], ids=["small", "large"])
def test_renaming_the_next_generation_spares_a_large_collection(members: str) -> None:
    cluster = Cluster()
    apart(cluster, [(f"SADD @ z {MEMBERS}; EXPIRE @ 2", "PERSIST @", f"SADD @ z {members}; RENAME @ @x")], 2_500)
    moved = {"z", *members.split()}
    found = [cluster.call(cluster.first, on_key(0, read)) for read in ("SCARD @", "SCARD @x")]
    assert found == [len(set(MEMBERS.split()) - moved), len(moved)]
