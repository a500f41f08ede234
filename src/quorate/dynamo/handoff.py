"""Hinted handoff (SOSP 2007, §4.6): delivers the writes that this node has stored for unreachable replicas.

A *delivery* is one pass over a replica's hints, in key order and at the pace of background work. It begins when the
replica is seen alive, and every `PASS_INTERVAL_MS` while hints remain. After a failure, the next pass begins after the
hint that failed, so a hint that is always refused blocks no other.

If the replica stays away for `hint_home_awaited_ms`, its hints are *redirected* to the other replicas of their keys,
and it gets the writes later through anti-entropy.
"""

import logging
from collections.abc import Callable
from functools import partial
from typing import Any

from quorate.base.errors import DamagedRecord, StorageError
from quorate.base.keyspace import is_storage_key
from quorate.base.limits import (
    HINTS_BYTES_IN_FLIGHT_MAX,
    HINTS_IN_FLIGHT_FAR_MAX,
    HINTS_IN_FLIGHT_MAX,
)
from quorate.base.members import host_votes
from quorate.dynamo.bulk import Lane
from quorate.dynamo.parts import Parts
from quorate.dynamo.quorum.messages import Write
from quorate.dynamo.store.hint import Hint, record_of, split_hint_key, unpack_hint
from quorate.net.messages import PeerMessage, Status
from quorate.net.waits import together

log = logging.getLogger(__name__)

PASS_INTERVAL_MS = 1_000.0
HINTS_PER_STEP_MAX = 16
"""The most hints that one iteration of the event loop sends. This bounds the delay for clients' requests."""
HINT_TIMEOUT_MS = 5_000
REDIRECT_INTERVAL_MS = 60_000.0
"""The time between two passes that redirect the hints of an absent replica."""


class Delivery:
    """One pass over the hints for one replica."""

    def __init__(self, replica: int, redirected: bool, after: bytes, now_ms: float) -> None:
        self.replica = replica
        self.redirected = redirected
        """True if the hints go to the key's other replicas, because their own replica has been away too long."""
        self.began_ms = now_ms
        self.skipped_start = bool(after)
        """True if this pass began in the middle of the hints, after the one at which the previous pass failed."""
        self.after = after
        """The key of the last hint that this pass has read from the store. The pass continues after it."""
        self.in_flight = self.bytes_in_flight = self.delivered_count = 0
        self.is_scheduled = self.failed = self.finished_reading = False
        self.met_newer_ring = False
        """True if hints were refused because the ring changed while they were in flight. The next pass sends them."""


