"""Pages, and the set of them that one operation works with.

A page is a list of rows in the order of their keys. It is immutable, and its id is its level and a hash of its bytes.
So the id is also its checksum, and a copy from any node or cache is as good as any other.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Iterable, Iterator, Sequence
from typing import Final

import msgspec
from xxhash import xxh3_128_digest

from quorate.core.pages.missing import PagesMissing
from quorate.core.pages.rehearsal import Rehearsal
from quorate.core.record_types import Cell

Row = tuple[bytes, bytes, int, int, int]
"""(key, item, count, oldest, newest). In a leaf, the item is a value. In other pages it is the id of a child, with
that child's last key, the number of leaf rows below it, and their range of HLC times."""
Rows = list[Row]
Made = tuple[Rows, bytes, list[bytes] | None]
"""A new page, decoded and encoded, and its children that are not in stored trees. None: any child may be new."""
Selected = tuple[Cell, Cell | None]
"""The cells that stand for a tree, and for a selection from it (`selections`). None: that is empty."""
Selections = dict[tuple[bytes, Hashable], Selected]
"""By type and `Selection`."""

PAGES: Final = b"\xff\xff\xff"
ID_BYTES: Final = 16
LEAF: Final = 255
"""The first byte of a leaf's id. Each level above has one less, so parents sort before their children."""

_BYTES: Final = [bytes([number]) for number in range(256)]
_FEW_ROWS: Final = 8
"""To encode so many costs less than to splice one in."""

_encode: Final = msgspec.msgpack.Encoder().encode
_decode: Final = msgspec.msgpack.Decoder(tuple[int, Rows]).decode


def id_of(encoded: bytes) -> bytes:
    """The id of any bytes. Those of a page begin with an array header and the level, which is below 128."""
    return _BYTES[LEAF - (encoded[1] if len(encoded) > 1 else 0)] + xxh3_128_digest(encoded)[: ID_BYTES - 1]


def is_page(encoded: bytes) -> bool:
    """Tells a page from a record, whose second byte begins a map."""
    return len(encoded) > 1 and encoded[1] < 0x80


def rows_in(encoded: bytes) -> Rows:
    """Raises `msgspec.DecodeError` if it is no page."""
    level, rows = _decode(encoded)
    if not rows or level != encoded[1]:
        raise msgspec.DecodeError("no page: it is empty, or has an impossible level")
    return rows


def children_in(encoded: bytes) -> list[bytes]:
    """The ids that an encoded page names. Raises `msgspec.DecodeError`."""
    below = id_of(encoded)[0] + 1
    children = [] if below > LEAF else [row[1] for row in rows_in(encoded)]
    if any(len(child) != ID_BYTES or child[0] != below for child in children):
        raise msgspec.DecodeError("no page: its children are not one level below it")
    return children


def spliced(encoded: bytes, rows: Rows, place: int, new: Rows) -> bytes | None:
    """The encoded page of `rows`, with `new` in place of the row at `place`. None: that is not found.

    Encoding all rows again would take several times as long, because they lie scattered in memory.
    """
    old = _encode(rows[place])
    at = encoded.rfind(old)  # On rows, which resemble each other, `find` is several times slower.
    end = at + len(old)
    if at < 0 or encoded.rfind(old, 0, end - 1) >= 0:  # A key or a value may look like a row.
        return None
    if len(new) == 1:
        return b"".join([encoded[:at], _encode(new[0]), encoded[end:]])
    head = _array_header(len(rows))
    parts = [encoded[:2], _array_header(len(rows) - 1 + len(new)), encoded[2 + len(head) : at]]
    return b"".join([*parts, *[_encode(row) for row in new], encoded[end:]])


def _array_header(count: int) -> bytes:
    """As in MessagePack."""
    if count < 16:
        return _BYTES[0x90 + count]
    return b"\xdc" + count.to_bytes(2, "big") if count < 1 << 16 else b"\xdd" + count.to_bytes(4, "big")


def _nothing(page: bytes) -> None:
    return None


