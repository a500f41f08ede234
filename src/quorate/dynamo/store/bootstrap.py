"""Keeps a replica that may lack acknowledged writes out of read quorums, until it has caught up.

A store that is empty, or was restored to an older state, would falsely answer "not found". So it *bootstraps*: it
accepts writes, but answers reads of a partition with `NOT_READY` until it has compared that partition with every
reachable replica, and with at least N − W + 1 of the others (by default, both). If a needed replica is dead, the
bootstrap waits until an operator declares it stopped, since it may hold the only copy of a write. A joining node copies
its partitions in the same way, before reads switch to it (`node.upkeep.repair.bootstrap`).

After a power failure, a store may lack its last writes, unless all buckets have `durability=fsync`. Its partitions are
*suspect*: they bootstrap too, but do not wait for replicas that are down.

A replica that was unreachable also answers `NOT_READY` while a reachable peer still has hints for it. The peer
reports when it has delivered them. Until then, a request that fails for lack of replicas is retried
(`Failure.is_worth_retrying_within`).

A *scheme* `n` is a group of buckets that have the same replicas. Usually `n` is their N (`dynamo.ring.schemes`).

Invariants: the list of bootstrapping partitions survives a crash. Keys with a single replica are always served, and so
is a new cluster in which all members report that they are empty.
"""

import logging
from collections.abc import Callable, Iterable

import msgspec

from quorate.base.errors import StorageError
from quorate.base.node_ports import Ports
from quorate.base.ports import Space, Witness
from quorate.dynamo.gossip.peers import Peers
from quorate.dynamo.ring.schemes import has_one_replica, sources_awaited
from quorate.dynamo.ring.view import ClusterView
from quorate.dynamo.store.trees import Trees
from quorate.storage.documents import add_checksum, strip_checksum

log = logging.getLogger(__name__)

BOOTSTRAP_KEY = b"filling"
MAY_LACK_WRITES_KEY = b"suspect"
REPLICA_WAIT_MS = 5_000.0
"""After a power failure, how long the bootstrap waits for replicas that have not connected yet."""
ALL_PARTITIONS = b"1"
"""Stored in place of a list of partitions, to mean all of them. A damaged list means the same."""
HINT_POLL_INTERVAL_MS = 500.0
"""How often peers are asked whether they still have hints for this node."""
SERVING_CHECK_INTERVAL_MS = 50.0
"""After a power failure, how often the bootstrap checks whether the node serves requests yet. The bootstrap cannot end
until it does."""


