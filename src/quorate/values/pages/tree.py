"""An ordered map as a tree of immutable pages. A tree is identified by the id of its root, and the empty tree by b"".

Whether a page ends after a row depends only on that row: on a hash of its key, and on its size. So equal rows make
equal trees, in whatever order they were written, and two versions of a tree share every page that a change has not
touched. Noms and Dolt call this a prolly tree.

Every function may raise `PagesMissing`.
"""

from collections.abc import Callable, Container, Iterable, Iterator, Mapping, Sequence
from heapq import heappop, heappush
from operator import itemgetter
from typing import Final, cast

from xxhash import xxh3_64_intdigest

from quorate.base.limits import SHORT_NAME_BYTES_MAX
from quorate.values.pages.page_set import LEAF, PageSet, Row, Rows, Splice, count_of, parent_row_for

EMPTY: Final = b""
_LEAF_BYTES: Final = 8_192
"""Large rows end a leaf sooner, so that it rarely exceeds this size. It is part of the stored format."""
_LONG_KEY_BYTES: Final = SHORT_NAME_BYTES_MAX + 8
"""Keys longer than this count as long. A parent page repeats its children's keys, so it gets fewer children if those
keys are long. The extra 8 bytes allow for a score in the key."""
_FAST_PATH_EDITS_MAX: Final = 128
"""The most edits for which the fast path, `_edit_subtree`, is tried."""
_BASES_MAX: Final = 3
"""How many replaced pages are compared with a new one. A small change replaces at most two."""
_oldest_time_in_row: Final = itemgetter(3)
_newest_time_in_row: Final = itemgetter(4)

Edits = Mapping[bytes, Row | None]
"""Maps a key to its new row, or to None to remove it."""


def is_page_boundary(level: int, row: Row, fanout: int) -> bool:
    draw = xxh3_64_intdigest(row[0], level)
    if level:
        return not draw % (fanout if len(row[0]) <= _LONG_KEY_BYTES else 2)
    return draw % _LEAF_BYTES < _LEAF_BYTES // fanout + len(row[0]) + len(row[1])


def _search_rows(rows: Rows, key: bytes, low: int, high: int) -> int:
    """Find the index of `key` by binary search. `bisect_left` is not used, because it would compare each key twice. The
    cast keeps compiled code from unpacking whole rows."""
    keyed = cast("list[tuple[bytes, ...]]", rows)
    while low < high:
        middle = (low + high) >> 1
        if keyed[middle][0] < key:
            low = middle + 1
        else:
            high = middle
    return low


def summary(pages: PageSet, root: bytes) -> Row:
    """The row that would refer to `root` in a parent: the tree's last key, row count and range of times."""
    return parent_row_for(root, pages.get(root))


def find(pages: PageSet, root: bytes, key: bytes) -> Row | None:
    if not root:
        return None
    rows = pages.get(_page_at(pages, root, key, 0))
    at = _search_rows(rows, key, 0, len(rows))
    return rows[at] if at < len(rows) and rows[at][0] == key else None


def find_all(pages: PageSet, root: bytes, keys: Iterable[bytes]) -> dict[bytes, Row]:
    """The rows of those `keys` that exist. It descends level by level, so that missing pages are reported together."""
    found: dict[bytes, Row] = {}
    listed = list(keys)
    if len(listed) == 1:
        only = find(pages, root, listed[0])
        return found if only is None else {listed[0]: only}
    wanted = {root: listed} if root else {}
    while wanted:
        below: dict[bytes, list[bytes]] = {}
        for page, rows in zip(wanted, pages.get_all(list(wanted)), strict=True):
            for key in wanted[page]:
                at = _search_rows(rows, key, 0, len(rows))
                if page[0] != LEAF:
                    below.setdefault(rows[min(at, len(rows) - 1)][1], []).append(key)
                elif at < len(rows) and rows[at][0] == key:
                    found[key] = rows[at]
        wanted = below
    return found


def index(pages: PageSet, root: bytes, key: bytes) -> int:
    """The number of keys in the tree that sort before `key`."""
    before, page = 0, root
    while page:
        rows = pages.get(page)
        at = _search_rows(rows, key, 0, len(rows))
        before += at if page[0] == LEAF else count_of(rows[:at])
        page = rows[at][1] if at < len(rows) and page[0] != LEAF else EMPTY
    return before


def between(pages: PageSet, root: bytes, begin: int, end: int) -> Iterator[Row]:
    """The rows at the positions begin ≤ position < end."""
    starts = {root: 0} if root and begin < end else {}
    while starts:
        below: dict[bytes, int] = {}
        for (page, start), rows in zip(starts.items(), pages.get_all(list(starts)), strict=True):
            if page[0] == LEAF:
                yield from rows[max(0, begin - start) : end - start]
            else:
                _add_children_between(below, rows, start, begin, end)
        starts = below


