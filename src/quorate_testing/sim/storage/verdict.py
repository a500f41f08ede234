"""Inspects all disks while replicas converge, and runs the checks on the history at the end.

This module changes nothing. `sim/run.py` decides how long to wait, and `sim/checks/` defines what is correct.
"""

from quorate.base.errors import DamagedRecord
from quorate.base.keyspace import bucket_of_storage_key
from quorate.base.ports import Space
from quorate.dynamo.versions.record import Record
from quorate.storage.envelope import unpack
from quorate.values.pages.layout import unpaged
from quorate_testing.sim.base.buckets import BUCKET_ELEMENTS, BUCKET_REGISTERS
from quorate_testing.sim.base.check_names import Check
from quorate_testing.sim.base.history import History, Violation, WriteEntry
from quorate_testing.sim.checks import checkers
from quorate_testing.sim.checks.changing_quorums import check_changing_buckets
from quorate_testing.sim.checks.hash_trees import check_trees
from quorate_testing.sim.checks.not_found import check_not_found
from quorate_testing.sim.checks.sessions import check_sessions
from quorate_testing.sim.checks.write_order import check_write_order
from quorate_testing.sim.cluster.cluster import Cluster, Machine
from quorate_testing.sim.cluster.swarm import Choices
from quorate_testing.sim.faults.membership import MembershipChanges
from quorate_testing.sim.observers.observer import Observer, readable_record
from quorate_testing.sim.observers.tombstones import dead_since_ms
from quorate_testing.sim.registers.from_history import measure_registers
from quorate_testing.sim.registers.metadata import check_metadata
from quorate_testing.sim.storage.element_client import check_elements
from quorate_testing.sim.storage.register_client import check_registers
from quorate_testing.sim.storage.ttl_client import check_lifetimes
from quorate_testing.sim.storage.workload import Workload


