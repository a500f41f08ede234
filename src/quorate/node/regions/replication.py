"""Writes on their way to other regions, and those that arrive from there.

A write is acknowledged when its own region has it. Then its coordinator sends the record once to each other region, to
the first replica there that can be used. That one passes it on to the others of its region and answers when enough of
them have it. If it refuses, maybe as its disk is full, or goes away, the next one is asked. What is not acknowledged
becomes a hint for one of them, as for one in the own region, and is handed over in the same way
(`dynamo.hints.handoff`).

So a region that is cut off costs the others a hint for each key that is written, and no waiting. If the coordinator
dies in between, anti-entropy finds what is missing.

Rejected: to send to each replica over the long line (three times the traffic); one fixed node in each region that takes
everything (a bottleneck, and the end of it needs an election).
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from functools import partial
from typing import ClassVar, Final

from quorate.base.errors import Overloaded, PeerError, StorageError
from quorate.base.limits import BYTES_PER_MS_MIN, CROSS_REGION_BYTES_MAX
from quorate.base.node_ports import Ports
from quorate.base.read_only import ReadOnlyMode
from quorate.dynamo.gossip.answers import answers_until
from quorate.dynamo.gossip.gather import Answers
from quorate.dynamo.gossip.peers import Peers
from quorate.dynamo.quorum.messages import FLAG_MAJORITY, Conflict, Write, WriteReply
from quorate.dynamo.ring.buckets import majority
from quorate.dynamo.ring.view import BucketView, Placement
from quorate.net.messages import Status
from quorate.node.membership.current_ring import CurrentRing
from quorate.node.membership.view import NodeView
from quorate.node.pages.layout import may_be_paged
from quorate.node.pages.messages import PagesPush
from quorate.node.regions.messages import FarWrite
from quorate.node.storage import NodeStorage

FAR_TIMEOUT_MS: Final = 10_000
"""For the answer of another region."""
NEAR_TIMEOUT_MS: Final = 2_000
"""For those of the replicas to which a record is passed on."""
FAR_HINTS_DIVISOR: Final = 2
"""Above half of the limit for hints, none are kept for other regions."""
DELAY_WEIGHT: Final = 0.05

Done = Callable[[bool], None]
"""done(the region has it)"""


class _Copy:
    """One record on its way to one region."""

    __slots__ = ("_far", "_others", "body", "done", "flags", "home", "id", "key", "sent_ms", "write_replicas")

    reply_kinds: ClassVar[tuple[type, ...]] = (WriteReply,)

    def __init__(
        self,
        far: CrossRegionReplication,
        home: int,
        write_replicas: tuple[int, ...],
        key: bytes,
        body: bytes,
        flags: int,
        done: Done | None,
    ) -> None:
        """`home`: the first of the region's `write_replicas` that is asked."""
        self._far = far
        self.home, self.write_replicas = home, write_replicas
        self._others = [other for other in write_replicas if other != home]
        self.key, self.body, self.flags = key, body, flags
        self.done = done
        self.sent_ms = far.ports.clock.monotonic_ms()
        self.id = far.peers.requests.open(self, FAR_TIMEOUT_MS)

    def next_home(self) -> int:
        """Go on to the next one that can be used; 0: there is none."""
        while self._others:
            other = self._others.pop(0)
            if self._far.peers.usable(other):
                self.home = other
                return other
        return 0

    def on_reply(self, member: int, message: WriteReply) -> None:
        if member == self.home:
            self._far.on_answer(self, message.status)

    def on_disconnected(self, member: int) -> None:
        if member == self.home:
            self._far.ask_next(self)

    def on_time(self) -> None:
        self._far.end(self, False)

    def owed(self) -> Iterable[tuple[int, float]]:
        return ()

    def on_silent(self, member: int) -> None:
        pass


