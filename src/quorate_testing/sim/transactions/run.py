"""One run of the transactions workload: clients under every fault, healing, and a last read of all keys."""

from __future__ import annotations

import traceback
from collections.abc import Callable
from functools import partial
from typing import Final

from quorate.core.registers import is_being_written
from quorate_testing.sim.changes import Changes
from quorate_testing.sim.cluster import Cluster, add_counts, counters_of
from quorate_testing.sim.faults.kinds import MEMBERSHIP
from quorate_testing.sim.faults.schedule import Faults
from quorate_testing.sim.history import Violation
from quorate_testing.sim.loop import VirtualLoop
from quorate_testing.sim.mixed.operator import Operator, Stuck
from quorate_testing.sim.observer import Observer
from quorate_testing.sim.options import Outcome, SimOptions
from quorate_testing.sim.pages import paging
from quorate_testing.sim.random_streams import Streams
from quorate_testing.sim.swarm import choose
from quorate_testing.sim.trace import Trace
from quorate_testing.sim.transactions.backups import Backup, BackupRun
from quorate_testing.sim.transactions.deaths import Deaths
from quorate_testing.sim.transactions.dialogue import BUCKETS, Dialogue, Table
from quorate_testing.sim.transactions.leftovers import leftovers
from quorate_testing.sim.transactions.load import Load
from quorate_testing.sim.tuning import Tuning

LIMIT_MS: Final = 180_000
"""Of each wait for a cluster without faults."""
VIOLATIONS_MAX: Final = 20
BACKUP_SHARE: Final = 0.3
CONVERSION_SHARE: Final = 0.15
"""Both are shares of the seeds."""
BACKUP_INTERVAL_S: Final = 2.5
RESTORED: Final = "-restored"


