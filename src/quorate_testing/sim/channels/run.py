"""One run of the channels workload: clients publish and subscribe while members join and leave, and the level rises.

A subscriber must get every message that is published after its confirmation, once, and in each node's order. Pub/sub
promises that only while connections hold, so the faults are slow links and pauses that end no connection.

Transactions publish too (`commit_order`). At the end, they go on alone while their leader's host crashes or pauses.
"""

from collections import Counter
from collections.abc import Callable
from fnmatch import fnmatchcase
from functools import partial
from typing import Any, Final

from quorate.base.databases import DATABASES
from quorate.base.limits import KIB
from quorate.base.options import NodeOptions
from quorate.dynamo.ring.buckets import BucketProperties
from quorate_testing.sim.base.fault_lengths import fault_length_ms
from quorate_testing.sim.base.history import Violation
from quorate_testing.sim.base.layout import Layout, draw_workers
from quorate_testing.sim.base.loop import VirtualLoop
from quorate_testing.sim.base.options import Outcome, SimOptions
from quorate_testing.sim.base.random_streams import Streams
from quorate_testing.sim.base.trace import Trace
from quorate_testing.sim.base.value_sizes import ValueSizes, shorten_padding
from quorate_testing.sim.channels.commit_order import BUCKET, CommitOrder
from quorate_testing.sim.cluster.cluster import Cluster
from quorate_testing.sim.cluster.swarm import durability_of
from quorate_testing.sim.mixed.operator import Operator
from quorate_testing.sim.mixed.redis_port import Connection, RedisPorts
from quorate_testing.sim.observers.observer import Observer

CHECK_NAME: Final = "messages"
SIZES: Final = ((3,), (4,), (6,), (6,), (9,), (3, 3), (5, 4))
"""Possible numbers of nodes in each region."""
BUSY_CHANNELS: Final = 12
PAUSE_MS_MAX: Final = 900
LISTENING_MS: Final = 200
DELIVERY_MS_MAX: Final = 2_000
FAULT_STEPS: Final = 120
LEADER_PAUSE_MS_MAX: Final = 5_000
SETTLING_MS_MAX: Final = 120_000
LARGE_MESSAGES_BYTES_PER_S: Final = 1e6
"""The bandwidth between regions that large messages need. A full link may drop messages."""


class _Subscriber:
    def __init__(self, number: int, command: str, name: str, connection: Connection) -> None:
        self.number = number
        self.command = command
        self.name = name
        self.connection = connection
        self.expected: list[str] = []
        """Each message is its node's number, a serial number, and perhaps padding."""

    def wants(self, command: str, channel: str) -> bool:
        return (command == "SPUBLISH") == (self.command == "SSUBSCRIBE") and fnmatchcase(channel, self.name)

    def problem(self, checks_order: bool) -> str:
        received = [one[-1] for one in self.connection.pushed_messages()]
        if missed := [one for one in self.expected if one not in received]:
            return shorten_padding(f"missed {missed[:5]}")
        if len(set(received)) < len(received):
            return "got a message twice"
        by_node = sorted([tuple(map(int, one.split()[:2])) for one in received], key=lambda one: one[0])
        return "got messages out of order" if checks_order and by_node != sorted(by_node) else ""