class CrossRegionReplication:
    """Both sides of the long line."""

    def __init__(
        self,
        ports: Ports,
        read_only_mode: ReadOnlyMode,
        view: NodeView,
        peers: Peers,
        rings: CurrentRing,
        storage: NodeStorage,
    ) -> None:
        self.ports = ports
        self.peers = peers
        self._read_only_mode = read_only_mode
        self._view = view
        self._rings = rings
        self._storage = storage
        self.in_flight_bytes = 0
        self.delays_ms: dict[int, float] = {}
        """Member of another region → how long it takes until its region has a write: a moving average."""

    # --- to other regions ---

    def send(
        self,
        key: bytes,
        body: bytes,
        flags: int,
        placement: Placement,
        done: Done | None = None,
        push: PagesPush | None = None,
    ) -> None:
        """Send a record that is stored here to every other region that keeps it; `done` follows once for each.

        `push`: its new pages.
        """
        for write_replicas in placement.far:
            target = self.peers.first_usable(write_replicas)
            if not target or self.in_flight_bytes + len(body) > CROSS_REGION_BYTES_MAX:
                self._keep_far(target or write_replicas[0], key, body, flags)
                if done is not None:
                    done(False)
                continue
            copy = _Copy(self, target, write_replicas, key, body, flags, done)
            self.in_flight_bytes += len(body)
            if push is not None:
                self.ports.transport.send(target, push)
            if not self._ask(copy):
                self.ask_next(copy)

    async def store_on_majority(self, key: bytes, body: bytes, write_replicas: Sequence[int], timeout_ms: int) -> bool:
        """True when a majority of one region's `write_replicas` has the record. No hint is kept here.

        The first usable replica is asked first: it gets all writes from here, so their pages have gone there.
        """
        view, peers = self._view, self.peers
        write = partial(
            FarWrite, remaining_ms=timeout_ms, ring_version=view.version, key=key, body=body, flags=FLAG_MAJORITY
        )
        hedge_ms = 2 * peers.patience_ms(write_replicas) + self.ports.options.retry_ms + len(body) // BYTES_PER_MS_MIN
        if may_be_paged(body):  # A silent replica may be fetching pages, and the next one would fetch them again.
            hedge_ms = max(hedge_ms, timeout_ms / 2)
        members = sorted(write_replicas, key=lambda one: not peers.usable(one))
        return _is_stored(await answers_until(self.ports, peers, members, write, timeout_ms, _is_stored, hedge_ms))

    def _ask(self, copy: _Copy) -> bool:
        left_ms = int(copy.sent_ms + FAR_TIMEOUT_MS - self.ports.clock.monotonic_ms())
        message = FarWrite(copy.id, max(1, left_ms), self._view.version, copy.key, copy.body, copy.flags)
        return self.ports.transport.send(copy.home, message)

    def ask_next(self, copy: _Copy) -> None:
        """The home that was asked has refused, or gone away: another one may take it."""
        while copy.next_home():
            if self._ask(copy):
                return
        self.end(copy, False)

    def on_answer(self, copy: _Copy, status: int) -> None:
        """The region has answered."""
        if status != Status.OK:
            self.ask_next(copy)
            return
        delay_ms = self.ports.clock.monotonic_ms() - copy.sent_ms
        before_ms = self.delays_ms.get(copy.home, delay_ms)
        self.delays_ms[copy.home] = before_ms + DELAY_WEIGHT * (delay_ms - before_ms)
        self.end(copy, True)

    def end(self, copy: _Copy, stored: bool) -> None:
        """Whatever has not arrived for certain is kept."""
        self.peers.requests.close(copy.id)
        self.in_flight_bytes -= len(copy.body)
        if not stored:
            home = copy.home if self.peers.usable(copy.home) else copy.write_replicas[0]
            self._keep_far(home, copy.key, copy.body, copy.flags)
        if copy.done is not None:
            copy.done(stored)

    def _keep_far(self, home: int, key: bytes, body: bytes, flags: int) -> None:
        """Keep it for another region, unless that took the room that writes in this one may need: a region that is cut
        off for long must not keep this one from replacing nodes that are down."""
        hints = self._storage.hints
        if hints.size_bytes + len(body) > hints.bytes_max // FAR_HINTS_DIVISOR:
            self.ports.count("hints_lost")
        else:
            self._keep(home, key, body, flags)

    def _keep(self, home: int, key: bytes, body: bytes, flags: int) -> None:
        if self._read_only_mode.reason:
            self.ports.count("hints_lost")
            return
        try:
            self._storage.hints.keep(home, key, body, flags, 0)
        except (Overloaded, StorageError):
            self.ports.count("hints_lost")

    # --- from other regions ---

    def on_far_write(self, member: int, message: FarWrite, age_ms: float) -> None:
        """Take a record in, and pass it on to the other replicas of this region."""
        if message.remaining_ms <= age_ms:
            self.ports.count("expired_requests_dropped")
            return
        view = self._view
        if message.ring_version != view.version:
            if self._rings.admits(member, message, age_ms) is False:
                self.ports.transport.send(member, WriteReply(message.id, Status.STALE_RING))
            return
        bucket = view.bucket_of(message.key)
        placement = bucket.placement_of(message.key)
        if self._read_only_mode.reason or not view.serves or not placement.stores:
            self.ports.transport.send(member, WriteReply(message.id, Status.FENCED))
            return
        if self._storage.pages.defers(member, message, age_ms, message.key, message.body):
            return
        passed_on = _PassedOn(self, member, message, bucket, placement)
        try:
            self._storage.merge(message.key, message.body, bucket, _committed, passed_on)
        except StorageError:
            passed_on.on_committed(False)
            return
        except PeerError:  # It is no record.
            self.peers.requests.close(passed_on.id)
            raise
        passed_on.start()

    def keep_for(self, home: int, passed_on: _PassedOn) -> None:
        """A replica of this region does not have it yet."""
        self._keep(home, passed_on.message.key, passed_on.message.body, passed_on.flags)

    def version(self) -> int:
        return self._view.version

    def fenced(self) -> bool:
        """Has the disk failed, maybe since it took the record?"""
        return bool(self._read_only_mode.reason)


