"""Writes of cells (hashes, sets, counters) at their coordinator: one event for all that wait, and a second if needed.

At most one write of a key is under way here. Those that come meanwhile wait, and are then done together, one after the
other, as one event: a busy counter or a large set costs one record for many commands, not one for each.

The coordinator answers by what it holds. That is what W replicas hold unless one of them says otherwise, and sends the
record that it held before (`core.quorum.second_round`). Then the coordinator does the same again on what all of them
held, and answers by that; the second event takes the place of the first. So an increment counts from all that was
acknowledged before it, and a removal removes what this node had not heard of. A write that changes nothing, such as the
removal of a member that is not there, reads what other replicas hold before it says so. If they differ, W nodes have to
store the same first: the member may be gone on one node only, by a write that nobody has acknowledged.

Two coordinators may do this to each other. Then the earlier write, by time, keeps the answer of its first round, cell
by cell. So of all that remove a member at the same time, at least one is told that it did, and can do what the member
stood for.

Rejected: reading before each write, which costs a round trip when nothing is in doubt.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Final

from quorate.core.causality.cell_writes import CellWrite, removed_before
from quorate.core.causality.dotted_version_vectors import context_of
from quorate.core.changes import EXCHANGE
from quorate.core.edits import edits_between
from quorate.core.errors import CallerError, Overloaded, PeerError, StorageError, WrongType
from quorate.core.keyspace import key_hash, split_storage_key
from quorate.core.messages import FLAG_CHANGES_CELLS, NO_PREVIOUS, Contested, Edit
from quorate.core.record import TOMBSTONE, Record, decode_record, encode_record, record_of_peer
from quorate.core.store import Failure, GetResult, PutResult
from quorate.node.serving.get_operation import GetOperation
from quorate.node.serving.key_queues import WaitingRequest
from quorate.node.serving.put_operation import WITHOUT_CONFLICTS, PutOperation
from quorate.node.serving.put_plan import PutPlan
from quorate.node.storage.records import Previous
from quorate.node.view import BucketView, Placement

if TYPE_CHECKING:
    from quorate.node.serving.coordinator import Coordinator

_BROKEN: Final = "an internal error has ended the write; the log has more"
_STORED: Final = "the write is stored, and could not be compared with what other replicas hold"


class CellOperation:
    """One write of a key's cells, for one request or several."""

    __slots__ = (
        "_before",
        "_coordinator",
        "_done",
        "_ends_ms",
        "_found",
        "_held",
        "_key",
        "_lasts",
        "_place",
        "_requests",
        "_sent",
        "_settled",
    )

    def __init__(
        self, coordinator: Coordinator, key: bytes, requests: list[WaitingRequest], done: Callable[[bytes], None]
    ) -> None:
        self._coordinator = coordinator
        self._key = key
        self._requests = requests
        self._done = done
        self._ends_ms = max([one.ends_ms for one in requests])
        self._before = Record({}, [])
        """What the event of the first round was built on."""
        self._sent = self._before
        """The record with that event, which nodes hold."""
        self._held: list[Record] = []
        """What some of them held before: the second round has begun."""
        self._place = (0, 0)
        """Where that event comes among all events."""
        self._settled = False
        """What is built on now is all that was acknowledged before."""
        self._lasts = False
        """W nodes hold what is built on now."""
        self._found: Previous | None = None
        """What a fallback has read from others."""

    def start(self) -> None:
        """Build on what this node holds, or has heard from others."""
        try:
            self._start()
        except Exception:  # A bug, which must not hold up those that come later.
            self._fail(Failure("unknown", _BROKEN))
            raise

    def _start(self) -> None:
        coordinator, key = self._coordinator, self._key
        partition, name, _ = split_storage_key(key)
        bucket = coordinator.view.bucket(name)
        if bucket.serialised:  # Since a moment ago.
            self._fail(Failure("unavailable", WITHOUT_CONFLICTS))
            return
        placement = bucket.placements[partition]
        strict = bucket.is_strict(placement) or any(one.request.strict for one in self._requests)
        plan = coordinator.plan(bucket, placement, self._w(), strict)
        if isinstance(plan, Failure):
            self._fail(plan)
            return
        try:
            found = self._found or coordinator.held(key, placement, plan)
            record, marker = self._new_record(found, bucket.ttl_ms)
        except Overloaded as error:
            self._fail(Failure("overloaded", str(error), [], error.retry_after_ms))
            return
        except StorageError as error:
            self._fail(Failure("unavailable", f"this node's disk failed: {error}"))
            return
        if record is None:
            if not self._settled:
                self._read(found[2])
                return
            record, marker, _ = found
            if record is None or self._lasts:
                self._answer(PutResult(context_of(record, key_hash(key)), 0))
                return
        self._send(bucket, placement, plan, found[2], record, marker, strict)

    def _send(
        self,
        bucket: BucketView,
        placement: Placement,
        plan: PutPlan,
        replaced: int,
        record: Record,
        marker: int,
        strict: bool,
    ) -> None:
        """Have W nodes store `record`. `replaced`: the digest of what this node holds."""
        coordinator, key = self._coordinator, self._key
        body = encode_record(record)
        coordinator.storage.records.decoded.remember(key, body, record)
        home = 0 if placement.coordinates else plan.homes_without_fallback.pop(0)
        operation = PutOperation(
            coordinator,
            bucket,
            placement,
            plan,
            key,
            body,
            NO_PREVIOUS if self._held else replaced,
            PutResult(context_of(record, key_hash(key)), len(record.siblings)),
            self._w(),
            self._left_ms(),
            strict,
            self._on_put,
            home or coordinator.ports.number,
        )
        operation.edits = self._edits(replaced, body)
        if not self._settled:
            operation.flags |= FLAG_CHANGES_CELLS
            operation.uncertain_copies = int(coordinator.filling.may_lack_writes(key))
            operation.on_contested = self._on_contested
        coordinator.store_and_send(operation, home, marker, replaced)

    def _w(self) -> int:
        return max([one.w for one in self._requests])

    def _edits(self, previous_digest: int, body: bytes) -> tuple[Edit, ...]:
        """What has changed since the record that this node still holds, if that is less than `body`."""
        if self._held or previous_digest == NO_PREVIOUS:
            return ()
        if len(body) <= self._coordinator.ports.options.whole_record_bytes_max:
            return ()
        stored = self._coordinator.storage.records.read(self._key)
        return () if stored is None or stored[0] != previous_digest else edits_between(stored[2], body)

    def _new_record(self, found: Previous, ttl_ms: int) -> tuple[Record | None, int]:
        """The record to store, and its marker; None: nothing has changed. Raises `Overloaded`."""
        new_versions = self._coordinator.storage.new_versions
        if self._held:
            write, marker = new_versions.change_cells_again(found, self._sent, self._before, self._held, ttl_ms)
            self._apply(write)
            return write.result(), marker
        if self._removes_nothing(found[0]):
            return None, 0
        stored = None if found[2] == NO_PREVIOUS else self._coordinator.storage.records.read(self._key)
        write, marker = new_versions.change_cells(found, ttl_ms, -1 if stored is None else len(stored[2]))
        self._apply(write)
        if not write.changed:
            return None, marker
        if found[0] is not None:
            self._before = found[0]
        self._sent, self._place = write.result(), write.place
        return self._sent, marker

    def _removes_nothing(self, record: Record | None) -> bool:
        """A shortcut for keys that are deleted and do not exist, which may be many: answer without an event."""
        if record is not None and (record.cells or any(sibling.kind != TOMBSTONE for sibling in record.siblings)):
            return False
        for one in self._requests:
            if not all(change.removes for change in one.request.changes):
                return False
            one.outcome = tuple([None if change.action == EXCHANGE else 0 for change in one.request.changes])
        return True

    def _apply(self, write: CellWrite) -> None:
        for one in self._requests:
            changes, first = one.request.changes, one.outcome
            try:
                if self._held and not isinstance(first, Failure):
                    one.outcome = tuple(write.apply_again(changes, first, self._place, self._removed_before))
                else:
                    one.outcome = tuple(write.apply(changes))
            except WrongType as error:
                one.outcome = Failure("wrong type", str(error))
            except CallerError as error:
                one.outcome = Failure("caller", str(error))

    def _removed_before(self, name: bytes) -> bool:
        return removed_before(self._place, self._coordinator.ports.clock.wall_ms(), name, self._before, self._held)

    def _on_put(self, result: PutResult | Failure) -> None:
        if isinstance(result, Failure):
            self._fail(result)
        else:
            self._answer(result)

    def _on_contested(self, contested: list[Contested]) -> None:
        """W nodes hold it, and some of them knew more than this node did."""
        self._coordinator.ports.count("cell_writes_in_two_rounds")
        try:
            self._held = [record_of_peer(message.held) for message in contested]
        except PeerError as error:
            self._fail(Failure("unknown", f"{_STORED}: {error}"))
            return
        self._settled = True
        self.start()

    def _read(self, digest: int) -> None:
        """Read what was acknowledged before, and try again if that is not the record with this digest."""
        coordinator, key = self._coordinator, self._key
        partition, name, _ = split_storage_key(key)
        bucket = coordinator.view.bucket(name)
        placement = bucket.placements[partition]
        r = min(max(bucket.properties.r_before_write, self._w()) + (not placement.coordinates), bucket.n)
        get = GetOperation(coordinator, bucket, placement, key, r, self._left_ms())
        get.start(lambda result: self._on_read(get, result, digest))

    def _on_read(self, get: GetOperation, result: GetResult | Failure, digest: int) -> None:
        if isinstance(result, Failure):
            self._fail(result)
            return
        self._settled = True
        self._lasts = len(get.answers) >= self._w() and not get.behind(get.digest)
        if self._lasts and (not get.merged or get.digest == digest):  # Nobody knows more, so the outcomes hold.
            self._answer(PutResult(result.context, 0))
            return
        if get.merged and get.placement.coordinates:
            last_write_wins = get.bucket.last_write_wins
            try:
                self._coordinator.storage.records.merge(self._key, get.merged, last_write_wins, False, _ignore, None)
            except StorageError as error:
                self._fail(Failure("unavailable", f"this node's disk failed: {error}"))
                return
        elif get.merged:
            self._found = decode_record(get.merged), 0, NO_PREVIOUS
        self.start()

    def _left_ms(self) -> int:
        return max(1, int(self._ends_ms - self._coordinator.ports.clock.monotonic_ms()))

    def _answer(self, result: PutResult) -> None:
        self._coordinator.load.measures.puts["ok"] += len(self._requests) - 1
        self._end(result)

    def _fail(self, failure: Failure) -> None:
        if self._held and failure.kind != "unknown":
            failure = Failure("unknown", f"{_STORED}: {failure.message}", failure.missing)
        self._end(failure)

    def _end(self, result: PutResult | Failure) -> None:
        """Answer all, and let those that wait have their turn, whatever happens: else the key stayed locked."""
        requests, self._requests = self._requests, []
        try:
            for one in requests:
                outcome = one.outcome
                if isinstance(result, Failure):
                    one.answer(result)
                elif isinstance(outcome, Failure):
                    one.answer(outcome)
                else:
                    one.answer(PutResult(result.context, result.siblings, outcome))
        finally:
            if requests:
                self._done(self._key)


def _ignore(argument: object, durable: bool) -> None:
    pass
