"""Carries out the `decision`, and the command `quorate auto-replace`.

Every member measures silence, and adds it to its status report. The connected member with the lowest number collects
the reports, and proposes. If two members do, Paxos admits one plan. A healthy cluster sends no messages for this.
"""

import logging
from collections.abc import Callable, Collection, Sequence
from functools import partial
from typing import Any, Final

import msgspec
from msgspec.structs import replace

from quorate.base.errors import CallerError
from quorate.base.failure import Failure
from quorate.interface.reports.documents import (
    AutoReplaceDocument,
    ClusterDocument,
    MemberStatus,
    PlanDocument,
    SpareStatus,
    TransfersDocument,
)
from quorate.interface.reports.node_report import AutoReplaceReport
from quorate.metadata.auto_replace import ATTEMPTS_KEPT_MAX, Attempt
from quorate.metadata.contents import ClusterMetadata, quorums
from quorate.metadata.plans.succession import abort_plan
from quorate.net.waits import Wait
from quorate.node.admin.plans.candidates import CANDIDATE_EXPIRY_MS, Candidates
from quorate.node.admin.plans.reconfiguration import Reconfiguration
from quorate.node.admin.probes import Probes
from quorate.node.admin.replacement import document
from quorate.node.admin.replacement.absence import TICK_MS, Absences
from quorate.node.admin.replacement.decision import Blocked, Scheduled, SpareFailed, decide
from quorate.node.admin.replacement.spares import WaitingHost, compared_with_all, known_spares, waiting_hosts
from quorate.node.admin.replacement.takeover import Situation, Takeover, lacks_room, rooms_by_host
from quorate.node.common.component import Component, Reply, run_command
from quorate.node.common.context import NodeContext
from quorate.node.common.ring.decisions import RingDecisions

log = logging.getLogger(__name__)

CHECK_INTERVAL_MS: Final = 1_000.0
SURVEY_INTERVAL_MAX_MS: Final = 10_000.0
RETRY_MAX_MS: Final = 60_000.0
"""The longest pause after a refused plan. Planning is costly in a large ring."""
LIFE_CHECKS_PER_DELAY: Final = 10
LIFE_CHECK_INTERVAL_MAX_MS: Final = 60_000.0


