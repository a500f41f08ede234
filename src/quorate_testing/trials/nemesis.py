"""The faults of the trials. Each is a coroutine that disrupts a loaded cluster in cycles, at times drawn from the
trial's seed. It undoes its fault before it returns, and `healing.py` restarts any node that is down.

    kill       kill -9 of one node or two at once, again and again, also while they start
    pause      SIGSTOP of one node or two for a moment or for seconds: connections stay open, but get no reply
    slow       one node runs for only a fifth of the time
    reboot     two nodes are killed, and start as after a reboot; the second may stay off for long
    lost-host  a host with two workers is cut off, takes writes, and loses power; the others must carry on
    restart    SIGTERM, which must end cleanly, and a start
    network    partitions, isolation, one-way cuts, loss, and delay where the machine can
    disk-full  one node's file system is filled; it must fence itself visibly, and the others must carry on
    clock      wall clocks jump, within the documented skew and far beyond it

Faults stay within what the store promises: no disk is lost, so no acknowledged write may ever be.
"""

import asyncio
import time
from collections.abc import Awaitable, Callable
from typing import Final

from quorate_testing.processes import LaunchError
from quorate_testing.sim.base.check_names import Check
from quorate_testing.sim.base.fault_lengths import fault_length_ms
from quorate_testing.sim.base.history import Violation
from quorate_testing.sim.base.random_streams import SeededRng
from quorate_testing.trials import healing
from quorate_testing.trials.clocks import set_offset
from quorate_testing.trials.cluster import RealCluster, RealNode, TrialError
from quorate_testing.trials.ground import SmallDisk
from quorate_testing.trials.namespaces import Namespaces
from quorate_testing.trials.workload import Workload

LOST_HOST: Final = "lost-host"
FENCE_LIMIT_S: Final = 30.0
"""Time limit for a node with a full disk to report that it refuses writes."""
WRITES_REQUIRED: Final = 20
"""Number of writes that the other nodes must acknowledge during a fault, to count as available."""
WRITES_RESUME_LIMIT_S: Final = 30.0
POLL_INTERVAL_S: Final = 0.1
PAUSES_PER_SLOW_CYCLE: Final = 4
REBOOT_ABSENCE_MAX_S: Final = 25.0
CLOCK_JUMP_MS: Final = 30_000
LARGE_JUMP_MS: Final = 3_600_000
"""The largest jump of a clock, far beyond the documented skew of a minute."""


class FaultTarget:
    """The cluster and load that faults act on.

    `faults` counts the injected faults by kind. `skipped` lists those that this machine cannot inject, with reasons.
    """

    def __init__(
        self,
        cluster: RealCluster,
        workload: Workload,
        rng: SeededRng,
        cycles: int,
        advance: Callable[[], None],
        network: Namespaces | None = None,
        disk: SmallDisk | None = None,
    ) -> None:
        self.cluster = cluster
        self.workload = workload
        self.rng = rng
        self.cycles = cycles
        self.network = network
        self.disk = disk
        self.faults: dict[str, int] = {}
        self.skipped: list[str] = []
        self.violations: list[Violation] = []
        self._on_cycle_end = advance

    def count(self, fault: str) -> None:
        self.faults[fault] = self.faults.get(fault, 0) + 1

    def victims(self) -> list[RealNode]:
        """Choose one node, or two in a third of the cases."""
        numbers = self.rng.sample(list(self.cluster.nodes), 2 if self.rng.chance(1 / 3) else 1)
        return [self.cluster.nodes[number] for number in numbers]

    async def load(self, low_s: float, high_s: float) -> None:
        """Let the clients run for a random time between `low_s` and `high_s`."""
        await asyncio.sleep(self.rng.uniform(low_s, high_s))
        self.workload.check()

    async def let_fault_last(self, shortest_s: float = 0.0) -> None:
        """Let the clients run for the length of one fault."""
        await asyncio.sleep(max(shortest_s, fault_length_ms(self.rng) / 1000))
        self.workload.check()

    def end_cycle(self) -> None:
        self._on_cycle_end()


async def kill(scene: FaultTarget) -> None:
    """In each cycle, kill one or two nodes and start them again."""
    for _ in range(scene.cycles):
        victims = scene.victims()
        await scene.load(0.05, 0.8)
        for victim in victims:
            await victim.kill()
        scene.count("kill two" if len(victims) > 1 else "kill")
        await scene.let_fault_last()
        for victim in victims:
            await victim.start()
        if scene.rng.chance(0.3):
            await scene.load(0.0, 1.0)
            for victim in victims:
                if victim.running:
                    scene.count("kill after start" if victim.ready else "kill while starting")
                    await victim.kill()
                await victim.start()
        for victim in victims:
            await victim.wait_ready()
        scene.end_cycle()


