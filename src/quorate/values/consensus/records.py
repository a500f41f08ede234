"""Encodes and compares the records of consensus keys.

A record carries the ballot under which it was written, and of two copies the one with the higher ballot wins as a
whole. So repair, transfers and backups move these records like any other. A ballot begins with its ring version, so
every write under a newer ring outranks those under older ones.
"""

from collections.abc import Callable, Collection, Sequence
from functools import reduce
from typing import Final

import msgspec

from quorate.base.errors import PeerError
from quorate.dynamo.versions.actor import member_of
from quorate.dynamo.versions.aliases import with_aliases
from quorate.dynamo.versions.record import Actor, Record, decode_record, encode_record, finish_decoding, in_order
from quorate.dynamo.versions.version_vectors import descends
from quorate.storage.element_types import Paged
from quorate.values.consensus.record_types import NO_BALLOT, Ballot, ConsensusRecord, Sender
from quorate.values.intent_types import Pending
from quorate.values.versions.algebra import resolve_last_write_wins, sync
from quorate.values.versions.attempts import representatives

_encode: Final = msgspec.msgpack.Encoder().encode
_decode: Final = msgspec.msgpack.Decoder(ConsensusRecord).decode

_HEADER_WITH_TRACE: Final = 0x90 + len(ConsensusRecord.__struct_fields__)
"""The first msgpack byte of a record that is encoded with all its fields. The last field, `trace`, is one byte."""
_HEADER_WITH_PENDING: Final = _HEADER_WITH_TRACE - 1
_HAS_PENDING_BIT: Final = 4
"""A bit in an encoded record's last byte. It shows, without decoding, that a transaction on the key is unfinished."""

Merge = Callable[[Record, Record], Record]
"""Merges two records by their version vectors: `sync`, or a variant that can read the pages of large collections."""

ROUND_MAX: Final = 1 << 48
"""The highest valid round of a ballot. No ballot reaches it, because rounds restart at 1 with each ring version."""
CLOCK_ENTRIES_MAX: Final = 64
"""A consensus key's version vector is pruned once it has more actors than this (`prune_clock`)."""


def encode_consensus_record(
    record: Record,
    ballot: Ballot,
    operations: tuple[int, ...] = (),
    refused: tuple[int, ...] = (),
    senders: tuple[Sender, ...] = (),
    pending: Pending | None = None,
    trace: int = 0,
) -> bytes:
    """Encode a record canonically. `operations` and `refused` are the ids of recent applied and refused writes."""
    clock = record.clock
    if not in_order(clock):
        clock = dict(sorted(clock.items()))
    siblings = with_aliases(clock, record.siblings)
    if trace:
        last = trace if pending is None else trace | _HAS_PENDING_BIT
        return _encode([clock, siblings, record.elements, ballot, operations, refused, senders, pending, last])
    if pending is not None:
        return _encode([clock, siblings, record.elements, ballot, operations, refused, senders, pending])
    if not senders:
        return _encode([clock, siblings, record.elements, ballot, operations, refused])
    return _encode([clock, siblings, record.elements, ballot, operations, refused, senders])


