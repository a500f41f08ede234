"""The staleness trials agree with brute force and closed forms, and the histograms agree with their samples."""

import itertools
import math
import random
from collections.abc import Iterator, Sequence

import pytest
from hypothesis import given
from hypothesis import strategies as st

from quorate.base.limits import STALENESS_GENERATION_MS, STALENESS_PEER_SAMPLES_MIN
from quorate.node.admin.reports.staleness.figures import configurations, links_of, resolution
from quorate.node.admin.reports.staleness.trials import REPORTED_DELAYS_MS, Link, Trials, compute_lags
from quorate.node.common.peers.one_way_latencies import (
    BUCKET_LOWER_BOUNDS_MS,
    BUCKETS,
    LatencySampler,
    OneWayLatencies,
    bucket_of,
    make_sampler,
)

pytestmark = pytest.mark.slow

TRIALS = 20_000
TOLERANCE = 4.5
"""The allowed error of a sampled share, in standard deviations. Chance exceeds it about once in 100,000 samples."""

times = st.integers(0, 40)


def deviations_from(share: float, truth: float) -> float:
    """Return how far a share of `TRIALS` is from the true value, in standard deviations."""
    deviation = math.sqrt(max(truth * (1 - truth), 1 / TRIALS) / TRIALS)
    return abs(share - truth) / deviation


def one_of(*values: float) -> LatencySampler:
    return lambda chance: values[int(chance * len(values))]


# --- one trial ---


@given(st.integers(2, 5).flatmap(lambda n: st.tuples(*(st.lists(times, min_size=n, max_size=n) for _ in range(3)))))
def test_staleness_lag_is_the_time_until_a_read_sees_the_write(drawn: tuple[list[int], list[int], list[int]]) -> None:
    """The brute force does not use lags: it inspects every replica at the moment that the read arrives."""
    visible, back, arrives = drawn
    n = len(visible)
    commit, others = visible[0], range(1, n)
    acknowledged = [visible[place] + back[place] for place in others]
    found = compute_lags(commit, visible, acknowledged, arrives)
    for r, w, after in itertools.product(range(1, n + 1), range(1, n + 1), range(-45, 90, 5)):
        answered = sorted([commit, *acknowledged])[w - 1]
        seen = any(visible[place] <= answered + after + arrives[place] for place in range(r))
        assert seen == (after >= found[w - 1][r - 1])


@given(st.integers(2, 6).flatmap(lambda n: st.tuples(*(st.lists(times, min_size=n, max_size=n) for _ in range(3)))))
def test_overlapping_quorums_are_never_stale_and_larger_ones_are_never_staler(
    drawn: tuple[list[int], list[int], list[int]],
) -> None:
    visible, back, arrives = drawn
    n = len(visible)
    found = compute_lags(visible[0], visible, [visible[place] + back[place] for place in range(1, n)], arrives)
    for r, w in itertools.product(range(1, n + 1), range(1, n + 1)):
        lag = found[w - 1][r - 1]
        if r + w > n:
            assert lag <= 0
        assert r == 1 or lag <= found[w - 1][r - 2]
        assert w == 1 or lag <= found[w - 2][r - 1]


# --- many trials ---


