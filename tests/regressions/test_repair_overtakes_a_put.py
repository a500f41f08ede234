"""A replica got a put from another replica first. It then took the older increments beside it for later ones, so the
put was acknowledged without replacing them."""

from __future__ import annotations

import pytest

from quorate.core.messages import Message
from quorate.core.store import Failure, PutRequest, PutResult
from tests.regressions.test_a_lost_write_forgets_its_retries import third_of
from tests.regressions.test_conversion_revives_expired_cells import adding, shown
from tests.unit.node.serving.test_kept_lifetimes import Cluster, on_key


class SlowLinks(Cluster):
    """Messages on the links in `held` wait there."""

    def __init__(self, conflicts: str) -> None:
        self.held: dict[tuple[int, int], list[Message]] = {}
        super().__init__(f"conflicts={conflicts}")

    def transmit(self, sender: int, target: int, message: Message) -> None:
        if (sender, target) in self.held:
            self.held[sender, target].append(message)
        else:
            super().transmit(sender, target, message)

    def release(self, sender: int, target: int) -> None:
        for message in self.held.pop((sender, target)):
            self.transmit(sender, target, message)


def overtaken_put(conflicts: str, missed: str, meanwhile: str, delete: bool = False, skew_ms: int = 0):
    """The put's coordinator has `missed` a write, and the second replica hears of the put through the first."""
    cluster, answers = SlowLinks(conflicts), []
    first, second, third = cluster.first, cluster.second, third_of(cluster)
    cluster.held = {(first, third): [], (second, third): [], (third, second): []}
    cluster.ports[first].skew_ms = skew_ms
    cluster.call(first, on_key(0, f"{missed}; wait 3"))
    cluster.nodes[third].put(PutRequest(b"b", b"{k}0", b"" if delete else b"100", delete=delete), answers.append)
    cluster.world.run(3)
    cluster.call(first, on_key(0, f"{meanwhile}; wait 3"))
    cluster.held[second, third].clear()
    cluster.release(second, third)
    cluster.release(third, second)
    cluster.world.run(20)
    cluster.held = {}
    cluster.world.run(5_000)
    return cluster, answers[0]


@pytest.mark.parametrize("conflicts", ["siblings", "lww"])
@pytest.mark.parametrize("missed", ["INCRBY @ 5", "SADD @ a", adding("SADD", "m", 200)], ids=["sum", "set", "large"])
@pytest.mark.parametrize("delete", [False, True])
def test_it_replaces_what_was_acknowledged_before(conflicts: str, missed: str, delete: bool) -> None:
    cluster, answer = overtaken_put(conflicts, missed, "KV.GET @", delete)
    assert isinstance(answer, PutResult)
    assert shown(cluster, "GET @") == (None if delete else b"100")


@pytest.mark.parametrize("conflicts", ["siblings", "lww"])
@pytest.mark.parametrize("missed", ["INCRBY @ 5", "SADD @ a", adding("SADD", "m", 200)], ids=["sum", "set", "large"])
def test_so_does_a_delete_if_the_missed_write_had_a_fast_clock(conflicts: str, missed: str) -> None:
    cluster, answer = overtaken_put(conflicts, missed, "KV.GET @", delete=True, skew_ms=5_000)
    assert isinstance(answer, PutResult)
    assert shown(cluster, "EXISTS @") == 0


@pytest.mark.parametrize("conflicts", ["siblings", "lww"])
def test_its_outcome_is_unknown_if_later_increments_continue_the_older_ones(conflicts: str) -> None:
    cluster, answer = overtaken_put(conflicts, "INCRBY @ 5", "KV.GET @; INCR @")
    assert isinstance(answer, Failure) and answer.kind == "unknown"
    assert shown(cluster, "GET @") == b"106"


@pytest.mark.parametrize("conflicts", ["siblings", "lww"])
def test_increments_that_build_on_the_put_alone_stay(conflicts: str) -> None:
    cluster, answer = overtaken_put(conflicts, "SET @ 5", "INCR @")
    assert isinstance(answer, PutResult) or answer.kind == "unknown"
    assert shown(cluster, "GET @") == b"101"
