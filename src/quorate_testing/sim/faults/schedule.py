"""The schedule of faults: their kinds and times, drawn from the seed.

Each seed enables a random subset of the kinds (swarm testing). This module draws only the time and kind of each fault.
The details come from the fault's own stream, so skipping a fault does not change the schedule. `days.py` skips time,
`membership.py` changes the membership, and `bucket_settings.py` changes buckets.
"""

from quorate_testing.sim.base.fault_kinds import (
    ALL_KINDS,
    DAYS,
    DEAD_HOST,
    FAILOVER,
    LARGE_HOST,
    MEMBERSHIP,
    PROPERTIES,
    REGION_KINDS,
    SET_BACK,
    enabled,
)
from quorate_testing.sim.base.random_streams import Streams
from quorate_testing.sim.base.trace import Trace
from quorate_testing.sim.cluster.cluster import Cluster
from quorate_testing.sim.faults.bad_blocks import BadBlocks
from quorate_testing.sim.faults.context import FaultContext, FaultInstance, Injector
from quorate_testing.sim.faults.days import Clients, DaySkipper
from quorate_testing.sim.faults.failing_disks import FailingDisks
from quorate_testing.sim.faults.failovers import Failovers
from quorate_testing.sim.faults.grace import GraceChanges
from quorate_testing.sim.faults.hardware import HardwareFaults
from quorate_testing.sim.faults.hosts import HostFaults
from quorate_testing.sim.faults.links import LinkFaults
from quorate_testing.sim.faults.older_disks import OlderDisks
from quorate_testing.sim.faults.processes import ProcessFaults
from quorate_testing.sim.faults.regions import RegionFaults
from quorate_testing.sim.machine.disk import DiskSnapshot


