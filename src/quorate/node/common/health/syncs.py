"""Judges the speed of this node's disk, by comparing its syncs with those of the other hosts.

A disk is faulty only if a majority of the hosts has far faster ones, and so can do without it. Disks that are all slow,
and those of a cluster with one or two hosts, stay `HostState.HEALTHY`: stepping aside would help no request.

A healthy, idle node neither syncs nor asks. A node with a faulty disk keeps testing it, to notice its recovery.
"""

import logging
from collections.abc import Callable
from functools import partial
from math import inf
from typing import Final

from quorate.dynamo.gossip.answers import Answers, answers_until
from quorate.node.common.component import Component
from quorate.node.common.context import NodeContext
from quorate.node.common.health.messages import HostState, SyncProbe
from quorate.node.common.health.withdrawals import Withdrawals
from quorate.storage.commit_queue import no_waiter
from quorate.storage.sync_timer import SLOW_SYNC_MS

log = logging.getLogger("quorate.storage")

STALLED_SYNC_MS: Final = 1_000.0
"""One sync of this length makes a disk slow. Shorter ones count only if most recent syncs are slow."""
HUNG_SYNC_MS: Final = 2_000.0
UNRESPONSIVE_MS: Final = 6_000.0
"""After this long, a node reports its unfinished sync and is not ready, whatever the other disks do."""
SLOWER_FACTOR: Final = 4.0
"""A faulty disk takes this many times as long as the others."""
RECOVERY_FACTOR: Final = 2.0
"""To leave a state, a disk must be this much faster than it was to enter it, so that the state does not flap."""
SLOW_STATE_MIN_MS: Final = 5_000.0
CHECK_INTERVAL_MS: Final = 250.0
COMPARISON_INTERVAL_MS: Final = 3_000.0
_PROBE_TIMEOUT_MIN_MS: Final = 1_000.0
_TEST_KEY: Final = b"sync_test"
"""A document that never exists. Deleting it gives a test sync something to write."""
HANG_TEXT: Final = "the disk hangs, or takes seconds to sync. Check it and the kernel's log"


