"""One run of the mixed workload: a small cluster, a few keys, and several short rounds.

In a round, each key gets a few writes from one client or from several at once, while faults come and go and an operator
may change the bucket. Then the cluster heals, and each key is read in every region. Short rounds keep the number of
concurrent writes small enough for the model to try every way in which they may have seen each other.
"""

import gc
import itertools
import math
import traceback
from collections.abc import Callable, Iterator
from functools import partial
from typing import Any, Final

from quorate.base.options import NodeOptions
from quorate.base.steps import run as run_steps
from quorate.dynamo.quorum.forward import ForwardOperation
from quorate.dynamo.ring.buckets import BucketProperties
from quorate.metadata.placement.regions import regions_of
from quorate.storage.envelope import unpack
from quorate_testing.sim.base.check_names import Check
from quorate_testing.sim.base.databases import draw_buckets
from quorate_testing.sim.base.fault_kinds import BLACKOUT, REBOOT_TWO, SLOW_HOST
from quorate_testing.sim.base.fault_lengths import fault_length_ms
from quorate_testing.sim.base.history import History, Violation
from quorate_testing.sim.base.layout import REGIONS, Layout, draw_workers
from quorate_testing.sim.base.loop import VirtualLoop
from quorate_testing.sim.base.options import Outcome, SimOptions
from quorate_testing.sim.base.random_streams import SeededRng, Streams
from quorate_testing.sim.base.trace import Trace
from quorate_testing.sim.base.value_sizes import ValueSizes, shorten_padding
from quorate_testing.sim.checks.hash_trees import check_all_trees
from quorate_testing.sim.cluster.cluster import Cluster
from quorate_testing.sim.cluster.swarm import EXPIRED_KEPT_MS, durability_of, has_bursts
from quorate_testing.sim.faults.context import FaultContext, FaultInstance, WorkloadData
from quorate_testing.sim.faults.grace import GraceChanges
from quorate_testing.sim.faults.hosts import HostFaults
from quorate_testing.sim.faults.links import LinkFaults
from quorate_testing.sim.faults.processes import ProcessFaults
from quorate_testing.sim.faults.regions import RegionFaults
from quorate_testing.sim.machine.pages import has_all_pages, with_page_fanout
from quorate_testing.sim.machine.slow_reads import has_slow_reads
from quorate_testing.sim.mixed import carts, silent_host
from quorate_testing.sim.mixed.clients import TWIN_BUCKET, Bucket, Clients, KeyUnderTest
from quorate_testing.sim.mixed.features import KINDS_OF_BUCKET, VALUE_TYPES, choose_features, count_pairs
from quorate_testing.sim.mixed.leaving_clients import LeavingClients
from quorate_testing.sim.mixed.operator import OPERATOR_REQUEST_LIMIT_MS, Backup, Operator, Stuck
from quorate_testing.sim.mixed.redis_port import Words, to_model_reply
from quorate_testing.sim.mixed.traffic import FULL_READ, KEY, Request, Traffic
from quorate_testing.sim.model.search import KEEP_LATEST, Operation, Verdict, explain
from quorate_testing.sim.observers.observer import Observer

SECONDS_PER_ROUND: Final = 10
"""A run has `SimOptions.seconds / SECONDS_PER_ROUND` rounds, however long each round really takes."""
FAULTS: Final = (
    *("kill", "restart", "homes", "homes", "pause", "partition", "partition", "isolate", "one way", "bridge"),
    *("reset", "slow node", "loss", "duplication", "reordering", "region cut", "region cut"),
    *("power", "power"),
    *[BLACKOUT, BLACKOUT, BLACKOUT, REBOOT_TWO, SLOW_HOST] * 2,
)
"""This workload's faults, which destroy no acknowledged data and move no clocks. Repeated ones are more likely."""
RACING_WRITES_MAX: Final = 4
"""Maximum number of concurrent writes to one key in one round."""
SIZES: Final = ((3,), (3,), (4,), (5,))
"""Possible numbers of nodes in a cluster with one region."""
REGION_SIZES: Final = ((1, 1), (1, 1, 1), (1, 1, 1), (3, 3), (3, 3), (2, 2, 2))
PAUSES_MS: Final = (0.0, 0.0, 1.0, 5.0, 60.0, 300.0, 900.0)
FAULTS_BEGIN_MS: Final = 300
"""Most faults of a round begin within this time."""
OPERATIONS_SHOWN: Final = 14
KEYS_CHECKED_COUNTER: Final = "keys checked against the model"
CARTS_COUNTER: Final = "carts on the small side of a partition"
SILENCE_COUNTER: Final = "writes that clients retried beside a silent host"
BEYOND_CLOCK_SKEW_MS: Final = 100
"""A pause that exceeds the largest clock skew, so that later writes get later timestamps on every node."""


