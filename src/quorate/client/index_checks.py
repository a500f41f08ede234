"""Decides which queries also check that their index suits its data. A check costs further reads, so few queries do."""

from __future__ import annotations

from typing import Final

Check = tuple[bytes, str]
"""A bucket, and the name of one of its indexes."""
_CHECKS_MAX: Final = 1_000


class IndexChecks:
    """A check is due at its 1st, 2nd, 4th, 8th… occasion, since data may come later. It ends once it has warned."""

    def __init__(self) -> None:
        self._occasions: dict[Check, int] = {}
        self._ended: set[Check] = set()

    def count_occasion(self, check: Check) -> bool:
        """Count an occasion for `check`, and return True if it is due."""
        if check in self._ended or (check not in self._occasions and len(self._occasions) >= _CHECKS_MAX):
            return False
        count = self._occasions[check] = self._occasions.get(check, 0) + 1
        return count.bit_count() == 1

    def end(self, check: Check) -> None:
        self._ended.add(check)


def nothing_indexed_warning(index: str, field: str) -> str:
    return (
        f"index '{index}' finds none of the bucket's keys, because none has text or a number in {field!r}. Check the "
        "field's name. Objects, and lists within lists, are not indexed"
    )
