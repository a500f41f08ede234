"""One run of the tables workload."""

from collections.abc import Callable, Iterator
from functools import partial
from typing import Any, Final

from msgspec.structs import replace

from quorate.base import steps
from quorate.base.failure import Failure
from quorate.base.keyspace import split_storage_key
from quorate.base.ports import Space
from quorate.data.session import Operation
from quorate.data.tables.table import DESCRIPTION_KEY
from quorate.interface.store import Admin
from quorate.node.node import Node
from quorate.values.indexes.declarations import IndexChange, feed_change
from quorate_testing.sim.base.databases import draw_buckets
from quorate_testing.sim.base.fault_kinds import DAYS
from quorate_testing.sim.base.options import SimOptions
from quorate_testing.sim.base.random_streams import SeededRng, Streams
from quorate_testing.sim.base.trace import Trace
from quorate_testing.sim.base.value_sizes import ValueSizes
from quorate_testing.sim.cluster.cluster import Cluster
from quorate_testing.sim.faults.context import WorkloadData
from quorate_testing.sim.mixed.operator import Reply, Stuck
from quorate_testing.sim.tables import ledger, profiles, tags
from quorate_testing.sim.tables.documents import Documents
from quorate_testing.sim.tables.local_reads import LocalReads
from quorate_testing.sim.tables.offers import Offers
from quorate_testing.sim.tables.ports import TablePorts
from quorate_testing.sim.transactions.bursts import Bursts
from quorate_testing.sim.transactions.dialogue import Table
from quorate_testing.sim.transactions.phases import WAIT_LIMIT_MS, Phases

PROFILE_SHARE: Final = 0.2
"""Share of the clients' operations that use the bucket of profiles instead of the DynamoDB table."""
DOCUMENT_SHARE: Final = 0.25
"""Share of the clients' operations that use the table of documents."""
OFFER_SHARE: Final = 0.4
"""Share of the seeds whose table has a TTL, and of their operations that use it."""
TAG_SHARE: Final = 0.3
"""Share of the seeds that have the bucket of tagged documents, and of their operations that use it."""
LOCAL_READ_SHARE: Final = 0.3
"""Share of the operations that are reads without `ConsistentRead`, if there are several regions."""
FEED_POLL_MEAN_MS: Final = 300
AUDIT_INTERVAL_MS: Final = 50


class _StoredNames:
    """Iterates over (bucket, key) of all records on all disks, so that no fault destroys a record's last copy."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster

    def __iter__(self) -> Iterator[tuple[bytes, bytes]]:
        keys = {key for machine in self._cluster.machines.values() for key in machine.disk.keys[Space.DATA]}
        return (split_storage_key(key)[1:] for key in sorted(keys))


class TableLoad(Bursts):
    """The clients of the tables workload."""

    def __init__(self, cluster: Cluster, streams: Streams, trace: Trace, clients: int, has_only_tags: bool) -> None:
        rng = streams.stream("tables")
        super().__init__(cluster, streams, trace, clients, Table(lambda: cluster.loop.now_us), rng)
        self.ports = TablePorts(cluster, trace, streams.stream("servers"), self._on_transaction)
        self.ledger = ledger.Ledger(self.ports, self.table, shards=rng.choice((0, 1, 1, 3)))
        self.table.pad = ValueSizes(streams).pad
        (bucket,) = draw_buckets(streams, ["profiles"])
        self.profiles = profiles.Profiles(self.ports, self.table, bucket.encode())
        self.documents = Documents(self.ports, self.table)
        self.offers: Offers | None = None
        if streams.stream("offers").chance(OFFER_SHARE):
            self.offers = Offers(self.ports, self.table, self._slowest_wall_ms)
        self.tags: tags.Tags | None = None
        self._tag_share = 1.0 if has_only_tags else TAG_SHARE
        if streams.stream("tags").chance(self._tag_share):
            self.tags = tags.Tags(self.ports, self.table)
        self.local_reads: LocalReads | None = None
        if cluster.layout.regions:
            self.local_reads = LocalReads(self.ports, self.table)
            self.ledger.audit_copies = self.local_reads.audit
        self._feed_reader_rng = streams.stream("follower")

    def _slowest_wall_ms(self) -> int:
        return min(machine.clock.wall_ms() for machine in self._cluster.machines.values())

    def _on_transaction(self, number: int) -> None:
        self.on_transaction(number)

    def names(self) -> list[tuple[bytes, bytes]]:
        return [(ledger.BUCKET, DESCRIPTION_KEY), *[(self.profiles.bucket, key) for key in profiles.KEYS]]

    def workload_data(self) -> WorkloadData:
        return super().workload_data()._replace(register_names=_StoredNames(self._cluster))

    def take_turn(self, number: int, rng: SeededRng, done: Callable[[object], None]) -> None:
        """Run one client's turn. Each of its requests chooses its own node."""
        game = self.profiles if rng.chance(PROFILE_SHARE) else self.ledger
        take_turn = self.offers.take_turn if self.offers and rng.chance(OFFER_SHARE) else game.take_turn
        if self.local_reads and rng.chance(LOCAL_READ_SHARE):
            take_turn = self.local_reads.take_turn
        if rng.chance(DOCUMENT_SHARE):
            take_turn = self.documents.take_turn
        if self.tags and rng.chance(self._tag_share):
            take_turn = self.tags.take_turn
        self.begin(take_turn(SeededRng(rng.below(1 << 31))), done)

    def touch(self, key: str, rng: SeededRng) -> None:
        """Do nothing. No extra write is needed, because the clients' retries already contend for locked keys."""

    def begin(self, operation: Operation[Any], done: Callable[[Any], None] = lambda _: None) -> None:
        def end(result: object) -> None:
            self.turns_in_flight -= 1
            done(result)

        self.turns_in_flight += 1
        steps.run(operation, end)

    def start(self) -> None:
        super().start()
        self.ports.loses_replies = True
        self._poll_feeds()

    def stop(self) -> None:
        super().stop()
        self.ports.loses_replies = False

    def _poll_feeds(self) -> None:
        async def read() -> None:
            await self.ledger.follow(self._feed_reader_rng)
            await self.profiles.feed.read(self._feed_reader_rng)

        def again(_: object = None) -> None:
            self._cluster.loop.after_ms(self._feed_reader_rng.exponential(FEED_POLL_MEAN_MS), self._poll_feeds)

        if self._issuing and self._resting:
            again()
        elif self._issuing:
            self.begin(read(), again)


