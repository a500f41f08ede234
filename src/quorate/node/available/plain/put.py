"""Extends the paper's put, for the cases in which W acknowledgements are not enough to reply.

Replicas may report *conflicts*: older versions that the put missed, and must replace in a `values.plain.second_round`.
A put may also wait for other regions, or for the replicas that must store a removal (`node.available.witnesses`).
Fallbacks make up its quorum only if no further replica is expected (`node.common.parts.outages`).
"""

from __future__ import annotations

from typing import ClassVar, Final, cast

from quorate.base.admission.limit import Limit
from quorate.base.errors import StorageError
from quorate.base.failure import NOW_CONFLICTS_NONE_ERROR, Code, Failure
from quorate.base.limits import CATCH_UP_PAUSE_MS
from quorate.dynamo.quorum.get_operation import GetOperation
from quorate.dynamo.quorum.messages import Conflict, WriteReply
from quorate.dynamo.quorum.put_operation import NewRecord, PutOperation
from quorate.dynamo.quorum.put_plan import PutPlan
from quorate.dynamo.quorum.put_tally import FAIL, WAIT
from quorate.dynamo.quorum.request_outcomes import RequestOutcomes
from quorate.dynamo.requests import PutReply, PutResult
from quorate.dynamo.ring.buckets import majority
from quorate.dynamo.ring.view import BucketView, Placement
from quorate.dynamo.write_flags import FLAG_CHANGES_ELEMENTS, FLAG_KEEPS_ELEMENTS, FLAG_REPLACES_ALL
from quorate.net.messages import PeerReply, Status
from quorate.node.available.witnesses import Witnesses, witnesses_of
from quorate.node.common.buckets.live_buckets import BUCKET_REPLACED
from quorate.node.common.context import NodeContext
from quorate.node.common.parts.pressure import RECHECK_MS, RESENT_BYTES_MAX
from quorate.node.common.requests.get import ExtendedGet
from quorate.replica.pages.messages import PagesPush
from quorate.values.crdt.removals import NEEDS_REPLICA_ERROR, needs_replica
from quorate.values.requests import PutRequest

_OK: Final = int(Status.OK)
_CONFLICT: Final = int(Status.CONFLICT)
_UNCERTAIN: Final = int(Status.UNCERTAIN)


def witnesses_for(
    node: NodeContext, request: PutRequest, bucket: BucketView, placement: Placement, key: bytes, w: int
) -> Witnesses | None:
    """Return a tally of the replicas (not fallbacks) that must store `request`, or None if any `w` nodes are enough."""
    if bucket.serialised or not needs_replica(request, bucket.last_write_wins, node.view.names, placement.all_replicas):
        return None
    return witnesses_of(node, request, bucket, placement, key, w)


def are_out_of_reach(node: NodeContext, witnesses: Witnesses | None, placement: Placement) -> bool:
    """True if this node cannot get the write onto the replicas that `witnesses` requires: it is not a replica itself,
    or can reach too few of the others."""
    return witnesses is not None and not (placement.coordinates and witnesses.may_suffice(node))


def too_few_replicas_failure(node: NodeContext, placement: Placement) -> Failure:
    """The failure for a put that removes data, if too few of the key's replicas can be reached."""
    return node.load.count_failed_put(node.peers.no_majority(NEEDS_REPLICA_ERROR, placement.read_replicas))


def must_wait_for_replicas(get: GetOperation, failure: Failure, w: int) -> bool:
    """True if a write must be refused after its read has failed, so that its client retries. Going on would end in an
    unknown outcome in a strict bucket, and could give a wrong reply if only this node's stall cut the read short."""
    if get.bucket.strict and failure.code is Code.CATCHING_UP:
        return True
    return w > 1 and cast(ExtendedGet, get).expects_quorum()


def element_coordinator(node: NodeContext, placement: Placement) -> int:
    """The replica that coordinates the key's counter and collection writes, or 0 if that is this node."""
    first = node.peers.in_order(placement.read_replicas)[:1]
    return first[0] if first and first[0] != node.ports.number else 0