class PageSet:
    """The pages of one key that `load` finds, and those that were made or fetched since. Nothing is stored by this."""

    __slots__ = (
        "_cached",
        "_load",
        "backlog",
        "fetched",
        "fetched_bytes",
        "key",
        "made",
        "misses",
        "rehearsal",
        "rehearses",
        "replaced",
        "roots",
        "selections",
        "shown",
        "sources",
    )

    def __init__(
        self,
        key: bytes = b"",
        load: Callable[[bytes], Rows | None] = _nothing,
        cached: Callable[[bytes], bytes | None] = _nothing,
    ) -> None:
        """`cached` gives an encoded page if that costs nothing."""
        self.key = key
        """The storage key."""
        self._load = load
        self._cached = cached
        self.made: dict[bytes, Made] = {}
        """By id."""
        self.replaced: list[bytes] = []
        """Other pages, of which a changed copy was made. They will probably not be read again."""
        self.sources: dict[bytes, None] = {}
        """The roots of the stored trees that they were made from."""
        self.shown: list[bytes] = []
        """Roots that a reader was given. Their pages are needed even if a later write has replaced them."""
        self.roots: list[bytes] = []
        """Of the stored trees that a reader began with."""
        self.fetched: dict[bytes, Rows] = {}
        self.fetched_bytes = 0
        self.misses = 0
        """How often pages had to be fetched."""
        self.backlog: dict[bytes, Row | None] | None = None
        """While this is set, edits of a sorted set's order by score are only added to it (`long_edits`)."""
        self.rehearsal: Rehearsal | None = None
        """Of the write that is about to run."""
        self.rehearses = False
        """A long write of a register raises `Unrehearsed` if it has no rehearsal."""
        self.selections: Selections | None = None
        """Those that were made for this operation. None: it cannot wait for any, so each takes one step."""

    def find(self, page: bytes) -> Rows | None:
        made = self.made.get(page)
        return made[0] if made is not None else self.fetched.get(page) or self._load(page)

    def get(self, page: bytes) -> Rows:
        rows = self.find(page)
        if rows is None:
            raise PagesMissing(self, [page])
        return rows

    def get_all(self, ids: Sequence[bytes]) -> Iterator[Rows]:
        """As `get`, but the error names all that are missing, so that one round trip fetches them."""
        for at, page in enumerate(ids):
            rows = self.find(page)
            if rows is None:
                raise PagesMissing(self, [one for one in ids[at:] if self.find(one) is None])
            yield rows

    def add(self, level: int, rows: Rows) -> Row:
        """Make a page. Returns the row that names it in its parent."""
        return row_of(self.make(level, rows), rows)

    def make(self, level: int, rows: Rows, encoded: bytes | None = None, children: list[bytes] | None = None) -> bytes:
        """The same. Returns its id. `encoded` and `children`: as in `Made`, if the caller has them."""
        encoded = encoded or _encode((level, rows))
        page = id_of(encoded)
        self.made[page] = (rows, encoded, children)
        return page

    def make_changed(self, page: bytes, rows: Rows, place: int, new: Rows) -> tuple[bytes, Rows]:
        """Make a copy of the `page` of `rows`, with `new` in place of one row. Returns its id and its rows."""
        level, made = LEAF - page[0], self.made.get(page)
        earlier: list[bytes] | None = []
        if made is None:
            self.replaced.append(page)
            before = self._cached(page) if len(rows) > _FEW_ROWS else None
        else:
            _, before, earlier = made
        children = None
        if level and earlier is not None:
            children = [child for child in earlier if child != rows[place][1]]
            for row in new:
                children.append(row[1])
        after = rows.copy()
        if len(new) == 1:
            after[place] = new[0]
        else:
            after[place : place + 1] = new
        encoded = None if before is None else spliced(before, rows, place, new)
        return self.make(level, after, encoded, children), after

    def made_below(self, roots: Iterable[bytes]) -> list[bytes]:
        """The ids of the new pages of these trees, children before their parents."""
        found: dict[bytes, None] = {}
        waiting = list(roots)
        while waiting:
            page = waiting.pop()
            made = self.made.get(page)
            if made is not None and page not in found:
                found[page] = None
                rows, _, children = made
                if page[0] != LEAF:
                    waiting += [row[1] for row in rows] if children is None else children
        return sorted(found, reverse=True)

    def retain(self, roots: Iterable[bytes]) -> None:
        """Forget the pages that were made and belong to none of these trees."""
        self.made = {page: self.made[page] for page in self.made_below(roots)}
        self.replaced = []


def page_key(key: bytes, page: bytes = b"") -> bytes:
    """Where a page of a storage key lies among the records: above all partitions. Without `page`, their prefix."""
    return PAGES + len(key).to_bytes(2, "big") + key + page


def row_of(page: bytes, rows: Rows) -> Row:
    _, _, counts, oldest, newest = zip(*rows, strict=True)
    return (rows[-1][0], page, sum(counts), min(oldest), max(newest))
