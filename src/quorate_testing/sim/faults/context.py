"""The scene of all faults: the cluster that they strike, the transcript that tells of them, and what may be lost.

Faults stay within what the store promises. Which of them may take data is settled by asking the cluster first whether
every acknowledged write would survive on another disk:
- a killed process loses nothing, in either durability mode, and is always allowed;
- a lost machine loses what was not synced: always allowed with durability `fsync`, which promises to survive just
  that; with `os` only while the acknowledged writes among it are on other disks;
- a wiped disk is allowed only while others hold all that it held;
- so is a flipped bit, for the one record that it is in;
- a key without conflicts is decided by a majority of its replicas, so only one of them at a time may forget its votes;
- a disk that fails takes nothing that was acknowledged as synced, and is always allowed. After a failed sync nobody
  knows what of the rest is stored: losing some of it is a loss of power.

Every fault that happens has a name, and draws all that it needs from a stream of that name. So a run without one of
them differs by nothing but what follows from that: how a failing run is made smaller.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from typing import NamedTuple

from quorate.dynamo.versions.record import VersionVector
from quorate_testing.sim.base.fault_kinds import BLACKOUT, DISK_ERROR, MEMBERSHIP, PROPERTIES, REBOOT_TWO
from quorate_testing.sim.base.history import History
from quorate_testing.sim.base.random_streams import SeededRng, Streams
from quorate_testing.sim.base.trace import KIND_FAULT, Trace
from quorate_testing.sim.cluster.cluster import Cluster

REPLICAS_MIN = 3
"""With fewer, a majority are all of them: none may forget anything."""


class Occurrence:
    """One fault of a run: its name, and the stream of all that it draws."""

    __slots__ = ("name", "rng")

    def __init__(self, name: str, rng: SeededRng) -> None:
        self.name = name
        self.rng = rng


Injector = Callable[[Occurrence], str]
"""Does a fault, drawing all that it needs, and says what it did; "" if it did nothing."""


class Stakes(NamedTuple):
    """What faults need to know about the workload."""

    history: History
    promised: Callable[[], Mapping[bytes, VersionVector]]
    """For each storage key, a clock that covers what is acknowledged."""
    register_names: Iterable[tuple[bytes, bytes]]
    """(bucket, key) of the keys in `conflicts=none` buckets that were used."""
    any_name: Callable[[SeededRng], tuple[bytes, bytes]]
    """Draws one of the keys that clients use."""


class Scene:
    """What every kind of fault needs. `running`: faults may happen, and those that last end by themselves."""

    def __init__(
        self, cluster: Cluster, stakes: Stakes, streams: Streams, trace: Trace, skipped: Collection[str]
    ) -> None:
        """`skipped`: names of faults that are not to happen."""
        self.cluster = cluster
        self.history, self.promised, self.register_names, self._any_name = stakes
        self._streams = streams
        self._trace = trace
        self._skipped = skipped
        self.running = False
        self.enabled: Collection[str] = ()
        """The kinds that may happen in this run."""
        self.power_promised = cluster.defaults.durability == "fsync"
        """Does an acknowledged write survive a loss of power by itself?"""
        self.may_forget: Callable[[int], bool] = lambda number: True
        """May the store of this member forget what it has voted for?"""
        self.counts: dict[str, int] = {}
        self.happened: dict[str, bool] = {}
        """Names of the faults that have done something, in their order."""

    def occurrence(self, name: str) -> Occurrence | None:
        """The fault of this name; None if it is left out."""
        return None if name in self._skipped else Occurrence(name, self._streams.stream("fault", name))

    def note(self, fault: Occurrence | None, kind: str, what: str) -> None:
        """`fault` did something, or (None) the run itself did."""
        if fault is not None:
            self.happened[fault.name] = True
        self._tell(fault, kind, what)

    def withheld(self, fault: Occurrence, kind: str, why: str) -> None:
        """`fault`, or this part of it, did nothing."""
        self._tell(fault, f"{kind} withheld", why)

    def _tell(self, fault: Occurrence | None, kind: str, what: str) -> None:
        self.counts[kind] = self.counts.get(kind, 0) + 1
        line = f"{fault.name} {kind}: {what}" if fault is not None else f"{kind}: {what}"
        self._trace.event(self.cluster.loop.now_us, 0, KIND_FAULT, line.encode(), lambda: f"FAULT  {line}")

    def later(self, delay_ms: float, undo: Callable[[], None]) -> None:
        """Undo a fault after a while, unless the end of all faults has undone everything before."""
        self.cluster.loop.after_ms(delay_ms, lambda: undo() if self.running else None)

    def victim(self, rng: SeededRng) -> int:
        """A member whose process runs; 0 if there is none."""
        machines = self.cluster.machines
        wanted = rng.sample(list(machines), len(machines))  # Drawn before it is known who runs: see above.
        return next((number for number in wanted if machines[number].up), 0)

    def any_key(self, rng: SeededRng) -> bytes:
        """The storage key of one of those that clients use."""
        return self.cluster.locate(*self._any_name(rng))

    def block(self, pairs: Sequence[tuple[int, int]], for_ms: float) -> None:
        """Block these links, those that are not blocked yet, for a while."""
        network = self.cluster.network
        fresh = [(source, target) for source, target in pairs if not network.links[source, target].blocked]
        for source, target in fresh:
            network.block(source, target)

        def heal() -> None:
            for source, target in fresh:
                if network.links[source, target].blocked:
                    network.unblock(source, target)

        self.later(for_ms, heal)

    # What may be lost.

    def can_lose_disk(self, victim: int) -> bool:
        """Would every acknowledged write survive, and the cluster still decide?"""
        if self._another_is_emptied(victim):
            return False
        return self.may_forget(victim) and self.can_lose(victim, wiped=True, others_may_lose_unsynced=self.unsynced_too)

    def can_lose_host(self, workers: list[int]) -> bool:
        """As `can_lose_disk`, for all workers of a host at once."""
        cluster = self.cluster
        if len(workers) == 1:
            return self.can_lose_disk(workers[0])
        if MEMBERSHIP in self.enabled or PROPERTIES in self.enabled:  # Plans can put two replicas on one host.
            return False
        if not all(map(cluster.remembers, cluster.present())) or not all(map(self.can_lose_disk, workers)):
            return False
        return all(
            cluster.copies.can_lose(self.promised(), worker, True, self.unsynced_too, lost_too=workers)
            for worker in workers
        )

    def _another_is_emptied(self, victim: int) -> bool:
        """After transactions, two lost disks need an operator even if their nodes share none of the keys in use."""
        machines = [self.cluster.machines[number] for number in self.cluster.present()]
        if not any(one.node is not None and one.node.storage.registers.traced.may_have_any() for one in machines):
            return False
        return any(one.number != victim and one.is_emptied() for one in machines)

    @property
    def unsynced_too(self) -> bool:
        """May the other disks lose what they have not synced without anybody asking whether they may?"""
        return self.power_promised and any(kind in self.enabled for kind in ("power", DISK_ERROR, BLACKOUT, REBOOT_TWO))

    def lose_power(self, victim: int, fault: Occurrence) -> bool:
        """Stop a member's machine, with some of what was not synced lost, if that is allowed now."""
        cluster = self.cluster
        if not self.may_forget(victim):
            self.withheld(fault, "power", f"the others could not decide before n{victim} votes again")
            return False
        if not self.power_promised:
            if not self.can_lose(victim, wiped=False, others_may_lose_unsynced=False):
                self.withheld(fault, "power", f"n{victim} has acknowledged data that is nowhere else")
                return False
            self.history.losses_us.append(cluster.loop.now_us)
        lost = cluster.lose_power(victim)
        if lost:
            self.history.unsynced_losses_us.append(cluster.loop.now_us)
        self.note(fault, "power lost", f"n{victim}, {lost} batches")
        return True

    def can_lose(self, victim: int, wiped: bool, others_may_lose_unsynced: bool, only_key: bytes | None = None) -> bool:
        """As `Copies.can_lose`, for all keys or one."""
        if not self._registers_stand(victim, only_key):
            return False
        clocks = self.promised()
        if only_key is not None:
            clocks = {only_key: clocks[only_key]} if only_key in clocks else {}
        return self.cluster.copies.can_lose(clocks, victim, wiped, others_may_lose_unsynced)

    def _registers_stand(self, victim: int, only_key: bytes | None) -> bool:
        """Do all replicas of keys without conflicts but `victim` know what they have voted for, and are they enough?"""
        cluster = self.cluster
        keys = [cluster.locate(*name) for name in self.register_names]
        if only_key is not None:
            keys = [only_key] if only_key in keys else []
        unsure = {number: True for number in cluster.copies.leaving if number != victim}
        unsure.update({n: True for n in cluster.present() if n != victim and not _votes_on(cluster, n, keys)})
        sides = [side for key in keys for side in cluster.rings.newest.placement(key).sides]
        return all(len(side) >= REPLICAS_MIN and not any(number in unsure for number in side) for side in sides)


def _votes_on(cluster: Cluster, number: int, keys: Sequence[bytes]) -> bool:
    """Does this member know what it has accepted and promised of these keys without conflicts?"""
    machine = cluster.machines[number]
    if machine.votes_lost and machine.ready and machine.node is not None and cluster.remembers(number):
        registers = machine.node.storage.registers
        machine.votes_lost = any(
            registers.abstains(key) or (key in machine.damaged and cluster.still_damaged(key)) for key in keys
        )
    return not machine.votes_lost
