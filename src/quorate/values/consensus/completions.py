"""A *completion record* stores the reply to a forwarded write, so that a consensus key applies it only once.

The *sender*, the node that forwards a write to the key's Paxos proposer, numbers it with a `Delivery`. If the proposer
stops responding, the sender repeats the write at another replica, with the same number. The key's record
stores the reply together with the write's effect, so any later proposer finds both or neither.

Each delivery also has a *floor*: the number of the sender's oldest unanswered write of the key. The key drops the
completion records below the floor, and refuses those numbers from then on. So it keeps about one record per sender, and
needs no clock. The idea comes from RIFL (Lee et al., SOSP 2015). A list of the last N replies would not work: however
large N is, a busy key could receive N further writes before the sender gives up on an unresponsive proposer.

If a repeated write is refused, it leaves a completion record without a reply, which stops an earlier attempt that is
still in flight.
"""

from collections.abc import Callable, Container
from typing import Any, Final

import msgspec
from msgspec.structs import replace

from quorate.base.failure import Code, Failure
from quorate.base.limits import KIB
from quorate.dynamo.requests import GetResult, PutResult
from quorate.values.consensus.record_types import ForwardResult, Sender
from quorate.values.request_parts import condition_of
from quorate.values.requests import Delivery, WriteEnvelope, WriteRequest

REPLIES_BYTES_MAX: Final = 256 * KIB
"""Maximum total size of the replies that one key stores."""
SMALL_REPLY_BYTES: Final = 256
"""A reply up to this size is stored even if the key's replies exceed their total limit."""

_encode: Final = msgspec.msgpack.Encoder().encode
_decode_result: Final = msgspec.msgpack.Decoder(PutResult).decode

_NO_INCARNATION: Final = -1
"""A restart count below any real one (`node.admin.peers.incarnations`). Marks a sender that has no completion
records."""
_TOO_LARGE_MARKER: Final = b"\xc0"
"""Stored in place of a reply that is too large. It still shows that the write was applied."""
_SUPERSEDED: Final = Failure(
    "unknown", "the node that forwarded this write has retried or abandoned it", code=Code.UNTRACEABLE
)
_REPLY_LOST: Final = Failure(
    "unknown", "the write was done, but its reply was lost and was too large to store", code=Code.UNTRACEABLE
)


class _SenderRecords:
    """One sender's completion records: the mutable form of a `Sender`."""

    __slots__ = ("floor", "incarnation", "results")

    def __init__(self, sender: Sender | None) -> None:
        self.incarnation: int = _NO_INCARNATION if sender is None else sender.incarnation
        self.floor: int = 0 if sender is None else sender.floor
        self.results: dict[int, ForwardResult] = {} if sender is None else {one.number: one for one in sender.results}


