"""The fence check: a node whose disk fails reports it promptly, and acknowledges nothing more.

After a failed write or sync, or when its disk is nearly full, a node has `FENCED_WITHIN_MS` to *fence* itself: to
refuse writes, with a reason that names the disk. For a paused process, that time starts again when it resumes. After a
failed write or sync, the node must not acknowledge anything to its peers. (The write-quorum check covers replies to
clients.)
"""

from quorate.base.errors import StorageError
from quorate.dynamo.quorum.batch_messages import PeerWriteBatch, PeerWriteBatchReply
from quorate.dynamo.quorum.messages import WriteReply
from quorate.net.messages import PeerMessage, Status
from quorate_testing.sim.base.history import Violation
from quorate_testing.sim.cluster.cluster import Cluster, Machine

FENCED_WITHIN_MS = 5_000
DISK_REASONS = ("ENOSPC", "EIO", "EROFS", "disk")


class FenceCheck:
    """Runs the fence check during one run, and collects its `violations`."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self.violations: list[Violation] = []
        self._batch_sizes_by_id: dict[int, int] = {}
        self.fenced = 0
        """How many processes were fenced in time."""
        cluster.on_disk_failed = self._on_disk_failed
        cluster.on_disk_filled = lambda machine: self._expect_fenced(
            machine, machine.incarnations, cluster.loop.now_us, ""
        )
        cluster.network.on_sent = self._on_sent

    def _on_disk_failed(self, machine: Machine, error: StorageError) -> None:
        self._expect_fenced(machine, machine.incarnations, self._cluster.loop.now_us, str(error))

    def _expect_fenced(self, machine: Machine, incarnation: int, since_us: int, error: str) -> None:
        """Check at the deadline that the same process is fenced. An empty `error` means that the disk is nearly
        full."""

        fillings = machine.disk.fill_count

        def look() -> None:
            process = machine.process
            if machine.incarnations != incarnation or process is None or not process.alive or machine.is_removed:
                return
            if not error and (not machine.disk.is_filled or machine.disk.fill_count != fillings):
                return
            if process.paused_until_us > since_us:
                self._expect_fenced(
                    machine, incarnation, max(process.paused_until_us, self._cluster.loop.now_us), error
                )
                return
            reason = machine.node.read_only_mode.reason if machine.node is not None else ""
            if any(name in reason for name in DISK_REASONS):
                self.fenced += 1
                return
            why = f"{FENCED_WITHIN_MS} ms after its disk failed: {error or 'it is full'}"
            self.violations.append(Violation("fence", f"n{machine.number} says {reason!r} {why}"))

        self._cluster.loop.at(since_us + FENCED_WITHIN_MS * 1000, look)

    def _on_sent(self, member: int, message: PeerMessage) -> None:
        if isinstance(message, PeerWriteBatch):
            self._batch_sizes_by_id[message.id] = len(message.writes)
        if not isinstance(message, WriteReply | PeerWriteBatchReply) or message.status != Status.OK:
            return
        if isinstance(message, PeerWriteBatchReply) and len(message.apart) == self._batch_sizes_by_id.get(message.id):
            return  # This reply acknowledges nothing: each write of the batch is answered separately.
        machine = self._cluster.machines[member]
        if machine.broken:
            self.violations.append(Violation("fence", f"n{member} sent {message} after its disk had failed"))