class ChannelSimulation:
    """One run of the channels workload, built from its seed."""

    def __init__(self, seed: int, options: SimOptions, transcript: Callable[[str], None] | None = None) -> None:
        self.seed = seed
        self.options = options
        self.loop = VirtualLoop()
        self.trace = Trace(transcript)
        self.observer = Observer(judges=False)
        streams = Streams(seed)
        self._rng = streams.stream("channels")
        sizes = (options.nodes,) if options.nodes else self._rng.choice(SIZES)
        if options.regions > 1:
            sizes = (5, 4, 3)[: options.regions]
        workers = draw_workers(streams, sum(sizes), is_fixed=bool(options.nodes), has_regions=len(sizes) > 1, share=0.5)
        n, durability = min(3, *sizes), durability_of(streams.stream("durability"), options)
        self.cluster = Cluster(
            nodes=sum(workers),
            defaults=BucketProperties(n=n, r=n // 2 + 1, w=n // 2 + 1, durability=durability),
            loop=self.loop,
            streams=streams,
            trace=self.trace,
            observer=self.observer,
            # A killed node needs repair before the tombstones that it missed can go.
            options=NodeOptions() if options.leaks else NodeOptions(anti_entropy_interval_ms=0),
            layout=Layout(32, workers, regions=sizes if len(sizes) > 1 else (), distances_ms=(40.0, 20.0, 50.0)),
            level=options.level,
            may_upgrade=True,
            as_redis=self._rng.chance(0.5),
        )
        self._ports = RedisPorts(self.cluster)
        self._commits = CommitOrder(self.cluster, self._ports)
        links = self.cluster.network.bottlenecks.values()
        self._has_narrow_link = any(one.bytes_per_s < LARGE_MESSAGES_BYTES_PER_S for one in links)
        self._sizes = ValueSizes(streams, KIB) if self._has_narrow_link else ValueSizes(streams)
        self._databases = self._rng.choice((1, DATABASES))
        self._operator = Operator(self.cluster)
        self._has_pauses = "pause" in options.faults and self._rng.chance(0.5)
        self._leaver = 0 if len(sizes) > 1 else 1 + self._rng.below(sum(workers))
        """A member without clients, which leaves after the join. In a region, it could take messages with it."""
        self._nodes: list[int] = []
        """The members that clients use."""
        self._listening: list[_Subscriber] = []
        self._counts: Counter[str] = Counter()
        self._pauses = 0
        self._faulty: set[int] = set()
        """The nodes whose subscribers may have missed messages of transactions."""
        self._has_regions = len(sizes) > 1
        self._violations: list[Violation] = []

    def names(self) -> list[tuple[bytes, bytes]]:
        return []

    def all_violations(self) -> list[Violation]:
        return self.cluster.rings.violations + self._violations

    def run(self) -> Outcome:
        cluster = self.cluster
        for link in cluster.network.links.values():
            link.set_delay(self._rng.choice((0.05, 0.05, 0.05, 3.0, 20.0)), 0.2)
        for number in cluster.machines:
            cluster.start(number)
        self._operator.set_bucket(BUCKET, conflicts="none")
        self._work_until_settled()
        for number in (self._nodes[0], self._nodes[-1]):
            self._commits.subscribe(number)
        if cluster.upgrades:
            self._operator.raise_level()
            self._work_until_settled()
        if cluster.pins:  # This changes the directories too.
            self._operator.set_bucket("", placement="together")
            self._work_until_settled()
        self._operator.add_member()
        self._work_until_settled()
        if self._leaver:
            self._operator.remove_member(self._leaver)
        self._work_until_settled()
        self.loop.run_until(self.loop.now_us + 3_000 * DELIVERY_MS_MAX)
        if self._counts["subscribers checked"] < self._counts["subscribe"] or not self._counts["deliveries checked"]:
            self._violations.append(Violation(CHECK_NAME, "a subscription was never confirmed"))
        self._check_commits()
        return Outcome(
            seed=self.seed,
            trace_hash=self.trace.digest(),
            events=self.trace.events,
            virtual_ms=self.loop.now_us // 1000,
            durability=cluster.defaults.durability,
            operations=dict(sorted(self._counts.items())),
            faults={"membership": 2 if self._leaver else 1, "pause": self._pauses},
            violations=self.all_violations(),
            reached=dict(sorted(cluster.counters().items())),
            occurred=[],
        )

    def _work_until_settled(self) -> None:
        """Run the clients for a third of the run's time, and until the operator's change has ended."""
        cluster = self.cluster
        for elapsed_ms in range(0, SETTLING_MS_MAX + int(1_000 * self.options.seconds), 20):
            self.loop.run_until(self.loop.now_us + 20_000)
            self._admit_clients()
            if self._nodes:
                self._subscribe()
                self._publish("PUBLISH", f"busy{self._rng.below(BUSY_CHANNELS)}")
                self._commits.write(self._nodes)
                if self._has_pauses and elapsed_ms % DELIVERY_MS_MAX == PAUSE_MS_MAX:
                    self._pause()
            is_settled = not self._operator.pending and cluster.ring.transition is None
            if elapsed_ms >= 333 * self.options.seconds and is_settled and cluster.whole():
                return
        self._violations.append(Violation("heal", f"the cluster did not settle: {self._operator.last_failure}"))

    def _check_commits(self) -> None:
        problems = self._commits.problems(self._faulty)
        if faults := [one for one in ("kill", "pause") if one in self.options.faults]:
            self._fail_leader(self._rng.choice(faults))
        self._counts["commits in order"] = len(self._commits.positions)
        self._violations += [Violation(CHECK_NAME, one) for one in problems or self._commits.problems(self._faulty)]

    def _fail_leader(self, fault: str) -> None:
        machines = self.cluster.machines
        has_failed = False
        for step in range(FAULT_STEPS):
            self._commits.write([number for number in self._nodes if machines[number].up])
            for _ in range(self._rng.below(200)):
                self.loop.run_until(self.loop.now_us + 100)
                if step >= FAULT_STEPS // 4 and not has_failed and self._commits.is_committing():
                    has_failed = True
                    self.loop.run_until(self.loop.now_us + self._rng.below(self._rng.choice((500, 40_000))))
                    self._fail_host(self._commits.leader() or self._nodes[0], fault)
        self.loop.run_until(self.loop.now_us + 1_000 * (LEADER_PAUSE_MS_MAX + DELIVERY_MS_MAX))

    def _fail_host(self, worker: int, fault: str) -> None:
        until_us = self.loop.now_us + 1_000 * fault_length_ms(self._rng, LEADER_PAUSE_MS_MAX)
        machines = self.cluster.machines
        for number in [one.number for one in machines.values() if one.own.host == machines[worker].own.host]:
            process = machines[number].process
            self._faulty.add(number)
            if process is not None and fault == "kill":
                self.cluster.kill(number)
            elif process is not None:
                process.pause(until_us)

    def _admit_clients(self) -> None:
        """Begin to use each node as soon as it has reached all others."""
        for number, machine in self.cluster.machines.items():
            if number not in self._nodes and machine.ready and machine.node and not machine.node.peers.disconnected:
                self._ports.connect(number).hang_up()  # This starts its front end.
                if number != self._leaver:
                    self._nodes.append(number)

    def _pause(self) -> None:
        number = self._rng.choice(self._nodes)
        self._faulty.update(self._nodes if self._has_regions else [number])  # It may be its region's relay.
        process = self.cluster.machines[number].process
        assert process is not None
        process.pause(self.loop.now_us + 1_000 * fault_length_ms(self._rng, PAUSE_MS_MAX))
        self._pauses += 1

    def _select(self) -> list[list[str]]:
        """Return the commands that choose a client's database. All databases share the same channels."""
        database = self._rng.below(self._databases)
        return [["SELECT", str(database)]] if database else []

    def _subscribe(self) -> None:
        rng = self._rng
        self._counts["subscribe"] += 1
        channel = f"busy{rng.below(BUSY_CHANNELS)}" if rng.chance(0.25) else f"job{self._counts['subscribe']}"
        command = rng.choice(("SUBSCRIBE",) * 6 + ("SSUBSCRIBE", "PSUBSCRIBE"))
        name = channel[:-1] + "?" if command == "PSUBSCRIBE" else channel
        number = rng.choice(self._nodes)
        subscriber = _Subscriber(number, command, name, self._ports.connect(number))

        def on_confirmed(replies: list[Any]) -> None:
            self._listening.append(subscriber)
            publish = partial(self._publish, "SPUBLISH" if command == "SSUBSCRIBE" else "PUBLISH", channel)
            for delay_ms in (0, 0, rng.below(LISTENING_MS)):
                self.loop.after_ms(delay_ms, publish)
            self.loop.after_ms(LISTENING_MS, partial(self._listening.remove, subscriber))
            self.loop.after_ms(LISTENING_MS + DELIVERY_MS_MAX, partial(self._check, subscriber))

        subscriber.connection.send([*self._select(), [command, name]], on_confirmed)

    def _publish(self, command: str, channel: str) -> None:
        number = self._rng.choice(self._nodes)
        self._counts["publish"] += 1
        message = self._sizes.pad(f"{number} {self._counts['publish']} ")
        for subscriber in self._listening:
            if subscriber.wants(command, channel):
                subscriber.expected.append(message)
        connection = self._ports.connect(number)
        connection.send([*self._select(), [command, channel, message]], lambda replies: connection.hang_up())

    def _check(self, subscriber: _Subscriber) -> None:
        self._counts["subscribers checked"] += 1
        self._counts["deliveries checked"] += len(subscriber.expected)
        # After a pause, a node reads its clients in any order, and others may have replaced it as their relay. A
        # queue on the link between regions replaces relays too.
        if problem := subscriber.problem(checks_order=not (self._has_pauses or self._has_narrow_link)):
            who = f"{subscriber.command} {subscriber.name} at n{subscriber.number}"
            self._violations.append(Violation(CHECK_NAME, f"{who} {problem}, by {self.loop.now_us // 1000} ms"))
        subscriber.connection.hang_up()
