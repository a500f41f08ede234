"""Runs the ring's Paxos on a node: proposes this node's changes, and votes on those of others.

`decide` takes a *change*: a function from the current metadata to the new one. If another ring is decided first, the
function is applied again to that ring. So two concurrent changes happen one after the other, unless the second one no
longer makes sense and fails with its reason.

A node proposes one change at a time. If it has voted for a ring that is never decided, it eventually proposes that ring
itself, because the proposer may have failed.

A node skips its retries while a rival is collecting votes. A random backoff alone is not enough: after an outage, every
member proposes a plan's next stage, and between regions each one's ring would arrive after the next one's ballot.

The number and the duration of attempts are bounded. A change ends as done, not done, or unknown.
"""

import logging
from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Final

from msgspec.structs import replace

from quorate.base.errors import CallerError, QuorateError, Unavailable
from quorate.base.failure import Failure, error_code
from quorate.base.plain_text import quote_shell_word
from quorate.base.read_only import Cause
from quorate.metadata.contents import (
    ClusterMetadata,
    ProposalOutcome,
    decode_ring_value,
    encode_successor,
    proposal_outcome,
)
from quorate.metadata.paxos.proposer import (
    ATTEMPT_TIMEOUT_MS,
    ATTEMPTS_MAX,
    AttemptEnd,
    Outcome,
    Outgoing,
    Proposer,
    retry_delay_ms,
)
from quorate.metadata.paxos.protocol import (
    NO_BALLOT,
    Accept,
    Ballot,
    Prepare,
    Reason,
    Refusal,
    Reply,
    RingId,
    RingValue,
)
from quorate.metadata.plans.succession import check_succession
from quorate.net.waits import Wait
from quorate.node.common.component import Component
from quorate.node.common.context import NodeContext
from quorate.node.common.ring.confirmation import confirm_ring, wait_until_ring_spreads
from quorate.node.common.ring.obstacles import host_names, wait_for_majority

log = logging.getLogger(__name__)

WAITING_MAX: Final = 64
"""The most changes that may queue behind the current one."""
UNFINISHED_AFTER_MS: Final = 3_000.0
"""If this node has voted for a ring that is still undecided after this long, the proposer is assumed to have failed."""
CHECK_INTERVAL_MS: Final = 500.0
ATTEMPT_ROUND_TRIPS: Final = 2
"""An attempt's timeout is extended by this many round trips to the farthest member."""
ATTEMPT_SYNCS: Final = 3
"""The syncs that an attempt makes in series: of its ballot, of the promises, and of the votes."""
ABSTENTIONS_MAX: Final = 12
"""A change fails after this many attempts (about ten seconds) if voters abstain because they lost their Paxos state."""

Change = Callable[[ClusterMetadata], ClusterMetadata]
"""Returns the metadata that should follow the given one. Raises `CallerError` if the change does not apply to it."""
OnDecided = Callable[[Failure | None], None]


@dataclass
class _ChangeRequest:
    """One change, and the progress of proposing it."""

    change: Change
    done: OnDecided
    awaits_vote: bool
    attempts: int = 0
    sent: bool = False
    """True once the change was sent to the voters. From then on, another proposer may complete it."""
    highest: Ballot = NO_BALLOT
    """The highest ballot that earlier attempts at this change have seen."""
    proposed: RingValue | None = None
    """The latest ring proposed for this change. It may still be decided."""
    decided: bool = False
    """True if `proposed` has been decided, through any proposer."""


