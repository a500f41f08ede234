"""Checks the RENAMEs and SMOVEs that are in progress when a region is lost.

The region's latest writes are lost with it, so the model cannot check these keys by their replies. One rule holds
whatever the reply: a value that every region had is still in the source or in the destination.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import product
from typing import Any, Final, NamedTuple

from quorate_testing.sim.base.random_streams import SeededRng
from quorate_testing.sim.mixed.clients import Bucket
from quorate_testing.sim.mixed.redis_port import Words

MOVE_COUNT: Final = 8
_VALUE: Final = "v"


class Move(NamedTuple):
    """A RENAME or SMOVE from one key to another."""

    source: str
    target: str
    is_member: bool
    """True to move a set member with SMOVE, and False to move a string with RENAME."""

    def create_command(self) -> Words:
        return ("SADD", self.source, _VALUE) if self.is_member else ("SET", self.source, _VALUE, "EX", "86400")

    def command(self) -> Words:
        return ("SMOVE", self.source, self.target, _VALUE) if self.is_member else ("RENAME", self.source, self.target)

    def reads(self) -> list[Words]:
        return [("EXISTS", self.source), ("EXISTS", self.target)]

    def names(self) -> list[tuple[bytes, bytes]]:
        parts = [name.encode().partition(b":") for name in (self.source, self.target)]
        return [(bucket, key) for bucket, _, key in parts]

    def problem(self, reply: Any, found: list[Any]) -> str:
        """Describe how the value was lost, or return "" if it survived. `found` has the replies to `reads`."""
        if 1 in found:
            return ""
        return f"{' '.join(self.command())} → {reply!r}, and after the loss of a region EXISTS gives {found}"


def draw_moves(rng: SeededRng, buckets: Sequence[Bucket], lost_region: str, number: int) -> list[Move]:
    """Draw moves between buckets that survive the loss. Two `conflicts=none` buckets are never paired: that would be
    a transaction.
    """
    surviving = [bucket for bucket in buckets if bucket.regions != (lost_region,)]
    pairs = [pair for pair in product(surviving, repeat=2) if any(one.conflicts != ("none",) for one in pair)]
    moves = []
    for place in range(MOVE_COUNT if pairs else 0):
        source, target = rng.choice(pairs)
        is_member = not source.ttl_s and not target.ttl_s and rng.chance(0.5)
        moves.append(Move(f"{source.name}:from{number}.{place}", f"{target.name}:to{number}.{place}", is_member))
    return moves
