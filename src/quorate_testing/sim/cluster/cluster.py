"""A cluster of production nodes on one simulated network, in virtual time.

A `Machine` has the parts that outlive a node's process: a disk, two clocks and a number. `Cluster` starts and stops
machines. It also knows which disks hold which records, for the checks and for faults that must not destroy the last
copy.
"""

from collections.abc import Callable, Mapping
from functools import cached_property

from msgspec.structs import replace

from quorate.base.errors import StorageError
from quorate.base.feature_level import FEATURE_LEVEL_MAX, FEATURE_LEVEL_MIN, LEVEL_0_12
from quorate.base.keyspace import canonical_name, slot_of_name, split_storage_key, storage_key
from quorate.base.members import Member
from quorate.base.node_ports import Ports
from quorate.base.options import NodeOptions
from quorate.base.ports import Space
from quorate.dynamo.ring.buckets import BucketProperties
from quorate.dynamo.ring.transition import StagedRing
from quorate.dynamo.versions.record import Context, Record, VersionVector, decode_record
from quorate.metadata.contents import ClusterMetadata, encode_metadata
from quorate.metadata.paxos.ledger import Memory
from quorate.metadata.paxos.protocol import RingValue
from quorate.node.node import Node
from quorate.values.pages.page_set import PageSet
from quorate_testing.sim.base.founding import new_metadata, settings_of, with_defaults
from quorate_testing.sim.base.layout import CLUSTER_ID, Layout, make_members
from quorate_testing.sim.base.loop import Process, VirtualLoop
from quorate_testing.sim.base.probes import NO_PROBES
from quorate_testing.sim.base.random_streams import Streams
from quorate_testing.sim.base.trace import Trace
from quorate_testing.sim.machine.clocks import MachineClock
from quorate_testing.sim.machine.disk import Disk, DiskSnapshot, SimEngine
from quorate_testing.sim.machine.pages import written_pages
from quorate_testing.sim.network.network import Network
from quorate_testing.sim.network.transport import SimTransport
from quorate_testing.sim.observers.copies import Copies
from quorate_testing.sim.observers.grace import GraceHistory
from quorate_testing.sim.observers.observer import Observer
from quorate_testing.sim.observers.rings import Rings
from quorate_testing.sim.observers.tombstones import CollectedTombstones

RECENT_LOSS_US = 30_000_000
"""For this long after a disk loses data, acknowledgements may still rely on that data."""


class Machine:
    """One member: its hardware, and the present incarnation of its process, if any."""

    def __init__(
        self, number: int, own: Member, founding: RingValue, newborn: bool, disk: Disk, clock: MachineClock
    ) -> None:
        """`founding` and `newborn` are passed to the first process, as if read from its directory (see `Node`)."""
        self.number = number
        self.own = own
        """The member that this machine runs."""
        self.founding = founding
        """The ring that the node starts with if its disk has none."""
        self.newborn = newborn
        self.served = False
        """True once the node has been ready. From then on, an empty disk means lost data."""
        self.is_removed = False
        """True if the member was removed, or is about to be. Such a member is not restarted automatically."""
        self.left_with_data = False
        """True if the member left with its whole region, and may have data that others lack. It is restarted until it
        exits."""
        self.disk = disk
        self.clock = clock
        self.incarnations = 0
        self.node: Node | None = None
        self.front_ends: list[object] = []
        """The servers that workloads have added to the present process."""
        self.process: Process | None = None
        self.engine: SimEngine | None = None
        self.ready = False
        """True if the node has reported that it accepts requests."""
        self.lost_us = -1
        """When a fault last hit the disk in a way that may lose acknowledged writes. -1 if none has."""
        self.ring_votes_lost = False
        """True if the node may have lost its Paxos votes on ring changes, and is not known to have recovered them."""
        self.votes_lost = False
        """True if the node may have lost its promises and accepted values for `conflicts=none` keys."""
        self.emptied = False
        """True if the disk was wiped, and the node still has the marker that records the wipe."""
        self.set_back = False
        """True if the disk was rolled back, so it may hold values that were deleted and collected since."""
        self.held = False
        """True while a fault keeps the process down. Nothing else may start it."""
        self.damaged: dict[bytes, tuple[int, bytes]] = {}
        """For each damaged key: when a bit was last flipped, and the damaged bytes."""

    @property
    def will_restart(self) -> bool:
        """True if the process is down, and will be restarted automatically."""
        return not self.up and (self.left_with_data or not self.is_removed)

    @property
    def up(self) -> bool:
        """True if the machine's process is running."""
        return self.process is not None and self.process.alive

    @property
    def serves(self) -> bool:
        """True if the process accepts requests, including writes."""
        return self.ready and self.node is not None and not self.node.read_only_mode.reason

    def is_emptied(self) -> bool:
        """True if the disk was wiped, and the node still stores the marker of that wipe."""
        if self.emptied and self.up and self.ready and self.node is not None:
            self.emptied = bool(self.node.storage.emptied.version)
        return self.emptied

    @property
    def broken(self) -> bool:
        """True if a write or sync has failed in the current process, which then refuses all writes."""
        return self.up and self.engine is not None and self.engine.broken is not None


