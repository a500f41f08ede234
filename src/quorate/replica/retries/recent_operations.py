"""Remembers the operation ids of the writes that this node has stored recently, to decide whether a retry is safe.

A record forgets a write's id soon after the write is replaced. Applying that write again would undo later ones. So a
retry that the record does not recognise is applied only if one of these facts proves that no earlier attempt is in the
key's history:
- The record shows the id of every write in its history, or of every write after the retry's context.
- This node has stored every version of the key since the first attempt was sent, and none had the id.
- The key's latest write is older than the first attempt, by more than the clock skew.

A consensus key lists its latest ids itself. Without proof, the outcome is unknown.
The ids are kept in memory, in a new and an old table of bounded size. A restart or a full table shortens the time that
they cover, which only makes "unknown" more likely.

The ids and their times are not stored in the records, because that would enlarge every put of the Python client.
"""

from collections.abc import Callable
from math import inf
from typing import Any, Final

from xxhash import xxh3_64_intdigest

from quorate.base.keyspace import bucket_of_storage_key
from quorate.base.limits import CONSENSUS_OPERATIONS_MAX
from quorate.base.node_ports import Ports
from quorate.dynamo.versions.hybrid_logical_clock import LOGICAL_BITS
from quorate.dynamo.versions.record import TOMBSTONE, Record, VersionVector
from quorate.dynamo.versions.version_vectors import end_of_block, writes_after
from quorate.metadata.grace import GracePeriods
from quorate.metadata.view import NodeView
from quorate.replica.sizes.meter import NOT_BARE, OVERWRITE, classify_record
from quorate.values.plain.operations import AGE_ASSUMED, age_of, has_seen_operation
from quorate.values.requests import FIRST_ATTEMPT, PutRequest
from quorate.values.versions.attempts import has_ended
from quorate.values.versions.contexts import time_of
from quorate.values.versions.ended_entries import is_derived

GENERATION_ENTRIES_MAX: Final = 32_768
"""The most entries in each of the two tables of operation ids. Together they take about 7 MB."""

_hash: Final[Callable[..., Any]] = xxh3_64_intdigest  # Typed `Any`, or mypyc would convert each hash twice.
_DELETE_SENTINEL: Final = 1
_UNLISTED_SENTINEL: Final = 2
"""Sentinels that are stored instead of a value's digest. `_DELETE_SENTINEL` marks a delete. `_UNLISTED_SENTINEL` marks
a write whose id has dropped out of a `conflicts=none` key's list of recent ids."""


