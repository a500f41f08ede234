"""Remembers when this node lost contact with each member, for as long as writes from that time may still arrive.

A member that is cut off keeps accepting writes. Hints and anti-entropy can deliver those writes only after contact
returns. So each *loss* of contact is forgotten only once the member has been connected again for long enough. Separate
periods of connection add up.
"""

from collections.abc import Collection
from typing import Final, NamedTuple

LOSSES_MAX: Final = 64
"""The most losses of contact that are remembered for one member. Beyond that, the two that are closest in time are
merged."""
HANDOFF_MS_MIN: Final = 10_000
"""The shortest time that is allowed for hinted handoff after a member has returned."""


class ContactLoss(NamedTuple):
    first_ms: int
    last_ms: int
    """Contact was lost between the Unix times `first_ms` and `last_ms`."""
    awaits_hints: bool
    """True if hints from the time without contact may still arrive. They are assumed to be delivered once the member
    has been back for as long as it was away."""


class _LossRecord(NamedTuple):
    first_ms: int
    last_ms: int
    absent: frozenset[int]
    """The member that became unreachable, and all others that were unreachable at that time. That member may hold hints
    for those others."""
    monotonic_ms: float
    """The monotonic time at which the loss was recorded."""
    earlier_contact_ms: float
    """The total time for which the member had been connected before this loss."""


class _ContactHistory:
    def __init__(self) -> None:
        self.entries: list[_LossRecord] = []
        self.earlier_contact_ms = 0.0
        self.returned_ms: float | None = None

    def total_contact_ms(self, now_ms: float) -> float:
        return self.earlier_contact_ms + (0.0 if self.returned_ms is None else now_ms - self.returned_ms)


class LostContacts:
    """The recent losses of contact with each member.

    A loss is forgotten once the member has been connected for a total of `kept_ms`. All `now_ms` arguments are
    monotonic.
    """

    def __init__(self, kept_ms: int) -> None:
        self._kept_ms = kept_ms
        self._history_by_member: dict[int, _ContactHistory] = {}

    def on_lost(self, number: int, period: tuple[int, int], absent: Collection[int], now_ms: float) -> None:
        member = self._history_by_member.setdefault(number, _ContactHistory())
        member.earlier_contact_ms, member.returned_ms = member.total_contact_ms(now_ms), None
        entries = member.entries
        entries.append(_LossRecord(*period, frozenset(absent) | {number}, now_ms, member.earlier_contact_ms))
        if len(entries) > LOSSES_MAX:
            at = min(range(LOSSES_MAX), key=lambda at: entries[at + 1].last_ms - entries[at].first_ms)
            first, second = entries[at : at + 2]
            entries[at : at + 2] = [second._replace(first_ms=first.first_ms, absent=first.absent | second.absent)]

    def on_returned(self, number: int, now_ms: float) -> None:
        member = self._history_by_member.get(number)
        if member is not None and member.returned_ms is None:
            member.returned_ms = now_ms

    def forget(self, number: int) -> None:
        """Discard the recorded losses of contact with a member that has left the cluster."""
        self._history_by_member.pop(number, None)

    def losses_affecting(self, replicas: Collection[int], now_ms: float) -> list[ContactLoss]:
        """Return the losses of contact during which one of `replicas` may have accepted a write that has not arrived
        here yet."""
        losses: list[ContactLoss] = []
        for member in self._history_by_member.values():
            contact_ms = member.total_contact_ms(now_ms)
            member.entries = [one for one in member.entries if contact_ms - one.earlier_contact_ms < self._kept_ms]
            for one in member.entries:
                if not one.absent.isdisjoint(replicas):
                    handoff_ms = max(HANDOFF_MS_MIN, (now_ms - one.monotonic_ms) / 2)
                    losses.append(
                        ContactLoss(one.first_ms, one.last_ms, contact_ms - one.earlier_contact_ms < handoff_ms)
                    )
        return losses
