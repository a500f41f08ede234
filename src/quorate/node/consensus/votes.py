"""May this node vote on registers? Not while it may have forgotten what it has promised or accepted
(`node.consensus.registers`).

A node forgets votes if its disk is lost, if its store is restored from an older copy, if the machine goes down before
all writes are synced, or if a record or a promise is damaged. It could then answer with an older value, or accept what
it has promised to refuse. Syncing every vote does not rule this out: a recent snapshot of a running node looks exactly
like a disk after a power failure.

So it *abstains* until two things have happened:

1. *The ring has another version* than any under which its former incarnation can have voted. Nobody counts votes of two
   versions together, so what was promised or counted before is void. If the version does not change by itself, this
   node has it changed.
2. *Its copy is filled again*, after that: each partition was compared with so many of the other replicas that all that
   was decided is among it (`dynamo.repair.bootstrap`).

A store that may be an older copy of itself abstains until its peers know better (`node.peers.known_incarnations`), as
it does with its votes on the ring.

If several replicas have lost their disks, filling may not bring back all that was decided. They then go on abstaining
where that could show half a transaction (`node.transactions.emptied_check`).

In a cluster that was made just now nobody has forgotten anything: `node.membership.paxos.recovery` tells.

Rejected: to ask the others for their promises. One that was on its way to this node when it went down would count with
its proposer, and no other node knows of it.
"""

from __future__ import annotations

import logging
from typing import Final

import msgspec
from msgspec.structs import replace

from quorate.base.errors import StorageError
from quorate.base.failure import Failure
from quorate.base.node_ports import Ports
from quorate.base.ports import Space
from quorate.dynamo.gossip.peers import Peers
from quorate.dynamo.repair.bootstrap import Bootstrap
from quorate.dynamo.ring.metadata import ClusterMetadata
from quorate.dynamo.ring.view import ClusterView
from quorate.net.dispatch import Handler
from quorate.node.consensus.messages import Renewal
from quorate.node.membership.current_ring import CurrentRing
from quorate.node.membership.paxos.decisions import RingDecisions
from quorate.node.membership.paxos.ledger import Memory
from quorate.node.storage import NodeStorage
from quorate.storage.documents import opened, sealed

log = logging.getLogger(__name__)

FORGOTTEN_KEY: Final = b"forgotten register votes"
LOOK_INTERVAL_MS: Final = 100.0
RENEWAL_INTERVAL_MS: Final = 2_000.0
_EVERY_VERSION: Final = -1
_END: Final = b"\xff\xff\xff"


