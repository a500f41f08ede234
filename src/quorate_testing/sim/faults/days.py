"""Skips days: all wall clocks jump forward together, while hardly any virtual time passes.

A virtual minute cannot test behaviour that depends on `grace`. So the clients pause until no request is in flight, and
then every wall clock jumps by the same amount. In most scenarios, some nodes are away for just below or just above
`grace`: one node, a rack, or all but one. They are killed, stopped or partitioned. Between two jumps, clients delete
values that the absent nodes still hold.

No write may be lost, and no deleted value may reappear. A jump waits until no process is paused, because a paused
process could not detect that the messages in its memory are a day old.
"""

from collections.abc import Callable, Collection
from typing import Protocol

from quorate_testing.sim.base.random_streams import SeededRng
from quorate_testing.sim.cluster.cluster import Cluster
from quorate_testing.sim.faults.context import WorkloadData

QUIET_MS = 6_000
"""How long clients must be idle before a jump. This exceeds all peer timeouts, including that of a dead link."""
POLL_MS = 250
"""Interval between two checks of whether the clients are idle."""
POLLS_MAX = 80
FAULT_FREE_MS = 30_000
"""The time without faults that nodes need to find tombstones, confirm that they may be removed, and remove them."""
GRACE_MARGIN_MS = 90_000
"""An absence is this much shorter or longer than `grace`. The margin exceeds the maximum clock skew."""


class Clients(Protocol):
    """The methods through which faults inspect a workload, and pause its clients."""

    def workload_data(self) -> WorkloadData: ...

    def pause_requests(self) -> None:
        """Send no new requests until `resume`."""

    def is_quiet(self) -> bool:
        """True if the clients are paused, and no request is in flight."""

    def resume(self) -> None: ...


