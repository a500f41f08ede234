"""Sends writes to other regions, and receives theirs.

After its own region has a write, the coordinator sends the record to the first usable replica in each other region.
That replica passes it on within its region, and acknowledges when enough replicas have it. So the record crosses each
long link once, and no node is a fixed gateway.

`region_sender` chooses what to send, and `node.common.links` when.

If that replica refuses or disconnects, the next one is asked. An unacknowledged write becomes a hint
(`dynamo.handoff`). If the coordinator dies before it stores the hint, anti-entropy repairs the other region.

Rejected alternatives:
- Three replicas in three regions. Every write waits for a distant region.
- A cluster for each region, with a link between them. Tombstones could not be removed safely.
- Fail over to the copies automatically. The deciding region may only be cut off, and would grant the same lock.
- One gateway node for each region. It is a bottleneck, and its failure needs an election.
"""

from collections.abc import Iterable, Sequence
from contextlib import suppress
from functools import partial
from typing import ClassVar, Final

from quorate.base.errors import Overloaded, PeerError, StorageError
from quorate.base.limits import BYTES_PER_MS_MIN
from quorate.base.node_ports import Ports
from quorate.base.read_only import ReadOnlyMode
from quorate.dynamo.gossip.answers import Answers, answers_until
from quorate.dynamo.gossip.peers import Peers
from quorate.dynamo.quorum import messages as quorum_messages
from quorate.dynamo.quorum.messages import Conflict, Write, WriteReply
from quorate.dynamo.repair import messages as repair_messages
from quorate.dynamo.ring.buckets import majority
from quorate.dynamo.ring.view import BucketView, Placement
from quorate.dynamo.write_flags import FLAG_MAJORITY
from quorate.metadata.current_ring import CurrentRing
from quorate.metadata.view import NodeView
from quorate.net.codec import Codec
from quorate.net.messages import Status
from quorate.node.common.links.service import Links
from quorate.node.common.regions import messages as region_messages
from quorate.node.common.regions.backlogs import Backlogs
from quorate.node.common.regions.messages import FarEdits, FarWrite
from quorate.node.common.regions.region_sender import OnRegionStored, RegionSender, Transfer
from quorate.replica.pages import messages as page_messages
from quorate.replica.storage import NodeStorage
from quorate.storage.envelope import digest_of
from quorate.values.crdt.edits import apply_edits
from quorate.values.pages.layout import may_be_paged

FAR_TIMEOUT_MS: Final = 10_000
"""How long a sender waits for another region, once the record has left."""
OWN_REGION_TIMEOUT_MS: Final = 2_000
"""How long a receiver waits for the replicas in its own region."""
FAR_HINTS_DIVISOR: Final = 2
"""Hints for other regions may use only half of the space for hints."""
_BULK_CODEC: Final = Codec(quorum_messages, repair_messages, page_messages, region_messages)