class RecentOperations:
    """One node's memory of recent operation ids, and of the keys for which it may have missed some."""

    def __init__(self, ports: Ports, view: NodeView, store_is_empty: bool) -> None:
        clock = ports.clock
        self._clock = clock
        self._skew_ms = ports.options.clock_skew_max_ms
        self._grace = GracePeriods(view, ports)
        self._digests_by_id: dict[Any, Any] = {}
        """Maps hash(key, operation id) to the digest of the written value. The digest is negated for a write to a
        `conflicts=none` key, because consensus may not have accepted that write."""
        self._older_digests_by_id: dict[Any, Any] = {}
        self._gap_times_by_key: dict[int, float] = {}
        """Maps a key's hash to the time of its last *gap*: a merge that covered a write which this node never stored,
        so that its id is unknown here."""
        self._older_gap_times_by_key: dict[int, float] = {}
        self._began_ms = clock.monotonic_ms()
        """The monotonic time at which the newer tables, `_digests_by_id` and `_gap_times_by_key`, were started."""
        self._complete_since_ms = -inf if store_is_empty else self._began_ms

    def record_write(self, key: bytes, operation: int, value: bytes, delete: bool) -> None:
        """Remember that this node stores a write with this id."""
        self._remember_id(key, operation, _DELETE_SENTINEL if delete else _hash(value))

    def _remember_id(self, key: bytes, operation: int, value_digest: Any) -> None:
        self._digests_by_id[_hash(key, operation)] = value_digest
        if len(self._digests_by_id) >= GENERATION_ENTRIES_MAX:
            self._rotate_tables()

    def note_siblings(self, key: bytes, record: Record) -> None:
        """Remember the ids of the siblings in `record`, which this node stores."""
        for sibling in record.siblings:
            if operation := sibling.operation:
                self.record_write(key, operation, sibling.value, sibling.kind == TOMBSTONE)

    def note_merged(self, key: bytes, known: VersionVector, theirs: Record) -> None:
        """Remember the ids in `theirs`, which is merged into a record with the clock `known`. Also note if `theirs`
        covers overwritten writes whose ids this node will never see."""
        self.note_siblings(key, theirs)
        if _hides_writes(theirs, known):
            self._note_gap(key)

    def note_bare_string(self, key: bytes, body: bytes) -> bool:
        """Like `note_merged` for an absent key, without decoding. False unless `body` is a valid bare string."""
        found = classify_record(body)
        if found == OVERWRITE:
            self._note_gap(key)
        return found != NOT_BARE

    def note_consensus_write(
        self, key: bytes, listed: tuple[int, ...], record: Record, operations: tuple[int, ...]
    ) -> None:
        """Remember the operation ids in the new `record` of a `conflicts=none` key. `operations` is the key's new list
        of recent ids, and `listed` its previous list."""
        self.note_dropped(key, listed, operations)
        for sibling in record.siblings:
            if sibling.operation:
                self._remember_id(key, sibling.operation, -_digest_of_value(sibling.value, sibling.kind == TOMBSTONE))

    def note_dropped(self, key: bytes, listed: tuple[int, ...], operations: tuple[int, ...]) -> None:
        """Remember the ids that a consensus key has dropped when its list changed from `listed` to `operations`."""
        if may_skip_ids(listed, operations):
            self._note_gap(key)
        elif len(operations) == CONSENSUS_OPERATIONS_MAX:
            self.note_unlisted(key, listed[: listed.index(operations[0])])

    def note_unlisted(self, key: bytes, operations: tuple[int, ...]) -> None:
        """Remember the ids that have dropped out of a `conflicts=none` key's list of recent operations."""
        for operation in operations:
            self._remember_id(key, operation, _UNLISTED_SENTINEL)

    def _note_gap(self, key: bytes) -> None:
        self._gap_times_by_key[_hash(key)] = self._clock.monotonic_ms()
        if len(self._gap_times_by_key) >= GENERATION_ENTRIES_MAX:
            self._rotate_tables()

    def _rotate_tables(self) -> None:
        if self._older_digests_by_id or self._older_gap_times_by_key:
            self._complete_since_ms = self._began_ms
        self._older_digests_by_id, self._older_gap_times_by_key = self._digests_by_id, self._gap_times_by_key
        self._digests_by_id, self._gap_times_by_key = {}, {}
        self._began_ms = self._clock.monotonic_ms()

    def _remembered_digest(self, key: bytes, operation: int) -> int:
        name = _hash(key, operation)
        found: int = self._digests_by_id.get(name, 0) or self._older_digests_by_id.get(name, 0)
        return found

    def has_proposed(self, key: bytes, request: PutRequest) -> bool:
        """True if this node has stored a write to this `conflicts=none` key with the id and the value of `request`."""
        found = self._remembered_digest(key, request.operation)
        return found < 0 and -found == _digest_of_value(request.value, request.delete)

    def was_replaced(self, key: bytes, record: Record | None, request: PutRequest) -> bool:
        """True if this node has stored a write with the id and value of `request`, and that write has been replaced
        since.

        Returns False if `request` is flagged as a retry and `record` lists its id, because the record alone decides
        that case.
        """
        found = self._remembered_digest(key, request.operation)
        if found <= 0 or found != _digest_of_value(request.value, request.delete):
            return False
        if record is not None and has_ended(record, request.operation):
            return not request.repeated
        return not has_seen_operation(record, request.operation)

    def cannot_compare(self, key: bytes, record: Record | None, listed: tuple[int, ...], request: PutRequest) -> bool:
        """True if `request` is not flagged as a retry, but has the id of a replaced write that may have had the same
        value.

        It may then be a retry that was already applied, or a different write that wrongly reuses the id. `listed` holds
        the ids that a `conflicts=none` key lists.
        """
        operation = request.operation
        if request.repeated or record is None:
            return False
        is_replaced = has_ended(record, operation) or (
            operation in listed and not has_seen_operation(record, operation)
        )
        if not is_replaced:
            return False
        return abs(self._remembered_digest(key, operation)) in (
            0,
            _UNLISTED_SENTINEL,
            _digest_of_value(request.value, request.delete),
        )

    def may_be_forgotten(self, key: bytes, record: Record | None, request: PutRequest, waited_ms: float) -> bool:
        """True if an earlier attempt at the retry `request` may have been applied and replaced, although `record` no
        longer lists its id. `waited_ms` is how much of the request's timeout has passed."""
        if has_seen_operation(record, request.operation):
            return False
        if self._remembered_digest(key, request.operation):
            # The retry cannot be proved safe: this node has stored a write with this id, either with another value or
            # while the bucket had `conflicts=none`.
            return True
        seen = request.context.clock if request.context is not None else {}
        hides = record is not None and _hides_writes(record, seen) and not _names_every_write(record)
        return self._may_have_missed_attempt(key, record, request, waited_ms, hides)

    def consensus_key_may_have_forgotten(
        self, key: bytes, record: Record | None, operations: tuple[int, ...], request: PutRequest, waited_ms: float
    ) -> bool:
        """Like `may_be_forgotten`, for a consensus key that lists the ids `operations`. It also checks requests that
        are not flagged as retries."""
        if request.operation in operations or has_seen_operation(record, request.operation):
            return False
        hides = len(operations) == CONSENSUS_OPERATIONS_MAX
        if hides and record is not None and request.context is not None and request.context.clock:
            hides = writes_after(record.clock, request.context.clock) > CONSENSUS_OPERATIONS_MAX
        if self._remembered_digest(key, request.operation) > 0:
            return True
        return request.repeated and self._may_have_missed_attempt(key, record, request, waited_ms, hides)

    def _may_have_missed_attempt(
        self, key: bytes, record: Record | None, request: PutRequest, waited_ms: float, hides_writes: bool
    ) -> bool:
        if request.age_ms == FIRST_ATTEMPT:
            return False
        age_ms = age_of(request) + waited_ms
        if request.age_ms < AGE_ASSUMED and self._grace.trusted_ms(bucket_of_storage_key(key)) <= request.age_ms:
            # The first attempt is so old that the key may have been deleted since, and its tombstone purged.
            return True
        if not hides_writes:
            return False
        name = _hash(key)
        complete_since_ms = max(
            self._complete_since_ms, self._gap_times_by_key.get(name, self._older_gap_times_by_key.get(name, -inf))
        )
        if complete_since_ms == -inf or complete_since_ms < self._clock.monotonic_ms() - age_ms:
            return False
        return (time_of(record) >> LOGICAL_BITS) + self._skew_ms >= self._clock.wall_ms() - age_ms


def may_skip_ids(earlier: tuple[int, ...], later: tuple[int, ...]) -> bool:
    """True if a consensus key may have had writes whose ids are in neither its `earlier` nor its `later` list of
    operation ids."""
    return len(later) == CONSENSUS_OPERATIONS_MAX and later[0] not in earlier


def _digest_of_value(value: bytes, delete: bool) -> int:
    return _DELETE_SENTINEL if delete else xxh3_64_intdigest(value)


def _names_every_write(record: Record) -> bool:
    """True if every write in the history of `record` is either a sibling or listed by its id as replaced."""
    replaced = {operation for sibling in record.siblings for operation in sibling.ended if not is_derived(operation)}
    replaced -= {sibling.operation for sibling in record.siblings}
    return writes_after(record.clock, {}) == len(record.siblings) + len(replaced)


def _hides_writes(record: Record, known: VersionVector) -> bool:
    """True if `record` covers a write that is neither among its siblings nor covered by `known`."""
    writes = writes_after(record.clock, known)
    for sibling in record.siblings:
        if end_of_block(known.get(sibling.actor, 0)) < sibling.counter:
            writes -= 1
    return writes > 0
