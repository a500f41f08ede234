"""Removes the rows that still hold deleted values, so that a compaction afterwards drops them from the disk.

A delete replaces its key's record immediately. Copies of the old value stay a little longer: in the logs of replica
groups, in replies that are stored for retries, in hints, in the pages of a large collection, and in the records of a
deleted bucket.
"""

from collections.abc import Callable
from typing import Final

from quorate.net.waits import pause
from quorate.node.common.component import Component
from quorate.node.common.context import NodeContext
from quorate.node.upkeep.buckets import dropped_buckets
from quorate.node.upkeep.page_collector import PageCollector
from quorate.node.upkeep.stored_replies import StoredReplies, WithoutReplies

WAIT_MS_MAX: Final = 30_000
"""The longest wait for each kind of copy."""
_POLL_MS: Final = 100


class Erasure(Component):
    def __init__(self, node: NodeContext, page_collector: PageCollector, stored_replies: StoredReplies) -> None:
        super().__init__(node)
        self._page_collector = page_collector
        self._stored_replies = stored_replies

    async def remove_copies(self, without_replies: WithoutReplies) -> str:
        """Remove the copies of all values that were deleted before this call. Returns why some may be left, or "".

        Call it from a task, which ends it when the node stops.
        """
        if self._read_only_mode.broken:
            return "the node is read-only"
        began_ms, jobs = self._ports.clock.monotonic_ms(), self._ports.tasks.jobs

        def hinted() -> list[int]:
            return [
                number for number, one in self._storage.hints.backlog_by_replica.items() if one.since_ms <= began_ms
            ]

        reasons = []
        is_applied = await self._wait_for_logs()  # The scan for replies sees only what the logs have passed on.
        self._storage.commits.flush()
        if problem := await self._stored_replies.erase(without_replies):
            reasons.append(problem)
        if not (is_applied and await self._wait_for_logs()):
            reasons.append("the log of a replica group still has earlier writes")
        await self.wait_until(lambda: not any(map(self._peers.usable, hinted())))
        if hinted():
            reasons.append("hints for other nodes are not delivered yet")
        if not await self.wait_until(lambda: jobs.find(dropped_buckets.TASK_NAME) is None):
            reasons.append("a deleted bucket is still being removed")
        if not await self._page_collector.collect_all():
            reasons.append("old pages of a large collection are still in use")
        self._storage.commits.flush()
        return "; ".join(reasons)

    async def _wait_for_logs(self) -> bool:
        """Wait until the logs of the replica groups have dropped the entries that they have now."""
        ends = {tail: tail.last.step for tail in self._storage.tails.busy}
        return await self.wait_until(lambda: all(one.floor.step >= end or not one.entries for one, end in ends.items()))

    async def wait_until(self, holds: Callable[[], bool]) -> bool:
        """Wait until `holds()` is true. Returns False after `WAIT_MS_MAX`."""
        for _ in range(WAIT_MS_MAX // _POLL_MS):
            if holds():
                return True
            await pause(self._ports, _POLL_MS)
        return holds()
