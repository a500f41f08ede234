"""One run of the transactions workload: clients under every fault, healing, and a last read of all keys."""

from collections.abc import Callable
from functools import partial
from typing import Final

from quorate.base.failure import Failure
from quorate.base.keyspace import split_name
from quorate.interface.membership import Remedy
from quorate.interface.store import Admin
from quorate.values.consensus.records import is_being_written
from quorate.values.expiry.key_epochs import has_live_value
from quorate_testing.sim.base.fault_kinds import BLACKOUT
from quorate_testing.sim.base.history import Violation
from quorate_testing.sim.base.options import SimOptions
from quorate_testing.sim.cluster.cluster import read_lease_setting
from quorate_testing.sim.mixed.operator import Stuck
from quorate_testing.sim.transactions.backups import Backup, BackupRun
from quorate_testing.sim.transactions.blackouts import Blackouts
from quorate_testing.sim.transactions.dialogue import Dialogue, Table
from quorate_testing.sim.transactions.features import BACKUP, CONVERSION, FORCE, HISTORY
from quorate_testing.sim.transactions.history import CHECK_NAME, HistoryRun
from quorate_testing.sim.transactions.load import Load
from quorate_testing.sim.transactions.phases import WAIT_LIMIT_MS, Phases

SHARES_BY_FEATURE: Final = {BACKUP: 0.3, CONVERSION: 0.15, FORCE: 0.5}
"""The share of the seeds that have each feature, if the options name none."""
HISTORY_SHARE: Final = 0.2
SAMPLED_SECONDS: Final = 2
"""The number of seconds that are restored if the seed, and not the options, has chosen a history."""
BACKUP_INTERVAL_S: Final = 2.5
FORCE_BUCKET_SUFFIX: Final = "-last"