class TransactionSimulation:
    """The parts of one run, put together from its seed."""

    def __init__(self, seed: int, options: SimOptions, transcript: Callable[[str], None] | None = None) -> None:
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
            options=paging(choices.options_of_nodes, options.small_pages),
            layout=choices.layout,
            table=choices.table,
            level=options.level,
        )
        self.load = Load(cluster, streams, self.trace, options.clients)
        self._faults = Faults(cluster, self.load, streams, self.trace, options.faults, options.skipped)
        self._changes = Changes(cluster, self._faults, streams)
        self._tuning = Tuning(cluster, self._faults, streams, registers=True)
        self._operator = Operator(cluster)
        self._deaths = Deaths(self._faults, self.load, streams.stream("deaths"), options.faults)
        self.load.on_transaction = self._deaths.on_transaction
        self._backs_up = self._rng.chance(BACKUP_SHARE)
        self._backups: list[BackupRun] = []
        self._violations: list[Violation] = []

    def names(self) -> list[tuple[bytes, bytes]]:
        """(bucket, key) of the keys that clients have used so far."""
        return self.load.names()

    def found(self) -> list[Violation]:
        return self.cluster.rings.violations + self.load.table.violations + self._violations

    def run(self) -> Outcome:
        try:
            self.boot()
            self._disturb()
            self._heal()
            self._judge()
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
            violations=self.found()[:VIOLATIONS_MAX],
            reached=self._reached(),
            nodes=self._choices.nodes,
            occurred=list(self._faults.scene.happened),
        )

    def _reached(self) -> dict[str, int]:
        sums = dict(self.cluster.reached)
        for machine in self.cluster.machines.values():
            if machine.node is not None:
                add_counts(sums, counters_of(machine.node))
        for counts in (self._changes.counts, self._tuning.counts, self._deaths.counts):
            add_counts(sums, counts)
        return dict(sorted(sums.items()))

    def boot(self) -> None:
        """Start the nodes, create the buckets, and write the first values."""
        for number in self.cluster.machines:
            self.cluster.start(number)
        self.wait(self._is_steady, "the cluster does not come up")
        self._create_buckets("")
        for game in self.load.games:
            if not self._converse(game.opening()):
                raise Stuck(f"a healthy cluster does not write {game.keys}")
        if self._choices.next_day:  # The first tombstones are collected while transactions use their keys.
            self.cluster.pass_days(2 * self.cluster.options.grace_ms)

    def _create_buckets(self, suffix: str) -> None:
        for bucket in BUCKETS:
            self._operator.set_bucket(bucket + suffix, conflicts="none")
            self._await_orders()

    def _await_orders(self) -> None:
        try:
            self.wait(lambda: not self._operator.pending and self._is_steady(), "an order is never done")
        except Stuck as stuck:
            raise Stuck(f"{stuck}: {self._operator.last_failure}") from None

    def _disturb(self) -> None:
        self.load.start()
        self._faults.start()
        if MEMBERSHIP in self._faults.enabled:
            self._changes.start()
        self._tuning.start()
        for number in range(1, 1 + int(self.options.seconds / BACKUP_INTERVAL_S)) if self._backs_up else ():
            at_ms = 1000 * BACKUP_INTERVAL_S * (number - self._rng.random())
            self.loop.after_ms(at_ms, partial(self._begin_backup, f"s{number}"))
        self.loop.run_until(self.loop.now_us + int(1_000_000 * self.options.seconds))
        for part in (self._changes, self._tuning, self.load, self._faults):
            part.stop()

    def _begin_backup(self, name: str) -> None:
        """With the next transaction, so that some are under way."""
        scene, usual = self._faults.scene, self._deaths.on_transaction

        def begin(number: int) -> None:
            self.load.on_transaction = usual
            usual(number)
            if act := scene.occurrence(name):
                self.loop.after_ms(act.rng.exponential(3.0), lambda: self._backups.append(BackupRun(scene, act)))

        self.load.on_transaction = begin

    def _heal(self) -> None:
        self.wait(lambda: not self.load.under_way, "a request is never answered")
        converted = self._rng.choice(BUCKETS)
        if self._rng.chance(CONVERSION_SHARE):  # The faults have just ended, so intents and marks are left.
            for conflicts in ("lww", "none"):
                self._faults.scene.note(None, "conversion", f"{converted} gets conflicts={conflicts}")
                self._operator.convert(converted, conflicts)
                self._await_orders()
        self.wait(lambda: self._changes.settled() and self._is_steady(), "the cluster does not come to rest")

    def _judge(self) -> None:
        if self._rng.chance(0.5):  # No read helps the nodes to finish what the faults have left.
            self._check_leftovers()
        self._audit(self.load.table)
        backups = [run.backup for run in self._backups if run.backup is not None]
        if backups:  # Preferably one that has caught a transaction half-way.
            self._restore(max(backups, key=lambda backup: sum(map(is_being_written, backup.bodies.values()))))
        self._check_leftovers()

    def _audit(self, table: Table, suffix: str = "") -> None:
        for game in self.load.games:
            self._insist(partial(game.audit, table), f"{game.keys[:3]} cannot be read", suffix)

    def _restore(self, backup: Backup) -> None:
        """Load the backup into new buckets, and check those."""
        self._create_buckets(RESTORED)
        self._operator.begin_restore(BUCKETS[0] + RESTORED, [(key, body) for (_, key), body in backup.bodies.items()])
        self._await_orders()
        for bucket in BUCKETS:
            self._operator.restore(bucket + RESTORED, backup.restored(bucket), backup.pages)
        self._await_orders()
        table = Table(self.load.table.now_us, backup.began_us)
        self._audit(table, RESTORED)
        self._violations += table.violations
        self._faults.scene.note(None, "backup restored", f"the one from {backup.began_us / 1000:.1f} ms")

    def _check_leftovers(self) -> None:
        try:
            self.wait(lambda: not leftovers(self.cluster), "")
        except Stuck:
            self._violations.append(Violation("intent", f"still stored: {leftovers(self.cluster)[:3]}"))

    def _insist(self, dialogue: Callable[[], Dialogue[bool]], problem: str, suffix: str = "") -> None:
        """Repeat a dialogue until it succeeds. Replicas that have lost their disks may not vote yet."""
        limit_us = self.loop.now_us + 1000 * LIMIT_MS
        while not self._converse(dialogue(), suffix):
            if self.loop.now_us > limit_us:
                raise Stuck(problem)
            self.loop.run_until(self.loop.now_us + 1_000_000)

    def _converse(self, dialogue: Dialogue[bool], suffix: str = "") -> bool:
        results: list[bool] = []
        ready = [number for number in self.cluster.awaited() if self.cluster.machines[number].ready]
        self.load.converse(self._rng.choice(ready), dialogue, results.append, suffix)
        self.wait(lambda: bool(results), "a request is never answered")
        return results[0]

    def wait(self, condition: Callable[[], bool], problem: str) -> None:
        """Let time pass until `condition` holds. Raises `Stuck`."""
        limit_us, step_us = self.loop.now_us + 1000 * LIMIT_MS, 2_000
        while not condition():
            if self.loop.now_us > limit_us:
                raise Stuck(problem)
            self.loop.run_until(self.loop.now_us + step_us)
            step_us = min(2 * step_us, 500_000)

    def _is_steady(self) -> bool:
        cluster = self.cluster
        if cluster.ring.transition is not None or not cluster.whole():
            return False
        nodes = [cluster.machines[number].node for number in cluster.awaited()]
        return all(node is not None and node.view.version == cluster.ring.version for node in nodes)
