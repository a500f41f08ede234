"""Says whether this node may vote on `conflicts=none` keys. `node.consistent.votes` explains why it may have to
abstain, and runs the recovery that changes this state."""

from typing import Final

from quorate.base.feature_level import FEATURE_LEVEL_MIN
from quorate.base.node_ports import Ports
from quorate.dynamo.gossip.peers import Peers
from quorate.dynamo.store.bootstrap import REPLICA_WAIT_MS, Bootstrap
from quorate.metadata.current_ring import CurrentRing
from quorate.replica.consensus.emptied_note import EmptiedNote
from quorate.replica.consensus.tail import Tail
from quorate.replica.consensus.tail_store import TailStore
from quorate.replica.consensus.withheld import WithheldRecords
from quorate.storage.documents import load_number

FORGOTTEN_KEY: Final = b"forgotten register votes"
INTACT_KEY: Final = b"forgot only unsynced votes"
UNKNOWN_VERSION: Final = -1
"""Means that votes were forgotten up to an unknown ring version. Recovery replaces it with the current version."""
CONNECTED_VOTER_WAIT_MS: Final = 30_000.0
"""How long a node that has only rebooted waits for a voter that is connected, and so will probably vote soon."""


class Abstention:
    """What this node may have forgotten of its Paxos state."""

    def __init__(
        self,
        ports: Ports,
        peers: Peers,
        rings: CurrentRing,
        bootstrap: Bootstrap,
        tails: TailStore,
        withheld: WithheldRecords,
        emptied_note: EmptiedNote,
    ) -> None:
        """Raises `StorageError`."""
        self._clock = ports.clock
        self._peers = peers
        self._rings = rings
        self._view = rings.view
        self._bootstrap = bootstrap
        self._tails = tails
        self._withheld = withheld
        self._emptied_note = emptied_note
        self.forgotten_version: int | None = load_number(ports.engine, FORGOTTEN_KEY, UNKNOWN_VERSION)
        """The newest ring version whose votes this node may have forgotten; None if it remembers all."""
        self.is_intact = bool(load_number(ports.engine, INTACT_KEY, 0))
        """True if the store has only been through reboots, and so still has all the data that it synced."""
        self.may_be_new = False
        """True if the store started empty, so this node may be founding a new cluster."""
        self.waiting_since_ms = ports.clock.monotonic_ms()

    def covers(self, key: bytes) -> bool:
        """True if this node must not vote on the storage key `key`, because it may have forgotten a promise or an
        accepted value."""
        if self.covers_all() or (self._tails.forgot and self._tails.may_lack(key)):
            return True
        if self._withheld.given_up and self._withheld.holds(key):
            return True
        if self._emptied_note.version and not self._rings.founded and self._emptied_note.covers(key):
            return True
        partitions = self._bootstrap.partitions
        return bool(partitions) and key[0] << 8 | key[1] in partitions and self._view.bucket_of(key).n > 1

    def covers_all(self) -> bool:
        """True if this node may have forgotten votes under its present ring, and so must not vote at all."""
        has_forgotten = self.forgotten_version is not None and not self.has_just_founded()
        return has_forgotten or self._rings.chain.may_be_restored or self._view.level < FEATURE_LEVEL_MIN

    def has_forgotten_votes(self) -> bool:
        """True if the node has lost its votes, and has not yet begun to copy its data from other replicas."""
        return self.forgotten_version is not None

    def has_just_founded(self) -> bool:
        """True if this node has just founded the cluster, and so had no votes to forget."""
        return self.may_be_new and self._rings.founded

    def counts_in_takeover(self, tail: Tail) -> bool:
        """True if this voter's promise counts towards a new leader's majority."""
        return self._tails.remembers(tail) or self._may_stop_waiting(tail.voters)

    def _may_stop_waiting(self, voters: tuple[int, ...]) -> bool:
        """True if this node has only rebooted, and has waited long enough for these voters."""
        patience_ms = CONNECTED_VOTER_WAIT_MS if all(map(self._peers.connected, voters)) else REPLICA_WAIT_MS
        return self.is_intact and self._clock.monotonic_ms() - self.waiting_since_ms >= patience_ms
