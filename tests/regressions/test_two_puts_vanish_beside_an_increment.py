"""In an `lww` bucket, two puts and an increment raced, and only the increment was left.

One put lost to the other by its time. Its second round then removed the winner, and took the increment, which was later
than both, for a write that had replaced it.
"""

from __future__ import annotations

from itertools import product

from tests.unit.node.serving.test_kept_lifetimes import Cluster, on_key, race


def test_one_of_the_puts_stays() -> None:
    cluster = Cluster("conflicts=lww")
    for number, (put_ms, other_ms) in enumerate(product(range(3), repeat=2)):
        cluster.ports[cluster.second].skew_ms += 20
        sent = [
            (0, cluster.first, "INCR @"),
            (put_ms, cluster.first, "SET @ 10"),
            (other_ms, cluster.second, "SET @ 20"),
        ]
        race(cluster, *[(delay_ms, node, on_key(number, line)) for delay_ms, node, line in sent])
        assert cluster.call(cluster.second, on_key(number, "GET @")) in (b"10", b"11", b"20", b"21")