def _add_children_between(starts: dict[bytes, int], rows: Rows, at: int, begin: int, end: int) -> None:
    """Add each child with rows between these positions to `starts`, with its first position. `rows` begin `at`."""
    for row in rows:
        if at >= end:
            break
        if at + row[2] > begin:
            starts[row[1]] = at
        at += row[2]


def containing(pages: PageSet, root: bytes, begin: int, end: int, part: bytes) -> list[tuple[int, Row]]:
    """Those rows of `between` whose item contains `part`, with their positions. Leaves without it are not decoded."""
    found: list[tuple[int, Row]] = []
    starts = {root: 0} if root and begin < end else {}
    while starts:
        below: dict[bytes, int] = {}
        for (page, start), rows in zip(starts.items(), pages.get_all(list(starts)), strict=True):
            if page[0] == LEAF:
                found += [(at, row) for at, row in enumerate(rows, start) if begin <= at < end and part in row[1]]
            else:
                _add_children_between(below, rows, start, begin, end)
        starts = {page: start for page, start in below.items() if page[0] != LEAF or pages.may_contain(page, part)}
    return found


def row_at_end(pages: PageSet, root: bytes, last: bool) -> Row:
    """The first or last row of a tree that is not empty."""
    page = root
    while True:
        row = pages.get(page)[-1 if last else 0]
        if page[0] == LEAF:
            return row
        page = row[1]


def written_since(pages: PageSet, root: bytes, time: int) -> Iterator[Row]:
    """The rows whose newest time is at least `time`. Older subtrees are not read."""
    ids = [root] if root else []
    while ids:
        below: list[bytes] = []
        for page, rows in zip(ids, pages.get_all(ids), strict=True):
            if page[0] == LEAF:
                yield from [row for row in rows if row[4] >= time]
            else:
                below += [row[1] for row in rows if row[4] >= time]
        ids = below


def leaves(pages: PageSet, root: bytes, after: bytes, is_wanted: Callable[[Row], bool]) -> Iterator[Rows]:
    """For each leaf in order, its rows with keys above `after`. Subtrees whose row fails `is_wanted` are skipped."""

    def below(ids: list[bytes]) -> Iterator[Rows]:
        for page, rows in zip(ids, pages.get_all(ids), strict=True):
            if page[0] != LEAF:
                yield from below([row[1] for row in rows if row[0] > after and is_wanted(row)])
            elif rows[-1][0] > after:
                yield [row for row in rows if row[0] > after]

    return below([root] if root else [])


def times_without(pages: PageSet, root: bytes, keys: Container[bytes]) -> list[int]:
    """The oldest and the newest time among the rows whose keys are not in `keys`. There must be such a row."""

    def least(time_of: Callable[[Row], int]) -> int:
        time, page, waiting = 0, root, list[tuple[int, int, bytes]]()
        while page:
            height = LEAF - page[0]
            for row in pages.get(page):
                if height or row[0] not in keys:
                    heappush(waiting, (time_of(row), height, row[1] if height else EMPTY))
            time, _, page = heappop(waiting)
        return time

    return [least(lambda row: row[3]), -least(lambda row: -row[4])]


def differences(
    pages: PageSet, left: bytes, right: bytes, after: bytes = EMPTY
) -> Iterator[tuple[Row | None, Row | None]]:
    """Each pair of rows in which two trees differ, for the keys above `after`, in order. Shared pages are not read."""
    mine, theirs = [[(LEAF - root[0] + 1, summary(pages, root))] if root else [] for root in (left, right)]
    while mine or theirs:
        one, other = mine[-1] if mine else None, theirs[-1] if theirs else None
        if one == other:
            mine.pop()
            theirs.pop()
        elif one is not None and one[0] and (other is None or (one[0], other[1][0]) >= (other[0], one[1][0])):
            _descend_into_top(pages, mine, after)
        elif other is not None and other[0]:
            _descend_into_top(pages, theirs, after)
        else:
            key = min([side[1][0] for side in (one, other) if side is not None])
            first, second = [side.pop()[1] if side and side[-1][1][0] == key else None for side in (mine, theirs)]
            yield first, second


def _descend_into_top(pages: PageSet, stack: list[tuple[int, Row]], after: bytes) -> None:
    """Pop the top (level, row) of `stack`, and push the rows of the page that it refers to, if their keys are above
    `after`."""
    level, row = stack.pop()
    stack += [(level - 1, child) for child in reversed(pages.get(row[1])) if child[0] > after]


