"""Pages, the nodes of the tree that stores a large collection, and the set of pages that one operation works with.

A page is an immutable list of rows, sorted by key. Its id is its level and a hash of its bytes. So the id is also a
checksum, and a copy from any node or cache is as good as any other.
"""

from collections.abc import Callable, Hashable, Iterable, Iterator, Sequence
from operator import itemgetter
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
"""An edit of an encoded page: (start offset, end offset, the bytes that replace that range)."""
Selected = tuple[Element, Element | None]
"""A collection's tree and a filtered copy of it (None if empty). Each is given as the element that points to its
root."""
Selections = dict[tuple[bytes, Hashable], Selected]
"""A cache of filtered trees, keyed by the collection's type and the filter (`selections.Selection`)."""

PAGE_KEY_PREFIX: Final = b"\xff\xff\xff"
ID_BYTES: Final = 16
LEAF: Final = 255
"""The first byte of a leaf's id. Each level above has one less, so parents sort before their children."""

_SINGLE_BYTES: Final = [bytes([number]) for number in range(256)]
_EDITS_MAX: Final = 8
"""The most edits in the patch of one page."""
_SHORT_EDIT_BYTES: Final = 256
"""An edit of at most this size is not worth shortening."""
_NO_EDITS: Final[list[Edit]] = []
_NEAR_ROWS: Final = 4
"""If a row is at most this many rows from either end of its page, its byte offset is found by encoding the rows in
between."""

_encode: Final = msgspec.msgpack.Encoder().encode
_decode: Final = msgspec.msgpack.Decoder(tuple[int, Rows]).decode
_count_in_row: Final = itemgetter(2)
_oldest_time_in_row: Final = itemgetter(3)
_newest_time_in_row: Final = itemgetter(4)


class Splice:
    """Replaces the rows of a page from `begin` up to `end` by `new`."""

    def __init__(self, begin: int, end: int, new: Rows) -> None:
        self.begin = begin
        self.end = end
        self.new = new


class NewPage:
    """A page that an operation has made, and that is not stored yet."""

    def __init__(self, rows: Rows, encoded: bytes) -> None:
        self.rows = rows
        self.encoded = encoded
        self.children: list[bytes] | None = None
        """The ids of the child pages that are also new. None if that is unknown, so that all children must be
        checked."""
        self.base = b""
        """The id of the stored page that `edits` turn into this one, or b"" if there is none."""
        self.edits = _NO_EDITS


def id_of(encoded: bytes) -> bytes:
    """The id of an encoded page: its level and its hash. Never raises, even if the bytes are not a valid page."""
    return _SINGLE_BYTES[LEAF - (encoded[1] if len(encoded) > 1 else 0)] + xxh3_128_digest(encoded)[: ID_BYTES - 1]


def is_page(encoded: bytes) -> bool:
    """True for an encoded page, and False for an encoded record. They differ in the second byte, which in a record
    begins a map."""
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


def _splices_to_edits(encoded: bytes, rows: Rows, splices: list[Splice], count: int) -> list[Edit] | None:
    """Translate row changes (`splices`) into byte edits of the encoded page. `count` is the new number of rows. None if
    a row cannot be located.

    Editing the bytes is several times faster than encoding all rows again, because the rows are scattered in memory.
    """
    edits: list[Edit] = []
    head_end = 2 + len(_array_header(len(rows)))
    for splice in reversed(splices):
        old = _encode_rows(rows[splice.begin : splice.end])
        if len(rows) - splice.end <= _NEAR_ROWS:
            at = len(encoded) - len(_encode_rows(rows[splice.end :])) - len(old)
        elif splice.begin <= _NEAR_ROWS:
            at = head_end + len(_encode_rows(rows[: splice.begin]))
        else:
            at = _unique_offset(encoded, old or _encode(rows[splice.begin]))
        if at < 0:
            return None
        new = _encode_rows(splice.new)
        kept = _shared_key_bytes(rows[splice.begin], splice.new[0]) if old and len(new) > _SHORT_EDIT_BYTES else 0
        edits.append((at + kept, at + len(old), new[kept:] if kept else new))
    if count != len(rows):
        edits.append((2, head_end, _array_header(count)))
    return edits


