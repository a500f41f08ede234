"""Makes an update count once, at whichever nodes its client repeats it.

An update such as `ADD` gives another result if it runs twice. It therefore commits together with a *receipt*: the id of
its request, and its reply. All receipts of an item are under one key. A receipt stays for ten minutes. The latest few
stay until the item has had no such update for a day, so that a wrong clock does not remove them before their retries.

That key has a bounded size, so a busy item loses receipts early. A retry that finds none is applied only if none was
lost in the last ten minutes. Otherwise its outcome is unknown.

Rejected: a key for each request, which would leave a tombstone for a day. Also receipts inside the item, which a put
would erase.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any, Final

import msgspec

from quorate.base.failure import Failure
from quorate.base.limits import KIB
from quorate.data.session import Failed, Session
from quorate.data.tables import writes
from quorate.data.tables.catalog import Catalog
from quorate.data.tables.expressions.syntax import Action, Call, Constant
from quorate.data.tables.limits import TOKEN_LIFETIME_MS
from quorate.data.tables.storage import encode, load, store
from quorate.data.tables.values import SETS, kind_of
from quorate.data.tables.writes import Write, Written

RECEIPTS_BYTES_MAX: Final = 16 * KIB
"""Of one item: about 350 receipts with empty replies."""
_LATEST_KEPT: Final = 32
KEY_LIFETIME_MS: Final = 24 * 3_600_000
REPLY_BYTES_MAX: Final = KIB
_RECEIPT_BYTES: Final = 44
"""Without its reply."""
_FORGOTTEN: Final = Failure(
    "unknown", "an earlier attempt may have been done, and the item has changed too often since to tell; read the item"
)
_REPLY_LOST: Final = Failure("unknown", "an earlier attempt was done, but its reply was too large to keep")

Reply = dict[str, Any]


class Attempt(msgspec.Struct):
    request_id: str
    """The same for all attempts at a request."""
    is_retry: bool
    """An earlier attempt may have been done."""
    has_receipt: bool = False
    """It leaves one if it is done. `update_once` sets this."""


class _Receipt(msgspec.Struct, array_like=True, gc=False):
    request_id: str
    at_ms: int
    by_retry: bool
    reply: msgspec.Raw


class _Receipts(msgspec.Struct):
    """A stored format."""

    lost_ms: int = 0
    """The time of the latest receipt that was dropped for lack of room."""
    kept: list[_Receipt] = []


_RECEIPTS: Final = msgspec.json.Decoder(_Receipts)


def are_needed(write: Write) -> bool:
    """True if a second run of the write could change the item again."""
    return not all(map(_is_repeatable, write.actions))


def _is_repeatable(action: Action) -> bool:
    verb, path, operand = action
    if any(isinstance(part, int) for part in path.parts):
        return False  # The list may grow or shrink.
    if isinstance(operand, Call) and operand.name == "if_not_exists" and operand.operands[0] == path:
        operand = operand.operands[1]
    return operand is None or (isinstance(operand, Constant) and (verb != "ADD" or kind_of(operand.value) in SETS))


async def update_once(
    session: Session, catalog: Catalog, write: Write, attempt: Attempt, reply_of: Callable[[Written], Reply]
) -> Reply:
    """The reply to this attempt, or to an earlier one that was done. `reply_of` may run several times."""
    guard, attempt.has_receipt = _Guard(write, attempt, reply_of), True
    await writes.write_guarded(session, catalog, write, guard)
    if isinstance(guard.outcome, Failure):
        raise Failed(guard.outcome)
    return guard.outcome


class _Guard:
    """A `writes.Guard`."""

    def __init__(self, write: Write, attempt: Attempt, reply_of: Callable[[Written], Reply]) -> None:
        bucket, item_key = write.key
        self.key = bucket, b"r" + item_key[1:]
        self.outcome: Reply | Failure = _FORGOTTEN
        """Of the latest run of the transaction."""
        self._attempt = attempt
        self._reply_of = reply_of
        self._receipts = _Receipts()

    async def stops(self, inside: Session) -> bool:
        request_id, is_retry = self._attempt.request_id, self._attempt.is_retry
        self._receipts = receipts = await load(inside, self.key, _RECEIPTS) or _Receipts()
        for receipt in receipts.kept:
            # Of two first attempts, neither is a repeat: their client uses one id for many requests.
            if receipt.request_id == request_id and (is_retry or receipt.by_retry):
                reply: Reply | None = msgspec.json.decode(receipt.reply)
                self.outcome = _REPLY_LOST if reply is None else reply
                return True
        self.outcome = _FORGOTTEN
        return is_retry and inside.now_ms() - receipts.lost_ms < TOKEN_LIFETIME_MS

    async def note(self, inside: Session, results: Sequence[Written]) -> None:
        self.outcome, now_ms = self._reply_of(results[0]), inside.now_ms()
        reply = encode(self.outcome)
        new = _Receipt(
            self._attempt.request_id,
            now_ms,
            self._attempt.is_retry,
            msgspec.Raw(reply if len(reply) <= REPLY_BYTES_MAX else b"null"),
        )
        await store(inside, self.key, _trimmed(self._receipts, new), KEY_LIFETIME_MS)


def _trimmed(receipts: _Receipts, new: _Receipt) -> _Receipts:
    """Recent receipts of retries stay, because their first attempts may still arrive. `stops` bounds their number."""
    recent = [one for one in receipts.kept[:-_LATEST_KEPT] if new.at_ms - one.at_ms < TOKEN_LIFETIME_MS]
    recent += [*receipts.kept[-_LATEST_KEPT:], new]
    excess = sum([_RECEIPT_BYTES + len(one.reply) for one in recent]) - RECEIPTS_BYTES_MAX
    lost_ms, kept = receipts.lost_ms, []
    for receipt in recent:
        if excess > 0 and (not receipt.by_retry or new.at_ms - receipt.at_ms >= TOKEN_LIFETIME_MS):
            excess -= _RECEIPT_BYTES + len(receipt.reply)
            lost_ms = max(lost_ms, receipt.at_ms)
        else:
            kept.append(receipt)
    return _Receipts(new.at_ms if excess > 0 else lost_ms, kept)
