"""Injects process faults: kills, clean stops, pauses, power cuts and wiped disks, each followed by a recovery.

A crash happens at a random time, or after a random number of the victim's callbacks. Only the latter can fall between
two iterations of the loop, such as between a commit and the frames that follow it.
"""

from collections.abc import Callable

from quorate_testing.sim.base.fault_kinds import MEMBERSHIP, ONE_DOWN
from quorate_testing.sim.base.fault_lengths import fault_length_ms
from quorate_testing.sim.base.loop import Process
from quorate_testing.sim.base.random_streams import SeededRng
from quorate_testing.sim.faults.context import FaultContext, FaultInstance, Injector
from quorate_testing.sim.machine.disk import DiskSnapshot


class ProcessFaults:
    """Injects process faults. Each injector returns a description of its fault, or "" if it did nothing."""

    def __init__(self, scene: FaultContext) -> None:
        self._fault_context = scene
        self.on_victim: Callable[[int], None] = lambda number: None
        """Called with the number of each node that a "one down" fault hits."""

    def injectors(self) -> dict[str, Injector]:
        return {
            "kill": self._inject_kill,
            "power": self._cut_power,
            "crash loop": self._inject_crash_loop,
            "restart": self._inject_restart,
            "wipe": self._inject_wipe,
            "homes": self._fail_replicas_of_key,
            "pause": self._inject_pause,
            ONE_DOWN: self._take_one_node_down,
        }

    def _restart_later(self, number: int, rng: SeededRng) -> None:
        self._fault_context.undo_later(fault_length_ms(rng), lambda: self.start(number))

    def start(self, number: int) -> None:
        """Start a member's process, unless it is running or must stay down."""
        machine = self._fault_context.cluster.machines[number]
        if machine.will_restart and not machine.held:
            self._fault_context.cluster.start(number)

    def _inject(self, victim: int, rng: SeededRng, inject_now: Callable[[], None]) -> str:
        """Inject the fault now, or during the process's next callbacks. Returns a description of the timing."""
        process = self._fault_context.cluster.machines[victim].process
        assert process is not None
        if rng.chance(0.5):
            inject_now()
            return "now"
        callbacks = 1 + rng.below(40)
        process.call_before_callback(callbacks, lambda: inject_now() if self._fault_context.running else None)
        return f"in {callbacks} callbacks"

    def _inject_kill(self, fault: FaultInstance) -> str:
        rng = fault.rng
        victim = self._fault_context.victim(rng)
        if not victim:
            return ""

        def inject_now() -> None:
            self._fault_context.cluster.kill(victim)
            self._restart_later(victim, rng)

        return f"n{victim} {self._inject(victim, rng, inject_now)}"

    def _inject_restart(self, fault: FaultInstance) -> str:
        rng = fault.rng
        victim = self._fault_context.victim(rng)
        if not victim:
            return ""
        self._fault_context.cluster.stop(victim)
        self._restart_later(victim, rng)
        return f"n{victim}"

    def _cut_power(self, fault: FaultInstance) -> str:
        rng = fault.rng
        victim = self._fault_context.victim(rng)
        if not victim:
            return ""

        return f"n{victim} {self._inject(victim, rng, lambda: self._lose_power(victim, fault))}"

    def _lose_power(self, victim: int, fault: FaultInstance) -> None:
        if self._fault_context.lose_power(victim, fault):
            self._restart_later(victim, fault.rng)

    def inject_at(self, victim: int, how: str, fault: FaultInstance) -> None:
        """Kill a member, cut its power or wipe its disk. Data is destroyed only if that is allowed now."""
        machine = self._fault_context.cluster.machines[victim]
        if not machine.up or not self._fault_context.running:
            return
        if how == "power":
            self._lose_power(victim, fault)
        elif how == "wipe" and self._fault_context.can_lose_disk(victim):
            self.lose_disk(victim, fault.rng)
        else:
            self._fault_context.cluster.kill(victim)
            self._restart_later(victim, fault.rng)
        self._fault_context.trace_action(fault, f"struck by {how}", f"n{victim}")

    def _inject_crash_loop(self, fault: FaultInstance) -> str:
        """Kill a node repeatedly, soon after each start, to test recovery from an unfinished recovery."""
        rng = fault.rng
        victim = self._fault_context.victim(rng)
        if not victim:
            return ""
        times = 2 + rng.below(4)

        def again(left: int) -> None:
            machine = self._fault_context.cluster.machines[victim]
            if machine.up and left:
                self._fault_context.cluster.kill(victim)
                self._fault_context.undo_later(rng.uniform(20.0, 200.0), lambda: again(left))
            elif not machine.up:
                self.start(victim)
                self._fault_context.undo_later(rng.uniform(50.0, 1_500.0), lambda: again(left - 1))

        again(times)
        return f"n{victim}, {times} times"

    def _inject_wipe(self, fault: FaultInstance) -> str:
        rng = fault.rng
        victim = self._fault_context.victim(rng)
        if not victim or not self._fault_context.can_lose_disk(victim):
            return ""
        self.lose_disk(victim, rng)
        return f"n{victim}"

    def take_snapshots(self) -> dict[int, DiskSnapshot]:
        """Take a snapshot of every disk."""
        cluster = self._fault_context.cluster
        return {number: cluster.machines[number].disk.take_snapshot() for number in cluster.present_machines()}

    def set_back(self, victim: int, picture: DiskSnapshot, restarted: bool, fault: FaultInstance) -> str:
        """Roll a disk back to `picture`, if losing its later writes is allowed. Returns "" if it is not."""
        if MEMBERSHIP in self._fault_context.enabled or not self._fault_context.can_lose_disk(victim):
            return ""
        self._fault_context.history.losses_us.append(self._fault_context.cluster.loop.now_us)
        self._fault_context.cluster.set_back(victim, picture, restarted)
        self._restart_later(victim, fault.rng)
        return f"n{victim}"

    def lose_disk(self, victim: int, rng: SeededRng) -> None:
        self._fault_context.history.losses_us.append(self._fault_context.cluster.loop.now_us)
        self._fault_context.history.wipes_us.append(self._fault_context.cluster.loop.now_us)
        self._fault_context.cluster.wipe(victim)
        self._restart_later(victim, rng)

    def _fail_replicas_of_key(self, fault: FaultInstance) -> str:
        """Kill or partition all replicas of one key, or all but one, as when a rack loses its switch or its power."""
        rng, scene = fault.rng, self._fault_context
        cluster = scene.cluster
        replicas = list(cluster.replicas(scene.random_storage_key(rng)))  # Fewer than n while a cluster grows.
        write_replicas = rng.sample(replicas, len(replicas))
        victims = [number for number in write_replicas[rng.below(2) :] if cluster.machines[number].up]
        if rng.chance(0.5):
            for victim in victims:
                cluster.kill(victim)
                self._restart_later(victim, rng)
            return f"killed {victims}"
        others = [number for number in cluster.present_machines() if number not in victims]
        scene.block([pair for a in victims for b in others for pair in ((a, b), (b, a))], fault_length_ms(rng))
        return f"{victims} | {others}"

    def _inject_pause(self, fault: FaultInstance) -> str:
        rng = fault.rng
        victim = self._fault_context.victim(rng)
        process = self._fault_context.cluster.machines[victim].process if victim else None
        if process is None:
            return ""
        return self._pause_for_random_time(victim, process, rng)

    def _pause_for_random_time(self, victim: int, process: Process, rng: SeededRng) -> str:
        return self.pause_for(victim, process, fault_length_ms(rng))

    def pause_for(self, victim: int, process: Process, pause_ms: float) -> str:
        until_us = self._fault_context.cluster.loop.now_us + int(pause_ms * 1000)
        process.pause(until_us)
        self._fault_context.cluster.network.process_paused(victim, until_us)
        return f"n{victim} until {until_us // 1000} ms"

    def _take_one_node_down(self, fault: FaultInstance) -> str:
        """Kill, stop or pause one node while all others are healthy. Clients must not notice (the availability
        check)."""
        rng = fault.rng
        if not self._fault_context.cluster.whole():
            return ""
        victim = self._fault_context.victim(rng)
        process = self._fault_context.cluster.machines[victim].process
        assert process is not None, "a whole cluster runs"
        self.on_victim(victim)
        how = rng.choice(("killed", "stopped", "paused"))
        if how == "paused":
            return f"paused {self._pause_for_random_time(victim, process, rng)}"
        end = self._fault_context.cluster.kill if how == "killed" else self._fault_context.cluster.stop
        end(victim)
        self._restart_later(victim, rng)
        return f"{how} n{victim}"