class AutoReplacement(Component):
    def __init__(
        self,
        node: NodeContext,
        probes: Probes,
        decisions: RingDecisions,
        candidates: Candidates,
        reconfiguration: Reconfiguration,
        status: Callable[[Callable[[ClusterDocument], None]], None],
    ) -> None:
        super().__init__(node)
        self._decisions = decisions
        self._candidates = candidates
        self._reconfiguration = reconfiguration
        self._status = status
        self.audit: list[Callable[[str, str], None]] = []
        """Writes a line of the audit log. Set by the server."""
        self._find_living = probes.find_living
        self._own_settings = probes.own_settings
        self._living: list[int] = []
        self._absences = Absences()
        self._started_ms = node.ports.clock.monotonic_ms()
        self._is_blocked = False
        self._refusal = ""
        self._clock_task = node.ports.tasks.add("silent-hosts", self._count_silence)
        self._life_task = node.ports.tasks.add("signs-of-life", self._check_life)
        self._task = node.ports.tasks.add("auto-replace", self._check)
        candidates.on_announcement.append(self._on_announcement)
        self.on_ring()

    def on_ring(self) -> None:
        if self._absences.silent_ms and self._find_living:
            self._life_task.hurry()  # The delay may have become shorter.
        if self._view.metadata.used_auto_replace is not msgspec.UNSET:
            self._clock_task.hurry()  # A plan must restart the count, even if it is aborted before the next tick.
            self._task.wake()

    def _on_announcement(self, is_spare: bool) -> None:
        if is_spare or self._view.metadata.auto_replace.spares:
            self._task.wake(CHECK_INTERVAL_MS)

    # --- commands ---

    def show(self, reply: Reply[AutoReplaceDocument]) -> None:
        self._status(lambda status: reply(status.auto_replace))

    def set_delay(self, delay_s: int, reply: Reply[AutoReplaceDocument]) -> None:
        run_command(self._apply(partial(_changed, delay_s=delay_s, attempts=[])), reply)

    def forget_spare(self, name: str, reply: Reply[AutoReplaceDocument]) -> None:
        def forget(present: ClusterMetadata) -> ClusterMetadata:
            spares = present.auto_replace.spares
            if any(host.name == name and host.is_spare for host in self._waiting()):
                raise CallerError(f"the spare {name} is running. Stop it, and wait until `quorate status` shows that")
            if name not in spares:
                raise CallerError(f"no spare is named '{name}'. Spares: {', '.join(spares) or 'none'}")
            return _changed(present, spares=[one for one in spares if one != name])

        run_command(self._apply(forget), reply)

    async def _apply(self, change: Callable[[ClusterMetadata], ClusterMetadata]) -> AutoReplaceDocument | Failure:
        return await self._decisions.apply(change) or await Wait[AutoReplaceDocument | Failure](self.show)

    # --- reports ---

    def report(self) -> AutoReplaceReport:
        names = self._view.names
        attempts = self._view.metadata.auto_replace.attempts
        waiting = self._waiting()
        states = [spare.state for spare in self._spares(waiting)]
        return AutoReplaceReport(
            silent_ms={names[one]: int(ms) for one, ms in self._absences.silent_ms.items() if one in names},
            living=[names[one] for one in self._living if one in names],
            is_blocked=self._is_blocked,
            refusal=self._refusal,
            spares_ready=states.count("ready"),
            spares_down=states.count("down"),
            last_began_s=attempts[-1].began_ms // 1000 if attempts else None,
            differences={host.name: list(host.differences) for host in waiting},
        )

    def describe(self, members: Sequence[MemberStatus]) -> AutoReplaceDocument:
        waiting = [compared_with_all(host, members) for host in self._waiting()]
        return document.describe(self._situation(members), self._spares(waiting))

    def advise(self, members: Sequence[MemberStatus], lost: Collection[int]) -> str:
        return document.advise(self._situation(members), lost)

    def _situation(self, members: Sequence[MemberStatus]) -> Situation:
        usable = [host for host in self._waiting() if not compared_with_all(host, members).differences]
        return Situation(self._view.metadata, self._view.quorums, members, usable, self._ports.clock.wall_ms())

    def _waiting(self) -> list[WaitingHost]:
        candidates = [one for one, _ in self._candidates.current_candidates()]
        return waiting_hosts(candidates, self._view.ring.members, self._own_settings())

    def _spares(self, waiting: Sequence[WaitingHost]) -> list[SpareStatus]:
        heard = {host.name: _status_of(host) for host in waiting}
        has_listened = self._ports.clock.monotonic_ms() - self._started_ms > CANDIDATE_EXPIRY_MS
        return [
            heard.get(name) or SpareStatus(name, "down" if has_listened else "unknown")
            for name in known_spares(self._view.metadata, waiting)
        ]

    # --- tasks ---

    def _count_silence(self) -> float | None:
        if not self._view.metadata.auto_replace.delay_s:
            self._absences = Absences()
            return None
        connected = self._ports.transport.connected
        silent = {number: ms for number, ms in self._peers.disconnected.items() if not connected(number)}
        now_ms = self._ports.clock.monotonic_ms()
        # A spare that cannot connect must be given up, even if it runs.
        joining = self._view.ring.transition.joining if self._view.ring.transition else ()
        self._living = [number for number in self._living if number in silent and number not in joining]
        self._absences.tick(now_ms, self._view.ring, silent | dict.fromkeys(self._living, now_ms))
        if self._absences.silent_ms and self._find_living:
            self._life_task.wake()
        return TICK_MS

    async def _check_life(self) -> float | None:
        silent = list(self._absences.silent_ms)
        self._living = await self._find_living(silent) if silent and self._find_living else []
        interval_ms = 1000 * self._view.metadata.auto_replace.delay_s / LIFE_CHECKS_PER_DELAY
        return min(max(TICK_MS, interval_ms), LIFE_CHECK_INTERVAL_MAX_MS) if silent else None

    async def _check(self) -> float | None:
        if self._is_proposer():
            await self._record_spares()
        delay_ms = 1000 * self._view.metadata.auto_replace.delay_s
        transition = self._view.ring.transition
        if delay_ms and self._is_proposer() and (self._absences.silent_ms or (transition and transition.automatic)):
            return await self._survey_and_act(delay_ms)
        self._is_blocked = False
        self._refusal = ""
        return CHECK_INTERVAL_MS if delay_ms else None

    def _is_proposer(self) -> bool:
        first = next(filter(self._peers.connected, sorted(self._rings.chain.ring.voters)), 0)
        return first == self._ports.number and self._view.serves

    async def _record_spares(self) -> None:
        def record(present: ClusterMetadata) -> ClusterMetadata:
            spares = known_spares(present, self._waiting())
            # A spare stays listed while it is being filled, so that it is missed if it is given up.
            if present.ring.transition is not None or spares == present.auto_replace.spares:
                raise CallerError("the list of spares needs no change")
            return _changed(present, spares=spares)

        await self._decisions.apply(record)

    async def _survey_and_act(self, delay_ms: int) -> float:
        """Take the next step if it is due, and return the time until the next survey."""
        status = await Wait[ClusterDocument](self._status)
        situation = self._situation(status.members)
        step = decide(situation)
        wait_ms = min(SURVEY_INTERVAL_MAX_MS, delay_ms / 4)
        refusal = ""
        if isinstance(step, Scheduled | SpareFailed) and step.due_in_ms:
            wait_ms = min(wait_ms, step.due_in_ms)
        elif isinstance(step, SpareFailed):
            await self._give_up(situation, step)
        elif isinstance(step, Scheduled) and (refusal := await self._begin(situation, step.takeover)):
            wait_ms = min(RETRY_MAX_MS, delay_ms / 4)
            if refusal != self._refusal:
                log.warning("%s cannot be replaced automatically: %s", step.takeover.host, refusal)
        self._refusal = refusal
        self._is_blocked = bool(refusal) or isinstance(step, Blocked)
        return max(TICK_MS, wait_ms)

    async def _begin(self, situation: Situation, takeover: Takeover) -> str:
        """Preview and commit the plan, as an operator would. Returns the reason if it has not begun."""
        preview = await Wait[PlanDocument | Failure](partial(self._reconfiguration.plan, takeover.change))
        if isinstance(preview, Failure):
            return preview.message
        if reason := _why_plan_is_unfit(situation, takeover, preview):
            return reason
        mark = partial(_mark_automatic, situation, takeover)
        commit = partial(self._reconfiguration.commit, takeover.change, preview.id, amend=mark)
        outcome = await Wait[TransfersDocument | Failure](commit)
        if isinstance(outcome, Failure):
            for listener in self.audit:
                listener(takeover.command, outcome.message)
            return outcome.message
        self._ports.count("auto_replacements")
        for listener in self.audit:
            listener(takeover.command, "ok")
        return ""

    async def _give_up(self, situation: Situation, step: SpareFailed) -> None:
        def abort(present: ClusterMetadata) -> ClusterMetadata:
            if present.ring.transition != situation.metadata.ring.transition:
                raise CallerError("the plan has advanced in the meantime")
            return abort_plan(present)

        failure = await self._decisions.apply(abort)
        for listener in self.audit:
            listener("quorate abort", failure.message if failure else "ok")
        if failure is None:
            self._ports.count("spares_given_up")
            log.warning("the spare %s was given up, because it %s", step.spare, step.reason)


