"""One region prolongs a key. Before that arrives, the other sees the key expire, and recreates it several times."""

from __future__ import annotations

from typing import Any

import pytest

from quorate.core.messages import Message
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
