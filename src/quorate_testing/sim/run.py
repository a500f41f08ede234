"""Runs one simulation, which depends only on its seed and its options.

The storage workload has these phases, in virtual time:

- Nodes start and connect.
- Clients and faults run.
- The faults end, and all nodes restart. In half of the seeds, clients continue for a while. In the others they stop, so
  only handoff and repair make the replicas converge.
- Hints are delivered and replicas converge, without any read.
- Every key is read with r=n until its replicas agree, or the rounds run out.
- The checks inspect the history.
"""

import logging
import traceback
from collections.abc import Callable, Iterator
from contextlib import contextmanager, nullcontext
from typing import Any

from msgspec.structs import replace

from quorate.base.failure import Failure
from quorate.base.feature_level import FEATURE_LEVEL_MIN
from quorate.base.keyspace import bucket_of_storage_key
from quorate.dynamo.requests import GetRequest, GetResult
from quorate.dynamo.ring.buckets import DEFAULTS
from quorate.dynamo.versions.record import VersionVector
from quorate.interface.store import Admin
from quorate.metadata.placement.regions import regions_of
from quorate.node.common.regions.cross_region import FAR_TIMEOUT_MS
from quorate_testing.sim.base.buckets import BUCKET_CHANGING, BUCKET_EXPIRING, BUCKET_REGISTERS
from quorate_testing.sim.base.check_names import Check
from quorate_testing.sim.base.fault_kinds import DEAD_HOST, LARGE_HOST, MEMBERSHIP, ONE_DOWN, PROPERTIES
from quorate_testing.sim.base.history import Violation
from quorate_testing.sim.base.loop import VirtualLoop
from quorate_testing.sim.base.options import Outcome, SimOptions
from quorate_testing.sim.base.random_streams import Streams
from quorate_testing.sim.base.trace import Trace
from quorate_testing.sim.bucket_generations.run import BucketSimulation
from quorate_testing.sim.channels.run import ChannelSimulation
from quorate_testing.sim.checks.availability import Availability
from quorate_testing.sim.checks.fencing import FenceCheck
from quorate_testing.sim.checks.placement import check_copies, check_placement
from quorate_testing.sim.checks.ring_changes import check_quorums
from quorate_testing.sim.cluster.cluster import Cluster, Machine, add_counts, read_lease_setting
from quorate_testing.sim.cluster.swarm import COLLECT_QUIET_MS, SWEEP_INTERVAL_MS, choose
from quorate_testing.sim.faults.bucket_settings import BucketChanges
from quorate_testing.sim.faults.days import GRACE_MARGIN_MS
from quorate_testing.sim.faults.dead_hosts import CALM_WAIT_MS, DeadHosts
from quorate_testing.sim.faults.membership import MembershipChanges
from quorate_testing.sim.faults.schedule import Faults
from quorate_testing.sim.leaks.check import check_leaks, start_redis_servers
from quorate_testing.sim.leases.run import LeaseSimulation
from quorate_testing.sim.limits.run import LimitSimulation
from quorate_testing.sim.machine.pages import with_page_fanout
from quorate_testing.sim.machine.slow_reads import has_slow_reads
from quorate_testing.sim.mixed.run import MixedSimulation
from quorate_testing.sim.moves.run import MoveSimulation
from quorate_testing.sim.mutants.registry import planted
from quorate_testing.sim.observers.observer import Observer
from quorate_testing.sim.one_fault.claims import ClaimSimulation
from quorate_testing.sim.one_fault.dead_hosts import SpareSimulation
from quorate_testing.sim.one_fault.last_host import LastHostSimulation
from quorate_testing.sim.one_fault.locks import LockSimulation
from quorate_testing.sim.one_fault.run import OneFaultSimulation
from quorate_testing.sim.one_fault.sick_hosts import SickHostSimulation
from quorate_testing.sim.one_fault.sides import SideSimulation
from quorate_testing.sim.one_fault.wrong_clocks import ClockSimulation
from quorate_testing.sim.one_key.run import OneKeySimulation
from quorate_testing.sim.peak.front_ends import start_idle_servers
from quorate_testing.sim.peak.run import PeakSimulation
from quorate_testing.sim.several_keys.run import SeveralKeysSimulation
from quorate_testing.sim.storage.dispatcher import Keyspace
from quorate_testing.sim.storage.verdict import RunChecker
from quorate_testing.sim.storage.workload import Workload
from quorate_testing.sim.tables.run import TableSimulation
from quorate_testing.sim.transactions.phases import Phases
from quorate_testing.sim.transactions.run import TransactionSimulation
from quorate_testing.sim.workers.run import WorkerSimulation

