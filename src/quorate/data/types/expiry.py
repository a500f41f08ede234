"""Reads and changes the TTL of a key, without touching its value.

A value that is written concurrently with such a change keeps its own TTL.
"""

from quorate.data.keys import Key
from quorate.data.session import Failed, Operation, Session, put_at_leader
from quorate.data.ttls import TTL_MS_MAX
from quorate.data.types import elements, generic, strings
from quorate.data.workspaces.operations import done, then
from quorate.interface.store import ExpiryRequest
from quorate.values.elements.changes import ALWAYS, ASSIGN, Change
from quorate.values.elements.elements import EXPIRY
from quorate.values.requests import ChangeElements


async def get(session: Session, key: Key) -> int | None:
    """Return the key's expiry in Unix milliseconds, `NEVER`, or None if the key is absent."""
    found = await session.get(key)
    value = found.collection or (found.siblings[-1] if found.siblings else None)
    return None if value is None else value.expiry_ms


def expire_at(session: Session, key: Key, expiry_ms: int, conditions: int = ALWAYS) -> Operation[bool]:
    """Set the key's expiry. A time in the past deletes the key. `conditions` apply to its current expiry.

    Returns whether the key exists and meets the conditions.
    """
    now_ms = session.now_ms()
    if expiry_ms <= now_ms and not conditions:
        return then(generic.delete(session, [key]), bool)
    expiry_ms = max(1, min(expiry_ms, now_ms + TTL_MS_MAX))
    if session.at_leader and not conditions:
        request = ChangeElements(key[0], key[1], (Change(ASSIGN, EXPIRY, expiry_ms),))
        return done(put_at_leader(session, request).done)
    return change(session, key, expiry_ms, conditions)


def overwrite_step(key: Key, expiry_ms: int) -> ExpiryRequest:
    """Return the step that sets the expiry of a key which the same MULTI has overwritten (`overwrites`)."""
    return ExpiryRequest(key[0], key[1], expiry_ms)


async def change(session: Session, key: Key, expiry_ms: int, conditions: int = ALWAYS) -> bool:
    """Set the key's expiry, and return whether a TTL was set or removed."""
    result = await session.change_expiry(ExpiryRequest(*key, expiry_ms, conditions=conditions))
    before = [sibling.expiry_ms for sibling in result.siblings]
    if result.collection is not None:
        before.append(result.collection.expiry_ms)
    return result.done and any(expiry_ms or old for old in before)


async def get_and_change(session: Session, key: Key, expiry_ms: int) -> bytes | None:
    """Set the expiry of a string, and return its value."""
    result = await session.change_expiry(ExpiryRequest(*key, expiry_ms, strings_only=True))
    if result.collection is not None:
        raise Failed(elements.WRONG_TYPE)
    sibling = strings.latest(session.store, result.siblings)
    return None if sibling is None else sibling.value
