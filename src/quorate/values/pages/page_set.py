"""Pages, the nodes of the tree that stores a large collection, and the set of pages that one operation works with.

A page is an immutable list of rows, sorted by key. Its id is its level and a hash of its bytes. So the id is also a
checksum, and a copy from any node or cache is as good as any other.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Iterable, Iterator, Sequence
from typing import Final

import msgspec
from xxhash import xxh3_128_digest

from quorate.storage.element_types import Element
from quorate.values.pages.incremental_write import IncrementalWrite
from quorate.values.pages.missing import PagesMissing

Row = tuple[bytes, bytes, int, int, int]
"""(key, item, count, oldest, newest). In a leaf, the item is a value. Otherwise it is a child's id, and the other
fields are that child's last key, its number of leaf rows, and their range of HLC times."""
Rows = list[Row]
Edit = tuple[int, int, bytes]
"""Replaces the bytes from a start to an end offset in an encoded page."""
Selected = tuple[Element, Element | None]
"""A collection's tree and a filtered copy of it (None if empty). Each is given as the element that points to its
root."""
Selections = dict[tuple[bytes, Hashable], Selected]
"""A cache of filtered trees, keyed by the collection's type and the filter (`selections.Selection`)."""

PAGES: Final = b"\xff\xff\xff"
ID_BYTES: Final = 16
LEAF: Final = 255
"""The first byte of a leaf's id. Each level above has one less, so parents sort before their children."""

_BYTES: Final = [bytes([number]) for number in range(256)]
_EDITS_MAX: Final = 8
"""The most edits in the patch of one page."""
_NO_EDITS: Final[list[Edit]] = []

_encode: Final = msgspec.msgpack.Encoder().encode
_decode: Final = msgspec.msgpack.Decoder(tuple[int, Rows]).decode


class Made:
    """A page that an operation has made, and that is not stored yet."""

    def __init__(self, rows: Rows, encoded: bytes) -> None:
        self.rows = rows
        self.encoded = encoded
        self.children: list[bytes] | None = None
        """The ids of the children that are new too. None if any child may be new."""
        self.base = b""
        """The id of the stored page that `edits` turn into this one, or b"" if there is none."""
        self.edits = _NO_EDITS


def id_of(encoded: bytes) -> bytes:
    """The id of an encoded page: its level and its hash. Never raises, even if the bytes are not a valid page."""
    return _BYTES[LEAF - (encoded[1] if len(encoded) > 1 else 0)] + xxh3_128_digest(encoded)[: ID_BYTES - 1]


def is_page(encoded: bytes) -> bool:
    """True for an encoded page, and False for an encoded record, whose second byte begins a map."""
    return len(encoded) > 1 and encoded[1] < 0x80


def rows_in(encoded: bytes) -> Rows:
    """Decode a page. Raises `msgspec.DecodeError` if it is invalid."""
    level, rows = _decode(encoded)
    if not rows or level != encoded[1]:
        raise msgspec.DecodeError("invalid page: it is empty, or has an invalid level")
    return rows


def children_in(encoded: bytes) -> list[bytes]:
    """The ids of an encoded page's children. Raises `msgspec.DecodeError`."""
    below = id_of(encoded)[0] + 1
    children = [] if below > LEAF else [row[1] for row in rows_in(encoded)]
    if any(len(child) != ID_BYTES or child[0] != below for child in children):
        raise msgspec.DecodeError("invalid page: its children are not one level below it")
    return children


def _edits_of(encoded: bytes, rows: Rows, place: int, new: Rows) -> list[Edit] | None:
    """The edits that replace the row at `place` by `new` in an encoded page. None if that row cannot be located.

    Encoding all rows again would take several times as long, because they are scattered in memory.
    """
    old = _encode(rows[place])
    at = encoded.rfind(old)  # On rows that resemble each other, `rfind` is several times faster than `find`.
    end = at + len(old)
    # The match must be unique, because a key or a value may look like a row.
    if at < 0 or encoded.rfind(old, 0, end - 1) >= 0:
        return None
    if len(new) == 1:
        return [(at, end, _encode(new[0]))]
    head_end, head = 2 + len(_array_header(len(rows))), _array_header(len(rows) - 1 + len(new))
    return [(at, end, b"".join([_encode(row) for row in new])), (2, head_end, head)]


def patched(encoded: bytes, edits: list[Edit]) -> bytes:
    for begin, end, new in edits:
        encoded = b"".join([encoded[:begin], new, encoded[end:]])
    return encoded


def _array_header(count: int) -> bytes:
    if count < 16:
        return _BYTES[0x90 + count]
    return b"\xdc" + count.to_bytes(2, "big") if count < 1 << 16 else b"\xdd" + count.to_bytes(4, "big")


def _nothing(page: bytes) -> None:
    return None


def _ignore(key: bytes, root: bytes) -> None:
    pass


