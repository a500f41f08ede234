"""Describes a version of a large collection as patches against an earlier one, for a peer that has the earlier one.

Both trees are walked from the top, and equal subtrees are skipped, so the cost follows the change. Any number of writes
and merges may lie between the versions. The patches have the form of log entries (`values.pages.page_log`).
"""

from collections.abc import Awaitable, Callable, Iterator
from typing import Final

import msgspec

from quorate.base.errors import StorageError
from quorate.base.limits import KIB, PAGE_ENTRY_BYTES_MAX, PAGES_PUSHED_BYTES_MAX, PAGES_PUSHED_MAX
from quorate.replica.pages.messages import PagesPush
from quorate.replica.pages.store import PageStore
from quorate.values.pages.page_log import ENTRY_PAGES_MAX, encode_entry
from quorate.values.pages.page_set import LEAF, Edit, NewPage, rows_in

_PAGES_PER_STEP: Final = 32
_READ_BYTES_MAX: Final = 4 * PAGES_PUSHED_BYTES_MAX
_encode: Final = msgspec.msgpack.Encoder().encode


class _NoPatches(Exception):
    """The versions differ too much, or a page is gone."""


class PageDifference:
    """One comparison of two versions of `key`."""

    def __init__(self, store: PageStore, key: bytes, before_reading: Callable[[list[bytes]], Awaitable[None]]) -> None:
        """`before_reading(ids)` is awaited before each few pages, to let other work run."""
        self._store = store
        self._key = key
        self._before_reading = before_reading
        self._read_pages = 0
        self._read_bytes = 0

    async def pushes(self, old_roots: list[bytes], new_roots: list[bytes]) -> list[PagesPush]:
        """The messages that build the new trees from the old. Empty if the peer should fetch the pages instead."""
        try:
            made = await self._new_pages(set(old_roots), set(new_roots))
        except _NoPatches, StorageError, msgspec.DecodeError:
            return []
        return [self._push(ids, made, old_roots) for ids in _entries(made)]

    async def _new_pages(self, old: set[bytes], new: set[bytes]) -> dict[bytes, NewPage]:
        made: dict[bytes, NewPage] = {}
        while new - old:
            shared = old & new
            old -= shared
            new -= shared
            level = min(old | new)[0]
            replaced: dict[bytes, NewPage] = {}
            page_by_row_key: dict[bytes, bytes] = {}
            for ids in _steps(old, level):
                for page, found in (await self._descend(old, ids)).items():
                    replaced[page] = found
                    page_by_row_key.update(dict.fromkeys([row[0] for row in found.rows], page))
            for ids in _steps(new, level):
                for page, found in (await self._descend(new, ids)).items():
                    made[page] = found
                    bases = [page_by_row_key[row[0]] for row in found.rows if row[0] in page_by_row_key]
                    if bases:
                        found.base = bases[len(bases) // 2]
                        found.edits = _edits_between(replaced[found.base], found)
        return made

    async def _descend(self, frontier: set[bytes], ids: list[bytes]) -> dict[bytes, NewPage]:
        """Read the pages `ids`, and replace them in `frontier` by their children."""
        await self._before_reading(ids)
        found = {}
        for page in ids:
            encoded = self._store.cache.encoded(page) or self._store.encoded(self._key, page)
            if encoded is None or self._read_pages > 2 * PAGES_PUSHED_MAX or self._read_bytes > _READ_BYTES_MAX:
                raise _NoPatches
            self._read_pages += 1
            self._read_bytes += len(encoded)
            found[page] = NewPage(rows_in(encoded), encoded)
            frontier.remove(page)
            if page[0] != LEAF:
                frontier.update([row[1] for row in found[page].rows])
        return found

    def _push(self, ids: list[bytes], made: dict[bytes, NewPage], old_roots: list[bytes]) -> PagesPush:
        # Name the children in earlier messages as sources, so that no page is stored without them.
        children = [row[1] for page in ids if page[0] != LEAF for row in made[page].rows]
        sources = old_roots + [child for child in children if child in made and child not in ids]
        entry = encode_entry(ids, [made[page] for page in ids])
        if len(sources) > PAGES_PUSHED_MAX:
            return PagesPush(self._key, [], [])
        if len(entry) > PAGE_ENTRY_BYTES_MAX:
            return PagesPush(self._key, sources, [made[page].encoded for page in ids])
        return PagesPush(self._key, sources, [], entry)


def _steps(frontier: set[bytes], level: int) -> list[list[bytes]]:
    ids = sorted(page for page in frontier if page[0] == level)
    return [ids[at : at + _PAGES_PER_STEP] for at in range(0, len(ids), _PAGES_PER_STEP)]


def _entries(made: dict[bytes, NewPage]) -> Iterator[list[bytes]]:
    """Divide the pages among log entries, children first."""
    ids: list[bytes] = []
    size_bytes = 0
    for page in reversed(made):
        patch_bytes = len(encode_entry([page], [made[page]]))
        if ids and (len(ids) == ENTRY_PAGES_MAX or size_bytes + patch_bytes > PAGE_ENTRY_BYTES_MAX - KIB):
            yield ids
            ids = []
            size_bytes = 0
        ids.append(page)
        size_bytes += patch_bytes
    if ids:
        yield ids


def _edits_between(old: NewPage, new: NewPage) -> list[Edit]:
    """The edits that keep the rows which both pages have, and replace all other bytes. The last edit comes first."""
    edits: list[Edit] = []
    old_rows = set(old.rows)
    old_end = new_end = 0
    for shared in [_encode(row) for row in new.rows if row in old_rows]:
        old_at = old.encoded.find(shared, old_end)
        new_at = new.encoded.find(shared, new_end)
        if min(old_at, new_at) < 0:
            continue
        if old.encoded[old_end:old_at] != new.encoded[new_end:new_at]:
            edits.append((old_end, old_at, new.encoded[new_end:new_at]))
        old_end = old_at + len(shared)
        new_end = new_at + len(shared)
    edits.append((old_end, len(old.encoded), new.encoded[new_end:]))
    return edits[::-1]
