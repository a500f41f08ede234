"""One run of the buckets workload: clients read and write, faults come and go, and an operator replaces the bucket.

The operator makes one change per round. In some rounds a minority is cut off and accepts writes with w=1, sometimes
with a wrong clock or just before a kill. Additional buckets are deleted, and written again while the ring's metadata is
dropping their entries. At the end the model judges every read, and no disk may hold a dropped record.

Further rounds undo flushes (`flushes`). The last restores keys (`key_restores`).
"""

import math
from collections.abc import Callable
from functools import partial
from itertools import count, product
from typing import Any, Final

from quorate.base.failure import Failure
from quorate.base.keyspace import bucket_epoch_of, bucket_name, bucket_of_storage_key, stored_bucket
from quorate.base.options import NodeOptions
from quorate.base.ports import Space
from quorate.dynamo.requests import GetRequest, GetResult, PutResult
from quorate.dynamo.ring.buckets import BucketProperties, Conflicts
from quorate.interface.store import Admin
from quorate.metadata.bucket_epochs import EpochEntry
from quorate.node.admin.buckets.epoch_changes import BucketEpochStep
from quorate.node.node import Node
from quorate.values.requests import PutRequest
from quorate_testing.sim.base.fault_kinds import BLACKOUT, REBOOT_TWO, SLOW_HOST
from quorate_testing.sim.base.fault_lengths import fault_length_ms
from quorate_testing.sim.base.history import History, Violation
from quorate_testing.sim.base.layout import Layout, draw_workers
from quorate_testing.sim.base.loop import VirtualLoop
from quorate_testing.sim.base.options import Outcome, SimOptions
from quorate_testing.sim.base.random_streams import Streams
from quorate_testing.sim.base.trace import Trace
from quorate_testing.sim.bucket_generations.flushes import FlushChecker
from quorate_testing.sim.bucket_generations.key_restores import KeyRestoreChecker
from quorate_testing.sim.bucket_generations.model import LivePeriod, Model, Read, Write
from quorate_testing.sim.bucket_generations.orders import Orders
from quorate_testing.sim.bucket_generations.single_keys import ANSWERED_WITHIN_MS, SingleKeyChecker, put
from quorate_testing.sim.checks.hash_trees import check_all_trees
from quorate_testing.sim.cluster.cluster import Cluster
from quorate_testing.sim.cluster.swarm import durability_of
from quorate_testing.sim.faults.context import FaultContext, WorkloadData
from quorate_testing.sim.faults.grace import GraceChanges
from quorate_testing.sim.faults.hosts import HostFaults
from quorate_testing.sim.faults.links import LinkFaults
from quorate_testing.sim.faults.processes import ProcessFaults
from quorate_testing.sim.machine.slow_reads import has_slow_reads
from quorate_testing.sim.mixed.operator import OPERATOR_REQUEST_LIMIT_MS, Operator, Reply, Stuck
from quorate_testing.sim.observers.observer import Observer

BUCKET: Final = b"b"
FAULT_KINDS: Final = (
    *("kill", "restart", "pause", "partition", "isolate", "one way", "reset", "slow node", "loss"),
    *("power", BLACKOUT, BLACKOUT, REBOOT_TWO, SLOW_HOST),
)
CONFLICT_MODES: Final[tuple[Conflicts, ...]] = ("siblings", "lww", "none")
SECONDS_PER_ROUND: Final = 3
SECONDS_PER_FLUSH: Final = 6
PARTITION_DURATION_MS: Final = 4_500
CLOCK_BEHIND_MS: Final = 5_000
VIOLATIONS_MAX: Final = 20


