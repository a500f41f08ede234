"""A timed lock on a key, granted by a majority of its replicas. `QuorumLease` holds it, and `Grantor` grants it.

APPEND, TTL changes and *takes* (pops, GETDEL) all use this lease; `replica.lease_table` explains its
guarantees. A take is *in doubt* if it may have removed data that its client has not received (`values.crdt.takes`).

Each grant includes the digest of that replica's record. If the digests agree, the holder needs no read, so a lease
usually adds no round trip. If the holder finishes after the lease has expired, it asks the replicas whether another
node took it over meanwhile.

Without a majority there is no lease, and the caller decides whether to continue.
"""

from collections.abc import Callable, Collection, Iterable, Sequence
from functools import partial
from typing import ClassVar, Final

from quorate.base.admission.limit import Limit
from quorate.base.errors import StorageError
from quorate.base.failure import Failure
from quorate.base.limits import PEER_SILENCE_TIMEOUT_MS
from quorate.base.steps import Wait
from quorate.dynamo.quorum.replica import is_current
from quorate.dynamo.quorum.synced_reads import awaits_sync
from quorate.dynamo.ring.buckets import majority
from quorate.dynamo.ring.view import Placement
from quorate.dynamo.versions.hybrid_logical_clock import LOGICAL_BITS, TIME_MAX
from quorate.dynamo.versions.record import Record
from quorate.net.messages import ABSENT_DIGEST, NO_PREVIOUS, Status
from quorate.node.available.leases.messages import LeaseAsk, LeaseEnd, LeaseReply
from quorate.node.common.context import NodeContext
from quorate.node.common.peers.pressure import RECHECK_MS
from quorate.replica.lease_table import FIRST_REGION_ROUND_TRIPS, HOLD_MS, MOVE, TAKE, Grant, LeaseTable
from quorate.replica.retries.deduplication import attempts_in_doubt, siblings_in

HOLD_MAX_MS: Final = 5_000
LEASE_ROUND_TRIPS: Final = 4
"""A lease lasts `HOLD_MS` plus this many round trips."""
ASK_AGAIN_MS: Final = 5
REFUSED_WAIT_MS: Final = 20
"""How long to wait for the other replicas after one has refused the lease."""
SILENT_ROUNDS_MAX: Final = 2
"""After this many unanswered requests for a lease, a w=1 write continues without one. A single timeout proves too
little, because this node itself may have been paused.
"""
PEER_CONNECT_WAIT_MS: Final = 600
"""A restarted node waits this long for its peers before it continues without a lease."""

_CONTENDED_FAILURE: Final = Failure(
    "overloaded", "another node is writing or moving this key, and nothing was written; try again", [], 10
)
_TOO_SLOW_FAILURE: Final = Failure(
    "unavailable", "too few replicas of this key answered in time, and nothing was written; try again"
)
LEASE_LOST_FAILURE: Final = Failure(
    "unknown", "the write is stored, but took so long that another node may have written the key without seeing it"
)
_NOT_TAKEN_TEXT: Final = (
    "two clients could receive the same data. Nothing was removed: try again later, or read the data and remove it "
    "with DEL, SREM or ZREM"
)
_NOT_RESET_TEXT: Final = (
    "two clients could count the same increments. Nothing was written: try again later, or reset the counter with "
    "SET, which needs no majority"
)

_OK: Final = int(Status.OK)
_NOT_READY: Final = int(Status.NOT_READY)
_OUTBID: Final = int(Status.OUTBID)
_REFUSED: Final = int(Status.FENCED)


ReplicaSets = Sequence[tuple[int, ...]]
"""Replica sets that must each contribute a majority. A moving partition has two: its old and its new replicas."""


def no_majority_failure(
    node: NodeContext, replicas: tuple[int, ...], where: str = "", is_reset: bool = False
) -> Failure:
    """The error for a take, or a counter's GETSET (`is_reset`), that cannot reach a majority of `replicas`."""
    text = (
        f"this command needs a majority of the key's replicas{where}, or "
        f"{_NOT_RESET_TEXT if is_reset else _NOT_TAKEN_TEXT}"
    )
    return node.peers.no_majority(text, replicas)


