"""Sends records to other regions, as only their changes if they are large (`cross_region` has the whole picture).

A change needs a version that the region is known to have. So a large record has one version in flight to each region.
Writes that happen meanwhile leave together when it is acknowledged. For example, 500 pushes a second to a list cross a
link of 80 ms as 12 messages of 40 elements, and none waits longer than one more round trip.
"""

from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial
from typing import Final, NamedTuple

from quorate.base.errors import StorageError
from quorate.base.node_ports import Ports
from quorate.base.ports import Space
from quorate.dynamo.bulk import Lane
from quorate.dynamo.gossip.peers import Peers
from quorate.dynamo.quorum.messages import WriteReply
from quorate.metadata.view import NodeView
from quorate.net.messages import PeerMessage, Status
from quorate.net.waits import pause, run
from quorate.node.common.links.service import Links
from quorate.node.common.regions.messages import FarEdits, FarWrite
from quorate.replica.pages.differences import PageDifference
from quorate.replica.pages.messages import PagesPush
from quorate.replica.storage import NodeStorage
from quorate.storage.envelope import digest_of
from quorate.values.crdt.edits import edits_between
from quorate.values.crdt.messages import Edit
from quorate.values.pages.layout import may_be_paged, roots_in
from quorate.values.pages.page_set import page_key

DELAY_SMOOTHING_WEIGHT: Final = 0.05
"""The weight of the newest sample in the moving averages of `delays`, unless the previous one is old."""

OnRegionStored = Callable[[bool], None]
"""Called with True if the region has stored the record."""


@dataclass(slots=True, eq=False)
class Transfer:
    """One record on its way to one region, whose `replicas` are tried in turn."""

    key: bytes
    body: bytes
    flags: int
    replicas: tuple[int, ...]
    written_ms: float
    """The monotonic time of the oldest write that this transfer carries."""
    previous: bytes | None
    """The version that `body` has replaced in this node's store. Empty for a new key, and None if unknown."""
    done: OnRegionStored | None = None
    edits: tuple[Edit, ...] = ()
    pushes: list[PagesPush] = field(default_factory=list)
    rewritten_ms: float | None = None
    """The time of the first later write that waits for this transfer."""


class Delay(NamedTuple):
    """A moving average of the time from a write to its acknowledgement by one member."""

    average_ms: float
    measured_ms: float


