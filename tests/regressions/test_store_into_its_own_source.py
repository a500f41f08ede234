"""A command that stores its result in one of its sources must keep the writes that race with it."""

from __future__ import annotations

import pytest

from tests.unit.node.serving.test_kept_lifetimes import Cluster, on_key, race


@pytest.mark.parametrize("members", [1, 2_000])
@pytest.mark.parametrize(
    ("creation", "store", "write", "read", "right"),
    [
        ("ZADD @ 10 m; ZADD day:k 1 m", "ZUNIONSTORE @ 2 @ day:k", "ZINCRBY @ 100 m", "ZSCORE @ m", b"111"),
        ("SADD @ a; SADD day:k b", "SUNIONSTORE @ day:k @", "SADD @ x", "SMISMEMBER @ a b x", [1, 1, 1]),
        ("SADD @ a b c; SADD day:k b", "SDIFFSTORE @ @ day:k", "SREM @ a", "SMISMEMBER @ a b c", [0, 0, 1]),
    ],
)
def test_a_register_is_combined_with_an_always_writable_key(
    members: int, creation: str, store: str, write: str, read: str, right: object
) -> None:
    cluster = Cluster("conflicts=none")
    is_sorted = creation.startswith("Z")
    filling = " ".join(f"0 {number}" if is_sorted else str(number) for number in range(members))
    cluster.call(cluster.first, f"{creation[:4]} day:k {filling}")
    for delay_ms in range(1, 10):
        cluster.call(cluster.first, on_key(delay_ms, creation))
        sent = (3, cluster.second, on_key(delay_ms, store)), (delay_ms, cluster.first, on_key(delay_ms, write))
        assert not any(isinstance(reply, Exception) for reply in race(cluster, *sent))
        assert cluster.call(cluster.first, on_key(delay_ms, read)) == right