class ExtendedPut(PutOperation):
    """Collects the conflicts that replicas report. Subclasses resolve them in a second round."""

    reply_kinds: ClassVar[tuple[type, ...]] = (WriteReply, Conflict)

    def __init__(
        self,
        node: NodeContext,
        record: NewRecord,
        plan: PutPlan,
        w: int,
        timeout_ms: int,
        result: PutResult,
        reply: PutReply,
        outcomes: RequestOutcomes | None = None,
    ) -> None:
        super().__init__(node.parts, record, plan, w, timeout_ms, result, reply, outcomes)
        self.node = node
        self.conflicts: list[Conflict] = []
        self.uncertain_copies = 0
        """How many nodes acknowledged the put while bootstrapping. They may lack versions that the put has to replace,
        and so cannot report them."""
        self._uncertain_peers = 0
        """How many of the `uncertain_copies` are on other nodes, and were reported in this attempt."""
        self._is_paused = False
        """True while the put waits for bootstrapping replicas to catch up. The put is then sent again, so that they can
        report any versions that it has missed.
        """
        self.witnesses: Witnesses | None = None
        self.element_coordinator = 0
        """If the put replaces a collection, the replica that coordinates that collection's writes. The reply waits for
        that replica unless it is slow."""
        self.push: PagesPush | None = None
        """The new pages of a large collection, which are sent with the record."""
        self.previous_body: bytes | None = None
        """The record that this put changes in this node's store. If it is set, other regions get only the changes."""
        self._regions_awaited = len(record.placement.far) if record.bucket.every_region else 0
        self._regions_missed = 0
        self.limits: list[Limit] = []
        """The limits of the requests that this put serves. While they allow it, the record is sent again after a
        timeout. It keeps its version, so the write takes effect once."""
        self._is_resend_due = False
        self._statuses: dict[int, int] = {}
        """The answer of each member that has given one."""

    def take_over(self, version: int, acknowledged: list[int]) -> None:
        super().take_over(version, acknowledged)
        self._statuses = dict.fromkeys(acknowledged, _OK)

    def on_time(self) -> None:
        if not self._is_resend_due:
            super().on_time()

    def _apply_verdict(self, verdict: int, timed_out: list[int] | None = None) -> None:
        if not self._is_resend_due:  # The end of the local write must not close a put that will be resent.
            super()._apply_verdict(verdict, timed_out)

    def _will_resend(self, is_deadline: bool) -> bool:
        pressure = self.node.pressure
        if not (is_deadline or pressure.is_reconnecting()):
            return False
        if len(self.body) > RESENT_BYTES_MAX or not all(limit.may_extend for limit in self.limits):
            return False
        if not any(limit.may_wait(pressure) for limit in self.limits):
            return False
        self._is_resend_due = True
        self.replicas_needing_hints += [self._replica_of(member) for member in self.tally.awaited]
        self.tally.awaited.clear()
        self.node.ports.scheduler.call_later(RECHECK_MS, self._resend)
        return True

    def _resend(self) -> None:
        self._is_resend_due = False
        if self.sent and self.body:
            self.timeout_ms += self.node.ports.options.request_timeout_ms - self._left_ms()
            self.waits = False  # Only the next attempt may reply, even if another region answers this one.
            self._send_again()
        else:
            self.limits = []
            self._apply_verdict(FAIL)

    def _send(self) -> None:
        super()._send()
        if self.placement.far:
            done = self._on_region_answer if self.bucket.every_region else None
            self.node.cross_region.send(
                self.key, self.body, self.bucket.flags, self.placement, done, self.previous_body
            )

    def _on_region_answer(self, stored: bool) -> None:
        self._regions_awaited -= 1
        self._regions_missed += not stored
        if self.waits:
            self._apply_verdict(WAIT)

    def _on_status(self, member: int, status: int, message: PeerReply) -> None:
        if status != _OK and isinstance(message, Conflict) and message.held and self._defer_for_pages(member, message):
            return
        self._statuses[member] = status
        if self.witnesses is not None and status in (_OK, _CONFLICT, _UNCERTAIN):
            self.witnesses.on_stored(member, status != _UNCERTAIN)
        if status in (_CONFLICT, _UNCERTAIN):
            if isinstance(message, Conflict):
                self.conflicts.append(message)
            self.uncertain_copies += status == _UNCERTAIN
            self._uncertain_peers += status == _UNCERTAIN
            status = _OK
        super()._on_status(member, status, message)

    def _defer_for_pages(self, member: int, message: Conflict) -> bool:
        """True if the conflict's record has pages that must be fetched first. `message` is then delivered again."""
        return False

    def on_silent(self, member: int) -> None:
        if member == self.element_coordinator:
            self.element_coordinator = 0
        if self.waits:
            self._apply_verdict(WAIT)

    def _on_slow(self, slow: list[int], left_ms: float) -> None:
        super()._on_slow(slow, left_ms)
        if self.element_coordinator:
            self.on_silent(self.element_coordinator)

    def _on_quorum(self, is_deadline: bool) -> None:
        if self._is_paused and not is_deadline:
            return
        is_sloppy = self.hinted or self.uncertain_copies or not self.placement.coordinates
        if is_sloppy and (expected := self._expected_replicas()):
            self._await_replicas(expected, is_deadline)
        else:
            self._conclude(is_deadline)

    def _expected_replicas(self) -> list[int]:
        """The replicas to wait for before fallbacks count (`outages`)."""
        placement = self.placement
        others = placement.other_read_replicas
        needed = min(self.tally.needed, majority(len(placement.read_replicas)))
        is_complete_here = placement.coordinates and self.uncertain_copies == self._uncertain_peers
        lacking = (
            needed - is_complete_here - len([one for one in others if self._statuses.get(one) in (_OK, _CONFLICT)])
        )
        if needed < 2 or lacking <= 0 or self.plan.strict:
            return []
        outages = self.node.peers.outages
        waited_ms = self.timeout_ms - self._left_ms()
        return [one for one in others if one not in self._statuses and outages.expects(one, waited_ms)]

    def _await_replicas(self, expected: list[int], is_deadline: bool) -> None:
        if is_deadline:
            self.waits = not self._is_paused and self._will_resend(is_deadline)
            if not self.waits:
                self._answer(self._unknown_outcome_failure(), expected)
            return
        self.waits = True
        for member in expected:
            if member not in self.tally.awaited:
                self._ask_replica(member)
        self.node.ports.scheduler.call_later(CATCH_UP_PAUSE_MS, self._check_again)

    def _check_again(self) -> None:
        if self.waits and self.body:
            self._apply_verdict(WAIT)

    def _conclude(self, is_deadline: bool) -> None:
        """Reply or begin a second round, unless the put still waits for witnesses or regions."""
        lacks_witnesses = self.witnesses is not None and not self.witnesses.suffice()
        if lacks_witnesses and self._left_ms() > 0 and not self._awaits_replica(even_suspected=True):
            self._ask_suspected_replicas()
        self.waits = (lacks_witnesses or self.uncertain_copies > 0) and self._awaits_replica(lacks_witnesses)
        if self.element_coordinator and self.element_coordinator in self.tally.awaited:
            self.waits = True
        if lacks_witnesses and is_deadline and not self._is_paused:
            self.waits = self._will_resend(is_deadline)  # Fallbacks have made up the quorum, and a replica is slow.
        if self.waits:
            return
        is_unknown = lacks_witnesses or (bool(self.conflicts) and not self._may_repeat())
        if self.conflicts and not is_unknown:
            body = self.body
            self.tally.awaited.clear()
            self.node.load.in_flight -= 1
            self._close()
            self._begin_second_round(body)
            return
        self.waits = self._regions_awaited > 0 and not self._regions_missed and not is_deadline
        if self.waits:
            return
        is_done = not is_unknown and self._is_complete()
        may_clear = self._uncertain_peers or (self.uncertain_copies and not self.node.bootstrap.partitions)
        if not is_done and may_clear and self.sent and self._left_ms() > 3 * CATCH_UP_PAUSE_MS:
            self.waits = self._is_paused = True
            self.node.ports.scheduler.call_later(CATCH_UP_PAUSE_MS, self._send_again)
        else:
            self._answer(self.result if is_done else self._unknown_outcome_failure(), self.tally.awaited)

    def _ask_suspected_replicas(self) -> None:
        """Send the record to the connected replicas that the plan has replaced by fallbacks. They may be merely slow,
        and a fallback is no witness."""
        assert self.witnesses is not None
        for member in self.plan.unusable:
            if self.witnesses.lacks(member) and member not in self.tally.failed:
                self._ask_replica(member)

    def _ask_replica(self, member: int) -> None:
        peers = self.node.peers
        if not peers.connected(member):
            return
        if self.push is not None:
            peers.send(member, self.push)
        if peers.send(member, self._build_write(max(1, self._left_ms()))):
            self.outcomes.note_asked_late(member)
            self.tally.await_also(member, member)

    def _may_repeat(self) -> bool:
        """True if the put may be written again (a *second round*), to replace versions that it has missed."""
        return False

    def _begin_second_round(self, body: bytes) -> None:
        raise NotImplementedError

    def _awaits_replica(self, even_suspected: bool) -> bool:
        """True if a replica has yet to answer. That replica may hold versions that this put must replace."""
        node, write_replicas = self.node, self.placement.write_replicas
        return any(
            member in write_replicas and member != node.ports.number and (even_suspected or node.peers.usable(member))
            for member in self.tally.awaited
        )

    def _is_complete(self) -> bool:
        """True if the put has reached all required regions, and the replicas that stored it overlap the quorum of every
        earlier strict put.
        """
        if self._regions_awaited or self._regions_missed:
            return False
        if not self.uncertain_copies or not self.plan.strict:
            return True
        certain = self.tally.acknowledged - self.uncertain_copies
        return not self.placement.sides and certain > len(self.placement.write_replicas) - self.tally.needed

    def _unknown_outcome_failure(self) -> Failure:
        """Return the failure for a put that is stored, but may have missed older values or other regions."""
        text = "the write is stored, but unreachable nodes may hold an older value that it has not replaced"
        if self._regions_awaited or self._regions_missed:
            text = "the write is stored in this region, and reaches the other regions when they reconnect"
        return self.node.peers.failure("unknown", text, self.tally.failed)

    def _why_no_restart(self, bucket: BucketView) -> Failure | None:
        if self.node.view.is_retired(self.key):
            return Failure("unknown", BUCKET_REPLACED.message, code=Code.BUCKET_REPLACED)
        if bucket.serialised:
            advice = "read the key, and repeat the write if it is missing"
            return Failure("unknown", f"{NOW_CONFLICTS_NONE_ERROR}; {advice}")
        return None

    def _new_attempt(self, record: NewRecord, plan: PutPlan, w: int, timeout_ms: int) -> PutOperation:
        record.flags |= self.flags & (FLAG_REPLACES_ALL | FLAG_KEEPS_ELEMENTS | FLAG_CHANGES_ELEMENTS)
        successor = type(self)(self.node, record, plan, w, timeout_ms, self.result, self.reply)
        successor.uncertain_copies, successor.conflicts = self.uncertain_copies, self.conflicts
        successor.limits = self.limits
        if self._is_paused:  # Count only this node: the peers will report again whether they are bootstrapping.
            successor.uncertain_copies = int(
                self.uncertain_copies > self._uncertain_peers and self._may_lack_writes(record)
            )
        if self.witnesses is not None:
            successor.witnesses = Witnesses(self.node, record.placement, self.key, self.witnesses.needed)
            successor.witnesses.is_complete &= not (self._is_paused and successor.uncertain_copies)
        return successor

    def _may_lack_writes(self, record: NewRecord) -> bool:
        """True if this node may still lack writes of the key, or if its stored record is no longer `record`."""
        try:
            stored = self.node.storage.records.read(self.key)
        except StorageError:
            return True
        return self.node.bootstrap.may_lack_writes(self.key) or stored is None or stored[2] != record.body
