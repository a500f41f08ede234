"""A write that has lost under last-write-wins stays in the record for its ids. It must change nothing else."""

from __future__ import annotations

import pytest

from quorate.core.record import decode_record
from quorate.core.tombstone_collection import collected
from tests.unit.node.serving.test_kept_lifetimes import Cluster, on_key

KEY = b"{k}0"
YEAR_MS = 365 * 86_400_000


def race(winner: str = "", third_misses_the_loser: bool = False) -> tuple[Cluster, int, int]:
    """The first replica has a put that loses to these commands, or to a put. Returns that replica and the third."""
    cluster = Cluster("conflicts=lww", "w=1", "r=1")
    first, second, third = cluster.preference_list(KEY)[0]
    cluster.part(first)
    cluster.world.run(2_000)
    cluster.put(first, KEY, b"lost", w=1, operation=25)
    cluster.world.run(3)
    if winner:
        cluster.call(second, on_key(0, winner))
    else:
        cluster.put(second, KEY, b"7", w=1, operation=26)
    cluster.world.run(50)
    cluster.heal()
    for peer in set(cluster.nodes) - {third} if third_misses_the_loser else ():
        cluster.cut(third, peer)
    cluster.world.run(8_000)
    assert len(decode_record(cluster.bodies(KEY)[first - 1]).siblings) == 2
    return cluster, first, third


@pytest.mark.parametrize("winner", ["SET @ 7", "SET @ 7; DEL @"])
@pytest.mark.parametrize("end", ["SREM @ a", "wait 30000"])
def test_it_goes_with_a_winner_that_a_collection_replaces(winner: str, end: str) -> None:
    cluster, first, third = race(winner, third_misses_the_loser=True)
    assert cluster.call(third, on_key(0, "SADD @x a; SUNIONSTORE @ @x; EXPIRE @ 30")) == 1
    cluster.heal()
    cluster.world.run(8_000)
    assert cluster.call(first, on_key(0, f"{end}; EXISTS @")) == 0


def test_a_retry_of_the_winner_is_not_written_again() -> None:
    cluster, first, _ = race()
    assert cluster.call(first, on_key(0, "EXPIRE @ 500")) == 1
    assert cluster.put(first, KEY, b"7", operation=26, repeated=True, age_ms=8_200).siblings == 1
    assert cluster.call(first, on_key(0, "TTL @")) > 0


@pytest.mark.parametrize(
    ("winner", "addition", "left"), [("SET @ 7", "INCR @", [b"7"]), ("SET @ 7; DEL @", "SADD @ a", [])]
)
def test_it_is_collected_beside_cells(winner: str, addition: str, left: list[bytes]) -> None:
    cluster, first, _ = race(winner)
    cluster.call(first, on_key(0, addition))
    record = collected(decode_record(cluster.bodies(KEY)[first - 1]), cluster.ports[first].wall_ms() + YEAR_MS)
    assert [sibling.value for sibling in record.siblings] == left
