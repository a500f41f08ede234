"""A move stores its copy in every region before it removes the source, so losing regions loses no value."""

from __future__ import annotations

from typing import Any

import pytest

from quorate.dynamo.quorum.messages import Write
from quorate.node.common.parts.messages import FarWrite
from quorate.node.common.requests.get import result_of
from quorate.values.registers.registers import decode_peer_register
from tests.support.clusters.redis_cluster import AP, EU, US, Regions, is_refused, send

SETUP_AND_MOVE_BY_KIND = {
    "string": ("SET b:from a", "RENAME b:from c:to"),
    "member": ("SADD b:from a", "SMOVE b:from c:to a"),
    "paged": ("SADD b:from " + " ".join(map(str, range(1_500))), "RENAME b:from c:to"),
}
CONFLICTS_NONE = "conflicts=none"


class LossyRegions(Regions):
    """A multi-region cluster that drops the next `losses` writes of `c:to` to the nodes in `deaf`."""

    losses = 0
    deaf = EU + US + AP
    lost_kind: type = FarWrite

    def __init__(self, source: str = "", target: str = "", size: int = 3) -> None:
        super().__init__(nodes_per_region=size)
        for bucket, properties in (("b", source), ("c", target)):
            if properties:
                assert not isinstance(self.call(1, f"KV.BUCKET {bucket} {properties}"), Exception)
                self.world.run(3_000)
                self.until_steady()

    def transmit(self, sender: int, target: int, message: Any) -> None:
        if self.losses and type(message) is self.lost_kind and target in self.deaf and message.key.endswith(b"to"):
            self.losses -= 1
        else:
            super().transmit(sender, target, message)

    def create(self, kind: str = "string") -> str:
        """Store the source key in every region. Returns the command that moves it."""
        creation, move = SETUP_AND_MOVE_BY_KIND[kind]
        self.call(EU[0], f"{creation}; wait 2000; PING")
        return move

    def has_value(self, region: tuple[int, ...], bucket: bytes, name: bytes) -> bool:
        """True if most of the region's nodes store a value of the key."""
        found = []
        for node in [self.nodes[number] for number in region if number in self.nodes]:
            key = node.pages(bucket, name).key
            stored = node.storage.records.read(key)
            found.append(stored is not None and result_of(decode_peer_register(stored[2]), key, 0, True).found)
        return 2 * sum(found) > len(found)

    def regions_with_copy(self) -> list[tuple[int, ...]]:
        return [region for region in (EU, US, AP) if self.has_value(region, b"c", b"to")]


def keys_after_losing(cluster: LossyRegions, lost: tuple[int, ...], survivor: int) -> list[str]:
    for node in lost:
        cluster.kill(node)
    cluster.world.run(1_000)
    return [name for name in ("b:from", "c:to") if cluster.call(survivor, f"EXISTS {name}")]


@pytest.mark.parametrize("kind", SETUP_AND_MOVE_BY_KIND)
@pytest.mark.parametrize(("mover", "other", "survivor"), [(EU, AP, US), (US, AP, EU), (US, EU, AP)])
def test_a_moved_value_survives_the_loss_of_all_regions_but_one(
    kind: str, mover: tuple[int, ...], other: tuple[int, ...], survivor: tuple[int, ...]
) -> None:
    cluster = LossyRegions()
    move = cluster.create(kind)
    cluster.losses, cluster.deaf = 1, survivor
    assert cluster.call(mover[0], move) in (b"OK", 1)
    cluster.world.run(500)
    assert keys_after_losing(cluster, mover + other, survivor[0]) == ["c:to"]


@pytest.mark.extended
@pytest.mark.parametrize("kind", SETUP_AND_MOVE_BY_KIND)
@pytest.mark.parametrize(
    ("source", "target", "mover", "needed"),
    [
        ("regions=eu,ap", "", US, [EU, AP]),
        ("regions=eu,us", "regions=eu,ap", EU, [EU, AP]),
        ("regions=us", "regions=eu,ap", US, [EU, AP]),
        (CONFLICTS_NONE, "", EU, [EU, US, AP]),
        ("", CONFLICTS_NONE, EU, [EU, US, AP]),
        ("", CONFLICTS_NONE, US, [EU, US, AP]),
        ("", f"{CONFLICTS_NONE} regions=eu,us,ap", EU, [EU, US, AP]),
    ],
)
def test_a_move_copies_the_value_to_other_regions_for_every_kind_of_bucket(
    kind: str, source: str, target: str, mover: tuple[int, ...], needed: list[tuple[int, ...]]
) -> None:
    cluster = LossyRegions(source, target)
    move = cluster.create(kind)
    cluster.losses = 2
    assert cluster.call(mover[0], move) in (b"OK", 1)
    assert [region for region in needed if region not in cluster.regions_with_copy()] == []
    assert cluster.call(mover[0], "EXISTS b:from") == 0


