"""Takes, grants and ends turns (`node.leases.lease_table`).

The replies to a request for a turn carry the replicas' digests. If they agree, the holder needs no read, so a turn
usually costs no round trip. A turn that ends in time has lasted. Otherwise the replicas are asked whether it has.

Without a majority there is no turn, and the caller decides whether to go on.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable
from typing import TYPE_CHECKING, ClassVar, Final

from quorate.base.errors import StorageError
from quorate.base.failure import Failure
from quorate.dynamo.quorum.get_tally import ABSENT_DIGEST
from quorate.dynamo.ring.buckets import majority
from quorate.dynamo.ring.view import Placement
from quorate.dynamo.versions.hybrid_logical_clock import LOGICAL_BITS, TIME_MAX
from quorate.dynamo.versions.record import Record
from quorate.net.messages import NO_PREVIOUS, Status
from quorate.node.leases.lease_table import FIRST_REGION_ROUND_TRIPS, HOLD_MS, TAKE, Grant, LeaseTable
from quorate.node.leases.messages import LeaseAsk, LeaseEnd, LeaseReply
from quorate.node.retries.deduplication import attempts_in_doubt, siblings_in

if TYPE_CHECKING:
    from quorate.node.router import Router

HOLD_MAX_MS: Final = 5_000
ROUND_TRIPS: Final = 4
"""That a grant allows for, beyond `HOLD_MS`."""
ASK_AGAIN_MS: Final = 5
REFUSED_WAIT_MS: Final = 20
"""How long the other replicas have to answer after one has refused."""
SILENT_ROUNDS_MAX: Final = 2
"""Then a write with w=1 goes on without a turn. One round can pass in a pause of this node."""
CONNECTING_MS: Final = 600
"""A node that has restarted waits this long for its peers before it does without a turn."""

_BUSY: Final = Failure("overloaded", "another node is writing or moving this key, and nothing was written", [], 10)
_TOO_SLOW: Final = Failure("unavailable", "too few replicas of this key answered in time, and nothing was written")
OVERTAKEN: Final = Failure(
    "unknown", "the write is stored, but took so long that another node may have written the key without it"
)
_NOT_TAKEN: Final = (
    "two clients could take the same data. Nothing was taken: try again later, or read the data and remove it with "
    "DEL, SREM or ZREM"
)
_NOT_DRAINED: Final = (
    "two clients could count the same increments. Nothing was written: try again later, or reset the counter with "
    "SET, which needs no majority"
)

_OK: Final = int(Status.OK)
_NOT_READY: Final = int(Status.NOT_READY)
_OUTBID: Final = int(Status.OUTBID)
_STALE_RING: Final = int(Status.STALE_RING)
_FENCED: Final = int(Status.FENCED)


def no_majority_to_take(node: Router, replicas: tuple[int, ...], where: str = "", is_drain: bool = False) -> Failure:
    text = f"this command needs a majority of the key's replicas{where}, or {_NOT_DRAINED if is_drain else _NOT_TAKEN}"
    return node.peers.failure("unavailable", text, [one for one in replicas if not node.peers.usable(one)])


def are_majorities(sides: Iterable[tuple[int, ...]], members: Collection[int]) -> bool:
    """True if `members` include a majority of each side."""
    for side in sides:  # noqa: SIM110 - a generator is slower
        if len([member for member in side if member in members]) < majority(len(side)):
            return False
    return True


def turn_sides(placement: Placement) -> tuple[tuple[int, ...], ...]:
    """Who grants the turns of this region. Each ring shares a side with the next, so their majorities overlap."""
    return placement.sides if placement.sides and not placement.hands_over else (placement.replicas,)


def take_sides(placement: Placement) -> list[tuple[int, ...]]:
    """Who grants the turns of a command that takes data: this region, and the first."""
    return [*turn_sides(placement), *placement.first_sides]


class Grantor:
    """This node as a replica."""

    def __init__(self, node: Router) -> None:
        self._node = node
        self._table = LeaseTable()
        is_new = node.storage.epochs.is_first_start
        self.restarted_ms = float("-inf") if is_new else node.ports.clock.monotonic_ms()
        self._table.doubt_all(self.restarted_ms)
        self._moved_version = 0
        dispatch = node.peers.dispatch
        dispatch.register({LeaseAsk: self._on_ask, LeaseEnd: self._on_end, LeaseReply: dispatch.on_reply})

    def _on_ask(self, member: int, message: LeaseAsk, age_ms: float) -> None:
        node = self._node
        if message.remaining_ms <= age_ms:
            node.ports.count("expired_requests_dropped")
        elif message.ring_version == node.view.version:
            node.peers.send(member, self.answer(member, message))
        elif node.rings.admits(member, message, age_ms) is False:
            node.peers.send(member, LeaseReply(message.id, _STALE_RING))

    def answer(self, member: int, message: LeaseAsk) -> LeaseReply:
        node, key, number = self._node, message.key, message.id
        if node.read_only_mode.reason or not node.view.serves:
            return LeaseReply(number, _FENCED)
        if (key[0] << 8 | key[1]) in node.bootstrap.held_back:
            return LeaseReply(number, _FENCED)  # It would refuse the write.
        asked_time = message.until - (message.remaining_ms << LOGICAL_BITS)
        node.storage.hybrid_clock.observe(asked_time, node.ports.clock.wall_ms())
        now_ms = node.ports.clock.monotonic_ms()
        asked = Grant(member, number, key, message.kind, message.since_ms, message.until)
        asked.is_target = message.is_target
        may_have_granted = now_ms < self.restarted_ms + HOLD_MS and bool(node.view.other_numbers)
        round_trip_ms = node.peers.patience_ms((member,))
        if may_have_granted or not self._table.grants(asked, message.remaining_ms, now_ms, round_trip_ms):
            return LeaseReply(number, _OUTBID)
        time = node.storage.new_versions.time_after(self._table.expired_until)
        digest = self.digest_of(key)
        if digest == NO_PREVIOUS:
            return LeaseReply(number, _NOT_READY, time, 0, True)
        return LeaseReply(number, _OK, time, digest, self._needs_receipts(asked, now_ms))

    def _needs_receipts(self, granted: Grant, now_ms: float) -> bool:
        """A replica that has been refilled, or is new, knows nothing of earlier turns."""
        node = self._node
        self._table.doubt_all(node.bootstrap.refilled_ms)
        if self._moved_version != node.view.moved_version:
            self._moved_version = node.view.moved_version
            self._table.doubt_all(now_ms)
        return self._table.needs_receipts(granted, now_ms)

    def digest_of(self, key: bytes) -> int:
        """`NO_PREVIOUS`: this node's record does not count for a read."""
        if self._node.bootstrap.may_lack_writes(key):
            return NO_PREVIOUS
        try:
            stored = self._node.storage.records.read_written(key)
        except StorageError:
            return NO_PREVIOUS
        if stored is None:
            return ABSENT_DIGEST
        return NO_PREVIOUS if attempts_in_doubt(Record({}, siblings_in(stored[2]))) else stored[0]

    def _on_end(self, member: int, message: LeaseEnd, age_ms: float) -> None:
        reply = self.end(member, message)
        if message.id:
            self._node.peers.send(member, reply)

    def end(self, member: int, message: LeaseEnd) -> LeaseReply:
        node = self._node
        node.storage.hybrid_clock.observe(message.time, node.ports.clock.wall_ms())
        lasted = self._table.end(member, message.number, message.is_in_doubt, node.ports.clock.monotonic_ms())
        return LeaseReply(message.id, _OK if lasted else _OUTBID)


