"""Gives a run's values uneven sizes, because large values take other routes than small ones."""

import re
from typing import Final

from quorate.base.limits import KIB
from quorate_testing.sim.base.random_streams import Streams

UNEVEN_SEEDS_SHARE: Final = 0.3
PADDED_VALUES_SHARE: Final = 0.3
PADDING_BYTES_MAX: Final = 128 * KIB
_FILLER: Final = "_"


class ValueSizes:
    """In some seeds, pads some values. The lengths are even in their logarithm."""

    def __init__(self, streams: Streams, padding_bytes_max: int = PADDING_BYTES_MAX) -> None:
        self._rng = streams.stream("value sizes")
        self._padding_bytes_max = padding_bytes_max
        self.are_uneven = self._rng.chance(UNEVEN_SEEDS_SHARE)

    def pad(self, value: str) -> str:
        if not self.are_uneven or not self._rng.chance(PADDED_VALUES_SHARE):
            return value
        return value + _FILLER * int(self._padding_bytes_max ** self._rng.random())


def shorten_padding(text: str) -> str:
    """Replace each padding by its length, for people who read a trace."""
    return re.sub(f"{_FILLER}{{8,}}", lambda padding: f"[+{len(padding[0])} bytes]", text)
