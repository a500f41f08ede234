"""Serves `quorate compact`. A compaction is *done* only if no file of the store has a value that was deleted before it.

So it first removes the other copies of such values (`node.upkeep.erasure`), and afterwards waits until the old files
are gone. If either fails, the store is still compacted, and the result is *incomplete*.
"""

from typing import Final

from msgspec.structs import replace

from quorate.api.http.response_records import without_body
from quorate.data.tables.update_records import without_attributes
from quorate.interface.calls.call import Reply
from quorate.interface.calls.maintenance import Compaction, ShowCompaction, StartCompaction
from quorate.metadata.table_names import BUCKET_PREFIX
from quorate.net.waits import pause
from quorate.node.node import Node
from quorate.server.runtime.compactor import Compactor

STATUS_DELAY_MS: Final = 200.0
"""A running compaction delays the reply with its status by this long, so that clients can poll in a loop."""
_POLL_MS: Final = 50


def without_replies(bucket: bytes, stored: bytes, earlier: bytes) -> bytes:
    """Implements `node.upkeep.stored_replies.WithoutReplies`."""
    return (without_attributes if bucket.startswith(BUCKET_PREFIX) else without_body)(stored, earlier)


class RequestedCompaction:
    """A store in memory has no `compactor`, and nothing to compact."""

    def __init__(self, node: Node, compactor: Compactor | None) -> None:
        self._node = node
        self._compactor = compactor
        self._progress = Compaction("idle")
        self._is_requested = False
        """True if a request has arrived since the last compaction began."""
        self._task = node.ports.tasks.add("compaction", self._compact)
        node.admin.serve(StartCompaction.handled_by(self._start), ShowCompaction.handled_by(self._show))

    def _start(self, call: StartCompaction, reply: Reply[Compaction]) -> None:
        if self._compactor is None:
            self._progress = Compaction("done", bytes_before=0, bytes=0)
        else:
            self._progress, self._is_requested = self._compactor.initial_progress(), True
            self._task.wake()
        reply(self._progress)

    def _show(self, call: ShowCompaction, reply: Reply[Compaction]) -> None:
        if self._progress.is_running:
            self._node.ports.scheduler.call_later(STATUS_DELAY_MS, lambda: reply(self._progress))
        else:
            reply(self._progress)

    async def _compact(self) -> None:
        compactor, erasure = self._compactor, self._node.upkeep.erasure
        assert compactor is not None
        self._is_requested = False
        reason = await erasure.remove_copies(without_replies)
        compactor.request()
        while (result := compactor.progress()).is_running:
            self._progress = result
            await pause(self._node.ports, _POLL_MS)
        if result.state == "done":
            if not await erasure.wait_until(lambda: not compactor.has_old_files):
                reason = reason or "old files are still in use"
            if self._node.admin.history.problem:
                reason = reason or "the history is interrupted, so earlier changes may wait on the disk"
            result = replace(result, state="incomplete" if reason else "done", reason=reason)
        if not self._is_requested:
            self._progress = result
