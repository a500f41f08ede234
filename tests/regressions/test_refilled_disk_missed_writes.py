"""A disk was replaced while another node restarted, and reads missed an acknowledged write.

The same kind of fault as m3#2458. The new disk was filled from the one replica that was up, which
had missed the write, and then counted as whole: two replicas without the write made up R = 2, while the third had it on
its disk. Now a copy is whole when it was compared with so many others that one of them must have each acknowledged
write. If that takes a node that is down for good, `status` names it and the way out.
"""

from __future__ import annotations

import pytest

from quorate.core.store import Admin, Failure, GetResult, KeysPage, KeysRequest, MembershipChange, PutResult
from tests.unit.filling_cluster import KEYS, filled, set_bucket, until_filled
from tests.unit.membership_cluster import MembershipCluster
from tests.unit.small_cluster import SmallCluster


def refilled_while_one_reboots(strict: str) -> SmallCluster:
    """n1 and n3 have acknowledged a write that n2 missed; n1 has a new disk, and n3 is down."""
    cluster = SmallCluster(anti_entropy=True)
    set_bucket(cluster, b"b", strict=strict)
    cluster.world.run(1_000)
    cluster.cut(1, 2)
    cluster.cut(2, 3)
    assert isinstance(cluster.put(1, b"k", b"acknowledged", w=2), PutResult)
    cluster.wipe(1)
    cluster.kill(3)
    cluster.heal()
    cluster.join(1)
    cluster.world.run(60_000)
    return cluster


@pytest.mark.parametrize("strict", ["true", "false"])
def test_it_is_not_called_absent_before_the_third_is_back(strict: str) -> None:
    cluster = refilled_while_one_reboots(strict)
    for number in (1, 2):
        read = cluster.get(number, b"k", r=2)
        assert isinstance(read, Failure) and read.kind == "unavailable"
        page = cluster.call(lambda reply, number=number: cluster.nodes[number].keys(KeysRequest(b"b"), reply))
        assert isinstance(page, Failure) or (isinstance(page, KeysPage) and page.keys == [b"k"])
    assert cluster.nodes[1].inspection.report()["filling_waits_for"] == ["n3"]
    cluster.join(3)
    until_filled(cluster, 1)
    for number in (1, 2, 3):
        assert cluster.values(number, b"k", r=2) == [b"acknowledged"]


def test_by_default_what_there_is_can_be_read_meanwhile() -> None:
    cluster = refilled_while_one_reboots("false")
    assert isinstance(cluster.put(1, b"new", b"v"), PutResult)
    for number in (1, 2):
        assert cluster.values(number, b"new", r=2) == [b"v"]


def test_the_operators_word_ends_the_wait_for_one_that_is_lost() -> None:
    cluster = MembershipCluster(5, anti_entropy=True)
    cluster.stock()
    cluster.kill(2)
    cluster.wipe(1)
    cluster.join(1)
    cluster.world.run(60_000)
    assert not filled(cluster, 1)
    cluster.begin(3, MembershipChange("leave", "n2", stopped=True))
    cluster.until_steady()
    until_filled(cluster, 1)
    cluster.check_data(KEYS, lambda key: b"v-" + key)


def test_where_no_majority_remembers_its_votes_force_ends_it() -> None:
    cluster = MembershipCluster(3, anti_entropy=True)
    cluster.stock()
    cluster.kill(2)
    cluster.wipe(1)
    cluster.join(1)
    cluster.world.run(60_000)
    assert not filled(cluster, 1)
    assert isinstance(cluster.call(lambda reply: cluster.nodes[3].force(["n2"], reply)), Admin)
    cluster.until_steady()
    until_filled(cluster, 1)
    for key in KEYS:
        read = cluster.get(1, key, r=2)
        assert isinstance(read, GetResult) and [sibling.value for sibling in read.siblings] == [b"v-" + key]