class Syncs(Component):
    """Runs the background task `disk-health`. It calls `on_change` when `state` has changed."""

    def __init__(self, node: NodeContext, withdrawals: Withdrawals, on_change: Callable[[], None]) -> None:
        super().__init__(node)
        self._withdrawals = withdrawals
        self._on_change = on_change
        self._timer = node.storage.sync_timer
        self.state = HostState.HEALTHY
        """The state that the speed of the disk calls for."""
        self._changed_ms = -inf
        self._compared_ms = -inf
        self._compared_state = HostState.HEALTHY
        """The state that the last comparison was to confirm."""
        self._has_logged_unresponsive = False
        self._verifications: list[Callable[[None], None]] = []
        self._task = node.ports.tasks.add("disk-health", self._check)
        self._timer.on_slow.append(self._task.wake)

    # --- Reports ---

    @property
    def sync_ms(self) -> float:
        """How long a sync takes at present."""
        return max(self._timer.mean_ms, self._timer.waiting_ms)

    @property
    def is_unresponsive(self) -> bool:
        return self._timer.waiting_ms >= UNRESPONSIVE_MS

    @property
    def hangs(self) -> bool:
        """True if the disk hangs, even if this node cannot withdraw."""
        return self.state is HostState.WITHDRAWN or self.is_unresponsive

    # --- Test syncs ---

    def test(self) -> None:
        """Start a sync unless one is running, so that a hang of the disk is noticed."""
        if not self._timer.is_syncing:
            self._sync_test_write(no_waiter)

    def verify(self, done: Callable[[None], None]) -> None:
        """Call `done` after a sync, or once the disk is known to hang."""
        if self.hangs:
            done(None)
            return
        self._verifications.append(done)
        if len(self._verifications) == 1:
            self._sync_test_write(lambda _, durable: self._end_verifications())

    def _sync_test_write(self, callback: Callable[[None, bool], None]) -> None:
        self._storage.commits.put_meta(_TEST_KEY, None)
        self._storage.commits.wait(True, callback, None)

    def _end_verifications(self) -> None:
        waiting, self._verifications = self._verifications, []
        for done in waiting:
            done(None)

    # --- The comparison ---

    async def _check(self) -> float | None:
        if self._read_only_mode.broken:
            self._change_state(HostState.HEALTHY)  # The disk has failed outright, which `disk_errors` handles.
            return None
        now_ms = self._ports.clock.monotonic_ms()
        suspected = self._suspected_state()
        if suspected < self.state:
            self._change_state(suspected)
        is_due = suspected > self._compared_state or now_ms >= self._compared_ms + COMPARISON_INTERVAL_MS
        if suspected is not HostState.HEALTHY and is_due:
            self._compared_state = suspected
            fast_ms = max(self._own_ms(), SLOW_SYNC_MS) / SLOWER_FACTOR
            others_ms = await self.sync_ms_of_majority(fast_ms, needs_sync=suspected > self.state)
            self._compared_ms = self._ports.clock.monotonic_ms()
            self._change_state(self._confirmed_state(others_ms))
        self._report_hang()
        if self.state is not HostState.HEALTHY:
            self.test()
        is_watched = self.state is not HostState.HEALTHY or self._timer.waiting_ms >= SLOW_SYNC_MS
        return CHECK_INTERVAL_MS if is_watched else None

    def _own_ms(self) -> float:
        timer = self._timer
        stalled_ms = max(timer.waiting_ms, 0.0 if self.state is HostState.HEALTHY else timer.last_ms)
        return max(timer.median_ms, stalled_ms if stalled_ms >= STALLED_SYNC_MS else 0.0)

    def _suspected_state(self) -> HostState:
        """Return the state that this disk is in if the other disks are fast."""
        timer = self._timer
        state = self.state
        if timer.waiting_ms >= HUNG_SYNC_MS:
            return HostState.WITHDRAWN
        if state is HostState.WITHDRAWN and (timer.last_ms >= HUNG_SYNC_MS / RECOVERY_FACTOR):
            return HostState.WITHDRAWN
        if state is HostState.HEALTHY:
            return HostState.DEMOTED if self._own_ms() >= SLOW_SYNC_MS else HostState.HEALTHY
        is_recent = self._ports.clock.monotonic_ms() < self._changed_ms + SLOW_STATE_MIN_MS
        is_slow = self._own_ms() >= SLOW_SYNC_MS / RECOVERY_FACTOR or (is_recent and state is HostState.DEMOTED)
        return HostState.DEMOTED if is_slow else HostState.HEALTHY

    def _confirmed_state(self, others_ms: float) -> HostState:
        suspected = self._suspected_state()
        own_ms = max(self._own_ms(), SLOW_SYNC_MS)
        if own_ms > SLOWER_FACTOR * others_ms:
            return suspected
        return min(suspected, self.state) if own_ms > SLOWER_FACTOR / RECOVERY_FACTOR * others_ms else HostState.HEALTHY

    async def sync_ms_of_majority(self, fast_ms: float, needs_sync: bool) -> float:
        """Return the time within which a majority of the hosts sync without this one, or infinity if none does.

        It returns as soon as that time is known to be below `fast_ms`. A host is as sick as its sickest worker.
        """
        hosts, state_of = self._view.hosts, self._withdrawals.state_of
        needed = len(set(hosts.values())) // 2 + 1
        member_by_host = {
            hosts[member]: member
            for member in sorted(self._view.other_numbers, key=state_of)
            if hosts[member] != hosts.get(self._ports.number) and self._ports.transport.connected(member)
        }
        members = [member for member in member_by_host.values() if state_of(member) is not HostState.WITHDRAWN]
        if len(members) < needed:
            return inf

        def majority_ms(found: Answers) -> float:
            times_ms: list[float] = sorted(reply.sync_ms for reply in found.values())
            return times_ms[needed - 1] if len(times_ms) >= needed else inf

        timeout_ms = min(max(_PROBE_TIMEOUT_MIN_MS, 2 * fast_ms), UNRESPONSIVE_MS) + self._peers.patience_ms(members)
        probe = partial(SyncProbe, syncs=needs_sync)
        found = await answers_until(
            self._ports, self._peers, members, probe, timeout_ms, lambda found: majority_ms(found) < fast_ms
        )
        return majority_ms(found)

    def _change_state(self, state: HostState) -> None:
        if state is self.state:
            return
        self._changed_ms = self._ports.clock.monotonic_ms()
        self._compared_state = state
        self.state = state
        self._on_change()

    def _report_hang(self) -> None:
        is_unresponsive = self.is_unresponsive and self.state is not HostState.WITHDRAWN
        if is_unresponsive and not self._has_logged_unresponsive:
            log.error("this node is not ready, because %s", HANG_TEXT)
        self._has_logged_unresponsive = is_unresponsive
        if self.hangs:
            self._end_verifications()
