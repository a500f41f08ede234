"""Hinted handoff: what this node keeps for others goes home (SOSP 2007, §4.6).

For each home that can be used, its hints are sent in key order, a bounded number on the way at a time and as fast as
background work is admitted. A hint is removed when the home has acknowledged it durably and it still says what was
sent. Whatever fails is tried again: refusals and silence are not success. The next pass begins behind
it, so that a hint which its home never takes, or which is too large for a slow link, holds up no other.

Passes begin when a home is seen alive, at start-up too, and every `PASS_INTERVAL_MS` while there is
anything to hand over. Hints never expire. What is kept for a home that stays away for `hint_home_awaited_ms` goes to
the other home replicas of its key instead, and the home gets it from them by anti-entropy; if they are away as well, it
stays here. A hint for a member that is gone goes to all replicas of its key, of which this node may be
one; so does one whose home keeps that key no more. A node that has left the cluster does not wait for
homes that are away: its peers will not know it much longer, so the replicas that can be reached take what it keeps.

A home is told in the introductions that there are hints for it, and asks again until there are none: so it knows that
it missed something (`bootstrap`).
"""

from __future__ import annotations

import logging

from quorate.base.errors import DamagedRecord, StorageError
from quorate.base.keyspace import is_storage_key
from quorate.base.limits import BYTES_PER_MS_MIN, HINTS_BYTES_IN_FLIGHT_MAX, HINTS_IN_FLIGHT_MAX, REQUEST_TIMEOUT_MAX_MS
from quorate.base.node_ports import Ports
from quorate.base.read_only import ReadOnlyMode
from quorate.dynamo.gossip.gather import Answers, GatherOperation
from quorate.dynamo.gossip.peers import Peers
from quorate.dynamo.hints.hint import Hint, record_of, split_hint_key, unpack_hint
from quorate.dynamo.quorum.load import Load
from quorate.dynamo.quorum.messages import Write
from quorate.dynamo.repair.bootstrap import Bootstrap
from quorate.dynamo.ring.view import ClusterView
from quorate.net.messages import PeerMessage, Status
from quorate.node.consensus.registers import trace_in
from quorate.node.regions.messages import FarWrite
from quorate.node.storage import NodeStorage

log = logging.getLogger(__name__)

PASS_INTERVAL_MS = 1_000.0
HINT_TIMEOUT_MS = 5_000
DETOUR_INTERVAL_MS = 60_000.0
"""Between two passes for a home that stays away."""


class _Delivery:
    """One pass over the hints of one home."""

    __slots__ = (
        "after",
        "began_behind",
        "began_ms",
        "bytes_in_flight",
        "delivered",
        "failed",
        "finished_reading",
        "in_flight",
        "redirected",
        "waiting",
    )

    def __init__(self, redirected: bool, after: bytes, now_ms: float) -> None:
        self.began_ms = now_ms
        self.redirected = redirected
        """The home stays away: the other replicas get what is kept for it."""
        self.waiting = False
        """For background work to be admitted: a timer is set."""
        self.began_behind = after
        """Where the last pass failed; empty: at the beginning."""
        self.after = after
        self.in_flight = 0
        self.bytes_in_flight = 0
        self.delivered = 0
        self.failed = False
        self.finished_reading = False


