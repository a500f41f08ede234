"""Receipts: how a register applies a forwarded write exactly once, and returns its reply again.

A node that forwards a write labels it with a `Delivery`. If the proposer stops responding, the node sends the write to
another replica with the same number. The register stores the reply together with the write's effect, so any later
proposer finds both or neither.

Each delivery also names the sender's oldest write of the key that is still open. The register drops the receipts below
that *floor*, and refuses those numbers from then on. So it keeps about one receipt for each sender, and needs no clock.
(The idea is that of RIFL: Lee et al., SOSP 2015.)

A repeat that is refused leaves a receipt without a reply. It stops an earlier attempt that is still on its way.

Rejected: a list of the last N replies. A busy key overruns any N before a silent proposer is given up.
"""

from __future__ import annotations

from collections.abc import Container
from typing import Final

import msgspec
from msgspec.structs import replace

from quorate.core.limits import KIB
from quorate.core.operations import FORGOTTEN
from quorate.core.record_types import Receipt, Sender
from quorate.core.store import Delivery, Failure, GetResult, PutRequest, PutResult

RECEIPTS_BYTES_MAX: Final = 256 * KIB
"""Of all replies that one register stores."""
RECEIPT_SMALL_BYTES: Final = 256
"""A reply of this size is stored even beyond that."""

_encode: Final = msgspec.msgpack.Encoder().encode
_decode: Final = msgspec.msgpack.Decoder(PutResult).decode

_TOO_LARGE: Final = b"\xc0"
"""Stands for the reply of a write that was done."""
_SUPERSEDED: Final = Failure("unknown", "the node that forwarded this write has repeated it, or has given it up")
_REPLY_LOST: Final = Failure("unknown", "the write was done, but its reply was lost and was too large to store")


def is_final(failure: Failure) -> bool:
    """True if no further repeat of the write can learn its outcome."""
    return any(message in failure.message for message in (_SUPERSEDED.message, _REPLY_LOST.message, FORGOTTEN))


class Receipts:
    """Those of one register, while a proposer applies requests to it."""

    __slots__ = ("_bytes", "_receipts", "_senders", "changed")

    def __init__(self, senders: tuple[Sender, ...]) -> None:
        self._senders = {sender.member: sender for sender in senders}
        self._receipts = {sender.member: {one.number: one for one in sender.receipts} for sender in senders}
        self._bytes = sum([len(one.reply) for sender in senders for one in sender.receipts])
        self.changed = False

    def earlier(self, delivery: Delivery) -> PutResult | Failure | None:
        """The reply to a write that must not be applied now. None: apply it."""
        sender = self._senders.get(delivery.member)
        if sender is None or sender.incarnation < delivery.incarnation:
            return None
        if sender.incarnation > delivery.incarnation or delivery.number < sender.floor:
            return _SUPERSEDED
        receipt = self._receipts[delivery.member].get(delivery.number)
        if receipt is None:
            return None
        if not receipt.reply:
            return _SUPERSEDED if delivery.attempt < receipt.attempt else None
        try:
            result: PutResult = _decode(receipt.reply)
        except msgspec.DecodeError:
            return _REPLY_LOST
        return result

    def note(self, delivery: Delivery, request: PutRequest, result: PutResult | Failure) -> None:
        """Store the result of a write that `earlier` has let through."""
        receipts = self._advance(delivery)
        reply = b""
        if isinstance(result, PutResult) and result.done:
            if result.before is not None and not request.condition:
                result = replace(result, before=_without_values(result.before))
            reply = _encode(result)
            if len(reply) > RECEIPT_SMALL_BYTES and self._bytes + len(reply) > RECEIPTS_BYTES_MAX:
                reply = _TOO_LARGE
        receipts[delivery.number] = Receipt(delivery.number, delivery.attempt, reply)
        self._bytes += len(reply)
        self.changed = True

    def _advance(self, delivery: Delivery) -> dict[int, Receipt]:
        """Drop the receipts that the sender no longer needs. Returns its others."""
        member = delivery.member
        sender, receipts = self._senders.get(member), self._receipts.setdefault(member, {})
        restarted = sender is None or sender.incarnation < delivery.incarnation
        if sender is None or restarted or sender.floor < delivery.floor:
            self._senders[member] = Sender(member, delivery.incarnation, delivery.floor, ())
            for number in [number for number in receipts if restarted or number < delivery.floor]:
                self._bytes -= len(receipts.pop(number).reply)
        return receipts

    def stored(self, members: Container[int]) -> tuple[Sender, ...]:
        """The form for the record. Nodes that are no longer `members` cannot forward anything."""
        return tuple(
            [
                Sender(member, sender.incarnation, sender.floor, tuple(self._receipts[member].values()))
                for member, sender in self._senders.items()
                if member in members
            ]
        )


def _without_values(before: GetResult) -> GetResult:
    """An unconditional change of a lifetime reports only whether the key existed, and its previous lifetime."""
    collection = before.collection
    if collection is not None:
        collection = replace(collection, cells=(replace(collection.cells[0], value=None),), marks=())
    return GetResult(before.context, [replace(sibling, value=b"") for sibling in before.siblings], collection)