def apply_edits(pages: PageSet, root: bytes, edits: Edits, fanout: int) -> bytes:
    """Apply `edits`, and return the new root. The new pages are added to `pages.made`."""
    if not edits:
        return root
    if root and root not in pages.made:
        pages.sources[root] = None
    level, rows = LEAF - root[0] + 1 if root else 0, None
    if root and len(edits) <= _FAST_PATH_EDITS_MAX:
        rows = _edit_subtree(pages, (b"", root, 0, 0, 0), sorted(edits), edits, fanout, True)
    if rows is None:
        for below in range(level):
            edits = _edit_level(pages, root, below, edits, fanout)
        rows = [row for _, row in sorted(edits.items()) if row is not None]
    while len(rows) > 1 or (rows and not level):
        rows = _split_into_pages(pages, level, rows, range(len(rows)), fanout)
        level += 1
    root = rows[0][1] if rows else EMPTY
    while root and root[0] != LEAF and len(only := pages.get(root)) == 1:
        root = only[0][1]
    return root


def append(pages: PageSet, root: bytes, rows: Rows, fanout: int) -> bytes:
    """Add sorted rows that follow all rows of the tree, a page at a time. The result is that of `apply_edits`."""
    if root and root not in pages.made:
        pages.sources[root] = None
    last_pages: list[Rows] = []
    while root:
        found = pages.get(root)
        last_pages.append(found if root[0] == LEAF else found[:-1])
        root = EMPTY if root[0] == LEAF else found[-1][1]
    level = 0
    while last_pages or len(rows) > 1 or not level:
        rows = last_pages.pop() + rows if last_pages else rows
        rows = _split_into_pages(pages, level, rows, range(len(rows)), fanout)
        level += 1
    return rows[0][1] if rows else EMPTY


def _edit_level(pages: PageSet, root: bytes, level: int, edits: Edits, fanout: int) -> Edits:
    """Rewrite the pages of one level that `edits` touch. Returns the edits for the level above."""
    last_key = pages.get(root)[-1][0]
    above: dict[bytes, Row | None] = {}
    waiting = sorted(edits, reverse=True)
    while waiting:
        rows: Rows = []
        may_end: list[bytes] = []
        rewritten: list[bytes] = []
        start = waiting[-1]
        while True:
            rewritten.append(_page_at(pages, root, start, level))
            old = pages.get(rewritten[-1])
            end = old[-1][0]
            rows += old
            may_end.append(end)
            above.setdefault(end, None)
            while waiting and (waiting[-1] <= end or end == last_key):
                may_end.append(waiting.pop())
                _set_row(rows, may_end[-1], edits[may_end[-1]])
            if end == last_key or not rows or is_page_boundary(level, rows[-1], fanout):
                break
            start = end + b"\0"  # The page's last row no longer marks a boundary, so join the page with the next one.
        places = sorted({_search_rows(rows, key, 0, len(rows)) for key in may_end} - {len(rows)})
        for row in _split_into_pages(pages, level, rows, places, fanout, rewritten):
            above[row[0]] = row
    return above


def _edit_subtree(
    pages: PageSet, above: Row, keys: list[bytes], edits: Edits, fanout: int, is_last: bool
) -> Rows | None:
    """Apply the edits of the sorted `keys` to the subtree that the parent row `above` refers to. Returns the parent
    rows that replace `above`, or None if pages must be joined, which this fast path cannot do.

    The root has no parent, so its `above` is a dummy row with only the page id. If the root stays one page, the
    returned row is such a dummy too.
    """
    page = above[1]
    rows, level = pages.get(page), LEAF - page[0]
    splices = _child_splices(pages, rows, keys, edits, fanout, is_last) if level else _leaf_splices(rows, keys, edits)
    if splices is None:
        return None
    if not splices:
        return [above]
    after, ends = rows.copy(), 0
    for splice in reversed(splices):
        after[splice.begin : splice.end] = splice.new
        for row in splice.new:
            ends += is_page_boundary(level, row, fanout)
    if not after:
        return []
    last = splices[-1]
    if last.end == len(rows):
        is_ended = is_page_boundary(level, after[-1], fanout)
        if not (is_ended or is_last):  # Every page but the last of its level must end at a boundary row.
            return None
        if last.new:
            ends -= is_ended
        if last.begin == len(rows):
            ends += is_page_boundary(level, rows[-1], fanout)
    if ends:
        return _split_into_pages(pages, level, after, range(len(after)), fanout, [page])
    made = pages.make_changed(page, rows, splices, after)
    return [_parent_row_after(above, made, rows, splices, after) if above[2] else (b"", made, 0, 0, 0)]


def _leaf_splices(rows: Rows, keys: list[bytes], edits: Edits) -> list[Splice]:
    splices: list[Splice] = []
    at = 0
    for key in keys:
        at, row = _search_rows(rows, key, at, len(rows)), edits[key]
        old = rows[at] if at < len(rows) and rows[at][0] == key else None
        if old != row:
            _add_splice(splices, at, at if old is None else at + 1, [] if row is None else [row])
    return splices