def _shared_key_bytes(old: Row, new: Row) -> int:
    """How many leading bytes two encoded rows share because their keys are equal. A parent's row repeats the last key
    of its child, which in a set is a whole member."""
    return len(_encode((old[0],))) if old[0] == new[0] else 0


def _encode_rows(rows: Rows) -> bytes:
    if len(rows) < 2:
        return _encode(rows[0]) if rows else b""
    return _encode(rows)[len(_array_header(len(rows))) :]


def _unique_offset(encoded: bytes, part: bytes) -> int:
    """Return the offset of `part` in `encoded` if it occurs exactly once, else -1. An encoded row can occur twice if a
    user's data contains the same bytes."""
    at = encoded.rfind(part)  # On rows that resemble each other, `rfind` is several times faster than `find`.
    return -1 if at < 0 or encoded.rfind(part, 0, at + len(part) - 1) >= 0 else at


def _apply_edits_in_one_pass(encoded: bytes, edits: list[Edit]) -> bytes:
    """Apply `edits` with fewer copies than `apply_page_edits` makes. They must be sorted by descending offset."""
    parts, kept_end = [], len(encoded)
    for begin, end, new in edits:
        parts.append(encoded[end:kept_end])
        parts.append(new)
        kept_end = begin
    parts.append(encoded[:kept_end])
    parts.reverse()
    return b"".join(parts)


def apply_page_edits(encoded: bytes, edits: list[Edit]) -> bytes:
    for begin, end, new in edits:
        encoded = b"".join([encoded[:begin], new, encoded[end:]])
    return encoded


def _array_header(count: int) -> bytes:
    if count < 16:
        return _SINGLE_BYTES[0x90 + count]
    return b"\xdc" + count.to_bytes(2, "big") if count < 1 << 16 else b"\xdd" + count.to_bytes(4, "big")


def _find_no_page(page: bytes) -> None:
    return None


def _read_no_page(key: bytes, page: bytes) -> None:
    return None


def _ignore_read(key: bytes, root: bytes) -> None:
    pass


