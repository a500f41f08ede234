"""Writes a *mark* into the store's log each second, so that the logs of all nodes can be cut at the same moment.

The writes before mark T, on all nodes together, are a state that killing every node could have left. So a restore can
resolve each transaction in it as a restart would. Clocks alone cannot provide that. If n1's clock is ahead, n1 could
decide a transaction after its mark T, and n2 could apply its half before its own. So, as in Chandy and Lamport's
snapshots, a node sends its mark ahead of its next message to each peer, and the peer writes the mark before it handles
that message.

Invariants:
- The marks of one history never decrease, even across a restart.
- A mark stands for all seconds since the one before it, because a node that was paused has written nothing in them.
  The first mark of a *run* stands for no second (`interface.backups.history`).
- A node follows its own clock only if other hosts agree with it. One wrong clock would move the marks of all nodes.

Rejected: cutting by the records' timestamps. Intents, tails, hints and pages have none.
"""

from collections.abc import Callable
from contextlib import suppress
from typing import Final

import msgspec

from quorate.base.errors import StorageError
from quorate.base.ports import Cancellable, Space, WriteOperation
from quorate.base.ranges import COUNT_MAX
from quorate.interface.backups.coverage import Replication, replication_of
from quorate.interface.backups.history import SEGMENT_S, Position, Standing
from quorate.node.admin.history.messages import MarkReached
from quorate.node.common.component import Component
from quorate.node.common.context import NodeContext
from quorate.replica.history.rows import MARK_KEY, RING_KEY, STANDING_KEY, TRACES_KEY, Mark, RingRow, decode_mark
from quorate.storage.documents import add_checksum

JUMP_S_MAX: Final = 2
"""A mark that is this much later than the elapsed time explains begins a run, so it stands for no skipped second."""
_encode: Final = msgspec.msgpack.Encoder().encode


class Marks(Component):
    """Writes this node's marks, and passes them on to its peers."""

    def __init__(self, node: NodeContext, on_disk_failed: Callable[[StorageError], None]) -> None:
        super().__init__(node)
        self._on_disk_failed = on_disk_failed
        self.reached = MarkReached(0, 0)
        """The latest mark of any node. It is passed on even by a node whose ring does not have that history yet."""
        self.position: Position | None = None
        """This process's latest mark in the present history."""
        self._history = 0
        self._timer: Cancellable | None = None
        self._marked_ms = 0.0
        self._standing: Standing | None = None
        self._traces = b""
        node.peers.dispatch.register({MarkReached: lambda member, message, age_ms: self._advance(message)})

    def start(self) -> None:
        """Continue from the stored mark. Raises `StorageError`."""
        stored = self._ports.engine.get(Space.META, MARK_KEY)
        if stored is not None:
            with suppress(ValueError):  # The peers send their marks too.
                mark = decode_mark(stored)
                self._advance(MarkReached(mark.history, mark.position.second))
        # Do not repeat that mark. A power cut may have taken later ones, with writes that their seconds need.
        self._history = self._history_in_ring()
        if self._history:
            self._tick()

    def _history_in_ring(self) -> int:
        setting = self._view.metadata.history
        return 0 if setting is None else setting.id

    def on_ring(self) -> None:
        history = self._history_in_ring()
        if history == self._history:
            return
        self._history, self.position = history, None
        if self._timer is not None:
            self._timer.cancel()
        if history:
            if self.reached.history == history:
                self._write_mark(self.reached.second, begins_run=True)
            self._tick()
        else:
            self._write([(Space.META, key, None) for key in (MARK_KEY, RING_KEY, TRACES_KEY, STANDING_KEY)])

    def begin_base(self) -> Position | None:
        """Begin a run for a backup that is about to copy the store. Returns None if the node has no mark yet."""
        if self.position is not None:
            self._write_mark(self.position.second, begins_run=True)
        return self.position

    def stop(self) -> None:
        """Write the next mark early, so that the history has the last writes of a node that stops."""
        if self.position is not None:
            self._write_mark(self.position.second + 1, begins_run=False)

    def _tick(self) -> None:
        if self._ports.tasks.stopped:
            return
        now_ms = self._ports.clock.wall_ms()
        self._timer = self._ports.scheduler.call_later(1000 - now_ms % 1000, self._tick)
        if self._peers.clocks.is_agreed:
            self._advance(MarkReached(self._history, now_ms // 1000))

    def _advance(self, mark: MarkReached) -> None:
        if (mark.history, mark.second) <= (self.reached.history, self.reached.second):
            return
        self.reached = mark
        self._ports.transport.set_preface(mark)
        if mark.history == self._history:
            elapsed_s = (self._ports.clock.monotonic_ms() - self._marked_ms) / 1000
            follows = self.position is not None and mark.second - self.position.second <= elapsed_s + JUMP_S_MAX
            if self.position is not None and not follows:
                # End the run here. Otherwise an idle store would stand for the skipped seconds, as after a restart.
                self._write_mark(self.position.second, begins_run=True)
            self._write_mark(mark.second, begins_run=not follows)

    def _write_mark(self, second: int, begins_run: bool) -> None:
        before = None if begins_run else self._standing
        metadata, rows = self._view.metadata, []
        if before is not None and before.replication.ring is metadata.ring:
            replication = before.replication
        else:
            replication = replication_of(metadata)
            rows.append((RING_KEY, _encode(RingRow(_encode(metadata.public()), dict(metadata.users)))))
        standing = self._standing = self._describe(replication, before if second % SEGMENT_S else None)
        if standing != before:
            rows.append((STANDING_KEY, _encode(standing)))
        traces = _encode(self._storage.consensus_records.traced.traces())
        if begins_run or traces != self._traces:
            rows.append((TRACES_KEY, traces))
        run = 1 + self._ports.rng.below(COUNT_MAX) if begins_run or self.position is None else self.position.run
        self.position, self._traces = Position(run, second), traces
        self._marked_ms = self._ports.clock.monotonic_ms()
        rows.append(
            (MARK_KEY, add_checksum(_encode(Mark(self._history, self.position, self._storage.epochs.reserved))))
        )
        self._write([(Space.META, key, value) for key, value in rows])

    def _describe(self, replication: Replication, before: Standing | None) -> Standing:
        storage = self._storage
        may_lack_entries = storage.tails.forgot or storage.tails.damaged or self._node.abstention.has_forgotten_votes()
        lacks_all = storage.emptied.affects_live_keys or (may_lack_entries and self._view.has_consensus_buckets)
        unfilled = sorted(range(self._view.ring.partitions) if lacks_all else self._bootstrap.partitions)
        # Each change begins a segment, so a bootstrap's progress is recorded only once for each usual segment.
        if unfilled and before is not None and set(unfilled) <= set(before.unfilled):
            unfilled = before.unfilled
        return Standing(self._history, self._ports.number, replication, unfilled, bool(storage.stamps.missed))

    def _write(self, batch: list[WriteOperation]) -> None:
        """Bypass the commit queue: its writes are not acknowledged yet, so they may follow the mark. A mark causes
        no sync, or an idle node would sync every second."""
        if self._storage.commits.failed:
            self.position = None
            return
        try:
            self._storage.periodic_sync.exempt(lambda: self._ports.engine.write(batch))
        except StorageError as error:
            self.position = None
            self._on_disk_failed(error)
