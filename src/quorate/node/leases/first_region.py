"""Makes commands that take data exclusive across regions.

Each region has its own turns (`node.leases.lease_table`). So pops, GETDEL, drains and moves also take a turn in the
first region that keeps the key. In another region, the holder reads a majority of the first region's replicas, does the
command in its own region, and replies when such a majority has the result. Any two holders therefore meet in the first
region.

All this happens outside the key's queue, so other writes never wait for another region.

Rejected: a majority in every region (one region that is cut off would stop the others); forwarding the command to the
first region (it would miss the client's own writes, and take no turn with the appends in the client's region).
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Final

from quorate.base.errors import StorageError
from quorate.base.failure import Failure
from quorate.base.limits import CHANGES_WAITING_MAX
from quorate.dynamo.gossip.answers import answer
from quorate.dynamo.quorum.messages import FLAG_MAJORITY
from quorate.dynamo.quorum.requests import GetResult, PutResult
from quorate.dynamo.ring.buckets import majority
from quorate.dynamo.ring.view import Placement
from quorate.net.messages import Status
from quorate.net.waits import Wait, pause, run
from quorate.node.crdt.key_queues import WaitingRequest
from quorate.node.leases.lease_table import HOLD_MS, TAKE, may_drain
from quorate.node.leases.quorum_lease import (
    ASK_AGAIN_MS,
    OVERTAKEN,
    QuorumLease,
    are_majorities,
    no_majority_to_take,
    turn_sides,
)
from quorate.node.leases.takes import CompletionRecord
from quorate.node.membership.regions import shown_region
from quorate.node.regions.messages import FarWrite
from quorate.node.requests import PutRequest
from quorate.storage.commit_queue import no_waiter

if TYPE_CHECKING:
    from quorate.node.router import Router

OPEN_MS: Final = 100
"""How long further commands can join a turn."""
RETRY_MS: Final = 20
"""A turn that took longer to get waits this long for pops that have missed. By the next, they would miss again."""

_BUSY: Final = Failure("overloaded", "too many commands are waiting to take from this key", [], 100)


def taken(turn: QuorumLease, timeout_ms: int) -> Wait[None]:
    """Wait until `turn` is held, or cannot be."""
    return Wait[None](lambda resume: turn.take(timeout_ms, partial(resume, None)))


def _distant_first_sides(placement: Placement) -> list[tuple[int, ...]]:
    """The sides of the first region that a write from here does not wait for."""
    return [side for side in placement.first_sides if side not in (placement.replicas, *placement.sides)]


class FirstRegionSession:
    """One turn on one key, with the read and the write that go with it."""

    def __init__(self, node: Router, key: bytes, hold_ms: int = HOLD_MS) -> None:
        self._node = node
        self._key = key
        self._turn = QuorumLease(node, key, TAKE, hold_ms)
        self._ends_ms = 0.0
        self.completions: list[CompletionRecord] = []
        """Of the writes in this turn. The first region gets them before it ends."""
        self.is_in_doubt = False
        """A write in this turn has left a take in doubt."""

    @property
    def needs_receipts(self) -> bool:
        return self._turn.needs_receipts

    def use(self, is_for_takers: bool) -> None:
        """Writes of the key at this node belong to this turn from now on."""
        self._turn.is_in_doubt = is_for_takers
        self._node.first_turns[self._key] = self

    async def take(self, timeout_ms: int) -> Failure | None:
        """Take the turn, and store here what earlier holders have written."""
        node, turn = self._node, self._turn
        self._ends_ms = node.ports.clock.monotonic_ms() + timeout_ms
        while True:
            await taken(turn, self._left_ms())
            if not turn.is_held:
                return turn.refusal or self.unreachable()
            placement, version = self._placement(), node.view.version
            if not placement.first_sides or placement.first_sides[0] == placement.replicas:
                return None
            body = await self._read(placement.first_sides[0])
            if body is not None and self._keep(body):
                return None
            if version == node.view.version or self._left_ms() <= 1:
                turn.release()
                return self.unreachable()

    async def end(self, timeout_ms: int) -> bool:
        """End the turn after a write. False: a later holder may not see the write."""
        turn = self._turn
        self._leave_off()
        if not (await self.store(timeout_ms) and await self._leave() and turn.is_held and turn.meets_present_ring()):
            turn.release()
            return False
        turn.is_in_doubt = self.is_in_doubt
        return await Wait[bool](partial(turn.end, self._left_ms()))

    async def store(self, timeout_ms: int) -> bool:
        """True when the first region has what a majority of this one holds. That needs no turn."""
        ports = self._node.ports
        self._ends_ms = ports.clock.monotonic_ms() + timeout_ms
        while (is_stored := await self._store()) is None and self._left_ms() > ASK_AGAIN_MS:
            await pause(ports, ASK_AGAIN_MS)
        return bool(is_stored)

    def release(self, has_taken: bool = True) -> None:
        self._leave_off()
        self._turn.is_in_doubt &= has_taken or self.is_in_doubt
        self._turn.release()

    def _leave_off(self) -> None:
        if self._node.first_turns.get(self._key) is self:
            del self._node.first_turns[self._key]

    async def _leave(self) -> bool:
        """True when the first region has the receipts."""
        placement, completions = self._placement(), self._node.completions
        sides = placement.first_sides or turn_sides(placement)
        return not self.completions or await completions.leave(self._key, self.completions, sides, self._left_ms())

    async def _read(self, side: tuple[int, ...]) -> bytes | None:
        """This node's record, merged with those of a majority of `side`. None: too few have answered."""
        node, own = self._node, self._node.ports.number
        if not self._placement().stores:
            return None
        members = tuple(dict.fromkeys((own, *side)))
        placement = Placement(own, members, members, ())
        r = majority(len(side)) + (own not in side)
        get = node.new_get(node.view.bucket_of(self._key), placement, self._key, r, self._left_ms())
        get.is_far = own not in side
        result: GetResult | Failure = await Wait(get.start)
        knowing = [member for member in get.answers if member not in get.incomplete]
        is_current = not isinstance(result, Failure) and get.version == node.view.version
        return get.merged if is_current and are_majorities([side], knowing) else None

    def _keep(self, body: bytes) -> bool:
        node = self._node
        try:
            if body:
                node.storage.merge(self._key, body, node.view.bucket_of(self._key), no_waiter, None)
        except StorageError:
            return False
        return True

    async def _store(self) -> bool | None:
        """Have the first region store what this one holds. None: the ring has changed meanwhile."""
        node, placement = self._node, self._placement()
        view = node.view
        version, bucket = view.version, view.bucket_of(self._key)
        sides = _distant_first_sides(placement)
        if not sides:
            return True
        body = await self._read(placement.replicas)
        if not body or bucket.serialised:
            return None if version != view.version else body == b""

        for side in sides:
            status = await self._send(side, body, version)
            if status != Status.OK:
                return None if status == Status.STALE_RING or version != view.version else False
        return True

    async def _send(self, side: tuple[int, ...], body: bytes, version: int) -> int:
        """To the replica that gets all writes from here, because their pages have gone there (`cross_region`)."""
        peers = self._node.peers
        for member in sorted(side, key=lambda one: not peers.usable(one)):
            left_ms = self._left_ms()
            write = partial(FarWrite, remaining_ms=left_ms, ring_version=version, key=self._key, body=body)
            reply = await answer(peers, member, partial(write, flags=FLAG_MAJORITY), left_ms)
            if reply is not None and reply.status in (Status.OK, Status.STALE_RING):
                return int(reply.status)
        return Status.FENCED

    def unreachable(self, is_drain: bool = False) -> Failure:
        placement = self._placement()
        side = (placement.first_sides or (placement.replicas,))[0]
        region = self._node.view.region_of.get(side[0])
        where = "" if region is None else f" in {shown_region(region)}"
        return no_majority_to_take(self._node, side, where, is_drain)

    def _placement(self) -> Placement:
        return self._node.view.placement_of(self._key)

    def _left_ms(self) -> int:
        return max(1, int(self._ends_ms - self._node.ports.clock.monotonic_ms()))