class Handoff:
    """Delivers this node's hints, with at most one `Delivery` running for each replica.

    Its methods identify a hint by its key in the store (`stored_key`) and its encoded value (`stored`).
    """

    def __init__(self, parts: Parts) -> None:
        self._ports = parts.ports
        self._read_only_mode = parts.read_only_mode
        self._view = parts.view
        self._peers = parts.peers
        self._bulk = parts.bulk
        self._background = parts.load.background
        self._transfers = parts.load.transfers
        self._storage = parts.storage
        self._deliveries: dict[int, Delivery] = {}
        self._replicas_fully_tried: set[int] = set()
        """The replicas to which this node has tried to deliver every hint since they connected."""
        self._failed_key_by_replica: dict[int, bytes] = {}
        """Maps each replica to the key of the hint at which its last delivery failed."""
        self._next_redirect_ms: dict[int, float] = {}
        """Maps each unreachable replica to the monotonic time at which its hints next go to the other replicas."""
        self.on_all_hints_tried: list[Callable[[int], None]] = []
        """Called when this node has tried to deliver all hints for a replica. The callback must notify that replica,
        which answers no reads while it expects hints."""
        self._task = parts.ports.tasks.add("hinted-handoff", self._wake_all, PASS_INTERVAL_MS, self._describe_progress)

    def _wake_all(self) -> float:
        """Try to deliver the hints of every replica, and return the delay until the next pass."""
        for replica in list(self._storage.hints.backlog_by_replica):
            self.wake(replica)
        return PASS_INTERVAL_MS

    def _describe_progress(self) -> str:
        left = sum([count.hints for count in self._storage.hints.backlog_by_replica.values()])
        return f"hints left: {left:,}" if left else ""

    def is_delivering_to(self, replica: int) -> bool:
        """True while hints are being delivered to `replica`. Anti-entropy waits, to avoid sending the same records."""
        return replica in self._deliveries

    def replicas_with_untried_hints(self) -> list[int]:
        """The replicas for which this node has hints that it has not tried to deliver since they last connected."""
        return [
            replica for replica in self._storage.hints.backlog_by_replica if replica not in self._replicas_fully_tried
        ]

    def on_disconnected(self, replica: int) -> None:
        self._replicas_fully_tried.discard(replica)

    def wake(self, replica: int) -> None:
        """Start delivering the hints for `replica` if it is reachable, or redirect them if it is away too long."""
        redirected = replica in self._view.names and not self._peers.usable(replica) and self._view.is_member
        if not redirected:
            self._next_redirect_ms.pop(replica, None)
        if (
            replica in self._deliveries
            or replica not in self._storage.hints.backlog_by_replica
            or self._read_only_mode.broken
        ):
            return
        if not redirected or self._is_redirect_due(replica):
            after = self._failed_key_by_replica.pop(replica, b"")
            now_ms = self._ports.clock.monotonic_ms()
            delivery = self._deliveries[replica] = Delivery(replica, redirected, after, now_ms)
            self._continue_delivery(delivery)

    def _is_redirect_due(self, replica: int) -> bool:
        """True if it is time to redirect the hints of an unreachable replica."""
        now_ms = self._ports.clock.monotonic_ms()
        if now_ms < self._next_redirect_ms.setdefault(replica, now_ms + self._ports.options.hint_home_awaited_ms):
            return False
        if host_votes(self._view.ring.members).is_majority(self._peers.disconnected):
            return False  # This node reaches only a minority, so it is probably the one that is cut off.
        self._next_redirect_ms[replica] = now_ms + REDIRECT_INTERVAL_MS
        return True

    def _continue_delivery(self, delivery: Delivery) -> None:
        """Schedule the next step of a delivery. The throttle for bulk transfers decides when it runs."""
        if not delivery.is_scheduled:
            delivery.is_scheduled = True
            self._transfers.step().start(lambda _: self._run_delivery_step(delivery))

    def _run_delivery_step(self, delivery: Delivery) -> None:
        """Run one step of a delivery, unless it has ended. If a hint causes an exception, the next pass skips it."""
        delivery.is_scheduled = False
        if self._deliveries.get(delivery.replica) is not delivery:
            return
        try:
            self._send_more_hints(delivery)
            if not delivery.in_flight and (delivery.failed or delivery.finished_reading):
                self._finish_delivery(delivery)
        except Exception as error:
            self._task.record_error(error)
            if self._deliveries.pop(delivery.replica, None) is not None:
                self._failed_key_by_replica[delivery.replica] = delivery.after
            raise

    def _in_flight_max(self, delivery: Delivery) -> int:
        return HINTS_IN_FLIGHT_MAX if self._view.is_near(delivery.replica) else HINTS_IN_FLIGHT_FAR_MAX

    def _send_more_hints(self, delivery: Delivery) -> None:
        """Send up to `HINTS_PER_STEP_MAX` hints, if the limits on hints in flight and on background work allow it."""
        has_room = delivery.in_flight + HINTS_PER_STEP_MAX <= self._in_flight_max(delivery)
        room_bytes = min(HINTS_BYTES_IN_FLIGHT_MAX, self._bulk.block_bytes(delivery.replica)) - delivery.bytes_in_flight
        has_more = not (delivery.failed or delivery.finished_reading)
        if not (has_more and has_room and room_bytes > 0):
            return
        granted = self._background.take(HINTS_PER_STEP_MAX, self._ports.clock.monotonic_ms())
        if granted < HINTS_PER_STEP_MAX:
            delivery.is_scheduled = True
            self._ports.scheduler.call_later(self._background.delay_ms(), lambda: self._run_delivery_step(delivery))
        if granted == 0:
            return
        try:
            page = self._storage.hints.page(delivery.replica, delivery.after, granted, bytes_max=room_bytes)
        except StorageError as error:
            self._task.record_error(error)
            delivery.failed = True
            return
        delivery.finished_reading = not page
        delivery.in_flight += len(page)
        size_bytes = sum([len(stored) for _, stored in page])
        delivery.bytes_in_flight += size_bytes
        self._transfers.count_bytes(size_bytes)
        self._continue_delivery(delivery)
        for stored_key, stored in page:
            delivery.after = stored_key
            self._send_hint(delivery, stored_key, stored)

    def _send_hint(self, delivery: Delivery, stored_key: bytes, stored: bytes) -> None:
        """Send a hint. A damaged hint is dropped instead, because it would make the replica close the connection."""
        try:
            hint = unpack_hint(stored_key, stored)
            record_of(stored_key, hint)
            if not is_storage_key(split_hint_key(stored_key)[1], self._view.ring.partitions):
                raise DamagedRecord(f"the hint under {stored_key!r} has an invalid key, and counts as lost")
        except DamagedRecord as error:
            log.error("%s", error)
            self._ports.count("hints_damaged")
            self._on_outcome(delivery, stored_key, stored, gone=True)
        else:
            self._send(delivery, stored_key, stored, hint)

    def _send(self, delivery: Delivery, stored_key: bytes, stored: bytes, hint: Hint) -> None:
        """Send one hint to its targets, and record whether all of them have stored it."""
        key = split_hint_key(stored_key)[1]
        targets = self._targets(delivery, key)
        if not targets:
            self._on_outcome(delivery, stored_key, stored, gone=False)
            return
        others = [member for member in targets if member != self._ports.number]

        def done(replies: list[Any]) -> None:
            statuses = [reply.status for reply in replies if reply is not None]
            if statuses.count(Status.OK) < len(others):
                self._on_outcome(delivery, stored_key, stored, gone=False, is_stale=Status.STALE_RING in statuses)
            elif len(targets) > len(others):
                self._merge_locally(delivery, stored_key, stored, hint)
            else:
                self._delivered(delivery, stored_key, stored)

        timeout_ms = self._bulk.timeout_ms(HINT_TIMEOUT_MS, len(hint.body))
        write = partial(self._message, key=key, hint=hint, timeout_ms=timeout_ms)
        together(self._bulk.ask(one, partial(write, member=one), Lane.HINTS, timeout_ms) for one in others).start(done)

    def _targets(self, delivery: Delivery, key: bytes) -> list[int]:
        """The members that must all store the hint for `key` before it is removed. If empty, the hint is kept."""
        placement = self._view.placement_of(key)
        if delivery.redirected or delivery.replica not in placement.all_replicas:
            return [member for member in placement.write_replicas if member != delivery.replica]
        return [delivery.replica]

    def _message(self, number: int, member: int, key: bytes, hint: Hint, timeout_ms: int) -> PeerMessage:
        """Build the `Write` that delivers a hint.

        It uses the bucket's current flags, because outdated flags stored with the hint could make the replica drop
        siblings.
        """
        return Write(number, timeout_ms, self._view.version, key, hint.body, self._view.bucket_of(key).flags)

    def _merge_locally(self, delivery: Delivery, stored_key: bytes, stored: bytes, hint: Hint) -> None:
        """Merge a hint into this node's own record, and remove the hint when that is durable."""

        def committed(argument: object, durable: bool) -> None:
            if durable and self._view.is_member:
                self._delivered(delivery, stored_key, stored)
            else:
                self._on_outcome(delivery, stored_key, stored, gone=durable)

        key = split_hint_key(stored_key)[1]
        try:
            self._storage.merge(key, hint.body, self._view.bucket_of(key), committed, None)
        except StorageError:
            self._on_outcome(delivery, stored_key, stored, gone=False)

    def _delivered(self, delivery: Delivery, stored_key: bytes, stored: bytes) -> None:
        """Count a hint as delivered, and remove it from the store."""
        delivery.delivered_count += 1
        self._ports.count("hints_redirected" if delivery.redirected else "hints_delivered")
        self._on_outcome(delivery, stored_key, stored, gone=True)

    def _on_outcome(
        self, delivery: Delivery, stored_key: bytes, stored: bytes, *, gone: bool, is_stale: bool = False
    ) -> None:
        """Record the result of sending one hint. `gone` means that the hint is no longer needed, so it is removed."""
        replica, key = split_hint_key(stored_key)
        delivery.in_flight -= 1
        delivery.bytes_in_flight -= len(stored)
        if gone:
            try:
                self._storage.hints.remove_if_unchanged(stored_key, stored)
            except StorageError as error:
                self._task.record_error(error)
                delivery.failed = True
        elif is_stale:
            delivery.met_newer_ring = True
        elif replica in self._view.names and self._targets(delivery, key) == [replica]:
            # The intended replica failed to store this hint, and would probably fail the next ones too. End the pass.
            delivery.failed = True
            self._failed_key_by_replica[replica] = stored_key
        if delivery.in_flight < self._in_flight_max(delivery) // 2:
            self._continue_delivery(delivery)

    def _finish_delivery(self, delivery: Delivery) -> None:
        """End a pass. If it began in the middle of the hints and did not fail, start another for the skipped ones."""
        replica = delivery.replica
        offered_all = not (delivery.failed or delivery.redirected or delivery.met_newer_ring)
        del self._deliveries[replica]
        if offered_all and replica not in self._replicas_fully_tried:
            self._replicas_fully_tried.add(replica)
            for listener in self.on_all_hints_tried:
                listener(replica)
        if delivery.delivered_count:
            more = "; more will follow" if delivery.failed else ""
            log.info("delivered %d hints to %s%s", delivery.delivered_count, self._peers.names([replica])[0], more)
        if delivery.skipped_start and not delivery.failed:
            self.wake(replica)
        elif offered_all:
            self._storage.hints.note_all_delivered(replica, delivery.began_ms)
