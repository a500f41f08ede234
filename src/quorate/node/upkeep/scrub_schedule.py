"""Stores when the next pass over the whole store is due, and the progress of the current one. Both survive a
restart.
"""

import msgspec
from msgspec.structs import replace

from quorate.dynamo.store.journal import has_whole_batches
from quorate.node.common.context import NodeContext
from quorate.storage.commit_queue import no_waiter
from quorate.storage.documents import add_checksum, load_if_intact


class ScrubProgress(msgspec.Struct):
    """The stored schedule of the scrub, and the progress of its current pass."""

    due_ms: int = 0
    """The Unix time at which the next pass begins."""
    position: bytes = b""
    """The engine's key at which the current pass continues. Empty between passes."""
    records: int = 0
    size_bytes: int = 0
    records_of_last_pass: int = 0
    ended_ms: int = 0
    revision: int = 0
    """Rises when a release gives the pass new work, which must not wait for the schedule."""


class ScrubSchedule:
    """The schedule of the scrub. A pass is due immediately if the store comes from an older release or a backup, or
    was rebuilt after damage.
    """

    def __init__(self, node: NodeContext, name: bytes, revision: int = 0) -> None:
        self._ports, self._commits, self._row_key = node.ports, node.storage.commits, name
        self.progress = ScrubProgress(revision=revision)
        stored = load_if_intact(node.ports.engine, name)
        if stored is not None and has_whole_batches(node.ports.engine):
            self.progress = msgspec.msgpack.decode(stored, type=ScrubProgress)
            if self.progress.revision < revision:
                self.progress = replace(
                    self.progress, due_ms=0, position=b"", records=0, size_bytes=0, revision=revision
                )
        elif node.storage.began_empty:
            self.progress.due_ms = self._next_pass_ms()
        self._queue_save()

    def is_due(self) -> bool:
        left_ms = self.progress.due_ms - self._ports.clock.wall_ms()
        # A pass is also due if it is more than one interval away, which means that the clock was set back.
        return bool(self.progress.position) or not 0 < left_ms <= self._ports.options.scrub_interval_ms

    def advance(self, position: bytes) -> None:
        """Save the key at which the current pass continues."""
        self.progress.position = position
        self._queue_save()
        self._commits.wait(False, no_waiter, None)

    def end_pass(self) -> None:
        now_ms = self._ports.clock.wall_ms()
        self.progress = ScrubProgress(
            self._next_pass_ms(),
            records_of_last_pass=self.progress.records,
            ended_ms=now_ms,
            revision=self.progress.revision,
        )
        self.advance(b"")

    def _next_pass_ms(self) -> int:
        """Return the time of the next pass. The intervals vary, so that the replicas of a key rarely scrub at the
        same time.
        """
        share = 0.75 + 0.25 * self._ports.rng.random()
        return self._ports.clock.wall_ms() + int(share * self._ports.options.scrub_interval_ms)

    def _queue_save(self) -> None:
        self._commits.put_meta(self._row_key, add_checksum(msgspec.msgpack.encode(self.progress)))
