"""The workload `sick-host`: the one-fault check, with hosts that stay connected but fail to read or write, or are far.

A *prober* sends single commands to the healthy hosts. Once the cluster has had `SETTLE_MS` to judge the sick host, each
must succeed as fast as without it. If all links or most disks are slow, no host is sick, and no command may ever fail.
"""

from collections.abc import Callable
from itertools import count, pairwise
from math import inf
from typing import Final

from quorate.base import steps
from quorate.base.errors import StorageError
from quorate_testing.sim.base.fault_kinds import DISK_ERROR, READ_ONLY, SLOW_DISK
from quorate_testing.sim.base.history import Violation
from quorate_testing.sim.base.random_streams import SeededRng
from quorate_testing.sim.base.trace import KIND_FAULT, KIND_RESULT
from quorate_testing.sim.faults.failing_disks import INPUT_OUTPUT_ERROR, NO_SPACE, WRITE_OPERATIONS
from quorate_testing.sim.machine.disk import Operation
from quorate_testing.sim.mixed.redis_port import UNKNOWN
from quorate_testing.sim.network.network import Pair
from quorate_testing.sim.one_fault.clients import CONFLICTS
from quorate_testing.sim.one_fault.run import OneFaultSimulation

IN_TIME_CHECK: Final = "in time"
STEADY_LEAD_CHECK: Final = "steady lead"
SETTLE_MS: Final = 10_000
PROMPT_MS: Final = 150
"""A command between near hosts takes less than this, and a round trip to a far host more."""
RING_CHANGE_MS: Final = 3_000
FAR_HOST, FLAPPING_HOST, FAR_HOSTS = "slow link", "flap", "slow node"
"""The names by which `--faults` selects these faults."""
_FAR_MS: Final = (100, 200)
_ALL_FAR_MS: Final = (20, 105)
"""One-way delays."""
_SLOW_SYNCS_MS: Final = (300, 700, 1_200, 1_500)
_FLAPPING_MS: Final = 40_000
"""This is under a minute, so a host that was demoted may regain its leads only once."""
_UNDEMOTED_RETURNS_MAX: Final = 3
"""A link may never be slow for long enough to demote its host, which then waits 5, 10, 20 and 40 s (`election`)."""
_PROBES: Final = ("SET @ v", "GET @", "INCR @n", "HSET @h f v", "MULTI; INCR @m; GET @m; EXEC", "MGET @ @x", "DEL @")


