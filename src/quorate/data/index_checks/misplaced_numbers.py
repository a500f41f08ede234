"""Searches a text index for a number that proves a numeric range wrong (`values.indexes.numeric_ranges`).

Such a number can be anywhere: as text, 5000 lies between 499 and 501. So the search lists the index's entries, skips
repeated values, and reads only the keys of suspicious entries, since an entry may be outdated.
"""

from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import suppress
from typing import Final

from msgspec.structs import replace

from quorate.base.limits import LIST_PAGE_KEYS_MAX
from quorate.base.numbers import Number
from quorate.data.index_checks.spellings import span_of_term
from quorate.data.session import Session
from quorate.dynamo.versions.record import Sibling
from quorate.interface.index_queries import EntriesPage, EntriesRequest, IndexRange
from quorate.interface.store import Store
from quorate.values.indexes.numeric_ranges import NumericRange, number_in

LISTINGS_MAX: Final = 100
"""The most listings of one search. A query that is not proved right by then is refused."""
_ALL_NUMBERS: Final = IndexRange(b"+", b":")
_SIGNED_OR_PADDED: Final = IndexRange(b"+", b"1")

ReadFirst = Callable[[IndexRange], Awaitable[Sequence[Sibling] | None]]
"""Reads the first key that is now in a range of the index. Returns None if there is none."""


class _HoldsText(Exception):
    """The field holds digits as text, so the order of text is the right one."""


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
        self._last_included: tuple[bytes, Number] | None = None

    async def run(self, checks_order: bool, listings_max: int) -> bool:
        """Raise `CallerError` if the query misses or includes a number wrongly, or with `checks_order` misorders it.
        Returns False if the index is too large to tell."""
        span = _SIGNED_OR_PADDED if self._numbers.has_one_length else _ALL_NUMBERS
        holds_numbers = False
        with suppress(_HoldsText):
            for _ in range(listings_max):
                request = replace(self._request, span=span, limit=LIST_PAGE_KEYS_MAX)
                page: EntriesPage = await self._session.ask(self._node.indexes.entries, request)
                terms = list(dict.fromkeys([term for term, _ in page.entries]))
                await self._check_terms(terms, checks_order)
                if page.oversized is not None:
                    return False  # The numbers in those arrays have no entries.
                if page.rest is None:
                    return True
                if terms and not holds_numbers:  # A large index of text needs no search.
                    number_term = next((term for term in terms if number_in(term) is not None), None)
                    if number_term is None:
                        raise _HoldsText
                    holds_numbers = await self._read_number(number_term) is not None
                span = IndexRange(max([page.rest.begin, *[span_of_term(term).end for term in terms[-1:]]]), span.end)
                if span.begin >= span.end:
                    return True
                await self._session.pause()
            return False
        return True

    async def _check_terms(self, terms: list[bytes], checks_order: bool) -> None:
        for verb, suspects in self._suspects(terms, checks_order):
            values = [await self._read_number(term) for term in suspects]
            if values[0] is not None and None not in values:
                raise self._numbers.refusal(verb, suspects[0])

    def _suspects(self, terms: list[bytes], checks_order: bool) -> Iterator[tuple[str, list[bytes]]]:
        """Yield what the query may do wrong, and the terms that prove it if keys still have them."""
        for term in terms:
            if (number := number_in(term)) is None:
                continue
            is_included = self._request.span.contains(term)
            if is_included != self._numbers.contains(number):
                yield "include" if is_included else "miss", [term]
            elif is_included and checks_order:
                if self._last_included is not None and self._last_included[1] > number:
                    yield "misorder", [term, self._last_included[0]]
                self._last_included = term, number

    async def _read_number(self, term: bytes) -> Sequence[Sibling] | None:
        siblings = await self._read_first(span_of_term(term))
        if siblings is not None and not self._numbers.is_number(term, siblings):
            raise _HoldsText
        return siblings
