"""Sends a large record of a log entry as the bytes that differ from the key's previous record.

Only the message changes: every voter stores whole records. A follower applies the edits to its own latest record of the
key, and a digest proves that the result is the leader's. Otherwise it refuses the message, and gets the entries whole.
"""

from typing import Final

from msgspec.structs import astuple, replace

from quorate.base.errors import StorageError
from quorate.base.limits import MIB
from quorate.dynamo.store.records import RecordStore
from quorate.replica.consensus.messages import Accept, EditedAccept, EditedRecord
from quorate.replica.consensus.tail import Tail
from quorate.storage.envelope import digest_of
from quorate.values.crdt.edits import apply_edits, edits_between

EDITED_SIZE_FACTOR: Final = 16
"""Records are edited above this multiple of `whole_record_bytes_max`. A follower has to rebuild the whole message, so
edits pay only for larger records than in an always-writable bucket."""
_PROBE_BYTES: Final = 32
_PROBE_SHIFT_BYTES_MAX: Final = 1_024
_RESTORED_BYTES_MAX: Final = 64 * MIB
"""This is more than a leader's tail can hold."""


class RecordEdits:
    """A leader's edits of the large records in its tail."""

    def __init__(self) -> None:
        self.by_entry: dict[int, dict[bytes, EditedRecord]] = {}
        """The edited records by the number of their entry, and their storage key."""
        self.previous_bodies: dict[bytes, bytes] = {}
        """For each large record of the next entry, the key's record before that entry."""

    def seal(self, number: int, records: dict[bytes, bytes]) -> None:
        """Compute the edits of the entry `number`, which has these `records`."""
        for key, previous in self.previous_bodies.items():
            body = records[key]
            if _may_be_similar(previous, body) and (edits := edits_between(previous, body)):
                self.by_entry.setdefault(number, {})[key] = EditedRecord(number, key, edits, digest_of(key, body))
        self.previous_bodies = {}

    def drop_up_to(self, floor: int) -> None:
        self.by_entry = {number: edited for number, edited in self.by_entry.items() if number > floor}

    def shorten(self, message: Accept) -> Accept:
        """Return `message` with edits in place of all records that have some."""
        entries, all_edited = [], list[EditedRecord]()
        for entry in message.entries:
            edited = self.by_entry.get(entry.ballot.step)
            entries.append(replace(entry, records=entry.records | dict.fromkeys(edited, b"")) if edited else entry)
            all_edited += edited.values() if edited else ()
        if not all_edited:
            return message
        return replace(EditedAccept(*astuple(message)), entries=entries, edited=tuple(all_edited))


def _may_be_similar(previous: bytes, body: bytes) -> bool:
    """A quick test, which spares a put of a new value the search for edits. One of two probes must be found."""
    for at in (len(previous) // 3, 2 * len(previous) // 3):
        begin = max(0, at - _PROBE_SHIFT_BYTES_MAX)
        if body.find(previous[at : at + _PROBE_BYTES], begin, at + _PROBE_SHIFT_BYTES_MAX) >= 0:
            return bool(previous)
    return False


def restore_records(message: EditedAccept, tail: Tail, records: RecordStore) -> Accept | None:
    """Return the `Accept` that `message` stands for, or None if this voter's previous records are not the leader's.
    Raises `PeerError` if the edits are malformed."""
    edited = {(one.entry_number, one.key): one for one in message.edited}
    latest: dict[bytes, bytes] = {}
    entries, size_bytes = [], 0
    for entry in message.entries:
        restored = dict(entry.records)
        for key in restored:
            one = edited.get((entry.ballot.step, key))
            if one is not None:
                previous = latest.get(key) or tail.recent.get(key) or _stored_body(records, key)
                if one.edits and one.edits[-1][1] > len(previous):
                    return None
                body = apply_edits(previous, one.edits)
                size_bytes += len(body)
                if digest_of(key, body) != one.digest or size_bytes > _RESTORED_BYTES_MAX:
                    return None
                restored[key] = body
        latest |= restored
        entries.append(replace(entry, records=restored))
    return replace(Accept(*astuple(message)[:-1]), entries=entries)


def _stored_body(records: RecordStore, key: bytes) -> bytes:
    try:
        stored = records.read(key)
    except StorageError:
        return b""
    return b"" if stored is None else stored[2]
