"""When this node has lost contact with each member, for as long as writes from that time may still arrive.

A member that is cut off goes on accepting writes. Hints and anti-entropy bring them here only while there is contact,
so a loss is forgotten after a certain time *in contact*, however often that is interrupted.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final, NamedTuple

LOSSES_MAX: Final = 64
"""Of one member. Beyond that, the two closest become one."""


class _Loss(NamedTuple):
    first_ms: int
    last_ms: int
    contact_ms: float
    """The member's time in contact before it."""


class _Member:
    def __init__(self) -> None:
        self.losses: list[_Loss] = []
        self.earlier_contact_ms = 0.0
        self.returned_ms: float | None = None

    def contact_ms(self, now_ms: float) -> float:
        return self.earlier_contact_ms + (0.0 if self.returned_ms is None else now_ms - self.returned_ms)


class LostContacts:
    """`now_ms` is monotonic. Losses are in Unix milliseconds, because they are compared with lifetimes."""

    def __init__(self, settled_after_ms: int) -> None:
        self._settled_after_ms = settled_after_ms
        self._members: dict[int, _Member] = {}

    def on_lost(self, number: int, wall_ms: int, now_ms: float) -> None:
        member = self._members.setdefault(number, _Member())
        member.earlier_contact_ms, member.returned_ms = member.contact_ms(now_ms), None
        losses = member.losses
        losses.append(_Loss(wall_ms, wall_ms, member.earlier_contact_ms))
        if len(losses) > LOSSES_MAX:
            at = min(range(LOSSES_MAX), key=lambda at: losses[at + 1].last_ms - losses[at].first_ms)
            losses[at : at + 2] = [losses[at + 1]._replace(first_ms=losses[at].first_ms)]

    def on_returned(self, number: int, now_ms: float) -> None:
        member = self._members.get(number)
        if member is not None and member.returned_ms is None:
            member.returned_ms = now_ms

    def forget(self, number: int) -> None:
        """It is no member any more."""
        self._members.pop(number, None)

    def unsettled(self, numbers: Iterable[int], now_ms: float) -> list[tuple[int, int]]:
        """The periods in which contact with one of these members was lost, and from which writes may still arrive."""
        periods: list[tuple[int, int]] = []
        for number in numbers:
            if (member := self._members.get(number)) is not None:
                settled_ms = member.contact_ms(now_ms) - self._settled_after_ms
                member.losses = [loss for loss in member.losses if loss.contact_ms > settled_ms]
                periods += [(loss.first_ms, loss.last_ms) for loss in member.losses]
        return periods