class TableSimulation(Phases[TableLoad]):
    """One run of the tables workload, built from its seed."""

    def __init__(self, seed: int, options: SimOptions, transcript: Callable[[str], None] | None = None) -> None:
        # Leave out the fault that skips days, because streams and feed cursors expire after a day.
        faults = tuple(kind for kind in options.faults if kind != DAYS)
        load = partial(TableLoad, has_only_tags=tags.FEATURE in options.features)
        super().__init__(seed, replace(options, faults=faults), transcript, load)

    def boot(self) -> None:
        for number in self.cluster.machines:
            self.cluster.start(number)
        self.wait(self._is_cluster_settled, "the cluster did not start")
        self._retry_until_done(self.load.ledger.create, "a healthy cluster failed to create the table")
        self._retry_until_done(self.load.documents.create, "a healthy cluster failed to create the second table")
        if self.load.offers:
            self._retry_until_done(self.load.offers.enable, "a healthy cluster failed to enable the TTL")
        if self.load.local_reads:
            self._operator.set_bucket(ledger.BUCKET.decode(), local_reads="true")
            self._await_operator_requests()
        for change in (feed_change(ledger.BUCKET, True), self.load.profiles.index_declarations):
            self._declare_indexes(change)
        if self.load.tags:
            self._operator.set_bucket(tags.BUCKET.decode(), conflicts="none")
            self._await_operator_requests()
            self.wait(self._is_cluster_settled, "the bucket of tags was not converted")
            self._declare_indexes(tags.DECLARATION)

    def _declare_indexes(self, change: IndexChange) -> None:
        def give(node: Node, reply: Reply) -> None:
            node.indexes.change(change, lambda result: reply(result if isinstance(result, Failure) else Admin()))

        self._operator.order(give)
        self._await_operator_requests()

    def _schedule(self) -> None:
        load, at_ms = self.load, 1000 * self.options.seconds * self._rng.random()
        self.loop.after_ms(at_ms, lambda: load.begin(load.ledger.add_index(self._rng)))

    def _heal(self) -> None:
        cluster = self.cluster
        self.wait(lambda: not self.load.turns_in_flight, "a request was never answered")
        self.wait(
            lambda: self._membership_changes.is_settled() and self._is_cluster_settled(), "the cluster did not settle"
        )
        self.wait(
            lambda: not cluster.copies.hint_counts() and not cluster.bootstrap(),
            "hints were not delivered, or stores did not bootstrap",
        )

    def _run_checks(self) -> None:
        if self.load.offers:
            self._retry_until_done(self.load.offers.audit, "expired items remain")
        self._retry_until_done(self.load.ledger.audit, "the table cannot be read")
        self._retry_until_done(self.load.documents.audit, "the documents cannot be read")
        self._retry_until_done(self.load.profiles.audit, "the profiles cannot be read")
        if self.load.tags:
            self._retry_until_done(self.load.tags.query, "the tags cannot be queried")
        self._check_no_intents_remain()

    def _retry_until_done(self, attempt: Callable[[SeededRng], Operation[bool]], problem: str) -> None:
        """Repeat an operation until it returns true."""
        limit_us, results = self.loop.now_us + 1000 * WAIT_LIMIT_MS, list[bool]()
        while True not in results:
            if self.loop.now_us > limit_us:
                raise Stuck(problem)
            self.loop.run_until(self.loop.now_us + 1000 * AUDIT_INTERVAL_MS * len(results))
            self.load.begin(attempt(self._rng), results.append)
            self.wait(lambda: not self.load.turns_in_flight, "a request was never answered")
