"""Recognises the messages that several voters of a group have published (`node.consistent.groups.publications`)."""

from math import inf
from typing import Final

from quorate.base.ports import Clock
from quorate.interface.notifications.messages import Stamp
from quorate.values.consensus.record_types import Ballot

_GROUPS_MAX: Final = 16_384


class Repeats:
    """Covers one route. Every sender keeps the log's order on it, so one position for each group is enough."""

    def __init__(self) -> None:
        self._positions: dict[tuple[int, ...], tuple[Ballot, int]] = {}
        """The group that has published least recently comes first."""

    def admit(self, stamp: Stamp | None) -> bool:
        """Note a message's arrival. Returns False if it, or a later one, has arrived before."""
        if stamp is None:
            return True
        positions, position = self._positions, (stamp.entry, stamp.place)
        if stamp.voters in positions and position <= positions[stamp.voters]:
            return False
        positions.pop(stamp.voters, None)
        positions[stamp.voters] = position
        if len(positions) > _GROUPS_MAX:
            del positions[next(iter(positions))]
        return True


def subscribed_by_ms(stamp: Stamp | None, clock: Clock) -> float:
    """Later subscriptions do not get the message. Their clients may have got it from another node, and reconnected."""
    return clock.monotonic_ms() - stamp.age_ms if stamp is not None and stamp.age_ms else inf