class RegisterVotes:
    """Of one node."""

    def __init__(
        self,
        ports: Ports,
        view: ClusterView,
        peers: Peers,
        rings: CurrentRing,
        storage: NodeStorage,
        bootstrap: Bootstrap,
        decisions: RingDecisions,
    ) -> None:
        self._ports = ports
        self._view = view
        self._peers = peers
        self._rings = rings
        self._bootstrap = bootstrap
        self._decisions = decisions
        self._asked_ms = -RENEWAL_INTERVAL_MS
        self._looking = False
        self._may_be_new = False
        """The store began empty."""
        self._forgotten: int | None = None
        """Up to this ring version, votes may be forgotten; None: none are."""
        noted = ports.engine.get(Space.META, FORGOTTEN_KEY)
        if noted is not None:
            raw = opened(noted)
            self._forgotten = _EVERY_VERSION if raw is None else msgspec.msgpack.decode(raw, type=int)
        self._damaged: dict[int, bool] | None = None
        """Partitions with damaged records, if nothing else was forgotten."""
        self._promises = storage.registers.promises
        self._withheld = storage.withheld
        self._emptied = storage.emptied
        self._emptied.votes_forgotten = self._has_forgotten
        storage.registers.abstains = self.abstains
        storage.registers.on_damaged = self._on_damaged
        rings.on_forgotten.append(self.forget)

    def handlers(self) -> dict[type, Handler]:
        return {Renewal: self.on_renewal}

    def start(self) -> None:
        """Begin to abstain if this store has forgotten anything. Raises `StorageError`."""
        engine = self._ports.engine
        lost_memory = self._rings.chain.memory is Memory.LOST
        # Stores that were detached together (`server.cluster.detaching`) were copied at different moments.
        self._may_be_new = lost_memory and next(engine.scan(Space.DATA, b"", _END), None) is None
        if self._may_be_new and self._ports.options.anti_entropy_interval_ms > 0:
            self._emptied.begin()
        if lost_memory or engine.report.may_have_lost_writes or self._promises.damaged:
            self._forget_all()
        elif self._forgotten is not None:
            self._look()

    def forget(self) -> None:
        """This store has forgotten votes. Raises `StorageError`."""
        self._may_be_new = False
        self._forget_all()

    def _forget_all(self) -> None:
        if self._ports.options.anti_entropy_interval_ms <= 0:
            return  # It serves what it has, as in `Bootstrap`.
        self._damaged = None
        self._abstain()

    def _on_damaged(self, key: bytes) -> None:
        """What was accepted under `key` is forgotten. Raises `StorageError`."""
        if len(self._view.bucket_of(key).placement_of(key).all_replicas) == 1:
            return  # No other replica can refill it, and the other keys need not wait.
        self._may_be_new = False
        if self._ports.options.anti_entropy_interval_ms <= 0:
            return
        if self._forgotten is None:
            self._damaged = {}
        if self._damaged is not None:
            self._damaged[key[0] << 8 | key[1]] = True
        self._abstain()

    def _abstain(self) -> None:
        self._note(_EVERY_VERSION)
        if not self._looking:
            self._look()

    def abstains(self, key: bytes) -> bool:
        """May this node have forgotten what it has promised about the register `key`, or accepted?"""
        if (self._forgotten is not None and not self._is_new()) or self._rings.chain.doubted:
            return True
        if self._withheld.given_up and self._withheld.holds(key):
            return True
        if self._emptied.version and not self._rings.founded and self._emptied.covers(key):
            return True
        partitions = self._bootstrap.partitions
        return bool(partitions) and key[0] << 8 | key[1] in partitions and self._view.bucket_of(key).n > 1

    def _has_forgotten(self) -> bool:
        return self._forgotten is not None

    def _is_new(self) -> bool:
        """Has the cluster been made just now, so that there was nothing to forget?"""
        return self._may_be_new and self._rings.founded

    def _note(self, version: int | None) -> None:
        """Raises `StorageError`. Then this node abstains as it did, or from now on."""
        if version == _EVERY_VERSION:
            self._forgotten = version
        document = None if version is None else sealed(msgspec.msgpack.encode(version))
        self._ports.engine.write([(Space.META, FORGOTTEN_KEY, document)])
        self._forgotten = version

    def _look(self) -> None:
        """Is there anything to do by now?"""
        self._looking = self._forgotten is not None
        if self._forgotten is None:
            return
        self._ports.scheduler.call_later(LOOK_INTERVAL_MS, self._look)
        if self._view.serves:
            try:
                self._go_on()
            except StorageError as error:
                log.debug("the disk has failed, which fences the node: it goes on abstaining (%s)", error)

    def _go_on(self) -> None:
        """Take the next step towards voting again, if it can be taken now. Raises `StorageError`."""
        assert self._forgotten is not None, "this is asked while votes are forgotten"
        version = self._view.version
        if self._is_new() or not self._view.has_registers:
            self._may_be_new = False
            self._note(None)
        elif self._forgotten == _EVERY_VERSION:
            self._note(version)
        elif version > self._forgotten:
            self._bootstrap.begin(self._damaged)
            self._note(None)
            log.info("voting again on keys of conflicts=none buckets, as soon as their copies are filled")
        else:
            self._renew(version)

    def _renew(self, version: int) -> None:
        """Have the ring get another version: by this node, or by one after the other that remembers its votes."""
        now_ms = self._ports.clock.monotonic_ms()
        if now_ms - self._asked_ms < RENEWAL_INTERVAL_MS:
            return
        self._asked_ms = now_ms

        def decided(failure: Failure | None) -> None:
            others = [member for member in self._view.other_numbers if self._peers.usable(member)]
            if failure is not None and others:
                self._peers.send(others[self._peers.requests.next_turn() % len(others)], Renewal(version))

        self._decisions.decide(_renewed, decided)

    def on_renewal(self, member: int, message: Renewal, age_ms: float) -> None:
        """`member` abstains until there is a newer ring than this."""
        if message.ring_version == self._view.version and not self._decisions.deciding:
            self._decisions.decide(_renewed, lambda failure: None)


def _renewed(present: ClusterMetadata) -> ClusterMetadata:
    return replace(present, ring=replace(present.ring, version=present.ring.version + 1))
