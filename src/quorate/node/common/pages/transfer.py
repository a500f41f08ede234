"""Moves the pages of large collections between nodes. Other messages carry only the key's small record, which names the
root pages.

A writer sends its new pages ahead of the record, so the receiver usually has them all. Otherwise the message with the
record waits while the receiver fetches the missing pages, or prepares a long merge. To the other protocols, this looks
like a slow network. If the message times out, the fetched pages are kept for the next message about the key.
"""

import logging
from collections import deque
from collections.abc import Callable, Sequence
from functools import partial
from typing import Final

import msgspec

from quorate.base.errors import PeerError, StorageError
from quorate.base.failure import Code, Failure
from quorate.base.limits import (
    COLLECTION_READ_BYTES_MAX,
    PAGE_FETCHES_MAX,
    PAGE_FETCHES_WAITING_MAX,
    PAGES_ASKED_MAX,
    PAGES_REPLY_BYTES_MAX,
    PAGES_TIMEOUT_MS,
)
from quorate.base.ports import Space
from quorate.dynamo.bulk import Lane
from quorate.dynamo.gossip.answers import answer
from quorate.dynamo.quorum.messages import WriteReply
from quorate.dynamo.versions.record_types import Record
from quorate.net.messages import PeerMessage, Status
from quorate.net.waits import Wait, pause, run
from quorate.node.common.component import Component
from quorate.node.common.context import NodeContext
from quorate.replica.pages.messages import PagesAsk, PagesOffer, PagesRead, PagesReply
from quorate.replica.pages.selections import Selector
from quorate.values.collections.members import READ_TOO_LARGE_ERROR
from quorate.values.pages.missing import LongMerge, PagesMissing
from quorate.values.pages.page_set import LEAF, PageSet, children_in, id_of, page_key, rows_in
from quorate.values.pages.selections import LongSelection

log: Final = logging.getLogger(__name__)

_PAGES_MISSING_FAILURE: Final = Failure(
    "unavailable", "no replica sent the missing part of the collection, which may have changed in the meantime"
)
_MISSES_BEFORE_PREFETCH: Final = 3
"""After a read has met this many missing pages, it starts to prefetch pages. It prefetches twice as many after each
further miss."""
_DISK_MISSES_BEFORE_PREFETCH: Final = 16
"""Like `_MISSES_BEFORE_PREFETCH`, but for pages that are on disk and not in memory. The threshold is higher, because an
ordinary command misses once on each level of each tree.
"""
_PREFETCHED_DOUBLINGS_MAX: Final = 10

_QueuedFetch = tuple[Sequence[bytes], int, Callable[[bool], None], Record | None]
"""A queued fetch: the root pages to fetch, the member to ask first (0: any), the callback, and any record to merge
afterwards."""