def _child_splices(
    pages: PageSet, rows: Rows, keys: list[bytes], edits: Edits, fanout: int, is_last: bool
) -> list[Splice] | None:
    splices: list[Splice] = []
    begin, last = 0, len(rows) - 1
    while begin < len(keys):
        at = _search_rows(rows, keys[begin], 0, last)
        old, end = rows[at], begin + 1
        while end < len(keys) and (at == last or keys[end] <= old[0]):
            end += 1
        new = _edit_subtree(pages, old, keys[begin:end], edits, fanout, is_last and at == last)
        if new is None:
            return None
        if len(new) != 1 or new[0][1] != old[1]:
            _add_splice(splices, at, at + 1, new)
        begin = end
    return splices


def _add_splice(splices: list[Splice], begin: int, end: int, new: Rows) -> None:
    if splices and splices[-1].end == begin:
        splices[-1].end = end
        splices[-1].new += new
    else:
        splices.append(Splice(begin, end, new))


def _parent_row_after(before: Row, page: bytes, rows: Rows, splices: list[Splice], after: Rows) -> Row:
    """Compute the parent's row for `page`, the result of applying `splices` to `rows`. Unlike `parent_row_for`, it
    rarely scans all rows."""
    _, _, count, oldest, newest = before
    loses_oldest = loses_newest = False
    staying = len(rows)
    for splice in splices:
        staying -= splice.end - splice.begin
        for row in rows[splice.begin : splice.end]:
            count -= row[2]
            loses_oldest, loses_newest = loses_oldest or row[3] == oldest, loses_newest or row[4] == newest
    if staying and oldest == newest:
        loses_oldest = loses_newest = False
    for splice in splices:
        for row in splice.new:
            count += row[2]
            if row[3] <= oldest:
                oldest, loses_oldest = row[3], False
            if row[4] >= newest:
                newest, loses_newest = row[4], False
    if loses_oldest:
        oldest = min(map(_oldest_time_in_row, after))
    if loses_newest:
        newest = max(map(_newest_time_in_row, after))
    return after[-1][0], page, count, oldest, newest


def _set_row(rows: Rows, key: bytes, row: Row | None) -> None:
    at = _search_rows(rows, key, 0, len(rows))
    rows[at : at + (at < len(rows) and rows[at][0] == key)] = () if row is None else (row,)


def _split_into_pages(
    pages: PageSet, level: int, rows: Rows, places: Iterable[int], fanout: int, rewritten: Sequence[bytes] = ()
) -> Rows:
    """Divide `rows` into pages, which may end only at `places`. Returns the rows that refer to these pages. They take
    the place of the pages `rewritten`."""
    made, begin = [], 0
    for at in places:
        if is_page_boundary(level, rows[at], fanout):
            made.append(_add_page(pages, level, rows[begin : at + 1], rewritten))
            begin = at + 1
    if begin < len(rows):
        made.append(_add_page(pages, level, rows[begin:], rewritten))
    return made


def _add_page(pages: PageSet, level: int, rows: Rows, rewritten: Sequence[bytes]) -> Row:
    """Make a page of `rows`, as a patch of the most similar page in `rewritten`, if there is one. Otherwise a tiny row
    that splits or joins pages would store and send its large neighbours again."""
    base, splice, most_bytes = EMPTY, Splice(0, 0, rows), 0
    for page in rewritten[:_BASES_MAX]:
        old = pages.get(page)
        if old == rows:
            return parent_row_for(page, rows)
        difference = _splice_between(old, rows)
        shared_bytes = sum([len(row[0]) + len(row[1]) for row in old[: difference.begin] + old[difference.end :]])
        if shared_bytes > most_bytes:
            base, splice, most_bytes = page, difference, shared_bytes
    if not base:
        return pages.add(level, rows)
    return parent_row_for(pages.make_changed(base, pages.get(base), [splice], rows), rows)


def _splice_between(old: Rows, new: Rows) -> Splice:
    """The splice that turns `old` into `new`, and keeps the rows that they share at both ends."""
    shortest, first, last = min(len(old), len(new)), 0, 0
    while first < shortest and old[first] == new[first]:
        first += 1
    while first + last < shortest and old[-1 - last] == new[-1 - last]:
        last += 1
    return Splice(first, len(old) - last, new[first : len(new) - last])


def _page_at(pages: PageSet, root: bytes, key: bytes, level: int) -> bytes:
    """The page at this level that contains `key`, or would contain it."""
    page = root
    while page[0] != LEAF - level:
        rows = pages.get(page)
        page = rows[_search_rows(rows, key, 0, len(rows) - 1)][1]
    return page