class CrossRegionReplication:
    """Sends this node's writes to the other regions, and passes theirs on within this one."""

    def __init__(
        self,
        ports: Ports,
        read_only_mode: ReadOnlyMode,
        view: NodeView,
        peers: Peers,
        rings: CurrentRing,
        storage: NodeStorage,
    ) -> None:
        self.ports = ports
        self.peers = peers
        self.read_only_mode = read_only_mode
        self.view = view
        self._rings = rings
        self._storage = storage
        self.links = Links(ports, view, peers, _BULK_CODEC)
        self.sender = RegionSender(
            ports, view, peers, storage, self.links, FAR_TIMEOUT_MS, self._keep_cross_region_hint
        )
        self.backlogs = Backlogs(ports.clock, view, storage.hints, self.links, self.sender)
        peers.dispatch.register({FarEdits: self._on_far_edits})

    # --- to other regions ---

    def send(
        self,
        key: bytes,
        body: bytes,
        flags: int,
        placement: Placement,
        done: OnRegionStored | None = None,
        previous: bytes | None = None,
    ) -> None:
        """Send a stored record to each other region, and call `done` once per region.

        If `body` is in this node's store, pass the record that it replaced as `previous`, so only changes are sent.
        """
        for replicas in placement.far:
            self.sender.start(Transfer(key, body, flags, replicas, self.ports.clock.monotonic_ms(), previous, done))

    def stored_body(self, key: bytes) -> bytes:
        """This node's record of `key`, or b"" if it is absent or unreadable."""
        try:
            stored = self._storage.records.read(key)
        except StorageError:
            return b""
        return b"" if stored is None else stored[2]

    async def store_on_majority(self, key: bytes, body: bytes, write_replicas: Sequence[int], timeout_ms: int) -> bool:
        """Send the record to one region, and return True once a majority there has it. No hint is stored if this fails.

        The first usable replica is asked first. It receives all writes from this region, so it probably has the pages
        of a large collection already.
        """
        view, peers = self.view, self.peers
        write = partial(
            FarWrite, remaining_ms=timeout_ms, ring_version=view.version, key=key, body=body, flags=FLAG_MAJORITY
        )
        hedge_ms = 2 * peers.patience_ms(write_replicas) + self.ports.options.retry_ms + len(body) // BYTES_PER_MS_MIN
        # Wait longer before asking a second replica: the first may be fetching a large collection's pages, and the
        # second would fetch them again.
        if may_be_paged(body):
            hedge_ms = max(hedge_ms, timeout_ms / 2)
        members = sorted(write_replicas, key=lambda one: (not peers.usable(one), one in peers.detector.demoted))
        return _is_stored(await answers_until(self.ports, peers, members, write, timeout_ms, _is_stored, hedge_ms))

    def _keep_cross_region_hint(self, replica: int, transfer: Transfer) -> None:
        """Keep a hint for another region, unless half of the space for hints is in use. The other half is reserved for
        this region.
        """
        hints = self._storage.hints
        if hints.size_bytes + len(transfer.body) > hints.bytes_max // FAR_HINTS_DIVISOR:
            self.ports.count("hints_lost")
        elif self.keep_hint(replica, transfer.key, transfer.body, transfer.flags):
            backlog = hints.backlog_by_replica[replica]
            backlog.since_ms = min(backlog.since_ms, transfer.written_ms)
            return
        self.backlogs.on_dropped(replica, transfer.written_ms)

    def keep_hint(self, replica: int, key: bytes, body: bytes, flags: int) -> bool:
        """Store a hint. Returns False if that fails, which leaves the write to anti-entropy."""
        if not self.read_only_mode.reason:
            with suppress(Overloaded, StorageError):
                self._storage.hints.keep(replica, key, body, flags, 0)
                return True
        self.ports.count("hints_lost")
        return False

    # --- from other regions ---

    def _on_far_edits(self, member: int, message: FarEdits, age_ms: float) -> None:
        key = message.key
        stored = self.stored_body(key)
        body = apply_edits(stored, message.edits) if digest_of(key, stored) == message.previous_digest else b""
        if body and digest_of(key, body) == message.digest:
            whole = FarWrite(message.id, message.remaining_ms, message.ring_version, key, body, message.flags)
            self.on_far_write(member, whole, age_ms)
        else:
            self.ports.count("partial_writes_refused")
            self.ports.transport.send(member, WriteReply(message.id, Status.WANTS_WHOLE))

    def on_far_write(self, member: int, message: FarWrite, age_ms: float) -> None:
        """Store a record from another region, and pass it on to the other replicas in this one."""
        if message.remaining_ms <= age_ms:
            self.ports.count("expired_requests_dropped")
            return
        view = self.view
        if message.ring_version != view.version and not self._outlasts_ring_changes(message):
            if self._rings.admits(member, message, age_ms) is False:
                self.ports.transport.send(member, WriteReply(message.id, Status.STALE_RING))
            return
        bucket = view.bucket_of(message.key)
        placement = bucket.placement_of(message.key)
        if self.read_only_mode.reason or not view.serves or not placement.stores:
            self.ports.transport.send(member, WriteReply(message.id, Status.FENCED))
            return
        if self._storage.page_merges.defers(member, message, age_ms, message.key, message.body):
            return
        passed_on = _RelayedWrite(self, member, message, bucket, placement)
        try:
            self._storage.merge(message.key, message.body, bucket, _RelayedWrite.on_committed, passed_on)
        except StorageError:
            passed_on.on_committed(False)
            return
        except PeerError:  # The body is not a valid record.
            self.peers.requests.close(passed_on.id)
            raise
        passed_on.start()

    def _outlasts_ring_changes(self, message: FarWrite) -> bool:
        """True if no client awaits the write, and no newer ring has affected its key. A large record takes many seconds
        to cross a narrow link, and each flush or new table would otherwise make it start again."""
        is_awaited = message.flags & FLAG_MAJORITY or self.view.bucket_of(message.key).every_region
        return not is_awaited and self.view.is_unchanged_since(message.ring_version, message.key)