class PageTransfer(Component):
    """Serves this node's pages to peers, and fetches the pages that it lacks."""

    def __init__(self, node: NodeContext) -> None:
        super().__init__(node)
        self._page_store = store = node.storage.pages
        self._fetches_by_key: dict[bytes, deque[_QueuedFetch]] = {}
        """The queue of fetches for each storage key. The first one is running."""
        self.fetching: dict[bytes, dict[bytes, None]] = {}
        """For each storage key, the subtrees that its running fetch has completed."""
        self._disconnection_counts: dict[int, int] = {}
        self.select = Selector(node.ports, store, node.storage.cold_reads, self._fetch_for_read).select
        node.peers.dispatch.register({PagesOffer: self._on_pages_offer, PagesRead: self._on_pages_ask})
        node.peers.dispatch.register({PagesAsk: self._on_pages_ask, PagesReply: node.peers.dispatch.on_reply})

    def on_disconnected(self, member: int) -> None:
        """Drop the waiting messages from `member`, as if they had been lost with the connection."""
        self._disconnection_counts[member] = self._disconnection_counts.get(member, 0) + 1

    # --- sending ---

    def _on_pages_ask(self, member: int, message: PagesAsk, age_ms: float) -> None:
        key = message.key
        found = list[bytes]()
        size_bytes = 0
        bytes_max = PAGES_REPLY_BYTES_MAX
        if not self._view.is_near(member):
            bytes_max = min(bytes_max, self._node.cross_region.links.block_bytes(member))
        wanted = list(message.pages)
        try:
            for root in message.roots:
                self._page_store.keeps(key, root)
            for page in wanted:  # The list grows during the loop.
                encoded = self._page_store.encoded(key, page)
                if encoded is None:
                    continue
                found.append(encoded)
                size_bytes += len(encoded)
                if size_bytes >= bytes_max or len(found) == PAGES_ASKED_MAX:
                    break
                if message.ends and (children := children_in(encoded)):
                    wanted += dict.fromkeys([children[0], children[-1]])
        except StorageError, msgspec.DecodeError:
            self._ports.transport.send(member, PagesReply(message.id, Status.FENCED, []))
            return
        if self._view.is_near(member):  # Clients' requests wait for these pages.
            self._ports.transport.send(member, PagesReply(message.id, Status.OK, found))
        else:
            lane = Lane.READS if type(message) is PagesRead else Lane.PAGES
            self._node.cross_region.links.reply(member, PagesReply(message.id, Status.OK, found), lane)

    # --- receiving ---

    def _on_pages_offer(self, member: int, message: PagesOffer, age_ms: float) -> None:
        def done(fetched: bool) -> None:
            if fetched:
                self._page_store.holds.hold(message.key, message.holder, message.roots)
            self._ports.transport.send(member, WriteReply(message.id, Status.OK if fetched else Status.OVERLOADED))

        self.fetch(message.key, message.roots, member, done)

    def defer(self, member: int, message: PeerMessage, age_ms: float, missing: PagesMissing) -> None:
        clock = self._ports.clock
        disconnections = self._disconnection_counts.get(member)
        came_ms = clock.monotonic_ms()

        def deliver() -> None:
            try:
                if self._disconnection_counts.get(member) == disconnections:
                    self._peers.dispatch.deliver(member, message, age_ms + clock.monotonic_ms() - came_ms)
            except PeerError as error:
                log.warning("dropped a message from %s: %s", self._peers.names([member])[0], error)

        def done(fetched: bool) -> None:
            if fetched:
                self._ports.scheduler.call_soon(deliver)

        self.supply(missing, member, done)

    def supply(self, missing: PagesMissing, member: int, done: Callable[[bool], None]) -> None:
        """Resolve the exception `missing`: fetch the pages that it lists, and prepare its long merge if it has one.
        Then call `done(succeeded)`."""
        merged = missing.record if isinstance(missing, LongMerge) else None
        self.fetch(missing.pages.key, missing.ids, member, done, merged)

    def fetch(
        self,
        key: bytes,
        roots: Sequence[bytes],
        member: int,
        done: Callable[[bool], None],
        merged: Record | None = None,
    ) -> None:
        """Fetch and store the page trees under `roots`. A key's fetches run in turn, as they need similar pages."""
        waiting = self._fetches_by_key.get(key)
        if waiting is not None:
            waiting.append((roots, member, done, merged))
            if len(waiting) > PAGE_FETCHES_WAITING_MAX:
                oldest = waiting[1]
                del waiting[1]
                oldest[2](False)
        elif len(self._fetches_by_key) >= PAGE_FETCHES_MAX or self._read_only_mode.reason:
            done(False)
        else:
            self._fetches_by_key[key] = deque([(roots, member, done, merged)])
            self._ports.scheduler.call_soon(lambda: self._start_next_fetch(key))

    def _start_next_fetch(self, key: bytes) -> None:
        roots, member, done, merged = self._fetches_by_key[key][0]
        staged = self.fetching[key] = {}

        def end(fetched: bool) -> None:
            self._page_store.holds.stage(
                key, self.fetching.pop(key), self._page_store.holds.staged(key) if fetched else ()
            )
            self._fetches_by_key[key].popleft()
            has_more = bool(self._fetches_by_key[key])
            if not has_more:
                del self._fetches_by_key[key]
            try:
                # Call `done` before the next fetch begins. That fetch may change the record, which would make the
                # waiting message wait again.
                done(fetched)
            finally:
                if has_more:
                    self._ports.scheduler.call_soon(lambda: self._start_next_fetch(key))

        async def work() -> bool:
            if not await self._fetch_trees(key, roots, self._source_members(key, member), staged):
                return False
            try:
                if not self._read_only_mode.reason:
                    self._page_store.retry_early_pushes(key)
            except StorageError:
                # Safe to ignore: the next message about the key fetches any pages that are missing.
                self._ports.count("records_not_repaired")
            return merged is None or await self._storage.page_merges.prepare_merge(
                key, merged, lambda: pause(self._ports, 0)
            )

        run(work(), end)

    async def _fetch_trees(
        self, key: bytes, roots: Sequence[bytes], sources: list[int], staged: dict[bytes, None]
    ) -> bool:
        async def complete(ids: Sequence[bytes]) -> bool:
            for begin in range(0, len(ids), PAGES_ASKED_MAX):
                if begin:
                    await pause(self._ports, 0)
                batch = ids[begin : begin + PAGES_ASKED_MAX]
                await self._storage.cold_reads.rows(Space.DATA, [page_key(key, page) for page in batch])
                staged.update(dict.fromkeys([page for page in batch if self._page_store.keeps(key, page)]))
                while missing := [page for page in batch if page not in staged]:
                    found = {page: encoded for page in missing if (encoded := self._page_store.cache.encoded(page))}
                    found = found or await self._download_pages(key, missing, roots, sources, PAGES_TIMEOUT_MS)
                    children = [child for encoded in found.values() for child in children_in(encoded)]
                    if not found or not await complete(children) or self._read_only_mode.reason:
                        return False
                    self._page_store.put_all(key, list(found), list(found.values()), children)
                    staged.update(dict.fromkeys(found))
                    for child in children:
                        staged.pop(child, None)
            return True

        try:
            return await complete(roots)
        except StorageError, msgspec.DecodeError:
            return False

    def reaches_other_replicas(self, key: bytes) -> bool:
        """True if `key` has other replicas, and all of them are reachable."""
        others = [one for one in self._view.placement_of(key).read_replicas if one != self._ports.number]
        return bool(others) and all(map(self._peers.usable, others))

    def _source_members(self, key: bytes, first: int) -> list[int]:
        placement = self._view.placement_of(key)
        members = dict.fromkeys([first, *self._peers.in_order(placement.read_replicas), *placement.all_replicas])
        return [one for one in members if one and one != self._ports.number and self._peers.connected(one)]

    async def _download_pages(
        self,
        key: bytes,
        ids: Sequence[bytes],
        roots: Sequence[bytes],
        sources: list[int],
        timeout_ms: int,
        ends: bool = False,
        lane: Lane = Lane.PAGES,
    ) -> dict[bytes, bytes]:
        """Download some of the pages `ids` from the first member in `sources` that has any. That member moves to the
        front of `sources`.
        """
        asked = list(ids[:PAGES_ASKED_MAX])
        far_kind = PagesRead if lane == Lane.READS else PagesAsk
        for member in list(sources):
            kind = PagesAsk if self._view.is_near(member) else far_kind
            question = partial(kind, key=key, pages=asked, roots=list(roots[:PAGES_ASKED_MAX]), ends=ends)
            if self._view.is_near(member):
                reply = await answer(self._peers, member, question, timeout_ms)
            else:
                reply = await self._node.cross_region.links.ask(member, question, lane, timeout_ms)
            found = {id_of(encoded): encoded for encoded in reply.pages} if isinstance(reply, PagesReply) else {}
            wanted = {page: found[page] for page in asked if page in found}
            if wanted:
                sources.remove(member)
                sources.insert(0, member)
                return found if ends else wanted
        return {}

    # --- for readers ---

    def read(self, missing: PagesMissing, reply: Callable[[Failure | None], None]) -> None:
        """Give a read what it lacks: fetch missing pages, or build a filtered copy of the collection. Then call
        `reply`."""
        if not isinstance(missing, LongSelection):
            run(self._fetch_for_read(missing.pages, missing.ids), reply)
        elif self._read_only_mode.reason:  # Building a filtered tree (`replica.pages.selections`) writes pages.
            reply(Failure("unavailable", f"this node is read-only: {self._read_only_mode.reason}"))
        else:
            self.select(missing, reply)

    async def _load_from_disk(self, pages: PageSet, ids: Sequence[bytes]) -> bool:
        """Load the pages `ids` from disk. Returns True if this node stores their tree, so no peer need be asked."""
        try:
            wanted = [*ids, *_neighbour_pages(pages, ids, _DISK_MISSES_BEFORE_PREFETCH)]
            await Wait[bool](partial(self._storage.cold_pages.warm, pages, wanted))
            return pages.find(ids[0]) is not None
        except StorageError:
            return False

    async def _fetch_for_read(self, pages: PageSet, ids: Sequence[bytes]) -> Failure | None:
        pages.misses += 1
        if pages.is_cold is not None and await self._load_from_disk(pages, ids):
            return None
        sources = self._source_members(pages.key, 0)
        # Pages never change, so a non-voting copy serves as well as a voter, and a local read stays in its region.
        copies = [one for one in self._view.placement_of(pages.key).copies if not self._peers.has_stopped(one)]
        sources.sort(key=lambda member: member not in copies)
        timeout_ms = self._node.parts.time_limits.limit_ms()
        # Lists that serve as queues are accessed at their ends, so fetch both ends in one round trip.
        ends = len(ids) == 1 and pages.misses <= _MISSES_BEFORE_PREFETCH
        wanted = [*ids, *_neighbour_pages(pages, ids, _MISSES_BEFORE_PREFETCH)]
        while wanted and pages.fetched_bytes <= 2 * COLLECTION_READ_BYTES_MAX:
            batch = wanted[:PAGES_ASKED_MAX]
            found = await self._download_pages(pages.key, batch, pages.roots, sources, timeout_ms, ends, Lane.READS)
            if not found:
                break
            try:
                for page, encoded in found.items():
                    pages.fetched[page] = rows = rows_in(encoded)
                    pages.fetched_bytes += len(encoded)
                    self._page_store.cache.remember(page, encoded, rows)
            except msgspec.DecodeError:
                return _PAGES_MISSING_FAILURE
            wanted[:PAGES_ASKED_MAX] = [page for page in batch if page not in found]
        if all(page in pages.fetched for page in ids):
            return None
        return (
            Failure("caller", READ_TOO_LARGE_ERROR, code=Code.READ_TOO_LARGE)
            if pages.fetched_bytes > 2 * COLLECTION_READ_BYTES_MAX
            else _PAGES_MISSING_FAILURE
        )


def _neighbour_pages(pages: PageSet, ids: Sequence[bytes], patience: int) -> list[bytes]:
    """Choose more missing pages to prefetch, once a read has missed more than `patience` times. A Lua script restarts
    at each missing page, so fetching pages singly is slow."""
    if pages.misses <= patience:
        return []
    most = 2 << min(pages.misses - patience, _PREFETCHED_DOUBLINGS_MAX)
    found: list[bytes] = []
    requested = set(ids)
    waiting = deque(pages.roots)
    while waiting and len(found) < most:
        page = waiting.popleft()
        rows = pages.find(page)
        if rows is None and page not in requested:
            found.append(page)
        elif rows is not None and page[0] != LEAF:
            waiting += [row[1] for row in rows]
    return found
