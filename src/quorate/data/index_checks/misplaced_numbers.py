"""Searches a text index for a number that proves a numeric range wrong (`values.indexes.numeric_ranges`).

Such a number can be anywhere: as text, 5000 lies between 499 and 501. So the search lists the index's entries, skips
repeated values, and reads only the keys of suspicious entries, since an entry may be outdated.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import suppress
from itertools import islice, pairwise
from typing import Final

from msgspec.structs import replace

from quorate.base.limits import LIST_PAGE_KEYS_MAX
from quorate.data.session import Session
from quorate.dynamo.versions.record import Sibling
from quorate.interface.index_queries import EntriesPage, EntriesRequest, IndexRange
from quorate.interface.store import Store
from quorate.values.indexes.numeric_ranges import NumericRange, number_in

LISTINGS_MAX: Final = 12
"""The most listings from each end of the index. Longer and shorter numbers usually gather at its ends."""
SUSPECTS_MAX: Final = 100
"""The most suspicious values whose keys are read."""
_ALL_NUMBERS: Final = IndexRange(b"+", b":")
_SIGNED_OR_PADDED: Final = IndexRange(b"+", b"1")

ReadFirst = Callable[[IndexRange], Awaitable[Sequence[Sibling] | None]]
"""Reads the first key that is now in a range of the index. Returns None if there is none."""


class _HoldsText(Exception):
    """The field holds digits as text, so the order of text is the right one."""


def span_of_term(term: bytes, reverse: bool = False) -> IndexRange:
    return IndexRange(term, term[:-1] + bytes([term[-1] + 1]), reverse)


class NumberSearch:
    """One search. `request` names the index, and has the range of the query."""

    def __init__(
        self, session: Session, node: Store, request: EntriesRequest, numbers: NumericRange, read_first: ReadFirst
    ) -> None:
        self._session = session
        self._node = node
        self._request = request
        self._numbers = numbers
        self._read_first = read_first

    async def run(self, checks_order: bool) -> None:
        """Raise `CallerError` if the query misses or includes a number wrongly, or with `checks_order` misorders it."""
        with suppress(_HoldsText):
            terms = await self._list_terms(_SIGNED_OR_PADDED if self._numbers.has_one_length else _ALL_NUMBERS)
            for verb, suspects in islice(self._suspects(terms, checks_order), SUSPECTS_MAX):
                values = [await self._read_number(term) for term in suspects]
                if (siblings := values[0]) is not None and None not in values:
                    raise self._numbers.refusal(verb, suspects[0], siblings)

    async def _list_terms(self, whole: IndexRange) -> list[bytes]:
        listed: set[bytes] = set()
        begin, end = whole.begin, whole.end
        for listing in range(2 * LISTINGS_MAX):
            span = IndexRange(begin, end, reverse=listing >= LISTINGS_MAX)
            request = replace(self._request, span=span, limit=LIST_PAGE_KEYS_MAX)
            page: EntriesPage = await self._session.ask(self._node.indexes.entries, request)
            listed.update([term for term, _ in page.entries])
            if page.rest is None:
                break
            begin, end = page.rest.begin, page.rest.end
            if page.entries:
                last = span_of_term(page.entries[-1][0])
                begin, end = (begin, min(end, last.begin)) if span.reverse else (max(begin, last.end), end)
            if begin >= end:
                break
            await self._session.pause()
        return sorted(listed)

    def _suspects(self, terms: list[bytes], checks_order: bool) -> Iterator[tuple[str, list[bytes]]]:
        """Yield what the query may do wrong, and the terms that prove it if keys still have them."""
        included = []
        for term in terms:
            if (number := number_in(term)) is None:
                continue
            is_included = self._request.span.contains(term)
            if is_included != self._numbers.contains(number):
                yield "include" if is_included else "miss", [term]
            elif is_included and checks_order:
                included.append((term, number))
        for (earlier, greater), (later, smaller) in pairwise(included):
            if greater > smaller:
                yield "misorder", [later, earlier]

    async def _read_number(self, term: bytes) -> Sequence[Sibling] | None:
        siblings = await self._read_first(span_of_term(term))
        if siblings is not None and not self._numbers.is_number(term, siblings):
            raise _HoldsText
        return siblings
