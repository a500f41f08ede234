"""The value interface: all that storage, hints, repair and quorums know about the contents of a record.

In the paper a value is opaque bytes, so most methods here do nothing. The server uses the subclass in `replica.values`,
which adds collections, the detection of retried writes, and *pages*: parts of a large value stored outside its record.
"""

from quorate.base.steps import Wait
from quorate.dynamo.versions.dotted_version_vectors import resolve_last_write_wins, sync
from quorate.dynamo.versions.record import Record, decode_record


class Values:
    """Decodes and merges records. `key` is always a storage key, and `body` an encoded record."""

    def decode(self, key: bytes, body: bytes) -> Record:
        """Decode a record. Raises `msgspec.DecodeError` if `body` is invalid."""
        return decode_record(body)

    def merged(self, key: bytes, left: Record, right: Record) -> Record:
        """Merge two copies of a record. If the result equals one of them, that object is returned."""
        return sync(left, right)

    def resolved(self, record: Record) -> Record:
        """Reduce the siblings of `record` to the latest write, for a last-write-wins bucket."""
        return resolve_last_write_wins(record)

    def merge_into(self, key: bytes, mine: Record, theirs: Record, last_write_wins: bool) -> Record:
        """Merge a peer's record into this replica's. The caller stores the result."""
        merged = self.merged(key, mine, theirs)
        return self.resolved(merged) if last_write_wins else merged

    def conflict(
        self, key: bytes, mine: Record, body: bytes, theirs: Record, merged: Record, flags: int, last_write_wins: bool
    ) -> object | None:
        """A conflict to report to the sender of `theirs`, or None. `mine` is the local record, and `body` its encoding.

        In the paper there is none: a replica only acknowledges a write, and concurrent versions become siblings.
        """
        return None

    def note_write(self, key: bytes, old_body: bytes, body: bytes) -> None:
        """Called with each record that is queued for writing. `old_body` is empty if it replaces none."""

    def note_removal(self, key: bytes, body: bytes) -> None:
        """Called with each record that is queued for removal."""

    # Large values are stored in pages outside their record. A replica must have the pages before it stores the record.

    def may_have_pages(self, body: bytes) -> bool:
        """True if the encoded record may refer to pages, and False if it certainly does not."""
        return False

    def require(self, key: bytes, record: Record) -> None:
        """Raise `StorageError` if `record` refers to pages that this node lacks."""

    def require_short_merge(self, key: bytes, record: Record) -> None:
        """Raise `StorageError` if merging `record` in one step would block the event loop for too long."""

    def fetch_pages(self, member: int, key: bytes, body: bytes) -> Wait[bool]:
        """Fetch from `member` the pages that the record `body` refers to. The result is False if that failed."""
        return Wait(lambda resume: resume(True))

    # `RecordStore` calls these hooks for each record from a peer, before it writes anything.

    def must_decode(self, body: bytes) -> bool:
        """True if `body` must be decoded and passed to `note_next`, even though it needs no validation."""
        return False

    def note_next(self, key: bytes, stored_body: bytes, theirs: Record) -> None:
        """Called when `theirs` is the stored record plus one write. `stored_body` is empty if none is stored."""

    def note_merging(self, key: bytes, mine: Record | None, theirs: Record) -> None:
        """Called before a full merge of the peer's record `theirs` into `mine`, the local record or None."""

    def note_new(self, key: bytes, record: Record) -> None:
        """Called when anti-entropy or a bootstrap stores the record of a key that was absent here."""
