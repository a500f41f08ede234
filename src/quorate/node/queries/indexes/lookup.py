"""Looks up ranges of an index, by collecting their entries from the replicas of all partitions.

Each member has one ordered list for all its partitions, so a query costs it one seek. R replicas of each partition must
answer (`cover`). So the entries include those of every write that a get would see.

All replicas are asked while a plan runs, because a replica may then have replaced a decided value with a Paxos proposal
that is later lost.
"""

from collections.abc import Callable, Sequence
from functools import partial
from typing import Final

from msgspec.structs import replace

from quorate.base.failure import Failure
from quorate.base.limits import LIST_PAGE_KEYS_MAX, SLOTS
from quorate.dynamo.gossip.answers import Answers
from quorate.dynamo.ring.view import BucketView
from quorate.interface.index_queries import (
    OVERSIZED_RANGE,
    EntriesPage,
    EntriesRequest,
    Entry,
    IndexRange,
    merge_entry_lists,
)
from quorate.interface.store import partitions_of_segment
from quorate.metadata.restores import RESTORING
from quorate.net.messages import Status
from quorate.net.waits import Wait, pause
from quorate.node.common.component import Component
from quorate.node.common.context import NodeContext
from quorate.node.queries.indexes.cover import CoverGather, Layout, Layouts, by_preference, share_of, spare_members
from quorate.node.queries.indexes.coverage import coverage_failure
from quorate.node.queries.indexes.messages import IndexAsk, IndexReply, LocalIndexAsk
from quorate.node.queries.indexes.replica import OVERSIZED_ENTRIES_MAX, IndexReplica

ATTEMPTS_MAX: Final = 3
RING_DELAY_MS: Final = 20
STILL_BUILDING_TEXT: Final = "the index is still being built; `quorate index list` shows its progress"

Ranges = Sequence[tuple[IndexRange, int]]
"""Ranges of one index, each with the most entries that its page may have."""


