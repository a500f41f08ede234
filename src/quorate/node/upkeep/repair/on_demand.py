"""One node's part of `quorate repair`: a full pass of anti-entropy with all others, while periodic exchanges pause.

It first rebuilds the hash trees, which verifies every record's checksum, and then runs an exchange with each peer.
"""

import logging
from typing import Final

from msgspec.structs import replace

from quorate.base.failure import Failure
from quorate.dynamo.repair.exchange import ExchangeStats, PartitionProgress
from quorate.interface.calls.call import Reply
from quorate.interface.calls.maintenance import REPAIRING_STATES, RepairDocument, RepairedPeer
from quorate.net.waits import pause, run
from quorate.node.common.component import Component
from quorate.node.common.context import NodeContext
from quorate.node.upkeep.repair.anti_entropy import NodeAntiEntropy

log = logging.getLogger(__name__)

STATUS_DELAY_MS: Final = 200.0
POLL_MS: Final = 50.0
VERIFY_STALL_MS: Final = 60_000.0
"""The repair fails if no partition's tree has been rebuilt for this long."""
RETRIES_MAX: Final = 30
RETRY_MS: Final = 1_000.0
"""The wait between attempts with a peer whose trees are being rebuilt."""


class OnDemandRepair(Component):
    """The state of the running repair, or of the last one."""

    def __init__(self, node: NodeContext, anti_entropy: NodeAntiEntropy) -> None:
        super().__init__(node)
        self._anti_entropy = anti_entropy
        self._state = "idle"
        self._bucket = b""
        self._failure_reason = ""
        self._damaged_records = 0
        self._verified_partitions = 0
        self._progress_by_peer: dict[int, RepairedPeer] = {}
        self._began_ms = 0.0
        self._ended_ms = 0.0

    def begin(self, bucket: bytes = b"") -> None:
        """Start a repair of one bucket, or of all if `bucket` is empty. Does nothing while one is running."""
        if self._state in REPAIRING_STATES:
            return
        self._state, self._bucket, self._failure_reason = "verifying", bucket, ""
        self._damaged_records = self._verified_partitions = 0
        self._progress_by_peer = {
            member: RepairedPeer() for member in self._view.other_numbers if self._shares_partitions_with(member)
        }
        self._began_ms = self._ended_ms = self._ports.clock.monotonic_ms()
        run(self._run_pass())

    def start(self, bucket: bytes, reply: Reply[RepairDocument]) -> None:
        if self._read_only_mode.reason:
            reply(Failure("unavailable", f"this node is read-only: {self._read_only_mode.reason}"))
            return
        self.begin(bucket)
        reply(self.document())

    def status(self, reply: Reply[RepairDocument]) -> None:
        """Reply with the repair's progress. During a repair the reply is delayed briefly, so a client can poll in a
        loop."""
        if self._state in REPAIRING_STATES:
            self._ports.scheduler.call_later(STATUS_DELAY_MS, lambda: reply(self.document()))
        else:
            reply(self.document())

    def document(self) -> RepairDocument:
        """The repair's state and progress, as shown to the operator."""
        end_ms = self._ports.clock.monotonic_ms() if self._state in REPAIRING_STATES else self._ended_ms
        return RepairDocument(
            state=self._state,
            bucket=self._bucket.decode(errors="backslashreplace") or None,
            reason=self._failure_reason,
            partitions=self._view.ring.partitions,
            verified=self._verified_partitions,
            damaged=self._damaged_records,
            peers={self._peers.names([member])[0]: replace(peer) for member, peer in self._progress_by_peer.items()},
            received=sum(peer.received for peer in self._progress_by_peer.values()),
            sent=sum(peer.sent for peer in self._progress_by_peer.values()),
            complete=self._state == "done" and all(peer.state == "done" for peer in self._progress_by_peer.values()),
            seconds=round((end_ms - self._began_ms) / 1000, 1),
        )

    def _shares_partitions_with(self, member: int) -> bool:
        view = self._view
        n_values = [view.bucket(self._bucket).scheme] if self._bucket else self._storage.trees.schemes()
        return any(found.stores and member in found.partners for found in view.distinct_placements(n_values))

    async def _run_pass(self) -> None:
        await self._anti_entropy.hold()
        try:
            if await self._rebuild_trees():
                self._state = "comparing"
                for member in self._progress_by_peer:
                    await self._compare_with_member(member)
                self._state = "done"
        except Exception:
            self._state, self._failure_reason = "failed", "internal error; see the node's log"
            raise
        finally:
            self._ended_ms = self._ports.clock.monotonic_ms()
            self._anti_entropy.release()

    async def _rebuild_trees(self) -> bool:
        """Rebuild all hash trees. False if that stalls."""
        trees = self._storage.trees
        trees.rebuild_all()
        n = trees.schemes()[0]
        moved_ms = self._ports.clock.monotonic_ms()
        while self._verified_partitions < self._view.ring.partitions:
            await pause(self._ports, POLL_MS)
            before = self._verified_partitions
            self._verified_partitions = sum(
                trees.ready(partition, n) for partition in range(self._view.ring.partitions)
            )
            self._damaged_records = trees.report()["damaged_records"]
            now_ms = self._ports.clock.monotonic_ms()
            if self._verified_partitions > before:
                moved_ms = now_ms
            elif self._read_only_mode.reason or now_ms - moved_ms > VERIFY_STALL_MS:
                self._state = "failed"
                self._failure_reason = self._read_only_mode.reason or "the scan of this node's records has stopped"
                return False
        return True

    async def _compare_with_member(self, member: int) -> None:
        """Run anti-entropy with `member` until all shared partitions have been compared. Gives up if the member is
        unreachable, an exchange is aborted, or the retries run out."""
        peer = self._progress_by_peer[member]
        peer.state = "comparing"
        for _ in range(1 + RETRIES_MAX):
            if not self._peers.usable(member):
                peer.state, peer.reason = "unreachable", "it is not connected, or does not answer"
                return
            stored = self._bucket and self._view.bucket_epochs.live(self._bucket)
            exchange = self._anti_entropy.exchange(member, self._on_exchange, stored)
            received, sent = peer.received, peer.sent
            self._update_progress(peer, exchange.figures, received, sent)
            figures = await self._anti_entropy.exchange_with(exchange)
            self._update_progress(peer, figures, received, sent)
            if figures.complete:
                peer.state = "done"
                return
            if figures.ended_because:
                peer.state, peer.reason = "given up", figures.ended_because
                return
            await pause(self._ports, RETRY_MS)
        peer.state, peer.reason = "given up", "some partitions could not be compared; see the node's log"

    def _update_progress(self, peer: RepairedPeer, figures: ExchangeStats, received: int, sent: int) -> None:
        peer.shared = figures.shared
        peer.compared = figures.compared
        peer.differed += figures.differed
        peer.unhashed = figures.unhashed
        peer.failed = figures.failed
        peer.received = received + figures.received
        peer.sent = sent + figures.sent

    def _on_exchange(self, member: int, found: list[PartitionProgress]) -> None:
        peer = self._progress_by_peer[member]
        peer.compared += len(found)
        if not self._bucket:
            self._anti_entropy.note(member, found)
