"""Faults of whole hosts: several lose power together, one is slow, or one is lost with all its workers.

A power failure drops unsynced writes only with `durability=fsync`, where none of them is acknowledged. The transactions
workload also checks `durability=os`, with its own blackouts (`transactions/blackouts.py`).
"""

from functools import partial
from typing import Final

from quorate.metadata.placement.lanes import hosts_of
from quorate_testing.sim.base.fault_kinds import BLACKOUT, LARGE_HOST, LOST_HOST, REBOOT_TWO, SLOW_HOST
from quorate_testing.sim.base.fault_lengths import fault_length_ms
from quorate_testing.sim.faults.context import FaultContext, FaultInstance, Injector
from quorate_testing.sim.faults.processes import ProcessFaults

LONG_ABSENCE_MS: Final = (15_000.0, 30_000.0)
"""The range of a long outage, which often lets the other voters continue without the absent node."""
REBOOT_MS: Final = (20.0, 1_500.0)
STALL_MS_MAX: Final = 3_000.0
"""The longest time of slow syncs before a power cut. It lets clients time out, and repeat their requests."""


class HostFaults:
    """Injects host faults. Each injector returns a description of its fault, or "" if it did nothing."""

    def __init__(self, scene: FaultContext, processes: ProcessFaults) -> None:
        self._fault_context = scene
        self._cluster = scene.cluster
        self._processes = processes
        self.ends_us = 0
        """When the last power failure or slow period ends."""

    def injectors(self) -> dict[str, Injector]:
        return {
            BLACKOUT: self._inject_blackout,
            REBOOT_TWO: self._reboot_two_machines,
            SLOW_HOST: self._slow_down_host,
            LOST_HOST: self._lose_host,
            LARGE_HOST: self._lose_largest_host,
        }

    def cut_power_of_all(self, fault: FaultInstance) -> str:
        """Slow down all syncs for a while, and then cut the power of all machines. This needs `durability=fsync`."""
        scene, cluster, rng = self._fault_context, self._cluster, fault.rng
        if not scene.survives_power_loss or self._recovers_lost_disk():
            return ""
        disks = [cluster.machines[number].disk for number in cluster.present_machines()]
        stall_ms, mean_ms = rng.choice((0.0, 1.0, 1.0)) * rng.uniform(0.0, STALL_MS_MAX), rng.choice((200.0, 2_000.0))
        for disk in disks:
            disk.sync_mean_ms = mean_ms

        def cut() -> None:
            for disk in disks:
                disk.recover()
            if not scene.running or self._recovers_lost_disk():
                return
            victims = [number for number in cluster.awaited_members() if cluster.machines[number].up]
            for victim in victims:
                cluster.lose_power(victim, loses_all=rng.chance(0.7))
                self._start_after(victim, rng.uniform(*REBOOT_MS))
            scene.trace_action(fault, "all power lost", f"{victims}")

        cluster.loop.after_ms(stall_ms, cut)
        self._extend_outage(stall_ms)
        return f"all machines, after {stall_ms:.0f} ms of slow syncs"

    def _inject_blackout(self, fault: FaultInstance) -> str:
        """Cut the power of all machines, or of a majority."""
        rng, members = fault.rng, self._cluster.awaited_members()
        victims = rng.sample(members, rng.choice((len(members), len(members) // 2 + 1)))
        return self._cut_power(victims, fault, first_stays_off=rng.chance(0.3))

    def _reboot_two_machines(self, fault: FaultInstance) -> str:
        members = self._cluster.awaited_members()
        if len(members) < 2 or not self._cluster.whole():
            return ""
        return self._cut_power(fault.rng.sample(members, 2), fault, first_stays_off=True)

    def _cut_power(self, victims: list[int], fault: FaultInstance, first_stays_off: bool) -> str:
        """Cut the victims' power, unless a node is still recovering lost data or votes.

        The cluster could not recover from both faults together without an operator.
        """
        scene, cluster = self._fault_context, self._cluster
        if cluster.bootstrap() or not all(map(cluster.has_ring_votes, cluster.awaited_members())):
            return ""
        victims = [victim for victim in victims if cluster.machines[victim].up]
        for place, victim in enumerate(victims):
            if not scene.survives_power_loss:
                cluster.machines[victim].disk.write_back()
            cluster.lose_power(victim)
            stays_off = first_stays_off and not place
            absence_ms = fault.rng.uniform(*LONG_ABSENCE_MS) if stays_off else fault_length_ms(fault.rng)
            self._start_after(victim, absence_ms)
        return f"{victims}" if victims else ""

    def _recovers_lost_disk(self) -> bool:
        """True if a node has yet to recover from a wiped or older disk. With a power cut, that needs an operator."""
        cluster = self._cluster
        machines = [cluster.machines[number] for number in cluster.awaited_members()]
        lost = [one.number for one in machines if one.emptied or one.set_back]
        return bool(cluster.bootstrap()) or not all(map(cluster.has_ring_votes, lost))

    def _start_after(self, number: int, absence_ms: float) -> None:
        self._fault_context.undo_later(absence_ms, partial(self._processes.start, number))
        self._extend_outage(absence_ms)

    def _slow_down_host(self, fault: FaultInstance) -> str:
        """Let a host's workers run for only a fifth of the time, as if the host were swapping."""
        rng, cluster = fault.rng, self._cluster
        workers, period_ms, periods = (
            self._workers_of_random_host(fault),
            rng.uniform(200.0, 1_500.0),
            3 + rng.below(10),
        )
        if not workers:
            return ""

        def pause() -> None:
            for worker in workers:
                if (process := cluster.machines[worker].process) is not None:
                    self._processes.pause_for(worker, process, 0.8 * period_ms)

        for period in range(periods):
            self._fault_context.undo_later(period * period_ms, pause)
        self._extend_outage(periods * period_ms)
        return f"{workers}, {periods} times in {periods * period_ms:.0f} ms"

    def _lose_host(self, fault: FaultInstance) -> str:
        """Cut off a host, so that its workers could acknowledge writes among themselves. Then wipe all its disks."""
        workers, cut_ms = self._workers_of_random_host(fault), fault_length_ms(fault.rng)
        if not workers:
            return ""
        others = [number for number in self._cluster.present_machines() if number not in workers]
        self._fault_context.block([pair for a in workers for b in others for pair in ((a, b), (b, a))], cut_ms)
        self._fault_context.undo_later(cut_ms, partial(self._lose_disks, workers, fault))
        return f"{workers} are cut off for {cut_ms:.0f} ms"

    def _lose_largest_host(self, fault: FaultInstance) -> str:
        workers = [member.number for member in max(hosts_of(self._cluster.ring.members), key=len)]
        if not self._can_lose(workers):
            return ""
        self._lose_disks(workers, fault)
        return f"{workers}"

    def _can_lose(self, workers: list[int]) -> bool:
        return all(self._cluster.machines[one].up for one in workers) and self._fault_context.can_lose_host(workers)

    def _lose_disks(self, workers: list[int], fault: FaultInstance) -> None:
        scene = self._fault_context
        if not self._can_lose(workers):
            scene.record_withheld(fault, "loss of disks", f"the other nodes lack data or votes without {workers}")
            return
        for worker in workers:
            self._processes.lose_disk(worker, fault.rng)
        scene.trace_action(fault, "disks of workers lost" if len(workers) > 1 else "wipe", f"{workers}")

    def _workers_of_random_host(self, fault: FaultInstance) -> list[int]:
        """Return the workers of a random host with a running process. Empty if there is none."""
        machines, victim = self._cluster.machines, self._fault_context.victim(fault.rng)
        if not victim or machines[victim].is_removed:
            return []
        return [
            number
            for number in self._cluster.present_machines()
            if machines[number].own.host == machines[victim].own.host
        ]

    def _extend_outage(self, duration_ms: float) -> None:
        self.ends_us = max(self.ends_us, self._cluster.loop.now_us + int(1000 * duration_ms))
