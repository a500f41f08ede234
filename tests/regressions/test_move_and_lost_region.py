"""A move's removal reached the first region before its copy. Losing the mover's region then lost the value."""

from __future__ import annotations

import pytest

from quorate.core.messages import FarWrite, Message
from tests.unit.node.serving.test_takes import EU, US, Regions
from tests.unit.node.serving.test_turns import send

MOVES = {
    "string": ("SET b:from a", "RENAME b:from b:to"),
    "member": ("SADD b:from a", "SMOVE b:from b:to a"),
    "paged": ("SADD b:from " + " ".join(map(str, range(1_500))), "RENAME b:from b:to"),
}


class LossyRegions(Regions):
    """The next `losses` writes of `b:to` to another region are lost."""

    losses = 0

    def transmit(self, sender: int, target: int, message: Message) -> None:
        if self.losses and isinstance(message, FarWrite) and message.key.endswith(b"to"):
            self.losses -= 1
        else:
            super().transmit(sender, target, message)


def keys_after_losing(cluster: LossyRegions, lost: tuple[int, ...], survivor: int) -> list[bytes]:
    for node in lost:
        cluster.kill(node)
    cluster.world.run(1_000)
    return [name for name in (b"from", b"to") if cluster.call(survivor, f"EXISTS b:{name.decode()}")]


@pytest.mark.parametrize("kind", MOVES)
def test_the_first_region_gets_the_copy_before_the_removal(kind: str) -> None:
    creation, move = MOVES[kind]
    cluster = LossyRegions("regions=eu,us")
    cluster.until_steady()
    cluster.call(EU[0], f"{creation}; wait 1000; PING")
    cluster.losses = 1
    assert cluster.call(US[0], move) in (b"OK", 1)
    assert keys_after_losing(cluster, US, EU[0]) == [b"to"]


def test_a_large_collection_may_take_longer_than_one_request_to_arrive() -> None:
    creation, move = MOVES["paged"]
    cluster = LossyRegions()
    cluster.call(EU[0], f"{creation}; wait 1000; PING")
    cluster.losses = 1_000
    session = send(cluster, US[0], move)
    cluster.world.run(10_000)
    assert session.replies() == []
    cluster.losses = 0
    cluster.world.run(5_000)
    assert session.replies() == [b"OK"]
    assert keys_after_losing(cluster, US, EU[0]) == [b"to"]
    assert cluster.call(EU[0], "SCARD b:to") == 1_500


@pytest.mark.parametrize(("mover", "survivor", "properties"), [(US, EU[0], "conflicts=lww"), (EU, US[0], "w=each")])
def test_the_source_stays_if_the_copy_does_not_arrive(mover: tuple[int, ...], survivor: int, properties: str) -> None:
    cluster = LossyRegions(properties)
    cluster.call(EU[0], "SET b:from a; wait 1000; PING")
    cluster.losses = 1_000
    assert str(cluster.call(mover[0], "RENAME b:from b:to")).startswith("UNKNOWN")
    assert keys_after_losing(cluster, mover, survivor) == [b"from"]