async def pause(scene: FaultTarget) -> None:
    """In each cycle, suspend one or two nodes and resume them."""
    for _ in range(scene.cycles):
        victims = scene.victims()
        await scene.load(0.1, 0.6)
        for victim in victims:
            victim.pause()
        scene.count("pause two" if len(victims) > 1 else "pause")
        await scene.let_fault_last()
        for victim in victims:
            victim.resume()
        scene.end_cycle()


async def slow(scene: FaultTarget) -> None:
    """In each cycle, let one node run for only a fraction of the time."""
    for _ in range(scene.cycles):
        victim = scene.victims()[0]
        for _ in range(PAUSES_PER_SLOW_CYCLE):
            victim.pause()
            await scene.load(0.6, 1.0)
            victim.resume()
            await scene.load(0.15, 0.25)
        scene.count("slow host")
        scene.end_cycle()


async def reboot(scene: FaultTarget) -> None:
    """In each cycle, cut the power of two nodes, and start the second one late."""
    for _ in range(scene.cycles):
        first, second = scene.rng.sample(list(scene.cluster.nodes.values()), 2)
        await scene.load(0.1, 0.6)
        for victim in (first, second):
            await victim.lose_power()
        scene.count("reboot two")
        await first.start()
        await first.wait_ready()
        await scene.load(0.0, REBOOT_ABSENCE_MAX_S)
        await _check_writes_continue(scene, "two hosts have rebooted")
        await second.start()
        await second.wait_ready()
        scene.end_cycle()


async def lose_host(scene: FaultTarget) -> None:
    """Partition a host, and then cut its power. Its disks are kept for the write-quorum check, which finds a write
    that was acknowledged on only one host.
    """
    net, hosts = scene.network, scene.cluster.hosts
    assert net is not None, "the trial has namespaces"
    for _ in range(scene.cycles):
        host = hosts[scene.rng.choice((1, 3))]  # The fifth node has a host to itself.
        workers = [node for node in scene.cluster.nodes.values() if node.member.host == host]
        await scene.load(0.1, 0.6)
        await net.split([worker.number for worker in workers])
        await scene.load(3.0, 5.0)  # Long enough for the workers to mark their peers as down, and to choose fallbacks.
        for worker in workers:
            await worker.lose_power()
        await net.heal()
        scene.count("lost host")
        await _check_writes_continue(scene, "a host with two workers is lost")
        await scene.cluster.start_all()
        scene.end_cycle()


async def restart(scene: FaultTarget) -> None:
    """In each cycle, stop one or two nodes cleanly and start them again."""
    for _ in range(scene.cycles):
        victims = scene.victims()
        await scene.load(0.1, 0.6)
        for victim in victims:
            code = await victim.terminate()
            if code:
                raise TrialError(f"{victim.name} was asked to stop, and exited with code {code}:\n{victim.log_tail()}")
        scene.count("restart two" if len(victims) > 1 else "restart")
        await scene.let_fault_last()
        for victim in victims:
            await victim.start()
        for victim in victims:
            await victim.wait_ready()
        scene.end_cycle()


async def network(scene: FaultTarget) -> None:
    """In each cycle, partition the network, or drop or delay packets."""
    net = scene.network
    assert net is not None, "the trial has namespaces"
    kinds: list[Callable[[], Awaitable[None]]] = [
        lambda: _partition_cluster(scene, net),
        lambda: _isolate_node(scene, net),
        lambda: _cut_one_way(scene, net),
        lambda: _drop_packets(scene, net),
    ]
    if net.delays:
        kinds.append(lambda: _delay_packets(scene, net))
    else:
        scene.skipped.append(f"delay: {net.no_delay_reason}")
    dropped = 0
    for cycle in range(scene.cycles):
        await scene.load(0.1, 0.5)
        # Start with each kind in turn, so that a short trial covers them all.
        await (kinds[cycle] if cycle < len(kinds) else scene.rng.choice(kinds))()
        await scene.let_fault_last(0.0 if dropped else 0.3)  # One fault must be seen to drop packets.
        dropped += await net.heal()
        scene.end_cycle()
    if not dropped:
        raise TrialError("the network faults dropped no packets, so the nft rules have no effect")


async def _partition_cluster(scene: FaultTarget, net: Namespaces) -> None:
    side = scene.rng.sample(list(scene.cluster.nodes), 2)
    for one in side:
        for other in scene.cluster.nodes:
            if other not in side:
                await net.cut(one, other)
                await net.cut(other, one)
    scene.count("partition")


async def _isolate_node(scene: FaultTarget, net: Namespaces) -> None:
    victim = scene.rng.choice(list(scene.cluster.nodes))
    for other in scene.cluster.nodes:
        if other != victim:
            await net.cut(victim, other)
            await net.cut(other, victim)
    scene.count("isolation")