class CompletionRecords:
    """One key's completion records while a proposer changes them. A sender's records are unpacked on first use."""

    __slots__ = ("_replies_bytes", "_stored_by_member", "_unpacked_by_member", "changed")

    def __init__(self, senders: tuple[Sender, ...]) -> None:
        self._stored_by_member: dict[int, Sender] = {}
        self._unpacked_by_member: dict[int, _SenderRecords] = {}
        self._replies_bytes = 0
        self.changed = False
        for sender in senders:
            self._stored_by_member[sender.member] = sender
            for completion in sender.results:
                self._replies_bytes += len(completion.reply)

    def earlier(self, delivery: Delivery) -> PutResult | Failure | None:
        """Return the reply to a write that has already run or been superseded, or None if it must be applied now."""
        ledger, incarnation, number = self._records_of_sender(delivery.member), delivery.incarnation, delivery.number
        if ledger.incarnation < incarnation:
            return None
        if ledger.incarnation > incarnation or number < ledger.floor:
            return _SUPERSEDED
        completion = ledger.results.get(number)
        if completion is None:
            return None
        if not completion.reply:
            return _SUPERSEDED if delivery.attempt < completion.attempt else None
        try:
            result: PutResult = _decode_result(completion.reply)
        except msgspec.DecodeError:
            return _REPLY_LOST
        return result

    def has_room_for(self, size: int) -> bool:
        return size <= SMALL_REPLY_BYTES or self._replies_bytes + size <= REPLIES_BYTES_MAX

    def record_result(self, delivery: Delivery, request: WriteRequest, result: PutResult | Failure) -> None:
        """Store the result of a write that has just been applied or refused."""
        results, number = self._drop_unneeded_records(delivery), delivery.number
        reply = b""
        if isinstance(result, PutResult) and result.done:
            if result.before is not None and not condition_of(request):
                result = replace(result, before=without_values(result.before))
            reply = _encode(result)
            if not self.has_room_for(len(reply)):
                reply = _TOO_LARGE_MARKER
        results[number] = ForwardResult(number, delivery.attempt, reply)
        self._replies_bytes += len(reply)
        self.changed = True

    def _records_of_sender(self, member: int) -> _SenderRecords:
        ledger = self._unpacked_by_member.get(member)
        if ledger is None:
            ledger = self._unpacked_by_member[member] = _SenderRecords(self._stored_by_member.get(member))
        return ledger

    def _drop_unneeded_records(self, delivery: Delivery) -> dict[int, ForwardResult]:
        """Drop the completion records that the sender no longer needs, and return its remaining ones."""
        ledger, incarnation, floor = self._records_of_sender(delivery.member), delivery.incarnation, delivery.floor
        results, restarted = ledger.results, ledger.incarnation < incarnation
        if restarted or ledger.floor < floor:
            ledger.incarnation, ledger.floor = incarnation, floor
            for number in [number for number in results if restarted or number < floor]:
                self._replies_bytes -= len(results.pop(number).reply)
        return results

    def stored(self, members: Container[int]) -> tuple[Sender, ...]:
        """Return the completion records in their stored form, without those of nodes that have left the cluster."""
        senders = self._stored_by_member
        for member, ledger in self._unpacked_by_member.items():
            if ledger.incarnation != _NO_INCARNATION:
                senders[member] = Sender(member, ledger.incarnation, ledger.floor, tuple(ledger.results.values()))
        return tuple([sender for member, sender in senders.items() if member in members])


def without_large_replies(sender: Sender) -> Sender:
    """Drop the replies that may contain a value, as that of GETEX does. Their writes still count as applied."""
    results = [
        replace(one, reply=_TOO_LARGE_MARKER) if len(one.reply) > SMALL_REPLY_BYTES else one for one in sender.results
    ]
    return replace(sender, results=tuple(results))


def without_values(before: GetResult) -> GetResult:
    """Drop the values from a key's previous state. An unconditional TTL change needs only the key's existence and
    TTL."""
    collection = before.collection
    if collection is not None:
        collection = replace(collection, elements=(replace(collection.elements[0], value=None),), marks=())
    return GetResult(before.context, [replace(sibling, value=b"") for sibling in before.siblings], collection)


class ForwardedWrites:
    """Numbers the writes that this node forwards, and tracks those that have no reply yet."""

    __slots__ = ("_last_number", "_member", "_unanswered_by_key")

    def __init__(self, member: int) -> None:
        self._member = member
        self._last_number = 0
        self._unanswered_by_key: dict[tuple[bytes, bytes], list[int]] = {}
        """(bucket, key) → the numbers of its unanswered writes, in ascending order."""

    def open[W: WriteEnvelope](
        self, request: W, reply: Callable[[Any], None], incarnation: int, ring_version: int
    ) -> tuple[W, Callable[[Any], None]]:
        """Give `request` the next number, and return it with a wrapped `reply` that marks the write as answered."""
        self._last_number = number = self._last_number + 1
        key = (request.bucket, request.key)
        numbers = self._unanswered_by_key.setdefault(key, [])
        numbers.append(number)

        def close(result: Any) -> None:
            numbers.remove(number)
            if not numbers:
                del self._unanswered_by_key[key]
            reply(result)

        return replace(request, delivery=Delivery(self._member, incarnation, number, numbers[0], ring_version)), close
