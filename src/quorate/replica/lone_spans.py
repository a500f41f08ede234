"""Records *spans*: the periods in which this node accepted *lone writes*, that is, writes while it could reach no other
member.

Other members may have replaced the bucket meanwhile. The lone writes must then be copied into the replacement
(`late_write_rules`). A span reaches the disk no later than its first write, so a crash cannot keep a write and lose its
span.
"""

from collections.abc import Callable
from typing import Final

import msgspec

from quorate.base.node_ports import Ports
from quorate.dynamo.store.storage import Storage
from quorate.metadata.view import NodeView
from quorate.replica.late_write_rules import SPAN_MS, LoneSpan, join_spans, limit_spans
from quorate.storage.commit_queue import no_waiter
from quorate.storage.documents import add_checksum, load_if_intact

SPANS_KEY: Final = b"lone spans"
NEW_ACTORS_MAX: Final = 8
"""Only this many spans get a new actor id; later spans reuse the last id. The limit exists because each actor lengthens
the vector clocks of the keys that it writes."""


class LoneSpans:
    """Records the periods (*spans*) in which this node accepted writes while cut off from its peers. They are kept in
    memory and on disk until those writes have been copied out of any replaced bucket."""

    def __init__(self, ports: Ports, view: NodeView, storage: Storage) -> None:
        self._clock = ports.clock
        self._view = view
        self._storage = storage
        stored = load_if_intact(ports.engine, SPANS_KEY)
        self._spans = [] if stored is None else msgspec.msgpack.decode(stored, type=list[LoneSpan])
        self._spans_being_copied: list[LoneSpan] = []
        """The spans whose writes are being copied."""
        self._open_until_ms = float("-inf")
        self.on_new_span: list[Callable[[], None]] = []

    @property
    def exist(self) -> bool:
        """True if any span is recorded, including those whose writes are being copied."""
        return bool(self._spans or self._spans_being_copied)

    def holds(self, key: bytes) -> bool:
        """True if this key's record and hints must be kept, because its bucket was replaced and they may hold lone
        writes that have not been copied yet."""
        return self.exist and self._view.is_retired(key)

    def record_write(self) -> None:
        """Call this before each write made while no peer is reachable. It begins a new span unless one is open. Raises
        `Overloaded` if no new actor id is available."""
        now_ms, wall_ms = self._clock.monotonic_ms(), self._clock.wall_ms()
        if now_ms < self._open_until_ms:
            return
        if not self._storage.first_actor or len(self._spans) < NEW_ACTORS_MAX:
            self._storage.first_actor = self._storage.epochs.mint()
        table = self._view.bucket_epochs
        staged = sorted({entry.staged for entry in (table.shared, *table.buckets.values()) if entry.staged is not None})
        self._open_until_ms = ends_ms = now_ms + SPAN_MS
        time = self._storage.hybrid_clock.tick(wall_ms)
        span = LoneSpan(self._storage.first_actor, time, self._view.version, staged, ends_ms, wall_ms + SPAN_MS)
        self._spans = limit_spans([*self._spans, span])
        self._save()
        for listener in self.on_new_span:
            listener()

    def end_span(self) -> None:
        """Make the next lone write begin a new span, because the ring has changed."""
        self._open_until_ms = float("-inf")

    def take(self) -> list[LoneSpan]:
        """Return all spans, so that their writes can be copied. They stay on disk until `forget_taken`."""
        self._storage.first_actor = 0
        self.end_span()
        # If an earlier attempt to copy has failed, join its last span with the new ones, so that the list stays short.
        if self._spans_being_copied and self._spans:
            self._spans = [join_spans([self._spans_being_copied.pop(), *self._spans])]
        self._spans_being_copied, self._spans = self._spans_being_copied + self._spans, []
        return self._spans_being_copied

    def forget_taken(self) -> None:
        self._spans_being_copied = []
        self._save()

    def _save(self) -> None:
        """Queue a write of all spans to disk."""
        spans = self._spans_being_copied + self._spans
        self._storage.commits.put_meta(SPANS_KEY, add_checksum(msgspec.msgpack.encode(spans)) if spans else None)
        self._storage.commits.wait(False, no_waiter, None)