class Bootstrap:
    """Tracks the partitions in which this replica may lack acknowledged writes. In the usual case, a request only
    checks that `partitions` and `peers_with_hints` are empty."""

    def __init__(self, ports: Ports, view: ClusterView, peers: Peers, trees: Trees) -> None:
        self._ports = ports
        self._view = view
        self._peers = peers
        self._trees = trees
        self.partitions: dict[int, dict[tuple[int, int], bool]] = {}
        """For each bootstrapping partition, the Merkle trees that have been compared so far. It maps (peer, scheme of
        the tree) to whether the peer's own copy was complete."""
        self._power_failure_partitions: dict[int, bool] = {}
        """The partitions that bootstrap only because of a power failure, and so lack at most the last writes."""
        self.without_source = False
        """True if some partition's bootstrap has ended without finding a replica that had a complete copy."""
        self.bootstrapped_ms = float("-inf")
        """When a partition last finished its bootstrap from a complete copy, on the monotonic clock."""
        self.urgent = False
        """True while a bootstrapping partition is waiting for a replica that is reachable."""
        self._began_ms = 0.0
        self._empty_peers: dict[int, bool] = {}
        """The peers that have reported an empty store, and so hold no earlier write that this node lacks."""
        self._just_compared: dict[int, bool] = {}
        """The partitions that were compared in this iteration of the event loop."""
        self._failing_peers: dict[int, bool] = {}
        """The peers whose last anti-entropy exchange with this node failed before anything was compared."""
        self.peers_with_hints: dict[int, bool] = {}
        """The peers that have hints to deliver to this node."""
        self.held_back: dict[int, bool] = {}
        """The partitions restored from an old copy that may contain deleted values. Anti-entropy skips them, so that
        those values do not spread (`node.upkeep.tombstones`)."""
        self.on_hints_awaited: list[Callable[[int], None]] = []
        """Called with a peer that should be asked again for its hints. `on_state` gets the answer."""
        self.on_urgent: list[Callable[[], None]] = []
        """Called when anti-entropy should begin its next exchange without waiting for its interval."""
        self._replica_wait_task = ports.tasks.add("power-failure-recovery", self._stop_waiting_for_replicas)
        self._hint_poll_task = ports.tasks.add("awaited-hints", self._poll_peers_with_hints)

    def restore(self) -> None:
        """Call this at start. It resumes an unfinished bootstrap, or begins one if the store may lack writes.

        With anti-entropy switched off, no new bootstrap begins. Raises `StorageError`.
        """
        engine = self._ports.engine
        compares = self._ports.options.anti_entropy_interval_ms > 0
        noted = engine.get(Space.META, BOOTSTRAP_KEY)
        incomplete = engine.report.fresh or engine.report.witness == Witness.DISAGREES
        if incomplete and compares:
            noted = ALL_PARTITIONS
        if noted is not None:
            listed = strip_checksum(noted)
            self.begin(None if listed is None else msgspec.msgpack.decode(listed, type=list[int]))
        lacks_writes = engine.report.may_have_lost_writes and not self._view.all_synced and compares
        if lacks_writes or engine.get(Space.META, MAY_LACK_WRITES_KEY) is not None:
            self.suspect_all()

    def suspect_all(self) -> None:
        """Bootstrap all partitions, because the store may have lost its last writes. Raises `StorageError`.

        Partitions that were not bootstrapping become *suspect*: they do not wait for replicas that are down.
        """
        if not self._view.other_numbers:
            return
        self._ports.engine.write([(Space.META, MAY_LACK_WRITES_KEY, ALL_PARTITIONS)])
        every = range(self._view.ring.partitions)
        self._power_failure_partitions.update(
            {partition: True for partition in every if partition not in self.partitions}
        )
        self.partitions = {partition: {} for partition in every}
        self._empty_peers = {}
        self._failing_peers = {}
        self.urgent = True
        self._began_ms = self._ports.clock.monotonic_ms()
        self._replica_wait_task.wake(REPLICA_WAIT_MS)

    def _stop_waiting_for_replicas(self) -> float | None:
        """End the recovery from a power failure in the partitions that wait only for unreachable replicas. This runs
        `REPLICA_WAIT_MS` after the recovery began."""
        if self._view.serves:
            self._finish_if_complete(list(self.partitions))
            return None
        return SERVING_CHECK_INTERVAL_MS

    def begin(self, partitions: Iterable[int] | None = None) -> None:
        """Start the bootstrap of `partitions` (None: all) from the beginning. Raises `StorageError`."""
        # Include even partitions that seem to have no other replica: on a new disk, the buckets' N is still unknown.
        listed = range(self._view.ring.partitions) if partitions is None else partitions
        self.partitions = {**self.partitions, **{partition: {} for partition in listed}}
        for partition in listed:
            self._power_failure_partitions.pop(partition, None)
        if not self._view.other_numbers:
            self.partitions = {}
        self.urgent = bool(self.partitions)
        self._began_ms = self._ports.clock.monotonic_ms()
        self._empty_peers = {}
        self._failing_peers = {}
        if self.partitions:
            lost = [partition for partition in self.partitions if partition not in self._power_failure_partitions]
            every = len(lost) == self._view.ring.partitions
            noted = ALL_PARTITIONS if every else add_checksum(msgspec.msgpack.encode(lost))
            self._ports.engine.write([(Space.META, BOOTSTRAP_KEY, noted)])
            self.wake()

    def wake(self) -> None:
        for listener in self.on_urgent:
            listener()

    def release(self, partition: int) -> None:
        """Let anti-entropy repair a partition again, after it was excluded for holding possibly deleted values."""
        self.held_back.pop(partition, None)
        if partition in self.partitions:
            self.urgent = True
            self.wake()

    def may_lack_writes(self, key: bytes) -> bool:
        """True if this node's record of a storage key may lack an acknowledged write."""
        if not self.partitions and not self.peers_with_hints:
            return False
        return self.may_lack_keys(key[0] << 8 | key[1], self._trees.scheme_of(key))

    def may_lack_keys(self, partition: int, n: int) -> bool:
        """True if any key of a partition, in buckets of scheme `n`, may lack an acknowledged write here."""
        return self.holds_back(partition, n) or any(map(self._peers.usable, self.peers_with_hints))

    def lacks_writes(self) -> bool:
        """True if any partition on this node may lack an acknowledged write."""
        return bool(self.partitions) or any(map(self._peers.connected, self.peers_with_hints))

    def holds_back(self, partition: int, n: int) -> bool:
        """True if reads must avoid this partition: it is bootstrapping, and buckets of scheme `n` have other
        replicas."""
        return partition in self.partitions and (not has_one_replica(n) or self._view.has_regions)

    def on_state(self, peer: int, is_empty: bool, keeps_hints_for: list[int]) -> None:
        """Handle a peer's report on its store, which comes when it connects and when this node asks for it."""
        # Wait only for hints held in this region. A read never promises to see other regions' latest writes.
        if self._ports.number in keeps_hints_for and self._view.is_near(peer):
            self._hint_poll_task.wake(HINT_POLL_INTERVAL_MS)
            self.peers_with_hints[peer] = True
        else:
            self.peers_with_hints.pop(peer, None)
        self.urgent = bool(self.partitions)
        if not self.partitions:
            return
        if is_empty:
            self._empty_peers[peer] = True
        if all(number in self._empty_peers for number in self._view.other_numbers):
            self.finish_all()

    def _poll_peers_with_hints(self) -> float | None:
        """Ask the peers in `peers_with_hints` whether they still have hints. A disconnected peer is removed from that
        list until it reconnects."""
        self.peers_with_hints = {
            peer: True
            for peer in self.peers_with_hints
            if peer in self._view.names and peer not in self._peers.disconnected
        }
        for peer in self.peers_with_hints:
            for listener in self.on_hints_awaited:
                listener(peer)
        return HINT_POLL_INTERVAL_MS if self.peers_with_hints else None

    def on_compared(self, peer: int, partition: int, n: int, whole: bool) -> None:
        """Record that this node has copied all that `peer` can supply of a partition, for the buckets of scheme `n`.

        `whole` is false if the peer is bootstrapping that partition too.
        """
        compared = self.partitions.get(partition)
        if compared is None:
            return
        # Ignore a peer that is only now becoming a replica through a ring change, because it may lack data too.
        placement = self._view.placements_of(n)[partition]
        if peer in placement.other_read_replicas or peer in placement.copies or not self._view.is_near(peer):
            compared[(peer, n)] = whole
            if not self._just_compared:
                self._ports.scheduler.call_soon(self._finish_just_compared)
            self._just_compared[partition] = True

    def _finish_just_compared(self) -> None:
        """End the bootstrap of the partitions just compared, where possible. Thousands may be checked in one batch."""
        compared = self._just_compared
        self._just_compared = {}
        self._finish_if_complete([partition for partition in compared if partition in self.partitions])

    def on_exchanged(self, peer: int, in_vain: bool) -> None:
        """Recheck all partitions after an anti-entropy exchange, since peers, the ring or a bucket's N may have
        changed.

        `in_vain` is true if `peer` refused or timed out before anything was compared.
        """
        if in_vain:
            self._failing_peers[peer] = True
        else:
            self._failing_peers.pop(peer, None)
        self.urgent = self._finish_if_complete(
            [partition for partition in self.partitions if partition not in self.held_back]
        )

    def _finish_if_complete(self, partitions: list[int]) -> bool:
        """End the bootstrap of each of `partitions` that has been compared with enough replicas.

        Returns True if a remaining one is waiting for a reachable replica, so that another exchange would help.
        """
        if not self._view.serves:
            return True
        out_of_reach = self._unreachable_peers()
        in_reach = False
        for partition, awaited in self._awaited_replicas(partitions, out_of_reach).items():
            if awaited:
                in_reach = in_reach or awaited[0] not in out_of_reach
            else:
                compared = self.partitions.pop(partition)
                self.without_source |= bool(compared) and not any(compared.values())
                if any(compared.values()):
                    self.bootstrapped_ms = self._ports.clock.monotonic_ms()
        if partitions and not self.partitions:
            if (seconds := (self._ports.clock.monotonic_ms() - self._began_ms) / 1000) > 1.0:
                log.info("finished copying all partitions from the other replicas in %.1f s", seconds)
            self._clear_stored_progress()
        return in_reach

    def _awaited_replicas(self, partitions: Iterable[int], out_of_reach: list[int]) -> dict[int, list[int]]:
        """The replicas with which each of `partitions` must still be compared, the reachable ones first."""
        view = self._view
        patient = self._ports.clock.monotonic_ms() - self._began_ms < REPLICA_WAIT_MS
        schemes = [n for n in self._trees.schemes() if any(one.stores for one in view.partitions_by_placement(n))]
        varying = [view.placements_of(n) for n in schemes if len(view.partitions_by_placement(n)) > 1]
        # Most partitions have the same replicas and comparisons as many others, and so the same result.
        known: dict[object, list[int]] = {}
        found: dict[int, list[int]] = {}
        for partition in partitions:
            state = (
                tuple([placements[partition] for placements in varying]),
                tuple(self.partitions[partition].items()),
            )
            awaited = known.get(state)
            if awaited is None:
                awaited = known[state] = self._awaited_in(partition, schemes, out_of_reach)
            if partition in self._power_failure_partitions and not patient:
                awaited = [member for member in awaited if member not in out_of_reach]
            found[partition] = awaited
        return found

    def _awaited_in(self, partition: int, schemes: list[int], out_of_reach: list[int]) -> list[int]:
        view = self._view
        gone = [self._ports.number, *view.ring.stopped]
        compared = self.partitions[partition]
        awaited: list[int] = []
        for n in schemes:
            placement = view.placements_of(n)[partition]
            if placement.stores and placement.partners and not (awaited and awaited[0] not in out_of_reach):
                sources = [peer for (peer, of), whole in compared.items() if of == n and whole]
                lost = [*gone, *(peer for (peer, of), whole in compared.items() if of == n and not whole)]
                # A non-voting copy of a `conflicts=none` bucket bootstraps from the other copies in its region,
                # because the voting replicas are elsewhere and may be unreachable.
                replicas = placement.copies if self._ports.number in placement.copies else placement.read_replicas
                missing = sources_awaited(replicas, sources, lost, out_of_reach, view.read_quorums_of(n))
                # No replica in this region had the data, so wait for those in other regions.
                if placement.far and not missing and not sources:
                    far = [peer for peer in placement.partners if peer not in replicas]
                    missing = [peer for peer in far if (peer, n) not in compared]
                awaited = missing + awaited
        return awaited

    def _unreachable_peers(self) -> list[int]:
        """The peers that are disconnected or suspected, or whose last exchange with this node failed."""
        return [
            peer for peer in self._view.other_numbers if not self._peers.usable(peer) or peer in self._failing_peers
        ]

    def waits_for(self) -> list[int]:
        """The unreachable members for which the bootstrap waits. Partitions that can still progress are ignored."""
        if not self.partitions or not self._view.serves:
            return []
        out_of_reach = self._unreachable_peers()
        missing: dict[int, None] = {}
        for awaited in self._awaited_replicas(self.partitions, out_of_reach).values():
            if awaited and awaited[0] in out_of_reach:
                missing.update(dict.fromkeys(awaited))
        return sorted(missing)

    def finish(self, partition: int) -> None:
        """End the bootstrap of `partition`, because no other replica has data that this node lacks."""
        if self.partitions.pop(partition, None) is not None and not self.partitions:
            self._clear_stored_progress()

    def finish_all(self) -> None:
        """End the bootstrap of all partitions, because no peer has anything that this node lacks."""
        self.urgent = False
        if self.partitions:
            self.partitions = {}
            self.without_source = True
            self._clear_stored_progress()

    def _clear_stored_progress(self) -> None:
        try:
            self._ports.engine.write([(Space.META, BOOTSTRAP_KEY, None), (Space.META, MAY_LACK_WRITES_KEY, None)])
        except StorageError as error:
            # This failure is harmless: the node just repeats the bootstrap at its next start.
            log.error("cannot record that the bootstrap has finished: %s", error)
