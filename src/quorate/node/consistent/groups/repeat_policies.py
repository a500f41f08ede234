"""Decides what a node does if a group's leader fails a forwarded request, or does not answer it.

`may_lead` is True on a voter that can take over. Such a voter asks only the leader. Other nodes try each voter in turn.
"""

from typing import Final

from msgspec.structs import replace

from quorate.base.admission.limit import Limit
from quorate.base.failure import Code, Failure
from quorate.dynamo.load import Load
from quorate.dynamo.parts import Parts
from quorate.dynamo.quorum.jobs import Put
from quorate.dynamo.quorum.repeat_policy import GIVE_UP, HANDLE_AS_USUAL, REPEAT, RESTART, RepeatPolicy
from quorate.dynamo.requests import PutResult
from quorate.dynamo.ring.view import ClusterView, Placement
from quorate.node.common.requests.forward import RepeatById
from quorate.node.consistent.groups.follower import UNCONFIRMED_GET, UNCONFIRMED_PUT
from quorate.node.consistent.groups.service import Groups
from quorate.values.requests import WriteEnvelope

_ATTEMPTS_PER_FORWARD: Final = 16
"""A node that relays a write numbers its own attempts. The sender's next attempt must have a higher number than all of
them. Otherwise a late one could apply a write whose client was told that its condition had failed."""


def _is_leaders_fault(failure: Failure) -> bool:
    return failure.kind == "unavailable" and failure.code is not Code.BUCKET_REPLACED


class LeaderChallenge:
    """Decides whether this node may take the lead after the leader `target` has failed to serve a request (`election`).

    `target` is 0 if this node cannot lead, or had no voter to ask.
    """

    def __init__(self, groups: Groups, placement: Placement, target: int, limit: Limit) -> None:
        self._groups, self._placement, self._target = groups, placement, target
        self._limit = limit
        self._is_refused = False

    def on_refused(self) -> bool:
        """Note that the target has failed the request. Returns True if another leader should try it."""
        self._is_refused = not (self._target and self._groups.election_of(self._placement).is_backing_off())
        return not self.is_target_only_busy()

    def on_late(self, is_last_third: bool, has_target_stopped: bool) -> bool:
        """Handle a late reply. True if another leader should try the request. A stuck leader counts as refusing it."""
        if is_last_third and self._groups.election_of(self._placement).is_leader_stuck(self._limit.waited_ms()):
            return self.on_refused()
        return (is_last_third or has_target_stopped) and not self.is_target_only_busy()

    def on_repeated(self) -> bool:
        """Handle a write that its sender has resent after a timeout. True if another leader should try it."""
        return self._target > 0 and self._groups.election_of(self._placement).has_stuck_entries() and self.on_refused()

    def is_target_only_busy(self) -> bool:
        """True if the target leads, and is merely busy."""
        return not self._is_refused and 0 < self._target == self._groups.answering_leader(self._placement)

    def replace_target(self) -> bool:
        """Take the lead from the failed leader, unless another voter has just done so. Returns False if the request has
        no new leader to go to.
        """
        if self._target and self._groups.answering_leader(self._placement) not in (0, self._target):
            return True
        return not self.is_target_only_busy() and self._groups.take_over(self._placement)


class GetRepeatPolicy(RepeatPolicy):
    """The forwarding policy for a get, which is always safe to repeat."""

    def __init__(self, challenge: LeaderChallenge, may_lead: bool) -> None:
        super().__init__(False)
        self._challenge = challenge
        self.may_take_over = may_lead
        self.has_sole_target = True

    def step_after(self, failure: Failure) -> int:
        if failure is UNCONFIRMED_GET:
            return RESTART
        return (
            GIVE_UP
            if self.may_take_over and _is_leaders_fault(failure) and self._challenge.on_refused()
            else HANDLE_AS_USUAL
        )

    def stops_waiting(self, is_last_third: bool, has_target_stopped: bool) -> bool:
        return self.may_take_over and self._challenge.on_late(is_last_third, has_target_stopped)


class WriteRepeatPolicy(RepeatById):
    """The forwarding policy for a write. Only the node that gave the write its sequence number (`completions`) may
    safely repeat it."""

    def __init__(
        self,
        view: ClusterView,
        challenge: LeaderChallenge,
        put: Put[WriteEnvelope],
        may_lead: bool,
        is_relayed: bool,
        *,
        may_resend: bool,
        may_wait: bool,
    ) -> None:
        """`may_resend` is True if the write is safe to resend once it has a number, and `may_wait` if a healthy leader
        may delay its answer."""
        super().__init__(put)
        self._view, self._challenge, self._placement, self._may_lead = view, challenge, put.placement, may_lead
        delivery = put.request.delivery
        self._is_numbered = delivery is not None and may_resend and not is_relayed
        self._is_resend = self._is_numbered and delivery is not None and delivery.attempt > 0
        self._has_id = put.request.operation != 0
        self._attempt_step = 1 if is_relayed else _ATTEMPTS_PER_FORWARD
        self._leads_for_sender = may_lead and is_relayed
        """True if this node takes over from a silent leader, and leaves it to the sender to repeat the write."""
        self.is_repeatable = self.is_repeatable or self._is_numbered
        self.may_take_over = may_lead and self.is_repeatable
        # A lock request may wait at the leader. That wait must not mark the leader as slow, or the
        # request to unlock would be sent to another replica.
        self.target_may_wait = may_wait
        self.has_sole_target = not self.target_may_wait

    def extend_limit(self, parts: Parts, target: int, number: int, sent_ms: float) -> bool:
        """Extend only a write with an operation id. The client's node resends any other instead (`resends`)."""
        return self._has_id and super().extend_limit(parts, target, number, sent_ms)

    def as_repeat(self, request: WriteEnvelope) -> WriteEnvelope:
        delivery = request.delivery
        if delivery is None:
            return super().as_repeat(request)
        return replace(request, delivery=replace(delivery, attempt=delivery.attempt + self._attempt_step))

    def to_restart(self, request: WriteEnvelope) -> WriteEnvelope:
        is_unsent = request.delivery is not None and not request.delivery.attempt
        if is_unsent and not self._view.bucket(request.bucket).uses_consensus:
            return replace(request, delivery=None)
        return request

    def is_final(self, result: object) -> bool:
        """A resend stores its reply even if it changes nothing, so each later attempt gets that reply."""
        return self._is_resend and isinstance(result, PutResult) and result.done

    def step_after(self, failure: Failure) -> int:
        if failure is UNCONFIRMED_PUT:
            return RESTART
        if self._may_lead and _is_leaders_fault(failure) and self._challenge.on_refused():
            return GIVE_UP
        # A target that reports "unknown" may be stopping, or cut off from the other replicas.
        return (
            REPEAT
            if self._is_numbered and failure.kind == "unknown" and self._challenge.on_refused()
            else HANDLE_AS_USUAL
        )

    def may_retry(self, load: Load, has_target_stopped: bool) -> bool:
        """True if the write may be sent again. The retry budget protects slow replicas from extra load, so it does not
        apply if the target has stopped.
        """
        if self._leads_for_sender or has_target_stopped:
            return True
        if self._is_numbered and self._placement.spans_regions:
            return False  # Across regions, the leader may just be slow, and a new leader would compete with it.
        return super().may_retry(load, has_target_stopped)

    def stops_waiting(self, is_last_third: bool, has_target_stopped: bool) -> bool:
        may_lead = self._leads_for_sender or self.may_take_over
        return may_lead and self._challenge.on_late(is_last_third, has_target_stopped)

    def on_unanswered(self) -> None:
        if self._leads_for_sender:
            self._challenge.replace_target()
