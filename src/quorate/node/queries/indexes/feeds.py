"""Collects each member's list of changed keys for a change feed, and adds keys to this node's lists when they expire.

Every healthy member is asked, even in other regions, and a demoted one if it is needed. Each returns all its entries,
even for partitions that it is still receiving. So a cursor means the same at every node and under every ring.

Each request also leaves a watch at the member, which sends one `FeedChanged` when its list next grows. That message
wakes all readers of the feed on the asking node. Watches live only in memory, so readers never wait longer than
`WAIT_MS_MAX`.
"""

from collections.abc import Callable
from contextlib import suppress
from functools import partial
from math import inf
from typing import Final

from quorate.base.errors import StorageError
from quorate.base.failure import Code, Failure
from quorate.base.keyspace import bucket_of_storage_key
from quorate.base.limits import SCAN_CHUNK_BYTES, SCAN_CHUNK_RECORDS
from quorate.base.ports import Space, WriteOperation
from quorate.dynamo.gossip.answers import Answers, GatherOperation
from quorate.interface.feeds import POLL_MS, START_AGAIN_ADVICE, FeedList, FeedRequest, Position
from quorate.metadata.restores import RESTORING
from quorate.net.dispatch import ignoring_age
from quorate.net.messages import Status
from quorate.net.waits import Wait, admission
from quorate.node.common.component import Component
from quorate.node.common.context import NodeContext
from quorate.node.common.peers.needed_members import needed_members
from quorate.node.queries.indexes.backfill import RECORDS_PER_OPERATION
from quorate.node.queries.indexes.cover import Layouts
from quorate.node.queries.indexes.coverage import complete, coverage_failure
from quorate.node.queries.indexes.entries import IndexEntries
from quorate.node.queries.indexes.feed_list import Feed
from quorate.node.queries.indexes.messages import FeedAsk, FeedChanged, FeedReply
from quorate.node.queries.listing.scanner import Scanner
from quorate.storage.scans import ScanSlice

STILL_BUILDING_TEXT: Final = (
    "the change feed is still listing the bucket's keys; `quorate feed show` shows when it is ready"
)


