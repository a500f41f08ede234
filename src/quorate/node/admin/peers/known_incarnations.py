"""Records the *incarnations* (starts) of this store and of its peers, to detect a store restored from an older copy.

A restored store has forgotten Paxos votes that it cast, and counters that it issued under its *actor ids* in version
vectors. Often the node detects the restore itself (`base.ports.Witness`). Otherwise its peers do: each durably records
the incarnations that it has met, and reports them in a *greeting* when it connects (`incarnations`). Until the peers
have ruled out a restore, a store is restricted. It:

- serves once any peer is connected, or after `FIRST_PEER_WAIT_MS` without one. The transport refuses a copy that runs
  beside its original.
- reuses its actor ids once more than half of the other hosts know of no later incarnation. If a later incarnation had
  reused the ids, one of those hosts would have met it. Until then, each key that it writes gets a new actor.
- votes once a majority, including itself, has known of no later incarnation for `VOTE_DELAY_MS`. Members that were not
  connected when its disk was last written may be outdated too. If the majority depends on them, it waits
  `VOTE_DELAYS_IF_OUTDATED` times as long, unless all voters agree. Otherwise a store that was closed properly, as in a
  restarted container, waits only `CLEAN_VOTE_DELAY_MS`.

If a peer does know a later incarnation, the store was restored. It then uses new actor ids, treats its votes as lost,
and copies its data from the other replicas before it answers reads.

The store saves its own incarnation before it creates an actor id, and a peer's before it handles that peer's messages.
"""

import logging
from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

import msgspec
from msgspec.structs import replace

from quorate.base.errors import PeerError, StorageError
from quorate.base.limits import PEER_SILENCE_TIMEOUT_MS, RECONNECT_DELAY_MAX_MS
from quorate.base.ports import Space
from quorate.dynamo.gossip.answers import ask
from quorate.dynamo.gossip.messages import Probe
from quorate.dynamo.versions.actor import EPOCH_MASK
from quorate.node.admin.peers.incarnations import (
    COEXISTENCE_MS,
    CONTACTS_MAX,
    INCARNATIONS_MAX,
    PEER_INCARNATIONS_MAX,
    Contact,
    Greeting,
    OwnHistory,
    Verdict,
    check_greeting,
    decode_greeting,
    encode_greeting,
)
from quorate.node.common.component import Component
from quorate.node.common.context import NodeContext
from quorate.storage.documents import add_checksum, load_if_intact

log = logging.getLogger(__name__)

INCARNATIONS_KEY: Final = b"incarnations"
FIRST_PEER_WAIT_MS: Final = 5_000.0
NEVER_MS: Final = -1.0
"""Stands for the time of an event that has not happened."""
RECENTLY_CONNECTED_MS: Final = 10_000.0
"""A member that disconnected this recently is still saved as connected. Otherwise a clean shutdown, which closes its
connections first, would save no members at all."""
RIVAL_TIMEOUT_MS: Final = 4_000.0
"""How long a connected member has to answer when a second process with its identity connects."""
CHECK_INTERVAL_MS: Final = 5_000.0
CHECKS_PER_SAVE: Final = 12
GAP_MAX_MS: Final = 2_500.0
"""If a timer is this late, or the wall clock jumps this far, the process or its machine is assumed to have been
suspended."""
assert CHECK_INTERVAL_MS + GAP_MAX_MS + PEER_SILENCE_TIMEOUT_MS < COEXISTENCE_MS
VOTE_DELAY_MS: Final = 5_000.0
"""How long a possibly restored store waits before it votes. If it is a copy of a running store, the peers refuse it
within this time."""
CLEAN_VOTE_DELAY_MS: Final = RECONNECT_DELAY_MAX_MS + 500.0
"""The wait of a store that was closed properly. It is no copy of a running store, so any later vote belongs to a later
incarnation, which a greeting shows. The running members only need time to connect."""
VOTE_DELAYS_IF_OUTDATED: Final = 3
"""How many times `VOTE_DELAY_MS` a store waits if the members that found no restore may themselves be outdated."""


OTHER_CLUSTER_TEXT: Final = (
    "one of the two nodes belongs to a copy of the cluster, and a copy cannot merge with its original. Stop the "
    "copies, or turn them into a separate cluster with `quorate detach`"
)
RESUMED_TEXT: Final = (
    "the machine was restored from a snapshot that includes its memory. The node resets its state, and reconnects"
)


class _StoredIncarnations(msgspec.Struct, array_like=True):
    """What a store keeps on disk about its own incarnations and those of its peers."""

    incarnations: list[int]
    """This store's incarnations, ascending."""
    met: dict[int, tuple[list[int], int, int, int]]
    """For each member, the first four fields of `_PeerHistory`."""
    age_ms: int = -1
    """How long this store's latest incarnation had lasted when the record was saved."""
    recent: list[int] = []
    """The members that were connected when the record was saved, or shortly before."""
    disk: int = 0
    """This store's very first incarnation. It identifies the disk, and all copies of that disk."""


