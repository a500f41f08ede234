"""Chooses the addresses that a candidate contacts in each round, about once a second.

Every request costs a TLS handshake. If 24 candidates all asked each other, a round would take 552 of them, and on busy
cores none would end in time. So a round has only the addresses on which progress depends, and a few others in turn.
A node that answers slowly is asked less often, which lets an overloaded one catch up.
"""

from collections.abc import Sequence
from math import ceil, inf
from typing import Final

from quorate.base.limits import CANDIDACY_MEMBERS_MAX

ROUNDS_PER_PASS: Final = 5
"""A joining node asks every member within this many rounds. Members list it for three times as long."""
MEMBERS_PER_ROUND_MIN: Final = 3
BACKOFF_FACTOR: Final = 3
"""After a request, its address is skipped for this multiple of the request's duration."""
BACKOFF_MAX_S: Final = 5.0


class CandidacyRounds:
    """Tracks the requests of the candidate at `own_address`. Times are in seconds, on the monotonic clock."""

    def __init__(self, own_address: str) -> None:
        self._own_address = own_address
        self._chosen_s: dict[str, float] = {}
        self._skipped_until_s: dict[str, float] = {}

    def choose_founders(self, peers: Sequence[str], urgent: Sequence[str], now_s: float) -> list[str]:
        """Return the `urgent` addresses and one more, which finds an existing cluster even if its founder is down."""
        return self._choose(peers, urgent, 1, now_s)

    def choose_members(self, members: Sequence[str], urgent: Sequence[str], now_s: float) -> list[str]:
        """Return the `urgent` addresses, and enough others that no member forgets the candidate."""
        return self._choose(members, urgent, max(MEMBERS_PER_ROUND_MIN, ceil(len(members) / ROUNDS_PER_PASS)), now_s)

    def on_request_ended(self, address: str, asked_s: float, now_s: float) -> None:
        self._skipped_until_s[address] = now_s + min(BACKOFF_MAX_S, BACKOFF_FACTOR * (now_s - asked_s))

    def end_backoff(self) -> None:
        """Allow the next round to choose any address that has no request in progress."""
        self._skipped_until_s = {address: inf for address, until_s in self._skipped_until_s.items() if until_s == inf}

    def _choose(self, known: Sequence[str], urgent: Sequence[str], others: int, now_s: float) -> list[str]:
        free = [address for address in known if self._skipped_until_s.get(address, -inf) <= now_s]
        # Each candidate begins after its own address, or all would ask the same node in the same round.
        free.sort(key=lambda address: (self._chosen_s.get(address, -inf), address < self._own_address, address))
        chosen = [address for address in free if address not in urgent][:others]
        chosen += [address for address in free if address in urgent]
        del chosen[CANDIDACY_MEMBERS_MAX:]
        for address in chosen:
            self._chosen_s[address] = now_s
            self._skipped_until_s[address] = inf
        return chosen