class RegionSender:
    """Runs this node's transfers."""

    def __init__(
        self,
        ports: Ports,
        view: NodeView,
        peers: Peers,
        storage: NodeStorage,
        links: Links,
        timeout_ms: int,
        keep_hint: Callable[[int, Transfer], None],
    ) -> None:
        self._ports = ports
        self._view = view
        self._peers = peers
        self._storage = storage
        self._links = links
        self._timeout_ms = timeout_ms
        self._keep_hint = keep_hint
        self.unconfirmed: dict[Transfer, None] = {}
        self._changes_in_flight: dict[tuple[bytes, tuple[int, ...]], Transfer] = {}
        self.delays: dict[int, Delay] = {}

    def start(self, transfer: Transfer) -> None:
        is_paged = may_be_paged(transfer.body)
        is_large = is_paged or len(transfer.body) > self._ports.options.whole_record_bytes_max
        is_reachable = self._peers.first_usable(transfer.replicas)
        if is_large and is_reachable and transfer.previous is not None and transfer.done is None:
            running = self._changes_in_flight.setdefault((transfer.key, transfer.replicas), transfer)
            if running is not transfer:
                if running.rewritten_ms is None:
                    running.rewritten_ms = transfer.written_ms
                return
            if not is_paged:
                transfer.edits = edits_between(transfer.previous, transfer.body)
        self.unconfirmed[transfer] = None
        if is_paged and is_reachable:
            run(self._send_with_pages(transfer))
        else:
            self._send_to_first(transfer, transfer.replicas)

    async def _send_with_pages(self, transfer: Transfer) -> None:
        async def before_reading(ids: list[bytes]) -> None:
            await pause(self._ports, 0)
            if not self._ports.tasks.stopped:
                await self._storage.cold_reads.rows(Space.DATA, [page_key(transfer.key, page) for page in ids])
            if self._ports.tasks.stopped:
                raise StorageError("the store is being closed")

        if transfer.previous is not None:
            difference = PageDifference(self._storage.pages, transfer.key, before_reading)
            transfer.pushes = await difference.pushes(roots_in(transfer.previous), roots_in(transfer.body))
        if not self._ports.tasks.stopped:
            self._send_to_first(transfer, transfer.replicas)

    def _send_to_first(self, transfer: Transfer, candidates: tuple[int, ...]) -> None:
        replica = self._peers.first_usable(self._peers.demoted_last(candidates))
        if not replica:
            self._end(transfer, 0)
            return
        lane = Lane.WRITES if transfer.done is None else Lane.AWAITED
        timeout_ms = self._links.timeout_ms(self._timeout_ms, len(transfer.body))
        message = partial(self._message, transfer, timeout_ms)
        on_reply = partial(self._on_reply, transfer, candidates[candidates.index(replica) :])
        self._links.request(replica, transfer.pushes, message, lane, timeout_ms, on_reply)

    def _message(self, transfer: Transfer, timeout_ms: int, number: int) -> PeerMessage:
        key = transfer.key
        if not (transfer.previous and transfer.edits):
            return FarWrite(number, timeout_ms, self._view.version, key, transfer.body, transfer.flags)
        digests = (digest_of(key, transfer.previous), digest_of(key, transfer.body))
        return FarEdits(number, timeout_ms, self._view.version, key, transfer.edits, transfer.flags, *digests)

    def _on_reply(self, transfer: Transfer, candidates: tuple[int, ...], reply: WriteReply | None) -> None:
        """Handle the outcome at the first of `candidates`."""
        has_timed_out = reply is None and self._peers.connected(candidates[0])
        if reply is not None and reply.status == Status.OK:
            self._end(transfer, candidates[0])
        elif has_timed_out or self._ports.clock.monotonic_ms() - transfer.written_ms > self._timeout_ms:
            self._end(transfer, 0)
        elif reply is not None and reply.status == Status.WANTS_WHOLE and transfer.edits:
            transfer.edits = ()
            self._send_to_first(transfer, candidates)
        else:
            self._send_to_first(transfer, candidates[1:])

    def _end(self, transfer: Transfer, stored_by: int) -> None:
        """End a transfer that the member `stored_by` has acknowledged. If that is 0, keep a hint."""
        del self.unconfirmed[transfer]
        if self._changes_in_flight.get((transfer.key, transfer.replicas)) is transfer:
            del self._changes_in_flight[transfer.key, transfer.replicas]
        successor = self._successor_of(transfer)
        if stored_by:
            self._note_delay(stored_by, transfer.written_ms)
            if successor is not None:
                self.start(successor)
        else:
            transfer.body = (successor or transfer).body
            self._keep_hint(self._peers.first_usable(transfer.replicas) or transfer.replicas[0], transfer)
        if transfer.done is not None:
            transfer.done(bool(stored_by))

    def _note_delay(self, member: int, written_ms: float) -> None:
        now_ms = self._ports.clock.monotonic_ms()
        before = self.delays.get(member, Delay(now_ms - written_ms, now_ms))
        weight = min(1.0, max(DELAY_SMOOTHING_WEIGHT, (now_ms - before.measured_ms) / 1000))
        self.delays[member] = Delay(before.average_ms + weight * (now_ms - written_ms - before.average_ms), now_ms)

    def _successor_of(self, transfer: Transfer) -> Transfer | None:
        """The transfer of the writes that have waited for this one. The stored record includes them all. If it has
        moved or is damaged, anti-entropy sends another replica's."""
        if transfer.rewritten_ms is None or self._ports.tasks.stopped:
            return None
        try:
            stored = self._storage.records.read_written(transfer.key)
        except StorageError:
            return None
        if stored is None:
            return None
        flags = self._view.bucket_of(transfer.key).flags
        return Transfer(transfer.key, stored[2], flags, transfer.replicas, transfer.rewritten_ms, transfer.body)
