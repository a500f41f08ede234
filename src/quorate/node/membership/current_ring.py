"""The ring's keeper: which ring this node goes by, made durable before anything is done under it.

Everything that changes the ledger (`node.membership.paxos.ledger`) comes through `make_durable`: it has the newest
state synced, and only then gives out the reply, and lets the node go by the newest ring that is durable now. So a node
*confirms* a ring just by acting by it, and no crash takes it back (the rules F and T of
`node.membership.plans.advance`).

Fencing. A request between nodes carries the ring version of its sender. If that is this node's, it is carried out. If
it is older, it is refused, and the newer ring is sent along. If it is newer, this node lacks a ring: it asks the sender
for it and *parks* the request until it goes by that one; the sender notices nothing but a few milliseconds.

Operations under way at a coordinator that is refused wait for the newer ring (`when_newer`) and begin again under it.

A store that was set back to the time when its host was the whole cluster knows nobody to ask. The others know it, and
dial it once a second. So if it may be an older copy of itself, it *waits for members*: it serves when it has met them,
or after `HESITATION_MS` without any.

Invariants: what is parked, and how often a ring is asked for or sent, is bounded; a ring that cannot be read is never
adopted. Rejected: adopting before the sync (after a power cut, the node would serve the older ring once more).
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from typing import Any, Final, TypeVar

import msgspec
from msgspec.structs import replace

from quorate.base.errors import PeerError, StorageError
from quorate.base.limits import MIB, RECONNECT_DELAY_MAX_MS
from quorate.base.node_ports import Ports
from quorate.base.ports import Space, Witness
from quorate.compat.rings import migrated_ledger, must_bootstrap_again
from quorate.dynamo.ring.local_ring import LocalRing, Versioned
from quorate.net.messages import PeerMessage
from quorate.node.membership.metadata import leaves_out, of_value, without_newer_secrets
from quorate.node.membership.paxos.chain import RingChain, Verdict
from quorate.node.membership.paxos.ledger import Held, LedgerState, Memory, forgotten
from quorate.node.membership.paxos.protocol import Announcement, RingAsk, RingValue
from quorate.node.membership.plans.succession import hosts_of
from quorate.node.membership.view import NodeView
from quorate.storage.documents import load, sealed

log = logging.getLogger(__name__)

LEDGER_KEY: Final = b"ring"
FILLED_KEY: Final = b"filled"
"""The plan for which this node is filled (`plan_bootstrap`)."""
PARKED_MESSAGES_MAX: Final = 8_192
PARKED_BYTES_MAX: Final = 32 * MIB
PARKED_MAX_MS: Final = 10_000.0
HESITATION_MS: Final = 2.0 * RECONNECT_DELAY_MAX_MS
ASK_INTERVAL_MS: Final = 100.0
"""Between two questions to the same member for its ring."""

NOT_TOLD: Final = (
    "this node's store is new, or was set back to an earlier state: it waits for the other nodes; ask one of them"
)
WIPED: Final = (
    "this node's store is empty, and no member with data has answered yet. Start another member, or restart this node"
    " with that member's cluster file (--cluster). If there is no other, the data is lost: start a new cluster with an"
    " empty --data"
)

T = TypeVar("T")


class _Parked(msgspec.Struct, gc=False):
    member: int
    message: Any
    age_ms: float
    since_ms: float


class CurrentRing(LocalRing):
    """One node's rings. Made before everything else, since all parts look at its `view`."""

    view: NodeView

    def __init__(
        self,
        ports: Ports,
        founding: RingValue,
        newborn: bool,
        new_cluster: bool,
        meets_others: Callable[[], bool],
        on_failure: Callable[[StorageError], None],
    ) -> None:
        """`founding` is the ring that the assembly knows; what the store has counts more, unless it is older.
        `newborn`: the identity of this member was made just now, so it cannot have voted. `new_cluster`: no member has
        served by `founding` yet, so an empty store has lost nothing. `meets_others()`: is any other member connected?
        Raises `StorageError`, `StartupError`."""
        self._ports = ports
        self._meets_others = meets_others
        self._on_failure = on_failure
        self.on_adopted: Callable[[], None] = lambda: None
        """Called when the node goes by a newer ring."""
        self.on_connection: Callable[[int], None] = lambda member: None
        """Called with each member that connects, before its first message."""
        self.on_message: Callable[[int, PeerMessage, float], None] = lambda member, message, age_ms: None
        """Takes what was parked."""
        self.on_fork: Callable[[RingValue], None] = lambda ring: None
        """Called with a ring that was decided, and is not in the history of this node's."""
        self.on_forgotten: list[Callable[[], None]] = []
        """Called when the memory of this node's votes is lost."""
        saved, is_suspected = self._opened(founding, newborn, new_cluster)
        self.chain = RingChain(ports.number, saved)
        self._founding = founding
        self._present = saved.ring
        """What the view shows."""
        super().__init__(NodeView(ports.number, of_value(saved.ring)))
        self.left_none_ms = ports.clock.wall_ms() if saved.ring.version > 1 or saved.wiped else 0
        """No bucket has left `conflicts=none` after this Unix time; 0: never. The ring does not tell, so after a start
        this is the time of the start."""
        self.view.awaits_members = is_suspected and hosts_of(self.view.ring.members) == 1
        if self.chain.memory is not Memory.LOST and not self.doubted:
            self.view.start_serving()
        self.founded = False
        """The cluster was made when this node began, as far as is known."""
        self._parked: list[_Parked] = []
        self._parked_bytes = 0
        self._waiting: list[tuple[int, Callable[[], None]]] = []
        self._asked: dict[int, tuple[float, int]] = {}
        """Member → when it was asked last, and for which version."""
        self._told: dict[int, int] = {}
        """Member → the ring version that it was sent over its present connection."""
        self.failed = False
        """A state could not be made durable: nothing more is decided, learned or voted on until a restart."""

    def start(self) -> None:
        """Learn the assembly's ring if it is the newer one: the store alone may have been set back."""
        if self.view.awaits_members:
            self._ports.scheduler.call_later(HESITATION_MS, self._hesitate_no_more)
        if self._founding.position > self.chain.ring.position:
            self.learn(self._founding)

    def _hesitate_no_more(self) -> None:
        if self.view.awaits_members:
            log.info("no other host has connected; serving as a cluster of one host")
        self.view.awaits_members = False
        if not self.doubted or self._meets_others():
            self._go_by_newest()

    @property
    def position(self) -> tuple[int, int]:
        return self.chain.confirmed.position

    @property
    def why_not_serving(self) -> str:
        """Why this node serves nothing (`NodeView.serves`)."""
        return self.view.wrong_clock or (WIPED if self.chain.wiped else NOT_TOLD)

    @property
    def doubted(self) -> bool:
        """May this store be an older copy of itself? `node.peers.known_incarnations` finds out."""
        return self.chain.doubted

    def trust(self) -> None:
        """It is the latest state: what it remembers of its votes is all that there is."""
        self.make_durable(self.chain.doubt(False), lambda _: None)

    def forget(self) -> None:
        """It is not: nothing is known of the votes that it has given since. `voter_recovery` asks the others."""
        self.view.stop_serving()
        self.make_durable(self.chain.forget(), lambda _: self._forgotten())

    def _forgotten(self) -> None:
        for callback in self.on_forgotten:
            callback()

    # --- durability ---

    def make_durable(self, held: Held[T], then: Callable[[T], None], failed: Callable[[], None] = lambda: None) -> None:
        """Make durable what `held` rests on, go by the newest ring that is durable, then hand out the reply.

        `failed` is called instead if the disk does not take it, now or before.
        """
        if self.failed:
            failed()
            return
        state = held.take()
        if state is None:
            then(held.saved())
            return

        def synced(error: StorageError | None) -> None:
            if error is not None or self.failed:
                self.failed = True
                self._on_failure(error or StorageError("the ledger of rings could not be written"))
                failed()
                return
            reply = held.saved()
            self._go_by_newest()
            then(reply)

        try:
            self._write(state)
            self._ports.engine.sync(synced)
        except StorageError as error:
            synced(error)

    def _opened(self, founding: RingValue, newborn: bool, new_cluster: bool) -> tuple[LedgerState, bool]:
        """The ledger to start with, and whether the store may have been set back. A new or changed one is written."""
        saved, witness = self._load(), self._ports.engine.report.witness
        if saved is None:
            memory = Memory.WHOLE if newborn else Memory.LOST
            saved = LedgerState(founding, memory, wiped=not newborn and not new_cluster)
            self._write(saved)
        elif witness != Witness.AGREES:
            saved = _suspected(saved, witness)
            self._write(saved)
            return saved, True
        return saved, False

    def _load(self) -> LedgerState | None:
        """The stored ledger. One of a lower feature level is migrated, and stored again."""
        raw = load(self._ports.engine, LEDGER_KEY)
        if raw is None:
            return None
        stored = msgspec.msgpack.decode(raw, type=LedgerState)
        state = migrated_ledger(stored)
        if state != stored:
            if must_bootstrap_again(stored.ring):
                self._ports.engine.write([(Space.META, FILLED_KEY, None)])
            self._write(state)
        return state

    def _write(self, state: LedgerState) -> None:
        self._ports.engine.write([(Space.META, LEDGER_KEY, sealed(msgspec.msgpack.encode(state)))])

    def _go_by_newest(self) -> None:
        ring = self.chain.confirmed
        view = self.view
        view.awaits_members = view.awaits_members and ring.version <= view.version
        if self.chain.memory is not Memory.LOST:
            view.start_serving()
        if self.chain.memory in (Memory.LOST, Memory.ABSTAINING, Memory.FOUNDING):
            self.founded = self.chain.memory is Memory.FOUNDING
        if ring.version <= view.version:
            return
        before, self._present = self._present, ring
        metadata = of_value(ring)
        view.take_over(metadata)
        if view.left_none_version == view.version:
            self.left_none_ms = self._ports.clock.wall_ms()
        log.info("now using ring version %d", ring.version)
        self.on_adopted()
        waiting, self._waiting = self._waiting, []
        for version, go_on in waiting:
            if version < view.version:
                go_on()
            else:
                self._waiting.append((version, go_on))
        self._unpark()
        if view.is_member and leaves_out(metadata.past, ring, before):
            self.on_fork(before)

    # --- learning and telling ---

    def learn(self, ring: RingValue) -> None:
        """`ring` was decided, says somebody. Raises `PeerError` if it cannot have been."""
        if ring.position <= self.chain.ring.position:
            held = self.chain.learn(ring)
            if held.take() is None and held.saved() is Verdict.FORKED:
                self.on_fork(ring)
            return
        of_value(ring)
        self.make_durable(self.chain.learn(ring), lambda verdict: None)

    def on_announcement(self, member: int, message: Announcement) -> None:
        self.learn(message.ring)

    def on_ring_ask(self, member: int, message: RingAsk) -> None:
        ring, position = self.chain.confirmed, (message.forced, message.version)
        forked = ring.position == position and message.digest not in (0, ring.id.digest)
        if ring.position > position or (forked and self.view.is_member and member in self.view.names):
            self._told[member] = ring.version
            self._ports.transport.send(member, Announcement(self.for_member(member, ring)))

    def ask(self, member: int, wanted: int = 0) -> None:
        """Ask `member` for its ring, unless it was asked a moment ago, when it may have had the version that is wanted
        already (0: whatever is newer)."""
        now_ms = self._ports.clock.monotonic_ms()
        asked_ms, asked_for = self._asked.get(member, (-ASK_INTERVAL_MS, 0))
        if now_ms - asked_ms < ASK_INTERVAL_MS and wanted <= asked_for:
            return
        self._asked[member] = (now_ms, wanted)
        ring = self.chain.ring.id
        self._ports.transport.send(member, RingAsk(*ring.position, ring.digest))

    def tell(self, member: int) -> None:
        """Send `member` this node's ring, unless it was sent already."""
        ring = self.chain.confirmed
        if self._told.get(member) == ring.version:
            return
        if self._ports.transport.send(member, Announcement(self.for_member(member, ring))):
            self._told[member] = ring.version

    def for_member(self, member: int, ring: RingValue) -> RingValue:
        """`ring` as `member` may have it. One that has left gets no newer secrets. Its ring may be another one by that,
        so it takes no part in finding forks."""
        return ring if member in self.view.names else without_newer_secrets(ring)

    def on_connected(self, member: int) -> None:
        """Whoever has the older ring gets the newer one at once: a question costs a few bytes, and no gossip round."""
        self._told.pop(member, None)
        self._asked.pop(member, None)
        self.on_connection(member)
        self.ask(member)

    # --- fencing ---

    def admits(self, member: int, message: Versioned, age_ms: float) -> bool | None:
        """What to do with a request of another ring version: False, refuse it as stale; None, it is parked."""
        if message.ring_version < self.view.version:
            self._ports.count("requests_of_an_older_ring")
            self.tell(member)
            return False
        self.ask(member, message.ring_version)
        if self._parked:
            self._drop_expired()
        size_bytes = len(getattr(message, "body", b""))
        if len(self._parked) >= PARKED_MESSAGES_MAX or self._parked_bytes + size_bytes > PARKED_BYTES_MAX:
            self._ports.count("requests_not_parked")
            return None
        self._ports.count("requests_parked")
        self._parked_bytes += size_bytes
        self._parked.append(_Parked(member, message, age_ms, self._ports.clock.monotonic_ms()))
        return None

    def when_newer(self, version: int, go_on: Callable[[], None]) -> None:
        """Call `go_on` as soon as this node goes by a ring above `version`: at once if it does already."""
        if self.view.version > version:
            go_on()
        elif len(self._waiting) < PARKED_MESSAGES_MAX:
            self._waiting.append((version, go_on))

    def _drop_expired(self) -> None:
        now_ms = self._ports.clock.monotonic_ms()
        if now_ms - self._parked[0].since_ms > PARKED_MAX_MS:
            self._parked = [parked for parked in self._parked if now_ms - parked.since_ms <= PARKED_MAX_MS]
            self._parked_bytes = sum(len(getattr(parked.message, "body", b"")) for parked in self._parked)

    def _unpark(self) -> None:
        parked, self._parked = self._parked, []
        self._parked_bytes = 0
        now_ms = self._ports.clock.monotonic_ms()
        for one in parked:
            if now_ms - one.since_ms <= PARKED_MAX_MS:
                try:
                    self.on_message(one.member, one.message, one.age_ms + now_ms - one.since_ms)
                except PeerError as error:
                    log.warning("a request that had waited for a newer ring is bad: %s", error)


def _suspected(saved: LedgerState, witness: Witness) -> LedgerState:
    """What a ledger is worth in a store of which the machine's memory does not agree that it is the latest state."""
    if witness == Witness.DISAGREES:
        return forgotten(saved)
    return replace(saved, doubted=saved.memory != Memory.LOST)
