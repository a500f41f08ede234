"""The phases of a run whose clients commit transactions: boot, faults, healing, and the last checks."""

import traceback
from abc import ABC, abstractmethod
from collections.abc import Callable
from typing import Final

from quorate.metadata.contents import ClusterMetadata
from quorate_testing.sim.base.fault_kinds import MEMBERSHIP
from quorate_testing.sim.base.history import Violation
from quorate_testing.sim.base.loop import VirtualLoop
from quorate_testing.sim.base.options import Outcome, SimOptions
from quorate_testing.sim.base.random_streams import Streams
from quorate_testing.sim.base.trace import Trace
from quorate_testing.sim.checks.hash_trees import check_all_trees
from quorate_testing.sim.cluster.cluster import Cluster, add_counts
from quorate_testing.sim.cluster.swarm import choose
from quorate_testing.sim.faults.bucket_settings import BucketChanges
from quorate_testing.sim.faults.membership import MembershipChanges
from quorate_testing.sim.faults.schedule import Faults
from quorate_testing.sim.machine.pages import with_page_fanout
from quorate_testing.sim.machine.slow_reads import has_slow_reads
from quorate_testing.sim.mixed.operator import Operator, Stuck
from quorate_testing.sim.observers.observer import Observer
from quorate_testing.sim.transactions.bursts import Bursts
from quorate_testing.sim.transactions.coordinator_faults import CoordinatorFaults
from quorate_testing.sim.transactions.intents import unfinished_transactions

WAIT_LIMIT_MS: Final = 180_000
"""Time limit for each wait on a cluster without faults."""
VIOLATIONS_MAX: Final = 20


class Phases[L: Bursts](ABC):
    """The phases of one run, built from its seed."""

    def __init__(
        self,
        seed: int,
        options: SimOptions,
        transcript: Callable[[str], None] | None,
        load: Callable[[Cluster, Streams, Trace, int], L],
        metadata: ClusterMetadata | None = None,
        changes: type[MembershipChanges] = MembershipChanges,
        as_redis_share: float = 0.0,
    ) -> None:
        """`metadata` replaces the first ring that the seed would choose. `as_redis_share` of the seeds found
        their cluster with `--as-redis`."""
        self.seed, self.options = seed, options
        streams = Streams(seed)
        self._rng = streams.stream("run")
        self._choices = choices = choose(streams, options)
        self.loop, self.trace, self.observer = VirtualLoop(), Trace(transcript), Observer(judges=False)
        self.cluster = cluster = Cluster(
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
            as_redis=streams.stream("as redis").chance(as_redis_share),
            metadata=metadata,
            level=options.level,
            slow_reads=has_slow_reads(streams, options),
            may_upgrade=MEMBERSHIP in options.faults,
        )
        self.load = load(cluster, streams, self.trace, options.clients)
        self._faults = Faults(cluster, self.load, streams, self.trace, options.faults, options.skipped)
        self._membership_changes = changes(cluster, self._faults, streams)
        self._bucket_changes = BucketChanges(cluster, self._faults, streams, has_consensus_bucket=True)
        self._operator = Operator(cluster)
        self._coordinator_faults = CoordinatorFaults(self._faults, self.load, streams.stream("deaths"), options)
        self.load.on_transaction = self._coordinator_faults.on_transaction
        self._violations: list[Violation] = []

    def names(self) -> list[tuple[bytes, bytes]]:
        """(bucket, key) of the keys that clients have used so far."""
        return self.load.names()

    def all_violations(self) -> list[Violation]:
        return self.cluster.rings.violations + self.load.table.violations + self._violations

    def run(self) -> Outcome:
        try:
            self.boot()
            self._run_under_faults()
            self._heal()
            self._run_checks()
            self._violations += check_all_trees(self.cluster)
        except Stuck as stuck:
            self._violations.append(Violation("heal", str(stuck)))
        except Exception as error:
            frames = [frame for frame in traceback.extract_tb(error.__traceback__) if "quorate" in frame.filename]
            where = " < ".join(f"{frame.name}:{frame.lineno}" for frame in reversed(frames[-4:]))
            self._violations.append(Violation("exception", f"{type(error).__name__}: {error} ({where})"))
        return Outcome(
            seed=self.seed,
            trace_hash=self.trace.digest(),
            events=self.trace.events,
            virtual_ms=self.loop.now_us // 1000,
            durability=self.cluster.defaults.durability,
            operations=dict(sorted(self.load.table.counts.items())),
            faults=dict(sorted(self._faults.scene.counts.items())),
            violations=self.all_violations()[:VIOLATIONS_MAX],
            reached=self._reached_counts(),
            nodes=self._choices.nodes,
            occurred=list(self._faults.scene.injected_names),
        )

    def _reached_counts(self) -> dict[str, int]:
        sums = self.cluster.counters()
        for counts in (self._membership_changes.counts, self._bucket_changes.counts, self._coordinator_faults.counts):
            add_counts(sums, counts)
        return dict(sorted(sums.items()))

    @abstractmethod
    def boot(self) -> None:
        """Start the nodes, and write the first values."""

    @abstractmethod
    def _schedule(self) -> None:
        """Schedule the operator's actions during the faults."""

    @abstractmethod
    def _heal(self) -> None: ...

    @abstractmethod
    def _run_checks(self) -> None: ...

    def _await_operator_requests(self) -> None:
        try:
            self.wait(
                lambda: not self._operator.pending and self._is_cluster_settled(), "an operator's change did not finish"
            )
        except Stuck as stuck:
            raise Stuck(f"{stuck}: {self._operator.last_failure}") from None

    def _run_under_faults(self) -> None:
        self.load.start()
        self._faults.start()
        if MEMBERSHIP in self._faults.enabled:
            self._membership_changes.start()
        self._bucket_changes.start()
        self._schedule()
        if self.cluster.upgrades:
            self.loop.after_ms(1_000 * self.options.seconds * self._rng.random(), self._operator.raise_level)
        self.loop.run_until(self.loop.now_us + int(1_000_000 * self.options.seconds))
        for part in (self._membership_changes, self._bucket_changes, self.load, self._faults):
            part.stop()

    def _check_no_intents_remain(self) -> None:
        try:
            self.wait(lambda: not unfinished_transactions(self.cluster), "")
        except Stuck:
            self._violations.append(Violation("intent", f"still stored: {unfinished_transactions(self.cluster)[:3]}"))

    def wait(self, condition: Callable[[], bool], problem: str) -> None:
        """Let time pass until `condition` holds. Raises `Stuck`."""
        limit_us, step_us = self.loop.now_us + 1000 * WAIT_LIMIT_MS, 2_000
        while not condition():
            if self.loop.now_us > limit_us:
                raise Stuck(problem)
            self.loop.run_until(self.loop.now_us + step_us)
            step_us = min(2 * step_us, 500_000)

    def _is_cluster_settled(self) -> bool:
        cluster = self.cluster
        if cluster.ring.transition is not None or not cluster.whole():
            return False
        nodes = [cluster.machines[number].node for number in cluster.awaited_members()]
        return all(node is not None and node.view.version == cluster.ring.version for node in nodes)
