"""Registers: the keys of buckets without conflicts (`conflicts=none`), each decided by its own replicas.

This is CASPaxos (Rystsov, arXiv 1802.07000): Paxos for one value that changes, without a log. A *proposer*, one of the
key's replicas, makes the new value of the old one. Every replica is an *acceptor*.

1. *Prepare*: the proposer chooses a ballot that is greater than all it has heard of. Acceptors promise to accept
   nothing smaller, and send what they hold. A majority is needed.
2. *Accept*: the proposer applies the change to the value with the greatest ballot, and sends the result under its own
   ballot. It is decided when a majority has stored it.

A proposer that has prepared a round goes on in it with one step after the other, without preparing again: one round
trip for each write. Others take a greater round, whose ballots are greater than all steps of that one.

*The record is the state*: it carries its ballot (`record_types.Register`). Of two copies of a key, the one with the
greater ballot counts, as a whole. So repair, transfers and backups move registers as they move all records. A copy that
came that way is as good as one that was accepted, unless a greater ballot was promised before: then the replica does
not count it as its vote (`node.consensus.acceptor`).

*The ring may change.* Requests of another ring version are refused, and a ballot begins with the version that it was
prepared under. While a plan moves a partition, a majority of each side is needed. So a majority of the replicas before
and one of those after always have a replica in common, or the plan has filled those after
(`node.membership.plans.advance`).

Rejected: a leader for each partition, which has to be elected and to catch up before the first write. Times as ballots:
a clock that is ahead would keep all others out. A ballot for each write that takes no steps: two round trips, or a
promise for one more ballot stored with each write.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from functools import reduce
from typing import Final

import msgspec

from quorate.base.errors import PeerError
from quorate.compat.format_1.aliases import aliased, restore_actors
from quorate.dynamo.versions.actor import member_of
from quorate.dynamo.versions.dotted_version_vectors import representatives, resolve_last_write_wins, sync
from quorate.dynamo.versions.record import Actor, Record, decode_record, encode_record, in_order, refuse_contradictions
from quorate.dynamo.versions.record_types import NO_BALLOT, Ballot, Paged, Pending, Register, Sender
from quorate.dynamo.versions.version_vectors import descends

_encode: Final = msgspec.msgpack.Encoder().encode
_decode: Final = msgspec.msgpack.Decoder(Register).decode

_WITH_TRACE: Final = 0x90 + len(Register.__struct_fields__)
"""How msgpack begins an array with all fields of a register. The trace is then its last byte."""
_WITH_PENDING: Final = _WITH_TRACE - 1
_HAS_PENDING: Final = 4
"""Added to an encoded trace, so that a register without an intent or marks need not be decoded to find that out."""

Merge = Callable[[Record, Record], Record]
"""`sync`, or a function like it that can read pages."""

ROUND_MAX: Final = 1 << 48
"""No proposer gets there by counting. The next ring version begins with the first round again."""
CLOCK_ENTRIES_MAX: Final = 64


def encode_register(
    record: Record,
    ballot: Ballot,
    operations: tuple[int, ...] = (),
    refused: tuple[int, ...] = (),
    senders: tuple[Sender, ...] = (),
    pending: Pending | None = None,
    trace: int = 0,
) -> bytes:
    """The canonical bytes of `record` with this ballot, after the writes `operations`, and others that were refused."""
    clock = record.clock
    if not in_order(clock):
        clock = dict(sorted(clock.items()))
    siblings = aliased(clock, record.siblings)
    if trace:
        last = trace if pending is None else trace | _HAS_PENDING
        return _encode([clock, siblings, record.elements, ballot, operations, refused, senders, pending, last])
    if pending is not None:
        return _encode([clock, siblings, record.elements, ballot, operations, refused, senders, pending])
    if not senders:
        return _encode([clock, siblings, record.elements, ballot, operations, refused])
    return _encode([clock, siblings, record.elements, ballot, operations, refused, senders])


def shortened(record: Record) -> Record:
    """`record` without the oldest actors in its clock, if there are too many. A register's history has no branches, so
    they are of no use: a new actor may be needed whenever a write was interrupted.

    The latest ones of each member stay: it may be about to look whether a write of its own is in there.
    """
    clock = record.clock
    if len(clock) <= CLOCK_ENTRIES_MAX:
        return record
    standing = {*[sibling.actor for sibling in record.siblings], *[element.actor for element in record.elements]}
    for element in record.elements[-8:]:
        if isinstance(element.value, Paged):
            standing.update([writer[0] for writer in element.value.writers])
    later: dict[int, int] = {}
    """Member → how many actors it has that are later than the one that is looked at."""
    places: list[tuple[int, Actor]] = []
    for actor in sorted(clock, reverse=True):
        member = member_of(actor)
        places.append((later.get(member, 0), actor))
        later[member] = later.get(member, 0) + 1
    standing.update([actor for _, actor in sorted(places)[: CLOCK_ENTRIES_MAX // 2]])
    clock = {actor: counter for actor, counter in clock.items() if actor in standing}
    return Record(clock, record.siblings, record.elements)


def decode_register(body: bytes) -> Register:
    """The register in `body`, with `NO_BALLOT` if it is a plain record. Raises `msgspec.DecodeError` if it is none."""
    try:
        register: Register = _decode(body)
    except (UnicodeDecodeError, RecursionError) as error:
        raise msgspec.DecodeError(f"no record: {error}") from error
    refuse_contradictions(register)
    restore_actors(register)
    return register


def register_of_peer(body: bytes) -> Register:
    """The register that a peer has sent. Raises `PeerError` if it is none."""
    try:
        return decode_register(body)
    except msgspec.DecodeError as error:
        raise PeerError(f"a peer sent an unreadable record of a conflicts=none key: {error}") from error


def latest(registers: Sequence[Record], merge: Merge = sync) -> Record:
    """The state that counts among copies of one key; there is at least one.

    Those without a ballot were written when the bucket had conflicts: they are merged, and the last write wins.
    """
    found = _counting(registers)
    if ballot_of(found[0]) != NO_BALLOT:
        return found[0]
    record = resolve_last_write_wins(reduce(merge, found))
    if len(record.siblings) < 2:
        return record
    return Record(record.clock, representatives(record.siblings)[:1], record.elements)


def _counting(registers: Sequence[Record]) -> Sequence[Record]:
    """The one that counts; or several, none of which has a ballot."""
    found = max(registers, key=ballot_of)
    if ballot_of(found) == NO_BALLOT:
        return registers
    return [one for one in registers if is_later(one, found)] or [found]


def is_later(one: Record, other: Record) -> bool:
    """Does `one` take the place of `other`, another copy of the same key?

    A record without a ballot was written before all that have one; or else after it, if it was made of it: then the
    bucket had conflicts again for a while.
    """
    ballot, other_ballot = ballot_of(one), ballot_of(other)
    if NO_BALLOT in (ballot, other_ballot) and ballot != other_ballot:
        plain, register = (one, other) if ballot == NO_BALLOT else (other, one)
        made_of_it = plain.clock != register.clock and descends(plain.clock, register.clock)
        return made_of_it == (plain is one)
    return ballot > other_ballot


def joined(bodies: Sequence[bytes], merge: Merge = sync) -> bytes:
    """Several copies of a record as one. Raises `msgspec.DecodeError`."""
    if len(bodies) == 1:
        return bodies[0]
    registers = [decode_register(body) for body in bodies]
    found = _counting(registers)
    counting = [body for body, register in zip(bodies, registers, strict=True) if register in found]
    if ballot_of(found[0]) != NO_BALLOT:
        return counting[0]
    return encode_record(reduce(merge, map(decode_record, counting)))


def ballot_of(record: Record | None) -> Ballot:
    return record.ballot if isinstance(record, Register) else NO_BALLOT


def operations_of(record: Record | None) -> tuple[int, ...]:
    return record.operations if isinstance(record, Register) else ()


def refused_by(record: Record | None) -> tuple[int, ...]:
    return record.refused if isinstance(record, Register) else ()


def senders_of(record: Record | None) -> tuple[Sender, ...]:
    return record.senders if isinstance(record, Register) else ()


def pending_of(record: Record | None) -> Pending | None:
    return record.pending if isinstance(record, Register) else None


def trace_of(record: Record | None) -> int:
    return record.trace & ~_HAS_PENDING if isinstance(record, Register) else 0


def trace_in(body: bytes) -> int:
    """The trace of an encoded record (`node.transactions.traces`)."""
    return body[-1] & (_HAS_PENDING - 1) if body and body[0] == _WITH_TRACE else 0


def may_have_pending(body: bytes) -> bool:
    """Nearly always, the first byte of an encoded record shows that it has no field for an intent or marks."""
    if not body or body[0] < _WITH_PENDING:
        return False
    return body[0] != _WITH_TRACE or body[-1] & _HAS_PENDING != 0


def pending_in(body: bytes) -> Pending | None:
    """The intent and marks of an encoded record."""
    if not may_have_pending(body):
        return None
    try:
        return decode_register(body).pending
    except msgspec.DecodeError:
        return None


def is_being_written(body: bytes) -> bool:
    """True if an intent may replace the value of this encoded record."""
    pending = pending_in(body)
    return pending is not None and pending.intent is not None and bool(pending.intent.write)


class Majority:
    """Who has agreed, as far as a majority of each side of the key's placement is needed."""

    __slots__ = ("_agreed", "_sides")

    def __init__(self, sides: Sequence[Sequence[int]]) -> None:
        self._sides = sides
        self._agreed: list[int] = []

    def agree(self, member: int) -> bool:
        """Have enough agreed, now that `member` has?"""
        if member not in self._agreed:
            self._agreed.append(member)
        return is_majority(self._sides, self._agreed)

    def has_agreed(self, member: int) -> bool:
        return member in self._agreed

    def possible(self, awaited: Collection[int]) -> bool:
        """Could there be a majority with those who have not answered yet?"""
        return is_majority(self._sides, [*self._agreed, *awaited])


def is_majority(sides: Sequence[Sequence[int]], members: Collection[int]) -> bool:
    """Are `members` a majority of each side?"""
    for side in sides:
        count = 0
        for number in side:
            if number in members:
                count += 1
        if 2 * count <= len(side):
            return False
    return True
