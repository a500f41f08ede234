"""One put at its coordinator: commit locally, send the whole record to the others, answer after W acknowledgements.

The three outcomes are kept apart. Until the local commit nothing has happened, so a failure is "not
done". From the local commit on the value exists and will spread, so a failure is "unknown".

A home that is slow, refuses or disappears while the put is under way is replaced by the next fallback, within the
budget for retries. When the put ends, every home that did not acknowledge has its hint somewhere: at a fallback that
acknowledged it, or here.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from typing import TYPE_CHECKING, ClassVar, Final

from quorate.base.errors import Overloaded, StorageError
from quorate.base.failure import Failure
from quorate.base.keyspace import split_storage_key
from quorate.base.limits import BYTES_PER_MS_MIN
from quorate.dynamo.quorum import second_rounds
from quorate.dynamo.quorum.messages import (
    FLAG_CHANGES_ELEMENTS,
    FLAG_KEEPS_ELEMENTS,
    FLAG_REPLACES_ALL,
    Conflict,
    HintedWrite,
    Write,
    WriteReply,
)
from quorate.dynamo.quorum.put_plan import PutPlan, next_fallback, plan_again
from quorate.dynamo.quorum.put_tally import FAIL, SUCCEED, WAIT, JointPutTally, PutTally
from quorate.dynamo.quorum.request_outcomes import RequestOutcomes
from quorate.dynamo.quorum.requests import PutReply, PutResult
from quorate.dynamo.ring.view import BucketView, Placement
from quorate.net.messages import NO_PREVIOUS, Status
from quorate.node.buckets.live_buckets import RETIRED
from quorate.node.crdt.early_results import Forwarder
from quorate.node.crdt.messages import Edit, PartialWrite
from quorate.node.pages.messages import PagesPush
from quorate.node.tombstones.witnesses import Witnesses
from quorate.storage.envelope import digest_of

if TYPE_CHECKING:
    from quorate.node.router import Router

WITHOUT_CONFLICTS: Final = "the bucket has just changed to conflicts=none"
_CHANGED_MEANWHILE: Final = f"{WITHOUT_CONFLICTS}; read the key, and repeat the write if it is missing"

_OK: Final = int(Status.OK)
_ANSWERED: Final = int(Status.ANSWERED)
_CONTESTED: Final = int(Status.CONFLICT)
_UNCERTAIN: Final = int(Status.UNCERTAIN)
_STALE_RING: Final = int(Status.STALE_RING)
_OVERLOADED: Final = int(Status.OVERLOADED)
_WANTS_WHOLE: Final = int(Status.WANTS_WHOLE)


class PutOperation(PutTally):
    """A put in flight. Its tally is the pure base class; this adds the sending and the answering."""

    __slots__ = (
        "again",
        "body",
        "bucket",
        "committed",
        "contested",
        "coordinator",
        "covered",
        "early",
        "edits",
        "element_coordinator",
        "far_awaited",
        "far_missing",
        "flags",
        "hinted",
        "id",
        "is_raced",
        "key",
        "may_be_answered",
        "on_contested",
        "outcomes",
        "own_home",
        "placement",
        "plan",
        "previous_digest",
        "push",
        "reply",
        "result",
        "sent",
        "strict",
        "timeout_ms",
        "uncertain_copies",
        "uncovered",
        "version",
        "waits",
        "witnesses",
    )

    reply_kinds: ClassVar[tuple[type, ...]] = (WriteReply, Conflict)

    def __init__(
        self,
        coordinator: Router,
        bucket: BucketView,
        placement: Placement,
        plan: PutPlan,
        key: bytes,
        body: bytes,
        previous_digest: int,
        result: PutResult,
        w: int,
        timeout_ms: int,
        strict: bool,
        reply: PutReply,
        own_home: int,
        outcomes: RequestOutcomes | None = None,
    ) -> None:
        """`own_home`: the home that this node's own copy is for; 0: it has none that counts."""
        super().__init__(w, coordinator.ports.number, plan.targets)
        self.coordinator, self.bucket, self.flags = coordinator, bucket, bucket.flags
        self.placement, self.plan = placement, plan
        self.hinted, self.own_home, self.strict = plan.hinted.copy(), own_home, strict
        self.joint = self._two_sides() if placement.sides else None
        self.version = coordinator.view.version  # Of the ring that this put goes by, from its beginning to its end.
        self.covered: list[int] = []  # Replicas that have acknowledged, or whose fallback has.
        self.uncovered: list[int] = []  # Homes that did not acknowledge and for which no fallback holds a hint yet.
        self.edits: tuple[Edit, ...] = ()  # For replicas that hold the record before, in place of a large `body`.
        self.push: PagesPush | None = None  # The new pages of `body`.
        self.early: tuple[Forwarder, PutResult] | None = None  # The replica that gets the result with the record.
        self.may_be_answered = False  # It may have replied to its client, so no second round must follow.
        self.sent = False  # The record was written here, and has left.
        self.committed: bool | None = None  # Is the local commit as durable as the bucket asks? None: it is under way.
        self.contested: list[Conflict] = []
        self.on_contested: Callable[[list[Conflict]], None] | None = None  # The second round of a write of elements.
        self.is_raced: Callable[[Conflict], bool] | None = None  # After a read: selects the reports that count.
        self.uncertain_copies = 0  # How many of the nodes that hold the record may lack what it was to replace.
        self.witnesses: Witnesses | None = None  # Of a removal: the replicas that must store it.
        self.element_coordinator = (
            0  # Of the elements that this put replaces. The reply waits for it, unless it is slow.
        )
        self.waits = False  # W nodes hold the record, and the reply waits for certain replicas or for other regions.
        # Regions that have to confirm it before it is acknowledged, and those of them that get it later.
        self.far_awaited, self.far_missing = len(placement.far) if bucket.every_region else 0, 0
        self.again: PutOperation | None = None  # What it was begun again as, while its commit was under way.
        self.key, self.body, self.previous_digest, self.result = key, body, previous_digest, result
        self.timeout_ms, self.reply = timeout_ms, reply
        self.outcomes = RequestOutcomes(coordinator, read=False) if outcomes is None else outcomes
        coordinator.load.in_flight += 1
        coordinator.load.in_flight_bytes += len(body)
        # A large record takes its time, and so does a long way, without anybody being slow.
        patience_ms = coordinator.ports.options.retry_ms + len(body) // BYTES_PER_MS_MIN
        patience_ms += coordinator.peers.patience_ms(plan.targets)
        self.id = coordinator.peers.requests.open(self, min(patience_ms, timeout_ms))

    def take_over(self, number: int, version: int, acknowledged: list[int]) -> None:
        """Go on where the put's batch is (`batch`). If its quorum is complete, the client has been answered."""
        table = self.coordinator.peers.requests
        table.close(self.id)
        self.id, self.version = number, version
        table.pending[number] = self
        if acknowledged:
            self.sent = self.committed = True
        for member in acknowledged:
            self.on_acknowledged(member)
        if self.decided:
            self.coordinator.load.in_flight -= 1

    def _two_sides(self) -> JointPutTally:
        bucket, sides = self.bucket, self.placement.sides
        asked = {member: self._home_of(member) for member in self.plan.targets}
        asked[self.coordinator.ports.number] = self.own_home
        return JointPutTally(
            bucket.needed(self.needed, self.placement),
            sides,
            asked,
            () if self.strict else self.plan.replicas_without_fallback,
        )

    def answers_early(self, forwarder: Forwarder, result: PutResult) -> None:
        """Send `result` with the record, if the copies here and at `forwarder` are all that it waits for."""
        is_plain = self.witnesses is None and self.joint is None and not (self.uncertain_copies or self.far_awaited)
        is_stored_first = self.own_home == self.coordinator.ports.number and not self.bucket.synced
        is_last = self.needed == 2 and forwarder.member in self.plan.direct and not self.element_coordinator
        if is_plain and is_stored_first and is_last:
            self.early = (forwarder, result)

    def on_written(self, written: bool) -> None:
        """The record is with the operating system here: now, and not before, it may leave (see `commit_queue`)."""
        if not written:
            for member in self.awaited.copy():
                self._act_on(self.on_failed(member))
            return
        if not self.body:
            return  # The deadline came first, and every home has its hint.
        self.sent = True
        coordinator = self.coordinator
        send = coordinator.ports.transport.send
        message = self._partial() if self.edits else self._whole(self.timeout_ms)
        planned = list(self.hinted.items()) if self.hinted else []
        if self.push is not None:
            for member in self.plan.targets:
                send(member, self.push)
        if self.early is not None and self.early[0].send_early(self.id, self.early[1]):
            self.may_be_answered, self.element_coordinator = True, self.early[0].member
        for member in self.plan.direct:
            if not send(member, message):
                self._lost(member)
        for member, home in planned:
            self._send_hinted(member, home)
        for home in self.plan.replicas_without_fallback:
            self._keep(home)
        if self.placement.far:
            done = self._on_region if self.bucket.every_region else None
            coordinator.cross_region.send(self.key, self.body, self.bucket.flags, self.placement, done, self.push)

    def _on_region(self, stored: bool) -> None:
        """Another region has the record; or it gets it later, and this put cannot say that each has it."""
        self.far_awaited -= 1
        self.far_missing += not stored
        if self.waits:
            self._act_on(WAIT)

    def _whole(self, remaining_ms: int) -> Write:
        return Write(self.id, remaining_ms, self.version, self.key, self.body, self.flags, self.previous_digest)

    def _partial(self) -> PartialWrite:
        key, before, after = self.key, self.previous_digest, digest_of(self.key, self.body)
        return PartialWrite(self.id, self.timeout_ms, self.version, key, self.edits, self.flags, before, after)

    def on_committed(self, durable: bool) -> None:
        """The local commit is as durable as the bucket asks."""
        self.committed = durable
        if self.again is not None:
            self.again.on_own_copy(durable)
            return
        member = self.coordinator.ports.number
        self._act_on(self._held_by(member, self.own_home) if durable else self.on_failed(member))

    def on_own_copy(self, durable: bool) -> None:
        """The copy that was written here before this put was begun again; it counts if this node is a home still."""
        self.on_committed(durable and bool(self.own_home))

    def _home_of(self, member: int) -> int:
        """Whose copy another member is asked to hold."""
        return self.hinted.get(member, member) if self.hinted else member

    def _held_by(self, member: int, home: int) -> int:
        """`member` holds the record durably, for `home`. Each home counts once.

        A slow home and its fallback may both acknowledge; but the fallback's hint may have gone home by then, and what
        was two copies is one.
        """
        if self.hinted or self.own_home != self.coordinator.ports.number:
            if home in self.covered:
                return self.on_failed(member)
            self.covered.append(home)
        return self.on_acknowledged(member)

    def on_reply(self, member: int, message: WriteReply | Conflict) -> None:
        self.outcomes.answered(member)
        if member not in self.awaited:
            return  # It has answered already, or was not asked.
        status = message.status if self.early is None else self._of_forwarder(self.early[0], member, message.status)
        status = status if status == _OK else self._after_read(status, message)
        if status != _OK and isinstance(message, Conflict) and message.held:
            if self.on_contested is None:
                # The reply counts now. Otherwise a fallback could take its place, and leave the collection standing.
                second_rounds.prefetch(self.coordinator, self.key, member, message)
            elif self.coordinator.storage.pages.defers(member, message, 0.0, self.key, message.held):
                return
        if self.witnesses is not None and status in (_OK, _CONTESTED, _UNCERTAIN):
            self.witnesses.on_stored(member, status != _UNCERTAIN)
        if status == _OK:
            self._act_on(self._held_by(member, self._home_of(member)))
            return
        if status in (_CONTESTED, _UNCERTAIN):
            if isinstance(message, Conflict):
                self.contested.append(message)
            self.uncertain_copies += status == _UNCERTAIN
            self._act_on(self._held_by(member, self._home_of(member)))
            return
        if status == _OVERLOADED:
            # What is shed there must not fall on the next node as well, or overload spreads.
            self._lost(member, self.coordinator.load.retries.take())
            return
        if status == _WANTS_WHOLE and self.body:
            if not self.coordinator.ports.transport.send(member, self._whole(max(1, self._left_ms()))):
                self._lost(member)
            return
        if status == _STALE_RING and not self.decided:
            self.coordinator.rings.when_newer(self.version, self._begin_again)
            return
        self._lost(member)

    def _after_read(self, status: int, message: WriteReply | Conflict) -> int:
        """What a reply counts as. If the write has followed a read, only a racing put contests it."""
        if self.is_raced is None or status not in (_CONTESTED, _UNCERTAIN):
            return status
        return _CONTESTED if isinstance(message, Conflict) and self.is_raced(message) else _OK

    def _of_forwarder(self, forwarder: Forwarder, member: int, status: int) -> int:
        """Note whether it has used its early result. Returns what its reply counts as."""
        if member != forwarder.member:
            return status
        if status == _ANSWERED:
            forwarder.has_result = True
            self.contested.clear()  # As if these replies had come after the quorum.
            return _OK
        if status in (_OK, _CONTESTED, _UNCERTAIN):
            self.may_be_answered = False
        return status

    def on_disconnected(self, member: int) -> None:
        if member in self.awaited:
            self._lost(member)

    def owed(self) -> Iterable[tuple[int, float]]:
        me = self.coordinator.ports.number
        return [(member, self.outcomes.asked_ms(member)) for member in self.awaited if member != me and self.sent]

    def on_silent(self, member: int) -> None:
        """A write is not sent anywhere else for that: the rest of W is on its way, and the replica may return soon."""
        if member == self.element_coordinator:
            self.element_coordinator = 0
        if self.waits:
            self._act_on(WAIT)

    def on_time(self) -> None:
        """First a reminder that some replica is slow, then the deadline."""
        coordinator = self.coordinator
        now_ms = coordinator.ports.clock.monotonic_ms()
        waited_ms = now_ms - self.outcomes.started_ms
        slow = [member for member in self.awaited if member != coordinator.ports.number]
        self.outcomes.report_timeouts(slow, now_ms)
        if waited_ms < self.timeout_ms:
            for member in slow:
                if member in self.placement.write_replicas and not self.decided:
                    self._ask_fallback(member, paid=False)
            coordinator.peers.requests.remind(self.id, self.timeout_ms - waited_ms)
            if self.element_coordinator:
                self.on_silent(self.element_coordinator)
            return
        for member in slow:
            self.uncovered.append(self._home_of(member))
        if not self.sent:
            self.uncovered += self.plan.replicas_without_fallback
        verdict = self.on_deadline()
        self.awaited.clear()
        self._act_on(verdict, slow)

    def _lost(self, member: int, may_replace: bool = True) -> None:
        """`member` refused or went away: somebody else takes its place before the quorum is given up."""
        if member not in self.awaited:
            return
        home = self.hinted.pop(member, member)
        if not may_replace or home == self.coordinator.ports.number or not self._ask_fallback(home, member):
            self.uncovered.append(home)
        self._act_on(self.on_failed(member))

    def _ask_fallback(self, home: int, instead_of: int = 0, paid: bool = True) -> bool:
        """Send the record to one more fallback, with a hint for `home`; False if none is left or may be asked.

        Unless it is `paid`, which a sure loss is, the budget for retries has to allow it.
        """
        if self.strict or not self.body or home in self.hinted.values():
            return False
        if home == self.own_home or home in self.covered:
            return False  # It would count for nothing; let it be the fallback of another.
        taken = [*self.awaited, *self.failed, *self.hinted, instead_of]
        member = next_fallback(self.coordinator.peers, self.placement, taken)
        if not member and self.joint is not None and not self.coordinator.peers.usable(home):
            self._act_on(self.lend(home))
        if not member or not (paid or self.coordinator.load.retries.take()):
            return False
        self.coordinator.ports.count("writes_to_fallbacks")
        self.outcomes.asked_late(member)
        self.hinted[member] = home
        self.await_also(member, home)
        self._send_hinted(member, home)
        return True

    def _send_hinted(self, member: int, home: int) -> None:
        coordinator = self.coordinator
        remaining_ms = max(1, self._left_ms())
        message = HintedWrite(self.id, remaining_ms, self.version, home, self.key, self.body, self.flags)
        if not coordinator.ports.transport.send(member, message):
            self._lost(member)

    def _act_on(self, verdict: int, silent: list[int] | None = None) -> None:
        """Answer if the tally has decided, and let the operation go when nobody is awaited any more."""
        if verdict == WAIT and not self.awaited and not self.decided:
            # A put that was begun again may find fewer homes and fallbacks than its w takes.
            verdict = self.on_deadline()
        if verdict == SUCCEED or self.waits:
            unseen = self.witnesses is not None and not self.witnesses.suffice()
            self.waits = (unseen or self.uncertain_copies > 0) and self._others_know(even_suspected=unseen)
            if self.element_coordinator and self.element_coordinator in self.awaited:
                self.waits = True
            if self.waits:
                return
            unseen = unseen or (self.may_be_answered and bool(self.contested))
            if self.contested and not unseen:
                self._begin_second_round()
                return
            self.waits = self.far_awaited > 0 and not self.far_missing and silent is None
            if self.waits:
                return
            self._answer(self.result if not unseen and self._keeps_promise() else self._stored(), self.awaited)
        elif verdict != WAIT:
            assert verdict == FAIL
            text = f"{self.acknowledged} of {self.needed} replicas acknowledged the write, so it may or may not last"
            missing = [*self.failed, *self.awaited, *(silent or ())]
            self._answer(self.coordinator.peers.failure("unknown", text, missing), missing)
        if not self.awaited:
            self._close()

    def _others_know(self, even_suspected: bool) -> bool:
        """True if a replica that may know what this put has to replace has yet to answer.

        A removal that lacks witnesses also waits for slow replicas: without them, its outcome is unknown.
        """
        coordinator, write_replicas = self.coordinator, self.placement.write_replicas
        return any(
            member in write_replicas
            and member != coordinator.ports.number
            and (even_suspected or coordinator.peers.usable(member))
            for member in self.awaited
        )

    def _keeps_promise(self) -> bool:
        """Is all done that an acknowledgement promises?

        Had somebody told if there were more to replace? Who takes fallbacks (§4.6) does without that promise.

        While a plan changes who keeps the key, newcomers acknowledge as well, who cannot know.
        """
        if self.far_awaited or self.far_missing:
            return False
        if not self.uncertain_copies or not self.strict:
            return True
        known = self.acknowledged - self.uncertain_copies
        return not self.placement.sides and known > len(self.placement.write_replicas) - self.needed

    def _stored(self) -> Failure:
        text = "the write is stored; only nodes that are out of reach know whether it has replaced what was there"
        if self.far_awaited or self.far_missing:
            text = "the write is stored in this region, and other regions get it when they can be reached"
        return self.coordinator.peers.failure("unknown", text, self.failed)

    def _begin_second_round(self) -> None:
        """Begin the second round (`dynamo.quorum.second_round`): W nodes hold the record, some of them beside
        another."""
        coordinator, body = self.coordinator, self.body
        left_ms = self._left_ms()
        self.awaited.clear()
        coordinator.load.in_flight -= 1
        self._close()
        if self.on_contested is not None:
            self.on_contested(self.contested)
        else:
            second_rounds.begin(
                coordinator, self.key, body, self.contested, self.needed, left_ms, self.strict, self.reply
            )

    def _left_ms(self) -> int:
        return int(self.timeout_ms - (self.coordinator.ports.clock.monotonic_ms() - self.outcomes.started_ms))

    def _begin_again(self) -> None:
        """The ring has moved on: what was acknowledged under the older one counts for nothing (rule T of
        `node.membership.plans.advance`). The record is the same, so whoever holds it already only says so once more."""
        coordinator = self.coordinator
        left_ms = self._left_ms()
        if self.decided or not self.sent or not self.body or left_ms <= 0:
            return  # The deadline, or what goes on here, has the last word.
        body, w = self.body, self.needed
        self.on_deadline()  # Nothing that comes later decides it any more.
        self.awaited.clear()
        self.uncovered.clear()
        partition, name, _ = split_storage_key(self.key)
        bucket = coordinator.view.bucket(name)
        retired = coordinator.view.is_retired(self.key)
        if retired or bucket.serialised:  # No read would find it, or another write may have been decided without it.
            self._answer(coordinator.peers.failure("unknown", RETIRED if retired else _CHANGED_MEANWHILE, []), [])
            self._close()
            return
        coordinator.load.in_flight -= 1
        coordinator.ports.count("requests_begun_again")
        self._close()
        w = bucket.w_again(w, self.bucket)
        placement = bucket.placements[partition]
        plan = plan_again(coordinator.peers, placement, self.strict)
        own_home = coordinator.ports.number if placement.stores else 0
        again = PutOperation(
            coordinator,
            bucket,
            placement,
            plan,
            self.key,
            body,
            NO_PREVIOUS,
            self.result,
            w,
            left_ms,
            self.strict,
            self.reply,
            own_home,
        )
        again.flags |= self.flags & (FLAG_REPLACES_ALL | FLAG_KEEPS_ELEMENTS | FLAG_CHANGES_ELEMENTS)
        again.uncertain_copies, again.may_be_answered = self.uncertain_copies, self.may_be_answered
        if self.witnesses is not None:
            again.witnesses = Witnesses(coordinator, placement, self.key, self.witnesses.needed)
        again.contested, again.on_contested, again.is_raced = self.contested, self.on_contested, self.is_raced
        again.on_written(True)
        if self.committed is None:
            self.again = again
        else:
            again.on_own_copy(self.committed)

    def refuse(self, failure: Failure) -> None:
        """Nothing could be kept here, and nothing has left: the put is not done."""
        self.decided = True
        self.awaited.clear()
        self._answer(failure, ())
        self._close()

    def _answer(self, result: PutResult | Failure, awaited: Sequence[int]) -> None:
        coordinator = self.coordinator
        coordinator.load.in_flight -= 1
        weight = self.outcomes.weight
        if weight:
            now_ms = coordinator.ports.clock.monotonic_ms()
            latency_ms = now_ms - self.outcomes.started_ms
            coordinator.load.on_answered(latency_ms, now_ms, awaited)
            coordinator.load.measures.put_latency.record(latency_ms, weight)
        coordinator.load.measures.puts["ok" if result is self.result else result.kind] += 1  # type: ignore[union-attr]
        self.reply(result)

    def _close(self) -> None:
        coordinator = self.coordinator
        if coordinator.peers.requests.pending.pop(self.id, None) is None:
            return
        coordinator.load.in_flight_bytes -= len(self.body)
        if self.uncovered:
            for home in dict.fromkeys(self.uncovered):
                if home in self.placement.write_replicas:
                    self._keep(home)
        self.body = b""

    def _keep(self, home: int) -> None:
        """Keep the hint for `home` here."""
        coordinator = self.coordinator
        if home == coordinator.ports.number:
            return
        if coordinator.read_only_mode.reason:
            coordinator.ports.count("hints_lost")
            return
        try:
            coordinator.storage.hints.keep(home, self.key, self.body, self.flags, 0)
        except (Overloaded, StorageError):
            coordinator.ports.count("hints_lost")
