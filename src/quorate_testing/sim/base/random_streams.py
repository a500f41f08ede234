"""Derives every random choice of a simulation from its seed.

Each subsystem draws from its own stream, named by a path such as ("link", 1, 3). A stream depends only on the seed and
its path, so an extra draw in the network does not change what clients or faults do. A failing seed therefore stays
comparable while the code is being fixed, and a shrunk run resembles the original.

Rejected: one shared generator (an extra draw changes every later choice), and `hash()` of names (it differs between
processes, so equal seeds would give different traces).
"""

import hashlib
import random
from collections.abc import Sequence


class SeededRng:
    """The `Rng` port on a seeded generator, with a few extra distributions for the simulator."""

    __slots__ = ("_generator", "random")

    def __init__(self, seed: int) -> None:
        self._generator = random.Random(seed)
        self.random = self._generator.random
        """A float in [0, 1)."""

    def below(self, bound: int) -> int:
        """An integer in [0, bound)."""
        assert bound >= 1, bound
        return int(self.random() * bound) if bound < 1 << 32 else self._generator.randrange(bound)

    def token_bytes(self, size: int) -> bytes:
        return self._generator.randbytes(size)

    def chance(self, probability: float) -> bool:
        """True with this probability. Always draws one number, so the probability does not affect later draws."""
        return self.random() < probability

    def uniform(self, low: float, high: float) -> float:
        return low + (high - low) * self.random()

    def exponential(self, mean: float) -> float:
        return self._generator.expovariate(1.0 / mean)

    def choice[Item](self, items: Sequence[Item]) -> Item:
        return items[self.below(len(items))]

    def sample[Item](self, items: Sequence[Item], count: int) -> list[Item]:
        """Return `count` different items, in random order."""
        return self._generator.sample(list(items), count)


class Streams:
    """Creates the independent random streams of one seed."""

    def __init__(self, seed: int) -> None:
        self._seed = seed

    def stream(self, *path: str | int) -> SeededRng:
        """Return a new generator for this path. Two calls with the same path give the same numbers."""
        name = "/".join([str(self._seed), *(str(part) for part in path)])
        digest = hashlib.sha256(name.encode()).digest()
        return SeededRng(int.from_bytes(digest[:16], "big"))
