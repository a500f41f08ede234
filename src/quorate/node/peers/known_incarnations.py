"""The incarnations of stores, as this node and its peers remember them (`node.peers.incarnations` has the rules).

A store trusts the markers beside its records, and votes on the ring, because it remembers what it has done. An older
copy of it has forgotten some of that. The machine's memory may know (`base.ports.Witness`); if it is silent, the peers
do: each remembers, durably, the latest incarnation that it has met of every other member. So a store that may be a copy

- serves as soon as one peer is connected, as the transport refuses a copy that runs beside its original; or after
  `PATIENCE_MS` without any peer;
- trusts its markers when more than half of the others know of no later incarnation. A later incarnation that did so had
  been noted by as many, so one of them would know. Until then each key that it writes gets a new actor;
- votes when a majority, itself included, has known of no later incarnation for `SETTLED_MS`. Only the word of those
  counts that were connected with it when its disk ends, as others may have been away while it went on; or that of all
  voters.

If a peer does know of a later incarnation, the store was set back. It takes a new actor for each key that it writes
next, its votes count as forgotten (`voter_recovery`), and its records for no read until they were compared with the
others' (`bootstrap`).

Invariants: an incarnation is on the disk before it mints an epoch; the incarnation of a peer is written down before any
of its messages is handled.

Rejected: new actors for every key after every restart (clocks would grow with the restarts); holding all writes back
until the peers have answered (a node that is alone after a restart must take writes with W=1).
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from typing import Final

import msgspec
from msgspec.structs import replace

from quorate.base.errors import PeerError, StorageError
from quorate.base.limits import PEER_SILENCE_TIMEOUT_MS
from quorate.base.node_ports import Ports
from quorate.base.ports import Space
from quorate.dynamo.gossip.gather import ask
from quorate.dynamo.gossip.messages import Probe
from quorate.dynamo.gossip.peers import Peers
from quorate.dynamo.repair.bootstrap import Bootstrap
from quorate.dynamo.versions.actor import EPOCH_MASK
from quorate.node.membership.current_ring import CurrentRing
from quorate.node.membership.paxos.protocol import majority
from quorate.node.membership.view import NodeView
from quorate.node.peers.incarnations import (
    COEXISTENCE_MS,
    CONTACTS_MAX,
    INCARNATIONS_MAX,
    INCARNATIONS_MET_MAX,
    Contact,
    Greeting,
    Own,
    Verdict,
    decode_greeting,
    encode_greeting,
    judge,
)
from quorate.node.storage import NodeStorage
from quorate.storage.documents import load_whole, sealed

log = logging.getLogger(__name__)

INCARNATIONS_KEY: Final = b"incarnations"
PATIENCE_MS: Final = 5_000.0
NEVER: Final = -1.0
RECENT_MS: Final = 10_000.0
"""At a clean stop all connections have ended a moment ago."""
RIVAL_TIMEOUT_MS: Final = 4_000.0
"""The one that claims to be the same waits for so long in its handshake."""
LOOK_INTERVAL_MS: Final = 5_000.0
LOOKS_PER_SAVE: Final = 12
GAP_MAX_MS: Final = 2_500.0
"""By more than this no clock moves, and no timer is late, unless the process or its machine stood still."""
assert LOOK_INTERVAL_MS + GAP_MAX_MS + PEER_SILENCE_TIMEOUT_MS < COEXISTENCE_MS
SETTLED_MS: Final = 5_000.0
"""Longer than it takes a copy to be refused by a peer of its original."""


ALIEN: Final = (
    "one of the two nodes belongs to a copy of the cluster, and copies never merge with their originals: stop the"
    " copies, or turn them into a cluster of their own with `quorate detach`"
)
RESUMED: Final = "the machine was set back together with its memory: the node begins anew, and connects again"


class _Book(msgspec.Struct, array_like=True):
    """What is on the disk."""

    incarnations: list[int]
    """Of this store, ascending."""
    met: dict[int, tuple[list[int], int, int, int]]
    """Member → its latest incarnations, ascending; the frames that came from the last one; how long it was connected;
    the first incarnation on its disk."""
    age_ms: int = -1
    """Of the last incarnation of this store."""
    recent: list[int] = []
    """Members that were connected at that time, or just before."""
    disk: int = 0
    """The first incarnation of this store."""


class _Known:
    """A member's latest incarnations, as this process remembers them."""

    __slots__ = (
        "connected",
        "disk",
        "frames",
        "incarnations",
        "joined_ms",
        "lasted_ms",
        "left_ms",
        "met_ms",
        "received",
    )

    def __init__(self, incarnations: list[int], frames: int = 0, lasted_ms: int = 0, disk: int = 0) -> None:
        self.incarnations = incarnations
        """Ascending."""
        self.disk = disk
        """The first incarnation of its store."""
        self.frames = frames
        """Those that came from the last one before this process began to count."""
        self.received = 0
        """How many had come from the member when this process met its last incarnation."""
        self.lasted_ms = lasted_ms
        """Of all connections with the last incarnation that are over."""
        self.met_ms = self.joined_ms = self.left_ms = NEVER
        """Monotonic: when this process met its last incarnation, and when they were last connected and disconnected."""
        self.connected = False

    def lasted_until(self, now_ms: float) -> int:
        """How long, in all, its last incarnation was connected."""
        return self.lasted_ms + (int(now_ms - self.joined_ms) if self.connected else 0)

    @property
    def incarnation(self) -> int:
        return self.incarnations[-1]


