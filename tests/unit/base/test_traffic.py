"""Sampling of requests: hot keys are found, and the cost is bounded."""

import pytest

from quorate.base.traffic import GROWN_KEYS_MAX, LARGE_PUT_BYTES, PERIODS_KEPT, SAMPLES_WANTED, TrafficSampler

REQUEST_COUNT = 50_000


def run_five_seconds(traffic: TrafficSampler, number: int, hot_every: int) -> int:
    """Simulate five seconds of requests, and return how many were sampled."""
    samples = 0
    for request in range(REQUEST_COUNT):
        traffic.countdown -= 1
        if traffic.countdown <= 0:
            samples += 1
            traffic.sample(b"b", b"%d" % (request + number * REQUEST_COUNT) if request % hot_every else b"hot", False)
    traffic.end_period(5_000.0 * (number + 1))
    return samples


@pytest.mark.sample(2)
@pytest.mark.parametrize("hot_every", [2, 10, 25])
def test_sampling_finds_a_hot_key_in_a_periodic_access_pattern(hot_every: int) -> None:
    traffic = TrafficSampler(0.0)
    samples = [run_five_seconds(traffic, number, hot_every) for number in range(4)]
    assert max(samples[1:]) < 2 * SAMPLES_WANTED
    assert traffic.hottest(20_000.0)[0] == (b"b", b"hot", pytest.approx(REQUEST_COUNT / 5 / hot_every, rel=0.35), 0)


def test_a_hot_key_that_is_no_longer_used_is_forgotten() -> None:
    traffic = TrafficSampler(0.0)
    run_five_seconds(traffic, 0, 2)
    for number in range(PERIODS_KEPT):
        traffic.end_period(10_000.0 + number)
    assert traffic.hottest(80_000.0) == []


def test_many_small_collection_changes_do_not_displace_a_large_put_from_the_traffic_report() -> None:
    traffic = TrafficSampler(0.0)
    for number in range(5 * GROWN_KEYS_MAX):
        traffic.note_write(0, b"b", b"%d" % number, 1, True)
    traffic.note_write(0, b"b", b"large", LARGE_PUT_BYTES, False)
    assert len(traffic.grown) == GROWN_KEYS_MAX + 1