def prune_clock(record: Record) -> Record:
    """Drop the oldest actors from a version vector that has too many. This is safe because copies of a consensus key
    are compared by ballot, and never merged.

    Each member's newest actors stay: a proposer looks for its own dot to learn whether an interrupted write was
    decided.
    """
    clock = record.clock
    if len(clock) <= CLOCK_ENTRIES_MAX:
        return record
    standing = {*[sibling.actor for sibling in record.siblings], *[element.actor for element in record.elements]}
    for element in record.elements[-8:]:
        if isinstance(element.value, Paged):
            standing.update([writer[0] for writer in element.value.writers])
    later: dict[int, int] = {}
    """For each member, the number of its actors that are newer than the one being visited."""
    places: list[tuple[int, Actor]] = []
    for actor in sorted(clock, reverse=True):
        member = member_of(actor)
        places.append((later.get(member, 0), actor))
        later[member] = later.get(member, 0) + 1
    standing.update([actor for _, actor in sorted(places)[: CLOCK_ENTRIES_MAX // 2]])
    clock = {actor: counter for actor, counter in clock.items() if actor in standing}
    return Record(clock, record.siblings, record.elements)


def decode_consensus_record(body: bytes) -> ConsensusRecord:
    """Decode a consensus key's record. A plain record gets `NO_BALLOT`. Raises `msgspec.DecodeError`."""
    try:
        record: ConsensusRecord = _decode(body)
    except (UnicodeDecodeError, RecursionError) as error:
        raise msgspec.DecodeError(f"no record: {error}") from error
    finish_decoding(record)
    return record


def decode_peer_consensus_record(body: bytes) -> ConsensusRecord:
    """Decode a consensus key's record that a peer has sent. Raises `PeerError` if it is invalid."""
    try:
        return decode_consensus_record(body)
    except msgspec.DecodeError as error:
        raise PeerError(f"a peer sent an unreadable record of a conflicts=none key: {error}") from error


def latest(records: Sequence[Record], merge: Merge = sync) -> Record:
    """Return the current state of a key, given at least one copy.

    Copies without a ballot date from when the bucket was always writable. They are merged, and the last write wins.
    """
    found = _deciding_copies(records)
    if ballot_of(found[0]) != NO_BALLOT:
        return found[0]
    record = resolve_last_write_wins(reduce(merge, found))
    if len(record.siblings) < 2:
        return record
    return Record(record.clock, representatives(record.siblings)[:1], record.elements)


def _deciding_copies(records: Sequence[Record]) -> Sequence[Record]:
    """Return the copies that determine the key's state: the one with the highest ballot, or newer ones without a
    ballot."""
    found = max(records, key=ballot_of)
    if ballot_of(found) == NO_BALLOT:
        return records
    return [one for one in records if is_later(one, found)] or [found]


def is_later(one: Record, other: Record) -> bool:
    """True if `one` replaces `other`, another copy of the same key.

    A record without a ballot is normally the older one. It is newer if its version vector descends from the other's:
    it was then written later, while the bucket was always writable.
    """
    ballot, other_ballot = ballot_of(one), ballot_of(other)
    if NO_BALLOT in (ballot, other_ballot) and ballot != other_ballot:
        plain, balloted = (one, other) if ballot == NO_BALLOT else (other, one)
        made_of_it = plain.clock != balloted.clock and descends(plain.clock, balloted.clock)
        return made_of_it == (plain is one)
    return ballot > other_ballot


def merge_encoded(bodies: Sequence[bytes], merge: Merge = sync) -> bytes:
    """Combine encoded copies of a key into the one that a replica should store. Raises `msgspec.DecodeError`."""
    if len(bodies) == 1:
        return bodies[0]
    records = [decode_consensus_record(body) for body in bodies]
    found = _deciding_copies(records)
    counting = [body for body, record in zip(bodies, records, strict=True) if record in found]
    if ballot_of(found[0]) != NO_BALLOT:
        return counting[0]
    return encode_record(reduce(merge, map(decode_record, counting)))


def ballot_of(record: Record | None) -> Ballot:
    return record.ballot if isinstance(record, ConsensusRecord) else NO_BALLOT


def operations_of(record: Record | None) -> tuple[int, ...]:
    return record.operations if isinstance(record, ConsensusRecord) else ()


def pending_of(record: Record | None) -> Pending | None:
    return record.pending if isinstance(record, ConsensusRecord) else None


def trace_of(record: Record | None) -> int:
    return record.trace & ~_HAS_PENDING_BIT if isinstance(record, ConsensusRecord) else 0


def trace_in(body: bytes) -> int:
    """Read the flags that multi-key transactions leave in a record, without decoding the record
    (`values.transactions.traces`)."""
    return body[-1] & (_HAS_PENDING_BIT - 1) if body and body[0] == _HEADER_WITH_TRACE else 0


def may_have_pending(body: bytes) -> bool:
    """False if an encoded record certainly has no unfinished transaction. This reads at most two bytes."""
    if not body or body[0] < _HEADER_WITH_PENDING:
        return False
    return body[0] != _HEADER_WITH_TRACE or body[-1] & _HAS_PENDING_BIT != 0


def pending_in(body: bytes) -> Pending | None:
    """Return the unfinished transactions of an encoded record; None if it has none or is damaged."""
    if not may_have_pending(body):
        return None
    try:
        return decode_consensus_record(body).pending
    except msgspec.DecodeError:
        return None


def is_being_written(body: bytes) -> bool:
    """True if an unfinished transaction may replace the value of this encoded record."""
    pending = pending_in(body)
    return pending is not None and pending.intent is not None and bool(pending.intent.write)


def is_majority(sides: Sequence[Sequence[int]], members: Collection[int]) -> bool:
    """True if `members` include a majority of each set of replicas in `sides`."""
    for side in sides:
        if 2 * len(members) <= len(side):
            return False
        count = 0
        for number in side:
            if number in members:
                count += 1
        if 2 * count <= len(side):
            return False
    return True