class DaySkipper:
    """Runs scenarios in which days pass, one at a time."""

    def __init__(self, cluster: Cluster, workload: Clients) -> None:
        self._cluster = cluster
        self._workload = workload
        self._trace_step: Callable[[str, str], None] = lambda kind, what: None
        self._on_finished: Callable[[], None] | None = None
        self._rng: SeededRng | None = None
        self._scenario_number = 0
        self._blocked_links: list[tuple[int, int]] = []
        """The (source, target) links that the scenario has blocked."""
        self.running = False
        """True while a scenario is running."""
        self.skipping = False
        """True while the clients pause for a jump of the clocks, or tombstones are collected. Other faults must
        wait."""

    def begin(
        self, rng: SeededRng, note: Callable[[str, str], None], afterwards: Callable[[], None] | None = None
    ) -> str:
        """Start a scenario, and return its description. `note(kind, what)` records its later steps.

        `afterwards` is called when all nodes are back, and earlier tombstones have been collected.
        """
        assert not self.running
        self._trace_step = note
        self._on_finished = afterwards
        self.running = True
        self._rng = rng
        whole = self._cluster.options.grace_ms
        total_ms = rng.choice(
            (whole // 2, whole - GRACE_MARGIN_MS, whole + GRACE_MARGIN_MS, whole + GRACE_MARGIN_MS, 2 * whole)
        )
        first_ms = int(total_ms * rng.choice((1.0, 1.0, 0.3, 0.6)))
        away = self._choose_absent(rng)
        how = self._take_offline(rng, away) if away else ""
        steps = [first_ms, total_ms - first_ms] if first_ms < total_ms else [total_ms]
        self._schedule_step(rng.uniform(500.0, 6_000.0), lambda: self._pause_clients(steps, away))
        names = ", ".join(f"n{number}" for number in away)
        return f"{total_ms // 1000} s in {len(steps)} steps, {f'{names} {how}' if away else 'all present'}"

    def _choose_absent(self, rng: SeededRng) -> list[int]:
        """Choose the absent nodes: none, one, a region or zone, or a random set. At least one node stays."""
        machines = self._cluster.machines
        # Draw first, so that the random sequence does not depend on which nodes are running.
        drawn = rng.sample(list(machines), len(machines))
        how, share = rng.random(), rng.random()
        up = [number for number in drawn if machines[number].up]
        if how < 0.2 or len(up) < 2:
            return []
        if how < 0.5:
            return up[:1]
        own, regions = machines[up[0]].own, self._cluster.layout.regions
        rack = [
            number
            for number in up
            if (machines[number].own.region == own.region if regions else machines[number].own.zone == own.zone)
        ]
        if how < 0.7 and len(rack) < len(up):
            return sorted(rack)
        return sorted(up[: 1 + int(share * (len(up) - 1))])

    def _take_offline(self, rng: SeededRng, away: Collection[int]) -> str:
        cluster = self._cluster
        if rng.chance(0.3):
            for number in away:
                for other in cluster.machines:
                    if other not in away:
                        self._blocked_links += [(number, other), (other, number)]
            for link in self._blocked_links:
                cluster.network.block(*link)
            return "cut off"
        stopped = rng.chance(0.3)
        for number in away:
            cluster.machines[number].held = True
            cluster.stop(number) if stopped else cluster.kill(number)
        return "stopped" if stopped else "killed"

    def abandon(self) -> None:
        """End the scenario, and let the absent nodes return."""
        self._scenario_number += 1
        self._end_scenario()

    def _end_scenario(self) -> None:
        self.running = self.skipping = False
        self._workload.resume()
        for machine in self._cluster.machines.values():
            machine.held = False
        cut, self._blocked_links = self._blocked_links, []
        for link in cut:
            self._cluster.network.unblock(*link)

    def _schedule_step(self, delay_ms: float, step: Callable[[], None]) -> None:
        generation = self._scenario_number
        self._cluster.loop.after_ms(delay_ms, lambda: step() if generation == self._scenario_number else None)

    def _pause_clients(self, steps: list[int], away: list[int]) -> None:
        self.skipping = True
        self._workload.pause_requests()
        self._await_quiet(steps, away, POLLS_MAX, QUIET_MS // POLL_MS)

    def _await_quiet(self, steps: list[int], away: list[int], polls: int, quiet: int) -> None:
        """Skip time once the clients have been idle for `quiet` polls, and all nodes but those `away` are running."""
        if polls and (not self._workload.is_quiet() or not self._other_nodes_are_running(away)):
            self._schedule_step(POLL_MS, lambda: self._await_quiet(steps, away, polls - 1, QUIET_MS // POLL_MS))
        elif polls and quiet:
            self._schedule_step(POLL_MS, lambda: self._await_quiet(steps, away, polls - 1, quiet - 1))
        elif polls:
            self._skip_days(steps, away)
        else:
            self._trace_step("days withheld", "a node is paused, or requests are still in flight")
            self._restart_absent(away)

    def _other_nodes_are_running(self, away: Collection[int]) -> bool:
        now_us = self._cluster.loop.now_us
        return all(
            machine.is_removed
            or (machine.held and not machine.up)
            or (machine.serves and machine.process and machine.process.paused_until_us <= now_us)
            for machine in self._cluster.machines.values()
        )

    def _skip_days(self, steps: list[int], away: list[int]) -> None:
        by_ms, *left = steps
        self._cluster.pass_days(by_ms)
        self._trace_step("days passed", f"{by_ms // 1000} s")
        if len(away) > 1:
            self._trace_step("a rack is offline for days", f"{by_ms // 1000} s")
        self.skipping = False
        self._workload.resume()
        assert self._rng is not None
        pause_ms = self._rng.uniform(500.0, 8_000.0)
        # Wait longer across regions, so that a node has time to wrongly collect tombstones without the absent nodes.
        if self._cluster.layout.regions:
            pause_ms *= 4
        self._schedule_step(
            pause_ms, (lambda: self._pause_clients(left, away)) if left else lambda: self._restart_absent(away)
        )

    def _restart_absent(self, away: list[int]) -> None:
        """Bring back the absent nodes, as soon as their disks work."""
        machines = self._cluster.machines
        if any(machines[number].disk.is_failing for number in away):
            self._schedule_step(POLL_MS, lambda: self._restart_absent(away))
            return
        self._end_scenario()
        for number in away:
            if machines[number].will_restart:
                self._cluster.start(number)
        if self._on_finished is not None:
            self.running = self.skipping = True
            self._schedule_step(FAULT_FREE_MS, self._end_fault_free_period)

    def _end_fault_free_period(self) -> None:
        self._end_scenario()
        assert self._on_finished is not None
        self._on_finished()
