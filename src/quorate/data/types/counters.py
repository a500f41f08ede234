"""Counters: strings that hold a number. Each node keeps its own sum of increments, so no concurrent increment is
lost."""

from quorate.data.keys import Key
from quorate.data.session import Operation, Session
from quorate.data.ttls import BUCKET
from quorate.data.types import elements
from quorate.values.elements.changes import ADD, Change
from quorate.values.elements.elements import COUNTER
from quorate.values.requests import ChangeElements


def add(session: Session, key: Key, amount: float, expiry_ms: int = BUCKET) -> Operation[int | bytes]:
    """Add `amount` to a counter. Returns the sum: an integer if `amount` is one, and otherwise decimal text."""
    return elements.add(session, key, COUNTER, amount, expiry_ms=expiry_ms)


def addition(key: Key, amount: int) -> ChangeElements:
    """Build the request that `add` sends, for callers without a session. Its only outcome is the sum."""
    return ChangeElements(*key, (Change(ADD, COUNTER, amount),))
