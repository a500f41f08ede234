"""Builds *selections*: filtered copies of a large collection's page tree (`values.pages.selections`).

It works in short steps, and caches each key's latest selections. No record refers to their pages, so
`node.upkeep.page_collector` removes them once they are unused.
"""

from collections import deque
from collections.abc import Awaitable, Callable, Iterable, Sequence
from typing import Final

from quorate.base.errors import StorageError
from quorate.base.failure import Failure
from quorate.base.limits import CHANGES_WAITING_MAX, PAGE_FETCHES_MAX
from quorate.base.node_ports import Ports
from quorate.base.ports import Space
from quorate.net.waits import pause, run
from quorate.replica.pages.held_trees import SELECTION_HOLDER
from quorate.replica.pages.store import PageStore
from quorate.storage.cold_reads import ColdReads
from quorate.storage.element_types import Element
from quorate.values.pages.layout import paged_in, roots_of
from quorate.values.pages.long_edits import LongEdit
from quorate.values.pages.page_set import PageSet, Selected, page_key
from quorate.values.pages.selections import LongSelection, filter_tree_in_steps

_SELECTIONS_PER_KEY_MAX: Final = 4
_BUSY_FAILURE: Final = Failure(
    "overloaded", "too many requests are waiting to scan a large collection; try again later", [], 100
)
_INTERNAL_ERROR: Final = Failure("unavailable", "internal error; see the node's log for details")

_Reply = Callable[[Failure | None], None]


class Selector:
    """Builds filtered copies (*selections*) of large collections: one at a time for each key, while the others
    queue."""

    def __init__(
        self,
        ports: Ports,
        store: PageStore,
        cold_reads: ColdReads,
        fetch: Callable[[PageSet, Sequence[bytes]], Awaitable[Failure | None]],
    ) -> None:
        """`fetch` adds missing pages from other nodes to a `PageSet`."""
        self._ports = ports
        self._page_store = store
        self._cold_reads = cold_reads
        self._fetch_pages = fetch
        self._queues_by_key: dict[bytes, deque[tuple[LongSelection, _Reply]]] = {}
        """The queue of each storage key. Its first request is running, and the others can usually reuse the result."""

    def select(self, wanted: LongSelection, reply: _Reply) -> None:
        """Build the filtered copy that `wanted` describes, add it to `wanted.pages`, and call `reply` with None or a
        failure."""
        key = wanted.pages.key
        waiting = self._queues_by_key.get(key)
        if waiting is not None and len(waiting) < CHANGES_WAITING_MAX:
            waiting.append((wanted, reply))
        elif waiting is None and len(self._queues_by_key) < PAGE_FETCHES_MAX:
            self._queues_by_key[key] = deque([(wanted, reply)])
            self._start_next_selection(key)
        else:
            reply(_BUSY_FAILURE)

    def _start_next_selection(self, key: bytes) -> None:
        wanted, reply = self._queues_by_key[key][0]

        def end(failure: Failure | None) -> None:
            self._page_store.holds.hold(key, SELECTION_HOLDER, [])
            self._queues_by_key[key].popleft()
            if self._queues_by_key[key]:
                self._start_next_selection(key)
            else:
                del self._queues_by_key[key]
            reply(failure)

        async def guarded() -> Failure | None:
            await pause(self._ports, 0)
            try:
                return await self._build_and_cache(wanted)
            except StorageError as error:
                return Failure("unavailable", f"this node's disk failed: {error}")
            except Exception:  # A bug must not hold up the other requests.
                end(_INTERNAL_ERROR)
                raise

        run(guarded(), end)

    async def _build_and_cache(self, wanted: LongSelection) -> Failure | None:
        store, key, name = self._page_store, wanted.pages.key, (wanted.top.name, wanted.selection)
        earlier = store.holds.selections(key).get(name)
        tops = [wanted.top, *[top for pair in store.holds.selections(key).values() for top in pair if top is not None]]
        await self._cold_reads.rows(Space.DATA, [page_key(key, root) for root in roots_of(tuple(tops))])
        made = (
            earlier
            if earlier is not None and earlier[0] == wanted.top
            else await self._build_selection(wanted, earlier)
        )
        if isinstance(made, Failure) and earlier is not None:  # Updating the cached selection failed: start afresh.
            made = await self._build_selection(wanted, None)
        if isinstance(made, Failure):
            return made
        others = [pair for pair in store.holds.selections(key).items() if pair[0] != name]
        kept = dict([*others[1 - _SELECTIONS_PER_KEY_MAX :], (name, made)])
        store.holds.keep_selections(key, kept, self._stored_roots(key, [top for pair in kept.values() for top in pair]))
        assert wanted.pages.selections is not None, "its operation can wait"
        wanted.pages.selections[name] = made
        return None

    async def _build_selection(self, wanted: LongSelection, earlier: Selected | None) -> Selected | Failure:
        top, pages = wanted.top, self._page_store.of(wanted.pages.key, may_wait=True)
        source, result = earlier or (None, None)
        pages.roots = [paged_in(one).root for one in (top, source) if one is not None]
        sources = self._stored_roots(pages.key, [top, source])
        edit = LongEdit(pages, result, paged_in(top).fanout)
        for missing in filter_tree_in_steps(pages, top, wanted.selection, source, edit):
            if missing is None:
                self._page_store.save(pages, SELECTION_HOLDER, [*edit.roots, *sources])
                pages.fetched, pages.fetched_bytes = {}, 0
                await pause(self._ports, 0)
            else:
                pages.misses = 0  # Reset the count, or each fetch would prefetch more and more pages.
                if failure := await self._fetch_pages(pages, missing.ids):
                    return failure
        self._page_store.save(pages, SELECTION_HOLDER, [*edit.roots, *sources])
        return top, edit.top

    def _stored_roots(self, key: bytes, tops: Iterable[Element | None]) -> list[bytes]:
        """The root pages of those trees in `tops` that this node stores. Only a replica of the key stores the
        unfiltered tree."""
        return [
            root for top in tops if top is not None for root in roots_of((top,)) if self._page_store.keeps(key, root)
        ]