def _is_stored(found: Answers) -> bool:
    return any(one.status == Status.OK for one in found.values())


def _committed(passed_on: _PassedOn, durable: bool) -> None:
    passed_on.on_committed(durable)


class _PassedOn:
    """A record of another region, on its way to the replicas of this one."""

    __slots__ = ("_awaited", "_committed", "_far", "_holders", "_needed", "_origin", "flags", "id", "message")

    reply_kinds: ClassVar[tuple[type, ...]] = (WriteReply, Conflict)

    def __init__(
        self, far: CrossRegionReplication, origin: int, message: FarWrite, bucket: BucketView, placement: Placement
    ) -> None:
        self._far = far
        self._origin = origin
        """Who waits for the answer; 0: it has it."""
        self.message = message
        self.flags = bucket.flags
        self._awaited = list(placement.neighbours)
        self._holders: list[int] = []
        here = (far.ports.number, *placement.neighbours)
        sides = [[number for number in side if number in here] for side in placement.sides or (here,)]
        needed = bucket.needed(bucket.w, placement)
        if message.flags & FLAG_MAJORITY:
            needed = tuple([majority(len(side)) for side in sides])
        self._needed = [(side, min(w, len(side))) for side, w in zip(sides, needed, strict=True)]
        """While a plan is under way in this region, enough of the replicas before it and of those after it."""
        self._committed: bool | None = None
        self.id = far.peers.requests.open(self, NEAR_TIMEOUT_MS)

    def start(self) -> None:
        """Send it to those that can be used, and keep it for the others."""
        far, message = self._far, self.message
        write = Write(self.id, NEAR_TIMEOUT_MS, far.version(), message.key, message.body, self.flags)
        for home in self._awaited.copy():
            if not far.peers.usable(home) or not far.ports.transport.send(home, write):
                self._answered(home, False)
        self._look()

    def on_committed(self, durable: bool) -> None:
        """This node's own copy is as durable as the bucket asks, or not stored at all."""
        self._committed = durable
        if durable:
            self._holders.append(self._far.ports.number)
        self._look()

    def on_reply(self, member: int, message: WriteReply | Conflict) -> None:
        if member in self._awaited:
            self._answered(member, message.status == Status.OK)
            self._look()

    def on_disconnected(self, member: int) -> None:
        if member in self._awaited:
            self._answered(member, False)
            self._look()

    def on_time(self) -> None:
        for home in self._awaited.copy():
            self._answered(home, False)
        self._look()

    def owed(self) -> Iterable[tuple[int, float]]:
        return ()

    def on_silent(self, member: int) -> None:
        pass

    def _answered(self, home: int, stored: bool) -> None:
        self._awaited.remove(home)
        if stored:
            self._holders.append(home)
        else:
            self._far.keep_for(home, self)

    def _is_on_enough(self) -> bool:
        return all(sum([number in side for number in self._holders]) >= needed for side, needed in self._needed)

    def _look(self) -> None:
        """Answer as soon as enough have it, or nobody is left to wait for.

        The hints that are kept here for the others are no further copies, so with too few the sender keeps its own.
        """
        if self._committed is None:
            return
        enough = self._committed and not self._far.fenced() and self._is_on_enough()
        if self._origin and (enough or not self._awaited or not self._committed):
            status = Status.OK if enough else Status.FENCED
            self._far.ports.transport.send(self._origin, WriteReply(self.message.id, status))
            self._origin = 0
        if not self._awaited:
            self._far.peers.requests.close(self.id)