async def _cut_one_way(scene: FaultTarget, net: Namespaces) -> None:
    for _ in range(1 + scene.rng.below(3)):
        source, target = scene.rng.sample(list(scene.cluster.nodes), 2)
        await net.cut(source, target)
    scene.count("one-way cut")


async def _drop_packets(scene: FaultTarget, net: Namespaces) -> None:
    everywhere = scene.rng.chance(0.5)
    share = 1 + scene.rng.below(8) if everywhere else 10 + scene.rng.below(40)
    for victim in list(scene.cluster.nodes) if everywhere else scene.rng.sample(list(scene.cluster.nodes), 1):
        await net.lose(victim, share)
    scene.count("loss everywhere" if everywhere else "loss")


async def _delay_packets(scene: FaultTarget, net: Namespaces) -> None:
    delay_ms = scene.rng.choice((5, 20, 80, 250))
    for victim in scene.rng.sample(list(scene.cluster.nodes), 1 + scene.rng.below(3)):
        await net.delay(victim, delay_ms)
    scene.count("delay")


async def disk_full(scene: FaultTarget) -> None:
    """In each cycle, fill one node's disk, and check that the node is fenced while the others keep writing."""
    disk = scene.disk
    assert disk is not None, "the trial has a small disk"
    victim = scene.cluster.nodes[max(scene.cluster.nodes)]
    witness = scene.cluster.nodes[1]
    for cycle in range(scene.cycles):
        await scene.load(0.5, 1.5)
        disk.fill()
        scene.count("disk full")
        await _wait_until_fenced(scene, victim, witness)
        await _check_writes_continue(scene, "one disk is full")
        if cycle % 2:
            await victim.kill()
            scene.count("kill on a full disk")
            await _start_on_full_disk(scene, victim)
        else:
            # Any exit code is acceptable, because the node's disk has failed.
            await victim.terminate()
        disk.free()
        await victim.start()
        await victim.wait_ready()
        scene.end_cycle()


async def _wait_until_fenced(scene: FaultTarget, victim: RealNode, witness: RealNode) -> None:
    """Wait until another node's status says that the victim is fenced, and why."""
    deadline = time.monotonic() + FENCE_LIMIT_S
    while True:
        found = await healing.report(scene.cluster, victim, witness)
        if found["state"] == "fenced" and found["reason"]:
            return
        if time.monotonic() > deadline:
            message = f"{victim.name} has had a full disk for {FENCE_LIMIT_S:g} s, and its state is {found['state']}"
            scene.violations.append(Violation("heal", message))
            return
        await asyncio.sleep(POLL_INTERVAL_S)


async def _check_writes_continue(scene: FaultTarget, fault: str) -> None:
    """Check that the other nodes still acknowledge writes."""
    before, deadline = scene.workload.acknowledged, time.monotonic() + WRITES_RESUME_LIMIT_S
    while scene.workload.acknowledged < before + WRITES_REQUIRED:
        if time.monotonic() > deadline:
            done = scene.workload.acknowledged - before
            message = f"{fault}, and {done} writes were acknowledged in {WRITES_RESUME_LIMIT_S:g} s"
            scene.violations.append(Violation(Check.AVAILABILITY, message))
            return
        await scene.load(POLL_INTERVAL_S, POLL_INTERVAL_S)


async def _start_on_full_disk(scene: FaultTarget, victim: RealNode) -> None:
    """Start the node on a full disk. It may refuse to start or start fenced, but must not damage its data."""
    await victim.start()
    try:
        await victim.wait_ready()
    except LaunchError:
        if victim.running:
            raise
        scene.count("start refused on a full disk")
        return
    scene.count("start on a full disk")
    await victim.kill()


async def clock(scene: FaultTarget) -> None:
    """In each cycle, move the wall clocks of one or two nodes."""
    nodes = list(scene.cluster.nodes.values())
    for _ in range(scene.cycles):
        await scene.load(0.1, 0.8)
        for victim in scene.victims():
            far = scene.rng.chance(0.4)
            bound_ms = LARGE_JUMP_MS if far else CLOCK_JUMP_MS
            await _set_clock(victim, int(scene.rng.uniform(-bound_ms, bound_ms)))
            scene.count("clock leaps beyond the skew" if far else "clock jumps")
        scene.end_cycle()
    for node in nodes:
        await _set_clock(node, 0)


async def _set_clock(node: RealNode, offset_ms: int) -> None:
    set_offset(node.clock_path, offset_ms)
    node.signal_clock()
    await node.wait_clock(offset_ms)


NEMESES: Final[dict[str, Callable[[FaultTarget], Awaitable[None]]]] = {
    "kill": kill,
    "pause": pause,
    "slow": slow,
    "reboot": reboot,
    LOST_HOST: lose_host,
    "restart": restart,
    "network": network,
    "disk-full": disk_full,
    "clock": clock,
}
"""The function that injects each trial's faults, by the trial's name."""
