"""What a read of a key can prove about the key's past. `data.typed_puts` judges repeated writes by it."""

from __future__ import annotations

from typing import NamedTuple, Protocol


class HistoryBounds(NamedTuple):
    grace_ms: int
    """An earlier delete may have left no trace."""
    skew_ms: int
    """The time of a write may be wrong by this much."""
    reaches_all_regions: bool
    """False: another region may have writes that cannot arrive here."""


class KeyHistory(Protocol):
    """A node's store."""

    def history_bounds(self, bucket: bytes, key: bytes) -> HistoryBounds: ...
