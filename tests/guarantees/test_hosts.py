"""Two copies of a write are on two hosts, also if each host runs several workers."""

import pytest
from msgspec.structs import replace

from quorate.dynamo.requests import PutResult
from tests.unit import small_cluster


@pytest.mark.parametrize(("down", "is_acknowledged"), [((3, 4, 5, 6), False), ((5, 6), True), ((2, 4, 5, 6), True)])
def test_a_write_needs_workers_of_two_hosts(monkeypatch, down, is_acknowledged):
    member = small_cluster.member
    monkeypatch.setattr(small_cluster, "member", lambda n, region: replace(member(n, region), host=f"h{(n + 1) // 2}"))
    cluster = small_cluster.SmallCluster(size=6)
    for number in down:
        cluster.kill(number)
    assert {isinstance(cluster.put(1, b"%d" % key, b"v"), PutResult) for key in range(30)} == {is_acknowledged}