def exact_shares(
    commits: Sequence[float], latencies: Sequence[tuple[Sequence[float], ...]]
) -> dict[tuple[int, int], list[float]]:
    """Compute the exact share of fresh reads at other nodes, by trying every combination of delays. For each other
    replica, `latencies` has the equally likely delays of a write, of its reply, and of a read request."""
    n = len(latencies) + 1
    pairs = [(r, w) for r in range(1, n + 1) for w in range(1, n + 1)]
    seen = {pair: [0] * len(REPORTED_DELAYS_MS) for pair in pairs}
    ways = 0
    for commit, aways, backs in itertools.product(
        commits,
        itertools.product(*(round_trips[0] for round_trips in latencies)),
        itertools.product(*(round_trips[1] for round_trips in latencies)),
    ):
        answered = sorted([commit, *(away + back for away, back in zip(aways, backs, strict=True))])
        for reader, asked in read_orders(n):
            # A read request to the writer takes as long as one from the writer to this reader.
            choices = [latencies[reader if replica < 0 else replica][2] for replica in asked]
            for reads in itertools.product(*choices):
                ways += 1
                there = [(aways[reader], 0.0)]
                there += [(commit if k < 0 else aways[k], read) for k, read in zip(asked, reads, strict=True)]
                for r, w in pairs:
                    for place, after in enumerate(REPORTED_DELAYS_MS):
                        begun = answered[w - 1] + after
                        seen[r, w][place] += any(visible <= begun + read for visible, read in there[:r])
    return {pair: [count / ways for count in counts] for pair, counts in seen.items()}


def read_orders(n: int) -> Iterator[tuple[int, tuple[int, ...]]]:
    """Yield each coordinator of a read, with each order in which it can ask the others. The writer is number -1."""
    for reader in range(n - 1):
        for asked in itertools.permutations([-1, *(other for other in range(n - 1) if other != reader)]):
            yield reader, asked


LATENCIES = [
    ((0.5, 4.0, 30.0), (0.1, 8.0), (0.2, 6.0)),
    ((1.0, 15.0), (0.3, 3.0), (0.4, 2.0)),
    ((0.7, 60.0), (0.2,), (1.0, 9.0)),
]


@pytest.mark.parametrize("others", [1, 2, 3])
def test_sampled_shares_of_fresh_reads_agree_with_a_brute_force_count(others: int) -> None:
    commits, latencies = (0.3, 2.5), LATENCIES[:others]
    truth = exact_shares(commits, latencies)
    links = [Link(one_of(*away), one_of(*back), one_of(*read), one_of(1.0)) for away, back, read in latencies]
    trials = Trials(one_of(*commits), [links], random.Random(1).random)
    trials.run(TRIALS)
    found = {(element["r"], element["w"]): element for element in configurations(trials, 1, 1)}
    assert found.keys() == truth.keys()
    n = others + 1
    for pair, shares in truth.items():
        assert found[pair]["certain"] == (sum(pair) > n)
        assert not found[pair]["certain"] or shares == [1.0] * len(REPORTED_DELAYS_MS)
        for share, mixed, true in zip(found[pair]["fresh_elsewhere"], found[pair]["fresh"], shares, strict=True):
            assert deviations_from(share, true) < TOLERANCE, (pair, share, true)
            assert mixed == pytest.approx((1 + (n - 1) * share) / n, abs=2e-6)


def test_the_estimate_matches_the_closed_form_for_two_replicas_with_exponential_delay() -> None:
    """With n = 2 and r = w = 1, a read elsewhere misses the write while that is in flight: exp(-t / mean)."""
    mean = 4.0
    slow: LatencySampler = lambda chance: -mean * math.log(1.0 - chance)  # noqa: E731
    trials = Trials(one_of(0.0), [[Link(slow, one_of(1.0))]], random.Random(2).random)
    trials.run(TRIALS)
    found = configurations(trials, 1, 1)[0]
    for after, share in zip(REPORTED_DELAYS_MS, found["fresh_elsewhere"], strict=True):
        assert deviations_from(share, 1.0 - math.exp(-after / mean)) < TOLERANCE
    within = found["fresh_within_ms"]["p99"]
    assert within == pytest.approx(-mean * math.log(0.02), rel=0.15), "one read in two sees it for certain"