@dataclass
class _PeerHistory:
    """What this process remembers of another member's incarnations."""

    incarnations: list[int]
    """The member's latest incarnations, ascending."""
    frames: int = 0
    """The number of frames (network messages) received from the member's latest incarnation before `met_ms`."""
    lasted_ms: int = 0
    """The total duration of the connections to the latest incarnation, without the current one."""
    disk: int = 0
    """The member's very first incarnation."""
    received: int = 0
    """The transport's count of frames from the member at `met_ms`. Later frames are counted from this baseline."""
    met_ms: float = NEVER_MS
    """When this process first connected to the member's latest incarnation. `joined_ms` and `left_ms` are when it last
    connected and disconnected.
    """
    joined_ms: float = NEVER_MS
    left_ms: float = NEVER_MS
    connected: bool = False

    def lasted_until(self, now_ms: float) -> int:
        """Return how long the member's latest incarnation has been connected in total, up to `now_ms`."""
        return self.lasted_ms + (int(now_ms - self.joined_ms) if self.connected else 0)

    @property
    def incarnation(self) -> int:
        return self.incarnations[-1]


class Incarnations(Component):
    """Exchanges greetings with peers, and reacts if they show that this store is a restored or duplicated copy."""

    def __init__(self, node: NodeContext, on_failure: Callable[[StorageError], None]) -> None:
        super().__init__(node)
        self._on_failure = on_failure
        self._began_ms = self._unstalled_since_ms = node.ports.clock.monotonic_ms()
        """`_began_ms` is when the current incarnation began. `_unstalled_since_ms` is when this process started or last
        stalled."""
        self._clocks_at_last_check = (self._began_ms, node.ports.clock.system.wall_ms())
        """The monotonic clock and the wall clock at the last check."""
        self._check_count = 0
        # A damaged record of incarnations is treated as missing. That is safe, because the peers remember them too.
        raw = load_if_intact(node.ports.engine, INCARNATIONS_KEY)
        stored = _StoredIncarnations([], {}) if raw is None else msgspec.msgpack.decode(raw, type=_StoredIncarnations)
        self._stored_at_start = stored
        self._incarnations = [*stored.incarnations, node.storage.epochs.born][-INCARNATIONS_MAX:]
        self._disk_id = stored.disk or self._incarnations[0]
        self._peer_histories = {member: _PeerHistory(*met) for member, met in stored.met.items()}
        self.on_restarted: list[Callable[[], None]] = []
        """Called when a peer has a new incarnation, and has therefore lost whatever it kept only in memory."""
        self._attested_by_member: dict[int, bool] = {}
        """Maps each member that has sent a greeting to True if that member knows of no later incarnation of this
        store."""
        self._attested_checks = int(not node.view.other_numbers)
        """The number of consecutive checks in which a majority had no sign that this store was restored."""
        self._recently_connected = stored.recent
        node.ports.tasks.add("incarnations", self._periodic_check, CHECK_INTERVAL_MS)
        self._vote_check = node.ports.tasks.add("restored-disk-check", self._allow_votes, VOTE_DELAY_MS)
        self._save_incarnations()

    @property
    def incarnation(self) -> int:
        return self._incarnations[-1]

    def start(self) -> None:
        """Check for a restore. A store that may be restored starts serving within `FIRST_PEER_WAIT_MS`."""
        self._allow_actor_reuse()
        self._allow_votes()
        if self._rings.may_be_restored:
            self._ports.scheduler.call_later(FIRST_PEER_WAIT_MS, self._start_serving)

    def save(self) -> None:
        """Save the record of incarnations at shutdown, with the latest message counts and durations."""
        self._save_if_changed(always=True)

    # --- connections ---

    def greet(self, member: int) -> bytes:
        """Return the encoded `Greeting` to send to `member` in the handshake."""
        self._check_clocks()
        contacts = self._build_contacts()
        latest = sorted(contacts, key=lambda number: (number != member, contacts[number].last_ms))
        known = self._peer_histories.get(member)
        told = {number: contacts[number] for number in latest[:CONTACTS_MAX]}
        now_ms = self._ports.clock.monotonic_ms()
        greeting = Greeting(int(now_ms - self._unstalled_since_ms), told, disk=self._disk_id)
        if known is not None:
            greeting = replace(greeting, met=known.incarnations, lasted_ms=known.lasted_until(now_ms))
        return encode_greeting(greeting)

    def on_greeting(self, member: int, incarnation: int, encoded: bytes) -> str:
        """Check the greeting of `member` for signs of a restored or copied store, and act on them.

        Returns the reason to refuse the connection, or "". Raises `PeerError` if the greeting is malformed.
        """
        greeting = decode_greeting(encoded)
        if not 0 <= incarnation <= EPOCH_MASK:
            raise PeerError(f"member {member} reports the invalid store incarnation {incarnation}")
        self._check_clocks()
        others = any(known.connected for number, known in self._peer_histories.items() if number != member)
        unstalled_ms = int(self._ports.clock.monotonic_ms() - self._unstalled_since_ms)
        own = OwnHistory(
            self._ports.number,
            self._incarnations,
            unstalled_ms,
            self._build_contacts(),
            others,
            self._stored_at_start.age_ms,
            self._disk_id,
        )
        verdict = check_greeting(own, member, incarnation, greeting, self._ports.transport.exchanged(member)[0])
        if verdict is Verdict.OTHER_CLUSTER:
            self._ports.count("copies_of_the_cluster_refused")
            return OTHER_CLUSTER_TEXT
        if verdict is Verdict.RESUMED:
            self._start_new_incarnation(member, greeting.met)
            return RESUMED_TEXT
        self._record_incarnation(member, incarnation, greeting.disk)
        if verdict is Verdict.SET_BACK:
            self._on_restore_detected(member, greeting.met)
        self._attested_by_member[member] = verdict is Verdict.CONSISTENT
        self._allow_actor_reuse()
        return ""

    def ask(self, member: int, answered: Callable[[bool], None]) -> None:
        """Check whether the connected `member` still answers, because a second process with its identity has
        connected."""
        ask(self._peers, [member], Probe, RIVAL_TIMEOUT_MS, lambda answers: answered(member in answers))

    def on_connected(self, member: int) -> None:
        known = self._peer_histories.get(member)
        if known is not None and not known.connected:
            known.connected, known.joined_ms = True, self._ports.clock.monotonic_ms()
            self._save_if_changed()
        self._start_serving()
        if self._rings.may_be_restored and self._ports.engine.report.clean and not self._attested_checks:
            self._vote_check.hurry()

    def on_disconnected(self, member: int) -> None:
        known = self._peer_histories.get(member)
        if known is not None:
            known.left_ms = self._ports.clock.monotonic_ms()
            known.lasted_ms = known.lasted_until(known.left_ms)
            known.connected = False

    # --- internals ---

    def _start_serving(self) -> None:
        """Start serving after the wait for peers. If the store is known to have been restored, `voter_recovery` starts
        serving instead.
        """
        if self._rings.may_be_restored:
            self._view.start_serving()

    def _record_incarnation(self, member: int, incarnation: int, disk: int) -> None:
        known = self._peer_histories.get(member)
        if known is None or known.incarnation != incarnation:
            if known is not None:
                for listener in self.on_restarted:
                    listener()
            before = [] if known is None else [former for former in known.incarnations if former != incarnation]
            known = self._peer_histories[member] = _PeerHistory(
                [*before, incarnation][-PEER_INCARNATIONS_MAX:], disk=disk
            )
            self._save_incarnations()
        if known.met_ms == NEVER_MS:
            known.met_ms = known.left_ms = self._ports.clock.monotonic_ms()
            known.received = self._ports.transport.exchanged(member)[1]

    def _allow_actor_reuse(self) -> None:
        """Let the store reuse its actor ids if more than half of the other hosts know of no later incarnation."""
        attesting = [number for number, attests in self._attested_by_member.items() if attests]
        if self._view.other_hosts.is_majority(attesting):
            self._storage.epochs.restore_floor()

    def _allow_votes(self) -> float | None:
        """Let this node vote again once a majority has found no sign of a restore in several consecutive checks."""
        if not self._rings.may_be_restored:
            return None
        voters = self._rings.chain.ring.voters
        others = [number for number in voters if number != self._ports.number]
        attesting = [number for number in others if self._attested_by_member.get(number, False)]
        witnesses = [number for number in attesting if number in self._stored_at_start.recent]
        votes = self._rings.chain.votes
        are_current = len(attesting) == len(others) or votes.is_majority([self._ports.number, *witnesses])
        enough = are_current or votes.is_majority([self._ports.number, *attesting])
        self._attested_checks = self._attested_checks + 1 if enough else 0
        if self._attested_checks > (1 if are_current else VOTE_DELAYS_IF_OUTDATED):
            self._rings.trust()
            return None
        return CLEAN_VOTE_DELAY_MS if are_current and self._ports.engine.report.clean else VOTE_DELAY_MS

    def _on_restore_detected(self, member: int, met: list[int]) -> None:
        """Handle proof that this store was restored from an older copy.

        `met` lists the incarnations of this store that `member` remembers.
        """
        self._ports.count("former_incarnations_found")
        log.warning(
            "%s has seen a newer state of this store, so the store was restored from a copy or a snapshot. No data is "
            "lost: later writes use new actor ids",
            self._peers.names([member])[0],
        )
        earlier = [incarnation for incarnation in met if incarnation < self.incarnation]
        self._incarnations = sorted({*self._incarnations, *earlier})[-INCARNATIONS_MAX:]
        self._distrust_store(met)
        self._save_incarnations()

    def _start_new_incarnation(self, member: int, met: list[int]) -> None:
        """Start a new incarnation without a restart, because this machine was restored from a snapshot of its
        memory."""
        self._ports.count("incarnations_begun_anew")
        log.warning(
            "%s has seen a newer state of this process, so the machine was restored from a snapshot that includes its "
            "memory. The node resets its state without a restart",
            self._peers.names([member])[0],
        )
        self._forget_connect_times()
        self._began_ms = self._unstalled_since_ms
        self._incarnations = sorted({*self._incarnations, *met, self._distrust_store(met)})[-INCARNATIONS_MAX:]
        self._save_incarnations()

    def _distrust_store(self, met: list[int]) -> int:
        """Stop trusting this store's Paxos votes, actor ids and data, after a restore. Returns a new incarnation
        number."""
        self._attested_by_member.clear()
        self._stored_at_start.age_ms = -1
        self._rings.forget()
        try:
            self._storage.take_records.assume_records_lost()
            if self._ports.options.anti_entropy_interval_ms > 0:
                self._bootstrap.begin()
        except StorageError as error:
            self._on_failure(error)
        return self._storage.epochs.raise_floor(max(*self._incarnations, *met))

    def _build_contacts(self) -> dict[int, Contact]:
        now_ms = self._ports.clock.monotonic_ms()
        contacts = {}
        for member, known in self._peer_histories.items():
            since_ms = last_ms = 0
            if known.met_ms != NEVER_MS:
                since_ms = max(1, int(now_ms - known.met_ms))
                last_ms = 0 if known.connected else int(now_ms - known.left_ms)
            contacts[member] = Contact(
                known.incarnation, self._count_frames_from(member, known), since_ms, last_ms, known.disk
            )
        return contacts

    def _count_frames_from(self, member: int, known: _PeerHistory) -> int:
        if known.met_ms == NEVER_MS:
            return known.frames
        return known.frames + self._ports.transport.exchanged(member)[1] - known.received

    def _periodic_check(self) -> float:
        """Periodically check whether this process was suspended, and save the record of incarnations if that is due."""
        self._check_clocks()
        self._check_count += 1
        self._save_if_changed()
        if self._check_count % CHECKS_PER_SAVE == 0:
            self._storage.periodic_sync.exempt(self._save_incarnations)  # Only counts and durations have grown.
        return CHECK_INTERVAL_MS

    def _check_clocks(self) -> None:
        """Forget when each peer connected, if this process was suspended or its clock has jumped.

        Otherwise a peer that restarted during the gap would look like a second copy that ran beside the first.
        """
        monotonic_ms = self._ports.clock.monotonic_ms()
        wall_ms = self._ports.clock.system.wall_ms()
        passed_ms = monotonic_ms - self._clocks_at_last_check[0]
        moved_ms = wall_ms - self._clocks_at_last_check[1]
        self._clocks_at_last_check = (monotonic_ms, wall_ms)
        if passed_ms > CHECK_INTERVAL_MS + GAP_MAX_MS or abs(moved_ms - passed_ms) > GAP_MAX_MS:
            self._forget_connect_times()

    def _forget_connect_times(self) -> None:
        self._unstalled_since_ms = self._ports.clock.monotonic_ms()
        for member, known in self._peer_histories.items():
            known.frames = self._count_frames_from(member, known)
            known.met_ms = NEVER_MS
            if known.connected:
                self._record_incarnation(member, known.incarnation, known.disk)

    def _save_if_changed(self, always: bool = False) -> None:
        """Save the record if the set of recently connected members has changed, or if `always` is true."""
        now_ms = self._ports.clock.monotonic_ms()
        recent = [
            member
            for member, known in self._peer_histories.items()
            if known.connected or (known.left_ms != NEVER_MS and now_ms - known.left_ms < RECENTLY_CONNECTED_MS)
        ]
        if always or recent != self._recently_connected:
            self._recently_connected = recent
            self._save_incarnations()

    def _save_incarnations(self) -> None:
        now_ms = self._ports.clock.monotonic_ms()
        met = {
            member: (known.incarnations, self._count_frames_from(member, known), known.lasted_until(now_ms), known.disk)
            for member, known in self._peer_histories.items()
        }
        stored = _StoredIncarnations(
            self._incarnations, met, int(now_ms - self._began_ms), self._recently_connected, self._disk_id
        )
        try:
            self._ports.engine.write([(Space.META, INCARNATIONS_KEY, add_checksum(msgspec.msgpack.encode(stored)))])
        except StorageError as error:
            self._on_failure(error)