class BucketSimulation:
    """One run of the buckets workload, built from its seed."""

    def __init__(self, seed: int, options: SimOptions, transcript: Callable[[str], None] | None = None) -> None:
        self.seed, self.options = seed, options
        streams = Streams(seed)
        self._rng = rng = streams.stream("run")
        self.loop, self.trace, self.observer = VirtualLoop(), Trace(transcript), Observer(judges=False)
        workers = draw_workers(streams, options.nodes or rng.choice((3, 4, 5)), is_fixed=bool(options.nodes))
        self.cluster = Cluster(
            nodes=sum(workers),
            # Strict quorums, so that every read overlaps every acknowledged write.
            defaults=BucketProperties(
                conflicts=rng.choice(CONFLICT_MODES),
                strict=True,
                durability=durability_of(streams.stream("durability"), options),
            ),
            loop=self.loop,
            streams=streams,
            trace=self.trace,
            observer=self.observer,
            options=NodeOptions(
                anti_entropy_interval_ms=3_000,
                bucket_entries_kept=0,
                expired_kept_ms=120,
                expired_bytes_min=0,
                small_range_records_max=0 if seed % 2 else NodeOptions().small_range_records_max,
            ),
            layout=Layout(16, workers=workers),
            slow_reads=has_slow_reads(streams, options),
        )
        stakes = WorkloadData(History(), dict, [], lambda rng: rng.choice(self.names()))
        self._fault_context = FaultContext(self.cluster, stakes, streams, self.trace, options.skipped)
        GraceChanges(self._fault_context, streams, options.faults).schedule_next()
        self._links = LinkFaults(self._fault_context)
        processes = ProcessFaults(self._fault_context)
        hosts = HostFaults(self._fault_context, processes)
        self._injectors_by_kind = {**processes.injectors(), **hosts.injectors(), **self._links.injectors()}
        self._injectors_by_kind["power"] = hosts.cut_power_of_all
        self._operator = Operator(self.cluster)
        self._model = Model()
        self._single_keys = SingleKeyChecker(self.cluster, self._operator, streams.stream("single keys"))
        self._flushes = FlushChecker(
            self.cluster, self._operator, streams.stream("flushes"), self._wait_until, self._outlast_faults
        )
        orders = Orders(self.cluster, self._operator, self._wait_until)
        self._key_restores = KeyRestoreChecker(self.cluster, orders, streams.stream("key restores"))
        self._rollback_edition: int | None = None
        """The edition that a rollback returns to."""
        self._ring_version_by_member: dict[int, int] = {}
        """The newest ring version that each member was seen to use."""
        self._changes_requested = 0
        self._change_done_us = math.inf
        """When the operator's last change was reported as done."""
        self._is_requesting = False
        self._violations: list[Violation] = []

    def names(self) -> list[tuple[bytes, bytes]]:
        return [(BUCKET, b"k%d" % number) for number in range(2 * self.options.keys)]

    def all_violations(self) -> list[Violation]:
        return self.cluster.rings.violations + self._violations

    def run(self) -> Outcome:
        try:
            self._heal()
            self._is_requesting = True
            self._send_request()
            for number in range(1, 1 + math.ceil(self.options.seconds / SECONDS_PER_ROUND)):
                self._run_round(number)
            self._is_requesting = False
            self._wait_until(
                lambda: not self._stores_dropped_records(), "records of a dropped bucket generation were not deleted"
            )
            self._check_single_keys()
            self._undo_mistakes()
            self._violations += check_all_trees(self.cluster)
        except Stuck as stuck:
            self._violations.append(Violation("heal", str(stuck)))
        except Exception as error:
            self._violations.append(Violation("exception", f"{type(error).__name__}: {error}"))
        self._violations += [
            Violation("model", text) for text in self._model.unexplained_reads() + self._flushes.problems
        ]
        return Outcome(
            seed=self.seed,
            trace_hash=self.trace.digest(),
            events=self.trace.events,
            virtual_ms=self.loop.now_us // 1000,
            durability=self.cluster.defaults.durability,
            operations={"get ok": len(self._model.reads), "put": len(self._model.writes), **self._flushes.counts},
            faults=dict(sorted(self._fault_context.counts.items())),
            violations=self.all_violations()[:VIOLATIONS_MAX],
            reached=self.cluster.counters(),
            nodes=len(self.cluster.machines),
            occurred=list(self._fault_context.injected_names),
        )

    # The operator.

    def _run_round(self, number: int) -> None:
        model, rng = self._model, self._rng
        order = rng.choice(("delete", "load", "load", *["rollback"] * 2 * (self._rollback_edition is not None)))
        staged = self._stage_and_load(number) if order == "load" else 0
        cut_off = self._choose_minority() if "partition" in self.options.faults and rng.chance(0.5) else []
        behind_ms = rng.choice((0, CLOCK_BEHIND_MS)) if cut_off else 0
        self._partition(cut_off, number, behind_ms)
        if not cut_off:
            self._inject_fault(number)
        self._single_keys.write_alone(cut_off, BUCKET, b"before %d" % number, stays=False)
        self._advance_time(rng.uniform(10, 300) + (ANSWERED_WITHIN_MS if cut_off else 0))
        present = model.periods[-1]
        edition = self._rollback_edition if order == "rollback" and self._rollback_edition is not None else number
        self._rollback_edition = None if order == "delete" else present.edition
        model.periods.append(LivePeriod(edition, self.loop.now_us))
        self._fault_context.trace_action(None, "operator", f"{order}: edition {edition}")
        self._request_change("swap" if order == "load" else "rollback" if order == "rollback" else None, staged)
        if self._change_done_us < math.inf:
            self._write_during_change(cut_off, number)
        version = self._last_change_version()
        self._wait_until(lambda: self._count_members_behind(version) <= 1, "the members do not adopt the ring")
        present.ended_us = min(self._change_done_us, self.loop.now_us)
        self._outlast_faults()
        self._check_single_keys()
        for member in cut_off:
            self.cluster.jump(member, behind_ms)
        self._single_keys.delete_other_buckets(number, self._wait_until)
        self._advance_time(rng.choice((100.0, 1_500.0)))

    def _undo_mistakes(self) -> None:
        self._flushes.switch_undo_on()
        numbers = count(len(self._model.periods))
        for _ in range(math.ceil(self.options.seconds / SECONDS_PER_FLUSH)):
            self._flushes.run_round(lambda: self._inject_fault(next(numbers)))
        problems = self._key_restores.run(lambda: self._inject_fault(next(numbers)), self._outlast_faults)
        self._violations += [Violation("model", text) for text in problems]

    def _write_during_change(self, members: list[int], round_: int) -> None:
        self._single_keys.write_alone(members, BUCKET, b"after %d" % round_, stays=True)
        self._single_keys.increment_while_isolated(members, BUCKET, round_)
        if members and self._rng.chance(0.5):
            self._advance_time(ANSWERED_WITHIN_MS)
            self.cluster.kill(members[0])

    def _check_single_keys(self) -> None:
        self._violations += [Violation("model", text) for text in self._single_keys.check(self._wait_until)]

    def _request_change(self, step: BucketEpochStep | None, staged: int) -> None:
        """Make exactly one change to the bucket, and wait until it is decided. A `step` of None deletes the bucket."""
        before, self._change_done_us = self._bucket_entry(), math.inf
        self._changes_requested += 1
        order = self._changes_requested
        unanswered: list[Node] = []
        version = self.cluster.rings.newest.metadata.ring.version

        def is_decided() -> bool:
            return self._last_change_version() > version

        def give(node: Node, reply: Reply) -> None:
            def returned(result: Admin | Failure) -> None:
                unanswered.remove(node)
                # A late reply may belong to a retry of an earlier change, so ignore it.
                if isinstance(result, Admin) and order == self._changes_requested:
                    self._change_done_us = self.loop.now_us
                reply(result)

            if is_decided():
                reply(Admin())
                return
            unanswered.append(node)
            if step is None:
                node.admin.delete_buckets([BUCKET], returned, self._bucket_entry().live)
            else:
                node.admin.epochs.take(BUCKET, step, before.changed if step == "rollback" else staged, returned)

        self._operator.order(give)
        self._wait_until(lambda: not self._operator.pending and is_decided(), "an operator's change did not finish")
        if step == "stage":
            # This step alone has no condition, so a slow attempt would begin a second load and cancel the first.
            machines = self.cluster.machines.values()
            self._wait_until(lambda: not any(one.node in unanswered for one in machines), "a load never began")

    def _bucket_entry(self) -> EpochEntry:
        return self.cluster.rings.newest.metadata.bucket_epochs.entry(BUCKET)

    def _last_change_version(self) -> int:
        """The ring version of the bucket's last change, or a later one if the entry of the empty bucket was freed."""
        return self._bucket_entry().changed or self.cluster.rings.newest.metadata.bucket_epochs.complete_after

    def _stage_and_load(self, edition: int) -> int:
        """Stage a new epoch of the bucket, load half of the keys into it, and return its number."""
        self._request_change("stage", 0)
        self._heal()
        staged = self._bucket_entry().staged or 0
        for _, key in self._rng.sample(self.names(), self.options.keys):
            value = b"loaded %d" % edition
            self._model.writes.append(Write(key, value, 0, 0, edition))
            self._operator.order(partial(put, PutRequest(stored_bucket(BUCKET, staged), key, value)))
        self._wait_until(lambda: not self._operator.pending, "a bucket load never completed")
        return staged

    def _count_members_behind(self, version: int) -> int:
        for number, machine in self.cluster.machines.items():
            if machine.node is not None:
                self._ring_version_by_member[number] = machine.node.view.version
        return sum(self._ring_version_by_member.get(number, 0) < version for number in self.cluster.machines)

    def _stores_dropped_records(self) -> bool:
        entry = self._bucket_entry()
        keys = [key for machine in self.cluster.machines.values() for key in machine.disk.values[Space.DATA]]
        stored = [one for key in keys if bucket_name(one := bucket_of_storage_key(key)) == BUCKET]
        return any(bucket_epoch_of(one) not in (entry.live, entry.previous) for one in stored)

    # Clients.

    def _send_request(self) -> None:
        """Send one request, without waiting for earlier ones."""
        if not self._is_requesting:
            return
        rng, model, began_us = self._rng, self._model, self.loop.now_us
        self.loop.after_ms(rng.exponential(12.0), self._send_request)
        machine, (_, key) = rng.choice(list(self.cluster.machines.values())), rng.choice(self.names())
        node, process = machine.node, machine.process
        if not machine.ready or node is None or process is None:
            return
        write = Write(key, b"%d" % len(model.writes), began_us)

        def on_result(result: Any) -> None:
            if isinstance(result, PutResult):
                write.acknowledged_us = self.loop.now_us
            elif isinstance(result, GetResult):
                model.reads.append(Read(key, [one.value for one in result.siblings], began_us, self.loop.now_us))

        if rng.chance(0.15):
            model.writes.append(write)
            process.call_soon(lambda: node.put(PutRequest(BUCKET, key, write.value), on_result))
            if len(model.writes) % 4 == 0:  # Nodes delete expired values while their bucket is replaced.
                brief = PutRequest(BUCKET, b"brief " + write.value, b"v", ttl_ms=1)
                process.call_soon(lambda: node.put(brief, lambda result: None))
        else:
            process.call_soon(lambda: node.get(GetRequest(BUCKET, key), on_result))

    # Faults.

    def _choose_minority(self) -> list[int]:
        """Return the members of a minority that is as large as possible."""
        numbers = sorted(self.cluster.machines)
        return sorted(self._rng.sample(numbers, (len(numbers) - 1) // 2))

    def _partition(self, side: list[int], round_: int, behind_ms: int) -> None:
        """Cut off the members in `side` for long enough to change the bucket without them. Set back their clocks."""
        if not side:
            return
        numbers = sorted(self.cluster.machines)
        self._single_keys.increment_before_partition(side, BUCKET, round_)
        self._advance_time(ANSWERED_WITHIN_MS)
        for member in side:
            self.cluster.jump(member, -behind_ms)
        self._fault_context.running = True
        self._fault_context.trace_action(None, "partition", f"{side} cut off")
        for one, other in product(side, sorted(set(numbers) - set(side))):
            self.cluster.network.block(one, other)
            self.cluster.network.block(other, one)
        self.loop.after_ms(PARTITION_DURATION_MS, self._end_faults)

    def _inject_fault(self, number: int) -> None:
        kinds = [kind for kind in FAULT_KINDS if kind in self.options.faults]
        self._fault_context.running = True
        for place in range(self._rng.below(3) if kinds else 0):
            kind, fault = self._rng.choice(kinds), self._fault_context.fault_named(f"f{10 * number + place}")
            if fault and (what := self._injectors_by_kind[kind](fault)):
                self._fault_context.trace_action(fault, kind, what)
        self.loop.after_ms(fault_length_ms(self._rng) if kinds else 0, self._end_faults)

    def _end_faults(self) -> None:
        self._fault_context.running = False
        self._links.heal()
        for number, machine in self.cluster.machines.items():
            if machine.will_restart:
                self.cluster.start(number)

    def _outlast_faults(self) -> None:
        self._wait_until(lambda: not self._fault_context.running, "the faults did not end")
        self._heal()

    def _heal(self) -> None:
        """End all faults, and wait until every member runs and uses the newest ring."""
        cluster = self.cluster
        self._end_faults()
        self._wait_until(
            lambda: cluster.whole() and not self._count_members_behind(cluster.ring.version),
            "the cluster did not recover",
        )

    def _advance_time(self, delay_ms: float) -> None:
        self.loop.run_until(self.loop.now_us + int(1000 * delay_ms))

    def _wait_until(self, condition: Callable[[], bool], problem: str) -> None:
        limit_us = self.loop.now_us + 1000 * OPERATOR_REQUEST_LIMIT_MS
        while not condition():
            if self.loop.now_us > limit_us:
                raise Stuck(problem)
            self._advance_time(5)