class Feeds(Component):
    """A node's part in change feeds: it asks the other members for their lists, and answers their requests."""

    def __init__(self, node: NodeContext, scanner: Scanner, entries: IndexEntries, layouts: Layouts) -> None:
        super().__init__(node)
        self._layouts = layouts
        self._scanner = scanner
        self._index_entries = entries
        self._task = node.ports.tasks.add("feed-expiries", self._run_timers)
        self._changed_ms: dict[bytes, float] = {}
        """For each bucket with a feed, the monotonic time at which this node last woke its readers."""
        self._readers_by_bucket: dict[bytes, dict[Callable[[bool], None], None]] = {}
        self._other_members = self._view.other_numbers
        dispatch, on_changed = self._peers.dispatch, ignoring_age(lambda _, message: self._wake_readers(message.bucket))
        dispatch.register({FeedAsk: self._on_feed_ask, FeedReply: dispatch.on_reply, FeedChanged: on_changed})

    async def lists(self, request: FeedRequest) -> dict[int, FeedList] | Failure:
        """Collect each member's list of the keys that have changed since the request's cursor."""
        if self._view.is_loading(request.bucket):
            return RESTORING
        grace_ms = self._node.grace.trusted_ms(request.bucket)
        is_old = self._ports.clock.wall_ms() - request.cursor.complete_ms > grace_ms
        answers, failure = await self._ask_enough_members(request)
        if is_old and not all(one.has_all_deletes for one in answers.values() if one.status == Status.OK):
            text = f"the cursor is too old: deletes are kept for {grace_ms // 1000} seconds (grace)"
            return Failure("caller", f"{text}. {START_AGAIN_ADVICE}", code=Code.CURSOR_TOO_OLD)
        lists = {
            member: FeedList(answer.entries, answer.end, answer.more and bool(answer.entries), failure is not None)
            for member, answer in sorted(answers.items())
            if answer.status == Status.OK
        }
        return lists if failure is None or (request.partial and lists) else failure

    async def _ask_enough_members(self, request: FeedRequest) -> tuple[Answers, Failure | None]:
        view, peers = self._view, self._peers
        usable = list(filter(peers.usable, view.other_numbers))
        # A cursor that starts now needs the end of every list, or the reader would later get the earlier changes.
        needed = needed_members(view, peers, [view.bucket(request.bucket)]) if request.limit else usable
        for others in (needed, usable):
            answers = await Wait[Answers](partial(self._ask_members, request, others))
            layout = self._layouts.of(view.bucket(request.bucket), range(view.ring.partitions))
            failure = coverage_failure(peers, layout, answers, STILL_BUILDING_TEXT)
            if failure is None or needed == usable:
                break
        return answers, failure

    def _ask_members(self, request: FeedRequest, others: list[int], done: Callable[[Answers], None]) -> None:
        peers, own, cursor = self._peers, self._ports.number, request.cursor
        timeout_ms = self._node.parts.time_limits.limit_ms(request.timeout_ms) / 2
        gather = GatherOperation(peers, timeout_ms + peers.patience_ms(others), done)
        stored = self._view.bucket_epochs.live(request.bucket)

        def question(member: int) -> FeedAsk:
            after = cursor.positions.get(member, Position())
            return FeedAsk(gather.id, stored, cursor.feed, after, request.limit, cursor.complete_ms)

        gather.send({member: question(member) for member in [own, *others]})
        self._answer_after_pending_writes(own, question(own), partial(gather.on_reply, own))

    def _on_feed_ask(self, member: int, message: FeedAsk, age_ms: float) -> None:
        self._answer_after_pending_writes(member, message, partial(self._ports.transport.send, member))

    def _answer_after_pending_writes(
        self, member: int, question: FeedAsk, reply: Callable[[FeedReply], object]
    ) -> None:
        def answer(status: Status) -> None:
            reply(self._build_reply(member, question) if status == Status.OK else FeedReply(question.id, status))

        self._scanner.when_ready(lambda key, _: bucket_of_storage_key(key) == question.bucket, answer)

    def _build_reply(self, member: int, question: FeedAsk) -> FeedReply:
        node, feed = self._node, self._index_entries.builds.get(question.feed)
        node.storage.commits.flush()
        if not isinstance(feed, Feed) or not self._view.serves or node.read_only_mode.broken:
            return FeedReply(question.id, Status.NOT_READY)
        try:
            listed = feed.list_entries(question.bucket, question.after, question.limit, node.storage.commits.unsynced)
        except StorageError:
            return FeedReply(question.id, Status.FENCED)
        feed.watchers[member] = partial(self._notify_member, member, feed.bucket)
        count = self._view.ring.partitions
        partitions = complete(node, self._scanner, feed, question.bucket, range(count))
        is_building = feed.partitions_done(count) < count
        has_all_deletes = feed.retention.admit(question.complete_ms)
        return FeedReply(
            question.id,
            Status.OK,
            partitions,
            list(listed.entries),
            listed.end,
            listed.more,
            is_building,
            has_all_deletes,
        )

    def wait(self, bucket: bytes, since_ms: float, timeout_ms: float, reply: Callable[[bool], None]) -> None:
        """Reply True when the bucket's feed has changed since `since_ms`, or False after `timeout_ms`."""
        if self._changed_ms.get(bucket, inf) >= since_ms:
            reply(True)
            return
        waiting = self._readers_by_bucket.setdefault(bucket, {})
        waiting[reply] = None

        def on_time() -> None:
            if reply in waiting:
                del waiting[reply]
                reply(False)

        self._ports.scheduler.call_later(timeout_ms, on_time)

    def _notify_member(self, member: int, bucket: bytes) -> None:
        if member == self._ports.number:
            self._wake_readers(bucket)
        else:
            self._peers.send(member, FeedChanged(bucket))

    def _wake_readers(self, bucket: bytes) -> None:
        if bucket in self._changed_ms:
            self._changed_ms[bucket] = self._ports.clock.monotonic_ms()
        waiting = self._readers_by_bucket.pop(bucket, {})
        for reply in waiting:
            self._ports.scheduler.call_soon(partial(reply, True))
        waiting.clear()

    def on_ring(self) -> None:
        """Wake all readers, because members, feeds or access rights may have changed. If any feed exists, also start
        the task that adds expired keys to the feeds. That task ends when no feed is left."""
        self._changed_ms = dict.fromkeys([feed.bucket for feed in self._all_feeds()], self._ports.clock.monotonic_ms())
        for bucket in list(self._readers_by_bucket):
            self._wake_readers(bucket)
        if self._all_feeds():
            self._task.wake(POLL_MS)
        if self._view.ring.transition is not None or self._view.other_numbers != self._other_members:
            self._other_members = self._view.other_numbers
            self._refuse_old_cursors()

    def _refuse_old_cursors(self) -> None:
        """Call this when keys move: a new replica cannot list the deletes whose tombstones were already removed."""
        for feed in self._all_feeds():
            feed.retention.forget_before(self._ports.clock.wall_ms())
            with suppress(StorageError):
                self._index_entries.write([feed.retention_row_write()])

    def _all_feeds(self) -> list[Feed]:
        return [build for build in self._index_entries.builds.values() if isinstance(build, Feed)]

    async def _run_timers(self) -> float | None:
        wait_ms: float = POLL_MS
        for feed in self._all_feeds():
            if feed.timers.may_be_due(self._ports.clock.wall_ms()) and self._may_write(feed):
                time = ScanSlice(self._ports.engine)
                try:
                    count = self._fire_due_timers(feed, time)
                except StorageError:
                    feed.timers.rewind(feed.timers.prefix)
                    raise
                wait_ms = min(wait_ms, time.rest_ms()) if count else wait_ms
                await admission(self._ports, self._node.load.background, 1 + count // RECORDS_PER_OPERATION)
        return wait_ms if self._all_feeds() else None

    def _may_write(self, feed: Feed) -> bool:
        is_declared = self._index_entries.builds.get(feed.index.id) is feed
        return is_declared and self._peers.clocks.is_agreed and not self._node.read_only_mode.reason

    def _fire_due_timers(self, feed: Feed, time: ScanSlice) -> int:
        """Process one batch of the feed's due timers, which report expired keys and delete old entries. Returns the
        number of keys processed. Raises `StorageError`."""
        batch: list[WriteOperation] = []
        keys: dict[bytes, None] = {}
        size_bytes = 0
        for row in feed.timers.take(self._ports.clock.wall_ms(), SCAN_CHUNK_RECORDS):
            key = feed.timers.key_of(row)
            batch.append((Space.META, row, None))
            if key not in keys:
                keys[key], stored = None, self._ports.engine.get(Space.DATA, key)
                batch += self._index_entries.changes([feed], key, stored)
                size_bytes += len(stored or b"")
            if size_bytes >= SCAN_CHUNK_BYTES or time.ends_before_row():
                feed.timers.rewind(row)
                break
        if batch:
            self._index_entries.write(batch)
        else:
            feed.timers.seek_next()
        return len(keys)