class MixedSimulation:
    """One run of the mixed workload, built from its seed."""

    def __init__(self, seed: int, options: SimOptions, transcript: Callable[[str], None] | None = None) -> None:
        self.seed, self.options = seed, options
        self._streams = streams = Streams(seed)
        self._features = choose_features(streams.stream("features"), options.features)
        if BLACKOUT in options.faults and not options.features:
            self._features |= {"fault"}
        if options.regions:
            self._features = self._features | {"regions"} if options.regions > 1 else self._features - {"regions"}
        self.loop, self.trace, self.observer = VirtualLoop(), Trace(transcript), Observer(judges=False)
        self.cluster = cluster = self._make_cluster(streams.stream("cluster"))
        rng = streams.stream("buckets")
        kinds = [kind for kind in KINDS_OF_BUCKET if kind in self._features]
        names = draw_buckets(streams, ("a", "b"))
        self._buckets = [Bucket(name, (rng.choice(kinds),), rng.chance(0.3), self._choose_ttl_s(rng)) for name in names]
        regions = REGIONS[: len(cluster.layout.regions)]
        for bucket in self._buckets if regions else ():
            bucket.regions = rng.choice(((), (), regions, (rng.choice(regions),)))
        self._keys_under_test = [KeyUnderTest(self._buckets[n % 2], f"{{k{n}}}") for n in range(options.keys)]
        self._clients = Clients(cluster, self.trace, options)
        self._operator = Operator(cluster)
        stakes = WorkloadData(History(), dict, [], lambda rng: rng.choice(self.names()))
        self._fault_context = scene = FaultContext(cluster, stakes, streams, self.trace, options.skipped)
        processes, self._links = ProcessFaults(scene), LinkFaults(scene)
        GraceChanges(scene, streams, options.faults).schedule_next()
        self._hosts = HostFaults(scene, processes)
        self._injectors_by_kind = {
            **processes.injectors(),
            **self._hosts.injectors(),
            "power": self._hosts.cut_power_of_all,
            **self._links.injectors(),
            **RegionFaults(scene, processes).injectors(),
        }
        self._unique_numbers = itertools.count(1)
        self._sizes = ValueSizes(streams)
        self._busy_clients = 0
        """Number of clients that have requests left."""
        self._backups: dict[str, Backup] = {}
        self._lost_region = ""
        self._returned_nodes: list[int] = []
        """Nodes that were down or cut off when the faults of this round ended."""
        self._violations: list[Violation] = []
        self._reached_counts: dict[str, int] = {}

    def _make_cluster(self, rng: SeededRng) -> Cluster:
        regions = "regions" in self._features
        fitting = [sizes for sizes in REGION_SIZES if self.options.regions in (0, len(sizes))]
        sizes = rng.choice(fitting if regions else SIZES)
        distances_ms = tuple(rng.uniform(5.0, 60.0) for _ in REGIONS)
        nodes = sum(sizes) if regions else self.options.nodes or sizes[0]
        n, durability = min(3, sizes[0], nodes), durability_of(self._streams.stream("durability"), self.options)
        workers = draw_workers(self._streams, nodes, is_fixed=bool(self.options.nodes), has_regions=regions)
        return Cluster(
            nodes=sum(workers),
            defaults=BucketProperties(n=n, r=n // 2 + 1, w=n // 2 + 1, durability=durability),
            loop=self.loop,
            streams=self._streams,
            trace=self.trace,
            observer=self.observer,
            options=with_page_fanout(
                NodeOptions(
                    whole_record_bytes_max=rng.choice((0, 512)),
                    anti_entropy_interval_ms=3_000,
                    expired_kept_ms=EXPIRED_KEPT_MS,
                    expired_bytes_min=0,
                    small_range_records_max=0 if self.seed % 2 else NodeOptions().small_range_records_max,
                    batch_requests_min=1 if has_bursts(self._streams, self.options) else 2,
                ),
                self.options.small_pages,
            ),
            layout=Layout(16, workers, regions=sizes if regions else (), distances_ms=distances_ms),
            skew_ms=rng.choice((0.0, 0.0, 3.0, 40.0)),
            level=self.options.level,
            slow_reads=has_slow_reads(self._streams, self.options),
            may_be_old=True,
            may_upgrade="fault" in self._features,
        )

    def _choose_ttl_s(self, rng: SeededRng) -> int:
        return rng.choice((0, 1, 1, 2, 5, 600)) if "bucket ttl" in self._features else 0

    def names(self) -> list[tuple[bytes, bytes]]:
        """(bucket, key) of the keys that clients use."""
        return [(subject.bucket.name.encode(), subject.tag.encode()) for subject in self._keys_under_test]

    def all_violations(self) -> list[Violation]:
        return self.cluster.rings.violations + self._violations

    def run(self) -> Outcome:
        # Scripts have a limit in real processor time, which a garbage collection could use up.
        gc.disable()
        try:
            return self._run()
        finally:
            gc.enable()

    def _run(self) -> Outcome:
        try:
            self._boot_cluster()
            for number in range(1, 1 + math.ceil(self.options.seconds / SECONDS_PER_ROUND)):
                self._run_round(number)
            self._check_carts_during_partition()
            self._check_silent_host()
            self._violations += check_all_trees(self.cluster)
        except Stuck as stuck:
            self._violations.append(Violation("heal", str(stuck)))
        except Exception as error:
            frames = [frame for frame in traceback.extract_tb(error.__traceback__) if "quorate" in frame.filename]
            where = " < ".join(f"{frame.name}:{frame.lineno}" for frame in reversed(frames[-4:]))
            self._violations.append(Violation("exception", f"{type(error).__name__}: {error} ({where})"))
        else:
            for subject in self._keys_under_test:
                self._run_checks(subject)
            self._check_pages()
        return Outcome(
            seed=self.seed,
            trace_hash=self.trace.digest(),
            events=self.trace.events,
            virtual_ms=self.loop.now_us // 1000,
            durability=self.cluster.defaults.durability,
            operations=dict(sorted(self._clients.counts.items())),
            faults=dict(sorted(self._fault_context.counts.items())),
            violations=self.all_violations(),
            reached=self._reached_counts
            | {name: count for name, count in self.cluster.counters().items() if name.startswith("expired_values")},
            occurred=list(self._fault_context.injected_names),
            pairs=count_pairs(subject.features for subject in self._keys_under_test),
        )

    def _run_checks(self, subject: KeyUnderTest) -> None:
        verdict = explain(subject.history)
        self._reached_counts[KEYS_CHECKED_COUNTER] = self._reached_counts.get(KEYS_CHECKED_COUNTER, 0) + 1
        if verdict.unexplained is not None:
            self._violations.append(Violation("model", shorten_padding(_describe_violation(subject, verdict))))

    def _check_pages(self) -> None:
        for number, machine in self.cluster.machines.items():
            for name in self.names() if machine.serves else ():
                assert machine.node is not None, "it serves"
                key = self.cluster.locate(*name)
                if not has_all_pages(machine.node, key, self.cluster.stored(number, key)):
                    self._violations.append(Violation("pages", f"node {number} lacks pages of its record of {name}"))

    # Rounds.

    def _boot_cluster(self) -> None:
        for number in self.cluster.machines:
            self.cluster.start(number)
        self._settle()
        for bucket in (*self._buckets, Bucket(TWIN_BUCKET, ("none",))):
            self._create_bucket(bucket)
        if self.cluster.layout.regions:
            self._record_feature_use("regions")

    def _create_bucket(self, bucket: Bucket) -> None:
        changes = {"conflicts": bucket.conflicts[0], "ttl": str(bucket.ttl_s)}
        if bucket.strict and bucket.conflicts != ("none",):
            changes["strict"] = "true"
        if bucket.regions:
            changes["regions"] = ",".join(bucket.regions)
        self._operator.set_bucket(bucket.name, **changes, **self.cluster.placement_of(bucket.name))
        self._settle()

    def _run_round(self, number: int) -> None:
        rng = self._streams.stream("round", number)
        clients = self._clients
        self._act_between_rounds(number)
        clients.round = 5 * number - 1
        self._prepare_expiry(number)
        clients.round += 1
        clients.disturbed = "fault" in self._features and rng.chance(0.7)
        clients.ever_disturbed |= clients.disturbed
        self._fault_context.running, self._returned_nodes = True, []
        if clients.disturbed:
            self._schedule_faults(number, rng)
        self._operate_during_writes(number)
        if number == 1 and self.cluster.upgrades:
            self.loop.after_ms(self._streams.stream("upgrade", number).uniform(0.0, 50.0), self._operator.raise_level)
        flush = self._draw_action(f"x{number}", "flush", 0.3)
        if flush:
            self._flush_all(flush.rng)
        for place, subject in enumerate(self._keys_under_test if not flush else ()):
            self._start_clients(f"k{100 * number + place}", subject)
        self._wait_until(lambda: not self._busy_clients, "a request was never answered")
        if self._draw_action(f"w{number}", "expire", 0.3):  # Let nodes delete expired values before faults heal.
            self.loop.run_until(self.loop.now_us + 2_000 * EXPIRED_KEPT_MS)
        self._wait_until(lambda: not self._outage_left_ms(), "an outage never ended")
        self._heal()
        self._settle()
        clients.round += 2  # The skipped round number is reserved for the end of a bucket's conversion.
        clients.disturbed = clients.moving = False
        for bucket in self._buckets:
            bucket.conflicts = bucket.conflicts[-1:]
        self._read_everywhere(rng)

    def _prepare_expiry(self, number: int) -> None:
        """Give some keys a TTL that all replicas have stored, and that ends during the round."""
        if act := self._draw_action(f"e{number}", "expire", 0.35):
            for subject in self._keys_under_test:
                requests = self._traffic_for(subject, act.rng).write_with_short_ttl()
                self._start_client(subject, iter(requests), self.cluster.ring.members[0].region, act.rng, (0.0,))
            self._wait_until(lambda: not self._busy_clients, "a request was never answered")
            self._settle()

    def _draw_action(self, name: str, feature: str, share: float) -> FaultInstance | None:
        """Decide whether the operator takes an action that uses `feature`, with the probability `share`.

        Returns the action's name and random stream, or None if it is skipped or the seed does not enable `feature`.
        """
        act = self._fault_context.fault_named(name)
        if act is None or feature not in self._features or not act.rng.chance(share):
            return None
        self._fault_context.trace_action(act, "operator", feature)
        return act

    def _record_feature_use(self, feature: str, bucket: Bucket | None = None) -> None:
        for subject in self._keys_under_test:
            if bucket is None or subject.bucket is bucket:
                subject.features.add(feature)

    def _act_between_rounds(self, number: int) -> None:
        if not self._lost_region and (act := self._draw_action(f"t{number}", "bucket ttl", 0.25)):
            bucket = act.rng.choice(self._buckets)
            bucket.ttl_s = self._choose_ttl_s(act.rng)
            self._operator.set_bucket(bucket.name, ttl=str(bucket.ttl_s))
            self._settle()
        if not self._lost_region and (act := self._draw_action(f"r{number}", "restore", 0.6)):
            self._back_up_or_restore(act.rng)
        regions = regions_of(self.cluster.ring)
        if (
            len(regions) > 1
            and number > 1
            and not self._lost_region
            and (act := self._draw_action(f"l{number}", "lost region", 0.4))
        ):
            self._lose_region(act.rng.choice(regions))

    def _lose_region(self, region: str) -> None:
        lost = [subject for subject in self._keys_under_test if subject.bucket.regions == (region,)]
        self._settle(decided_too=True)
        # The region's data must stay lost, so discard the backups and wait until former replicas in other regions have
        # deleted their copies.
        self._backups.clear()
        self._wait_until(
            lambda: all(map(self._is_only_on_replicas, lost)), "former replicas did not delete their copies"
        )
        self._lost_region = region
        self._operator.lose_region(region)
        self._links.heal()
        self._settle()
        self._record_feature_use("lost region")
        for subject in lost:
            subject.history.append(
                Operation((("DEL", KEY),), any_reply=True, round=self._clients.round + 1, told="its region is lost")
            )

    def _call(self, number: int, pipeline: list[Words]) -> list[Any]:
        """Send commands that are not part of any key's history. Their replies are later appended to the returned
        list.
        """
        replies: list[Any] = []
        self._clients.call(number, pipeline, replies.extend)
        return replies

    def _check_carts_during_partition(self) -> None:
        cluster, numbers = self.cluster, self.cluster.present_machines()
        fits = len(numbers) > 3 and not cluster.layout.regions and "partition" in self.options.faults
        act = self._draw_action("s1", "fault", 1.0) if fits else None
        if act is None:
            return
        rng = act.rng
        self._create_bucket(Bucket(carts.BUCKET, (rng.choice(("siblings", "siblings", "lww")),)))
        tags = [f"{{{rng.below(1_000_000)}}}" for _ in range(carts.TAG_COUNT)]
        replicas = cluster.replicas(cluster.locate(carts.BUCKET.encode(), tags[0].encode()))
        # Choose the minority side so that it has as few replicas of the first hash tag as possible.
        first, *others = sorted(rng.sample(numbers, len(numbers)), key=replicas.__contains__)
        # A write needs two hosts.
        side = [
            first,
            next(one for one in others if cluster.machines[one].own.host != cluster.machines[first].own.host),
        ]
        shoppers = [carts.draw_cart_script(rng, f"{tag}{number}") for number, tag in enumerate([*tags, *tags[:1] * 3])]
        self._send_and_expect([step for one in shoppers for step in one.before], numbers, rng)
        self.loop.run_until(self.loop.now_us + 1000 * BEYOND_CLOCK_SKEW_MS)
        for source, target in cluster.network.links:
            if (source in side) != (target in side):
                cluster.network.block(source, target)
        self._wait_until(
            lambda: all(_usable_peers(cluster, one) == set(side) - {one} for one in side),
            "a network partition was never detected",
        )
        self._send_and_expect([step for one in shoppers for step in one.on_the_small_side], side, rng)
        self._links.heal()
        self._settle()
        self.loop.run_until(self.loop.now_us + 1000 * (carts.SESSION_TTL_MS + BEYOND_CLOCK_SKEW_MS))
        self._send_and_expect([step for one in shoppers for step in one.afterwards], numbers, rng)
        self._reached_counts[CARTS_COUNTER] = len(shoppers)

    def _check_silent_host(self) -> None:
        cluster = self.cluster
        fits = len(cluster.present_machines()) > 2 and not cluster.layout.regions and "pause" in self.options.faults
        act = self._draw_action("s2", "fault", 1.0) if fits else None
        if act is None:
            return
        self._create_bucket(Bucket(silent_host.BUCKET, (act.rng.choice(("siblings", "lww")),)))
        silence = silent_host.SilentHost(cluster, self._clients, act.rng)
        run_steps(silence.check())
        self._wait_until(lambda: silence.is_done, "a request was never answered")
        self._settle()
        self._violations += silence.violations
        self._reached_counts[SILENCE_COUNTER] = silence.retries
        leaving = LeavingClients(self.cluster, self._clients, (silent_host.BUCKET, TWIN_BUCKET), act.rng)
        run_steps(leaving.check())
        self._wait_until(lambda: leaving.is_done, "a request was never answered")
        self._settle()
        self._violations += leaving.violations

    def _send_and_expect(self, steps: carts.Steps, numbers: list[int], rng: SeededRng) -> None:
        """Send each command to a random one of these nodes, and report a violation for an unexpected reply."""
        for words, expected in steps:
            replies = self._call(rng.choice(numbers), [words])
            self._wait_until(partial(bool, replies), "a request was never answered")
            reply = to_model_reply(words, replies[0])
            if reply != expected:
                self._violations.append(
                    Violation(Check.AVAILABILITY, f"{' '.join(words)} at one of {numbers} → {replies[0]!r}")
                )

    def _back_up_or_restore(self, rng: SeededRng) -> None:
        """Either restore an earlier backup into its own bucket, which must change nothing, or restore a new backup
        under another name and use that bucket from now on."""
        bucket, operator = rng.choice(self._buckets), self._operator
        backup = self._backups.pop(bucket.name, None)
        if backup is None:
            if bucket.conflicts == ("none",):
                operator.seal_stores()
                self._settle()
            backup = operator.back_up(bucket.name)
            if rng.chance(0.5):
                self._backups[bucket.name] = backup
                return
            bucket.name += "r"
            self._create_bucket(bucket)
        operator.begin_restore(bucket.name, backup)
        self._settle()
        operator.restore(bucket.name, backup)
        self._settle(decided_too=True)
        self._record_feature_use("restore", bucket)

    def _operate_during_writes(self, number: int) -> None:
        """Run the operator's actions that overlap the clients' writes."""
        if self._lost_region and (act := self._draw_action(f"j{number}", "lost region", 0.6)):
            self._clients.moving = True
            self._operator.add_region(self._lost_region, self.cluster.layout.regions[0])
            self._lost_region = ""
        elif not self._lost_region and (act := self._draw_action(f"c{number}", "conversion", 0.5)):
            bucket = act.rng.choice(self._buckets)
            kind = act.rng.choice([kind for kind in KINDS_OF_BUCKET if kind not in bucket.conflicts])
            self._busy_clients += 1
            self.loop.after_ms(
                act.rng.choice((*PAUSES_MS, 300.0, 1_500.0, 2_500.0)), lambda: self._convert_bucket(bucket, kind)
            )

    def _convert_bucket(self, bucket: Bucket, kind: str) -> None:
        self._busy_clients -= 1
        self._fault_context.trace_action(None, "conversion", f"{bucket.name} gets conflicts={kind}")
        bucket.conflicts, bucket.strict = (*bucket.conflicts, kind), False
        self._operator.convert(bucket.name, kind)
        self._record_feature_use("conversion", bucket)
        now_us = self.loop.now_us
        for subject in self._keys_under_test:
            if subject.bucket is bucket:
                told, after = f"{now_us / 1000:.1f} conflicts={kind}", self._clients.round + 1
                subject.history.append(Operation(((KEEP_LATEST, KEY),), [], round=after, told=told))

    # Faults.

    def _schedule_faults(self, number: int, rng: SeededRng) -> None:
        regions = bool(self.cluster.layout.regions)
        kinds = [kind for kind in FAULTS if kind in self.options.faults and (regions or kind != "region cut")]
        round = self._clients.round

        def inject(name: str, kind: str) -> None:
            fault = self._fault_context.fault_named(name)
            if (
                fault
                and self._fault_context.running
                and self._clients.round == round
                and (what := self._injectors_by_kind[kind](fault))
            ):
                self._fault_context.trace_action(fault, kind, what)
                self._record_feature_use("fault")

        def heal() -> None:
            if self._clients.round == round and (left_ms := self._outage_left_ms()):
                self.loop.after_ms(left_ms + 1, heal)
            elif self._clients.round == round:
                self._heal()

        for place in range(1 + rng.below(3) if kinds else 0):
            name, kind = f"f{10 * number + place}", rng.choice(kinds)
            self.loop.after_ms(rng.choice(PAUSES_MS) * rng.random(), lambda n=name, k=kind: inject(n, k))  # type: ignore[misc]
        self.loop.after_ms(FAULTS_BEGIN_MS + fault_length_ms(rng), heal)

    def _outage_left_ms(self) -> float:
        """Return the remaining time of a power failure or a slow host. The round waits for it to end."""
        return max(0, self._hosts.ends_us - self.loop.now_us) / 1000

    def _heal(self) -> None:
        if not self._fault_context.running:
            return
        self._fault_context.running = False
        cluster = self.cluster
        down = [number for number, machine in cluster.machines.items() if machine.will_restart]
        self._returned_nodes = down + [target for (_, target), link in cluster.network.links.items() if link.blocked]
        if self._clients.disturbed:
            self._fault_context.trace_action(None, "heal", "all links and nodes are healthy")
        self._links.heal()
        for number in down:
            cluster.start(number)

    # Clients.

    def _traffic_for(self, subject: KeyUnderTest, rng: SeededRng) -> Traffic:
        features = self._features - {"list"} if "conversion" in self._features else self._features
        types = [type for type in VALUE_TYPES if type in self._features]
        usual = self._streams.stream("type", subject.tag).choice(types)
        type = usual if rng.chance(0.85) else rng.choice(types)
        decided = subject.bucket.conflicts == ("none",)
        return Traffic(rng, features, type, self._unique_numbers, decided, self.cluster.latest_wall_ms(), self._sizes)

    def _start_clients(self, name: str, subject: KeyUnderTest) -> None:
        occurrence = self._fault_context.fault_named(name)
        if occurrence is None:
            return
        self._fault_context.injected_names[name] = True
        rng, features = occurrence.rng, self._features
        decided = subject.bucket.conflicts == ("none",)
        traffic = self._traffic_for(subject, rng)
        if self._append_together(name, subject, traffic) or self._renew_during_put(name, subject, traffic):
            return
        count = 2 + rng.below(2) if "race" in features and rng.chance(0.6) else 1
        subject.features.update(["race"] * (count > 1))
        calm = not self._clients.disturbed and not self._clients.moving and "conversion" not in features
        writes = 7 if calm and (decided or count == 1) else RACING_WRITES_MAX
        scripts: list[list[Request]] = [[] for _ in range(count)]
        if "repeat" in features and decided and calm and rng.chance(0.2):
            scripts[0] += traffic.late_repeat(rng.choice((0, 3, 70)))
        if "repeat" in features and "counter" in features and not decided and calm and count == 1 and rng.chance(0.3):
            scripts[0] += traffic.repeat_after_increment()
        for turn in itertools.count():
            requests = traffic.write(first_client=turn % count == 0)
            scripts[turn % count] += [*requests, traffic.read()] if rng.chance(0.6) else requests
            writes -= max(1, len(requests) - 1, 0 if decided else sum(len(one.commands) for one in requests[:1]))
            if writes <= 0:
                break
        for script in scripts:
            region = rng.choice(regions_of(self.cluster.ring))
            self._start_client(subject, iter(script), region, SeededRng(rng.below(1 << 31)), PAUSES_MS)

    def _append_together(self, name: str, subject: KeyUnderTest, traffic: Traffic) -> bool:
        """In some rounds with faults, send only APPENDs to the key, through several nodes at the same moment."""
        rng = self._streams.stream("appends", name)
        fits = self._clients.disturbed and subject.bucket.conflicts == ("lww",) and {"string", "race"} <= self._features
        if not fits or self.cluster.layout.regions or not rng.chance(0.3):
            return False

        def done() -> None:
            self._busy_clients -= 1

        def send() -> None:
            ready = [number for number, machine in self.cluster.machines.items() if machine.ready]
            for number in rng.sample(ready, min(len(ready), RACING_WRITES_MAX)):
                self._busy_clients += 1
                self._clients.send(next(self._unique_numbers), number, subject, traffic.append(), done)
            done()

        self._busy_clients += 1
        self.loop.after_ms(rng.choice(PAUSES_MS) * rng.uniform(1.0, 2.0), send)
        return True

    def _renew_during_put(self, name: str, subject: KeyUnderTest, traffic: Traffic) -> bool:
        """In some rounds, race a SET that replaces a counter against another client's change of the counter's TTL."""
        rng = self._streams.stream("renewals", name)
        fits = "none" not in subject.bucket.conflicts and {"counter", "expire", "reset", "race"} <= self._features
        if not fits or not rng.chance(0.15):
            return False
        counter, renewal, put = traffic.renewal_and_put()
        region = rng.choice(regions_of(self.cluster.ring))

        def requests() -> Iterator[Request]:
            yield from counter
            self._start_client(subject, iter([put]), region, rng, (rng.uniform(0.0, 3.0),))
            yield renewal

        self._start_client(subject, requests(), region, rng, (0.0,))
        return True

    def _start_client(
        self,
        subject: KeyUnderTest,
        requests: Iterator[Request],
        region: str,
        rng: SeededRng,
        pauses_ms: tuple[float, ...],
    ) -> None:
        self._busy_clients += 1
        client = next(self._unique_numbers)
        pauses_ms = pauses_ms[: 1 + rng.below(2 * len(pauses_ms))]

        def pause() -> None:
            request = next(requests, None)
            if request is None:
                self._busy_clients -= 1
            elif self._clients.disturbed and self._fault_context.running and rng.chance(0.15):
                on_return(request, 0, 2_000)
            elif (left_ms := self._outage_left_ms()) and rng.chance(0.7):  # Spread the requests over the outage.
                self.loop.after_ms(left_ms * rng.random(), lambda: send(request, self._any_node(rng, region)))
            else:
                self.loop.after_ms(
                    rng.choice(pauses_ms) * rng.uniform(0.5, 1.5), lambda: send(request, self._any_node(rng, region))
                )

        def on_return(request: Request, number: int, polls: int) -> None:
            """Send the request to a node that has just returned, before it receives its hints."""
            if self._fault_context.running:
                self.loop.after_ms(5.0, lambda: on_return(request, 0, polls))
                return
            number = number or rng.choice(self._returned_nodes or [self._any_node(rng, region)])
            if polls and number and not self._is_connected(number):
                self.loop.after_ms(1.0, lambda: on_return(request, number, polls - 1))
            else:
                send(request, number)

        def send(request: Request, number: int) -> None:
            if number and self.cluster.machines[number].ready:
                self._clients.send(client, number, subject, request, pause)
            else:
                pause()

        pause()

    def _is_connected(self, number: int) -> bool:
        cluster = self.cluster
        if not cluster.machines[number].ready:
            return False
        return any(
            cluster.network.transport_of(number).connected(other)
            for other in cluster.awaited_members()
            if other != number
        )

    def _any_node(self, rng: SeededRng, region: str | None = None) -> int:
        """Return a random node that is ready, or 0 if there is none."""
        machines = self.cluster.machines
        ready = [
            number for number, machine in machines.items() if machine.ready and region in (None, machine.own.region)
        ]
        return rng.choice(ready or [0])

    def _flush_all(self, rng: SeededRng) -> None:
        def done() -> None:
            self._busy_clients -= 1

        def send() -> None:
            if number := self._any_node(rng):
                self._clients.flush(number, self._keys_under_test, done)
            else:
                done()

        self._busy_clients += 1
        self.loop.after_ms(rng.choice(PAUSES_MS), send)

    def _read_everywhere(self, rng: SeededRng) -> None:
        for subject in self._keys_under_test:
            for region in regions_of(self.cluster.ring):
                self._start_client(
                    subject, iter([Request((FULL_READ,))]), region, SeededRng(rng.below(1 << 31)), (0.0,)
                )
        self._wait_until(lambda: not self._busy_clients, "a read was never answered")

    # Waiting.

    def _wait_until(self, condition: Callable[[], bool], problem: str) -> None:
        limit_us, step_us = self.loop.now_us + 1000 * OPERATOR_REQUEST_LIMIT_MS, 5_000
        while not condition():
            if self.loop.now_us > limit_us:
                raise Stuck(problem)
            self.loop.run_until(self.loop.now_us + step_us)
            step_us = min(2 * step_us, 100_000)

    def _settle(self, decided_too: bool = False) -> None:
        """Wait until the cluster is healthy, no operator's change is in progress, and all replicas are equal. Replicas
        of `conflicts=none` keys are compared only with `decided_too`."""
        cluster, operator = self.cluster, self._operator
        try:
            self._wait_until(lambda: not operator.pending, "an operator's change did not finish")
        except Stuck as stuck:
            raise Stuck(f"{stuck}: {operator.last_failure}") from None
        self._wait_until(self._is_cluster_settled, "the cluster did not settle")
        names = [(bucket, key) for bucket, key in self.names()]
        if decided_too:
            names += [(TWIN_BUCKET.encode(), key) for _, key in names]
        else:
            names = [
                name
                for name, one in zip(names, self._keys_under_test, strict=True)
                if one.bucket.conflicts != ("none",)
            ]
        self._wait_until(
            lambda: not cluster.copies.hint_counts() and all(map(self._replicas_agree, names)),
            "hints were not delivered, or replicas did not converge",
        )

    def _is_cluster_settled(self) -> bool:
        cluster = self.cluster
        if cluster.ring.transition is not None or not cluster.whole() or cluster.bootstrap():
            return False
        members = cluster.awaited_members()
        nodes = [cluster.machines[number].node for number in members]
        # Nodes must be fully recovered: one that still expects hints refuses reads, and one that cannot use a replica
        # yet asks a fallback.
        return all(
            node is not None
            and node.view.version == cluster.ring.version
            and not node.bootstrap.lacks_writes()
            and all(node.peers.usable(member) for member in members if member != node.peers.own_number)
            and not any(map(_is_abandoned_forward, node.peers.requests.pending.values()))
            for node in nodes
        )

    def _replicas_agree(self, name: tuple[bytes, bytes]) -> bool:
        key = self.cluster.locate(*name)
        replicas = self.cluster.rings.write_replicas(key)
        nodes = [self.cluster.machines[number].node for number in replicas]
        if any(node is not None and node.storage.tails.has_key(key) for node in nodes):
            return False  # The latest write is still only in its group's log, not in the stores.
        stored = [self.cluster.stored(number, key) for number in replicas]
        return len({one and unpack(key, one)[2] for one in stored}) == 1

    def _is_only_on_replicas(self, subject: KeyUnderTest) -> bool:
        cluster = self.cluster
        key = cluster.locate(subject.bucket.name.encode(), subject.tag.encode())
        return all(
            number in cluster.rings.write_replicas(key) or not cluster.stored(number, key)
            for number in cluster.present_machines()
        )


def _usable_peers(cluster: Cluster, number: int) -> set[int]:
    node = cluster.machines[number].node
    return set(filter(node.peers.usable, node.view.other_numbers)) if node else set()


def _is_abandoned_forward(operation: object) -> bool:
    """True for a request that is on its way, although its client has timed out. It may still take effect."""
    return isinstance(operation, ForwardOperation) and operation.job.limit.is_abandoned()


def _describe_violation(subject: KeyUnderTest, verdict: Verdict) -> str:
    operation = verdict.unexplained
    assert operation is not None
    history = sorted(subject.history, key=lambda one: (one.round, one.began_us))
    same_round = [one for one in history if one.round <= operation.round and one.began_us <= operation.ended_us]
    lines = dict.fromkeys(f"      round {one.round // 5}, {one.told}" for one in same_round[-OPERATIONS_SHOWN:])
    settings = f"conflicts={' to '.join(operation.conflicts)} ttl={operation.ttls_ms.get(KEY, 0) // 1000}"
    allowed = " or ".join(map(str, verdict.allowed[:3]))
    problem = f"the model allows {allowed}" if verdict.complete else "the search for an explanation gave up"
    return "\n".join([f"{settings}: {operation.told}, but {problem}", *lines])