class QuorumLease:
    """One turn on one key, at the node that needs it."""

    reply_kinds: ClassVar[tuple[type, ...]] = (LeaseReply,)

    def __init__(self, node: Router, key: bytes, kind: int, hold_ms: int = HOLD_MS) -> None:
        self.is_held = False
        self.refusal: Failure | None = None
        """Why it is not held; None: no majority can be reached."""
        self.needs_receipts = False
        """An earlier turn may have left a take in doubt (`node.leases.takes`)."""
        self.is_in_doubt = False
        """This one may, if it ends now."""
        self.is_target = False
        """As `Grant.is_target`."""
        self._node = node
        self._key = key
        self._kind = kind
        self._least_ms = hold_ms
        self._since_ms = node.ports.clock.wall_ms()
        self._done: Callable[[], None] | None = None
        """Set while a caller waits."""
        self._is_ending = False
        self._is_spoilt = False
        self._insists = False
        """Replicas were too slow, and the write cannot do without them."""
        self._ends_ms = self._asked_ms = 0.0
        self._hold_ms = self._version = self._until = self._after = self._contact_ms = self._silent_rounds = 0
        self._time = 0
        """The HLC time of the last request. The clock of each replica that has received it is later."""
        self._id = 0
        """Of the request in flight."""
        self._number = 0
        """Of the request that the replicas' grants belong to."""
        self._sides: tuple[tuple[int, ...], ...] = ()
        self._asked: list[int] = []
        self._awaited: list[int] = []
        self._refusing: list[int] = []
        self._granted: dict[int, int] = {}
        """Member → its digest, or `NO_PREVIOUS`."""

    # Taking it.

    def take(self, timeout_ms: int, done: Callable[[], None]) -> None:
        """Call `done` when the turn is held, or cannot be. That leaves a third of `timeout_ms` for the command.

        A turn that is held is given up, and asked for again with more time.
        """
        if self.is_held:
            self._least_ms = 2 * self._hold_ms
        self._give_back(self._asked)
        self._silent_rounds, self.refusal = 0, _TOO_SLOW
        self._wait(timeout_ms * 2 / 3, done)
        self._ask()

    def _ask(self) -> None:
        node = self._node
        now_ms, placement = node.ports.clock.monotonic_ms(), node.view.placement_of(self._key)
        self._sides = self._sides_in(placement)
        members = self._reachable(placement)
        is_cut_off = not self._is_majority(members) or (self._silent_rounds >= SILENT_ROUNDS_MAX and not self._insists)
        if is_cut_off and now_ms >= node.turns.restarted_ms + CONNECTING_MS:
            self.refusal = None
            self._finish()
        elif now_ms >= self._ends_ms:
            self._finish()
        elif self._is_majority(members):
            self._begin_round(members, now_ms)
        else:
            self._ask_later()

    def _sides_in(self, placement: Placement) -> tuple[tuple[int, ...], ...]:
        return placement.first_sides if self._kind == TAKE and placement.first_sides else turn_sides(placement)

    def _begin_round(self, members: list[int], now_ms: float) -> None:
        node, peers, own = self._node, self._node.peers, self._node.ports.number
        others = [member for member in members if member != own]
        way_ms = max(peers.patience_ms(others), min([peers.detector.latency_ms(one) for one in others], default=0.0))
        round_trips = FIRST_REGION_ROUND_TRIPS if self._kind == TAKE else ROUND_TRIPS
        self._hold_ms = min(self._least_ms + int(round_trips * way_ms), HOLD_MAX_MS)
        self._version, self._asked_ms, self._is_spoilt = node.view.version, now_ms, False
        self._contact_ms = peers.contact_changed_ms
        self._time = node.storage.new_versions.time_after(self._after)
        self._until = min(self._time + (self._hold_ms << LOGICAL_BITS), TIME_MAX)
        self._number = self._open(members, min(self._hold_ms, self._ends_ms - now_ms))
        self._asked = members
        message = LeaseAsk(
            self._id, self._hold_ms, self._version, self._key, self._kind, self._since_ms, self._until, self.is_target
        )
        self._awaited = [member for member in members if member == own or peers.send(member, message)]
        if own in members:
            self._note(own, node.turns.answer(own, message))
        self._judge()

    def _reachable(self, placement: Placement) -> list[int]:
        """Suspects are asked too, if the write would go to them."""
        peers, bucket = self._node.peers, self._node.view.bucket_of(self._key)
        write_replicas = placement.write_replicas if len(self._sides) > 1 else placement.replicas
        if self._kind == TAKE:
            write_replicas = tuple(dict.fromkeys([member for side in self._sides for member in side]))
        usable = [member for member in write_replicas if peers.usable(member)]
        if self._is_majority(usable):
            return usable
        nodes = len(usable) + len([one for one in placement.fallbacks if peers.usable(one)])
        if nodes >= bucket.w and not (bucket.strict or self._insists):
            return usable
        return [member for member in write_replicas if peers.connected(member)]

    def _is_majority(self, members: Collection[int]) -> bool:
        return are_majorities(self._sides, members)

    def _open(self, members: list[int], remind_ms: float) -> int:
        self._awaited, self._refusing, self._granted = list(members), [], {}
        self._id = self._node.peers.requests.open(self, remind_ms)
        return self._id

    def on_reply(self, member: int, message: LeaseReply) -> None:
        if member not in self._awaited:
            return
        peers, waited_ms = self._node.peers, self._age_ms()
        peers.detector.on_answer(member, waited_ms)
        if self._is_ending or waited_ms < self._hold_ms:  # A later grant may follow another holder's whole turn.
            self._note(member, message)
            self._judge()

    def _note(self, member: int, reply: LeaseReply) -> None:
        node, status = self._node, reply.status
        self._awaited.remove(member)
        if status in (_OK, _NOT_READY):
            self._granted[member] = reply.digest if status == _OK else NO_PREVIOUS
            if not self.is_held:
                self.needs_receipts |= reply.needs_receipts
                node.storage.hybrid_clock.observe(reply.time, node.ports.clock.wall_ms())
        elif status != _FENCED:
            self._refusing.append(member)

    def _judge(self) -> None:
        if self._done is None:
            return
        if self._is_majority(self._granted):
            self.is_held, self.refusal = True, None
            self._finish()
        elif not self._is_majority([*self._granted, *self._awaited]):
            self._fail_round()
        elif not self._is_ending and self._is_contended():
            peers = self._node.peers
            peers.requests.remind(self._id, REFUSED_WAIT_MS + peers.patience_ms(self._awaited))

    def _is_contended(self) -> bool:
        return self._is_majority([*self._granted, *self._refusing])

    def on_disconnected(self, member: int) -> None:
        if member in self._awaited:
            self._awaited.remove(member)
            self._judge()

    def owed(self) -> Iterable[tuple[int, float]]:
        return [(member, self._asked_ms) for member in self._awaited]

    def on_silent(self, member: int) -> None:
        pass

    def on_time(self) -> None:
        node, waited_ms = self._node, self._age_ms()
        for member in self._awaited:
            if waited_ms >= node.ports.options.retry_ms + node.peers.patience_ms((member,)):
                node.peers.detector.on_timeout(member, waited_ms, self._asked_ms + waited_ms)
        if self._done is None:
            node.peers.requests.close(self._id)
            return
        if not self._is_contended():
            self._least_ms, self._insists = 2 * self._hold_ms, node.view.bucket_of(self._key).w > 1
        self._fail_round()

    def _fail_round(self) -> None:
        if self._is_ending:
            self._finish()
            return
        if self._is_contended() or (self._refusing and self._age_ms() < HOLD_MS and self._awaited):
            self._silent_rounds, self.refusal = 0, _BUSY
        elif self._age_ms() >= HOLD_MS or self._ends_ms > self._node.ports.clock.monotonic_ms():
            self._silent_rounds += 1  # Not a round that the time limit has cut short.
        self._give_back([member for member in self._asked if member not in self._refusing])
        self._ask_later()

    def _ask_later(self) -> None:
        done = self._done

        def ask() -> None:
            if self._done is done:
                self._ask()

        self._node.ports.count("turns_asked_again")
        self._node.ports.scheduler.call_later(ASK_AGAIN_MS, ask)

    def _wait(self, timeout_ms: float, done: Callable[[], None]) -> None:
        self._ends_ms, self._done = self._node.ports.clock.monotonic_ms() + timeout_ms, done
        self._node.load.in_flight += 1

    def _finish(self) -> None:
        done, self._done = self._done, None
        if done is not None:
            self._node.load.in_flight -= 1
            done()

    def _age_ms(self) -> float:
        return self._node.ports.clock.monotonic_ms() - self._asked_ms

    # Using it.

    def agreed_digest(self, r: int) -> int:
        """The digest of this node's record, if the grants show that `r` replicas hold it. Otherwise `NO_PREVIOUS`.

        Only if one other replica completes the majority. With more, the first grants can be older than the last write.
        """
        own, granted = self._node.ports.number, self._granted
        if not self.is_held or own not in granted or len(self._sides) > 1 or not r <= len(granted) <= 2:
            return NO_PREVIOUS
        digest = self._node.turns.digest_of(self._key)
        return digest if all(found == digest for found in granted.values()) else NO_PREVIOUS

    def is_stale(self) -> bool:
        """True if it is held, but must be taken again before a write."""
        if not self.is_held:
            return False
        is_old = self._age_ms() > self._hold_ms - HOLD_MS / 2
        return is_old or self._is_spoilt or self._version != self._node.view.version

    def meets_present_ring(self) -> bool:
        """True if a turn that is taken now still needs a majority that has granted this one."""
        present = self._sides_in(self._node.view.placement_of(self._key))
        return any(are_majorities([side], self._granted) for side in present)

    def spoil(self) -> None:
        self._is_spoilt = True

    def early_time(self) -> int:
        """For a conditional write (`node.leases.conditional_writes`); 0: there is none.

        If an earlier turn has expired, only a second request is certain to be later than its holder's write.
        """
        return self._time if self.is_held and (self._after or not self.needs_receipts) else 0

    def allows(self, time: int, is_conditional: bool = False) -> bool:
        """May the write have this HLC time? If not, the turn is stale."""
        if self.is_held and time > (self._time if is_conditional else self._until):
            self._after, self._is_spoilt = time, True
            return False
        return True

    # Ending it.

    def end(self, timeout_ms: int, done: Callable[[bool], None]) -> None:
        """End the turn after the write. `done(False)`: another node may have taken it over before."""
        node, own = self._node, self._node.ports.number
        # A replica that has restarted has forgotten its grant.
        certain_ms = self._hold_ms if self._contact_ms == node.peers.contact_changed_ms else HOLD_MS
        if not self.is_held or self._age_ms() < certain_ms:
            self.release()
            done(True)
            return
        granted = list(self._granted)
        self._give_back([member for member in self._asked if member not in granted])
        self._is_ending, self._asked_ms = True, node.ports.clock.monotonic_ms()

        def ended() -> None:
            lasted = self.is_held
            self._give_back([])
            done(lasted)

        self._wait(timeout_ms, ended)
        message = self._end_message(self._open(granted, timeout_ms))
        self._awaited = [member for member in granted if member == own or node.peers.send(member, message)]
        if own in granted:
            self._note(own, node.turns.end(own, message))
        self._judge()

    def release(self) -> None:
        """End the turn, or the wait for it."""
        self._give_back(self._asked)
        self._finish()

    def _end_message(self, number: int) -> LeaseEnd:
        return LeaseEnd(number, self._number, self._node.storage.new_versions.time_after(0), self.is_in_doubt)

    def _give_back(self, members: list[int]) -> None:
        node = self._node
        node.peers.requests.close(self._id)
        self.is_held, self._asked = False, []
        if members:
            message = self._end_message(0)
            for member in members:
                if member == node.ports.number:
                    node.turns.end(member, message)
                else:
                    node.peers.send(member, message)