class TransactionSimulation(Phases[Load]):
    """One run of the transactions workload, built from its seed."""

    def __init__(self, seed: int, options: SimOptions, transcript: Callable[[str], None] | None = None) -> None:
        super().__init__(seed, options, transcript, partial(Load, features=options.features), as_redis_share=0.2)
        self._has_blackouts = BLACKOUT in options.faults
        # No backups with blackouts: a backup may hold writes that a later blackout destroys.
        self._backs_up = self._has_feature(BACKUP) and not self._has_blackouts
        self._backups: list[BackupRun] = []
        rng = self.cluster.streams.stream("keeps a history")
        is_wanted = HISTORY in options.features or (not options.features and rng.chance(HISTORY_SHARE))
        can_keep = not self._has_blackouts and not options.leaks
        self._history = HistoryRun(self.cluster, self.load, rng) if is_wanted and can_keep else None

    def _has_feature(self, feature: str) -> bool:
        return (
            feature in self.options.features if self.options.features else self._rng.chance(SHARES_BY_FEATURE[feature])
        )

    def boot(self) -> None:
        for number in self.cluster.machines:
            self.cluster.start(number)
        self.wait(self._is_cluster_settled, "the cluster did not start")
        if defaults := self.cluster.placement_of(""):
            self._operator.set_bucket("", **defaults)
            self._await_operator_requests()
        self._create_buckets("")
        for scenario in self.load.scenarios:
            if not self._run_dialogue_and_wait(scenario.set_up()):
                raise Stuck(f"a healthy cluster failed to write {scenario.keys}")
        if self._history is not None:
            self._history.turn_on(self._operator)
            self._await_operator_requests()
        if self._choices.next_day:  # Skip days, so that tombstones are collected while their keys are in use.
            self.cluster.pass_days(2 * self.cluster.options.grace_ms)

    def _create_buckets(self, suffix: str) -> None:
        for bucket in self.load.table.buckets:
            settings = self.cluster.placement_of(bucket) | read_lease_setting(self.cluster)
            self._operator.set_bucket(bucket + suffix, conflicts="none", **settings)
            self._await_operator_requests()

    def _schedule(self) -> None:
        if self._has_blackouts:
            self._allow_blackouts()
        if self._backs_up:
            self._schedule_backups()
        if self._history is not None:
            self._history.start()

    def _schedule_backups(self) -> None:
        seconds = self.options.seconds
        # Also back up just after a commit, because a backup at a random time rarely finds committed intents.
        if BACKUP in self.options.features:
            self._coordinator_faults.on_fault_after_commit = lambda act: self._backups.append(
                BackupRun(self._faults.scene, act)
            )
        for number in range(1, 1 + max(1, int(seconds / BACKUP_INTERVAL_S))):
            at_ms = 1000 * min(seconds, BACKUP_INTERVAL_S) * (number - self._rng.random())
            self.loop.after_ms(at_ms, partial(self._begin_backup, f"s{number}"))

    def _allow_blackouts(self) -> None:
        self._faults.leave_out(BLACKOUT)
        blackouts, usual = Blackouts(self._faults, self.load.table), self.load.on_transaction
        # Flush the disks: some scenarios start with a single-key write that must survive a blackout.
        for machine in self.cluster.machines.values():
            machine.disk.write_back()

        def on_transaction(number: int) -> None:
            usual(number)
            blackouts.on_transaction()

        self.load.on_transaction = on_transaction

    def _begin_backup(self, name: str) -> None:
        """Start a backup when the next transaction arrives, so that it overlaps transactions in progress."""
        scene, usual = self._faults.scene, self._coordinator_faults.on_transaction

        def begin(number: int) -> None:
            self.load.on_transaction = usual
            usual(number)
            if act := scene.fault_named(name):
                self.loop.after_ms(act.rng.exponential(3.0), lambda: self._backups.append(BackupRun(scene, act)))

        self.load.on_transaction = begin

    def _heal(self) -> None:
        if self._history is not None:
            self._history.stop()
            self.loop.after_ms(1_500, self._history.finish)
            self.loop.run_until(self.loop.now_us + 1_500_000)
        self.wait(lambda: not self.load.turns_in_flight, "a request was never answered")
        converted = self._rng.choice(self.load.table.buckets)
        if self._has_feature(CONVERSION):  # Convert now, while the faults' unfinished transactions remain.
            for conflicts in ("lww", "none"):
                self._faults.scene.trace_action(None, "conversion", f"{converted} gets conflicts={conflicts}")
                self._operator.convert(converted, conflicts)
                self._await_operator_requests()
        self.wait(
            lambda: self._membership_changes.is_settled() and self._is_cluster_settled(), "the cluster did not settle"
        )

    def _run_checks(self) -> None:
        # In half of the runs, the nodes must finish interrupted transactions before any read prompts them to.
        if self._rng.chance(0.5):
            self._check_no_intents_remain()
        self._audit_scenarios(self.load.table)
        backups = [run.backup for run in self._backups if run.backup is not None]
        if backups:  # Prefer a backup that contains a half-finished transaction.
            self._restore(max(backups, key=lambda backup: sum(map(is_being_written, backup.bodies.values()))))
        if self._history is not None:
            self._restore_seconds(self._history)
        self._check_no_intents_remain()
        if self._has_feature(FORCE) and not self.options.leaks:  # That check needs a healthy cluster.
            self._lose_all_but_one_member()

    def _lose_all_but_one_member(self) -> None:
        """Cut off one member during the first transaction in new buckets, and reconnect it briefly, so that it may have
        only part of the writes. Then destroy all other members."""
        cluster, rng, keys = self.cluster, self._rng, self.load.table.spread_keys("late", 6)
        self._create_buckets(FORCE_BUCKET_SUFFIX)
        survivor, *lost = rng.sample(cluster.awaited_members(), len(cluster.awaited_members()))
        if not lost:
            return
        links = [link for number in lost for link in ((survivor, number), (number, survivor))]
        for link in links:
            cluster.network.block(*link)
        mset = self.load.table.command("MSET", *[word for key in keys for word in (key, "1")])
        self.load.run_dialogue(lost[0], mset, lambda _: None, FORCE_BUCKET_SUFFIX)
        self.loop.run_until(self.loop.now_us + int(1000 * rng.uniform(0.0, 8_000.0)))
        for link in links:
            cluster.network.unblock(*link)
        self.loop.run_until(self.loop.now_us + int(1000 * rng.uniform(0.0, 3_000.0)))
        self._force(survivor, lost, [key.replace(":", f"{FORCE_BUCKET_SUFFIX}:") for key in keys])

    def _force(self, survivor: int, lost: list[int], keys: list[str]) -> None:
        """Remove the `lost` members with `force`, which also deletes all other `conflicts=none` buckets. Check that it
        is refused, or else keeps all of `keys` or none."""
        cluster, replies = self.cluster, list[Admin | Failure]()
        for number in lost:
            cluster.machines[number].is_removed = cluster.copies.removed_members[number] = True
            cluster.kill(number)
        node = cluster.machines[survivor].node
        assert node is not None, "the cluster is at rest"
        buckets = node.view.metadata.buckets.all_properties().items()
        others = [
            name.decode()
            for name, one in buckets
            if one.uses_consensus and not name.decode().endswith(FORCE_BUCKET_SUFFIX)
        ]
        node.admin.plans.force(
            [node.view.names[number] for number in lost], replies.append, remedy=Remedy(tuple(others))
        )
        self.wait(lambda: bool(replies), "a forced ring change was never answered")
        self.load.table.count("force done" if isinstance(replies[0], Admin) else "force refused")
        held = [node.storage.consensus_records.held(cluster.locate(*split_name(key.encode()))).record for key in keys]
        left = [key for key, one in zip(keys, held, strict=True) if one is not None and has_live_value(one, 0)]
        if isinstance(replies[0], Admin) and 0 < len(left) < len(keys):
            self._violations.append(Violation("force", f"of a transaction on {len(keys)} keys, only {left} are left"))

    def _audit_scenarios(self, table: Table, suffix: str = "") -> None:
        for scenario in self.load.scenarios:
            self._retry_until_done(partial(scenario.audit, table), f"{scenario.keys[:3]} cannot be read", suffix)

    def _restore_seconds(self, history: HistoryRun) -> None:
        covered = history.covered()
        if HISTORY not in self.options.features:
            covered = self._rng.sample(covered, min(len(covered), SAMPLED_SECONDS))
        for place, interval in enumerate(covered):
            moment = history.roll_forward(interval)
            self._violations += [
                Violation(CHECK_NAME, f"second {moment.second}: {one}") for one in history.wrong_notes(moment)
            ]
            self._restore(moment.backup, f"-at{place}", (moment.second, moment.ended_us))
            self.load.table.count("seconds restored")
            if len(interval.spans) < len(interval.spans[0].standing.replication.ring.members):
                self.load.table.count("seconds restored without a member")

    def _restore(self, backup: Backup, suffix: str = "-restored", second: tuple[int, int] | None = None) -> None:
        """Load the backup into new buckets, and check those. `second` is for `Table.restored_second`."""
        self._create_buckets(suffix)
        self._operator.begin_restore(
            self.load.table.buckets[0] + suffix,
            [(key, body) for (_, key), body in backup.bodies.items()],
        )
        self._await_operator_requests()
        for bucket in self.load.table.buckets:
            self._operator.restore(bucket + suffix, backup.restored_records(bucket), backup.pages)
        self._await_operator_requests()
        table = Table(self.load.table.now_us, backup.began_us)
        table.restored_second = second
        self._audit_scenarios(table, suffix)
        self._violations += table.violations
        self._faults.scene.trace_action(None, "backup restored", f"the one from {backup.began_us / 1000:.1f} ms")

    def _retry_until_done(self, dialogue: Callable[[], Dialogue[bool]], problem: str, suffix: str = "") -> None:
        """Repeat a dialogue until it succeeds. Replicas that have lost their disks may not vote yet."""
        limit_us = self.loop.now_us + 1000 * WAIT_LIMIT_MS
        while not self._run_dialogue_and_wait(dialogue(), suffix):
            if self.loop.now_us > limit_us:
                raise Stuck(problem)
            self.loop.run_until(self.loop.now_us + 1_000_000)

    def _run_dialogue_and_wait(self, dialogue: Dialogue[bool], suffix: str = "") -> bool:
        results: list[bool] = []
        ready = [number for number in self.cluster.awaited_members() if self.cluster.machines[number].ready]
        self.load.run_dialogue(self._rng.choice(ready), dialogue, results.append, suffix)
        self.wait(lambda: bool(results), "a request was never answered")
        return results[0]