class RunChecker:
    """Runs the checks of one run, and collects their `violations`."""

    def __init__(
        self,
        cluster: Cluster,
        workload: Workload,
        changes: MembershipChanges,
        observer: Observer,
        choices: Choices,
        changing: bool,
    ) -> None:
        """`changing` is true if the membership may change in this run."""
        self._cluster = cluster
        self._workload = workload
        self._changes = changes
        self._observer = observer
        self._choices = choices
        self._membership_may_change = changing
        self.violations: list[Violation] = []
        self.counts: dict[str, int] = {}
        """Number of cases that each check inspected."""
        self._last_write_wins_until_us: dict[bytes, int] = {}
        """For each bucket, the last time at which any member used last-write-wins for it."""
        self._converting_until_us: dict[bytes, int] = {}
        """For each bucket, the last time at which any member was changing its `conflicts`."""

    # While replicas converge.

    def names(self) -> list[tuple[bytes, bytes]]:
        """(bucket, key) of all keys that the clients use."""
        workload = self._workload
        return [
            (bucket, key) for bucket in workload.buckets for key in dict.fromkeys(workload.keys + workload.cold_keys)
        ] + [*workload.element_names, *workload.registers.names]

    def differing_keys(self) -> list[tuple[bytes, bytes]]:
        """The keys whose replicas differ."""
        return [name for name in self.names() if not self._replicas_are_equal(name)]

    def replicas_agree(self) -> bool:
        """True if all replicas of every key are equal."""
        return all(self._replicas_are_equal(name) for name in self.names())

    def _replicas_are_equal(self, name: tuple[bytes, bytes]) -> bool:
        return len(set(self._replica_bodies(*name).values())) == 1

    def _replica_bodies(self, bucket: bytes, key: bytes) -> dict[int, bytes | None]:
        """Return each replica's record of a key, without its envelope."""
        stored_key = self._cluster.locate(bucket, key)
        bodies: dict[int, bytes | None] = {}
        for number in self._cluster.rings.write_replicas(stored_key):
            stored = self._cluster.stored(number, stored_key)
            try:
                bodies[number] = None if stored is None else unpack(stored_key, stored)[2]
            except DamagedRecord:
                bodies[number] = b"damaged on n%d" % number
        return bodies

    def stray_records(self) -> list[tuple[int, bytes]]:
        """Return (member, storage key) of records on members that are not their replicas."""
        cluster = self._cluster
        return [
            (number, key)
            for number in cluster.awaited_members()
            for key in cluster.machines[number].disk.keys[Space.DATA]
            if number not in cluster.rings.write_replicas(key)
        ]

    def collectable_records(self) -> list[tuple[int, bytes]]:
        """Return (member, storage key) of records with a sibling that is due for collection."""
        horizon_ms = self._cluster.earliest_wall_ms() - self._cluster.options.grace_ms
        return [
            (number, key)
            for number in self._cluster.awaited_members()
            for key, stored in self._cluster.machines[number].disk.values[Space.DATA].items()
            if (record := readable_record(key, stored)) is not None
            # A `conflicts=none` record is collected only as a whole, so never while it has elements.
            and not (record.elements and bucket_of_storage_key(key) == BUCKET_REGISTERS)
            and any(0 < dead_since_ms(sibling) < horizon_ms for sibling in record.siblings)
        ]

    def trees_ready(self) -> bool:
        """True if every member reports all its hash trees as ready."""
        partitions = len(self._cluster.ring.owners)
        nodes = [self._cluster.machines[number].node for number in self._cluster.awaited_members()]
        return all(node is not None and node.storage.trees.report()["ready"] == partitions for node in nodes)

    def check_trees(self, machine: Machine, when: str) -> None:
        """Check the hash trees of one machine now."""
        if machine.node is not None:
            self.violations += check_trees(machine.number, machine.node, machine.disk, when)

    # At the end of the run.

    def judge(self) -> None:
        """Check the whole history against the current contents of the disks."""
        writes = checkers.group_writes_by_key(self._workload.history.writes)
        rings = self._cluster.rings
        buckets = dict.fromkeys(bucket for bucket, _ in self.names())
        self._last_write_wins_until_us = {bucket: rings.last_write_wins_until_us(bucket) for bucket in buckets}
        self._converting_until_us = {bucket: rings.converting_until_us(bucket) for bucket in buckets}
        finals = {
            self._cluster.locate(bucket, key): self._check_key(bucket, key, writes) for bucket, key in self.names()
        }
        for name in self._workload.registers.names:  # `check_registers` checks the values of these keys.
            del finals[self._cluster.locate(*name)]
        left = self._cluster.copies.hint_counts()
        if left:
            self.violations.append(
                Violation(Check.CONVERGENCE, f"there are hints after healing (member: hints): {left}")
            )
        for number in self._cluster.awaited_members():
            self.check_trees(self._cluster.machines[number], "in the end")
        self._check_history(writes, finals)
        pages = self._cluster.written_pages()
        counted = {
            key: unpaged(pages, finals[key])
            for key in [self._cluster.locate(*name) for name in self._workload.element_names]
        }
        strict = BUCKET_ELEMENTS in self._choices.strict_buckets
        self.violations += check_elements(self._workload.elements, counted, strict, self._workload.history)
        found, verdicts = check_registers(self._workload.registers)
        self.violations += found
        self.counts.update({f"keys without conflicts: {verdict}": keys for verdict, keys in verdicts.items()})

    def _check_key(self, bucket: bytes, key: bytes, writes: dict[bytes, list[WriteEntry]]) -> Record:
        """Check the final state of one key, and return its final record."""
        cluster, observer = self._cluster, self._observer
        stored_key = cluster.locate(bucket, key)
        replicas = cluster.rings.write_replicas(stored_key)
        bodies = self._replica_bodies(bucket, key)
        for number in cluster.awaited_members():
            if number not in replicas:
                bodies[number] = cluster.stored(number, stored_key)
        self.violations += checkers.check_replicas_equal(stored_key, replicas, bodies)
        final = readable_record(stored_key, cluster.stored(replicas[0], stored_key)) or checkers.EMPTY_RECORD
        mine = writes.get(stored_key, [])
        whole = cluster.tombstones.with_collected(stored_key, final)
        self.violations += check_lifetimes(self._workload.history, stored_key, whole)
        w_min = self._workload.quorum_for(bucket, cluster.defaults.w if self._changes.removals else 1)
        until_us = self._last_write_wins_until_us[bucket]
        converting_us = self._converting_until_us[bucket]
        self.violations += checkers.check_no_loss(mine, whole, observer, until_us >= 0, w_min, until_us, converting_us)
        self.violations += checkers.check_no_resurrection(mine, final, observer)
        self.violations += checkers.check_no_value_rewritten(mine, observer)
        self.violations += checkers.check_no_retry_in_final_record(mine, final)
        return final

    def _check_history(self, writes: dict[bytes, list[WriteEntry]], finals: dict[bytes, Record]) -> None:
        history, observer, tombstones = self._workload.history, self._observer, self._cluster.tombstones
        n, r = self._cluster.defaults.n, self._cluster.defaults.r
        quorum_min = r if self._membership_may_change else 1
        for part in history.by_region():
            self._check_quorum_guarantees(part, finals, quorum_min)
        self.violations += checkers.check_replies(history, writes, observer)
        self.violations += checkers.check_no_retry_in_replies(history)
        self.violations += checkers.check_listings(history, writes, observer, n)
        self.violations += checkers.check_failed_never_appears(history, observer, finals)
        findings = check_sessions(history, observer, n, tombstones, quorum_min, finals)
        self.violations += findings.violations
        self._check_linearizability(finals)
        self.counts.update({f"session pairs: {guarantee}": pairs for guarantee, pairs in findings.pairs.items()})

    def _check_quorum_guarantees(self, history: History, finals: dict[bytes, Record], quorum_min: int) -> None:
        """Check the guarantees that need overlapping quorums, on the history of one region."""
        observer, tombstones = self._observer, self._cluster.tombstones
        n, w = self._cluster.defaults.n, self._cluster.defaults.w
        self.violations += checkers.check_quorum_reads(history, observer, n, tombstones, quorum_min)
        self.violations += check_changing_buckets(history, observer, tombstones)
        if not self._membership_may_change:
            self.violations += check_not_found(history, observer.acked_dots, n, w, tombstones.excuses)
        lasting, writes = self._choices.last_write_wins, checkers.group_writes_by_key(history.writes)
        overtaken, asked = check_write_order(
            history, writes, observer, finals, n, lambda key: bucket_of_storage_key(key) in lasting, quorum_min
        )
        self.violations += overtaken
        name = "values that a later write may have replaced"
        self.counts[name] = self.counts.get(name, 0) + asked

    def _check_linearizability(self, finals: dict[bytes, Record]) -> None:
        """Measure how many keys were linearizable, and check that the cluster's metadata was."""
        cluster, history, choices = self._cluster, self._workload.history, self._choices
        buckets = set(choices.strict_buckets) & set(choices.last_write_wins)
        if choices.layout.regions:
            buckets.clear()  # Keys are not linearizable across regions, so measure none.
        keys = [key for key in finals if bucket_of_storage_key(key) in buckets]
        quorum = cluster.defaults.n // 2 + 1
        measured = measure_registers(history, keys, self._observer, quorum, cluster.tombstones)
        self.counts.update({f"registers: {verdict}": keys for verdict, keys in measured.counts.items()})
        findings = check_metadata(self._changes.log, cluster.loop.now_us)
        self.violations += findings.violations
        self.counts.update({f"metadata: {verdict}": times for verdict, times in findings.counts.items()})