class Incarnations:
    """This store's incarnations, and the latest known one of every peer."""

    def __init__(
        self,
        ports: Ports,
        view: NodeView,
        peers: Peers,
        rings: CurrentRing,
        storage: NodeStorage,
        bootstrap: Bootstrap,
        on_failure: Callable[[StorageError], None],
    ) -> None:
        self._ports = ports
        self._view = view
        self._peers = peers
        self._rings = rings
        self._storage = storage
        self._bootstrap = bootstrap
        self._on_failure = on_failure
        self._began_ms = self._watching_ms = ports.clock.monotonic_ms()
        """When the present incarnation began, and since when this process has watched others without a gap."""
        self._clocks = (self._began_ms, ports.clock.wall_ms())
        """At the last look."""
        self._looks = 0
        raw = load_whole(ports.engine, INCARNATIONS_KEY)  # Damaged, it counts as unknown: the peers know.
        book = self._last = _Book([], {}) if raw is None else msgspec.msgpack.decode(raw, type=_Book)
        self._incarnations = [*book.incarnations, storage.epochs.born][-INCARNATIONS_MAX:]
        self._disk = book.disk or self._incarnations[0]
        self._known = {member: _Known(*met) for member, met in book.met.items()}
        self.on_restarted: Callable[[], None] = lambda: None
        """Called when a peer is in another incarnation than before: it has forgotten what it had only in its memory."""
        self._attested: dict[int, bool] = {}
        """Members that know of no later incarnation of this store."""
        self._votes_attested = not view.other_numbers
        """Enough of them to vote did, at the last look."""
        self._recent = book.recent
        self._save()

    @property
    def incarnation(self) -> int:
        """The present one."""
        return self._incarnations[-1]

    def start(self) -> None:
        """Begin to count, and to wait for peers if this store may be a copy."""
        self._ports.scheduler.call_later(LOOK_INTERVAL_MS, self._look)
        self._look_at_markers()
        self._look_at_votes()
        if self._rings.doubted:
            self._ports.scheduler.call_later(PATIENCE_MS, self._serve)

    def stop(self) -> None:
        """Write down what has been counted."""
        self._note(always=True)

    # --- connections ---

    def greet(self, member: int) -> bytes:
        """What to say to `member` when it connects."""
        self._check_clocks()
        contacts = self._contacts()
        latest = sorted(contacts, key=lambda number: (number != member, contacts[number].last_ms))
        known = self._known.get(member)
        told = {number: contacts[number] for number in latest[:CONTACTS_MAX]}
        now_ms = self._ports.clock.monotonic_ms()
        greeting = Greeting(int(now_ms - self._watching_ms), told, disk=self._disk)
        if known is not None:
            greeting = replace(greeting, met=known.incarnations, lasted_ms=known.lasted_until(now_ms))
        return encode_greeting(greeting)

    def on_greeting(self, member: int, incarnation: int, encoded: bytes) -> str:
        """Judge what `member` says, in its `incarnation`. Returns why the connection is refused, or "". Raises
        `PeerError`."""
        greeting = decode_greeting(encoded)
        if not 0 <= incarnation <= EPOCH_MASK:
            raise PeerError(f"member {member} says that its store is in incarnation {incarnation}, which none can be")
        self._check_clocks()
        others = any(known.connected for number, known in self._known.items() if number != member)
        watching_ms = int(self._ports.clock.monotonic_ms() - self._watching_ms)
        own = Own(
            self._ports.number, self._incarnations, watching_ms, self._contacts(), others, self._last.age_ms, self._disk
        )
        verdict = judge(own, member, incarnation, greeting, self._ports.transport.exchanged(member)[0])
        if verdict is Verdict.ALIEN:
            self._ports.count("copies_of_the_cluster_refused")
            return ALIEN
        if verdict is Verdict.RESUMED:
            self._begin_anew(member, greeting.met)
            return RESUMED
        self._meet(member, incarnation, greeting.disk)
        if verdict is Verdict.SET_BACK:
            self._set_back(member, greeting.met)
        self._attested[member] = verdict is Verdict.FINE
        self._look_at_markers()
        return ""

    def ask(self, member: int, answered: Callable[[bool], None]) -> None:
        """Does `member` answer? Another process claims to be the same."""
        ask(self._peers, [member], Probe, RIVAL_TIMEOUT_MS, lambda answers: answered(member in answers))

    def on_connected(self, member: int) -> None:
        known = self._known.get(member)
        if known is not None and not known.connected:
            known.connected, known.joined_ms = True, self._ports.clock.monotonic_ms()
            self._note()
        self._serve()

    def on_disconnected(self, member: int) -> None:
        known = self._known.get(member)
        if known is not None:
            known.left_ms = self._ports.clock.monotonic_ms()
            known.lasted_ms = known.lasted_until(known.left_ms)
            known.connected = False

    # --- inside ---

    def _serve(self) -> None:
        """Unless this store is known to have been set back: then `voter_recovery` says when."""
        if self._rings.doubted:
            self._view.start_serving()

    def _meet(self, member: int, incarnation: int, disk: int) -> None:
        """Remember that `member` is in this incarnation, on this disk."""
        known = self._known.get(member)
        if known is None or known.incarnation != incarnation:
            if known is not None:
                self.on_restarted()
            before = [] if known is None else [former for former in known.incarnations if former != incarnation]
            known = self._known[member] = _Known([*before, incarnation][-INCARNATIONS_MET_MAX:], disk=disk)
            self._save()
        if known.met_ms == NEVER:
            known.met_ms = known.left_ms = self._ports.clock.monotonic_ms()
            known.received = self._ports.transport.exchanged(member)[1]

    def _look_at_markers(self) -> None:
        """Trust them if more than half of the others know of no later incarnation."""
        others = self._view.other_numbers
        if 2 * sum(self._attested.get(number, False) for number in others) > len(others):
            self._storage.epochs.vouch()

    def _look_at_votes(self) -> None:
        """Vote again if enough members have known of no later incarnation since the last look."""
        if not self._rings.doubted:
            return
        voters = self._rings.chain.ring.voters
        others = [number for number in voters if number != self._ports.number]
        attesting = [number for number in others if self._attested.get(number, False)]
        witnesses = 1 + sum(number in self._last.recent for number in attesting)
        enough = len(attesting) == len(others) or witnesses >= majority(voters)
        if enough and self._votes_attested:
            self._rings.trust()
            return
        self._votes_attested = enough
        self._ports.scheduler.call_later(SETTLED_MS, self._look_at_votes)

    def _set_back(self, member: int, met: list[int]) -> None:
        """`member` has met a later incarnation of this store."""
        self._ports.count("former_incarnations_found")
        log.warning(
            "%s has been connected with a later state of this store: it was set back to a copy or a snapshot. Nothing"
            " is lost by that; each key gets a new actor when it is next written",
            self._peers.names([member])[0],
        )
        self._incarnations = sorted(
            {*self._incarnations, *(incarnation for incarnation in met if incarnation < self.incarnation)}
        )[-INCARNATIONS_MAX:]
        self._forget(met)
        self._save()

    def _begin_anew(self, member: int, met: list[int]) -> None:
        """This process has done more in its present incarnation than it remembers, or has lived on after it."""
        self._ports.count("incarnations_begun_anew")
        log.warning(
            "%s remembers more of this process than the process itself: the machine was set back together with its"
            " memory. The node begins anew, without a restart",
            self._peers.names([member])[0],
        )
        self._forget_times()
        self._began_ms = self._watching_ms
        self._incarnations = sorted({*self._incarnations, *met, self._forget(met)})[-INCARNATIONS_MAX:]
        self._save()

    def _forget(self, met: list[int]) -> int:
        """Trust nothing that this store remembers of itself. Returns the first epoch that it mints from now on."""
        self._attested.clear()
        self._last.age_ms = -1
        self._rings.forget()
        try:
            self._storage.completions.distrust()
            if self._ports.options.anti_entropy_interval_ms > 0:
                self._bootstrap.begin()
        except StorageError as error:
            self._on_failure(error)
        return self._storage.epochs.distrust(max(*self._incarnations, *met))

    def _contacts(self) -> dict[int, Contact]:
        now_ms = self._ports.clock.monotonic_ms()
        contacts = {}
        for member, known in self._known.items():
            since_ms = last_ms = 0
            if known.met_ms != NEVER:
                since_ms = max(1, int(now_ms - known.met_ms))
                last_ms = 0 if known.connected else int(now_ms - known.left_ms)
            contacts[member] = Contact(known.incarnation, self._frames(member, known), since_ms, last_ms, known.disk)
        return contacts

    def _frames(self, member: int, known: _Known) -> int:
        if known.met_ms == NEVER:
            return known.frames
        return known.frames + self._ports.transport.exchanged(member)[1] - known.received

    def _look(self) -> None:
        """Now and then: note how the clocks stand, and what was counted."""
        self._ports.scheduler.call_later(LOOK_INTERVAL_MS, self._look)
        self._check_clocks()
        self._looks += 1
        self._note(always=self._looks % LOOKS_PER_SAVE == 0)

    def _check_clocks(self) -> None:
        """How long others have been in contact is known only as long as this process has watched without a gap.

        After a stop, a suspended machine or a clock that was moved, a peer that has restarted meanwhile would look like
        a second store beside the first.
        """
        monotonic_ms, wall_ms = self._ports.clock.monotonic_ms(), self._ports.clock.wall_ms()
        passed_ms, moved_ms = monotonic_ms - self._clocks[0], wall_ms - self._clocks[1]
        self._clocks = (monotonic_ms, wall_ms)
        if passed_ms > LOOK_INTERVAL_MS + GAP_MAX_MS or abs(moved_ms - passed_ms) > GAP_MAX_MS:
            self._forget_times()

    def _forget_times(self) -> None:
        self._watching_ms = self._ports.clock.monotonic_ms()
        for member, known in self._known.items():
            known.frames, known.met_ms = self._frames(member, known), NEVER
            if known.connected:
                self._meet(member, known.incarnation, known.disk)

    def _note(self, always: bool = False) -> None:
        """Write down who is connected, if that has changed, or `always`."""
        now_ms = self._ports.clock.monotonic_ms()
        recent = [
            member
            for member, known in self._known.items()
            if known.connected or (known.left_ms != NEVER and now_ms - known.left_ms < RECENT_MS)
        ]
        if always or recent != self._recent:
            self._recent = recent
            self._save()

    def _save(self) -> None:
        now_ms = self._ports.clock.monotonic_ms()
        met = {
            member: (known.incarnations, self._frames(member, known), known.lasted_until(now_ms), known.disk)
            for member, known in self._known.items()
        }
        book = _Book(self._incarnations, met, int(now_ms - self._began_ms), self._recent, self._disk)
        try:
            self._ports.engine.write([(Space.META, INCARNATIONS_KEY, sealed(msgspec.msgpack.encode(book)))])
        except StorageError as error:
            self._on_failure(error)
