"""The vocabulary of a *run*: puts that start together, and must take effect in order (`node.available.put_runs`)."""

from typing import Final

import msgspec

from quorate.base.failure import Failure
from quorate.base.ranges import Count

OUT_OF_ORDER: Final = Failure("unavailable", "not done: the write before this one must end first")
"""Refuses a put that could overtake the one before it. Its sender resends it once the earlier ones have ended."""


class RunPlace(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """A put's place in its run."""

    run: Count
    """A random id."""
    index: Count
    """The number of puts before this one."""
