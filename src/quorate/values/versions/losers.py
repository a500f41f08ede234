"""Flags *losers*: siblings that have lost under last-write-wins, but stay in the record so that retries are recognised.

Readers see only the winner. The next write replaces both, and inherits their operation ids. Dropping a loser would have
two effects. A late retry of a write that the loser replaced could win over a later delete, if it came from a node with
a fast clock. And a retry of the loser itself would be treated as replaced, although it lost only by timestamp and may
really be the newer write.

Rejected: letting the winner inherit the loser's ids, because they would be lost if another replica had already replaced
the winner.
"""

from msgspec.structs import replace

from quorate.base.limits import ENDED_CEILING
from quorate.dynamo.versions.record import Sibling
from quorate.values.versions.ended_entries import LOSER


def is_loser(sibling: Sibling) -> bool:
    return bool(sibling.ended) and sibling.ended[0] == LOSER


def has_loser(siblings: list[Sibling]) -> bool:
    for sibling in siblings:  # noqa: SIM110 - a loop is faster than `any`
        if is_loser(sibling):
            return True
    return False


def as_loser(sibling: Sibling) -> Sibling:
    return sibling if is_loser(sibling) else replace(sibling, ended=(LOSER, *sibling.ended[1 - ENDED_CEILING :]))


def without_loser_flag(sibling: Sibling) -> Sibling:
    return replace(sibling, ended=sibling.ended[1:]) if is_loser(sibling) else sibling


def without_losers(siblings: list[Sibling]) -> list[Sibling]:
    """The siblings that are not losers. If there are only losers, all are returned: the next winner is among them."""
    if len(siblings) < 2:
        return siblings
    return [one for one in siblings if not is_loser(one)] or siblings
