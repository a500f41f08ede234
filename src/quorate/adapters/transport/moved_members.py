"""Where to look for members that are not where the ring says, because all have moved at once.

An operator names the new addresses of some or all members, but not who is where. Every other attempt to reach a member
goes to one of them. If another member answers there, that is remembered for the attempts to reach that one, so each
address has to be tried only once or twice. What an unproven hello says is good enough for this: the next handshake
proves it.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence


class MeetingPlaces:
    """`addresses`: host:port of members, without this node's own."""

    def __init__(self, addresses: Sequence[str]) -> None:
        self.addresses = addresses
        self._seen: dict[int, str] = {}

    def saw(self, number: int, address: str) -> None:
        """Member `number` answered at `address`, where another one was looked for."""
        self._seen[number] = address

    def next(self, number: int, failures: int, taken: Collection[str]) -> str:
        """Where to look for member `number` after so many failed attempts; empty: where the ring says.

        `taken`: addresses at which other members are connected.
        """
        seen = self._seen.pop(number, "")
        if seen or not failures % 2:
            return seen
        places = [address for address in self.addresses if address not in taken]
        return places[(number + failures // 2) % len(places)] if places else ""
