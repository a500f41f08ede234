"""Reads a sorted set by name and by score.

A large set is stored in pages, in both orders (`values.pages`). A small one is sorted by score when it is read.
"""

from bisect import bisect_left, bisect_right
from operator import attrgetter, itemgetter
from typing import Any, Final, NamedTuple

from quorate.base.keyspace import prefix_end
from quorate.storage.element_types import Elements
from quorate.values.collections.members import Members, PagedMembers, bounded
from quorate.values.elements.elements import SET, SORTED_SET, scores_of_distinct_members, value_of, values
from quorate.values.pages import tree
from quorate.values.pages.layout import entry_in, score_tree_key

Entry = tuple[float, bytes]
"""A member of a sorted set, as (score, name)."""
_score: Final = itemgetter(0)
_name: Final = attrgetter("name")


class RangeBound(NamedTuple):
    """One end of a range: just before the members whose score or name is `value`, or just after them if `after` is set.
    A `value` of None means the end of the set."""

    value: float | bytes | None
    after: bool


class SortedSet:
    """A view of a sorted set. It also reads a plain set, whose members all have the score 1, as in Redis."""

    def __init__(self, elements: Elements) -> None:
        self.elements = elements
        self._members = Members(elements)
        self._ranked: list[Entry] | None = None

    @property
    def ranked(self) -> list[Entry]:
        """All members, sorted by score and then by name. Callers must not modify the list."""
        if self._ranked is None:
            self._ranked = sorted(self.entries())
        return self._ranked

    def entries(self) -> list[Entry]:
        return _elements_to_entries(self.elements)

    def score(self, member: bytes) -> float | None:
        found = self._members.named(SORTED_SET + member)
        return _as_score(value_of(found)) if found else None

    def rank(self, member: bytes) -> int | None:
        """The number of members that precede `member` by score, or None if it is absent."""
        score = self.score(member)
        return None if score is None else bisect_left(self.ranked, (score, member))

    def __len__(self) -> int:
        return len(self._members if self._ranked is None else self._ranked)

    def by_rank(self, begin: int, end: int) -> list[Entry]:
        """The members with 0 ≤ begin ≤ rank < end."""
        return self.ranked[begin:end]

    def by_name(self, begin: int, end: int) -> list[Entry]:
        """The members from index `begin` up to `end`, in the order of their names."""
        return _elements_to_entries(self._members.slice(begin, end))

    def score_index(self, place: RangeBound) -> int:
        score: Any = place.value
        return (bisect_right if place.after else bisect_left)(self.ranked, score, key=_score)

    def name_index(self, place: RangeBound) -> int:
        if place.value is None:
            return len(self)
        assert isinstance(place.value, bytes)
        return self._members.index(SORTED_SET + place.value + (b"\0" if place.after else b""))


class PagedSortedSet(SortedSet):
    """A sorted set that is stored in pages. `ranked` and `entries` are empty. Every method may raise `PagesMissing`."""

    def __init__(self, members: PagedMembers) -> None:
        super().__init__(())
        self._members = self._paged = members

    def rank(self, member: bytes) -> int | None:
        score = self.score(member)
        return None if score is None else self._index_in_score_tree(score_tree_key(score, member))

    def by_rank(self, begin: int, end: int) -> list[Entry]:
        return list(map(entry_in, bounded(tree.between(self._paged.pages, self._paged.shown.order, begin, end))))

    def score_index(self, place: RangeBound) -> int:
        assert isinstance(place.value, float)
        key = score_tree_key(place.value)
        return self._index_in_score_tree(prefix_end(key) if place.after else key)

    def _index_in_score_tree(self, key: bytes) -> int:
        return tree.index(self._paged.pages, self._paged.shown.order, key)


def _elements_to_entries(elements: Elements) -> list[Entry]:
    if elements and elements[0].name[:1] == SET:
        return [(1.0, name) for name, _ in values(elements)]
    if len(set(map(_name, elements))) < len(elements):
        return [(_as_score(value), name) for name, value in values(elements)]
    # Usually no member has concurrent versions, and this path takes a fifth of the time.
    return list(zip(scores_of_distinct_members(elements), [element.name[1:] for element in elements], strict=True))


def _as_score(value: object) -> float:
    assert isinstance(value, float)
    return value
