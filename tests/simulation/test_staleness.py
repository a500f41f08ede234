"""A node's staleness estimate matches what readers see, on real nodes whose links have known delays.

The node learns the delays only from its own requests. Node 1 takes the puts and the other nodes serve the reads, which
is the case that `fresh_elsewhere` estimates.
"""

import math
from typing import Any
from unittest.mock import patch

import pytest

from quorate.base.failure import Failure
from quorate.dynamo.requests import GetRequest, GetResult, PutResult
from quorate.interface.store import Admin
from quorate.values.requests import PutRequest
from tests.simulation.story import BUCKET, ScriptedSimulation
from tests.simulation.tiers import tiers

MEASURED_PUTS = 800
SPACING_MS = 40.0
"""The time between two puts. It exceeds nearly every frame's delay, so no frame queues behind another."""
OBSERVED_PAIRS = 400
"""Number of put-and-read pairs for each measured delay."""
TOLERANCE = 0.075
"""The allowed error of an observed share: three standard deviations for a share of 0.5, which varies the most."""
UNDERESTIMATE_TOLERANCE = 0.05
"""Extra tolerance for estimates that are too low. The baseline delay in `net.age` rises by a thousandth of the elapsed
time, which is about half a millisecond on these slow, idle links."""
READ_DELAYS_MS = (5.0, 0.0, 1.0, 20.0)


class SlowLinkSimulation(ScriptedSimulation):
    """Three nodes on slow links. Node 1 has measured the delays of its links."""

    def __init__(self, delays_ms: dict[tuple[int, int], tuple[float, float]]) -> None:
        """`delays_ms` has, for each link, its minimum delay and the mean of an exponential extra delay."""
        with patch("quorate_testing.sim.run.has_slow_reads", return_value=False):  # Only the links may cause delays.
            super().__init__(nodes=3, durability="os")
        for link, (least, mean) in delays_ms.items():
            self.cluster.network.links[link].set_delay(least, mean)
        for number in range(MEASURED_PUTS):
            self.begin_put(b"measured %d" % number, 1)
            if number % 3 == 0:
                self.store(1).get(GetRequest(BUCKET, b"measured %d" % number, 3), lambda result: None)
            self.advance_ms(SPACING_MS)
        answers: list[Admin | Failure] = []
        self.store(1).admin.staleness.ask(BUCKET, answers.append)
        self.advance_ms(5_000)
        (answer,) = answers
        assert isinstance(answer, Admin) and answer.document["ready"], answer
        self.estimate = answer.document
        self.elements = {(element["r"], element["w"]): element for element in self.estimate["configurations"]}

    def store(self, number: int) -> Any:
        return self.cluster.machines[number].node

    def begin_put(self, key: bytes, w: int, then: Any = lambda: None) -> None:
        def answered(result: PutResult | Failure) -> None:
            assert isinstance(result, PutResult), result
            then()

        self.store(1).put(PutRequest(BUCKET, key, b"value", w=w), answered)

    def predicted(self, r: int, w: int, after_ms: float) -> float:
        share: float = self.elements[r, w]["fresh_elsewhere"][self.estimate["times_ms"].index(after_ms)]
        return share

    def observed(self, r: int, w: int, after_ms: float) -> float:
        """Return the share of reads that see a put when they begin `after_ms` after its acknowledgement."""
        loop = self.simulation.loop
        seen: list[bool] = []

        def read(key: bytes, reader: int) -> None:
            def answered(result: GetResult | Failure) -> None:
                assert isinstance(result, GetResult)
                seen.append(bool(result.siblings))

            self.store(reader).get(GetRequest(BUCKET, key, r), answered)

        for number in range(OBSERVED_PAIRS):
            key = b"observed %d %d %g %d" % (r, w, after_ms, number)
            reader = 2 + number % 2
            self.begin_put(key, w, lambda k=key, n=reader: loop.after_ms(after_ms, lambda: read(k, n)))
            self.advance_ms(SPACING_MS)
        self.advance_ms(1_000)
        assert len(seen) == OBSERVED_PAIRS
        return sum(seen) / OBSERVED_PAIRS


def same_delay_on_every_link(least_ms: float, mean_ms: float) -> dict[tuple[int, int], tuple[float, float]]:
    return {(one, other): (least_ms, mean_ms) for one in (1, 2, 3) for other in (1, 2, 3) if one != other}


def assert_prediction_holds(told: float, seen: float) -> None:
    print(f"told {told:.3f}, seen {seen:.3f}")
    assert seen - TOLERANCE - UNDERESTIMATE_TOLERANCE <= told <= seen + TOLERANCE


@pytest.fixture(scope="module")
def alike() -> SlowLinkSimulation:
    return SlowLinkSimulation(same_delay_on_every_link(0.5, 4.0))


@pytest.mark.parametrize("after_ms", tiers(READ_DELAYS_MS, extended=1))
def test_reads_with_r_1_see_a_put_as_often_as_predicted(alike: SlowLinkSimulation, after_ms: float) -> None:
    told, seen = alike.predicted(1, 1, after_ms), alike.observed(1, 1, after_ms)
    truth = 0.0 if after_ms <= 0.5 else 1.0 - math.exp(-(after_ms - 0.5) / 4.0)
    assert seen == pytest.approx(truth, abs=TOLERANCE)
    assert_prediction_holds(told, seen)


@pytest.mark.parametrize("after_ms", [0.0, 5.0])
@pytest.mark.parametrize(("r", "w"), [(1, 2), (2, 1)])
@pytest.mark.slow
def test_the_staleness_prediction_holds_for_larger_quorums_that_do_not_overlap(
    alike: SlowLinkSimulation, r: int, w: int, after_ms: float
) -> None:
    told, seen = alike.predicted(r, w, after_ms), alike.observed(r, w, after_ms)
    assert_prediction_holds(told, seen)
    assert told < 1.0


@pytest.mark.parametrize(("r", "w"), [(2, 2), (1, 3), (3, 1)])
@pytest.mark.slow
def test_overlapping_quorums_never_give_a_stale_read(alike: SlowLinkSimulation, r: int, w: int) -> None:
    assert alike.elements[r, w]["certain"]
    assert alike.observed(r, w, 0.0) == 1.0


@pytest.mark.slow
def test_the_staleness_prediction_holds_when_a_link_is_slow_in_only_one_direction() -> None:
    """The link from node 1 to node 3 is ten times as slow as the way back. The age of replies reveals the direction."""
    cluster = SlowLinkSimulation({**same_delay_on_every_link(0.5, 1.0), (1, 3): (0.5, 10.0)})
    for after_ms in (2.0, 10.0):
        told, seen = cluster.predicted(1, 1, after_ms), cluster.observed(1, 1, after_ms)
        assert_prediction_holds(told, seen)


@pytest.mark.parametrize("w", [2, 3])
@pytest.mark.slow
def test_predicted_request_latencies_match_the_measured_ones(alike: SlowLinkSimulation, w: int) -> None:
    loop = alike.simulation.loop
    waits: list[float] = []
    for number in range(OBSERVED_PAIRS):
        began_us = loop.now_us
        alike.begin_put(b"waits %d %d" % (w, number), w, lambda b=began_us: waits.append((loop.now_us - b) / 1000))
        alike.advance_ms(SPACING_MS)
    told, waits = alike.elements[1, w]["write_wait_ms"], sorted(waits)
    assert told["p50"] == pytest.approx(waits[OBSERVED_PAIRS // 2], rel=0.2)
    assert told["p99"] == pytest.approx(waits[OBSERVED_PAIRS * 99 // 100], rel=0.4)
