"""Decides which ring this node uses, and makes each ring durable before the node acts on it.

The *ledger* is the stored ring and this node's Paxos votes. `make_durable` syncs each change of the ledger before a
reply leaves or a new ring takes effect. So no crash returns a node to an older ring. `metadata.plans.advance` relies on
this.

Requests between nodes carry their sender's ring version. A request with an older version is rejected, and the sender is
sent the newer ring. A request with a newer version is *parked* (queued) while this node fetches that ring. A
coordinator whose request was rejected waits for the newer ring (`when_newer`), and restarts its operation.

A backup may date from when the cluster had only one host, so its ring omits the members that joined later. Those
members try to connect once a second. So if a single-host store may have been restored, the node waits
`RESTORED_HOST_WAIT_MS` for them before it serves. Such a store, or an empty one, has seen no need to bootstrap. It does
so when it learns of those members (`_has_missed_joins`).
"""

import logging
from collections.abc import Callable
from typing import Any, Final

import msgspec
from msgspec.structs import replace

from quorate.base.errors import PeerError, StorageError
from quorate.base.limits import MIB, RECONNECT_DELAY_MAX_MS
from quorate.base.node_ports import Ports
from quorate.base.ports import Space, Witness
from quorate.dynamo.ring.local_ring import LocalRing, VersionedRequest
from quorate.dynamo.ring.transition import read_ring
from quorate.dynamo.store.bootstrap import ALL_PARTITIONS, BOOTSTRAP_KEY
from quorate.metadata.contents import decode_ring_value, is_known_fork_of, ring_votes, without_newer_secrets
from quorate.metadata.paxos.chain import LearnOutcome, RingChain
from quorate.metadata.paxos.ledger import HeldReply, LedgerState, Memory, with_votes_lost
from quorate.metadata.paxos.protocol import Announcement, RingAsk, RingValue
from quorate.metadata.plans.succession import count_hosts
from quorate.metadata.ring_events import NEW_VERSION_MESSAGE, ring_events
from quorate.metadata.view import NodeView
from quorate.metadata.workers import named_hosts
from quorate.net.messages import PeerMessage
from quorate.net.waits import Wait, within
from quorate.storage.documents import add_checksum, load

log = logging.getLogger(__name__)

LEDGER_KEY: Final = b"ring"
BOOTSTRAPPED_KEY: Final = b"filled"
"""The storage key that records the last ring change for which this node finished copying data
(`node.upkeep.repair.bootstrap`)."""
PARKED_MESSAGES_MAX: Final = 8_192
PARKED_BYTES_MAX: Final = 32 * MIB
PARKED_MAX_MS: Final = 10_000.0
RESTORED_HOST_WAIT_MS: Final = 2.0 * RECONNECT_DELAY_MAX_MS
"""How long a single-host node that may have been restored from a backup waits for other members before it serves."""
RING_REQUEST_INTERVAL_MS: Final = 100.0
"""The minimum time between two requests to the same member for its ring."""

AWAITING_RING_ERROR: Final = (
    "this node's store is new or was restored, and it is waiting for the other nodes; use one of them"
)
AWAITING_TIME_ERROR: Final = "this node has just started, and is comparing its clock with the other hosts'; try again"
WIPED_STORE_ERROR: Final = (
    "this node's store is empty, and no member with data has answered yet. Start another member, or restart this node"
    " with that member's cluster file (--cluster). If there is no other, the data is lost: start a new cluster with an"
    " empty --data"
)


class _ParkedMessage(msgspec.Struct, gc=False):
    member: int
    message: Any
    age_ms: float
    since_ms: float