def _is_stored(found: Answers) -> bool:
    return any(one.status == Status.OK for one in found.values())


class _RelayedWrite:
    """A record received from another region, which this node is passing on to its own region's replicas."""

    __slots__ = (
        "_awaited",
        "_cross_region",
        "_is_committed",
        "_origin_member",
        "_replicas_with_record",
        "_required_acks",
        "flags",
        "id",
        "message",
    )

    reply_kinds: ClassVar[tuple[type, ...]] = (WriteReply, Conflict)

    def __init__(
        self, far: CrossRegionReplication, origin: int, message: FarWrite, bucket: BucketView, placement: Placement
    ) -> None:
        self._cross_region = far
        self._origin_member = origin
        """The member that waits for the acknowledgement, or 0 once it has been sent."""
        self.message = message
        self.flags = bucket.flags
        self._awaited = list(placement.neighbours)
        """The replicas in this region that have yet to answer."""
        self._replicas_with_record: list[int] = []
        here = (far.ports.number, *placement.neighbours)
        sides = [[number for number in side if number in here] for side in placement.sides or (here,)]
        needed = bucket.needed(bucket.w, placement)
        if message.flags & FLAG_MAJORITY:
            needed = tuple([majority(len(side)) for side in sides])
        self._required_acks = [(side, min(w, len(side))) for side, w in zip(sides, needed, strict=True)]
        """Pairs of (replicas, acknowledgements needed from them). A moving partition has one pair for its old replicas
        and one for its new."""
        self._is_committed: bool | None = None
        self.id = far.peers.requests.open(self, OWN_REGION_TIMEOUT_MS)

    def start(self) -> None:
        """Send the record to the usable replicas, and keep hints for the others."""
        far, message = self._cross_region, self.message
        write = Write(self.id, OWN_REGION_TIMEOUT_MS, far.view.version, message.key, message.body, self.flags)
        for replica in self._awaited.copy():
            if not far.peers.usable(replica) or not far.ports.transport.send(replica, write):
                self._on_replica_answer(replica, False)
        self._acknowledge_if_ready()

    def on_committed(self, durable: bool) -> None:
        """Handle the end of the local write. If `durable`, this node counts as a replica that has the record."""
        self._is_committed = durable
        if durable:
            self._replicas_with_record.append(self._cross_region.ports.number)
        self._acknowledge_if_ready()

    def on_reply(self, member: int, message: WriteReply | Conflict) -> None:
        if member in self._awaited:
            self._on_replica_answer(member, message.status == Status.OK)
            self._acknowledge_if_ready()

    def on_disconnected(self, member: int) -> None:
        if member in self._awaited:
            self._on_replica_answer(member, False)
            self._acknowledge_if_ready()

    def on_time(self) -> None:
        for replica in self._awaited.copy():
            self._on_replica_answer(replica, False)
        self._acknowledge_if_ready()

    def owed(self) -> Iterable[tuple[int, float]]:
        """Return nothing, because a relayed write reports no unanswered requests to the failure detector."""
        return ()

    def on_silent(self, member: int) -> None:
        pass

    def _on_replica_answer(self, replica: int, stored: bool) -> None:
        self._awaited.remove(replica)
        if stored:
            self._replicas_with_record.append(replica)
        else:
            self._cross_region.keep_hint(replica, self.message.key, self.message.body, self.flags)

    def _has_enough_replicas(self) -> bool:
        return all(
            sum([number in side for number in self._replicas_with_record]) >= needed
            for side, needed in self._required_acks
        )

    def _acknowledge_if_ready(self) -> None:
        """Acknowledge once enough replicas have the record (hints do not count), or refuse if that cannot happen."""
        if self._is_committed is None:
            return
        enough = self._is_committed and not self._cross_region.read_only_mode.reason and self._has_enough_replicas()
        if self._origin_member and (enough or not self._awaited or not self._is_committed):
            status = Status.OK if enough else Status.FENCED
            self._cross_region.ports.transport.send(self._origin_member, WriteReply(self.message.id, status))
            self._origin_member = 0
        if not self._awaited:
            self._cross_region.peers.requests.close(self.id)
