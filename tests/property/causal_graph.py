"""The reference model of the causality tests: whole histories as uncompressed sets of events.

Each event keeps the set of all events in its causal past. A replica knows a set of events, and its live values are
those that are in no other known event's past. The model is exact and simple, but far too large for production.
"""

from collections.abc import Iterable

Event = int
History = frozenset[Event]
"""A set of events that includes the whole causal past of each of them."""

EMPTY_HISTORY: History = frozenset()


class CausalGraph:
    """All events of one key, over all replicas."""

    def __init__(self) -> None:
        self._pasts: list[History] = []

    def add(self, seen: History) -> Event:
        """Create an event whose writer has seen `seen`."""
        self._pasts.append(seen)
        return len(self._pasts) - 1

    def past(self, event: Event) -> History:
        return self._pasts[event]

    def standing(self, known: Iterable[Event]) -> set[Event]:
        """Return the events in `known` that no other event in `known` has overwritten."""
        events = set(known)
        return {event for event in events if not any(event in self._pasts[other] for other in events)}