class PageSet:
    """One operation's view of a key's pages: those on disk, and those it has made or fetched. It writes nothing."""

    def __init__(
        self,
        key: bytes = b"",
        load: Callable[[bytes], Rows | None] = _find_no_page,
        cached: Callable[[bytes], bytes | None] = _find_no_page,
        on_read: Callable[[bytes, bytes], None] = _ignore_read,
        read_encoded: Callable[[bytes, bytes], bytes | None] = _read_no_page,
    ) -> None:
        """`load` reads a stored page, and `cached` returns its bytes if they are in memory. `on_read(key, root)` is
        called when one of `roots` is used. `read_encoded(key, page)` reads a stored page without decoding it."""
        self.key = key
        """The storage key that the pages belong to."""
        self._load_page = load
        self._find_cached_encoding = cached
        self._on_read = on_read
        self._read_encoded = read_encoded
        self.made: dict[bytes, NewPage] = {}
        """The new pages, by id."""
        self.replaced: list[bytes] = []
        """The ids of stored pages that this operation has replaced with changed copies. They will probably not be read
        again."""
        self.sources: dict[bytes, None] = {}
        """The roots of the stored trees that the new pages build on."""
        self.shown: list[bytes] = []
        """The roots of the trees that were returned to a reader. Their pages must be stored even if a later write has
        replaced them."""
        self.roots: list[bytes] = []
        """The root pages of the stored trees that this operation reads. Using one calls `on_read`."""
        self.fetched: dict[bytes, Rows] = {}
        self.fetched_bytes = 0
        self.misses = 0
        """How often this operation has had to fetch pages."""
        self.backlog: dict[bytes, Row | None] | None = None
        """If set, collects the edits of a sorted set's score tree, to be applied later (`long_edits`)."""
        self.incremental: IncrementalWrite | None = None
        """The precomputed result of the write that is about to run, if there is one."""
        self.requires_steps = False
        """If true, a `conflicts=none` write of many members raises `NeedsSteps` unless it was precomputed."""
        self.selections: Selections | None = None
        """The filtered copies of trees (`selections`) that were computed in advance for this operation. If None, the
        operation computes them itself, without yielding."""
        self.is_cold: Callable[[bytes], bool] | None = None
        """If set, returns True for a page that must be read from a slow disk. Such a page counts as missing until it is
        in `warmed`."""
        self.warmed: set[bytes] | None = None
        """The ids of the pages that were prefetched from a slow disk, and no longer count as missing."""
        self.upcoming: dict[bytes, list[bytes]] | None = None
        """If set, a multi-step operation lists here the keys that its next step will use, by the root of their tree, so
        that their pages can be prefetched."""

    def find(self, page: bytes) -> Rows | None:
        made = self.made.get(page)
        if made is not None:
            return made.rows
        if self.roots and page in self.roots:
            self._on_read(self.key, page)
        if self.is_cold is not None and page not in (self.warmed or ()) and self.is_cold(page):
            return self.fetched.get(page)
        return (self.fetched.get(page) if self.fetched else None) or self._load_page(page)

    def may_contain(self, page: bytes, part: bytes) -> bool:
        """False if the encoded page lacks the bytes `part`. That is much cheaper to find out than its rows."""
        if page in self.made or page in self.fetched or (self.is_cold is not None and self.is_cold(page)):
            return True
        encoded = self._read_encoded(self.key, page)
        return encoded is None or part in encoded

    def get(self, page: bytes) -> Rows:
        rows = self.find(page)
        if rows is None:
            raise PagesMissing(self, [page])
        return rows

    def get_all(self, ids: Sequence[bytes]) -> Iterator[Rows]:
        """Call `get` for each id. If pages are missing, one error names them all, so that one round trip can fetch
        them."""
        for at, page in enumerate(ids):
            rows = self.find(page)
            if rows is None:
                raise PagesMissing(self, [one for one in ids[at:] if self.find(one) is None])
            yield rows

    def add(self, level: int, rows: Rows) -> Row:
        """Make a page of `rows`. Returns the row that refers to it in its parent."""
        return parent_row_for(self.make(NewPage(rows, _encode((level, rows)))), rows)

    def make(self, made: NewPage) -> bytes:
        """Add a new page to this set, and return its id."""
        page = id_of(made.encoded)
        self.made[page] = made
        return page

    def make_changed(self, page: bytes, rows: Rows, splices: list[Splice], after: Rows) -> bytes:
        """Create a changed copy of `page`, and return its id. The sorted `splices` turn its `rows` into the rows
        `after`."""
        level, earlier = LEAF - page[0], self.made.get(page)
        before = self._find_cached_encoding(page) if earlier is None else earlier.encoded
        edits = (
            None
            if before is None or len(splices) >= _EDITS_MAX
            else _splices_to_edits(before, rows, splices, len(after))
        )
        encoded = (
            _encode((level, after)) if before is None or edits is None else _apply_edits_in_one_pass(before, edits)
        )
        made = NewPage(after, encoded)
        if earlier is None:
            self.replaced.append(page)
            if edits is not None:
                made.base, made.edits = page, edits
        elif edits is not None and earlier.base and len(earlier.edits) + len(edits) <= _EDITS_MAX:
            made.base, made.edits = earlier.base, earlier.edits + edits
        if level and (earlier is None or earlier.children is not None):
            made.children = [row[1] for splice in splices for row in splice.new]
            if earlier is not None and earlier.children:
                gone = [row[1] for splice in splices for row in rows[splice.begin : splice.end]]
                made.children += [child for child in earlier.children if child not in gone]
        return self.make(made)

    def new_pages_under(self, roots: Iterable[bytes]) -> list[bytes]:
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
        self.made = {page: self.made[page] for page in self.new_pages_under(roots)}
        self.replaced = []


def page_key(key: bytes, page: bytes = b"") -> bytes:
    """Return the engine key of one page of the collection `key` or, without `page`, the prefix of all its pages. These
    keys sort after the records of all partitions."""
    return PAGE_KEY_PREFIX + len(key).to_bytes(2, "big") + key + page


def count_of(rows: Rows) -> int:
    """Return the number of leaf rows that `rows` stand for, including those in their subtrees."""
    count: int = sum(map(_count_in_row, rows))
    return count


def parent_row_for(page: bytes, rows: Rows) -> Row:
    count = len(rows) if page[0] == LEAF else count_of(rows)
    return (rows[-1][0], page, count, min(map(_oldest_time_in_row, rows)), max(map(_newest_time_in_row, rows)))
