"""Partitions that are being filled: this replica holds less of them than it once acknowledged, and says so.

A store that was found empty, or that is an older copy of itself (`incarnations`, `missed_collections`), would answer
reads with "absent", which counts towards R and is false. So until its copy of a partition has been compared with the
other replicas', it answers reads of that partition with `NOT_READY`, and does not count its own record when it
coordinates one, but for a value that nobody else can give (`dynamo.quorum.get_tally`). It takes writes as always: a
write adds to what it holds, and a copy is a copy.

In a cluster that was made just now, everybody is empty, and says so when asked: then there is nothing to wait for.

A partition is filled when every write that was acknowledged with the bucket's W must be in it again. That takes
comparisons with N − W + 1 of the others, or with all of them if there are fewer
(`dynamo.ring.schemes.sources_awaited`), and it is compared with every other that can be reached. With the
defaults that is both others. So if one of them is dead, filling waits until the operator declares that it has stopped
for good, by `replace` or `leave` with `--stopped`; `waits_for` names it.

A store whose machine went down may lack the last writes that it acknowledged, if they were not synced. Such a copy is
*suspect*: it counts again after a comparison with all other replicas that can be reached. It does not wait for those
that are down, since it lacks a few seconds and not everything; that two machines lose power together, and the third
stays away, is what `durability=fsync` is for. If all buckets have that, no copy is suspect.

That exception does not hold in a cluster with a `conflicts=none` bucket, whatever its durability. A recent snapshot
looks like a power failure, so the node has all its partitions filled before it votes (`node.consensus.votes`). With the
defaults, that waits for both other replicas.

A replica that was out of reach for a while has missed writes that others keep for it as hints. They say so when they
connect, and whenever they are asked again. Until they have handed them over, or are out of reach themselves, this
node's copies count for no more than those that are being filled.

Invariants: the list survives a crash (it is forgotten, durably, only when it is empty); keys with a single replica are
never held back, since there is nobody to ask, and partitions that share no replica with anybody leave the list with the
first exchange. Rejected: to wait for the first pass over all data before serving anything (a large store would serve
after hours what it had after seconds); to ask only whoever is connected at the moment (the first peer to connect would
then be all there is, and what it lacks would be "absent"); to give up waiting after a while (the replica that reboots
may be the only one that has an acknowledged write).
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterable

import msgspec

from quorate.base.errors import StorageError
from quorate.base.node_ports import Ports
from quorate.base.ports import Space, Witness
from quorate.dynamo.gossip.peers import Peers
from quorate.dynamo.ring.schemes import sources_awaited
from quorate.dynamo.ring.view import ClusterView
from quorate.dynamo.versions.storage import Storage
from quorate.storage.documents import opened, sealed

log = logging.getLogger(__name__)

BOOTSTRAP_KEY = b"filling"
SUSPECT_KEY = b"suspect"
PATIENCE_MS = 5_000.0
"""For replicas that connect later than others when a suspect copy is looked at: all do at start-up."""
ALL = b"1"
"""Stored instead of a list of partitions, for all of them. A list that is damaged counts as this, too."""
OWING_INTERVAL_MS = 500.0
"""Between two questions to peers whether they still have hints for this node."""
TOLD_INTERVAL_MS = 50.0
"""Between two looks whether this node serves by now (`incarnations`)."""


class Bootstrap:
    """`partitions` and `owing` are empty in a healthy node: that is all that the hot path looks at."""

    def __init__(self, ports: Ports, view: ClusterView, peers: Peers, storage: Storage) -> None:
        self._ports = ports
        self._view = view
        self._peers = peers
        self._storage = storage
        self.partitions: dict[int, dict[tuple[int, int], bool]] = {}
        """Partition → the (peer, n) that it has been compared with since filling began: was the peer's copy whole?"""
        self._suspect: dict[int, bool] = {}
        """Those of `partitions` that lack a few writes at most."""
        self.without_source = False
        """Some partition was filled although none of its other replicas was whole."""
        self.refilled_ms = float("-inf")
        """When a partition was last filled from a whole copy."""
        self.urgent = False
        """There is something to be had from a replica that can be reached."""
        self._began_ms = 0.0
        self._empty_peers: dict[int, bool] = {}
        """Peers that said that they hold nothing. What they get from now on, this node gets as well."""
        self._compared: dict[int, bool] = {}
        """Partitions that were compared in this turn of the loop."""
        self._refusing: dict[int, bool] = {}
        """Peers with which the last exchange came to nothing."""
        self.owing: dict[int, bool] = {}
        """Peers that have hints to hand over to this node. Empty in a healthy one."""
        self.held_back: dict[int, bool] = {}
        """Partitions that this node takes no part in: its copy is an old one (`missed_collections`)."""
        self.introduce: Callable[[int], None] = lambda peer: None
        """Ask a peer once more what there is to be had from it."""
        self.wake: Callable[[], None] = lambda: None
        """Have anti-entropy begin its next exchange without waiting for its interval."""

    def restore(self) -> None:
        """At start: begin if the store is new, was set back, or may lack writes; go on if a former incarnation did not
        finish. Raises `StorageError`.

        Where anti-entropy is switched off, a store serves what it has.
        """
        engine = self._ports.engine
        compares = self._ports.options.anti_entropy_interval_ms > 0
        noted = engine.get(Space.META, BOOTSTRAP_KEY)
        incomplete = engine.report.fresh or engine.report.witness == Witness.DISAGREES
        if incomplete and compares:
            noted = ALL
        if noted is not None:
            listed = opened(noted)
            self.begin(None if listed is None else msgspec.msgpack.decode(listed, type=list[int]))
        lacks_writes = engine.report.may_have_lost_writes and not self._view.all_synced and compares
        if self._view.other_numbers and (lacks_writes or engine.get(Space.META, SUSPECT_KEY) is not None):
            self._suspect_all()

    def _suspect_all(self) -> None:
        """All copies here may lack the last writes that they acknowledged. Raises `StorageError`."""
        self._ports.engine.write([(Space.META, SUSPECT_KEY, ALL)])
        self._suspect = {p: True for p in range(self._view.ring.partitions) if p not in self.partitions}
        self.partitions.update({partition: {} for partition in self._suspect})
        self.urgent = True
        self._began_ms = self._ports.clock.monotonic_ms()
        self._ports.scheduler.call_later(PATIENCE_MS, self._lose_patience)

    def _lose_patience(self) -> None:
        """Peers that have not connected by now are down; if all are, no exchange would say so."""
        if self._view.serves:
            self._look_at(list(self.partitions))
        else:
            self._ports.scheduler.call_later(TOLD_INTERVAL_MS, self._lose_patience)

    def begin(self, partitions: Iterable[int] | None = None) -> None:
        """This node's copies of `partitions` (None: of all) are to be filled, with those that already are. What they
        were compared with before counts no more. Raises `StorageError`."""
        self._list(partitions)
        if self.partitions:
            lost = [partition for partition in self.partitions if partition not in self._suspect]
            every = len(lost) == self._view.ring.partitions
            noted = ALL if every else sealed(msgspec.msgpack.encode(lost))
            self._ports.engine.write([(Space.META, BOOTSTRAP_KEY, noted)])
            self.wake()

    def release(self, partition: int) -> None:
        """A partition that was held back can be filled now."""
        self.held_back.pop(partition, None)
        if partition in self.partitions:
            self.urgent = True
            self.wake()

    def _list(self, partitions: Iterable[int] | None) -> None:
        # All, not those with other replicas: a new disk does not know yet which n there are, and is told by its peers.
        listed = range(self._view.ring.partitions) if partitions is None else partitions
        self.partitions = {**self.partitions, **{partition: {} for partition in listed}}
        for partition in listed:
            self._suspect.pop(partition, None)
        if not self._view.other_numbers:
            self.partitions = {}
        self.urgent = bool(self.partitions)
        self._began_ms = self._ports.clock.monotonic_ms()
        self._empty_peers, self._refusing = {}, {}

    def may_lack_writes(self, key: bytes) -> bool:
        """May this node's record of a storage key be less than it acknowledged, or should have been sent?"""
        if not self.partitions and not self.owing:
            return False
        return self.may_lack_keys(key[0] << 8 | key[1], self._storage.trees.scheme_of(key))

    def may_lack_keys(self, partition: int, n: int) -> bool:
        """The same of all keys of a partition whose buckets have `n` replicas."""
        return self.holds_back(partition, n) or any(map(self._peers.usable, self.owing))

    def lacks_writes(self) -> bool:
        """Is any copy here less than this node acknowledged, or should have been sent?"""
        return bool(self.partitions) or any(map(self._peers.connected, self.owing))

    def holds_back(self, partition: int, n: int) -> bool:
        """Is this node's copy of a partition being filled, for buckets with `n` replicas?"""
        return partition in self.partitions and (n > 1 or self._view.has_regions)

    def on_state(self, peer: int, is_empty: bool, keeps_hints_for: list[int]) -> None:
        """`peer` has connected, or was asked again, and says what there is to be had from it."""
        # What other regions have written was not promised to readers here.
        if self._ports.number in keeps_hints_for and self._view.is_near(peer):
            if not self.owing:
                self._ports.scheduler.call_later(OWING_INTERVAL_MS, self._ask_again)
            self.owing[peer] = True
        else:
            self.owing.pop(peer, None)
        self.urgent = bool(self.partitions)
        if not self.partitions:
            return
        if is_empty:
            self._empty_peers[peer] = True
        if all(number in self._empty_peers for number in self._view.other_numbers):
            self.give_up()

    def _ask_again(self) -> None:
        """Do they still have hints for this node? Whoever is away says so when it is back."""
        self.owing = {
            peer: True for peer in self.owing if peer in self._view.names and peer not in self._peers.disconnected
        }
        if self.owing:
            self._ports.scheduler.call_later(OWING_INTERVAL_MS, self._ask_again)
        for peer in self.owing:
            self.introduce(peer)

    def on_compared(self, peer: int, partition: int, n: int, whole: bool) -> None:
        """What this node holds of a partition, for buckets with `n`, is the same as at `peer` now; or differs only in
        records that cannot be moved, ever: one of those does not keep a whole partition from being read.
        `whole`: the peer is not being filled itself.
        """
        compared = self.partitions.get(partition)
        if compared is None:
            return
        # Only who is read: a newcomer that is filled itself has nothing to tell (`node.membership.joint`).
        placement = self._view.placements_of(n)[partition]
        if peer in placement.others or peer in placement.copies or not self._view.is_near(peer):
            compared[(peer, n)] = whole
            if not self._compared:
                self._ports.scheduler.call_soon(self._look_at_compared)
            self._compared[partition] = True

    def _look_at_compared(self) -> None:
        """Once for all that were compared in one turn, which may be the whole ring."""
        compared, self._compared = self._compared, {}
        self._look_at([partition for partition in compared if partition in self.partitions])

    def on_exchanged(self, peer: int, in_vain: bool) -> None:
        """An exchange with `peer` has ended; `in_vain` if it refused, or fell silent, before anything was compared.

        Also the time to notice who is out of reach, and which partitions need no filling any more because the ring, or
        a bucket's n, has changed.
        """
        if in_vain:
            self._refusing[peer] = True
        else:
            self._refusing.pop(peer, None)
        self.urgent = self._look_at([partition for partition in self.partitions if partition not in self.held_back])

    def _look_at(self, partitions: list[int]) -> bool:
        """Those of `partitions` that are filled leave the list. Is there a replica in reach for any of the others?"""
        if not self._view.serves:
            return True
        out_of_reach = self._out_of_reach()
        in_reach = False
        for partition, awaited in self._awaited(partitions, out_of_reach).items():
            if awaited:
                in_reach = in_reach or awaited[0] not in out_of_reach
            else:
                compared = self.partitions.pop(partition)
                self.without_source |= bool(compared) and not any(compared.values())
                if any(compared.values()):
                    self.refilled_ms = self._ports.clock.monotonic_ms()
        if partitions and not self.partitions:
            self._all_filled()
        return in_reach

    def _awaited(self, partitions: Iterable[int], out_of_reach: list[int]) -> dict[int, list[int]]:
        """Whom these partitions must still be compared with; first those who can be asked."""
        view = self._view
        gone = [self._ports.number, *view.ring.stopped]
        patient = self._ports.clock.monotonic_ms() - self._began_ms < PATIENCE_MS
        of_n = {scheme: view.quorums_read(scheme) for scheme in self._storage.trees.schemes()}
        found: dict[int, list[int]] = {}
        for partition in partitions:
            awaited: list[int] = []
            compared = self.partitions[partition]
            for n, quorums in of_n.items():
                placement = view.placements_of(n)[partition]
                if placement.stores and placement.partners and not (awaited and awaited[0] not in out_of_reach):
                    sources = [peer for (peer, of), whole in compared.items() if of == n and whole]
                    lost = [*gone, *(peer for (peer, of), whole in compared.items() if of == n and not whole)]
                    # A non-voting copy is filled within its region: the deciding region may be cut off.
                    replicas = placement.copies if self._ports.number in placement.copies else placement.replicas
                    missing = sources_awaited(replicas, sources, lost, out_of_reach, quorums)
                    if placement.far and not missing and not sources:  # The region has lost all of it: others have it,
                        far = [peer for peer in placement.partners if peer not in replicas]
                        missing = [peer for peer in far if (peer, n) not in compared]  # if they have not lost it, too.
                    awaited = missing + awaited
            if partition in self._suspect and not patient:
                awaited = [member for member in awaited if member not in out_of_reach]
            found[partition] = awaited
        return found

    def _out_of_reach(self) -> list[int]:
        return [peer for peer in self._view.other_numbers if not self._peers.usable(peer) or peer in self._refusing]

    def waits_for(self) -> list[int]:
        """Members out of reach without which some partitions cannot be filled, although all others have given what they
        hold."""
        if not self.partitions or not self._view.serves:
            return []
        out_of_reach = self._out_of_reach()
        missing: dict[int, None] = {}
        for awaited in self._awaited(self.partitions, out_of_reach).values():
            if awaited and awaited[0] in out_of_reach:
                missing.update(dict.fromkeys(awaited))
        return sorted(missing)

    def finish(self, partition: int) -> None:
        """No other replica can add anything to this one's copy."""
        if self.partitions.pop(partition, None) is not None and not self.partitions:
            self._finished()

    def give_up(self) -> None:
        """It turned out that nothing is missing."""
        self.urgent = False
        if self.partitions:
            self.partitions, self.without_source = {}, True
            self._finished()

    def _all_filled(self) -> None:
        seconds = (self._ports.clock.monotonic_ms() - self._began_ms) / 1000
        if seconds > 1.0:
            log.info("all partitions are filled from the other replicas, after %.1f s", seconds)
        self._finished()

    def _finished(self) -> None:
        try:
            self._ports.engine.write([(Space.META, BOOTSTRAP_KEY, None), (Space.META, SUSPECT_KEY, None)])
        except StorageError as error:
            log.error("it could not be noted that this store is whole: %s", error)  # It will be compared once more.