def confirmation_wait_ms(node: NodeContext, limits: list[Limit]) -> int:
    """How long stored writes wait to learn whether their lease has lasted. If their `limits` allow it, that is until a
    stalled replica has either answered or lost its connection."""
    if all(limit.may_extend for limit in limits):
        return node.ports.options.request_timeout_ms + PEER_SILENCE_TIMEOUT_MS
    return max([1, *[limit.left_ms() for limit in limits]])


def are_majorities(sides: Iterable[tuple[int, ...]], members: Collection[int]) -> bool:
    """True if `members` include a majority of each replica set."""
    for side in sides:  # noqa: SIM110 - a generator is slower
        if len([member for member in side if member in members]) < majority(len(side)):
            return False
    return True


def region_replicas(placement: Placement) -> ReplicaSets:
    """The replica sets that grant this region's leases: one, or the old and the new one while the key is moving."""
    return placement.sides if placement.sides and not placement.is_changing_region else (placement.read_replicas,)


def first_region_replicas(placement: Placement) -> ReplicaSets:
    """The replica sets that grant `TAKE` leases: those of the first region that stores the key."""
    return placement.first_sides or region_replicas(placement)


def take_replicas(placement: Placement) -> list[tuple[int, ...]]:
    """The replica sets that grant the leases of a command that takes data: those of this region and of the first."""
    return [*region_replicas(placement), *placement.first_sides]


class Grantor:
    """Grants and ends leases on the keys that this node replicates."""

    def __init__(self, node: NodeContext) -> None:
        self.node = node
        self._lease_table = LeaseTable()
        is_new = node.storage.epochs.is_first_start
        self.restarted_ms = float("-inf") if is_new else node.ports.clock.monotonic_ms()
        self._lease_table.suspect_all(self.restarted_ms)
        self._seen_moved_version = 0
        dispatch = node.peers.dispatch
        dispatch.register({LeaseAsk: self._on_ask, LeaseEnd: self._on_end, LeaseReply: dispatch.on_reply})

    def _on_ask(self, member: int, message: LeaseAsk, age_ms: float) -> None:
        if is_current(self.node.parts, member, message, age_ms, LeaseReply):
            self.node.peers.send(member, self.answer(member, message))

    def answer(self, member: int, message: LeaseAsk) -> LeaseReply:
        """Grant or refuse the lease that `member` requests."""
        node, key, number = self.node, message.key, message.id
        if node.read_only_mode.reason or not node.view.serves:
            return LeaseReply(number, _REFUSED)
        if (key[0] << 8 | key[1]) in node.bootstrap.held_back:
            # This partition was restored from a backup, and refuses writes until its outdated records are removed.
            return LeaseReply(number, _REFUSED)
        node.key_uses.note(key)  # A node that is no replica may change a TTL, which leaves no time in the record.
        asked_time = message.until - (message.remaining_ms << LOGICAL_BITS)
        node.storage.hybrid_clock.observe(asked_time, node.ports.clock.wall_ms())
        now_ms = node.ports.clock.monotonic_ms()
        asked = Grant(member, number, key, message.mode, message.since_ms, message.until)
        asked.is_target = message.is_target
        may_have_granted = now_ms < self.restarted_ms + HOLD_MS and bool(node.view.other_numbers)
        round_trip_ms = node.peers.patience_ms((member,))
        if may_have_granted or not self._lease_table.grants(asked, message.remaining_ms, now_ms, round_trip_ms):
            return LeaseReply(number, _OUTBID)
        time = node.storage.new_versions.time_after(self._lease_table.latest_expired_grant_end)
        digest = self.digest_of(key)
        if digest == NO_PREVIOUS:
            return LeaseReply(number, _NOT_READY, time, 0, True)
        # An unsynced record must not spare the holder its read, since a reply may rest on that record alone.
        status = _NOT_READY if awaits_sync(node.parts, key) else _OK
        return LeaseReply(number, status, time, digest, self._needs_take_records(asked, now_ms))

    def _needs_take_records(self, granted: Grant, now_ms: float) -> bool:
        """True if the outcome of an earlier pop or GETDEL may be unknown. A new or restored replica has no record of
        earlier leases, so it answers True.
        """
        node = self.node
        self._lease_table.suspect_all(node.bootstrap.bootstrapped_ms)
        if self._seen_moved_version != node.view.moved_version:
            self._seen_moved_version = node.view.moved_version
            self._lease_table.suspect_all(now_ms)
        return self._lease_table.needs_take_records(granted, now_ms)

    def may_be_locked(self, key: bytes) -> bool:
        """True if this replica knows of a lock on `key` (`move_locks`)."""
        return self._lease_table.has_request(key, MOVE)

    def digest_of(self, key: bytes) -> int:
        """The digest of this node's record, or `NO_PREVIOUS` if that record cannot count towards a read quorum."""
        if self.node.bootstrap.may_lack_writes(key):
            return NO_PREVIOUS
        try:
            stored = self.node.storage.records.read_written(key)
        except StorageError:
            return NO_PREVIOUS
        if stored is None:
            return ABSENT_DIGEST
        return NO_PREVIOUS if attempts_in_doubt(Record({}, siblings_in(stored[2]))) else stored[0]

    def _on_end(self, member: int, message: LeaseEnd, age_ms: float) -> None:
        reply = self.end(member, message)
        if message.id:
            self.node.peers.send(member, reply)

    def end(self, member: int, message: LeaseEnd) -> LeaseReply:
        """End a lease of `member`. The reply is `OK` if the lease was held throughout."""
        node = self.node
        node.storage.hybrid_clock.observe(message.time, node.ports.clock.wall_ms())
        lasted = self._lease_table.end(member, message.number, message.is_in_doubt, node.ports.clock.monotonic_ms())
        return LeaseReply(message.id, _OK if lasted else _OUTBID)