class CurrentRing(LocalRing):
    """Stores this node's ring and Paxos votes, and keeps `view`, the lookup tables for that ring, up to date."""

    view: NodeView

    def __init__(
        self,
        ports: Ports,
        founding: RingValue,
        newborn: bool,
        new_cluster: bool,
        has_peers: Callable[[], bool],
        on_failure: Callable[[StorageError], None],
    ) -> None:
        """Load the stored ring and Paxos votes. Raises `StorageError` or `StartupError`.

        `founding` is the ring from the cluster file; a newer one in the store takes precedence. `newborn` means that
        this member's identity was just created, so it cannot have voted. `new_cluster` means that no member has served
        yet, so an empty store has lost nothing. `has_peers()` returns whether any other member is connected.
        """
        self._ports = ports
        self._has_peers = has_peers
        self._on_failure = on_failure
        self.on_adopted: list[Callable[[], None]] = []
        """Called after the node has switched to a newer ring."""
        self.on_joins_missed: list[Callable[[], None]] = []
        """Called before `on_adopted` if the newer ring shows that this store lacks the cluster's data."""
        self.on_connection: list[Callable[[int], None]] = []
        """Called with each member that connects, before its first message."""
        self.on_message: list[Callable[[int, PeerMessage, float], None]] = []
        """Called with each request that was queued for a newer ring, once that ring has arrived."""
        self.on_fork: list[Callable[[RingValue], None]] = []
        """Called with a decided ring that conflicts with the history of this node's ring (`node.admin.forks`)."""
        self.on_votes_lost: list[Callable[[], None]] = []
        """Called when this node finds that it has lost the record of its Paxos votes."""
        saved, is_suspected = self._open_ledger(founding, newborn, new_cluster)
        self.chain = RingChain(ports.number, saved, lambda ring: ring_votes(decode_ring_value(ring)))
        self._founding_ring = founding
        self._current_ring = saved.ring
        """The ring that `view` currently shows."""
        super().__init__(NodeView(ports.number, decode_ring_value(saved.ring)))
        self.left_consensus_mode_ms = ports.clock.wall_ms() if saved.ring.version > 1 or saved.wiped else 0
        """When (Unix ms) a bucket last changed from `conflicts=none` to another mode, or 0 if none has. The time is not
        stored, so after a restart the node assumes that such a change has just happened."""
        self.view.awaits_members = is_suspected and count_hosts(self.view.ring.members) == 1
        if self.chain.memory is not Memory.LOST and not self.may_be_restored:
            self.view.start_serving()
        self.founded = False
        """True if this node started empty and no other voter had any earlier state, so the cluster seems to be new."""
        self._parked_messages: list[_ParkedMessage] = []
        self._parked_bytes = 0
        self._newer_ring_callbacks: list[tuple[int, Callable[[], None]]] = []
        self._asked_versions: dict[int, tuple[float, int]] = {}
        """For each member, when this node last asked for its ring, and for which version."""
        self._sent_versions: dict[int, int] = {}
        """For each member, the ring version last sent to it over the current connection."""
        self.failed = False
        """True once storing a ring or vote has failed. Until a restart, the node neither votes nor adopts rings."""

    def start(self) -> None:
        """Adopt the cluster file's ring if it is newer than the stored one, as after a restore of the store."""
        if self.view.awaits_members:
            self._ports.scheduler.call_later(RESTORED_HOST_WAIT_MS, self._stop_waiting_for_peers)
        if self._founding_ring.position > self.chain.ring.position:
            self.learn(self._founding_ring)

    def _stop_waiting_for_peers(self) -> None:
        if self.view.awaits_members:
            log.info("no other host has connected; serving as a cluster of one host")
        self.view.awaits_members = False
        if not self.may_be_restored or self._has_peers():
            self._adopt_newest()

    @property
    def position(self) -> tuple[int, int]:
        return self.chain.confirmed.position

    @property
    def why_not_serving(self) -> str:
        if self.view.is_time_disputed:
            return AWAITING_TIME_ERROR
        return WIPED_STORE_ERROR if self.chain.wiped else AWAITING_RING_ERROR

    def on_time_learned(self, correction_ms: int) -> None:
        if self.left_consensus_mode_ms:
            self.left_consensus_mode_ms += correction_ms

    @property
    def may_be_restored(self) -> bool:
        """True while it is unknown whether this store was restored from a backup
        (`node.admin.peers.known_incarnations`)."""
        return self.chain.may_be_restored

    def trust(self) -> None:
        """Record that the peers have confirmed that this store was not restored, so the node may vote again."""
        self.make_durable(self.chain.doubt(False), lambda _: None)

    def forget(self) -> None:
        """Record that this store was restored from a backup, and so may lack Paxos votes that the node has cast.

        The node stops serving until `node.common.ring.voter_recovery` has found the current ring.
        """
        self.view.stop_serving()
        self.make_durable(self.chain.forget(), lambda _: self._notify(self.on_votes_lost))

    def _notify(self, callbacks: list[Callable[[], None]]) -> None:
        for callback in callbacks:
            try:
                callback()
            except StorageError as error:
                self._on_failure(error)

    # --- durability ---

    def make_durable[T](
        self, held: HeldReply[T], then: Callable[[T], None], failed: Callable[[], None] = lambda: None
    ) -> None:
        """Sync the Paxos state (the *ledger*), switch to the newest durable ring, and call `then` with the reply in
        `held`.

        The sync is skipped if the state behind the reply is durable already. Calls `failed` instead of `then` if this
        or an earlier write to the ledger has failed.
        """
        if self.failed:
            failed()
            return
        state = held.state_to_sync()
        if state is None:
            then(held.saved())
            return

        def synced(error: StorageError | None) -> None:
            if error is not None or self.failed:
                self.failed = True
                self._on_failure(error or StorageError("this node could not store the ring. Check its disk"))
                failed()
                return
            reply = held.saved()
            self._adopt_newest()
            then(reply)

        try:
            if self._has_missed_joins(state.ring):
                # Before the ring: once that is stored, a restart could not tell what was missed.
                self._ports.engine.write([(Space.META, BOOTSTRAP_KEY, ALL_PARTITIONS)])
            self._write(state)
            self._ports.engine.sync(synced)
        except StorageError as error:
            synced(error)

    def _has_missed_joins(self, ring: RingValue) -> bool:
        """True if this member knows only its own host, but unknown members serve reads in `ring`. No host can join the
        only one without its part in the plan, so this store must have been emptied or restored since."""
        view = self.view
        if ring.version <= view.version or not view.is_member or len(named_hosts(view.ring.members)) > 1:
            return False
        readers = read_ring(decode_ring_value(ring).ring).members
        is_unknown = any(member.number not in view.names for member in readers)
        return is_unknown and self._ports.options.anti_entropy_interval_ms > 0

    def _open_ledger(self, founding: RingValue, newborn: bool, new_cluster: bool) -> tuple[LedgerState, bool]:
        """Load or create the Paxos state. Also returns whether the store may have been restored from a backup."""
        saved, witness = self._load(), self._ports.engine.report.witness
        is_suspected = saved is not None and witness != Witness.AGREES
        if saved is None:
            memory = Memory.WHOLE if newborn else Memory.LOST
            saved = LedgerState(founding, memory, wiped=not newborn and not new_cluster)
            self._write(saved)
        elif is_suspected:
            saved = _with_suspect_votes(saved, witness)
            self._write(saved)
        return saved, is_suspected

    def _load(self) -> LedgerState | None:
        """Read the stored Paxos state, or return None if there is none."""
        raw = load(self._ports.engine, LEDGER_KEY)
        return None if raw is None else msgspec.msgpack.decode(raw, type=LedgerState)

    def _write(self, state: LedgerState) -> None:
        """Store the Paxos state, without a sync."""
        self._ports.engine.write([(Space.META, LEDGER_KEY, add_checksum(msgspec.msgpack.encode(state)))])

    def _adopt_newest(self) -> None:
        ring = self.chain.confirmed
        view = self.view
        view.awaits_members = view.awaits_members and ring.version <= view.version
        if self.chain.memory is not Memory.LOST:
            view.start_serving()
        if self.chain.memory in (Memory.LOST, Memory.ABSTAINING, Memory.FOUNDING):
            self.founded = self.chain.memory is Memory.FOUNDING
        if ring.version <= view.version:
            return
        before, self._current_ring = self._current_ring, ring
        metadata = decode_ring_value(ring)
        if log.isEnabledFor(logging.INFO):
            for event in ring_events(view.metadata, metadata):
                log.info("%s", event)
        has_missed_joins = self._has_missed_joins(ring)
        view.take_over(metadata)
        if has_missed_joins:
            self._notify(self.on_joins_missed)
        if view.left_consensus_version == view.version:
            self.left_consensus_mode_ms = self._ports.clock.wall_ms()
        log.info(NEW_VERSION_MESSAGE, ring.version)
        for listener in self.on_adopted:
            listener()
        self._resume_waiters()
        self._deliver_parked_messages()
        if view.is_member and is_known_fork_of(metadata.past, ring, before):
            for on_fork in self.on_fork:
                on_fork(before)

    # --- receiving and sending rings ---

    def learn(self, ring: RingValue) -> None:
        """Adopt `ring`, which a peer reports as decided, if it is newer. Raises `PeerError` if it is invalid."""
        if ring.position <= self.chain.ring.position:
            held = self.chain.learn(ring)
            if held.state_to_sync() is None and held.saved() is LearnOutcome.FORKED:
                for listener in self.on_fork:
                    listener(ring)
            return
        decode_ring_value(ring)
        self.make_durable(self.chain.learn(ring), lambda verdict: None)

    def on_ring_ask(self, member: int, message: RingAsk) -> None:
        ring, position = self.chain.confirmed, (message.forced, message.version)
        forked = ring.position == position and message.digest not in (0, ring.id.digest)
        if ring.position > position or (forked and self.view.is_member and member in self.view.names):
            self._sent_versions[member] = ring.version
            self._ports.transport.send(member, Announcement(self.ring_for_member(member, ring)))

    def ask(self, member: int, wanted: int = 0) -> None:
        """Ask `member` for its ring, unless this node has just done so. `wanted` is the version that this node needs,
        or 0 for any newer one."""
        now_ms = self._ports.clock.monotonic_ms()
        asked_ms, asked_for = self._asked_versions.get(member, (-RING_REQUEST_INTERVAL_MS, 0))
        if now_ms - asked_ms < RING_REQUEST_INTERVAL_MS and wanted <= asked_for:
            return
        self._asked_versions[member] = (now_ms, wanted)
        ring = self.chain.ring.id
        self._ports.transport.send(member, RingAsk(*ring.position, ring.digest))

    def send_ring(self, member: int) -> None:
        """Send this node's ring to `member`, unless it has been sent on this connection."""
        ring = self.chain.confirmed
        if self._sent_versions.get(member) == ring.version:
            return
        if self._ports.transport.send(member, Announcement(self.ring_for_member(member, ring))):
            self._sent_versions[member] = ring.version

    def ring_for_member(self, member: int, ring: RingValue) -> RingValue:
        """Return the copy of `ring` to send to `member`. A former member's copy omits any newly added cluster secret.

        That copy has a different digest, so a former member's digest is never taken as a sign of conflicting rings.
        """
        return ring if member in self.view.names else without_newer_secrets(ring)

    def on_connected(self, member: int) -> None:
        """Ask a member that has just connected for its ring, without waiting for a round of gossip."""
        self._sent_versions.pop(member, None)
        self._asked_versions.pop(member, None)
        for listener in self.on_connection:
            listener(member)
        self.ask(member)

    # --- requests under another ring version ---

    def admits(self, member: int, message: VersionedRequest, age_ms: float) -> bool | None:
        """Handle a request whose ring version differs from this node's. Returns False to reject an older version. A
        request with a newer version is queued until that ring arrives, and None is returned."""
        if message.ring_version < self.view.version:
            self._ports.count("requests_of_an_older_ring")
            self.send_ring(member)
            return False
        self.ask(member, message.ring_version)
        now_ms = self._ports.clock.monotonic_ms()
        if self._parked_messages and now_ms - self._parked_messages[0].since_ms > PARKED_MAX_MS:
            self._parked_messages = [
                parked for parked in self._parked_messages if now_ms - parked.since_ms <= PARKED_MAX_MS
            ]
            self._parked_bytes = sum(len(getattr(parked.message, "body", b"")) for parked in self._parked_messages)
        size_bytes = len(getattr(message, "body", b""))
        if len(self._parked_messages) >= PARKED_MESSAGES_MAX or self._parked_bytes + size_bytes > PARKED_BYTES_MAX:
            self._ports.count("requests_not_parked")
            return None
        self._ports.count("requests_parked")
        self._parked_bytes += size_bytes
        self._parked_messages.append(_ParkedMessage(member, message, age_ms, now_ms))
        return None

    def when_newer(self, version: int, go_on: Callable[[], None]) -> None:
        if self.view.version > version:
            go_on()
        elif len(self._newer_ring_callbacks) < PARKED_MESSAGES_MAX:
            self._newer_ring_callbacks.append((version, go_on))

    def _resume_waiters(self) -> None:
        waiting, self._newer_ring_callbacks = self._newer_ring_callbacks, []
        for version, go_on in waiting:
            self.when_newer(version, go_on)

    def newer(self, version: int, timeout_ms: float) -> Wait[bool]:
        """Wait until this node has a ring newer than `version`. False if it has none after `timeout_ms`."""
        wait = Wait[bool](lambda resume: self.when_newer(version, lambda: resume(True)))
        return within(self._ports, wait, max(0.0, timeout_ms), late=False)

    def _deliver_parked_messages(self) -> None:
        parked, self._parked_messages = self._parked_messages, []
        self._parked_bytes = 0
        now_ms = self._ports.clock.monotonic_ms()
        for one in parked:
            if now_ms - one.since_ms <= PARKED_MAX_MS:
                try:
                    for listener in self.on_message:
                        listener(one.member, one.message, one.age_ms + now_ms - one.since_ms)
                except PeerError as error:
                    log.warning("a request that waited for a newer ring is invalid: %s", error)


def _with_suspect_votes(saved: LedgerState, witness: Witness) -> LedgerState:
    """Return the ledger `saved` with its votes marked as lost or as unverified.

    They are lost if `witness` shows that the store was restored from a backup, and unverified if that is unclear.
    """
    if witness == Witness.DISAGREES:
        return with_votes_lost(saved)
    return replace(saved, doubted=saved.memory != Memory.LOST)
