"""The context that all faults share: the cluster, the trace, and the rules for which data a fault may destroy.

Faults stay within what the store guarantees. Before a fault destroys data, it checks that every acknowledged write
survives on another disk:

- Killing a process loses nothing in either durability mode, and is always allowed.
- A power cut loses unsynced data. It is always allowed with `fsync`. With `os`, it is allowed only if other disks have
  the acknowledged writes.
- Wiping a disk, or flipping a bit of a record, is allowed only if other disks have the same data.
- A `conflicts=none` key needs a majority of its replicas, so only one replica at a time may lose its consensus state
  (its *votes*). A majority of the members that vote on ring changes must keep theirs too.
- A failing disk loses no synced data, and is always allowed. Losing unsynced data after a failed sync counts as a power
  cut.

Each injected fault has a name, and draws from a random stream of that name. Skipping one fault therefore changes only
its consequences, which lets a failing run be shrunk.
"""

from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from typing import NamedTuple

from quorate.dynamo.versions.record import VersionVector
from quorate.metadata.contents import ring_votes, voters_of
from quorate_testing.sim.base.fault_kinds import BLACKOUT, DISK_ERROR, MEMBERSHIP, PROPERTIES, REBOOT_TWO
from quorate_testing.sim.base.history import History
from quorate_testing.sim.base.random_streams import SeededRng, Streams
from quorate_testing.sim.base.trace import KIND_FAULT, Trace
from quorate_testing.sim.cluster.cluster import Cluster

REPLICAS_MIN = 3
"""A replica of a `conflicts=none` key may lose data only if the key has this many. With fewer, a majority needs all."""


class FaultInstance:
    """One injected fault: its name and its random stream."""

    __slots__ = ("name", "rng")

    def __init__(self, name: str, rng: SeededRng) -> None:
        self.name = name
        self.rng = rng


Injector = Callable[[FaultInstance], str]
"""Injects a fault, and returns its description, or "" if it did nothing."""


class WorkloadData(NamedTuple):
    """The information about the workload that faults need."""

    history: History
    promised: Callable[[], Mapping[bytes, VersionVector]]
    """For each storage key, a clock that covers all acknowledged writes."""
    register_names: Iterable[tuple[bytes, bytes]]
    """(bucket, key) of the keys in `conflicts=none` buckets that were used."""
    random_key_name: Callable[[SeededRng], tuple[bytes, bytes]]
    """Returns a random key that clients use."""


