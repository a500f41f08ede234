"""The one verdict on this node's health. Elections, coordinators, ring changes, readiness and reports all read it.

Three judges feed it: `syncs`, `disk_errors` and `distance`. Each compares this host with the majority, and calls for a
`HostState`. The worst one applies, and `withdrawals` announces it.

Safety never depends on the verdict. It only moves roles, and makes a node count as down.
"""

import logging
from collections.abc import Callable, Sequence
from enum import Enum
from functools import partial
from typing import Final

from quorate.base.read_only import Cause
from quorate.dynamo.gossip.answers import answers, serve_questions
from quorate.net.waits import Wait
from quorate.node.common.component import Component
from quorate.node.common.context import NodeContext
from quorate.node.common.health.disk_errors import DiskErrors
from quorate.node.common.health.distance import Distance
from quorate.node.common.health.messages import NEVER_MS, HostState, SyncProbe, SyncProbeReply
from quorate.node.common.health.syncs import HANG_TEXT, UNRESPONSIVE_MS, Syncs
from quorate.node.common.health.withdrawals import Withdrawals

log = logging.getLogger("quorate.storage")

_SLOW_TEXT: Final = "the disk syncs far more slowly than those of the other hosts. Check it and its other users"


class Sickness(Enum):
    """The cause of a verdict. Reports show the values."""

    NONE = "healthy"
    FAR = "far"
    SLOW_DISK = "slow"
    HUNG_DISK = "hung"
    READ_ERRORS = "unreadable"
    WRITE_ERRORS = "unwritable"


async def reveal_faulty_disks(node: NodeContext, members: Sequence[int]) -> None:
    """Wait until each of `members` has synced, or has withdrawn. Call it before a step that needs all their disks."""
    await answers(node.peers, members, partial(SyncProbe, syncs=True), UNRESPONSIVE_MS)


class Verdict(Component):
    """Combines the judges' results, and answers the probes of peers for this node's disk."""

    def __init__(self, node: NodeContext, withdrawals: Withdrawals) -> None:
        super().__init__(node)
        self._withdrawals = withdrawals
        self.syncs = Syncs(node, withdrawals, self._update)
        self.disk_errors = DiskErrors(node, self.syncs, self._update)
        self.distance = Distance(node, self._update)
        withdrawals.on_sibling_fault += [self.syncs.test, self.distance.suspect]
        node.peers.dispatch.exempt.update([SyncProbe, SyncProbeReply])
        serve_questions(node.peers, SyncProbe, self._answer_probe)

    @property
    def state(self) -> HostState:
        return self._withdrawals.own_state

    @property
    def sickness(self) -> Sickness:
        """The worst that is wrong with this host."""
        if self.disk_errors.write_error:
            return Sickness.WRITE_ERRORS
        if self.syncs.hangs:
            return Sickness.HUNG_DISK
        if self.disk_errors.read_error:
            return Sickness.READ_ERRORS
        if self.syncs.state is HostState.DEMOTED:
            return Sickness.SLOW_DISK
        return Sickness.FAR if self.distance.is_far else Sickness.NONE

    def describe(self) -> str:
        """Describe the `sickness` for operators, or return "" if there is none."""
        match self.sickness:
            case Sickness.NONE:
                return ""
            case Sickness.FAR:
                return f"the host is far from the others ({self.distance.round_trip_ms:.0f} ms), so they lead instead"
            case Sickness.SLOW_DISK:
                return _SLOW_TEXT
            case Sickness.HUNG_DISK:
                return HANG_TEXT
            case Sickness.READ_ERRORS:
                return self.disk_errors.read_error
            case Sickness.WRITE_ERRORS:
                return self.disk_errors.write_error

    def unfit_reason(self) -> str:
        """Return why clients and backups should do without this host, or "".

        A disk with errors counts only if another can do better: most keys may still be readable here.
        """
        errors = self.disk_errors
        is_unfit = self.syncs.hangs or errors.is_dispensable or (bool(errors.read_error) and self._has_healthy_peer())
        return self.describe() if is_unfit else ""

    def verify(self, done: Callable[[str], None]) -> None:
        """Call `done(unfit_reason())` after a sync, or once the disk is known to hang."""
        self.syncs.verify(lambda _: done(self.unfit_reason()))

    def _has_healthy_peer(self) -> bool:
        hosts, peers = self._view.hosts, self._peers
        sick = {hosts.get(member) for member in peers.detector.demoted}
        return not peers.is_alone(lambda member: peers.connected(member) and hosts[member] not in sick)

    async def _answer_probe(self, probe: SyncProbe) -> SyncProbeReply:
        if probe.syncs:
            await Wait[None](self.syncs.verify)
            self.disk_errors.on_sync_awaited()
        if self.disk_errors.state is not HostState.HEALTHY:
            return SyncProbeReply(probe.id, NEVER_MS)
        return SyncProbeReply(probe.id, round(max(self.syncs.sync_ms, self._storage.sync_timer.last_ms)))

    def _update(self) -> None:
        by_distance = HostState.DEMOTED if self.distance.is_far else HostState.HEALTHY
        state = max(self.syncs.state, self.disk_errors.state, by_distance)
        if state is self.state:
            return
        self._ports.count(f"host_{state.name.lower()}")
        if state is HostState.WITHDRAWN:
            self._read_only_mode.enter(Cause.WITHDRAWN, self.describe())
        else:
            self._read_only_mode.remove_cause(Cause.WITHDRAWN)
        self._withdrawals.announce(state)
        if state is HostState.WITHDRAWN:
            log.error("this node has withdrawn from the cluster: %s", self.describe())
        elif state is HostState.DEMOTED:
            log.warning("handing over all leads: %s", self.describe())
        else:
            log.info("this host is no longer worse off than most others; taking a full part again")