__all__ = ["Outcome", "SimOptions", "Simulation", "run"]

BOOT_LIMIT_MS = 10_000
SETTING_LIMIT_MS = 15_000
"""Time limit for a healthy cluster to change a bucket. A plan takes a few round trips between regions."""
HEAL_LIMIT_MS = 25_000
HANDOFF_LIMIT_MS = 15_000
"""Time limit for delivering all hints, once the cluster is healthy."""
TREES_LIMIT_MS = 5_000
"""Time limit for all hash trees to be ready, once the cluster is healthy."""
BOOTSTRAP_LIMIT_MS = 90_000
"""Time limit for every node to serve all its partitions, once all hints are delivered."""
VOTES_LIMIT_MS = 60_000
"""Time limit for all replicas of `conflicts=none` keys to vote again, once they have bootstrapped."""
REPAIR_LIMIT_MS = 90_000
"""Time limit for replicas to converge without reads, once all hints are delivered."""
DRAIN_MS = 2_500
"""Time for all requests in flight to end, and for lost writes to other regions to become hints."""
READ_SWEEPS_MAX = 6
"""Maximum number of times that all keys are read at the end, until their replicas agree."""
READ_SWEEP_PAUSE_MS = 1_500
VIOLATIONS_MAX = 50
PLAN_LIMIT_MS = 180_000
"""Time limit for the current plan to finish, once the faults have stopped."""
RING_LIMIT_MS = 20_000
"""Time limit for all nodes to adopt the newest ring, once the cluster is healthy."""
DEPARTURE_LIMIT_MS = 60_000
"""Time limit for removed nodes to exit, once their plan has finished."""
STRAY_REMOVAL_LIMIT_MS = 60_000
"""Time limit for nodes to delete the records that they no longer replicate, once replicas have converged."""
POLL_STEP_MS = 50
COLLECTION_LIMIT_MS = 120_000
"""Time limit for nodes to collect all tombstones, once `grace` has elapsed."""
REPAIR_STEP_MS = 500


def run(seed: int, options: SimOptions | None = None, transcript: Callable[[str], None] | None = None) -> Outcome:
    """Simulate one cluster. `transcript` receives a line for each event. A node's exception becomes a violation."""
    options = options or SimOptions()
    with quiet_logs(), planted(options.mutant):
        simulation = simulation_of(seed, options, transcript)
        return with_leaks(simulation.run(), simulation.cluster, options)


def with_leaks(outcome: Outcome, cluster: Cluster, options: SimOptions) -> Outcome:
    """Add the check for leaks to a run that has passed, if `options` ask for it."""
    if not (options.leaks and outcome.ok):
        return outcome
    start_servers = start_idle_servers if options.workload == "peak" else start_redis_servers
    return replace(outcome, violations=check_leaks(cluster, start_servers))


def simulation_of(seed: int, options: SimOptions, transcript: Callable[[str], None] | None = None) -> AnySimulation:
    """Create the simulation for the workload that `options` name."""
    return SIMULATIONS[options.workload](seed, options, transcript)


@contextmanager
def quiet_logs() -> Iterator[None]:
    """Suppress the nodes' log messages, which would only report the injected faults."""
    logger = logging.getLogger("quorate")
    level, logger.level = logger.level, logging.CRITICAL + 1
    try:
        yield
    finally:
        logger.setLevel(level)