class FaultContext:
    """The state and helpers that all faults share. While `running`, faults may start, and end on their own timers."""

    def __init__(
        self, cluster: Cluster, stakes: WorkloadData, streams: Streams, trace: Trace, skipped: Collection[str]
    ) -> None:
        """`skipped` has the names of faults to leave out."""
        self.cluster = cluster
        self.history, self.promised, self.register_names, self._random_key_name = stakes
        self._streams = streams
        self._trace = trace
        self._skipped_fault_names = skipped
        self.running = False
        self.enabled: Collection[str] = ()
        """The kinds of faults that may occur in this run."""
        self.survives_power_loss = cluster.defaults.durability == "fsync"
        """True if acknowledged writes survive a power cut without help from other replicas."""
        self.may_lose_ring_votes: Callable[[Collection[int]], bool] = lambda numbers: True
        """Returns True if a fault may destroy these members' votes on ring changes."""
        self.counts: dict[str, int] = {}
        self.injected_names: dict[str, bool] = {}
        """Names of the faults that had an effect, in order."""

    def fault_named(self, name: str) -> FaultInstance | None:
        """Return the fault with this name, or None if it is skipped."""
        return None if name in self._skipped_fault_names else FaultInstance(name, self._streams.stream("fault", name))

    def trace_action(self, fault: FaultInstance | None, kind: str, what: str) -> None:
        """Record an action of `fault` in the trace. None means an action of the run itself."""
        if fault is not None:
            self.injected_names[fault.name] = True
        self._trace_fault(fault, kind, what)

    def record_withheld(self, fault: FaultInstance, kind: str, why: str) -> None:
        """Record that `fault`, or a part of it, was not injected, and why."""
        self._trace_fault(fault, f"{kind} withheld", why)

    def _trace_fault(self, fault: FaultInstance | None, kind: str, what: str) -> None:
        self.counts[kind] = self.counts.get(kind, 0) + 1
        line = f"{fault.name} {kind}: {what}" if fault is not None else f"{kind}: {what}"
        self._trace.event(self.cluster.loop.now_us, 0, KIND_FAULT, line.encode(), lambda: f"FAULT  {line}")

    def undo_later(self, delay_ms: float, undo: Callable[[], None]) -> None:
        """Undo a fault after `delay_ms`, unless all faults have ended by then."""
        self.cluster.loop.after_ms(delay_ms, lambda: undo() if self.running else None)

    def victim(self, rng: SeededRng) -> int:
        """Return a random member whose process is running, or 0 if there is none."""
        machines = self.cluster.machines
        # Draw first, so that the random sequence does not depend on which nodes are running.
        wanted = rng.sample(list(machines), len(machines))
        return next((number for number in wanted if machines[number].up), 0)

    def random_storage_key(self, rng: SeededRng) -> bytes:
        """Return the storage key of a random key that clients use."""
        return self.cluster.locate(*self._random_key_name(rng))

    def block(self, pairs: Sequence[tuple[int, int]], for_ms: float) -> None:
        """Block these links for `for_ms`, except those that are already blocked."""
        network = self.cluster.network
        fresh = [(source, target) for source, target in pairs if not network.links[source, target].blocked]
        for source, target in fresh:
            network.block(source, target)

        def heal() -> None:
            for source, target in fresh:
                if network.links[source, target].blocked:
                    network.unblock(source, target)

        self.undo_later(for_ms, heal)

    # Which data a fault may destroy.

    def can_lose_disk(self, victim: int) -> bool:
        """True if every acknowledged write would survive the loss of this disk, and the cluster could still decide
        rings."""
        if self._another_disk_is_wiped(victim) or not self._ring_keeps_majority(victim):
            return False
        return self.may_lose_ring_votes([victim]) and self.can_lose(
            victim, wiped=True, others_may_lose_unsynced=self.only_synced_data_counts
        )

    def can_lose_host(self, workers: list[int]) -> bool:
        """True if all workers of a host may lose their disks together, by the rules of `can_lose_disk`."""
        if len(workers) == 1:
            return self.can_lose_disk(workers[0])
        if (MEMBERSHIP in self.enabled or PROPERTIES in self.enabled) and not self._plans_can_spare(workers):
            return False
        return all(map(self.cluster.has_ring_votes, self.cluster.present_machines())) and self.can_lose_disks(workers)

    def can_lose_disks(self, workers: list[int]) -> bool:
        """Like `can_lose_disk`, for disks that are lost together."""
        return all(map(self.can_lose_disk, workers)) and all(
            self.cluster.copies.can_lose(self.promised(), worker, True, self.only_synced_data_counts, lost_too=workers)
            for worker in workers
        )

    def _plans_can_spare(self, workers: list[int]) -> bool:
        """True if the other hosts can decide rings, and these workers hold at most one replica of any key."""
        cluster = self.cluster
        keys = [*self.promised(), *(cluster.locate(*name) for name in self.register_names)]
        if cluster.copies.leaving or not self.may_lose_ring_votes(workers):
            return False
        return all(sum(one in workers for one in cluster.rings.write_replicas(key)) <= 1 for key in keys)

    def _ring_keeps_majority(self, victim: int) -> bool:
        """True if a majority of the ring's voters would keep their votes, or no `conflicts=none` keys are in use.

        After a lost disk, such keys need a new ring version. Without a majority, only `quorate force` can create one.
        """
        cluster, everyone = self.cluster, voters_of(self.cluster.ring)
        if not any(self.register_names):
            return True
        machines = [cluster.machines[number] for number in everyone if number != victim and number in cluster.machines]
        lost = [one for one in machines if (one.emptied or one.set_back) and not cluster.has_ring_votes(one.number)]
        kept = [one.number for one in machines if one not in lost]
        return not lost or ring_votes(cluster.rings.newest.metadata).is_majority(kept)

    def _another_disk_is_wiped(self, victim: int) -> bool:
        """True if transactions have run, and a disk other than the victim's has not yet recovered from a wipe.

        Recovering from a second lost disk would then need an operator, even if the two nodes share no keys.
        """
        machines = [self.cluster.machines[number] for number in self.cluster.present_machines()]
        if not any(
            one.node is not None and one.node.storage.consensus_records.traced.may_have_any_traces() for one in machines
        ):
            return False
        return any(one.number != victim and one.is_emptied() for one in machines)

    @property
    def only_synced_data_counts(self) -> bool:
        """True if the other disks can lose their unsynced data at any time, so only their synced data counts."""
        return self.survives_power_loss and any(
            kind in self.enabled for kind in ("power", DISK_ERROR, BLACKOUT, REBOOT_TWO)
        )

    def lose_power(self, victim: int, fault: FaultInstance) -> bool:
        """Cut a member's power and drop some of its unsynced data, if that is allowed now."""
        cluster = self.cluster
        if not self.may_lose_ring_votes([victim]):
            self.record_withheld(fault, "power", f"the others could not decide before n{victim} votes again")
            return False
        if not self.survives_power_loss:
            if not self.can_lose(victim, wiped=False, others_may_lose_unsynced=False):
                self.record_withheld(fault, "power", f"n{victim} has acknowledged data that is nowhere else")
                return False
            self.history.losses_us.append(cluster.loop.now_us)
        lost = cluster.lose_power(victim)
        self.trace_action(fault, "power lost", f"n{victim}, {lost} batches")
        return True

    def can_lose(self, victim: int, wiped: bool, others_may_lose_unsynced: bool, only_key: bytes | None = None) -> bool:
        """True if all acknowledged writes would survive the loss of the victim's copy of `only_key`, or of all keys."""
        if not self._consensus_keeps_majority(victim, only_key):
            return False
        clocks = self.promised()
        if only_key is not None:
            clocks = {only_key: clocks[only_key]} if only_key in clocks else {}
        return self.cluster.copies.can_lose(clocks, victim, wiped, others_may_lose_unsynced)

    def _consensus_keeps_majority(self, victim: int, only_key: bytes | None) -> bool:
        """True if `victim` may lose its votes on `conflicts=none` keys, because all other replicas still have
        theirs."""
        cluster = self.cluster
        keys = [cluster.locate(*name) for name in self.register_names]
        if only_key is not None:
            keys = [only_key] if only_key in keys else []
        unsure = {number: True for number in cluster.copies.leaving if number != victim}
        unsure.update(
            {n: True for n in cluster.present_machines() if n != victim and not _has_votes_for(cluster, n, keys)}
        )
        sides = [side for key in keys for side in cluster.rings.newest.placement(key).sides]
        return all(len(side) >= REPLICAS_MIN and not any(number in unsure for number in side) for side in sides)


def _has_votes_for(cluster: Cluster, number: int, keys: Sequence[bytes]) -> bool:
    """True if this member still has its promises and accepted values for these `conflicts=none` keys."""
    machine = cluster.machines[number]
    if machine.votes_lost and machine.ready and machine.node is not None and cluster.has_ring_votes(number):
        abstention = machine.node.router.abstention
        machine.votes_lost = any(
            abstention.covers(key) or (key in machine.damaged and cluster.count_damaged_copies(key)) for key in keys
        )
    return not machine.votes_lost
