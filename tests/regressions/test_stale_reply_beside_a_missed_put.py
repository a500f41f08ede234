"""A coordinator skips its read, and has missed a put that removed some cells and hides the others.

Its reply counted the removed cells: PFADD replied 0 although the count grew.
"""

from __future__ import annotations

import pytest

from tests.unit.node.serving.test_kept_lifetimes import Cluster, on_key

MANY = " ".join(f"m{number}" for number in range(300))
# The write that the put removes and that is then repeated, the write that it hides, the reply, and a read with its own.
CASES = {
    "sketch": ("PFADD @ a", "PFADD @ b", 1, "PFCOUNT @", 2),
    "set": ("SADD @ a", "SADD @ b", 1, "SCARD @", 2),
    "paged set": ("SADD @ a", f"SADD @ {MANY}; wait 500; SADD @ m0", 1, "SCARD @", 301),
    "hash": ("HSET @ a 1", "HSET @ b 1", 1, "HLEN @", 2),
    "field": ("HINCRBY @ a 5", "HINCRBY @ a 2", 7, "HGET @ a", b"7"),
    "sorted set": ("ZADD @ 1 a", "ZADD @ 1 b", 1, "ZCARD @", 2),
    "score": ("ZINCRBY @ 5 a", "ZADD @ 1 b", b"5", "ZSCORE @ a", b"5"),
}


@pytest.mark.parametrize("conflicts", ["siblings", "lww"])
@pytest.mark.parametrize("case", CASES)
def test_the_reply_agrees_with_the_stored_value(conflicts: str, case: str) -> None:
    write, hidden, reply, read, value = CASES[case]
    cluster = Cluster(f"conflicts={conflicts}")
    context = cluster.call(cluster.first, on_key(0, f"{write}; KV.GET @"))[0].decode()
    cluster.on_both_sides("PING", "PING")  # After a loss of contact, a PFADD is stored even if it raises nothing.
    cluster.call(cluster.first, on_key(0, f"{hidden}; wait 10"))
    cluster.muted.add(cluster.first)
    assert isinstance(cluster.call(cluster.second, on_key(0, f"KV.PUT @ text CTX {context}")), bytes)
    cluster.muted.clear()
    assert [cluster.call(cluster.first, on_key(0, line)) for line in (write, read)] == [reply, value]
