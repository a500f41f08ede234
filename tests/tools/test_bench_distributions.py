"""The key distributions match their formulas, within sampling error.

The reference computes each rank's exact probability by inverting the formula: it is the length of the interval of
random numbers that lead to the rank.
"""

from collections import Counter
from itertools import islice
from math import sqrt
from random import Random

import pytest

from quorate_testing.bench.distributions import THETA, ZETA, ZIPFIAN_RANK_COUNT, key_of_rank, uniform, zipfian

DRAWS = 100_000


def exact_ranks(items: int) -> list[float]:
    """The probability of each rank."""
    total = sum(1 / (rank + 1) ** THETA for rank in range(items))
    eta = (1 - (2 / items) ** (1 - THETA)) / (1 - (1 + 0.5**THETA) / total)
    tail_from = (1 + 0.5**THETA) / total

    def number_of(rank: float) -> float:
        """The random number that leads to exactly this rank in the tail."""
        return ((rank / items) ** (1 - THETA) - 1 + eta) / eta

    shares = [max(0.0, number_of(rank + 1) - max(number_of(rank), tail_from)) for rank in range(items)]
    shares[0] += 1 / total
    shares[1] += 0.5**THETA / total
    assert sum(shares) == pytest.approx(1)
    return shares


def assert_drawn_from(expected: list[float], counts: Counter[int], draws: int) -> None:
    """Assert that chi-square is at most five standard deviations above its mean. Rare outcomes are pooled."""
    assert set(counts) <= set(range(len(expected)))
    common = [outcome for outcome, share in enumerate(expected) if share * draws >= 10]
    elements = [(expected[outcome] * draws, counts[outcome]) for outcome in common]
    rest = draws - sum(mean for mean, _ in elements)
    if rest >= 10:
        elements.append((rest, draws - sum(count for _, count in elements)))
    freedom = len(elements) - 1
    assert sum((count - mean) ** 2 / mean for mean, count in elements) < freedom + 5 * sqrt(2 * freedom)


def test_the_uniform_chooser_draws_keys_evenly() -> None:
    counts = Counter(islice(uniform(40, Random(1)), DRAWS))
    assert_drawn_from([1 / 40] * 40, counts, DRAWS)


@pytest.mark.parametrize(("keys", "ranks"), [(10, 1000), (333, 2000)])
def test_the_zipfian_chooser_maps_hashed_ranks_onto_the_keys(keys: int, ranks: int) -> None:
    shares = exact_ranks(ranks)
    expected = [0.0] * keys
    for rank, share in enumerate(shares):
        expected[key_of_rank(rank, keys)] += share
    zeta = sum(1 / rank**THETA for rank in range(1, ranks + 1))
    assert_drawn_from(expected, Counter(islice(zipfian(keys, Random(3), ranks, zeta), DRAWS)), DRAWS)
    # The formula approximates Zipf's law. This bounds its total error over all ranks. The first two ranks are exact.
    law = [1 / (rank + 1) ** THETA / zeta for rank in range(ranks)]
    assert sum(abs(a - b) for a, b in zip(shares, law, strict=True)) / 2 < 0.07


def test_the_hottest_keys_are_as_frequent_as_in_ycsb() -> None:
    """Over 10^10 ranks the first two have 3.8% and 1.9% of all requests, however many keys there are."""
    keys = 20_000
    counts = Counter(islice(zipfian(keys, Random(4)), DRAWS))
    (first, often), (second, less) = counts.most_common(2)
    assert (first, second) == (key_of_rank(0, keys), key_of_rank(1, keys))
    assert often / DRAWS == pytest.approx(1 / ZETA, rel=0.1)
    assert less / DRAWS == pytest.approx(0.5**THETA / ZETA, rel=0.1)
    # Beyond the first few ranks, an integral approximates the sum.
    head = sum(1 / rank**THETA for rank in range(1, 1001))
    rest = (ZIPFIAN_RANK_COUNT ** (1 - THETA) - 1000.5 ** (1 - THETA)) / (1 - THETA)
    assert pytest.approx(head + rest, rel=1e-4) == ZETA


def test_a_random_number_just_below_one_selects_a_valid_key() -> None:
    class Highest(Random):
        def random(self) -> float:
            return 1 - 2**-53

    for keys in (1, 3, 1000, 123_457):
        assert 0 <= next(zipfian(keys, Highest())) < keys
        assert next(uniform(keys, Highest())) == keys - 1
