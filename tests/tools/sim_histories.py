"""Records and histories for the tests of the simulator's checks."""

from quorate.base.ports import Space
from quorate.dynamo.versions.actor import make_actor
from quorate.dynamo.versions.record import TOMBSTONE, VALUE, Record, Sibling, VersionVector, encode_record
from quorate.storage.envelope import digest_of, pack
from quorate_testing.sim.base.history import Ack, Violation, WriteEntry
from quorate_testing.sim.observers.observer import Observer

KEY = b"\x00\x01\x05cartsk"
A = make_actor(1, 7)
B = make_actor(2, 9)


def sibling(
    actor: int, counter: int, value: bytes, *, time: int = 1, operation: int = 0, delete: bool = False
) -> Sibling:
    return Sibling(actor, counter, time, b"" if delete else value, "", TOMBSTONE if delete else VALUE, 0, operation)


def record(clock: VersionVector, *siblings: Sibling) -> Record:
    return Record(clock, sorted(siblings, key=lambda found: found.dot))


def observer_of(*stored: Record, member: int = 1) -> Observer:
    """An observer that has seen these records stored one after the other."""
    observer = Observer()
    observe = observer.of_member(member)
    old: bytes | None = None
    for found in stored:
        new = pack(digest_of(KEY, encode_record(found)), 0, encode_record(found))
        observe(Space.DATA, KEY, old, new)
        old = new
    return observer


def write(
    value: bytes, *, number: int = 0, acked: VersionVector | None = None, unknown: bool = False, **fields: object
) -> WriteEntry:
    """Return a write. Without a `context`, it replaces everything."""
    fields.setdefault("context", {})
    entry = WriteEntry(number, KEY, value, attempts_unknown=int(unknown), **fields)  # type: ignore[arg-type]
    if acked is not None:
        entry.acks.append(Ack(10 * number, 10 * number + 5, acked))
    return entry


def failed_checks(violations: list[Violation]) -> list[str]:
    return [violation.check for violation in violations]


FIRST_RECORD = record({A: 1}, sibling(A, 1, b"one"))
