"""Holds back clients' requests and peers' messages until the rows that they will read are in memory.

This module runs before the router and before every handler, and only while the disk is slow (`storage.cold_reads`). To
the protocols, the wait looks like a slow network. Requests and messages for one key keep their order, as do the puts
of a run (`node.available.put_runs`). Others may overtake them.

A request discovers some of the rows that it needs only while it runs: the pages of a large collection, and the further
keys of a transaction. The request then waits for them and runs again (`replica.pages.cold_pages`,
`node.consistent.groups.executor`).
"""

import logging
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, Final

from msgspec.structs import replace

from quorate.base.errors import PeerError, StorageError
from quorate.base.failure import Failure
from quorate.base.keyspace import bucket_name, is_storage_key, storage_key
from quorate.base.ports import Row, Space
from quorate.base.time_parts import Part
from quorate.dynamo.quorum.batch_messages import PeerReadBatch, PeerReadBatchReply, PeerWriteBatch, PeerWriteBatchReply
from quorate.dynamo.quorum.batch_replica import BatchReplica
from quorate.dynamo.quorum.messages import (
    ForwardGet,
    HintedRead,
    HintedWrite,
    Read,
    ReadReply,
    Write,
    WriteReply,
)
from quorate.dynamo.requests import GetRequest
from quorate.dynamo.store.hint import hint_key
from quorate.dynamo.versions.record import record_of_peer
from quorate.interface.store import ExpiryRequest
from quorate.net.messages import Status
from quorate.node.available.expiry.messages import ForwardExpiry
from quorate.node.available.leases.messages import LeaseAsk, LeaseEnd
from quorate.node.common.component import Component
from quorate.node.common.context import NodeContext
from quorate.node.common.regions.messages import FarWrite
from quorate.node.consistent.messages import LocalRead
from quorate.replica.consensus.messages import Accept, EditedAccept, GroupMessage, Promise
from quorate.replica.pages.messages import PagesAsk, PagesOffer, PagesPush, PagesRead
from quorate.replica.retries.deduplication_store import row_keys_of
from quorate.replica.retries.messages import DeduplicationAsk
from quorate.storage.cold_reads import RowFinder
from quorate.values.crdt.messages import PartialWrite
from quorate.values.flat_writes import ForwardPut
from quorate.values.pages.layout import may_be_paged, roots_in
from quorate.values.request_parts import changes_of
from quorate.values.requests import AGE_MAX_MS, WriteEnvelope, WriteRequest
from quorate.values.write_encoding import unflatten

log: Final = logging.getLogger(__name__)

DISK_IS_BUSY: Final = Failure(
    "overloaded", "too many requests are waiting for this node's disk; try again later", [], 100
)
_FORWARD_MESSAGES: Final = frozenset({ForwardGet, ForwardPut, ForwardExpiry})
_READ_MESSAGES: Final = frozenset({Read, HintedRead, LocalRead})
_WRITE_MESSAGES: Final = frozenset({Write, PartialWrite, HintedWrite, FarWrite})
_BATCH_REPLIES: Final[dict[type, type]] = {PeerReadBatch: PeerReadBatchReply, PeerWriteBatch: PeerWriteBatchReply}

_Request = GetRequest | WriteRequest | ExpiryRequest
_QueuesAndRows = tuple[Sequence[object], RowFinder]
"""The queues ("lanes") in which a message waits its turn, and a function that lists the rows it needs from disk."""