class FirstRegion:
    """The pops, GETDELs and drains that this node coordinates. Those that wait for the same key share a turn."""

    def __init__(self, node: Router) -> None:
        self._node = node
        self._waiting: dict[bytes, list[WaitingRequest]] = {}

    def do(self, key: bytes, request: PutRequest, w: int, timeout_ms: int, reply: Callable[..., None]) -> None:
        self.add(key, WaitingRequest(self._node, request, w, timeout_ms, reply))

    def add(self, key: bytes, one: WaitingRequest) -> None:
        """`one` has written nothing yet."""
        is_first = key not in self._waiting
        if not is_first and len(self._waiting[key]) >= CHANGES_WAITING_MAX:
            one.answer(self._node.load.put_failed(_BUSY))
            return
        one.hold()
        self._waiting.setdefault(key, []).append(one)
        if is_first:
            run(self._serve(key), lambda _: None)

    async def _serve(self, key: bytes) -> None:
        clock = self._node.ports.clock
        try:
            while asking := [one for one in self._waiting[key] if not one.answered]:
                self._waiting[key] = asking.copy()
                turn, began_ms = FirstRegionSession(self._node, key), clock.monotonic_ms()
                if failure := await turn.take(self._left_ms(asking)):
                    for one in asking:
                        needs_advice = failure.kind == "unavailable" and may_drain(one.request.changes)
                        refusal = turn.unreachable(is_drain=True) if needs_advice else failure
                        one.answer(self._node.load.put_failed(refusal))
                else:
                    await self._use(key, turn, clock.monotonic_ms() - began_ms >= RETRY_MS)
        except Exception:  # A bug, which must not hold up later commands.
            del self._waiting[key]
            raise
        del self._waiting[key]

    async def _use(self, key: bytes, turn: FirstRegionSession, was_slow: bool) -> None:
        ports = self._node.ports
        closes_ms = ports.clock.monotonic_ms() + OPEN_MS
        written: list[WaitingRequest] = []
        turn.use(True)
        while True:
            requests, self._waiting[key] = [one for one in self._waiting[key] if not one.answered], []
            await Wait(partial(self._write, key, requests))
            turn.is_in_doubt |= any(_may_be_in_doubt(one.outcome) for one in requests)
            written += requests
            retry_ends_ms = min(closes_ms, ports.clock.monotonic_ms() + RETRY_MS)
            if not was_slow or not any(one.answered for one in requests):
                break
            while not self._waiting[key] and ports.clock.monotonic_ms() < retry_ends_ms:
                await pause(ports, ASK_AGAIN_MS)
            if not self._waiting[key] or ports.clock.monotonic_ms() >= closes_ms:
                break
        served = [one for one in written if not one.answered]
        lasted = bool(served) and await turn.end(self._left_ms(served))
        turn.release(any(isinstance(one.outcome, PutResult) and _has_taken(one.outcome) for one in written))
        for one in served:
            one.answer(one.outcome if lasted else OVERTAKEN)

    def _write(self, key: bytes, requests: list[WaitingRequest], done: Callable[[None], None]) -> None:
        """Do the requests in this region, and answer those that have taken nothing."""
        left = len(requests)

        def on_result(one: WaitingRequest, result: PutResult | Failure) -> None:
            nonlocal left
            one.outcome, left = result, left - 1
            if isinstance(result, Failure) or not _has_taken(result):
                one.answer(result)
            if not left:
                done(None)

        for one in requests:
            one.begun = True
            reply = partial(on_result, one)
            self._node.queues.do(key, one.request, one.w, self._left_ms([one]), reply, has_first_turn=True)
        if not requests:
            done(None)

    def _left_ms(self, requests: list[WaitingRequest]) -> int:
        return max(1, int(max([one.ends_ms for one in requests]) - self._node.ports.clock.monotonic_ms()))


def _has_taken(result: PutResult) -> bool:
    return any(outcome not in (None, 0) for outcome in result.outcomes)


def _may_be_in_doubt(result: PutResult | Failure) -> bool:
    return isinstance(result, Failure) and result.kind not in ("caller", "wrong type")