class QuorumLease:
    """A lease on one key, at the node that holds or requests it.

    `mode` decides which other leases it excludes. A majority of each replica set must grant it. `replicas` returns
    those sets, and is called for each round because the ring may change.
    """

    reply_kinds: ClassVar[tuple[type, ...]] = (LeaseReply,)

    def __init__(
        self,
        grantor: Grantor,
        key: bytes,
        mode: int,
        hold_ms: int = HOLD_MS,
        replicas: Callable[[Placement], ReplicaSets] = region_replicas,
    ) -> None:
        self._grantor = grantor
        self._node = node = grantor.node
        self.is_held = False
        self.refusal: Failure | None = None
        """The reason why the replicas did not grant the lease. None if no majority of them is reachable."""
        self.needs_take_records = False
        """True if an earlier holder's pop or GETDEL may have an unknown outcome (`values.crdt.takes`)."""
        self.is_in_doubt = False
        """True while a pop or GETDEL under this lease may have removed data that its client has not received."""
        self.is_target = False
        """True if the lease is for the destination key of a command such as SUNIONSTORE (`Grant.is_target`)."""
        self._key = key
        self._mode = mode
        self._replica_sets_of = replicas
        self._hold_ms_min = hold_ms
        self._since_ms = node.ports.clock.wall_ms()
        self._done: Callable[[], None] | None = None
        """Called once the lease has been acquired or ended. None if no caller is waiting."""
        self._is_ending = False
        self._must_reacquire = False
        self._requires_lease = False
        """True once a request for the lease has timed out in a bucket with w>1. The write then keeps asking for the
        lease until its deadline, and also asks replicas that are suspected to be down.
        """
        self._ends_ms = self._asked_ms = 0.0
        self._granted_after_ms = 0.0
        """How long the last grant took. The failure detector may not know yet that the replicas are that far."""
        self._hold_ms = self._ring_version = self._write_time_max = self._must_exceed_time = (
            self._contact_changed_ms
        ) = self._silent_rounds = 0
        self._request_time = 0
        """The HLC time of the last request. Each replica that received it has advanced its clock past it."""
        self._request_id = 0
        """The id of the request in flight."""
        self._granted_request_id = 0
        """The id of the request that the replicas have granted."""
        self._replica_sets: ReplicaSets = ()
        self._asked_members: list[int] = []
        self._awaited_members: list[int] = []
        self._refusing_members: list[int] = []
        self._granted_digests: dict[int, int] = {}
        """The digest that each granting member has reported, or `NO_PREVIOUS`."""

    # Acquiring the lease.

    def acquire(self, timeout_ms: int, done: Callable[[], None]) -> None:
        """Call `done` when the lease is held or refused, within two thirds of `timeout_ms`. A lease that is already
        held is released, and requested again for longer."""
        if self.is_held:
            self._hold_ms_min = 2 * self._hold_ms
        self._release_grants(self._asked_members)
        self._silent_rounds, self.refusal = 0, _TOO_SLOW_FAILURE
        self._begin_wait(timeout_ms * 2 / 3, done)
        self._request_lease()

    def wait_acquire(self, timeout_ms: int) -> Wait[None]:
        """The form of `acquire` that a coroutine can await."""
        return Wait(lambda resume: self.acquire(timeout_ms, partial(resume, None)))

    def _request_lease(self) -> None:
        node = self._node
        now_ms, placement = node.ports.clock.monotonic_ms(), node.view.placement_of(self._key)
        self._replica_sets = self._replica_sets_of(placement)
        members = self._replicas_to_ask(placement)
        is_cut_off = not are_majorities(self._replica_sets, members) or (
            self._silent_rounds >= SILENT_ROUNDS_MAX and not self._requires_lease
        )
        if is_cut_off and now_ms >= self._grantor.restarted_ms + PEER_CONNECT_WAIT_MS:
            self.refusal = None
            self._end_wait()
        elif now_ms >= self._ends_ms:
            self._end_wait()
        elif are_majorities(self._replica_sets, members):
            self._begin_round(members, now_ms)
        else:
            self._retry_later()

    def _begin_round(self, members: list[int], now_ms: float) -> None:
        node, peers, own = self._node, self._node.peers, self._node.ports.number
        others = [member for member in members if member != own]
        usual_ms = min([peers.detector.latency_ms(one) for one in others], default=0.0)
        way_ms = max(peers.patience_ms(others), usual_ms, self._granted_after_ms)
        round_trips = FIRST_REGION_ROUND_TRIPS if self._mode == TAKE else LEASE_ROUND_TRIPS
        self._hold_ms = min(self._hold_ms_min + int(round_trips * way_ms), HOLD_MAX_MS)
        self._ring_version, self._asked_ms, self._must_reacquire = node.view.version, now_ms, False
        self._contact_changed_ms = peers.contact_changed_ms
        self._request_time = node.storage.new_versions.time_after(self._must_exceed_time)
        self._write_time_max = min(self._request_time + (self._hold_ms << LOGICAL_BITS), TIME_MAX)
        self._granted_request_id = self._open_request(members, min(self._hold_ms, self._ends_ms - now_ms))
        self._asked_members = members
        message = LeaseAsk(
            self._request_id,
            self._hold_ms,
            self._ring_version,
            self._key,
            self._mode,
            self._since_ms,
            self._write_time_max,
            self.is_target,
        )
        self._awaited_members = [member for member in members if member == own or peers.send(member, message)]
        if own in members:
            self._record_reply(own, self._grantor.answer(own, message))
        self._check_majority()

    def _replicas_to_ask(self, placement: Placement) -> list[int]:
        """The replicas to ask for the lease. Those suspected to be down are left out, unless the write needs them."""
        peers, bucket = self._node.peers, self._node.view.bucket_of(self._key)
        sides = self._replica_sets
        members = sides[0] if len(sides) == 1 else tuple(dict.fromkeys([one for side in sides for one in side]))
        usable = [member for member in members if peers.usable(member)]
        if are_majorities(self._replica_sets, usable):
            return usable
        nodes = len(usable) + len([one for one in placement.fallbacks if peers.usable(one)])
        if nodes >= bucket.w and not (bucket.strict or self._requires_lease):
            return usable
        return [member for member in members if peers.connected(member)]

    def _open_request(self, members: list[int], remind_ms: float) -> int:
        self._awaited_members, self._refusing_members, self._granted_digests = list(members), [], {}
        self._request_id = self._node.peers.requests.open(self, remind_ms)
        return self._request_id

    def on_reply(self, member: int, message: LeaseReply) -> None:
        if member not in self._awaited_members:
            return
        peers, waited_ms = self._node.peers, self._age_ms()
        peers.detector.on_answer(member, waited_ms)
        if self._done is not None:
            self._node.ports.waits.note_member(member, self._asked_ms)
        # Ignore a grant that arrives after the lease's duration: another node may have held the lease in the meantime.
        if self._is_ending or waited_ms < self._hold_ms:
            self._record_reply(member, message)
            self._check_majority()

    def _record_reply(self, member: int, reply: LeaseReply) -> None:
        node, status = self._node, reply.status
        self._awaited_members.remove(member)
        if status in (_OK, _NOT_READY):
            self._granted_digests[member] = reply.digest if status == _OK else NO_PREVIOUS
            if not self.is_held:
                self.needs_take_records |= reply.needs_take_records
                node.storage.hybrid_clock.observe(reply.time, node.ports.clock.wall_ms())
        elif status != _REFUSED:
            self._refusing_members.append(member)

    def _check_majority(self) -> None:
        if self._done is None:
            return
        if are_majorities(self._replica_sets, self._granted_digests):
            self.is_held, self.refusal = True, None
            self._granted_after_ms = self._age_ms()
            self._end_wait()
        elif not are_majorities(self._replica_sets, [*self._granted_digests, *self._awaited_members]):
            self._fail_round()
        elif not self._is_ending and self._is_contended():
            peers = self._node.peers
            peers.requests.remind(self._request_id, REFUSED_WAIT_MS + peers.patience_ms(self._awaited_members))

    def _is_contended(self) -> bool:
        """True if the replicas that granted the lease and those that refused it together form a majority."""
        return are_majorities(self._replica_sets, [*self._granted_digests, *self._refusing_members])

    def on_disconnected(self, member: int) -> None:
        if member in self._awaited_members and not self._will_resend_end(member):
            self._awaited_members.remove(member)
            self._check_majority()

    def owed(self) -> Iterable[tuple[int, float]]:
        """The members that have yet to answer, each with the time at which it was asked."""
        return [(member, self._asked_ms) for member in self._awaited_members]

    def on_silent(self, member: int) -> None:
        pass

    def on_time(self) -> None:
        node, waited_ms = self._node, self._age_ms()
        left_ms = self._ends_ms - node.ports.clock.monotonic_ms()
        if self._is_ending and left_ms > 0:  # The timer was set after a stall, before the wheel had caught up.
            node.peers.requests.remind(self._request_id, left_ms)
            return
        for member in self._awaited_members:
            if waited_ms >= node.ports.options.retry_ms + node.peers.patience_ms((member,)):
                node.peers.detector.on_timeout(member, waited_ms, self._asked_ms + waited_ms)
        if self._done is None:
            node.peers.requests.close(self._request_id)
            return
        if self._awaited_members:
            node.ports.waits.note_member(self._awaited_members[0], self._asked_ms)
        if not self._is_contended():
            self._hold_ms_min, self._requires_lease = 2 * self._hold_ms, node.view.bucket_of(self._key).w > 1
        self._fail_round()

    def _fail_round(self) -> None:
        if self._is_ending:
            self._end_wait()
            return
        if self._is_contended() or (self._refusing_members and self._age_ms() < HOLD_MS and self._awaited_members):
            self._silent_rounds, self.refusal = 0, _CONTENDED_FAILURE
        elif self._age_ms() >= HOLD_MS or self._ends_ms > self._node.ports.clock.monotonic_ms():
            self._silent_rounds += 1  # A round that the deadline cut short does not count.
        self._release_grants([member for member in self._asked_members if member not in self._refusing_members])
        self._retry_later()

    def _retry_later(self) -> None:
        done = self._done

        def ask() -> None:
            if self._done is done:
                self._request_lease()

        self._node.ports.count("turns_asked_again")
        self._node.ports.scheduler.call_later(ASK_AGAIN_MS, ask)

    def _begin_wait(self, timeout_ms: float, done: Callable[[], None]) -> None:
        self._ends_ms, self._done = self._node.ports.clock.monotonic_ms() + timeout_ms, done
        self._node.load.in_flight += 1

    def _end_wait(self) -> None:
        done, self._done = self._done, None
        if done is not None:
            self._node.load.in_flight -= 1
            done()

    def _age_ms(self) -> float:
        return self._node.ports.clock.monotonic_ms() - self._asked_ms

    # Using the lease.

    def agreed_digest(self, r: int) -> int:
        """Return the digest of this node's record if the lease grants show that `r` replicas hold the same record, and
        otherwise `NO_PREVIOUS`. With more than two grants the digests are not trusted, because the earliest grant may
        predate the key's last write. Grants that have come after the majority do not count.
        """
        if not self.is_held or len(self._replica_sets) > 1:
            return NO_PREVIOUS
        granted = dict(list(self._granted_digests.items())[: majority(len(self._replica_sets[0]))])
        if self._node.ports.number not in granted or not r <= len(granted) <= 2:
            return NO_PREVIOUS
        digest = self._grantor.digest_of(self._key)
        return digest if all(found == digest for found in granted.values()) else NO_PREVIOUS

    def is_stale(self) -> bool:
        """True if the lease is held, but must be acquired again before a write."""
        if not self.is_held:
            return False
        is_old = self._age_ms() > self._hold_ms - HOLD_MS / 2
        return is_old or self._must_reacquire or self._ring_version != self._node.view.version

    def overlaps_current_ring(self) -> bool:
        """True if this lease still excludes others after a ring change: every majority of the current replicas includes
        a member that granted it."""
        present = self._replica_sets_of(self._node.view.placement_of(self._key))
        return any(are_majorities([side], self._granted_digests) for side in present)

    def invalidate(self) -> None:
        """Require the lease to be acquired again before the next write."""
        self._must_reacquire = True

    def conditional_write_time(self) -> int:
        """The HLC time for a conditional write (`values.plain.conditional_writes`), or 0 if the lease must be requested
        again.

        A second request is needed if the previous lease expired: its holder may have written after this node's first
        request.
        """
        return self._request_time if self.is_held and (self._must_exceed_time or not self.needs_take_records) else 0

    def allows(self, time: int, is_conditional: bool = False) -> bool:
        """True if the lease covers a write with this HLC time. If not, the lease must be acquired again."""
        if self.is_held and time > (self._request_time if is_conditional else self._write_time_max):
            self._must_exceed_time, self._must_reacquire = time, True
            return False
        return True

    # Ending the lease.

    def end(self, timeout_ms: int, done: Callable[[bool], None]) -> None:
        """End the lease after the write. `done` gets False if the lease may have passed to another node too early."""
        node, own = self._node, self._node.ports.number
        # A peer that has connected or disconnected may have restarted and forgotten its grant. The lease is then
        # guaranteed only for `HOLD_MS`.
        certain_ms = self._hold_ms if self._contact_changed_ms == node.peers.contact_changed_ms else HOLD_MS
        if not self.is_held or self._age_ms() < certain_ms:
            self.release()
            done(True)
            return
        granted = list(self._granted_digests)
        self._release_grants([member for member in self._asked_members if member not in granted])
        self._is_ending, self._asked_ms = True, node.ports.clock.monotonic_ms()

        def on_answered() -> None:
            lasted = self.is_held
            self._release_grants([])
            done(lasted)

        self._begin_wait(timeout_ms, on_answered)
        message = self._end_message(self._open_request(granted, timeout_ms))
        self._awaited_members = [
            member
            for member in granted
            if member == own or node.peers.send(member, message) or self._will_resend_end(member)
        ]
        if own in granted:
            self._record_reply(own, self._grantor.end(own, message))
        self._check_majority()

    def _will_resend_end(self, member: int) -> bool:
        """Ask `member` again soon, if this node's stall has ended their connection. A duplicate is safe: a replica that
        has already ended the lease reports it as lost."""
        if not (self._is_ending and self._node.pressure.is_reconnecting()):
            return False
        self._node.ports.scheduler.call_later(RECHECK_MS, partial(self._resend_end, member))
        return True

    def _resend_end(self, member: int) -> None:
        is_awaited = self._done is not None and member in self._awaited_members
        if is_awaited and not self._node.peers.send(member, self._end_message(self._request_id)):
            self.on_disconnected(member)

    def wait_end(self, timeout_ms: int) -> Wait[bool]:
        """The form of `end` that a coroutine can await."""
        return Wait(partial(self.end, timeout_ms))

    def release(self) -> None:
        """Give up the lease, or the wait for it, without checking that it was held throughout."""
        self._release_grants(self._asked_members)
        self._end_wait()

    def _end_message(self, number: int) -> LeaseEnd:
        return LeaseEnd(
            number, self._granted_request_id, self._node.storage.new_versions.time_after(0), self.is_in_doubt
        )

    def _release_grants(self, members: list[int]) -> None:
        node = self._node
        node.peers.requests.close(self._request_id)
        self.is_held, self._asked_members = False, []
        if members:
            message = self._end_message(0)
            for member in members:
                if member == node.ports.number:
                    self._grantor.end(member, message)
                else:
                    node.peers.send(member, message)
