"""Counters: strings that hold a number. Each node keeps its own sum, so concurrent increments all count."""

from __future__ import annotations

from quorate.core.cells import COUNTER
from quorate.data.keys import Key
from quorate.data.lifetimes import BUCKET
from quorate.data.session import Session
from quorate.data.types import cells


async def add(session: Session, key: Key, amount: float, expiry_ms: int = BUCKET) -> int | bytes:
    """Returns the sum: an integer if `amount` is one, otherwise decimal text."""
    total = await cells.add(session, key, COUNTER, amount, expiry_ms=expiry_ms)
    assert isinstance(total, (int, bytes))
    return total