class Handoff:
    """Delivers hints to their homes."""

    def __init__(
        self,
        ports: Ports,
        read_only_mode: ReadOnlyMode,
        view: ClusterView,
        peers: Peers,
        load: Load,
        storage: NodeStorage,
        bootstrap: Bootstrap,
    ) -> None:
        self._ports = ports
        self._read_only_mode = read_only_mode
        self._view = view
        self._peers = peers
        self._load = load
        self._storage = storage
        self._bootstrap = bootstrap
        self._served: dict[int, bool] = {}
        """Homes that have been offered all their hints since they connected. They may have refused some."""
        self._deliveries: dict[int, _Delivery] = {}
        self._failed_at: dict[int, bytes] = {}
        """Home → the stored key of the hint at which the last pass for it failed."""
        self._detour_ms: dict[int, float] = {}
        """Home that is out of reach → when the next pass goes to the other replicas (monotonic milliseconds)."""

    def start(self) -> None:
        """Look for something to hand over now and then; see also `wake`."""

        def look() -> None:
            self._ports.scheduler.call_later(PASS_INTERVAL_MS, look)
            for home in list(self._storage.hints.by_replica):
                self.wake(home)

        self._ports.scheduler.call_later(PASS_INTERVAL_MS, look)

    def delivers_to(self, home: int) -> bool:
        """Is a pass for `home` under way? What it brings, no exchange should bring as well."""
        return home in self._deliveries

    def owes(self) -> list[int]:
        """The homes that have missed something which is kept here."""
        return [home for home in self._storage.hints.by_replica if home not in self._served]

    def on_disconnected(self, home: int) -> None:
        self._served.pop(home, None)

    def wake(self, home: int) -> None:
        """Begin a pass for `home` if it can be used, or stays away, and has hints, and none is under way."""
        redirected = home in self._view.names and not self._peers.usable(home) and self._view.is_member
        if not redirected:
            self._detour_ms.pop(home, None)
        if home in self._deliveries or home not in self._storage.hints.by_replica or self._read_only_mode.broken:
            return
        if redirected and not self._detour_due(home):
            return
        self._deliveries[home] = _Delivery(redirected, self._failed_at.pop(home, b""), self._ports.clock.monotonic_ms())
        self._pump(home)

    def _detour_due(self, home: int) -> bool:
        """`home` is out of reach: has it been for so long that its hints go elsewhere, and is it time to try?"""
        now_ms = self._ports.clock.monotonic_ms()
        if now_ms < self._detour_ms.setdefault(home, now_ms + self._ports.options.hint_home_awaited_ms):
            return False
        if 2 * sum(map(self._peers.connected, self._view.other_numbers)) + 2 < len(self._view.names):
            return False  # This node is the one that is cut off, and its hints may hold late writes (`late_writes`).
        self._detour_ms[home] = now_ms + DETOUR_INTERVAL_MS
        return True

    def _pump(self, home: int) -> None:
        """Send more of the pass, as far as the bounds and the admission allow.

        Should a bug end it, the next pass begins behind the hint that did, and holds up no other.
        """
        delivery = self._deliveries[home]
        try:
            self._send_more(home, delivery)
        except Exception:
            if self._deliveries.pop(home, None) is not None:
                self._failed_at[home] = delivery.after
            raise

    def _send_more(self, home: int, delivery: _Delivery) -> None:
        room = HINTS_IN_FLIGHT_MAX - delivery.in_flight
        if delivery.failed or delivery.finished_reading or room <= 0:
            self._finish_if_idle(home, delivery)
            return
        if delivery.waiting or delivery.bytes_in_flight >= HINTS_BYTES_IN_FLIGHT_MAX:
            return
        granted = self._load.background.take(room, self._ports.clock.monotonic_ms())
        if granted == 0:
            if delivery.in_flight == 0:
                delivery.waiting = True
                self._ports.scheduler.call_later(
                    self._load.background.delay_ms(), lambda: self._admitted(home, delivery)
                )
            return
        try:
            page = self._storage.hints.page(home, delivery.after, granted)
        except StorageError:
            delivery.failed = True
            self._finish_if_idle(home, delivery)
            return
        delivery.finished_reading = not page
        delivery.in_flight += len(page)
        delivery.bytes_in_flight += sum([len(stored) for _, stored in page])
        for stored_key, stored in page:
            delivery.after = stored_key
            self._hand_over(home, delivery, stored_key, stored)
        self._finish_if_idle(home, delivery)

    def _hand_over(self, home: int, delivery: _Delivery, stored_key: bytes, stored: bytes) -> None:
        try:
            hint = self._usable(stored_key, stored)
        except DamagedRecord as error:
            log.error("%s", error)
            self._ports.count("hints_damaged")
            self._on_outcome(home, delivery, stored_key, stored, gone=True)
            return
        if self._storage.lone_spans.holds(split_hint_key(stored_key)[1]):
            self._on_outcome(home, delivery, stored_key, stored, gone=False)
            return
        if self._view.discards(split_hint_key(stored_key)[1]):
            self._on_outcome(home, delivery, stored_key, stored, gone=True)
            return
        if self._withholds(split_hint_key(stored_key)[1], hint) and not self._view.is_member:
            self._storage.withheld.note(split_hint_key(stored_key)[1])
            self._merge_here(home, delivery, stored_key, stored, hint)  # It stays with the records.
            return
        targets = self._targets(home, stored_key, delivery.redirected)
        if not targets:
            self._on_outcome(home, delivery, stored_key, stored, gone=False)
            return
        others = [member for member in targets if member != self._ports.number]

        def done(answers: Answers) -> None:
            accepted = [member for member, answer in answers.items() if answer.status == Status.OK]
            if len(accepted) < len(others):
                self._on_outcome(home, delivery, stored_key, stored, gone=False)
            elif len(targets) > len(others):
                self._merge_here(home, delivery, stored_key, stored, hint)
            else:
                self._delivered(home, delivery, stored_key, stored)

        timeout_ms = min(HINT_TIMEOUT_MS + len(hint.body) // BYTES_PER_MS_MIN, REQUEST_TIMEOUT_MAX_MS)
        gather = GatherOperation(self._peers, timeout_ms, done)
        gather.send({member: self._message(gather.id, member, stored_key, hint, timeout_ms) for member in others})

    def _withholds(self, key: bytes, hint: Hint) -> bool:
        """The hint may have the only trace of a transaction on this node."""
        if self._storage.withheld.given_up and (trace := trace_in(hint.body)):
            self._storage.registers.traced.note(key, trace)
        return self._storage.withheld.holds(key)

    def _usable(self, stored_key: bytes, stored: bytes) -> Hint:
        """A hint that a home can take. Raises `DamagedRecord`: it would cost the connection with the home, and all
        others would stay here."""
        hint = unpack_hint(stored_key, stored)
        record_of(stored_key, hint)
        if not is_storage_key(split_hint_key(stored_key)[1], self._view.ring.partitions):
            raise DamagedRecord(f"the hint under {stored_key!r} is for no key, and counts as lost")
        return hint

    def _delivered(self, home: int, delivery: _Delivery, stored_key: bytes, stored: bytes) -> None:
        delivery.delivered += 1
        self._ports.count("hints_redirected" if delivery.redirected else "hints_delivered")
        self._on_outcome(home, delivery, stored_key, stored, gone=True)

    def _merge_here(self, home: int, delivery: _Delivery, stored_key: bytes, stored: bytes, hint: Hint) -> None:
        """This node is one of the key's replicas now, or withholds the key: what it kept for another is its own."""

        def committed(argument: object, durable: bool) -> None:
            if durable and self._view.is_member:
                self._delivered(home, delivery, stored_key, stored)
            else:
                self._on_outcome(home, delivery, stored_key, stored, gone=durable)

        key = split_hint_key(stored_key)[1]
        # By the bucket as it is now: as it was when the hint was written, it may drop siblings.
        bucket = self._view.bucket_of(key)
        try:
            self._storage.merge(key, hint.body, bucket, committed, None)
        except StorageError:
            self._on_outcome(home, delivery, stored_key, stored, gone=False)

    def _message(self, number: int, member: int, stored_key: bytes, hint: Hint, timeout_ms: int) -> PeerMessage:
        """A replica in another region passes it on to the others there."""
        key = split_hint_key(stored_key)[1]
        placement = self._view.placement_of(key)
        passed_on = self._ports.number in placement.copies and member in placement.copies
        kind = Write if member in placement.write_replicas or passed_on else FarWrite
        return kind(number, timeout_ms, self._view.version, key, hint.body, self._view.bucket_of(key).flags)

    def _targets(self, home: int, stored_key: bytes, redirected: bool) -> list[int]:
        """The home; or, once redirected, all other replicas in its region; or, if it keeps the key no more, all who do,
        in other regions one for all: what it would have got, its successor needs. Empty if nobody takes it now.
        """
        key = split_hint_key(stored_key)[1]
        placement = self._view.placement_of(key)
        if int.from_bytes(key[:2], "big") in self._bootstrap.held_back or self._storage.withheld.holds(key):
            return []
        if self._view.is_member and self._view.bucket_of(key).converting:
            return []  # `node.buckets.conversion` sends it to all replicas.
        if not self._view.is_member and not (home in placement.all_replicas and self._peers.usable(home)):
            return [member for member in placement.write_replicas if self._peers.usable(member)]
        if home not in placement.all_replicas:
            return [
                *placement.write_replicas,
                *(self._peers.first_usable(write_replicas) or write_replicas[0] for write_replicas in placement.far),
            ]
        if not redirected:
            return [home]
        write_replicas = next(
            (write_replicas for write_replicas in placement.far if home in write_replicas), placement.write_replicas
        )
        return [member for member in write_replicas if member != home]

    def _on_outcome(self, home: int, delivery: _Delivery, stored_key: bytes, stored: bytes, *, gone: bool) -> None:
        delivery.in_flight -= 1
        delivery.bytes_in_flight -= len(stored)
        if gone:
            try:
                self._storage.hints.remove_if_unchanged(stored_key, stored)
            except StorageError:
                delivery.failed = True
        elif home in self._view.names and self._targets(home, stored_key, delivery.redirected) == [home]:
            # The home does not take them now. (Of one that is gone, other hints go to other nodes.)
            delivery.failed = True
            self._failed_at[home] = stored_key
        if self._deliveries.get(home) is delivery and delivery.in_flight < HINTS_IN_FLIGHT_MAX // 2:
            self._ports.scheduler.call_soon(lambda: self._resume(home, delivery))

    def _admitted(self, home: int, delivery: _Delivery) -> None:
        delivery.waiting = False
        self._resume(home, delivery)

    def _resume(self, home: int, delivery: _Delivery) -> None:
        if self._deliveries.get(home) is delivery:
            self._pump(home)

    def _finish_if_idle(self, home: int, delivery: _Delivery) -> None:
        if delivery.in_flight or not (delivery.failed or delivery.finished_reading):
            return
        del self._deliveries[home]
        if not (delivery.failed or delivery.redirected):
            self._served[home] = True
        if delivery.delivered:
            name = self._peers.names([home])[0]
            log.info(
                "delivered %d hints to %s%s", delivery.delivered, name, "; more will follow" if delivery.failed else ""
            )
        if delivery.began_behind and not delivery.failed:
            self.wake(home)  # For those before it.
        elif not (delivery.failed or delivery.redirected):
            self._storage.hints.all_delivered(home, delivery.began_ms)