class PageSet:
    """One operation's view of a key's pages: those on disk, and those it has made or fetched. It writes nothing."""

    def __init__(
        self,
        key: bytes = b"",
        load: Callable[[bytes], Rows | None] = _nothing,
        cached: Callable[[bytes], bytes | None] = _nothing,
        on_read: Callable[[bytes, bytes], None] = _ignore,
    ) -> None:
        """`load` reads a stored page, and `cached` returns its bytes if they are in memory. `on_read(key, root)` is
        called when one of `roots` is used."""
        self.key = key
        """The storage key that the pages belong to."""
        self._load = load
        self._cached = cached
        self._on_read = on_read
        self.made: dict[bytes, Made] = {}
        """The new pages, by id."""
        self.replaced: list[bytes] = []
        """The ids of stored pages of which a changed copy was made. They will probably not be read again."""
        self.sources: dict[bytes, None] = {}
        """The roots of the stored trees that the new pages build on."""
        self.shown: list[bytes] = []
        """Roots that were returned to a reader. Their pages must be stored even if a later write has replaced them."""
        self.roots: list[bytes] = []
        """The roots of the stored trees that a reader began with."""
        self.fetched: dict[bytes, Rows] = {}
        self.fetched_bytes = 0
        self.misses = 0
        """How often this operation has had to fetch pages."""
        self.backlog: dict[bytes, Row | None] | None = None
        """If set, collects the edits of a sorted set's index by score, to be applied later (`long_edits`)."""
        self.incremental: IncrementalWrite | None = None
        """The precomputed result of the write that is about to run, if there is one."""
        self.requires_steps = False
        """If true, a `conflicts=none` write of many members raises `NeedsSteps` unless it was precomputed."""
        self.selections: Selections | None = None
        """Filtered trees (`selections`) prepared for this operation. None if it must compute them inline."""
        self.is_cold: Callable[[bytes], bool] | None = None
        """If set, a page that must come from a slow disk counts as missing, until it is in `warmed`."""
        self.warmed: set[bytes] | None = None
        self.upcoming: dict[bytes, list[bytes]] | None = None
        """If set, work in steps announces here which keys its next step will use in each tree, by root."""

    def find(self, page: bytes) -> Rows | None:
        made = self.made.get(page)
        if made is not None:
            return made.rows
        if self.roots and page in self.roots:
            self._on_read(self.key, page)
        if self.is_cold is not None and page not in (self.warmed or ()) and self.is_cold(page):
            return self.fetched.get(page)
        return (self.fetched.get(page) if self.fetched else None) or self._load(page)

    def get(self, page: bytes) -> Rows:
        rows = self.find(page)
        if rows is None:
            raise PagesMissing(self, [page])
        return rows

    def get_all(self, ids: Sequence[bytes]) -> Iterator[Rows]:
        """Like `get` for each id, but the error names all missing pages, so that one round trip can fetch them."""
        for at, page in enumerate(ids):
            rows = self.find(page)
            if rows is None:
                raise PagesMissing(self, [one for one in ids[at:] if self.find(one) is None])
            yield rows

    def add(self, level: int, rows: Rows) -> Row:
        """Make a page of `rows`. Returns the row that refers to it in its parent."""
        return row_of(self.make(Made(rows, _encode((level, rows)))), rows)

    def make(self, made: Made) -> bytes:
        """Add a new page to this set, and return its id."""
        page = id_of(made.encoded)
        self.made[page] = made
        return page

    def make_changed(self, page: bytes, rows: Rows, place: int, new: Rows) -> tuple[bytes, Rows]:
        """Copy `page`, whose content is `rows`, with `new` in place of one row. Returns the copy's id and rows."""
        level, earlier = LEAF - page[0], self.made.get(page)
        after = rows.copy()
        if len(new) == 1:
            after[place] = new[0]
        else:
            after[place : place + 1] = new
        before = self._cached(page) if earlier is None else earlier.encoded
        edits = None if before is None else _edits_of(before, rows, place, new)
        made = Made(after, _encode((level, after)) if before is None or edits is None else patched(before, edits))
        if earlier is None:
            self.replaced.append(page)
            made.children = [row[1] for row in new] if level else None
            if edits is not None:
                made.base, made.edits = page, edits
        else:
            if level and earlier.children is not None:
                old = rows[place][1]
                made.children = [child for child in earlier.children if child != old] + [row[1] for row in new]
            if edits is not None and earlier.base and len(earlier.edits) + len(edits) <= _EDITS_MAX:
                made.base, made.edits = earlier.base, earlier.edits + edits
        return self.make(made), after

    def made_below(self, roots: Iterable[bytes]) -> list[bytes]:
        """The ids of the new pages of these trees, children before their parents."""
        found: dict[bytes, None] = {}
        waiting = list(roots)
        while waiting:
            page = waiting.pop()
            made = self.made.get(page)
            if made is not None and page not in found:
                found[page] = None
                if page[0] != LEAF:
                    waiting += [row[1] for row in made.rows] if made.children is None else made.children
        return sorted(found, reverse=True)

    def retain(self, roots: Iterable[bytes]) -> None:
        """Forget the new pages that belong to none of these trees."""
        self.made = {page: self.made[page] for page in self.made_below(roots)}
        self.replaced = []


def page_key(key: bytes, page: bytes = b"") -> bytes:
    """The engine's key for a page of `key`, or without `page` the prefix of all. It sorts after all partitions."""
    return PAGES + len(key).to_bytes(2, "big") + key + page


def row_of(page: bytes, rows: Rows) -> Row:
    _, _, counts, oldest, newest = zip(*rows, strict=True)
    return (rows[-1][0], page, sum(counts), min(oldest), max(newest))