def test_constant_delays_give_the_exact_expected_freshness_and_waits() -> None:
    """Every message takes 3 ms, so a write is visible everywhere at 3 ms, and acknowledged at 0 ms (w = 1) or 6 ms."""
    three = one_of(3.0)
    trials = Trials(one_of(0.0), [[Link(three, three, three, three)] * 4], random.Random(3).random)
    trials.run(50)
    found = {(element["r"], element["w"]): element for element in configurations(trials, 1, 2)}
    at = {after: place for place, after in enumerate(REPORTED_DELAYS_MS)}
    assert found[1, 1]["fresh_elsewhere"][at[2.0]] == 0.0
    assert found[1, 1]["fresh_elsewhere"][at[5.0]] == 1.0
    assert found[2, 1]["fresh_elsewhere"][0] == found[1, 2]["fresh_elsewhere"][0] == 1.0
    assert [found[1, w]["write_wait_ms"]["p99"] for w in (1, 2, 5)] == pytest.approx([0.0, 6.0, 6.0], abs=0.6)
    assert [found[r, 1]["read_wait_ms"]["p999"] for r in (1, 2, 5)] == pytest.approx([0.0, 6.0, 6.0], abs=0.6)
    assert [pair for pair, element in found.items() if element["current"]] == [(1, 2)]


@given(st.integers(1, 6), st.integers(0, 1 << 32))
def test_the_fresh_read_probability_never_falls_as_time_r_or_w_grows(n: int, seed: int) -> None:
    rng = random.Random(seed)

    def link() -> Link:
        return Link(*(one_of(*(rng.expovariate(0.2) for _ in range(3))) for _ in range(4)))

    trials = Trials(one_of(0.1, 3.0), [[link() for _ in range(n - 1)] for _ in range(2)], rng.random)
    trials.run(200)
    fresh = {(element["r"], element["w"]): element["fresh"] for element in configurations(trials, 1, 1)}
    for (r, w), shares in fresh.items():
        assert shares == sorted(shares)
        for smaller in ((r - 1, w), (r, w - 1)):
            assert all(less <= more for less, more in zip(fresh.get(smaller, shares), shares, strict=True))
        if r + w > n:
            assert shares == [1.0] * len(REPORTED_DELAYS_MS)


# --- measured latencies ---


@given(st.floats(0, 70_000))
def test_every_duration_falls_into_a_histogram_bucket(milliseconds: float) -> None:
    bucket = bucket_of(milliseconds)
    assert BUCKET_LOWER_BOUNDS_MS[bucket] <= milliseconds
    assert milliseconds < BUCKET_LOWER_BOUNDS_MS[bucket + 1] or bucket == BUCKETS - 1
    assert list(BUCKET_LOWER_BOUNDS_MS) == sorted(set(BUCKET_LOWER_BOUNDS_MS))


@given(st.lists(st.floats(0.02, 5_000), min_size=1, max_size=60), st.floats(0, 0.999999))
def test_a_delay_drawn_from_a_histogram_is_close_to_the_exact_quantile(samples: list[float], chance: float) -> None:
    counts = [0] * BUCKETS
    for sample in samples:
        counts[bucket_of(sample)] += 1
    exact = sorted(samples)[int(chance * len(samples))]
    assert make_sampler(counts)(chance) == pytest.approx(exact, rel=0.126)
    assert make_sampler(counts, 7.0)(chance) == pytest.approx(make_sampler(counts)(chance) + 7.0)
    assert make_sampler(counts, -1e6)(chance) == 0.0


@given(st.lists(st.tuples(st.floats(0.0, 50), st.floats(0.0, 50)), min_size=1, max_size=50))
def test_both_one_way_delays_add_up_to_the_round_trip(delays: list[tuple[float, float]]) -> None:
    """Each direction takes 1 ms plus its delay. The node measures only the round trip and the age of the reply."""
    book = OneWayLatencies(0.0)
    for out, back in [(0.0, 0.0), *delays]:
        book.observe(2, False, 2.0 + out + back, back, 1.0)
    round_trips = book.measured(2.0, [2]).writes[2]
    away, home = round_trips.draws()
    assert round_trips.least_ms == pytest.approx(2.0)
    outs, backs = sorted([0.0, *(out for out, _ in delays)]), sorted([0.0, *(back for _, back in delays)])
    for place in range(round_trips.count):
        chance = (place + 0.5) / round_trips.count
        assert away(chance) == pytest.approx(1.0 + outs[place], rel=0.26, abs=0.02)
        assert home(chance) == pytest.approx(1.0 + backs[place], rel=0.13, abs=0.02)


