"""The plan_driver: takes a plan through its stages (`node.membership.plans.advance`), on whichever member is there to
do it.

Every voter looks twice a second whether the next stage may be decided, first by what gossip told. If so, it waits a
moment longer the higher it stands among the voters, so that usually one proposes; then it asks the members themselves,
since what gossip told may be of a former incarnation of a wiped node, and proposes the next ring. If the proposer dies,
the next one in the row goes on: a plan is never stuck for want of the node that the operator spoke to.

A newcomer that does not connect within a minute has its plan taken back: nothing depends on it yet. From the next stage
on only an operator can do that, since a write may have found no other node than the newcomer.

A change of `conflicts` needs every member, and its bucket is less available while it runs. So it is taken back if a
member stays unreachable.

A member that withholds registers after lost disks objects to a stage that would let others serve them
(`node.transactions.emptied_check`). Commands refuse such a plan, but it may have begun before the loss.

Where there is nothing to move, a plan takes a few round trips: each member reports to the first voter as soon as it has
adopted a stage, or is filled, and that one looks then.

Rejected: a lease or a leader for plans (Paxos settles who wins; two proposals at once cost a round trip).
"""

from __future__ import annotations

import logging
import math
from typing import Any, Final

from msgspec.structs import replace

from quorate.base.errors import CallerError
from quorate.base.failure import Failure
from quorate.base.node_ports import Ports
from quorate.base.ranges import COUNT_MAX
from quorate.dynamo.gossip.gather import Answers, ask
from quorate.dynamo.gossip.gossiper import GossipRounds
from quorate.dynamo.gossip.peers import Peers
from quorate.dynamo.ring.transition import Stage
from quorate.node.membership.current_ring import CurrentRing
from quorate.node.membership.messages import StandingAsk, StandingReply
from quorate.node.membership.metadata import ClusterMetadata
from quorate.node.membership.paxos.decisions import RingDecisions
from quorate.node.membership.plans.advance import Waiting, may_advance, readers_away
from quorate.node.membership.plans.bootstrap import PlanBootstrap
from quorate.node.membership.plans.obstacles import blocked_by
from quorate.node.membership.plans.succession import advanced, taken_back
from quorate.node.membership.view import NodeView
from quorate.node.transactions.emptied_note import EmptiedNote

log = logging.getLogger(__name__)

LOOK_INTERVAL_MS: Final = 500.0
LOOK_SOON_MS: Final = 1.0
"""After a report, so that several that come together are looked at once."""
UNASKED: Final = 0
"""The id of a `StandingReply` that answers no question."""
BARRED: Final = (COUNT_MAX, 0)
"""The `filled` of an answer that objects to the next stage. It is no ring's rank, so 0.2 reads "not filled"."""
RANK_DELAY_MS: Final = 2_000.0
STANDING_TIMEOUT_MS: Final = 1_000
LEAVER_PATIENCE_MS: Final = 60_000.0
"""How long the last stage waits for a member that leaves and is out of reach at that moment."""
NEWCOMER_PATIENCE_MS: Final = 10_000.0
"""A newcomer that has not connected for so long after the plan began is missing."""
CONNECT_TIMEOUT_MS: Final = 60_000.0
"""After this time its plan is taken back."""
CONVERSION_PATIENCE_MS: Final = 5_000.0
"""How long a change of `conflicts` waits for an unreachable member."""


