"""Moves a *plan*, a staged change of the ring, through its stages. Every Paxos voter runs a driver, so the plan
survives the failure of any one.

Twice a second, a voter checks whether gossip suggests that the next stage may begin (`metadata.plans.advance`). It then
waits in proportion to its position among the voters, so that usually only one proposes; Paxos settles any race. Before
it proposes, it asks each member for its progress, because gossip may still show progress that a node has since lost
with its disk. Members also report their progress to the first voter, so a plan with little data to move takes only a
few round trips.

The driver aborts a plan in two cases:

- A joining node does not connect within a minute. Once the node has connected, only an operator may abort, because
  writes may then depend on it.
- A member stays unreachable while a bucket's `conflicts` mode is changing. That change needs all members, and makes
  writes less available while it lasts.

If members have lost their disks, moving data could expose a half-applied transaction. A member that detects this vetoes
the next stage (`node.consistent.transactions.emptied_check`).
"""

import logging
import math
from collections.abc import Callable
from typing import Any, Final

from msgspec.structs import replace

from quorate.base.errors import CallerError
from quorate.dynamo.gossip.answers import answers
from quorate.dynamo.gossip.gossiper import GossipRounds
from quorate.dynamo.ring.transition import Stage
from quorate.metadata.contents import ClusterMetadata
from quorate.metadata.messages import StandingAsk, StandingReply
from quorate.metadata.plans.advance import StageBlocker, may_advance, unreachable_readers
from quorate.metadata.plans.succession import abort_plan, advance_stage
from quorate.node.common.component import Component
from quorate.node.common.context import NodeContext
from quorate.node.common.ring.decisions import RingDecisions
from quorate.node.common.ring.obstacles import advice_on_blockers, host_names
from quorate.node.upkeep.repair.bootstrap import PlanBootstrap

log = logging.getLogger(__name__)

_STAGE_END_TEXTS: Final = {
    Stage.CONNECT: "all members are connected, and copying begins",
    Stage.READ_OLD: "the data is copied, and reads move to the new replicas",
    Stage.READ_NEW: "the change is complete",
}
"""The message that is logged when each stage ends."""
CHECK_INTERVAL_MS: Final = 500.0
CHECK_SOON_MS: Final = 1.0
"""The delay between a member's progress report and the next check of the plan. It lets several reports share a
check."""
UNSOLICITED_REPORT_ID: Final = 0
"""The `id` of a progress report that a member sends without being asked."""
DELAY_PER_VOTER_RANK_MS: Final = 2_000.0
"""A voter waits this long for each reachable voter that comes earlier, before it advances or aborts a plan."""
PROGRESS_TIMEOUT_MS: Final = 1_000
OLD_REPLICA_WAIT_MS: Final = 10_000.0
"""How long a change of n, r or w waits for an old replica that it does not need. A slow or full disk may never
finish."""
LEAVER_WAIT_MS: Final = 60_000.0
"""How long the last stage waits for an unreachable member that the plan removes."""
JOINING_NODE_WAIT_MS: Final = 10_000.0
"""A joining node that has not connected after this long is reported as missing."""
CONNECT_TIMEOUT_MS: Final = 60_000.0
"""A plan is aborted if a joining node has not connected after this long."""
CONVERSION_WAIT_MS: Final = 5_000.0
"""A change of a bucket's `conflicts` mode is aborted if a member is unreachable for this long."""
LONG_CONVERSION_WAIT_MS: Final = 600_000.0
"""The same for a large bucket that stays writable without the member."""


