"""The mark of a *beaten* sibling: one that has lost under last-write-wins, and stays in the record for its ids.

If the record dropped it, two things would be lost with it:

- The retries that it lists (`Sibling.ended`). A first attempt from a node with a fast clock would beat a later delete.
- That its own write has lost by time. A retry would take it for replaced, although the winner may be an older write.

Readers go by the winner. The next write replaces both, and takes over the ids.

Rejected: the winner inherits the ids. A write that replaces the winner on another replica would drop them again.
"""

from __future__ import annotations

from typing import Final

from msgspec.structs import replace

from quorate.base.limits import ENDED_CEILING
from quorate.dynamo.versions.record import Sibling

LOSER: Final = 0x7A11ED << 40
"""The first entry of `Sibling.ended`, because a further field would change the encoding of every record. It has the
prefix of derived names, which no client's id has."""


def is_loser(sibling: Sibling) -> bool:
    return bool(sibling.ended) and sibling.ended[0] == LOSER


def has_loser(siblings: list[Sibling]) -> bool:
    for sibling in siblings:  # noqa: SIM110 - as in `version_vectors`
        if is_loser(sibling):
            return True
    return False


def as_loser(sibling: Sibling) -> Sibling:
    return sibling if is_loser(sibling) else replace(sibling, ended=(LOSER, *sibling.ended[1 - ENDED_CEILING :]))


def unmarked(sibling: Sibling) -> Sibling:
    return replace(sibling, ended=sibling.ended[1:]) if is_loser(sibling) else sibling


def without_losers(siblings: list[Sibling]) -> list[Sibling]:
    """Those that are not beaten. All, if the winner is gone and `resolve_last_write_wins` has not run yet."""
    if len(siblings) < 2:
        return siblings
    return [one for one in siblings if not is_loser(one)] or siblings
