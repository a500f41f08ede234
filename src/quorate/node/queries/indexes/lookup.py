"""Looks up a range of an index, by collecting its entries from the replicas of all partitions.

Each member has one ordered list for all its partitions, so a query costs it one seek. R replicas of each partition must
answer (`cover`). So the entries include those of every write that a get would see.

All replicas are asked while a plan runs, because a replica may then have replaced a decided value with a Paxos proposal
that is later lost.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Final

from msgspec.structs import replace

from quorate.base.errors import StorageError
from quorate.base.failure import Failure
from quorate.base.limits import LIST_PAGE_KEYS_MAX, SLOTS
from quorate.dynamo.gossip.answers import Answers
from quorate.dynamo.quorum.replica import is_current
from quorate.dynamo.ring.preference import Replicas
from quorate.dynamo.ring.view import BucketView
from quorate.interface.index_queries import EntriesPage, EntriesRequest, merge_entry_lists
from quorate.interface.store import partitions_of_segment
from quorate.net.messages import Status
from quorate.net.waits import Wait, pause
from quorate.node.common.component import Component
from quorate.node.common.context import NodeContext
from quorate.node.queries.indexes.cover import CoverGather, by_preference, spare_members
from quorate.node.queries.indexes.coverage import complete, coverage_failure
from quorate.node.queries.indexes.entries import IndexEntries
from quorate.node.queries.indexes.messages import IndexAsk, IndexReply, LocalIndexAsk
from quorate.node.queries.indexes.unapplied_terms import UnappliedTerms
from quorate.node.queries.listing.scanner import Scanner

ATTEMPTS_MAX: Final = 3
RING_DELAY_MS: Final = 20
SPARE_ENTRIES: Final = 16
"""Each member is asked for this many entries beyond its proportional share of a page."""
PRUNED_ENTRIES_MAX: Final = 256
"""Maximum entries in a reply if the replica also checks them for expired keys, which costs one read each."""
STILL_BUILDING_TEXT: Final = "the index is still being built; `quorate index list` shows its progress"


class IndexLookup(Component):
    """Asks the replicas for the entries of an index, and answers such requests from other nodes."""

    def __init__(self, node: NodeContext, scanner: Scanner, entries: IndexEntries) -> None:
        super().__init__(node)
        self._scanner = scanner
        self._index_entries = entries
        self._unapplied_terms = UnappliedTerms(node.view)
        self._peers.dispatch.register(
            {IndexAsk: self._on_index_ask, LocalIndexAsk: self._on_index_ask, IndexReply: self._peers.dispatch.on_reply}
        )

    async def page(self, request: EntriesRequest) -> EntriesPage | Failure:
        """Collect one page of index entries from the replicas."""
        if not self._view.serves:
            return Failure("unavailable", self._rings.why_not_serving)
        clock = self._ports.clock
        limit_ms = request.timeout_ms or self._ports.options.request_timeout_ms
        ends_ms, removed_ms = clock.monotonic_ms() + limit_ms, 0
        if request.age_ms:
            # Also ask for the entries removed in the last `age_ms`, plus the time that a replica may take to answer.
            removed_ms = int(request.age_ms + limit_ms + self._peers.patience_ms(self._view.other_numbers))
        for _ in range(ATTEMPTS_MAX):
            version = self._view.version
            # Wait at most half of the remaining time, because the caller needs the rest to read the keys.
            timeout_ms = max(1, int(ends_ms - clock.monotonic_ms()) // 2)
            ask = partial(self._ask_replicas, request, timeout_ms, removed_ms)
            answers, spare = await Wait[tuple[Answers, list[int]]](ask)
            # Spare members are left only if the others have covered the query.
            failure = None if spare else self._coverage_failure(request, answers)
            if (failure is None or request.partial) and version == self._view.version:
                lists = [(answer.entries, answer.upto) for answer in answers.values()]
                members = [member for member, answer in answers.items() if answer.partitions] + spare
                return replace(
                    merge_entry_lists(lists, request.span, request.limit), members=members, incomplete=bool(failure)
                )
            is_stale = any(answer.status == Status.STALE_RING for answer in answers.values())
            if failure is not None and version == self._view.version and not is_stale:
                # All requests for one page must go to the same members. So do not advise a retry: it would not help
                # even if other members caught up.
                return replace(failure, retry_after_ms=0) if request.members else failure
            await pause(self._ports, RING_DELAY_MS)
        return Failure("unavailable", "the ring kept changing during the query; try again")

    def _needs_all(self, request: EntriesRequest) -> bool:
        return request.slot is not None and self._local_view(request) is None

    def _coverage_failure(self, request: EntriesRequest, answers: Answers) -> Failure | None:
        wanted = self._partitions_to_ask(request)
        local = self._local_view(request)
        needs_all = self._needs_all(request)
        return coverage_failure(self._node, request.bucket, wanted, answers, STILL_BUILDING_TEXT, needs_all, local)

    def _local_view(self, request: EntriesRequest) -> BucketView | None:
        return self._node.local_copies.view_of(self._view.bucket(request.bucket)) if request.local else None

    def _partitions_to_ask(self, request: EntriesRequest) -> range:
        count = self._view.ring.partitions
        if request.slot is None:
            return partitions_of_segment(request.segment, count)
        return range(request.slot * count // SLOTS, request.slot * count // SLOTS + 1)

    def _ask_replicas(
        self,
        request: EntriesRequest,
        timeout_ms: int,
        removed_ms: int,
        done: Callable[[tuple[Answers, list[int]]], None],
    ) -> None:
        """Call `done` with the answers, and the members that were not needed."""
        assert 1 <= request.limit <= LIST_PAGE_KEYS_MAX
        view, peers, own = self._view, self._peers, self._ports.number
        local = self._local_view(request)
        bucket = local or view.bucket(request.bucket)
        kind = IndexAsk if local is None else LocalIndexAsk
        wanted = self._partitions_to_ask(request)
        groups: dict[Replicas, list[int]] = {}
        for partition in wanted:
            groups.setdefault(bucket.placements[partition].read_replicas, []).append(partition)
        asked: dict[int, list[int]] = {}
        allowed = set(request.members or view.names)
        usable = {member for member in allowed if member == own or peers.usable(member)}
        for replicas, partitions in groups.items():
            chosen = usable if request.partial or len(usable.intersection(replicas)) >= bucket.r else allowed
            for member in filter(chosen.__contains__, replicas):
                asked.setdefault(member, []).extend(partitions)
        stored = view.bucket_epochs.live(request.bucket)
        asks_all = self._needs_all(request) or view.ring.transition is not None
        patience_ms = peers.patience_ms(list(asked))
        gather: CoverGather = CoverGather(
            self._node,
            patience_ms + (timeout_ms if asks_all else min(self._ports.options.retry_ms, timeout_ms / 2)),
            patience_ms + timeout_ms,
            lambda answers: self._coverage_failure(request, answers) is None,
            lambda answers: done((answers, list(gather.spare_questions))),
        )
        questions: dict[int, IndexAsk] = {}
        for member, partitions in asked.items():
            limit = min(request.limit, request.limit * len(partitions) // len(wanted) + SPARE_ENTRIES)
            questions[member] = kind(
                gather.id, timeout_ms, view.version, stored, request.index, partitions, request.span, limit, removed_ms
            )
        if not asks_all:
            # A later request for the same page prefers the members that have answered the earlier ones.
            preferred = [member for member in request.members if member in asked] or by_preference(self._node, asked)
            spare = spare_members(preferred, groups, bucket.r)
            gather.spare_questions = {member: questions.pop(member) for member in spare if member != own}
        gather.send(questions)
        if own in questions:
            self._answer_after_pending_writes(questions[own], partial(gather.on_reply, own))

    def _on_index_ask(self, member: int, message: IndexAsk, age_ms: float) -> None:
        if is_current(self._node.parts, member, message, age_ms, IndexReply):
            self._answer_after_pending_writes(message, partial(self._ports.transport.send, member))

    def _answer_after_pending_writes(self, question: IndexAsk, reply: Callable[[IndexReply], object]) -> None:
        ends_ms = self._ports.clock.monotonic_ms() + question.remaining_ms

        def answer(status: Status) -> None:
            if self._ports.clock.monotonic_ms() > ends_ms:
                status = Status.OVERLOADED
            reply(self._build_reply(question) if status == Status.OK else IndexReply(question.id, status))

        build = self._index_entries.builds.get(question.index)
        is_wanted = self._unapplied_terms.filter_for(question, None if build is None else build.index)

        def on_synced(durable: bool) -> None:
            if durable:
                self._scanner.when_ready(None if type(question) is LocalIndexAsk else is_wanted, answer)
            else:
                answer(Status.NOT_READY)

        unsynced = self._storage.commits.unsynced
        pending = None if build is None else unsynced.sync_by_batch.get(build.awaited_batch)
        if pending is None or not unsynced.wait(pending, on_synced):
            on_synced(pending is None)

    def _build_reply(self, question: IndexAsk) -> IndexReply:
        build, count = self._index_entries.builds.get(question.index), self._view.ring.partitions
        if build is None or not self._view.serves or self._node.read_only_mode.broken:
            return IndexReply(question.id, Status.NOT_READY)
        try:
            # Write the queued records first. If one cannot be indexed, `complete` must leave out its partition.
            self._node.storage.commits.flush()
            if not build.index.attributes:
                self._index_entries.rebuild_if_clock_was_ahead(build)
            is_local = type(question) is LocalIndexAsk
            partitions = complete(self._node, self._scanner, build, question.bucket, question.partitions, is_local)
            if question.removed_ms and not self._index_entries.removals.reaches_back(question.removed_ms):
                return IndexReply(question.id, Status.NOT_READY)
            # A query usually asks again for the same page (`removed_ms` is then set) because some listed keys had
            # expired, so delete their entries now. DynamoDB indexes skip this.
            prunes = question.removed_ms and not build.index.attributes and not self._node.read_only_mode.reason
            limit = min(question.limit, PRUNED_ENTRIES_MAX) if prunes else question.limit
            entries, upto = self._index_entries.list_entries(
                build, question.bucket, set(partitions), question.span, limit, question.removed_ms
            )
            if prunes:
                entries = self._index_entries.without_expired(build, question.bucket, entries)
        except StorageError:
            return IndexReply(question.id, Status.FENCED)
        is_building = build.partitions_done(count) < count
        return IndexReply(question.id, Status.OK, partitions, entries, upto if partitions else b"", is_building)