def _status_of(spare: WaitingHost) -> SpareStatus:
    first, differences = spare.workers[0], list(spare.differences)
    return SpareStatus(
        spare.name, "down" if differences else "ready", len(spare.workers), first.zone, first.region, differences
    )


def _changed(present: ClusterMetadata, **changes: Any) -> ClusterMetadata:
    return replace(present.next_version(), used_auto_replace=replace(present.auto_replace, **changes))


def _why_plan_is_unfit(situation: Situation, takeover: Takeover, plan: PlanDocument) -> str:
    if takeover.by and len(plan.joining) != len(takeover.by.workers):
        return f"the workers of {takeover.by.name} have changed"
    added_bytes = {one.name: one.bytes_after - one.bytes_before for one in plan.members}
    shortages = [
        lacks_room(name, len(workers), room_bytes, sum(max(0, added_bytes.get(one.name, 0)) for one in workers))
        for name, workers, room_bytes in rooms_by_host(situation.members, takeover.by)
    ]
    return "; ".join(filter(None, [*plan.blocked, *shortages]))


def _mark_automatic(
    situation: Situation, takeover: Takeover, present: ClusterMetadata, begun: ClusterMetadata
) -> ClusterMetadata:
    """Record the attempt in the ring that begins the plan. Raises `CallerError` unless `present` justifies it too."""
    is_same_ring = present.ring.members == situation.metadata.ring.members
    if not is_same_ring or decide(situation._replace(metadata=present, quorums=quorums(present))) != Scheduled(
        takeover, 0
    ):
        raise CallerError("the cluster has changed since the decision")
    spare_id = takeover.by.workers[0].id if takeover.by else ""
    attempt = Attempt(takeover.host, spare_id, situation.wall_ms, present.ring.last_number)
    settings = replace(present.auto_replace, attempts=[*present.auto_replace.attempts, attempt][-ATTEMPTS_KEPT_MAX:])
    transition = begun.ring.transition and replace(begun.ring.transition, automatic=True)
    return replace(begun, ring=replace(begun.ring, transition=transition), used_auto_replace=settings)
