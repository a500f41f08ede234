"""Finds members after all of them have moved to new addresses, so that the ring's addresses are useless.

The operator lists the new addresses, but not which member is at which. Every second attempt to reach a member tries one
of them. If a different member answers, its address is remembered for the next attempt to reach that one. An
unauthenticated hello is good enough for this, because the next handshake verifies it.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence


class MeetingPlaces:
    """Chooses among the `addresses` at which other members may be found."""

    def __init__(self, addresses: Sequence[str]) -> None:
        self.addresses = addresses
        self._seen: dict[int, str] = {}

    def saw(self, number: int, address: str) -> None:
        self._seen[number] = address

    def next(self, number: int, failures: int, taken: Collection[str]) -> str:
        """Return the address at which to try member `number` after this many `failures`, or "" for its address in the
        ring.

        `taken` are the addresses at which other members are connected.
        """
        seen = self._seen.pop(number, "")
        if seen or not failures % 2:
            return seen
        places = [address for address in self.addresses if address not in taken]
        return places[(number + failures // 2) % len(places)] if places else ""
