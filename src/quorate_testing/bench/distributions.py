"""Chooses the next key: uniform, or zipfian or latest as in YCSB, the Yahoo! Cloud Serving Benchmark.

YCSB draws one of 10^10 popularity ranks from a zipfian distribution, and hashes the rank to a key. So the hottest key
gets one request in 26, however many keys there are. Ranks follow Gray et al., "Quickly generating billion-record
synthetic databases" (SIGMOD 1994): each draw costs one random number and one exponentiation. Our hash differs from
YCSB's, so different keys are the hottest.
"""

from collections.abc import Iterator, Sized
from random import Random
from typing import Final

THETA: Final = 0.99
"""YCSB's zipfian constant."""
ZIPFIAN_RANK_COUNT: Final = 10_000_000_000
ZETA: Final = 26.46902820178302
"""The sum of 1/rank^0.99 over all ranks."""


def uniform(keys: int, rng: Random) -> Iterator[int]:
    """Yield key numbers from 0 to `keys` - 1, each with equal probability."""
    draw = rng.random
    while True:
        yield int(draw() * keys)


def zipfian(keys: int, rng: Random, ranks: int = ZIPFIAN_RANK_COUNT, zeta: float = ZETA) -> Iterator[int]:
    """Yield key numbers from 0 to `keys` - 1, by drawing zipfian ranks and hashing them onto the keys."""
    draw = rng.random
    alpha, half = 1 / (1 - THETA), 1 + 0.5**THETA
    eta = (1 - (2 / ranks) ** (1 - THETA)) / (1 - half / zeta)
    while True:
        chance = draw()
        share = chance * zeta
        rank = (0 if share < 1 else 1) if share < half else int(ranks * (eta * chance + 1 - eta) ** alpha)
        yield key_of_rank(rank, keys)


def latest(keys: Sized, rng: Random) -> Iterator[int]:
    """Yield positions in `keys`, which may grow. Ranks are zipfian by age, so the last key is the most popular."""
    alpha, half = 1 / (1 - THETA), 1 + 0.5**THETA
    ranks, zeta, eta = 0, 0.0, 1.0
    while True:
        if ranks < len(keys):
            zeta += sum(rank**-THETA for rank in range(ranks + 1, len(keys) + 1))
            ranks = len(keys)
            if ranks > 2:
                eta = (1 - (2 / ranks) ** (1 - THETA)) / (1 - half / zeta)
        chance = rng.random()
        share = chance * zeta
        rank = (0 if share < 1 else 1) if share < half else int(ranks * (eta * chance + 1 - eta) ** alpha)
        yield max(0, ranks - 1 - rank)


def key_of_rank(rank: int, keys: int) -> int:
    return hash((rank,)) % keys  # Hash a tuple, because an integer is its own hash, which would not scatter the ranks.


DISTRIBUTIONS: Final = {"uniform": uniform, "zipfian": zipfian}