class ColdRequests(Component):
    """Delays requests and messages while the rows that they need are read from disk in the background."""

    batch_replica: BatchReplica

    def __init__(self, node: NodeContext) -> None:
        super().__init__(node)
        self._place_key = node.place
        self._cold_reads = cold = node.storage.cold_reads
        self._cold_pages = node.storage.cold_pages
        self._resumed_request: object = None
        """The request or message whose wait has just ended. It must not queue again behind later arrivals.
        """
        self._disconnection_counts: dict[int, int] = {}
        self.on_forward_refused: list[Callable[[int, Any, Failure], None]] = []
        cold.on_switch.append(self._on_disk_speed_change)
        self._on_disk_speed_change()

    def _on_disk_speed_change(self) -> None:
        self._peers.dispatch.parks = self._park_message_if_cold if self._cold_reads.is_on else None

    def on_disconnected(self, member: int) -> None:
        """Drop the waiting messages from `member`, as if they had been lost with the connection."""
        self._disconnection_counts[member] = self._disconnection_counts.get(member, 0) + 1

    # --- Clients' requests ---

    def parks(
        self, request: _Request, reply: Callable[[Any], None], serve: Callable[[Any, Any], None], is_local: bool = False
    ) -> bool:
        """Queue `request` if it must wait for the disk, and return True. It is later passed to `serve(request, reply)`,
        or refused. Returns False if the request can run now."""
        if request is self._resumed_request:
            self._resumed_request = None
            return False
        came_ms = self._ports.clock.monotonic_ms()

        def resume(may_run: bool) -> None:
            waited_ms = int(self._ports.clock.monotonic_ms() - came_ms)
            self._ports.waits.note(Part.DISK, came_ms)
            if may_run and not 0 < request.timeout_ms <= waited_ms:
                self._resumed_request = _deduct_wait(request, waited_ms)
                serve(self._resumed_request, reply)
            else:
                reply(
                    (self._load.count_failed_get if type(request) is GetRequest else self._load.count_failed_put)(
                        DISK_IS_BUSY
                    )
                )

        return self._cold_reads.parks(
            *self._needs_of_request(request, is_local), resume, len(getattr(request, "value", b""))
        )

    def parks_local_read(
        self, request: GetRequest, reply: Callable[[Any], None], serve: Callable[[Any, Any], None]
    ) -> bool:
        """Like `parks`, for a get that also uses a non-voting copy."""
        return self.parks(request, reply, serve, is_local=True)

    def _needs_of_request(self, request: _Request, is_local: bool = False) -> _QueuesAndRows:
        """Return the queue in which a request waits, and a function that lists the rows that it needs from disk."""
        view, name = self._view, request.bucket
        if view.has_bucket_epochs and name == bucket_name(name):
            name = view.bucket_epochs.live(name)
        partition, placement = self._place_key(view.bucket(name), name, request.key)
        key, writes = storage_key(partition, name, request.key), type(request) is not GetRequest
        write = request if isinstance(request, WriteEnvelope) else None
        names = [] if write is None else [change.name for change in changes_of(write)]

        def find() -> list[Row]:
            if is_local:
                return self._cold_reads.uncached_rows_for([key], False) if placement.stores else []
            rows = self._cold_reads.uncached_rows_for([key], writes) if placement.coordinates else []
            if names and placement.coordinates and not rows:
                rows = self._cold_pages.cold_rows_on_paths(key, names)
            if (writes or not placement.coordinates) and not all(map(self._peers.usable, placement.all_replicas)):
                rows += self._cold_hint_rows(key, placement.all_replicas)
            return rows

        place = None if write is None else write.place
        return [key] if place is None else [key, place.run], find

    def _cold_hint_rows(self, key: bytes, replicas: Sequence[int]) -> list[Row]:
        return self._cold_reads.cold([(Space.HINTS, hint_key(replica, key)) for replica in replicas])

    # --- Peers' messages ---

    def _park_message_if_cold(self, member: int, message: Any, age_ms: float) -> bool:
        has_waited = message is self._resumed_request or self.batch_replica.sent_ahead is not None
        self._resumed_request = None
        if has_waited:
            return False
        if type(message) in _BATCH_REPLIES:
            return self._park_batch_if_cold(member, message, age_ms)
        needs = self._needs_of_message(member, message)
        if needs is None:
            return False
        sent_ms = self._ports.clock.monotonic_ms() - age_ms
        resume = partial(self._resume_message, member, message, sent_ms, self._disconnection_counts.get(member))
        return self._cold_reads.parks(
            *needs, resume, len(getattr(message, "body", b"")) if message.is_light else message.weigh()
        )

    def _park_batch_if_cold(self, member: int, batch: PeerReadBatch | PeerWriteBatch, age_ms: float) -> bool:
        """Let a peer batch wait as one if most of its keys are cold. The requests for its other keys go ahead singly.

        In any other batch it is the cold requests that continue singly. Either way, no cached key waits for the disk.
        """
        cold_reads = self._cold_reads
        writes = isinstance(batch, PeerWriteBatch)
        if isinstance(batch, PeerReadBatch):
            keys = [read[0] for read in batch.reads]
        elif any(may_be_paged(write[2]) for write in batch.writes):
            return False
        else:
            keys = [write[1] for write in batch.writes]
        if cold_reads.has_backlog() or not all(is_storage_key(key, self._view.ring.partitions) for key in keys):
            return False
        cold = [key for key in dict.fromkeys(keys) if cold_reads.uncached_rows_for([key], writes)]
        if 2 * len(cold) <= len(keys):
            return False
        ahead = [place for place, key in enumerate(keys) if key not in cold]
        for place in ahead:
            self._peers.dispatch.deliver(member, batch.single(place), age_ms)
        sent_ms = self._ports.clock.monotonic_ms() - age_ms
        disconnections = self._disconnection_counts.get(member)

        def resume(may_run: bool) -> None:
            self.batch_replica.sent_ahead = ahead
            try:
                self._resume_message(member, batch, sent_ms, disconnections, may_run)
            finally:
                self.batch_replica.sent_ahead = None

        find = partial(cold_reads.uncached_rows_for, cold, writes)
        if not cold_reads.parks(cold, find, resume, batch.weigh() if writes else sum(map(len, keys))):
            resume(True)
        return True

    def _resume_message(
        self, member: int, message: Any, sent_ms: float, disconnections: int | None, may_run: bool
    ) -> None:
        if self._disconnection_counts.get(member) != disconnections:
            return
        if not may_run:
            self._refuse_message(member, message)
            return
        self._resumed_request = message
        try:
            self._peers.dispatch.deliver(member, message, self._ports.clock.monotonic_ms() - sent_ms)
        except PeerError as error:
            log.warning("dropped a message from %s: %s", self._peers.names([member])[0], error)

    def _refuse_message(self, member: int, message: Any) -> None:
        """Refuse a message that cannot wait for the disk. A read, a write or a forwarded request gets an overload
        error. Other messages are dropped, because their senders repeat them."""
        kind, send = type(message), self._ports.transport.send
        if kind in _FORWARD_MESSAGES:
            for listener in self.on_forward_refused:
                listener(member, message, DISK_IS_BUSY)
        elif kind in _BATCH_REPLIES:
            send(member, _BATCH_REPLIES[kind](message.id, Status.OVERLOADED, self.batch_replica.sent_ahead))
        elif kind in _READ_MESSAGES:
            send(member, ReadReply(message.id, Status.OVERLOADED))
        elif kind in _WRITE_MESSAGES and message.id:
            send(member, WriteReply(message.id, Status.OVERLOADED))

    def _needs_of_message(self, member: int, message: Any) -> _QueuesAndRows | None:
        kind = type(message)
        if kind in _FORWARD_MESSAGES:
            return self._needs_of_request(unflatten(message.request) if kind is ForwardPut else message.request)
        if issubclass(kind, GroupMessage):
            return self._needs_of_group(member, message)
        if kind is LeaseEnd:  # The end of a lease must not overtake the request for that lease.
            return [(member, message.number)], list
        has_key = message.checks_key or kind in _READ_MESSAGES or kind in _WRITE_MESSAGES
        if not has_key or not is_storage_key(message.key, self._view.ring.partitions):
            return None
        lanes = [message.key, (member, message.id)] if kind is LeaseAsk else [message.key]
        return lanes, partial(self._cold_rows_for_message, message)

    def _cold_rows_for_message(self, message: Any) -> list[Row]:
        kind, key = type(message), message.key
        if kind is PagesPush:
            return self._cold_pages.stored(key, message.sources)
        if kind is PagesOffer:
            return self._cold_pages.stored(key, message.roots)
        if kind is PagesAsk or kind is PagesRead:
            return self._cold_pages.stored(key, message.roots) + self._cold_pages.requested_rows(
                key, message.pages, message.ends
            )
        if kind is DeduplicationAsk:
            return self._cold_reads.cold(
                [(Space.META, row) for one in message.operations for row in row_keys_of(key, one)]
            )
        roots = self._cold_pages.stored(key, roots_in(getattr(message, "body", b"")))
        if kind in (HintedRead, HintedWrite):
            rows = roots + self._cold_hint_rows(key, self._view.placement_of(key).all_replicas)
            return rows or (
                self._cold_rows_for_paged_hint(message) if kind is HintedWrite and may_be_paged(message.body) else []
            )
        return roots + self._cold_reads.uncached_rows_for([key], kind in _WRITE_MESSAGES)

    def _cold_rows_for_paged_hint(self, message: HintedWrite) -> list[Row]:
        key, storage = message.key, self._storage
        rows = self._cold_reads.uncached_rows_for([key], False)
        with suppress(StorageError, PeerError):  # The handler reports the failure.
            held = storage.hints.held([message.replica], key)[0]
            rows += storage.page_merges.cold_rows_for_merge(key, held, record_of_peer(message.body))
        return rows

    def _needs_of_group(self, member: int, message: GroupMessage) -> _QueuesAndRows:
        """Return the queues in which a replica group's message waits, and the rows that it needs. A voter reads a key
        only when it applies the key's log entry, so the key is prefetched as soon as the entry arrives.
        """
        entries = message.entries if isinstance(message, Accept | Promise) else []
        records = [pair for entry in entries for pair in entry.records.items()]
        self._cold_reads.records([key for key, _ in records], writes=True).start(lambda _: None)
        paged = [(key, roots_in(body)) for key, body in records if may_be_paged(body)]

        def find() -> list[Row]:
            rows = [row for key, roots in paged for row in self._cold_pages.stored(key, roots)]
            if isinstance(message, Accept):
                last = message.stable if message.applies else message.floor.step
                tail = self._storage.tails.tails.get(message.voters)
                unapplied = entries if tail is None else tail.after(tail.applied) + entries
                rows += self._cold_reads.uncached_rows_for(
                    [key for one in unapplied if one.ballot.step <= last for key in one.records], True
                )
            if isinstance(message, EditedAccept):
                rows += self._cold_reads.uncached_rows_for([one.key for one in message.edited], False)
            if self._storage.tails.before_append is not None:  # That hook reads the records that the entries replace.
                rows += self._cold_reads.uncached_rows_for([key for key, _ in records], False)
            return rows

        return [(member, message.voters), *[key for key, _ in paged]], find


def _deduct_wait(request: _Request, waited_ms: int) -> _Request:
    """Deduct the wait from a request's own time limit, and add it to the age of a retry."""
    if isinstance(request, WriteEnvelope) and request.age_ms >= 0:
        request = replace(request, age_ms=min(request.age_ms + waited_ms, 2 * AGE_MAX_MS))
    return replace(request, timeout_ms=request.timeout_ms - waited_ms) if request.timeout_ms else request