class Simulation:
    """One run of the storage workload, built from its seed."""

    def __init__(self, seed: int, options: SimOptions, transcript: Callable[[str], None] | None = None) -> None:
        self.seed, self.options = seed, options
        self.violations: list[Violation] = []
        streams = Streams(seed)
        self.choices = choices = choose(streams, options)
        self.loop = VirtualLoop()
        self.trace = Trace(transcript)
        self.observer = Observer()
        self.cluster = self._make_cluster(streams)
        availability = Availability(self.cluster) if set(options.faults) <= {ONE_DOWN} else None
        self.workload = self._make_workload(streams, availability)
        self.faults = Faults(self.cluster, self.workload, streams, self.trace, options.faults, options.skipped)
        self.changes = MembershipChanges(self.cluster, self.faults, streams)
        self.bucket_changes = BucketChanges(self.cluster, self.faults, streams, choices.register_clients > 0)
        self.dead_hosts = DeadHosts(self.cluster, self.faults, self.changes) if DEAD_HOST in options.faults else None
        self.changing = MEMBERSHIP in self.faults.enabled
        """True if the run may have membership changes."""
        self.planning = self.changing or PROPERTIES in self.faults.enabled
        """True if the run may have plans."""
        self.judge = RunChecker(self.cluster, self.workload, self.changes, self.observer, choices, self.changing)
        if availability is not None:
            self.faults.processes.on_victim = lambda number: setattr(availability, "victim", number)
        self.fence_check = FenceCheck(self.cluster)
        self._regions = regions_of(self.cluster.ring)
        self._make_hooks()

    def _make_workload(self, streams: Streams, availability: Availability | None) -> Workload:
        choices = self.choices
        keyspace = Keyspace(
            keys=self.options.keys,
            cold_keys=self.options.cold_keys,
            skewed=choices.skewed,
            large_values=choices.large_values,
            strict_buckets=choices.strict_buckets,
            changing=choices.changing,
            every_region=choices.every_region,
            databases=choices.databases,
        )
        return Workload(
            self.cluster,
            streams,
            self.trace,
            keyspace,
            availability,
            clients=choices.clients,
            ttl_clients=choices.ttl_clients,
            cell_clients=choices.cell_clients,
            register_clients=choices.register_clients,
        )

    def _make_cluster(self, streams: Streams) -> Cluster:
        choices, options = self.choices, self.options
        may_upgrade = LARGE_HOST in options.faults and DEAD_HOST not in options.faults
        upgrades = may_upgrade and streams.stream("upgrade").chance(0.5)
        return Cluster(
            nodes=choices.nodes,
            defaults=choices.defaults,
            loop=self.loop,
            streams=streams,
            trace=self.trace,
            observer=self.observer,
            options=with_page_fanout(choices.options_of_nodes, options.small_pages),
            layout=choices.layout,
            grows=choices.grows,
            may_be_old=True,
            level=options.level or (FEATURE_LEVEL_MIN if upgrades else 0),
            slow_reads=has_slow_reads(streams, options),
        )

    def _make_hooks(self) -> None:
        """Install the checks that run during the simulation."""
        cluster, choices = self.cluster, self.choices
        one_kept = (*choices.last_write_wins, BUCKET_CHANGING)
        cluster.tombstones.last_write_wins = lambda key: bucket_of_storage_key(key) in one_kept
        cluster.rings.on_newest.append(lambda before, ring: self._check_quorums())
        cluster.rings.on_newest.append(lambda before, ring: self._check_placement())
        if choices.layout.regions:
            cluster.rings.on_newest.append(lambda before, ring: self._note_regions(regions_of(ring)))
        self._check_placement()
        cluster.on_ending = self._on_process_ending
        self.observer.on_hint_removed = self._on_hint_removed

    def _note_regions(self, regions: list[str]) -> None:
        """Record in the history any region that has joined. Called when a plan begins or ends."""
        cluster, history = self.cluster, self.workload.history
        for region in regions:
            if region not in self._regions:
                source = cluster.replicas(cluster.locate(*self.judge.names()[0]), region)[0]
                history.joined[region] = cluster.loop.now_us, cluster.machines[source].own.region
        self._regions = regions

    def run(self) -> Outcome:
        try:
            self._run_phases()
        except Exception as error:
            frames = [frame for frame in traceback.extract_tb(error.__traceback__) if "quorate" in frame.filename]
            where = " < ".join(f"{frame.name}:{frame.lineno}" for frame in reversed(frames[-4:]))
            self._report_violation("exception", f"{type(error).__name__}: {error} ({where})")
        return Outcome(
            seed=self.seed,
            trace_hash=self.trace.digest(),
            events=self.trace.events,
            virtual_ms=self.loop.now_us // 1000,
            durability=self.cluster.defaults.durability,
            operations=dict(sorted(self.workload.counts.items())),
            faults=dict(sorted(self.faults.scene.counts.items())),
            violations=self.all_violations()[:VIOLATIONS_MAX],
            reached=self._reached_counts(),
            nodes=self.choices.nodes,
            occurred=list(self.faults.scene.injected_names),
        )

    def names(self) -> list[tuple[bytes, bytes]]:
        """(bucket, key) of the keys that clients use."""
        return self.judge.names()

    def all_violations(self) -> list[Violation]:
        """Return the violations so far."""
        cluster = self.cluster
        found = self.observer.violations + cluster.tombstones.violations + cluster.rings.violations
        return (
            found
            + self.workload.violations
            + self.changes.violations
            + self.judge.violations
            + self.fence_check.violations
            + self.violations
        )

    def advance(self, milliseconds: float) -> None:
        """Advance virtual time by `milliseconds`."""
        self.loop.run_until(self.loop.now_us + int(milliseconds * 1000))

    def wait_until(self, condition: Callable[[], bool], limit_ms: int, step_ms: int = POLL_STEP_MS) -> bool:
        """Advance time until `condition()` is true. Returns False if the limit passes first."""
        for _ in range(limit_ms // step_ms):
            if condition():
                return True
            self.advance(step_ms)
        return condition()

    def _report_violation(self, check: str, message: str) -> None:
        self.violations.append(Violation(check, message))

    def _reached_counts(self) -> dict[str, int]:
        sums = self.cluster.counters()
        sums["fenced by their disks"] = self.fence_check.fenced
        sums["siblings collected"] = self.cluster.tombstones.collected
        add_counts(sums, self.changes.counts)
        add_counts(sums, self.bucket_changes.counts)
        add_counts(sums, self.judge.counts)
        return dict(sorted(sums.items()))

    def _run_phases(self) -> None:
        for number in self.cluster.machines:
            self.cluster.start(number)
        if not self.wait_until(self.cluster.whole, BOOT_LIMIT_MS):
            self._report_violation("heal", "the cluster did not start")
            return
        self._set_buckets()
        with self._hosts_dying(self.dead_hosts) if self.dead_hosts else nullcontext():
            self._run_load()
        if not self.wait_until(self.changes.is_settled, PLAN_LIMIT_MS, REPAIR_STEP_MS):
            self._report_violation("plan", f"a plan did not finish: {self._pending_transfers()}")
            return
        if not self.wait_until(self.cluster.whole, HEAL_LIMIT_MS):
            self._report_violation("heal", "not all nodes are up and connected after the faults have stopped")
            return
        if self.planning:
            self._await_membership()
        if not self.wait_until(lambda: not self.cluster.copies.hint_counts(), HANDOFF_LIMIT_MS):
            left = self.cluster.copies.hint_counts()
            self._report_violation("hint", f"hints were not delivered (member: hints): {left}")
        if not self.wait_until(lambda: not self.cluster.bootstrap(), BOOTSTRAP_LIMIT_MS, REPAIR_STEP_MS):
            message = f"stores are still bootstrapping or fenced (member: partitions): {self.cluster.bootstrap()}"
            self._report_violation("heal", message)
        if not self.wait_until(self.judge.replicas_agree, REPAIR_LIMIT_MS, REPAIR_STEP_MS):
            self._report_violation(Check.CONVERGENCE, f"replicas did not converge: {self.judge.differing_keys()}")
        if not self.wait_until(self._all_replicas_vote, VOTES_LIMIT_MS, REPAIR_STEP_MS):
            self._report_violation("heal", "some replicas of conflicts=none keys did not resume voting")
        if self.planning and not self.wait_until(
            lambda: not self.judge.stray_records(), STRAY_REMOVAL_LIMIT_MS, REPAIR_STEP_MS
        ):
            self._report_violation(
                Check.CONVERGENCE, f"former replicas did not delete their copies: {self.judge.stray_records()[:5]}"
            )
        if self.choices.next_day:
            self._let_grace_elapse()
        self._read_consensus_keys()
        self._read_until_converged()
        if not self.wait_until(self.judge.trees_ready, TREES_LIMIT_MS):
            self._report_violation(Check.HASH_TREES, "not all hash trees are ready although the cluster is healthy")
        self.judge.judge()

    def _run_load(self) -> None:
        """Run clients, operators and faults. In some seeds, the clients then continue alone for a while."""
        self.workload.start()
        self.faults.start()
        if self.changing and (self.dead_hosts is None or self.dead_hosts.has_operator):
            self.changes.start()
        self.bucket_changes.start()
        self.advance(max(0.0, self.options.seconds * 1000 - self.choices.calm_ms))
        self.changes.stop()
        self.bucket_changes.stop()
        self.faults.stop()
        self.advance(self.choices.calm_ms)
        self.workload.stop()
        self.advance(DRAIN_MS + (FAR_TIMEOUT_MS if self.choices.layout.regions else 0))

    @contextmanager
    def _hosts_dying(self, dead_hosts: DeadHosts) -> Iterator[None]:
        dead_hosts.turn_on()
        self.wait_until(lambda: bool(self.cluster.rings.newest.metadata.auto_replace.delay_s), SETTING_LIMIT_MS)
        dead_hosts.start()
        yield
        self.wait_until(lambda: not dead_hosts.is_waiting(), CALM_WAIT_MS)
        dead_hosts.revive_unless_replaced()
        self.advance(DRAIN_MS)

    def _await_membership(self) -> None:
        """Wait until all members use the newest ring and its addresses, and all removed nodes have exited."""
        cluster = self.cluster

        def behind() -> list[int]:
            nodes = [(number, cluster.machines[number].node) for number in cluster.awaited_members()]
            return [n for n, node in nodes if node is None or node.view.version != cluster.ring.version]

        def remaining() -> list[int]:
            departed = [one.number for one in cluster.ring.departed]
            gone = [(number, machine.node) for number, machine in cluster.machines.items() if number in departed]
            return [n for n, node in gone if node is not None and not node.read_only_mode.reason]

        if not self.wait_until(lambda: not behind() and not self.changes.moved_members(), RING_LIMIT_MS):
            moved = self.changes.moved_members()
            message = f"{behind()} do not use ring version {cluster.ring.version}, or {moved} have moved"
            self._report_violation("plan", message)
        if not self.wait_until(lambda: not remaining(), DEPARTURE_LIMIT_MS):
            self._report_violation("plan", f"{remaining()} were removed, but did not exit")
        for number, machine in cluster.machines.items():
            if machine.is_removed and machine.up:
                cluster.kill(number)

    def _pending_transfers(self) -> object:
        """Return a member's report of the transfers that the current plan is waiting for."""
        found: list[object] = []
        for number in self.cluster.awaited_members():
            machine = self.cluster.machines.get(number)
            if machine is not None and machine.ready and machine.node is not None:
                machine.node.admin.progress.transfers(found.append)
                self.advance(3_000)
                return found
        return "no member is running"

    def _set_buckets(self) -> None:
        """Give each bucket the settings that the seed has chosen."""
        node = self.cluster.machines[1].node
        assert node is not None
        registers = [BUCKET_REGISTERS] if self.choices.register_clients else []
        for bucket in dict.fromkeys([*[bucket for bucket, _ in self.judge.names()], *registers]):
            changes = {"strict": "true" if bucket in self.choices.strict_buckets else "false"}
            if bucket in self.choices.last_write_wins:
                changes["conflicts"] = "lww"
            if bucket == BUCKET_REGISTERS:
                changes = {"conflicts": "none", **read_lease_setting(self.cluster)}
            if bucket in self.choices.every_region:
                changes["w"] = "each"
            if bucket == BUCKET_EXPIRING:
                changes["ttl"] = "3"
            changes |= self.cluster.placement_of(bucket.decode())
            answers: list[Admin | Failure] = []
            node.admin.set_bucket(bucket, changes, answers.append)
            self.wait_until(lambda answers=answers: bool(answers), SETTING_LIMIT_MS)  # type: ignore[misc]
            if not answers or isinstance(answers[0], Failure):
                self._report_violation("heal", f"a healthy cluster failed to change a bucket: {answers}")

    def _check_quorums(self) -> None:
        """Run the handover check for a new ring, while clients are sending requests."""
        if self.planning and self.workload.issuing:
            self.violations += check_quorums(self.cluster, self.workload.history, self.bucket_changes.moved)

    def _check_placement(self) -> None:
        metadata = self.cluster.rings.newest.metadata
        self.violations += check_placement(metadata.ring, metadata.buckets.properties(DEFAULTS).n)
        self.violations += check_copies(metadata)

    def _on_process_ending(self, machine: Machine) -> None:
        if not machine.broken:  # After a failed write, the trees may include records that the disk lacks.
            self.judge.check_trees(machine, "before its process ended")

    def _on_hint_removed(self, member: int, home: int, stored_key: bytes, clock: VersionVector) -> None:
        """Check that a deleted hint was durable on its target replica, or on all other replicas of the key."""
        targets = self.cluster.rings.targets(home, stored_key, self.cluster.machines[member].own.region)
        if self.cluster.machines[member].is_removed:
            # A node that has left does not wait for unreachable replicas. So its hint counts as delivered once any
            # replica has it.
            targets += [[keeper] for keeper in self.cluster.rings.all_replicas(stored_key)]
        if not any(all(self._replica_holds(target, stored_key, clock) for target in wanted) for wanted in targets):
            message = f"n{member} removed its hint of {stored_key!r} for n{home}, and {targets} do not hold it: {clock}"
            self._report_violation("hint", message)
        if not self.cluster.copies.replica_holds(home, stored_key, clock):
            self.cluster.copies.redirected.setdefault(stored_key, []).append((home, clock))

    def _replica_holds(self, home: int, stored_key: bytes, clock: VersionVector) -> bool:
        """True if this replica durably holds all of `clock`, or has lost its disk since it did."""
        cluster = self.cluster
        if cluster.tombstones.covers(stored_key, clock):
            return True  # An old hint, on a disk that was rolled back.
        return cluster.lost_recently(home, stored_key) or cluster.copies.replica_holds(home, stored_key, clock)

    def _let_grace_elapse(self) -> None:
        """Let `grace` elapse with all replicas present and equal, and check that every tombstone is collected.

        The first jump stops just short of `grace`, when most tombstones must still be kept.
        """
        self.advance(COLLECT_QUIET_MS)
        grace_ms = self.choices.options_of_nodes.grace_ms
        self.cluster.pass_days(grace_ms - 2 * GRACE_MARGIN_MS)
        self.advance(2 * SWEEP_INTERVAL_MS + COLLECT_QUIET_MS)
        self.cluster.pass_days(grace_ms)
        if not self.wait_until(lambda: not self.judge.collectable_records(), COLLECTION_LIMIT_MS, REPAIR_STEP_MS):
            self._report_violation(Check.TOMBSTONES, f"never collected: {self.judge.collectable_records()}")

    def _all_replicas_vote(self) -> bool:
        """True if every replica of every `conflicts=none` key votes."""
        cluster = self.cluster
        keys = [cluster.locate(*name) for name in self.workload.registers.names]
        nodes = [cluster.machines[number].node for number in cluster.awaited_members()]
        return all(node is not None and not any(map(node.router.abstention.covers, keys)) for node in nodes)

    def _read_consensus_keys(self) -> None:
        """Read every `conflicts=none` key once more, to check that acknowledged writes survived."""
        registers, loop, numbers = self.workload.registers, self.loop, self.cluster.awaited_members()
        for index, name in enumerate(registers.names):
            node = self.cluster.machines[numbers[index % len(numbers)]].node
            assert node is not None

            def on_read(
                answer: GetResult | Failure, name: tuple[bytes, bytes] = name, invoked_us: int = loop.now_us
            ) -> None:
                if isinstance(answer, GetResult):
                    registers.read(self.cluster.locate(*name), answer, invoked_us, loop.now_us)
                else:
                    self._report_violation("heal", f"a read of {name} after healing failed: {answer.message}")

            node.get(GetRequest(*name, 0, 1_000), on_read)
        self.advance(READ_SWEEP_PAUSE_MS if registers.names else 0)

    def _read_until_converged(self) -> None:
        """Read every key from all replicas, through different nodes in each round, until the replicas agree."""
        failures: list[str] = []
        for turn in range(READ_SWEEPS_MAX):
            failures = self._read_all_keys(turn)
            if not failures and self.judge.replicas_agree():
                return
        if self.choices.layout.regions and not failures:  # A read repairs only the replicas of its own region.
            self.wait_until(self.judge.replicas_agree, REPAIR_LIMIT_MS, REPAIR_STEP_MS)
        self.violations += [Violation("heal", f"a read after healing failed: {failure}") for failure in failures]

    def _read_all_keys(self, turn: int) -> list[str]:
        """Get every key with r=n, and wait for the read repairs. Returns the failures."""
        failures: list[str] = []
        numbers = self.cluster.awaited_members()
        answered: list[GetResult | Failure] = []
        names = self.judge.names()
        for index, (bucket, key) in enumerate(names):
            node = self.cluster.machines[numbers[(index + turn) % len(numbers)]].node
            assert node is not None
            region = self.cluster.machines[node.ports.number].own.region
            replicas = self.cluster.replicas(self.cluster.locate(bucket, key), region)
            node.get(GetRequest(bucket, key, len(replicas), 1_000), answered.append)
        self.advance(READ_SWEEP_PAUSE_MS)
        failures += [f"{answer.kind}: {answer.message}" for answer in answered if isinstance(answer, Failure)]
        if len(answered) != len(names):
            failures.append(f"{len(names) - len(answered)} reads were not answered at all")
        return failures


AnySimulation = (
    Simulation
    | MixedSimulation
    | Phases[Any]
    | BucketSimulation
    | ChannelSimulation
    | SeveralKeysSimulation
    | WorkerSimulation
    | OneFaultSimulation
    | PeakSimulation
)
SIMULATIONS: dict[str, Callable[[int, SimOptions, Callable[[str], None] | None], AnySimulation]] = {
    "storage": Simulation,
    "mixed": MixedSimulation,
    "transactions": TransactionSimulation,
    "buckets": BucketSimulation,
    "tables": TableSimulation,
    "limits": LimitSimulation,
    "leases": LeaseSimulation,
    "several-keys": SeveralKeysSimulation,
    "moves": MoveSimulation,
    "channels": ChannelSimulation,
    "workers": WorkerSimulation,
    "one-key": OneKeySimulation,
    "one-fault": OneFaultSimulation,
    "claims": ClaimSimulation,
    "locks": LockSimulation,
    "sides": SideSimulation,
    "spares": SpareSimulation,
    "sick-host": SickHostSimulation,
    "clocks": ClockSimulation,
    "last-host": LastHostSimulation,
    "peak": PeakSimulation,
}