class Cluster:
    """All machines, the network between them, and the ring that they share."""

    def __init__(
        self,
        *,
        nodes: int,
        defaults: BucketProperties,
        loop: VirtualLoop,
        streams: Streams,
        trace: Trace,
        observer: Observer,
        options: NodeOptions | None = None,
        layout: Layout | None = None,
        as_redis: bool = False,
        grows: bool = False,
        may_be_old: bool = False,
        skew_ms: float = 200.0,
        level: int = 0,
        may_upgrade: bool = False,
        slow_reads: bool = False,
        metadata: ClusterMetadata | None = None,
    ) -> None:
        """The cluster has the defaults of a new one, with `defaults` set over them. With `as_redis`, or if it `grows`
        from one node, only their durability is set. `metadata` replaces that first ring.

        `skew_ms` is the maximum clock skew. `level` is the feature level, or 0 for the highest. With `may_upgrade`,
        some seeds start one level lower. With `may_be_old`, some have the defaults of release 0.12."""
        self.loop = loop
        self._skew_ms = skew_ms
        self._slow_reads = slow_reads
        self.defaults = defaults
        self.observer = observer
        self.options = options or NodeOptions()
        if slow_reads:  # The workloads' few keys would all fit in the cache, and never be read from disk.
            self.options = replace(self.options, record_cache_bytes=0)
        self._skipped_days_ms = 0
        self.clock_moves = 0
        """How often a wall clock was moved."""
        self.reached: dict[str, int] = {}
        """The summed event counters of processes that have ended."""
        self.streams = streams
        self.layout = layout or Layout()

        self.upgrades = may_upgrade and not level and self.streams.stream("upgrade").chance(0.2)
        """True if the workload should raise the feature level while it runs."""
        self.level = max(level, FEATURE_LEVEL_MIN) if level else FEATURE_LEVEL_MAX - self.upgrades

        is_old = may_be_old and self.streams.stream("founding").chance(0.25)
        founding_level = LEVEL_0_12 if is_old else self.level
        if metadata is None:
            members = make_members(nodes, self.layout)
            metadata = new_metadata(CLUSTER_ID, members, self.layout.partitions, as_redis, founding_level)
            settings = {"durability": defaults.durability} if as_redis or grows else settings_of(defaults)
            metadata = with_defaults(metadata, **settings)
        self.founding = encode_metadata(metadata.founded_at(founding_level).at_level(self.level), 0)
        """The cluster's first ring."""
        self.rings = Rings(self.founding, lambda: loop.now_us)
        self.rings.versions_in_use = self._versions_in_use
        self.network = Network(loop, streams, trace, [])
        self.on_added: Callable[[Machine], None] = lambda machine: None
        self.machines: dict[int, Machine] = {}
        self._disks: dict[int, Disk] = {}
        for member in metadata.ring.members:
            self.add(member, self.founding, newborn=False)
        self.copies = Copies(
            self._disks,
            read=self.rings.replicas,
            all_replicas=self.rings.all_replicas,
            staying=self.rings.staying_replicas,
            region_of=lambda number: self.machines[number].own.region,
            synced=self.defaults.durability == "fsync",
        )
        self.tombstones = self._make_tombstone_observer(observer)

        # The callbacks through which faults and checks follow the cluster.
        self.on_ending: Callable[[Machine], None] = lambda machine: None
        """Called just before a machine's process ends, while its state is still intact."""
        self.on_death: Callable[[int], None] = lambda number: None
        """Called with the number of a machine whose process has just ended."""
        self.on_disk_failed: Callable[[Machine, StorageError], None] = lambda machine, error: None
        """Called on the first failed write or sync of each process."""
        self.on_disk_filled: Callable[[Machine], None] = lambda machine: None
        """Called when a disk becomes nearly full."""
        self.on_own_delete: Callable[[Node, bytes, Record], None] = lambda node, key, record: None
        """Called with a record that a node is about to delete as expired, or to evict."""
        self.on_departed: Callable[[int, bool], None] = lambda number, has_failed: None
        """Called with (number, has_failed) when a node has left the cluster and exited. `has_failed` is true if its
        store refused writes."""

    @cached_property
    def pins(self) -> bool:
        """True if the workload should use `placement=together`."""
        return self.streams.stream("placement").chance(0.25)

    def placement_of(self, bucket: str) -> dict[str, str]:
        """Return the `placement` setting for `bucket`, or for the defaults if it is "". Empty for most seeds."""
        return {"placement": "together"} if self.pins and self.streams.stream("placement", bucket).chance(0.5) else {}

    def _make_tombstone_observer(self, observer: Observer) -> CollectedTombstones:
        """Create the observer of collected tombstones, and connect it to the disks and rings."""
        grace = GraceHistory(self.rings, self.latest_wall_ms, self.options.grace_ms)
        tombstones = observer.tombstones = CollectedTombstones(
            horizon_ms=lambda key: grace.horizon_ms(key) + self.options.clock_skew_max_ms,
            now_us=lambda: self.loop.now_us,
            replicas=self.replicas,
            known=self._stored_clock,
        )
        tombstones.replicas_of = self._replicas_in_own_ring
        tombstones.set_back = lambda member: self.machines[member].set_back
        tombstones.recent_replicas = self.rings.recent_replicas_without
        tombstones.has_left = lambda number: all(member.number != number for member in self.ring.members)
        tombstones.on_removed = observer.collected
        tombstones.wall_ms = self.latest_wall_ms
        observer.other_hints = lambda member, home, key: self.copies.hinted_clock(member, key, home)
        return tombstones

    def add(self, own: Member, founding: RingValue, newborn: bool = True) -> None:
        """Add a machine for a member. `founding` is a ring that contains the member."""
        number = own.number
        distances_ms = {
            other: self.layout.distance_ms(own.region, machine.own.region) for other, machine in self.machines.items()
        }
        self.network.add(number, distances_ms)
        machine = self.machines[number] = self._make_machine(own, founding, newborn)
        machine.clock.jump(self._skipped_days_ms)
        self._disks[number] = machine.disk
        self.on_added(machine)

    def _make_machine(self, own: Member, founding: RingValue, newborn: bool) -> Machine:
        number = own.number
        rng = self.streams.stream("machine", number)
        clock = MachineClock(
            self.loop,
            rate=1.0 + rng.uniform(-200e-6, 200e-6),
            wall_offset_ms=rng.uniform(-self._skew_ms, self._skew_ms),
            monotonic_offset_ms=rng.uniform(0.0, 1e9),
        )
        disk = Disk(self.loop, self.streams.stream("disk", number), self.observer.of_member(number))
        if self._slow_reads:
            disk.read_ms, disk.cached_rows = rng.choice((0.3, 1.0, 5.0)), rng.choice((4, 16, 64))
        machine = Machine(number, own, founding, newborn, disk, clock)
        disk.on_failed = lambda error: self.on_disk_failed(machine, error)
        return machine

    def start(self, number: int) -> None:
        """Start a new process for this member on its existing disk.

        If the disk is failing, the store cannot be opened and the process exits. The fault restarts it after the
        repair.
        """
        machine = self.machines[number]
        assert not machine.up, "the machine already runs a process"
        if machine.disk.is_failing:
            return
        machine.incarnations += 1
        process = Process(self.loop, machine.clock.rate)
        engine = machine.disk.open(process)
        transport: SimTransport = self.network.transport(number, process, machine.clock)
        machine.process = process
        machine.engine = engine

        def boot() -> None:
            node = Node(
                Ports(
                    number=number,
                    engine=engine,
                    transport=transport,
                    clock=machine.clock,
                    scheduler=process,
                    rng=self.streams.stream("node", number, machine.incarnations),
                    options=self.options,
                ),
                probes=NO_PROBES,
                founding=machine.founding,
                own=machine.own,
                newborn=machine.newborn,
                new_cluster=not machine.served,
            )
            node.ring_service.departure.on_departed.append(
                lambda: process.call_soon(lambda: self._on_departure(machine))
            )
            machine.newborn = False
            machine.node = node
            self._watch_rings(number, node)
            self._watch_puts(node)
            transport.attach(node)
            node.start(lambda: self._mark_ready(machine, process))

        process.call_soon(boot)

    def _watch_puts(self, node: Node) -> None:
        """Report to the observer which versions a put replaces when it needs a second round of writes."""

        def noted(key: bytes, body: bytes, told: Context) -> None:
            self.observer.second_round(key, decode_record(body).siblings[0].dot, told.clock)

        def deleting(key: bytes, record: Record) -> None:
            self.tombstones.note_expired(key, record, node.ports.clock.wall_ms())
            self.on_own_delete(node, key, record)

        node.router.on_second_round = noted
        node.router.on_conditional_delete.append(deleting)

    def _watch_rings(self, number: int, node: Node) -> None:
        """Record each ring that the node adopts, before the node's components see it."""
        keeper = node.rings
        keeper.on_adopted.insert(0, lambda: self.rings.record_adoption(number, keeper.chain.confirmed))
        self.rings.record_adoption(number, keeper.chain.confirmed)

    def _on_departure(self, machine: Machine) -> None:
        machine.is_removed = True
        machine.left_with_data = False
        has_failed = machine.broken
        self.stop(machine.number)
        self.on_departed(machine.number, has_failed)

    def _mark_ready(self, machine: Machine, process: Process) -> None:
        assert machine.process is process, "only the present incarnation becomes ready"
        machine.ready = machine.served = True

    def stop(self, number: int) -> None:
        """Stop the process cleanly: it writes its queued data and closes the store."""
        machine = self.machines[number]
        if machine.node is not None and machine.engine is not None:
            machine.node.stop()
            machine.engine.close()
        self._end_process(machine, silently=False)

    def kill(self, number: int) -> None:
        """Kill the process. The operating system survives, so all written data is kept."""
        self._end_process(self.machines[number], silently=False)

    def lose_power(self, number: int, loses_all: bool = False) -> int:
        """Cut the machine's power. Returns the number of unsynced batches that were lost."""
        machine = self.machines[number]
        self._end_process(machine, silently=True)
        if self.defaults.durability == "os":
            machine.lost_us = self.loop.now_us
            machine.votes_lost = True
        machine.ring_votes_lost = True  # Assume that it lost its votes, until its peers confirm otherwise.
        return machine.disk.lose_power(loses_all)

    def wipe(self, number: int) -> None:
        """Stop the process and give the machine an empty disk."""
        machine = self.machines[number]
        self._end_process(machine, silently=False)
        machine.lost_us = self.loop.now_us
        machine.ring_votes_lost = machine.emptied = machine.votes_lost = True
        self.rings.forget(number)
        machine.disk.wipe()
        machine.damaged.clear()

    def set_back(self, number: int, picture: DiskSnapshot, restarted: bool) -> None:
        """Stop the process, and roll its disk back to `picture`. If `restarted`, the machine also reboots."""
        machine = self.machines[number]
        if machine.up:
            self._end_process(machine, silently=False)
        machine.lost_us = self.loop.now_us
        machine.ring_votes_lost = machine.set_back = machine.votes_lost = True
        self.rings.forget(number)
        self.tombstones.forget(number)
        machine.disk.set_back(picture, restarted)
        machine.damaged.clear()

    def damage(self, number: int, stored_key: bytes, bit: int, space: Space = Space.DATA) -> None:
        """Flip a bit of a record, or of a hint, on this machine's disk."""
        machine = self.machines[number]
        machine.disk.flip_bit(stored_key, bit, space)
        if space == Space.DATA:
            machine.damaged[stored_key] = (self.loop.now_us, machine.disk.values[Space.DATA][stored_key])
            machine.votes_lost = True

    def count_damaged_copies(self, stored_key: bytes) -> int:
        """Return the number of machines that still hold a corrupted copy of this record.

        Their nodes may not have noticed the damage, and may acknowledge writes based on a cached copy.
        """
        return sum(
            stored_key in machine.damaged and self.stored(number, stored_key) == machine.damaged[stored_key][1]
            for number, machine in self.machines.items()
        )

    def _end_process(self, machine: Machine, silently: bool) -> None:
        process = machine.process
        assert process is not None and process.alive, "it must run to be ended"
        self.on_ending(machine)
        process.kill()
        machine.ready = False
        if machine.node is not None:
            add_counts(self.reached, counters_of(machine.node))
        machine.node = None
        machine.front_ends.clear()
        self.network.process_died(machine.number, silently)
        self.on_death(machine.number)

    def counters(self) -> dict[str, int]:
        """Return the sums of all nodes' counters, including those of processes that have ended."""
        sums = dict(self.reached)
        for machine in self.machines.values():
            if machine.node is not None:
                add_counts(sums, counters_of(machine.node))
        return dict(sorted(sums.items()))

    def whole(self) -> bool:
        """True if every member is running, ready, up to date with the ring, and connected to all others."""
        members = self.awaited_members()
        for number in members:
            machine = self.machines.get(number)
            if machine is None or not machine.ready or machine.process is None:
                return False
            if machine.process.paused_until_us > self.loop.now_us or not self._has_newest_ring(machine):
                return False
            transport = self.network.transport_of(number)
            if not all(transport.connected(other) for other in members if other != number):
                return False
        return True

    def awaited_members(self) -> list[int]:
        """Return the members of the newest ring that have not stopped permanently."""
        ring = self.ring
        stopped = ring.transition.stopped if ring.transition is not None else []
        return [member.number for member in ring.members if member.number not in stopped]

    def present_machines(self) -> list[int]:
        """Return all machines that were not removed."""
        return [number for number, machine in self.machines.items() if not machine.is_removed]

    @staticmethod
    def _has_newest_ring(machine: Machine) -> bool:
        return machine.node is not None and machine.node.view.serves

    def _versions_in_use(self) -> list[int]:
        members = {member.number: True for member in self.ring.members}
        return [
            machine.node.view.version
            for number, machine in self.machines.items()
            if number in members and machine.node is not None
        ]

    def has_ring_votes(self, number: int) -> bool:
        """True if this member still has its Paxos votes on ring changes, so it can help a wiped member to recover."""
        machine = self.machines[number]
        if machine.ring_votes_lost and machine.node is not None:
            rings = machine.node.rings
            if rings.may_be_restored or rings.chain.memory in (Memory.LOST, Memory.ABSTAINING):
                return False
            # A wiped node behaves like a founder of a new cluster until it learns that others have newer rings.
            if rings.chain.memory is Memory.FOUNDING:
                return rings.chain.ring.version + 1 >= self.ring.version
            machine.ring_votes_lost = False
        return not machine.ring_votes_lost

    def bootstrap(self) -> dict[int, int]:
        """Return the members that are still bootstrapping or are fenced, each with its number of unfilled partitions
        (at least 1)."""
        found: dict[int, int] = {}
        for number in self.awaited_members():
            machine = self.machines[number]
            node = machine.node if machine.node is not None else None
            if node is not None and (node.bootstrap.partitions or node.read_only_mode.reason):
                found[number] = max(1, len(node.bootstrap.partitions))
        return found

    # Clocks.

    def jump(self, number: int, by_ms: float) -> None:
        """Move the wall clock of one machine."""
        self.clock_moves += 1
        self.machines[number].clock.jump(by_ms)

    @property
    def days_ms(self) -> int:
        """The total time by which `pass_days` has advanced the wall clocks."""
        return self._skipped_days_ms

    def pass_days(self, by_ms: int) -> None:
        """Advance all wall clocks by `by_ms`. Nothing happens in that time, except that disks flush their writes."""
        self._skipped_days_ms += by_ms
        for number, machine in self.machines.items():
            self.jump(number, by_ms)
            machine.disk.write_back()

    def earliest_wall_ms(self) -> int:
        return min(machine.clock.wall_ms() for machine in self.machines.values())

    def latest_wall_ms(self) -> int:
        return max(machine.clock.wall_ms() for machine in self.machines.values())

    # The location of records.

    def written_pages(self) -> PageSet:
        return written_pages(
            [machine.disk for machine in self.machines.values()],
            [machine.node for machine in self.machines.values() if machine.node is not None],
        )

    def locate(self, bucket: bytes, key: bytes) -> bytes:
        """Return the storage key under which nodes store `key` of `bucket`."""
        slot = slot_of_name(canonical_name(bucket, key))
        return storage_key(
            self.ring.partition_of_slot(slot), self.rings.newest.metadata.bucket_epochs.live(bucket), key
        )

    def replicas(self, stored_key: bytes, region: str = "") -> tuple[int, ...]:
        """Return the key's read replicas for clients of `region`, in the newest ring that any node uses."""
        return self.rings.replicas(stored_key, region)

    def _replicas_in_own_ring(self, number: int, stored_key: bytes) -> tuple[int, ...]:
        """Return the key's replicas in the ring that this member uses."""
        node = self.machines[number].node
        if node is None:
            return self.rings.write_replicas(stored_key)
        partition, bucket, _ = split_storage_key(stored_key)
        return node.view.bucket(bucket).placements[partition].all_replicas

    @property
    def ring(self) -> StagedRing:
        """The newest ring that any node uses."""
        return self.rings.ring

    def _stored_clock(self, number: int, stored_key: bytes) -> VersionVector | None:
        """Return the version vector of a key on this member's disk. None if the disk has recently lost data."""
        return None if self.lost_recently(number, stored_key) else self.copies.clock_on_disk(number, stored_key)

    def lost_recently(self, number: int, stored_key: bytes) -> bool:
        """True if this disk lost the key, or everything, so recently that older messages may still be in flight."""
        machine = self.machines[number]
        damaged_us = machine.damaged.get(stored_key, (-RECENT_LOSS_US, b""))[0]
        lost_us = machine.lost_us if machine.lost_us >= 0 else -RECENT_LOSS_US
        return self.loop.now_us - max(lost_us, damaged_us) < RECENT_LOSS_US

    def stored(self, number: int, stored_key: bytes) -> bytes | None:
        """Return the key's stored bytes on this member's disk, including their envelope."""
        return self.machines[number].disk.values[Space.DATA].get(stored_key)


def read_lease_setting(cluster: Cluster) -> dict[str, str]:
    """Return the `read_lease` setting for `conflicts=none` buckets. Empty for most seeds."""
    is_on = cluster.streams.stream("read lease").chance(0.3)
    return {"read_lease": "true"} if is_on else {}


def add_counts(sums: dict[str, int], counts: Mapping[str, int]) -> None:
    """Add `counts` to `sums`."""
    for what, times in counts.items():
        sums[what] = sums.get(what, 0) + times


def counters_of(node: Node) -> dict[str, int]:
    """Return the event counters of this node's current process."""
    return node.ports.counters