class IndexLookup(Component):
    """Asks the replicas for the entries of an index."""

    def __init__(self, node: NodeContext, replica: IndexReplica, layouts: Layouts) -> None:
        super().__init__(node)
        self._replica = replica
        self._layouts = layouts
        self._peers.dispatch.register({IndexReply: self._peers.dispatch.on_reply})

    async def page(self, request: EntriesRequest) -> EntriesPage | Failure:
        """Collect one page of index entries from the replicas."""
        pages = await self.pages(request, ())
        return pages if isinstance(pages, Failure) else pages[0]

    async def pages(self, request: EntriesRequest, further: Ranges) -> list[EntriesPage] | Failure:
        """Collect the page of `request`, followed by those of the first `further` ranges that the replies have room
        for. Further ranges need a request for all partitions."""
        if not self._view.serves:
            return Failure("unavailable", self._rings.why_not_serving)
        if self._view.is_loading(request.bucket):
            return RESTORING
        clock = self._ports.clock
        limit_ms = self._node.parts.time_limits.limit_ms(request.timeout_ms)
        ends_ms, removed_ms = clock.monotonic_ms() + limit_ms, 0
        if request.age_ms:
            # Also ask for the entries removed in the last `age_ms`, plus the time that a replica may take to answer.
            removed_ms = int(request.age_ms + limit_ms + self._peers.patience_ms(self._view.other_numbers))
        for _ in range(ATTEMPTS_MAX):
            version = self._view.version
            # Wait at most half of the remaining time, because the caller needs the rest to read the keys.
            timeout_ms = max(1, int(ends_ms - clock.monotonic_ms()) // 2)
            ask = partial(self._ask_replicas, request, further, timeout_ms, removed_ms)
            answers, spare = await Wait[tuple[Answers, list[int]]](ask)
            # Spare members are left only if the others have covered the query.
            failure = None if spare else self._coverage_failure(request, answers)
            if (failure is None or request.partial) and version == self._view.version:
                return _merge_answers(request, further, answers, spare, incomplete=bool(failure))
            if all(one.id != request.index for one in self._view.metadata.indexes.get(request.bucket, ())):
                return Failure("unavailable", "the index was dropped or replaced during the query; try again")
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
        layout = self._layout(request)
        return coverage_failure(self._peers, layout, answers, STILL_BUILDING_TEXT, self._needs_all(request))

    def _local_view(self, request: EntriesRequest) -> BucketView | None:
        return self._node.local_copies.view_of(self._view.bucket(request.bucket)) if request.local else None

    def _layout(self, request: EntriesRequest) -> Layout:
        count = self._view.ring.partitions
        if request.slot is None:
            wanted = partitions_of_segment(request.segment, count)
        else:
            wanted = range(request.slot * count // SLOTS, request.slot * count // SLOTS + 1)
        return self._layouts.of(self._local_view(request) or self._view.bucket(request.bucket), wanted)

    def _members_to_ask(self, request: EntriesRequest, layout: Layout) -> list[int]:
        """Return the usable replicas, and also the others of each partition that has too few."""
        own, peers = self._ports.number, self._peers
        allowed = set(request.members or self._view.names)
        usable = {member for member in allowed if member == own or peers.usable(member)}
        asked: dict[int, None] = {}
        for replicas in layout.partitions_by_group:
            chosen = usable if request.partial or len(usable.intersection(replicas)) >= layout.r else allowed
            asked.update(dict.fromkeys(filter(chosen.__contains__, replicas)))
        return list(asked)

    def _ask_replicas(
        self,
        request: EntriesRequest,
        further: Ranges,
        timeout_ms: int,
        removed_ms: int,
        done: Callable[[tuple[Answers, list[int]]], None],
    ) -> None:
        """Call `done` with the answers, and the members that were not needed."""
        assert 1 <= request.limit <= LIST_PAGE_KEYS_MAX
        view, own = self._view, self._ports.number
        kind = IndexAsk if self._local_view(request) is None else LocalIndexAsk
        layout = self._layout(request)
        asked = self._members_to_ask(request, layout)
        stored = view.bucket_epochs.live(request.bucket)
        asks_all = self._needs_all(request) or view.ring.transition is not None
        patience_ms = self._peers.patience_ms(asked)
        gather: CoverGather = CoverGather(
            self._node,
            patience_ms + (timeout_ms if asks_all else min(self._ports.options.retry_ms, timeout_ms / 2)),
            patience_ms + timeout_ms,
            lambda answers: self._coverage_failure(request, answers) is None,
            lambda answers: done((answers, list(gather.spare_questions))),
        )
        question = partial(kind, gather.id, timeout_ms, view.version, stored, request.index)
        ranges = list(further)
        questions: dict[int, IndexAsk] = {}
        for member in asked:
            partitions = layout.partitions_by_member[member]
            limit = share_of(request.limit, len(partitions), layout.partition_count)
            questions[member] = question(partitions, request.span, limit, removed_ms, ranges)
        if not asks_all:
            # A later request for the same page prefers the members that have answered the earlier ones.
            preferred = [member for member in request.members if member in questions]
            spare = spare_members(preferred or by_preference(self._node, asked), layout.partitions_by_group, layout.r)
            gather.spare_questions = {member: questions.pop(member) for member in spare if member != own}
        gather.send(questions)
        if own in questions:
            self._replica.answer(questions[own], partial(gather.on_reply, own))


def _merge_answers(
    request: EntriesRequest, further: Ranges, answers: Answers, spare: list[int], incomplete: bool
) -> list[EntriesPage]:
    """Return a page for each range that all replicas have listed."""
    replies: dict[int, IndexReply] = {member: answer for member, answer in answers.items() if answer.partitions}
    answered = min([reply.further_answered for reply in replies.values()], default=0)
    lists: dict[int, list[tuple[list[Entry], bytes]]] = {}
    for reply in replies.values():
        for number, entries, upto in reply.further:
            lists.setdefault(number, []).append((entries, upto))
    first = [(reply.entries, reply.upto) for reply in replies.values()]
    pages = [merge_entry_lists(first, request.span, request.limit)]
    pages += [merge_entry_lists(lists.get(number, ()), *one) for number, one in enumerate(further[:answered])]
    members, oversized = [*replies, *spare], None
    if oversized_lists := [reply.oversized for reply in replies.values() if reply.oversized]:
        oversized = merge_entry_lists(oversized_lists, OVERSIZED_RANGE, OVERSIZED_ENTRIES_MAX)
    return [EntriesPage(page.entries, page.rest, members, incomplete, oversized) for page in pages]