class Faults:
    """Injects faults from `start` until `stop`, which also undoes all of them."""

    def __init__(
        self,
        cluster: Cluster,
        workload: Clients,
        streams: Streams,
        trace: Trace,
        kinds: tuple[str, ...],
        skipped: tuple[str, ...] = (),
    ) -> None:
        """The seed chooses among `kinds`, unless there is only one. `skipped` has the names of faults to leave out."""
        self.scene = scene = FaultContext(cluster, workload.workload_data(), streams, trace, skipped)
        self.enabled = scene.enabled = enabled(kinds, streams)
        self._rng = rng = streams.stream("faults")
        self._days_rng = streams.stream("faults", DAYS)
        self._fault_counts_by_letter = {"f": 0, "d": 0, "h": 0, "p": 0}
        """Number of faults so far, by the first letter of their names."""
        self._mean_interval_ms = rng.uniform(400.0, 3_000.0)
        others = (
            DAYS,
            DEAD_HOST,
            FAILOVER,
            LARGE_HOST,
            MEMBERSHIP,
            PROPERTIES,
            *(() if cluster.layout.regions else REGION_KINDS),
        )
        self._randomly_drawn_kinds = [kind for kind in self.enabled if kind not in others]
        self._day_skipper = DaySkipper(cluster, workload)
        GraceChanges(scene, streams, kinds, lambda: self.skipping).schedule_next()
        self.processes = ProcessFaults(scene)
        self._hosts = HostFaults(scene, self.processes)
        self._power_rng = streams.stream("faults", "power")
        self._links = LinkFaults(scene)
        self._hardware = HardwareFaults(scene)
        self._failing_disks = FailingDisks(scene)
        self._older_disks = OlderDisks(scene)
        self._bad_blocks = BadBlocks(scene)
        self._injectors_by_kind: dict[str, Injector] = {
            **self.processes.injectors(),
            **self._hosts.injectors(),
            **self._links.injectors(),
            **self._hardware.injectors(),
            **self._failing_disks.injectors(),
            **self._older_disks.injectors(),
            **self._bad_blocks.injectors(),
            **RegionFaults(scene, self.processes).injectors(),
            DAYS: self._begin_days,
        }
        assert {*self._injectors_by_kind, DEAD_HOST, FAILOVER, MEMBERSHIP, PROPERTIES} == {*ALL_KINDS}

    def leave_out(self, kind: str) -> None:
        """Remove this kind of fault from the random schedule, because the workload injects it itself."""
        self._randomly_drawn_kinds = [other for other in self._randomly_drawn_kinds if other != kind]

    def start(self) -> None:
        self.scene.running = True
        self._schedule_next_fault()
        if FAILOVER in self.enabled:
            Failovers(self.scene, self.processes).schedule_next()
        if LARGE_HOST in self.enabled:
            self._schedule_host_loss()
        if "power" in self.enabled and self.scene.survives_power_loss:
            self._schedule_power_cut()
        if DAYS in self.enabled:
            self.scene.undo_later(self._days_rng.uniform(2_000.0, 12_000.0), self._schedule_days)

    def stop(self) -> None:
        """End all faults: repair links, disks and clocks, and start every machine."""
        scene = self.scene
        scene.running = False
        scene.trace_action(None, "heal", "all links, disks and clocks are healthy")
        self._day_skipper.abandon()
        self._links.heal()
        for number, machine in scene.cluster.machines.items():
            self._hardware.heal(number)
            self._bad_blocks.heal(number)
            self._older_disks.heal(number)
            self._failing_disks.heal(number)
            if machine.will_restart:
                scene.cluster.start(number)

    @property
    def skipping(self) -> bool:
        """True while days are being skipped. No other fault may happen then."""
        return self._day_skipper.skipping

    def _schedule_next_fault(self) -> None:
        self.scene.cluster.loop.after_ms(self._rng.exponential(self._mean_interval_ms), self._inject_random_fault)

    def _inject_random_fault(self) -> None:
        if not self.scene.running:
            return
        if self._randomly_drawn_kinds:
            self._inject_next("f", self._rng.choice(self._randomly_drawn_kinds), self._day_skipper.skipping)
        self._schedule_next_fault()

    def _inject_next(self, letter: str, kind: str, busy: bool, injector: Injector | None = None) -> None:
        """Inject the next fault, unless `busy`. A skipped fault still takes a number, so later names do not change."""
        self._fault_counts_by_letter[letter] += 1
        fault = self.scene.fault_named(f"{letter}{self._fault_counts_by_letter[letter]}")
        if fault is None or busy:
            return
        what = (injector or self._injectors_by_kind[kind])(fault)
        if what:
            self.scene.trace_action(fault, kind, what)
        else:
            self.scene.record_withheld(
                fault, kind, "not possible now, or every candidate has data that no other node holds"
            )

    def _schedule_host_loss(self) -> None:
        """Try often, because other faults rarely leave a cluster that can afford to lose a host."""

        def inject() -> None:
            self._inject_next("h", LARGE_HOST, self.skipping)
            self._schedule_host_loss()

        self.scene.undo_later(self._rng.uniform(200.0, 5_000.0), inject)

    def _schedule_power_cut(self) -> None:
        """Cut the power of all machines on a schedule of its own, because other faults often rule that out."""

        def inject() -> None:
            self._inject_next("p", "power", self.skipping, self._hosts.cut_power_of_all)
            self._schedule_power_cut()

        self.scene.undo_later(self._power_rng.uniform(500.0, 12_000.0), inject)

    def _schedule_days(self) -> None:
        """Schedule the scenarios in which days pass, one after the other."""
        self._inject_next("d", DAYS, self._day_skipper.running)
        self.scene.undo_later(self._days_rng.uniform(4_000.0, 15_000.0), self._schedule_days)

    def _begin_days(self, fault: FaultInstance) -> str:
        """Start a scenario in which days pass (see `days.py`)."""

        scene = self.scene

        def note(kind: str, what: str) -> None:
            scene.trace_action(fault, kind, what)

        if SET_BACK not in self.enabled or fault.rng.chance(0.5):
            return self._day_skipper.begin(fault.rng, note)
        pictures = self.processes.take_snapshots()
        return self._day_skipper.begin(fault.rng, note, lambda: self._set_back(fault, pictures))

    def _set_back(self, fault: FaultInstance, pictures: dict[int, DiskSnapshot]) -> None:
        """Restore a disk from a snapshot that was taken before the days passed."""
        victim = self.scene.victim(fault.rng)
        restarted = fault.rng.chance(0.5)
        what = self.processes.set_back(victim, pictures[victim], restarted, fault) if victim in pictures else ""
        if what:
            self.scene.trace_action(fault, SET_BACK, f"{what}, by days")