class SickHostSimulation(OneFaultSimulation):
    fault_kinds = (DISK_ERROR, READ_ONLY, FAR_HOST, FLAPPING_HOST, FAR_HOSTS, SLOW_DISK)

    def _boot(self) -> None:
        self.cluster.network.are_pings_heard = True  # Otherwise two idle hosts look like an outage, and end all waits.
        super()._boot()
        self._numbers = count(1)
        self._judged_from_ms = inf
        """The probes that begin after this time, and end before the fault does, are judged."""
        self._probe_limit_ms = inf
        steps.run(self._probe(self.cluster.streams.stream("prober")))

    # --- Faults ---

    def _inject(self, kind: str, workers: list[int], length_ms: int) -> None:
        rng = self._rng
        if kind == FLAPPING_HOST:
            length_ms = _FLAPPING_MS
        elif rng.chance(0.6):
            length_ms = SETTLE_MS + 4_000
        self._faults[kind] += 1
        self._note(KIND_FAULT, f"FAULT {kind} of {workers} for {length_ms} ms")
        if kind == DISK_ERROR:
            self._fail_disks(workers, INPUT_OUTPUT_ERROR, rng.choice((("get",), ("get",), ("sync",))), length_ms)
        elif kind == READ_ONLY:
            self._fail_disks(workers, NO_SPACE, WRITE_OPERATIONS, length_ms)
        elif kind == FAR_HOST:
            restore = self._delay(self._links_of(workers), rng.choice(_FAR_MS))
            self._expect_prompt_service(length_ms)
            restore()
        elif kind == FLAPPING_HOST:
            self._flap_distance(workers, self.now_ms() + length_ms)
        elif kind == FAR_HOSTS:
            self._move_all_hosts_apart(length_ms)
        else:
            self._slow_down_most_disks(rng.choice(([], workers, workers)), length_ms)

    def _fail_disks(self, workers: list[int], why: str, operations: tuple[Operation, ...], length_ms: int) -> None:
        machines = [self.cluster.machines[number] for number in workers]
        for machine in machines:
            machine.disk.fail_with(StorageError(why), operations, self._rng.chance(0.5))
        self._expect_prompt_service(length_ms)
        for machine in machines:
            machine.disk.repair()
            if machine.broken:  # A store that has failed to write must be opened again.
                self.cluster.kill(machine.number)
            if not machine.up:
                self.cluster.start(machine.number)

    def _delay(self, pairs: list[Pair], delay_ms: float) -> Callable[[], None]:
        """Lengthen these links. Returns a function that restores them."""
        self._note(KIND_FAULT, f"links take {delay_ms} ms")
        links = [self.cluster.network.links[pair] for pair in pairs]
        before = [(link, link.delay_min_ms, link.delay_mean_ms) for link in links]
        for link in links:
            link.set_delay(delay_ms, 0.2)

        def restore() -> None:
            for link, min_ms, mean_ms in before:
                link.set_delay(min_ms, mean_ms)

        return restore

    def _flap_distance(self, workers: list[int], ends_ms: float) -> None:
        rng = self._rng
        led = [self._groups_led_by(workers)]
        led_since_demotion: list[set[tuple[int, ...]]] = []

        def pass_phase() -> None:
            self._pass_time(rng.uniform(1_000, 8_000))
            led.append(self._groups_led_by(workers))
            if led_since_demotion or self._is_demoted(workers):
                led_since_demotion.append(led[-1])

        while self.now_ms() < ends_ms:
            restore = self._delay(self._links_of(workers), rng.choice(_FAR_MS))
            pass_phase()
            restore()
            pass_phase()
        self._check_returns(f"the flapping host {workers}", led, _UNDEMOTED_RETURNS_MAX)
        self._check_returns(f"after its demotion, the flapping host {workers}", led_since_demotion, 1)

    def _move_all_hosts_apart(self, length_ms: int) -> None:
        pairs = sorted({pair for host in self._hosts for pair in self._links_of(host)})
        before = [self._groups_that_prefer(host) for host in self._hosts]
        restore = self._delay(pairs, self._rng.choice(_ALL_FAR_MS))
        self._expect_service_everywhere(length_ms)
        for host, led in zip(self._hosts, before, strict=True):
            if lost := led - self._groups_led_by(host):
                text = f"all hosts are equally far apart, but {host} lost the lead of {sorted(lost)}"
                self._violations.append(Violation(STEADY_LEAD_CHECK, text))
        restore()

    def _slow_down_most_disks(self, spared: list[int], length_ms: int) -> None:
        disks = [machine.disk for machine in self.cluster.machines.values() if machine.number not in spared]
        sync_ms = self._rng.choice(_SLOW_SYNCS_MS)
        self._note(KIND_FAULT, f"syncs take {sync_ms} ms, except at {spared}")
        for disk in disks:
            disk.sync_min_ms = sync_ms
        self._expect_service_everywhere(length_ms)
        for disk in disks:
            disk.recover()

    def _pass_time(self, duration_ms: float) -> None:
        """Let time pass without making the clients busy, or long faults would take most of the run."""
        self.loop.run_until(int(1000 * (self.now_ms() + duration_ms)))

    # --- Checks ---

    def _check_returns(self, host: str, led: list[set[tuple[int, ...]]], returns_max: int) -> None:
        for voters in sorted(set().union(*led)):
            returns = sum(voters in after - before for before, after in pairwise(led))
            if returns > returns_max:
                text = f"{host} took the lead of {voters} {returns} times"
                self._violations.append(Violation(STEADY_LEAD_CHECK, text))

    def _is_demoted(self, workers: list[int]) -> bool:
        nodes = {number: self.cluster.machines[number].node for number in workers}
        return all(node is not None and number in node.peers.detector.demoted for number, node in nodes.items())

    def _groups_led_by(self, workers: list[int]) -> set[tuple[int, ...]]:
        nodes = [self.cluster.machines[number].node for number in workers]
        groups = [group for node in nodes if node is not None for group in node.consensus.groups.groups.values()]
        return {group.tail.voters for group in groups if group.leader is not None and group.leader.first}

    def _groups_that_prefer(self, workers: list[int]) -> set[tuple[int, ...]]:
        """Return the groups that `workers` lead and should keep. Any other returns to its preferred leader."""
        node = self.cluster.machines[workers[0]].node
        assert node is not None
        return {voters for voters in self._groups_led_by(workers) if node.view.leaders.in_order(voters)[0] in workers}

    def _expect_prompt_service(self, length_ms: int) -> None:
        ends_ms = self.now_ms() + length_ms
        self._judged_from_ms, self._probe_limit_ms = self.now_ms() + SETTLE_MS, PROMPT_MS
        if length_ms > SETTLE_MS + RING_CHANGE_MS:
            self._advance_to_change(SETTLE_MS)
            line = f"KV.BUCKET other ttl={60 + next(self._numbers)}"
            steps.run(self._send_probe(self._rng, line, RING_CHANGE_MS))
        self._advance_to_change(ends_ms - self.now_ms())
        self._judged_from_ms = inf

    def _expect_service_everywhere(self, length_ms: int) -> None:
        self._faulty = []
        self._judged_from_ms, self._probe_limit_ms = self.now_ms(), inf
        self._advance_to_change(length_ms)
        self._judged_from_ms = inf

    async def _probe(self, rng: SeededRng) -> None:
        while not self._clients.is_stopping:
            await self.sleep(rng.exponential(80 if self.now_ms() >= self._judged_from_ms else 250))
            line = rng.choice(_PROBES).replace("@", f"{rng.choice(CONFLICTS)}:probe{next(self._numbers)}")
            steps.run(self._send_probe(rng, line, self._probe_limit_ms))

    async def _send_probe(self, rng: SeededRng, line: str, limit_ms: float) -> None:
        machines = self.cluster.machines.values()
        number = rng.choice([one.number for one in machines if one.ready and one.number not in self._faulty])
        began_ms = self.now_ms()
        answers: list[object] = []

        def report(problem: str) -> None:
            if began_ms >= self._judged_from_ms:
                text = f"{line}, sent to the healthy n{number} at {began_ms:.0f} ms, {problem}"
                self._violations.append(Violation(IN_TIME_CHECK, text))

        if limit_ms < inf:
            self.loop.after_ms(limit_ms, lambda: None if answers else report(f"took over {limit_ms} ms"))
        answers += await self._exchange(number, 0, [tuple(command.split()) for command in line.split("; ")])
        self._note(KIND_RESULT, f"n{number}: {line} → {answers[-1]!r:.300} after {self.now_ms() - began_ms:.0f} ms")
        self._clients.counts["probes judged"] += began_ms >= self._judged_from_ms
        if isinstance(answers[-1], Exception) or answers[-1] == UNKNOWN:
            report(f"got {answers[-1]!r}")