class PlanDriver(Component):
    """Collects the members' progress on the current plan, and proposes its next stage when they are ready."""

    def __init__(
        self,
        node: NodeContext,
        decisions: RingDecisions,
        gossip: GossipRounds,
        plan_bootstrap: PlanBootstrap,
        undrained: Callable[[], list[tuple[int, ...]]],
        may_conversion_wait: Callable[[list[int]], bool],
    ) -> None:
        super().__init__(node)
        self._decisions = decisions
        self._gossip = gossip
        self._plan_bootstrap = plan_bootstrap
        self._emptied_note = node.storage.emptied
        self._undrained = undrained
        """Returns the replica groups that have not yet handed over the keys that the plan moves to other groups."""
        self._may_conversion_wait = may_conversion_wait
        self._vetoing_members: tuple[int, ...] = ()
        """The members that vetoed the next stage when this node last asked for their progress."""
        self._may_advance_since_ms: float | None = None
        """The monotonic time since which gossip has suggested that the next stage may begin, or None if it does not."""
        self._plan_id = ""
        self._plan_since_ms = 0.0
        self._blocking_reasons: list[str] = []
        self._blocked_since_ms = 0.0
        """When the list of reasons why the plan is blocked (`_blocking_reasons`) last changed. Set to infinity once the
        list is logged, so that it is logged only once.
        """
        self._usable_ms: dict[int, float] = {}
        """When a check last found each member reachable, or no change of a bucket's `conflicts` mode. Each member has
        its own time, because in a large, busy cluster some member or other is nearly always suspected.
        """
        self._task = node.ports.tasks.add("plan-driver", self._check_periodically, 0)
        self._member_reports: dict[int, StandingReply] = {}
        """The members' latest reports on the current plan."""
        node.peers.dispatch.register({StandingAsk: self._on_progress_ask, StandingReply: self._on_progress_report})

    def on_ring(self) -> None:
        """Report this node's progress after it has switched to a newer ring, since that ring may begin a new stage."""
        transition, self._vetoing_members = self._view.ring.transition, ()
        if transition is None or transition.reads_before:
            self._member_reports = {}
        if transition is not None:
            self.report()

    def on_connected(self) -> None:
        """Report this node's progress after a member has connected, because the plan may be waiting for that member."""
        if self._view.ring.transition is not None:
            self.report()

    def report(self) -> None:
        """Send this node's progress to the first reachable voter."""
        first = self._peers.first_usable(self._voters_in_order())
        if first == self._ports.number:
            self._task.hurry(CHECK_SOON_MS)
        elif first:
            self._ports.transport.send(first, self._own_progress(UNSOLICITED_REPORT_ID))

    def _voters_in_order(self) -> tuple[int, ...]:
        return self._peers.demoted_last(tuple(sorted(self._rings.chain.ring.voters)))

    def _on_progress_report(self, member: int, message: StandingReply, age_ms: float) -> None:
        """Handle an answer to a `StandingAsk`, or a member's own report of its progress."""
        if message.id != UNSOLICITED_REPORT_ID:
            self._peers.dispatch.on_reply(member, message, age_ms)
        elif member in self._view.names:
            self._member_reports[member] = message
            self._task.hurry(CHECK_SOON_MS)

    def obstacles(self) -> list[str]:
        """Return advice for the operator about the unreachable members that block the current plan."""
        newcomers_are_late = self._plan_age_ms() >= JOINING_NODE_WAIT_MS
        return advice_on_blockers(self._node, self._unreachable_leavers(), newcomers_are_late)

    def _plan_age_ms(self) -> float:
        """Return how long this node has known of the current plan."""
        transition, now_ms = self._view.ring.transition, self._ports.clock.monotonic_ms()
        plan = "" if transition is None else transition.plan
        if plan != self._plan_id:
            self._plan_id, self._plan_since_ms = plan, now_ms
        return now_ms - self._plan_since_ms

    def waiting(self) -> StageBlocker | None:
        """Return what the next stage of the current plan is waiting for, as far as this node knows, or None."""
        veto = (
            StageBlocker("remedy", self._vetoing_members, len(self._vetoing_members), 0)
            if self._vetoing_members
            else None
        )
        return self._next_stage_blocker({}) or veto

    def _on_progress_ask(self, member: int, message: StandingAsk, age_ms: float) -> None:
        standing = self._own_progress(message.id)
        if self._emptied_note.blocks_ring_change():
            standing = replace(standing, bootstrapped=(0, 0), vetoes=True)
        self._ports.transport.send(member, standing)

    def _own_progress(self, number: int) -> StandingReply:
        serves = self._view.serves
        confirmed = self._rings.chain.confirmed.position if serves else (0, 0)
        bootstrapped = self._plan_bootstrap.bootstrapped if serves else (0, 0)
        return StandingReply(number, confirmed, bootstrapped)

    def _next_stage_blocker(self, answers: dict[int, Any]) -> StageBlocker | None:
        """Return what the next stage is waiting for, or None. The members' direct `answers` take precedence over gossip
        and their earlier reports.
        """
        forced = self._rings.chain.confirmed.forced
        confirmed: dict[int, int] = {}
        bootstrapped: dict[int, int] = {}
        for member in self._view.ring.members:
            number = member.number
            told = [answers.get(number)]
            if told[0] is None:
                told = [self._gossip.facts_of(number), self._member_reports.get(number)]
            for standing in told:
                if standing is not None and standing.confirmed[0] == forced:
                    confirmed[number] = max(confirmed.get(number, 0), standing.confirmed[1])
                if standing is not None and standing.bootstrapped[0] == forced:
                    bootstrapped[number] = max(bootstrapped.get(number, 0), standing.bootstrapped[1])
        down = self._peers.unusable()
        joint, quorums = self._view.joint, self._view.quorums
        waiting = may_advance(joint, confirmed, bootstrapped, quorums, down, self._plan_age_ms() >= OLD_REPLICA_WAIT_MS)
        if waiting is None and self._view.converting is not None and joint.transition is not None:
            converting = tuple(
                number for number in self._view.names if bootstrapped.get(number) != joint.transition.began
            )
            if converting:
                return StageBlocker("bootstrap", converting, len(converting), self._view.ring.partitions)
        if waiting is None and joint.transition is not None and joint.transition.stage == Stage.READ_OLD:
            return unreachable_readers(joint, down, quorums)
        if not joint.reads_before and (groups := self._undrained()):
            voters = tuple(sorted({voter for group in groups for voter in group} - set(self._view.ring.stopped)))
            return waiting or StageBlocker("handover", voters, len(voters), 0)
        return waiting

    async def _check_periodically(self) -> float:
        await self._check_plan()
        return CHECK_INTERVAL_MS

    async def _check_plan(self) -> None:
        age_ms, now_ms = self._plan_age_ms(), self._ports.clock.monotonic_ms()
        away = self._peers.unusable() if self._view.converting is not None else []
        kept = {member: self._usable_ms.get(member, now_ms) for member in away}
        self._usable_ms = dict.fromkeys(self._view.other_numbers, now_ms) | kept
        voters = self._voters_in_order()
        may_drive = self._view.serves and self._ports.number in voters
        if self._view.ring.transition is None or not may_drive:
            self._may_advance_since_ms = None
            self._blocking_reasons = []
            return
        usable = [member for member in voters if self._peers.usable(member)]
        rank = usable.index(self._ports.number) if self._ports.number in usable else len(usable)
        waiting = self._next_stage_blocker({})
        if waiting is not None:
            self._may_advance_since_ms = None
            self._log_obstacles()
            if waiting.what == "connection" and age_ms >= CONNECT_TIMEOUT_MS + rank * DELAY_PER_VOTER_RANK_MS:
                why = f"did not connect within {CONNECT_TIMEOUT_MS / 1000:.0f} s. Start it and run `quorate join` again"
                await self._abort_plan(Stage.CONNECT, list(waiting.members), why)
            elif away and self._is_away_too_long(away, now_ms - rank * DELAY_PER_VOTER_RANK_MS):
                await self._abort_plan(Stage.READ_OLD, away, "did not answer. Start it and change conflicts again")
            return
        if self._may_advance_since_ms is None:
            self._may_advance_since_ms = now_ms
        waited_ms = now_ms - self._may_advance_since_ms
        if waited_ms < LEAVER_WAIT_MS and not self._view.joint.reads_before and self._unreachable_leavers():
            # Wait for unreachable leaving members before the plan ends and removes them: they may still hold hints.
            return
        if waited_ms >= rank * DELAY_PER_VOTER_RANK_MS:
            await self._advance_stage()
            self._may_advance_since_ms = None

    def _is_away_too_long(self, away: list[int], until_ms: float) -> bool:
        away_ms = until_ms - min(self._usable_ms[member] for member in away)
        return away_ms >= (LONG_CONVERSION_WAIT_MS if self._may_conversion_wait(away) else CONVERSION_WAIT_MS)

    def _log_obstacles(self) -> None:
        """Log the unreachable members that block the plan, once that list has been unchanged for a while."""
        now_ms = self._ports.clock.monotonic_ms()
        blocked = self.obstacles() if self._peers.unusable() else []
        if blocked != self._blocking_reasons:
            self._blocking_reasons, self._blocked_since_ms = blocked, now_ms
        elif now_ms - self._blocked_since_ms >= JOINING_NODE_WAIT_MS:
            self._blocked_since_ms = math.inf
            for obstacle in blocked:
                log.warning("plan %s waits. %s", self._plan_id, obstacle)

    async def _abort_plan(self, stage: Stage, missing: list[int], why: str) -> None:
        """Abort the plan, because it cannot leave `stage` without the `missing` members."""
        plan, names = self._plan_id, ", ".join(host_names(self._view, missing))
        if await self._decisions.decided(lambda present: abort_plan(_require_same_stage(present, plan, stage))) is None:
            log.warning("plan %s was aborted: %s %s", plan, names, why)

    def _unreachable_leavers(self) -> list[int]:
        """Return the unreachable members that the current plan removes, except those declared permanently lost."""
        transition = self._view.ring.transition
        leaving = [] if transition is None else [one for one in transition.leaving if one not in transition.stopped]
        return [number for number in leaving if not self._peers.usable(number)]

    async def _advance_stage(self) -> None:
        """Ask each member for its progress, instead of relying on gossip. Propose the next stage if all are ready."""
        found = await answers(self._peers, self._view.other_numbers, StandingAsk, PROGRESS_TIMEOUT_MS)
        transition = self._view.ring.transition
        vetoing = [number for number, answer in found.items() if answer.vetoes]
        vetoing += [self._ports.number] * self._emptied_note.blocks_ring_change()
        self._vetoing_members = tuple(sorted(set(vetoing) - set(self._view.ring.stopped)))
        if transition is None or self._vetoing_members or self._next_stage_blocker(found) is not None:
            return
        plan, stage = transition.plan, transition.stage
        away = [number for number in transition.leaving if number not in found and number != self._ports.number]

        def advance(present: ClusterMetadata) -> ClusterMetadata:
            return advance_stage(_require_same_stage(present, plan, stage), away, self._ports.clock.wall_ms())

        if await self._decisions.decided(advance) is None:
            log.info("plan %s: %s", plan, _STAGE_END_TEXTS[stage])


def _require_same_stage(present: ClusterMetadata, plan: str, stage: Stage) -> ClusterMetadata:
    """Return the metadata `present` unchanged if it still has `plan` at this `stage`. Otherwise raise `CallerError`."""
    now = present.ring.transition
    if now is None or (now.plan, now.stage) != (plan, stage):
        raise CallerError("another member has already advanced the plan")
    return present