def test_latency_measurements_are_forgotten_after_two_measuring_periods() -> None:
    book = OneWayLatencies(0.0)
    age = STALENESS_GENERATION_MS
    book.observe(2, False, 1.0, 0.0, 10.0)
    book.observe(3, True, 1.0, 0.0, age + 10.0)
    both = book.measured(age + 20.0, [2, 3])
    assert (both.write_count, both.read_count, both.window_ms) == (1, 1, age + 20.0)
    assert (list(both.writes), list(both.reads)) == ([2], [3])
    assert (book.measured(age + 20.0, [3]).writes, book.measured(age + 20.0, [3]).write_count) == ({}, 1)
    later = book.measured(2 * age + 20.0, [2, 3])
    assert (later.write_count, later.read_count) == (0, 1)
    book.observe(2, False, 1.0, 0.0, 9 * age)
    assert book.measured(9 * age, ()).read_count == 0


def test_a_peer_with_few_latency_samples_gets_the_estimate_of_the_other_peers() -> None:
    book = OneWayLatencies(0.0)
    for _ in range(STALENESS_PEER_SAMPLES_MIN):
        book.observe(2, False, 8.0, 0.0, 1.0)
    book.observe(3, False, 800.0, 0.0, 1.0)
    links = links_of(book.measured(1.0, [2, 3, 4]), [2, 3, 4])
    assert links[2].write_away(0.5) == pytest.approx(4.0, abs=1.0)
    assert links[3].write_away(0.5) == links[4].write_away(0.5) == pytest.approx(4.0, abs=1.0)
    assert links[3].write_away(0.999) > 500.0, "its own measurement is among all"
    assert links[2].read_away is None


def test_the_wait_of_a_remote_read_is_unknown_until_reads_have_been_measured() -> None:
    trials = Trials(one_of(0.0), [[Link(one_of(5.0), one_of(5.0))] * 2], random.Random(1).random)
    trials.run(100)
    found = {(element["r"], element["w"]): element for element in configurations(trials, 1, 1)}
    assert found[1, 1]["read_wait_ms"] == {"p50": 0.0, "p99": 0.0, "p999": 0.0}
    assert found[2, 1]["read_wait_ms"] is None
    assert found[2, 1]["fresh_elsewhere"][0] == pytest.approx(0.5, abs=0.2), "a question is taken to arrive at once"
    assert found[1, 2]["write_wait_ms"]["p50"] == pytest.approx(10.0, rel=0.13)


def test_the_estimated_read_wait_is_that_of_the_slowest_replica_asked() -> None:
    """One replica answers after 2 ms and the other after 40: r = 2 asks either, r = 3 both."""
    quick, slow = (Link(one_of(1.0), one_of(1.0), one_of(half), one_of(half)) for half in (1.0, 20.0))
    trials = Trials(one_of(0.0), [[quick, slow]], random.Random(1).random)
    trials.run(1_000)
    short, long = bucket_of(2.0), bucket_of(40.0)
    assert trials.read_waits[1][short] + trials.read_waits[1][long] == 1_000
    assert trials.read_waits[1][short] == pytest.approx(500, abs=75)
    assert trials.read_waits[2][long] == 1_000


def test_a_probability_is_no_more_precise_than_its_sample_size_allows() -> None:
    trials = Trials(one_of(0.0), [[Link(one_of(0.0), one_of(0.0))]], random.Random(1).random)
    trials.run(300)
    assert resolution(trials, 1_000_000) == 0.01
    assert resolution(trials, 30) == 0.1