class RingDecisions(Component):
    """Proposes this node's changes of the ring one at a time, and votes on the proposals of others."""

    def __init__(self, node: NodeContext) -> None:
        super().__init__(node)
        self._ring_chain = node.rings.chain
        self._queued_changes: deque[_ChangeRequest] = deque()
        self._current_change: _ChangeRequest | None = None
        self._proposer: Proposer | None = None
        self._attempt_number = 0
        self._undecided_ring: RingValue | None = None
        self._unfinished_since_ms = 0.0
        self._rival_base: RingId | None = None
        """The ring on whose successor another member last asked this node to vote, at `_rival_asked_ms`."""
        self._rival_asked_ms = 0.0
        node.ports.tasks.add("unfinished-ring-votes", self._check_periodically, CHECK_INTERVAL_MS)

    # --- proposing ---

    @property
    def is_deciding(self) -> bool:
        return self._current_change is not None

    def decide(self, change: Change, done: OnDecided, awaits_vote: bool = False) -> None:
        """Propose `change`. Calls `done(None)` once this node uses the resulting ring, or else `done(failure)`.

        A rebooted node cannot vote for a while. The change then fails, unless `awaits_vote` is set, in which case it
        waits until the node can vote.
        """
        if len(self._queued_changes) >= WAITING_MAX:
            done(Failure("overloaded", "too many ring changes are queued. Try again later", [], 1_000))
            return
        self._queued_changes.append(_ChangeRequest(change, done, awaits_vote))
        self._start_next_change()

    def decided(self, change: Change) -> Wait[Failure | None]:
        """Propose `change`, and wait for the result. This is the form of `decide` that a coroutine can await. It always
        sets `awaits_vote`."""
        return Wait(lambda resume: self.decide(change, resume, awaits_vote=True))

    async def apply(self, change: Change, changes_nothing: Callable[[], bool] = lambda: False) -> Failure | None:
        """Decide an operator's `change` unless it is needless, and wait until all reachable members use it."""
        if not self._view.serves:
            return Failure("unavailable", self._rings.why_not_serving)
        failure = self.refusal(change) or await wait_for_majority(self._node)
        if failure is None and not await self.is_needless(changes_nothing):
            failure = await self.decided(change)
        if failure is None:
            await wait_until_ring_spreads(self._node, self._view.version)
        return failure

    async def is_needless(self, changes_nothing: Callable[[], bool]) -> bool:
        """True if a request `changes_nothing` in this node's ring, and that ring is known to be the newest.

        Services repeat their settings whenever they start, and each ring version costs every member some work.
        """
        if not changes_nothing() or await confirm_ring(self._node) is not None:
            return False
        return changes_nothing() and not self.is_deciding and self._ring_chain.undecided_ring is None

    def refusal(self, change: Change) -> Failure | None:
        """Try `change` on this node's metadata, and return a failure if it is invalid. This needs no majority."""
        try:
            change(self._view.metadata)
        except CallerError as error:
            return Failure("caller", str(error), code=error_code(error))
        return None

    async def force(self, metadata: ClusterMetadata) -> Failure | None:
        """Adopt and announce `metadata` without a vote, on an operator's order. Raises `CallerError`."""
        base = self._ring_chain.ring
        held = self._ring_chain.force(encode_successor(base, metadata, base.forced + 1))
        log.warning("ring version %d is forced by an operator, without a majority", metadata.ring.version)
        if not await Wait[bool](lambda end: self._rings.make_durable(held, lambda _: end(True), lambda: end(False))):
            return self._disk_failure(sent=False)
        self._announce_ring()
        return None

    def _start_next_change(self) -> None:
        if self._current_change is None and self._queued_changes:
            self._current_change = self._queued_changes.popleft()
            self._attempt_change(self._current_change)

    def _finish_change(self, failure: Failure | None) -> None:
        request, self._current_change, self._proposer = self._current_change, None, None
        assert request is not None
        self._ports.scheduler.call_soon(self._start_next_change)
        request.done(failure)

    def _attempt_change(self, request: _ChangeRequest) -> None:
        """Make one more attempt at the current change, based on the newest ring."""
        base = self._ring_chain.ring
        before = decode_ring_value(base)
        fate = proposal_outcome(request.proposed, base, before)
        if request.decided or fate is ProposalOutcome.DECIDED:
            request.decided = True
            self._succeed_once_stored(request, base)
            return
        if fate is ProposalOutcome.UNKNOWN and request.sent:
            self._finish_change(
                Failure(
                    "unknown",
                    "the change was proposed, but too many later changes have been decided to tell whether it took "
                    "effect. Check `quorate status`",
                )
            )
            return
        if (self._read_only_mode.reason and not self._view.serves) or self._read_only_mode.has_cause(Cause.WITHDRAWN):
            self._fail_change(
                request, base, Failure("unavailable", f"this node is read-only: {self._read_only_mode.reason}")
            )
            return
        try:
            after = self._node.grace.with_low_water_marks(before, request.change(before))
            check_succession(before, after)
            request.proposed = encode_successor(base, after, base.forced)
            held = self._ring_chain.begin(request.proposed, request.highest)
        except CallerError as error:
            self._fail_change(request, base, Failure("caller", str(error), code=error_code(error)))
            return
        except Unavailable as error:
            if request.awaits_vote and self._will_vote_soon() and request.attempts + 1 < ATTEMPTS_MAX:
                request.attempts += 1
                self._retry_change(request)
            else:
                self._fail_change(request, base, Failure("unavailable", str(error)))
            return
        attempt = self._start_attempt(request)
        self._rings.make_durable(
            held, lambda proposer: self._on_attempt_begun(attempt, proposer), lambda: self._fail_on_disk_error(request)
        )

    def _start_attempt(self, request: _ChangeRequest) -> int:
        """Count a new attempt, start its timeout, and return its number."""
        request.attempts += 1
        self._attempt_number += 1
        attempt = self._attempt_number
        self._time_attempt(attempt, self._ports.clock.monotonic_ms())
        return attempt

    def _time_attempt(self, attempt: int, began_ms: float) -> None:
        """Time out `attempt` when that is due. The timeout grows if the attempt finds the disk slow."""
        left_ms = began_ms + self._attempt_timeout_ms() - self._ports.clock.monotonic_ms()
        if left_ms < 1:
            self._on_timeout(attempt)
        elif attempt == self._attempt_number:
            delay_ms = min(left_ms, ATTEMPT_TIMEOUT_MS)
            self._ports.scheduler.call_later(delay_ms, lambda: self._time_attempt(attempt, began_ms))

    def _attempt_timeout_ms(self) -> float:
        distance_ms = ATTEMPT_ROUND_TRIPS * self._peers.patience_ms(self._view.other_numbers)
        return ATTEMPT_TIMEOUT_MS + distance_ms + self._attempt_syncs_ms()

    def _attempt_syncs_ms(self) -> float:
        if self._read_only_mode.has_cause(Cause.WITHDRAWN):
            return 0.0
        return ATTEMPT_SYNCS * self._storage.sync_timer.patience_ms

    def _is_rival_collecting_votes(self) -> bool:
        age_ms = self._ports.clock.monotonic_ms() - self._rival_asked_ms
        return self._rival_base == self._ring_chain.ring.id and age_ms < self._attempt_timeout_ms()

    def _succeed_once_stored(self, request: _ChangeRequest, ring: RingValue) -> None:
        """Report that `request` succeeded, as soon as this node has stored a ring that includes the change."""
        assert request.proposed is not None
        if self._ring_chain.confirmed.position >= request.proposed.position:
            self._finish_change(None)
            return
        attempt = self._start_attempt(request)

        def kept(_: object) -> None:
            if attempt == self._attempt_number and self._current_change is request:
                self._finish_change(None)

        self._rings.make_durable(self._ring_chain.learn(ring), kept, lambda: self._fail_on_disk_error(request))

    def _fail_change(self, request: _ChangeRequest, base: RingValue, failure: Failure) -> None:
        """End the current change with `failure`, or as unknown if an earlier proposal of it may still be decided."""
        if (
            request.sent
            and proposal_outcome(request.proposed, base, decode_ring_value(base)) is not ProposalOutcome.PASSED_OVER
        ):
            text = f"the change was proposed, and may have been decided before this error: {failure.message}"
            failure = Failure("unknown", text)
        self._finish_change(failure)

    def _fail_on_disk_error(self, request: _ChangeRequest) -> None:
        """Fail `request` because the Paxos state cannot be saved. This node stops voting until it restarts."""
        if self._current_change is request:
            self._attempt_number += 1
            self._finish_change(self._disk_failure(request.sent))

    def _disk_failure(self, sent: bool) -> Failure:
        cause = f"this node could not store the ring: {self._read_only_mode.reason}"
        if sent:
            return Failure("unknown", f"{cause}; the other members may have decided the change. Check on another node")
        return Failure("unavailable", f"{cause}; use another node")

    def _on_attempt_begun(self, attempt: int, proposer: Proposer) -> None:
        if attempt == self._attempt_number and self._current_change is not None:
            self._proposer = proposer
            self._send_to_voters(proposer.start())

    def _send_to_voters(self, outgoing: list[Outgoing]) -> None:
        proposer = self._proposer
        if proposer is not None and proposer.has_proposed and self._current_change is not None:
            self._current_change.sent = True
        for member, message in outgoing:
            if member != self._ports.number:
                self._ports.transport.send(member, message)
            else:
                self.vote(member, message)
        if proposer is not None and proposer is self._proposer and proposer.outcome is not None:
            self._on_attempt_ended(proposer.outcome)

    def on_reply(self, member: int, reply: Reply) -> None:
        proposer = self._proposer
        if proposer is not None:
            self._send_to_voters(proposer.on_reply(member, reply))

    def _on_timeout(self, attempt: int) -> None:
        if attempt != self._attempt_number or self._current_change is None:
            return
        proposer = self._proposer
        if proposer is None:
            # The attempt is still waiting for the disk. Cancel it: if it started after this timeout, nothing would ever
            # end it.
            self._attempt_number += 1
            self._retry_change(self._current_change)
        elif proposer.outcome is None:
            proposer.on_timeout()
            self._send_to_voters([])

    def _on_attempt_ended(self, outcome: Outcome) -> None:
        request = self._current_change
        assert request is not None
        self._proposer = None
        self._attempt_number += 1  # Invalidates the pending callbacks of this attempt.
        ring = outcome.ring
        if ring is None:
            if outcome.abstaining and request.attempts >= ABSTENTIONS_MAX and not request.sent:
                self._finish_change(self._stuck_failure(outcome.abstaining))
            else:
                request.highest = max(outcome.highest, request.highest)
                self._retry_change(request)
            return
        ours = outcome.end is AttemptEnd.DECIDED and ring == request.proposed

        def learned(_: object) -> None:
            if outcome.end is AttemptEnd.DECIDED:
                self._announce_ring()
            if self._current_change is not request:
                return
            if ours:
                self._finish_change(None)
            else:
                self._retry_change(request, soon=True)

        self._rings.make_durable(self._ring_chain.learn(ring), learned, lambda: self._fail_on_disk_error(request))

    def _retry_change(self, request: _ChangeRequest, soon: bool = False) -> None:
        """Retry the change after a random backoff, or with `soon` almost immediately. Fails the change if it has had
        too many attempts."""
        self._proposer = None
        delay_ms = retry_delay_ms(max(1, request.attempts), self._ports.rng)
        if delay_ms is None:
            self._finish_change(self._exhausted_failure(request))
            return

        def again() -> None:
            if self._current_change is not request or self._proposer is not None:
                return
            # The last attempt is always made, because it also finds out whether a rival has decided the change.
            if self._is_rival_collecting_votes() and not soon and request.attempts + 1 < ATTEMPTS_MAX:
                request.attempts += 1
                self._retry_change(request)
            else:
                self._attempt_change(request)

        self._ports.scheduler.call_later(0.0 if soon else delay_ms, again)

    def _exhausted_failure(self, request: _ChangeRequest) -> Failure:
        """Return the failure for a change that has used up its attempts."""
        if request.decided:
            return Failure(
                "unknown", "the change was decided, but this node could not store it: check with another node"
            )
        if not request.sent:
            return Failure(
                "unavailable",
                "nothing was changed: fewer than a majority of the hosts answered in time. Check `quorate status`",
            )
        text = "fewer than a majority of the hosts answered in time, so the change may or may not take effect"
        return Failure("unknown", text)

    def _stuck_failure(self, abstaining: Sequence[int]) -> Failure:
        """Return an error with advice for a change that is blocked because the `abstaining` voters lost their Paxos
        state."""
        away = [number for number in self._ring_chain.ring.voters if number in self._peers.disconnected]
        abstaining_names = host_names(self._view, abstaining)
        stores = "its store was" if len(abstaining_names) == 1 else "their stores were"
        text = f"{', '.join(abstaining_names)} cannot vote: {stores} lost, or restored from an earlier copy"
        if away:
            names = ", ".join(host_names(self._view, away))
            lost = " ".join(f"--lost {quote_shell_word(name)}" for name in host_names(self._view, away))
            text += (
                f", and only {names} may know its earlier votes. Start {names}; if it is lost for good, run `quorate "
                f"force {lost}`. After a mere reboot, retry in half a minute instead"
            )
        else:
            one = abstaining_names[-1]
            text += (
                f". Stop {one}, run `quorate force --lost {quote_shell_word(one)}`, and start {one} again, which hands "
                "over its data and exits. Then add a new node"
            )
        return Failure("unavailable", f"nothing was changed: {text}")

    def _announce_ring(self) -> None:
        for member in self._view.other_numbers:
            self._rings.send_ring(member)

    # --- voting ---

    def _will_vote_soon(self) -> bool:
        """True if this node has rebooted, and all members are connected and can confirm that its store was not
        restored.
        """
        return self._ring_chain.may_be_restored and not self._ring_chain.is_recovering and not self._peers.disconnected

    def vote(self, member: int, message: Prepare | Accept) -> None:
        """Answer the proposer `member`, which may be this node, once the answer is durable."""

        def reply(answer: Reply) -> None:
            if member == self._ports.number:
                self.on_reply(member, answer)
                return
            if isinstance(answer, Refusal) and answer.ring is not None:
                answer = replace(answer, ring=self._rings.ring_for_member(member, answer.ring))
            elif isinstance(answer, Refusal) and answer.reason == Reason.ABSTAINS and self._will_vote_soon():
                # This node will vote again soon, so make the proposer retry instead of reporting a lost disk.
                answer = replace(answer, reason=Reason.OUTBID)
            self._ports.transport.send(member, answer)

        if isinstance(message, Accept) and member != self._ports.number:
            self._rival_base, self._rival_asked_ms = message.base, self._ports.clock.monotonic_ms()
        chain = self._ring_chain
        held = chain.on_prepare(member, message) if isinstance(message, Prepare) else chain.on_accept(member, message)
        self._rings.make_durable(held, reply)

    # --- finishing the proposals of failed proposers ---

    def _check_periodically(self) -> float:
        self._finish_undecided_ring()
        return CHECK_INTERVAL_MS

    def _finish_undecided_ring(self) -> None:
        unfinished = self._ring_chain.undecided_ring
        now_ms = self._ports.clock.monotonic_ms()
        if unfinished is None or unfinished != self._undecided_ring:
            self._undecided_ring, self._unfinished_since_ms = unfinished, now_ms
            return
        voters = self._ring_chain.ring.voters
        if self.is_deciding or self._ports.number not in voters:
            return
        if self._storage.sync_timer.waiting_ms > ATTEMPT_TIMEOUT_MS:
            return  # Each attempt would queue another sync behind a disk that hangs.
        wait_ms = (UNFINISHED_AFTER_MS + self._attempt_syncs_ms()) * (1 + voters.index(self._ports.number))
        if now_ms - self._unfinished_since_ms < wait_ms:
            return
        self._unfinished_since_ms = now_ms
        log.info("proposing ring version %d again, because its vote was not completed", unfinished.version)
        try:
            wanted = decode_ring_value(unfinished)
        except QuorateError as error:
            log.error("cannot read a ring that this node voted for: %s", error)
            return

        def finish(present: ClusterMetadata) -> ClusterMetadata:
            if present.ring.version + 1 != wanted.ring.version:
                raise CallerError("the ring has been decided in the meantime")
            return wanted

        self.decide(finish, lambda failure: None)