class PlanDriver:
    """One node's part in moving plans on."""

    def __init__(
        self,
        ports: Ports,
        view: NodeView,
        peers: Peers,
        rings: CurrentRing,
        decisions: RingDecisions,
        gossip: GossipRounds,
        plan_bootstrap: PlanBootstrap,
        emptied: EmptiedNote,
    ) -> None:
        self._ports = ports
        self._view = view
        self._peers = peers
        self._rings = rings
        self._decisions = decisions
        self._gossip = gossip
        self._plan_bootstrap = plan_bootstrap
        self._emptied = emptied
        self._barring: tuple[int, ...] = ()
        """The members that objected to the next stage when this node last asked."""
        self._may_since_ms: float | None = None
        """Since when the next stage could be decided, as far as gossip tells."""
        self._busy = False
        self._plan = ""
        self._plan_since_ms = 0.0
        self._blocked: list[str] = []
        self._blocked_since_ms = 0.0
        """Since when it has been just this that the plan under way waits for; infinite once that is logged."""
        self._all_usable_ms = 0.0
        """The last look at which no conversion was missing a member."""
        self._soon = False
        self._reported: dict[int, StandingReply] = {}
        """What members have reported of the plan under way."""

    def start(self) -> None:
        self._tick()

    def on_ring(self) -> None:
        """This node goes by a newer ring: a new stage of a plan, perhaps."""
        transition, self._barring = self._view.ring.transition, ()
        if transition is None or transition.reads_before:
            self._reported = {}
        if transition is not None:
            self.report()

    def on_connected(self) -> None:
        """A member has connected, perhaps one that the plan under way waits for."""
        if self._view.ring.transition is not None:
            self.report()

    def report(self) -> None:
        """Tell the first voter where this node stands."""
        first = next((voter for voter in sorted(self._rings.chain.ring.voters) if self._peers.usable(voter)), 0)
        if first == self._ports.number:
            self._look_soon()
        elif first:
            self._ports.transport.send(first, self._standing(UNASKED))

    def on_report(self, member: int, message: StandingReply) -> None:
        """`member` has adopted a ring, or is filled."""
        if member in self._view.names:
            self._reported[member] = message
            self._look_soon()

    def newcomers_are_late(self) -> bool:
        """Has the plan under way been known for longer than a newcomer takes to start?"""
        return self._plan_age_ms() >= NEWCOMER_PATIENCE_MS

    def _plan_age_ms(self) -> float:
        """For how long this node has known the plan under way."""
        transition, now_ms = self._view.ring.transition, self._ports.clock.monotonic_ms()
        plan = "" if transition is None else transition.plan
        if plan != self._plan:
            self._plan, self._plan_since_ms = plan, now_ms
        return now_ms - self._plan_since_ms

    def waiting(self) -> Waiting | None:
        """What the next stage waits for as far as this node knows; None: for nothing. Only during a plan."""
        barred = Waiting("remedy", self._barring, len(self._barring), 0) if self._barring else None
        return self._judge({}) or barred

    def on_ask(self, member: int, message: StandingAsk) -> None:
        standing = self._standing(message.id)
        self._ports.transport.send(member, replace(standing, filled=BARRED) if self._emptied.bars_plan() else standing)

    def _standing(self, number: int) -> StandingReply:
        serves = self._view.serves
        confirmed = self._rings.chain.confirmed.position if serves else (0, 0)
        filled = self._plan_bootstrap.filled if serves else (0, 0)
        return StandingReply(number, confirmed, filled)

    def _judge(self, answers: dict[int, Any]) -> Waiting | None:
        """By gossip and reports, and by what members have answered just now, which counts more."""
        forced = self._rings.chain.confirmed.forced
        confirmed: dict[int, int] = {}
        filled: dict[int, int] = {}
        for member in self._view.ring.members:
            number = member.number
            told = [answers.get(number)]
            if told[0] is None:
                told = [self._gossip.facts_of(number), self._reported.get(number)]
            for standing in told:
                if standing is not None and standing.confirmed[0] == forced:
                    confirmed[number] = max(confirmed.get(number, 0), standing.confirmed[1])
                if standing is not None and standing.filled[0] == forced:
                    filled[number] = max(filled.get(number, 0), standing.filled[1])
        down = [member for member in self._view.other_numbers if not self._peers.usable(member)]
        joint, quorums = self._view.joint, self._view.quorums
        waiting = may_advance(joint, confirmed, filled, quorums, down)
        if waiting is None and self._view.converting is not None and joint.transition is not None:
            walking = tuple(number for number in self._view.names if filled.get(number) != joint.transition.began)
            if walking:
                return Waiting("filling", walking, len(walking), self._view.ring.partitions)
        if waiting is None and joint.transition is not None and joint.transition.stage == Stage.READ_OLD:
            return readers_away(joint, down, quorums)
        return waiting

    def _tick(self) -> None:
        self._ports.scheduler.call_later(LOOK_INTERVAL_MS, self._tick)
        self._look()

    def _look_soon(self) -> None:
        if not self._soon:
            self._soon = True
            self._ports.scheduler.call_later(LOOK_SOON_MS, self._looked_for)

    def _looked_for(self) -> None:
        self._soon = self._busy  # Then it is looked at once more when that has ended.
        self._look()

    def _rest(self) -> None:
        """What was asked, or proposed, has come to its end."""
        self._busy = False
        self._may_since_ms = None
        if self._soon:
            self._soon = False
            self._look_soon()

    def _look(self) -> None:
        age_ms, now_ms = self._plan_age_ms(), self._ports.clock.monotonic_ms()
        needed = self._view.other_numbers if self._view.converting is not None else ()
        away = [member for member in needed if not self._peers.usable(member)]
        if not away:
            self._all_usable_ms = now_ms
        voters = sorted(self._rings.chain.ring.voters)
        if (
            self._view.ring.transition is None
            or self._ports.number not in voters
            or self._busy
            or not self._view.serves
        ):
            self._may_since_ms = None
            return
        usable = [member for member in voters if self._peers.usable(member)]
        rank = usable.index(self._ports.number) if self._ports.number in usable else len(usable)
        waiting = self._judge({})
        if waiting is not None:
            self._may_since_ms = None
            self._log_obstacles()
            if waiting.what == "connection" and age_ms >= CONNECT_TIMEOUT_MS + rank * RANK_DELAY_MS:
                why = f"did not connect within {CONNECT_TIMEOUT_MS / 1000:.0f} s. Start it and run `quorate join` again"
                self._take_back(Stage.CONNECT, list(waiting.members), why)
            elif away and now_ms - self._all_usable_ms >= CONVERSION_PATIENCE_MS + rank * RANK_DELAY_MS:
                self._take_back(Stage.READ_OLD, away, "did not answer. Start it and change conflicts again")
            return
        if self._may_since_ms is None:
            self._may_since_ms = now_ms
        waited_ms = now_ms - self._may_since_ms
        if waited_ms < LEAVER_PATIENCE_MS and self._leaver_is_away():
            return
        if waited_ms >= rank * RANK_DELAY_MS:
            self._busy = True
            self._ask()

    def _log_obstacles(self) -> None:
        """Log who is missing for the plan, once it has been the same members for a while."""
        now_ms = self._ports.clock.monotonic_ms()
        blocked: list[str] = []
        if not all(self._peers.usable(member) for member in self._view.other_numbers):
            blocked = blocked_by(self._view, self._peers, self._rings, self.leavers_away(), self.newcomers_are_late())
        if blocked != self._blocked:
            self._blocked, self._blocked_since_ms = blocked, now_ms
        elif now_ms - self._blocked_since_ms >= NEWCOMER_PATIENCE_MS:
            self._blocked_since_ms = math.inf
            for obstacle in blocked:
                log.warning("plan %s waits. %s", self._plan, obstacle)

    def _take_back(self, stage: Stage, missing: list[int], why: str) -> None:
        """Abort the plan, which cannot leave `stage` without the `missing` members."""
        plan, names = self._plan, ", ".join(self._peers.names(missing))

        def done(failure: Failure | None) -> None:
            self._rest()
            if failure is None:
                log.warning("plan %s was taken back: %s %s", plan, names, why)

        self._busy = True
        self._decisions.decide(lambda present: taken_back(_unmoved(present, plan, stage)), done)

    def _leaver_is_away(self) -> bool:
        """Is a member out of reach that this plan lets go at its next stage? It may hold hints, and once it is gone it
        is refused. One that has stopped for good is named as such by the operator."""
        transition = self._view.ring.transition
        if transition is None or transition.stage != Stage.READ_NEW:
            return False
        return bool(self.leavers_away())

    def leavers_away(self) -> list[int]:
        """Members that leave by the plan under way, and are out of reach."""
        transition = self._view.ring.transition
        leaving = [] if transition is None else [one for one in transition.leaving if one not in transition.stopped]
        return [number for number in leaving if not self._peers.usable(number)]

    def _ask(self) -> None:
        ask(self._peers, self._view.other_numbers, StandingAsk, STANDING_TIMEOUT_MS, self._asked)

    def _asked(self, answers: Answers) -> None:
        transition = self._view.ring.transition
        barring = [number for number, answer in answers.items() if answer.filled == BARRED]
        barring += [self._ports.number] * self._emptied.bars_plan()
        self._barring = tuple(sorted(set(barring) - set(self._view.ring.stopped)))
        if transition is None or self._barring or self._judge(answers) is not None:
            self._rest()
            return
        plan, stage = transition.plan, transition.stage
        away = [number for number in transition.leaving if number not in answers and number != self._ports.number]

        def advance(present: ClusterMetadata) -> ClusterMetadata:
            return advanced(_unmoved(present, plan, stage), away, self._ports.clock.wall_ms())

        def done(failure: Failure | None) -> None:
            self._rest()
            if failure is None:
                log.info("plan %s: stage %s is complete", plan, stage.name)

        self._decisions.decide(advance, done)


def _unmoved(present: ClusterMetadata, plan: str, stage: Stage) -> ClusterMetadata:
    """`present`; raises `CallerError` unless `plan` is under way in it, at this stage."""
    now = present.ring.transition
    if now is None or (now.plan, now.stage) != (plan, stage):
        raise CallerError("somebody else has moved the plan on")
    return present
