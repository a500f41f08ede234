"""Puts extreme numbers into requests, and stops a request that then runs for long."""

import re
import signal
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from itertools import combinations, product

import pytest

LARGEST = [str(2**63 - 1), str(1 - 2**63)]
LARGE = [*LARGEST, str(2**31 - 1), str(-(2**31))]
EXTREMES = [
    *LARGE,
    *map(str, (0, -1, 2**31, 2**32, 10**12, 2**53, 2**62, 2**63, -(2**63), 2**64 - 1, 10**40)),
    *("1e18", "1e308", "-1e308", "1e-320", "1e999999999", "1e-999999999", "0e999999999", "inf", "-inf", "nan"),
    "9" * 5_000,
]
PROCESSOR_S_MAX = 3
"""A request takes milliseconds. A loop of 2³¹ steps takes minutes, and a garbage collection of the tests under 1 s."""

_NUMBER = re.compile(r"(?:(?<![\w-])-)?(?<![\d.])\d+(?:\.\d+)?")


def variants(text: str, alone: Sequence[str] = EXTREMES, in_pairs: Sequence[str] = LARGE) -> Iterator[str]:
    """Yield `text` with each of its numbers replaced by each of `alone`, and each pair by each two of `in_pairs`."""
    between, numbers = _NUMBER.split(text), _NUMBER.findall(text)
    for count, choices in ((1, alone), (2, in_pairs)):
        for places in combinations(range(len(numbers)), count):
            for chosen in product(choices, repeat=count):
                words = {**dict(enumerate(numbers)), **dict(zip(places, chosen, strict=True))}
                yield "".join(part + words.get(place, "") for place, part in enumerate(between))


@contextmanager
def ending_quickly(request: str) -> Iterator[None]:
    """Fail the test as soon as the block has used `PROCESSOR_S_MAX`."""
    previous = signal.signal(signal.SIGPROF, lambda *_: pytest.fail(f"still running: {request:.300}"))
    signal.setitimer(signal.ITIMER_PROF, PROCESSOR_S_MAX)
    try:
        yield
    finally:
        signal.setitimer(signal.ITIMER_PROF, 0)
        signal.signal(signal.SIGPROF, previous)