@pytest.mark.extended
@pytest.mark.parametrize("kind", SETUP_AND_MOVE_BY_KIND)
def test_moving_a_key_works_if_the_coordinator_has_the_only_copy_in_its_region(kind: str) -> None:
    cluster = LossyRegions("n=1 r=1 w=1", f"n=1 r=1 w=1 {CONFLICTS_NONE}", size=1)
    move = cluster.create(kind)
    cluster.losses, cluster.deaf = 1_000, US
    assert cluster.call(US[0], move) in (b"OK", 1)
    assert cluster.regions_with_copy() == [EU, US, AP]


@pytest.mark.extended
def test_moving_a_key_copies_all_its_siblings() -> None:
    cluster = LossyRegions()
    cluster.race((0, EU[0], "APPEND b:from a"), (0, AP[0], "APPEND b:from b"))
    cluster.losses, cluster.deaf = 2, US
    assert cluster.call(EU[0], "RENAME b:from c:to") == b"OK"
    assert keys_after_losing(cluster, EU + AP, US[0]) == ["c:to"]
    assert sorted(row[0] for row in cluster.call(US[0], "KV.GET c:to")[1]) == [b"a", b"b"]


@pytest.mark.extended
def test_a_move_with_w_1_keeps_the_source_until_a_majority_has_the_copy() -> None:
    """A majority without the copy would return the destination's earlier value."""
    cluster = LossyRegions(target="r=1 w=1")
    move = cluster.create()
    cluster.call(EU[0], "SET c:to earlier; wait 1000; PING")
    cluster.losses, cluster.deaf, cluster.lost_kind = 1_000, EU, Write
    assert str(cluster.call(EU[0], move)).startswith("UNKNOWN")
    assert cluster.call(EU[0], "GET b:from") == b"a"


@pytest.mark.extended
def test_moving_a_large_collection_may_take_longer_than_one_request_timeout() -> None:
    cluster = LossyRegions()
    move = cluster.create("paged")
    cluster.losses = 1_000
    session = send(cluster, US[0], move)
    cluster.world.run(10_000)
    assert session.replies() == []
    cluster.losses = 0
    cluster.world.run(5_000)
    assert session.replies() == [b"OK"]
    assert keys_after_losing(cluster, US + EU, AP[0]) == ["c:to"]
    assert cluster.call(AP[0], "SCARD c:to") == 1_500


@pytest.mark.extended
@pytest.mark.parametrize(("mover", "survivor", "name"), [(US, EU, "eu"), (EU, US, "us"), (US, AP, "ap")])
def test_a_move_keeps_the_source_key_if_the_copy_does_not_arrive(
    mover: tuple[int, ...], survivor: tuple[int, ...], name: str
) -> None:
    cluster = LossyRegions()
    move = cluster.create()
    cluster.losses, cluster.deaf = 1_000, survivor
    reply = str(cluster.call(mover[0], move))
    assert reply.startswith("UNKNOWN") and "still in the old key" in reply and f"not yet stored in {name}" in reply
    assert cluster.call(mover[0], "MGET b:from c:to") == [b"a", b"a"]
    assert keys_after_losing(cluster, mover, survivor[0]) == ["b:from"]


@pytest.mark.extended
@pytest.mark.parametrize("kind", SETUP_AND_MOVE_BY_KIND)
def test_moving_a_key_writes_nothing_while_a_region_is_unreachable(kind: str) -> None:
    cluster = LossyRegions()
    move = cluster.create(kind)
    cluster.part(*AP)
    for node, missing in ((EU[0], "ap"), (US[0], "ap"), (AP[0], "eu")):
        reply = cluster.call(node, move)
        assert is_refused(reply) and f"in {missing}" in str(reply)
        assert [cluster.call(node, f"EXISTS {name}") for name in ("b:from", "c:to")] == [1, 0]
    assert cluster.call(EU[0], "SMOVE b:none c:to a") == 0
    cluster.heal()
    cluster.world.run(3_000)
    assert cluster.call(EU[0], move) in (b"OK", 1)
    assert cluster.call(AP[0], move) not in (b"OK", 1)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("source", "target"), [("regions=eu,us", ""), ("", "regions=eu,us"), (CONFLICTS_NONE, CONFLICTS_NONE)]
)
def test_a_move_succeeds_while_a_region_that_needs_no_copy_is_unreachable(source: str, target: str) -> None:
    cluster = LossyRegions(source, target)
    move = cluster.create()
    cluster.part(*AP)
    assert cluster.call(EU[0], move) == b"OK"


@pytest.mark.extended
@pytest.mark.parametrize("node", AP)
def test_one_silent_or_dead_replica_does_not_block_a_move(node: int) -> None:
    cluster = LossyRegions()
    move = cluster.create()
    cluster.losses, cluster.deaf = 1_000, (node,)
    assert cluster.call(EU[0], move) == b"OK"
    cluster.kill(node)
    assert cluster.call(EU[0], "RENAME c:to b:from") == b"OK"


@pytest.mark.extended
def test_keys_can_be_moved_again_once_a_lost_region_is_removed() -> None:
    cluster = LossyRegions()
    move = cluster.create()
    for node in EU:
        cluster.kill(node)
    cluster.world.run(1_000)
    assert cluster.remove_first(stopped=True) == []
    cluster.until_steady()
    assert cluster.call(US[0], move) == b"OK"
