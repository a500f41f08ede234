"""Orders the owners around the ring, so that an even share of tokens also gives an even share of replicas.

If any n consecutive tokens are on distinct hosts, a partition's replicas are simply the next n tokens, and the load is
even. Where two of them share a host, the preference list skips one, and the next member gets extra load. *Crowding*
measures this: it counts the pairs of tokens less than n apart that share a host or, with a much lower weight, a zone.

Tokens are dealt in ring order, each to the member with the largest *deficit* (tokens due so far minus tokens received),
less a penalty for crowding. The order varies from round to round. In a fixed rotation a member would have the same
neighbours everywhere, and when it left, only a few members could take its tokens. Swaps then repair the remaining
crowding, usually where the ring wraps around.

The layout affects only balance. Preference lists skip repeated hosts whatever the layout is.
"""

from collections.abc import Mapping, Sequence

from quorate.base.members import Member

SAME_HOST_CROWDING_SCORE = 100
SAME_ZONE_CROWDING_SCORE = 1
HOST_PENALTY_TOKENS = 4.0
"""Subtracted from a member's token deficit for each nearby token on the same host."""
ZONE_PENALTY_TOKENS = 1.0
VARIATION_TOKENS = 1.0
"""The largest pseudo-random amount added to a member's token deficit, so that the order of owners varies."""
SWAPS_TRIED_MAX = 8_000
"""The most swaps that `reduce_crowding` tries. This keeps it under a second, even if some crowding cannot be
removed."""
SWAP_DISTANCE_MAX = 256

UNOWNED = 0


class Layout:
    """A ring whose owners are being chosen. Call `distribute_tokens` and `reduce_crowding`, and then read `owners`."""

    def __init__(self, owners: Sequence[int], members: Sequence[Member], n: int) -> None:
        self.owners = list(owners)
        self._neighbour_distance = n - 1
        self._host_by_member = {member.number: member.host for member in members}
        zones = {member.zone for member in members}
        self._zone_by_member = {
            member.number: member.zone if len(zones) > 1 else str(member.number) for member in members
        }
        self._crowding_cache: dict[tuple[int, ...], int] = {}

    def distribute_tokens(self, places: Sequence[int], tokens: Mapping[int, int]) -> None:
        """Distribute the unowned tokens `places` (ascending), so that each member m receives `tokens[m]` of them."""
        assert len(places) == sum(tokens.values()), "as many places as tokens"
        dealt = {number: 0 for number in sorted(tokens) if tokens[number]}
        pace = {number: tokens[number] / len(places) for number in dealt}
        for step, place in enumerate(places):
            hosts, zones = self._nearby_hosts_and_zones(place)
            best = UNOWNED
            best_lag = 0.0
            for number, count in dealt.items():
                lag = pace[number] * (step + 1) - count + VARIATION_TOKENS * _stable_random(step, number)
                if self._host_by_member[number] in hosts:
                    lag -= HOST_PENALTY_TOKENS * hosts.count(self._host_by_member[number])
                if self._zone_by_member[number] in zones:
                    lag -= ZONE_PENALTY_TOKENS * zones.count(self._zone_by_member[number])
                if best == UNOWNED or lag > best_lag + 1e-9:
                    best = number
                    best_lag = lag
            self.owners[place] = best
            dealt[best] += 1
            if dealt[best] == tokens[best]:
                del dealt[best]

    def reduce_crowding(self, before: Sequence[int] | None, extra_moves: int) -> None:
        """Swap owners to reduce crowding.

        `before` has the owners in the previous ring, if there is one. Taking a token from its previous owner transfers
        data, so the swaps add at most `extra_moves` such moves.
        """
        tries_left = SWAPS_TRIED_MAX
        size = len(self.owners)
        for place in range(size):
            crowding = self._score_crowding(place)
            for distance in range(1, min(size, SWAP_DISTANCE_MAX)):
                if not crowding or not tries_left:
                    break
                other = (place - distance) % size
                moves = 0 if before is None else self._moves_of_swap(place, other, before)
                if moves > extra_moves or self.owners[place] == self.owners[other]:
                    continue
                tries_left -= 1
                if self._swap_if_better(place, other, crowding):
                    extra_moves -= moves
                    crowding = self._score_crowding(place)

    def crowding_with(self, place: int, owner: int) -> int:
        """Return the crowding that the token at `place` would have if `owner` had it."""
        present = self.owners[place]
        self.owners[place] = owner
        crowding = self._score_crowding(place)
        self.owners[place] = present
        return crowding

    def _nearby_hosts_and_zones(self, place: int) -> tuple[list[str], list[str]]:
        """Return the hosts and zones of the members that own the tokens fewer than n positions from `place`."""
        size = len(self.owners)
        around = [
            self.owners[(place + offset) % size]
            for offset in range(-self._neighbour_distance, self._neighbour_distance + 1)
        ]
        owned = [number for number in around if number != UNOWNED]
        return [self._host_by_member[number] for number in owned], [self._zone_by_member[number] for number in owned]

    def _score_crowding(self, place: int) -> int:
        """Score how many tokens near `place` share its host or zone. Scores are cached, because the same sequences of
        owners often recur."""
        owners = self.owners
        reach = self._neighbour_distance
        if reach <= place < len(owners) - reach:
            around = tuple(owners[place - reach : place + reach + 1])
        else:
            around = tuple(owners[(place + offset) % len(owners)] for offset in range(-reach, reach + 1))
        found = self._crowding_cache.get(around)
        if found is None:
            host = self._host_by_member[owners[place]]
            zone = self._zone_by_member[owners[place]]
            hosts, zones = self._nearby_hosts_and_zones(place)
            found = SAME_HOST_CROWDING_SCORE * (hosts.count(host) - 1) + SAME_ZONE_CROWDING_SCORE * (
                zones.count(zone) - 1
            )
            self._crowding_cache[around] = found
        return found

    def _moves_of_swap(self, a: int, b: int, before: Sequence[int]) -> int:
        """Return how many more tokens would differ from `before` if the owners at `a` and `b` were swapped."""
        owners = self.owners
        now = (owners[a] != before[a]) + (owners[b] != before[b])
        return (owners[b] != before[a]) + (owners[a] != before[b]) - now

    def _swap_if_better(self, a: int, b: int, crowding_at_a: int) -> bool:
        owners = self.owners
        crowding = crowding_at_a + self._score_crowding(b)
        owners[a], owners[b] = owners[b], owners[a]
        if self._score_crowding(a) + self._score_crowding(b) < crowding:
            return True
        owners[a], owners[b] = owners[b], owners[a]
        return False


def _stable_random(step: int, number: int) -> float:
    """Return a pseudo-random number in [0, 1) that is the same on every machine."""
    mixed = (step * 0x9E3779B1 ^ number * 0x85EBCA77) & 0xFFFFFFFF
    mixed = (mixed ^ mixed >> 15) * 0x2C1B3C6D & 0xFFFFFFFF
    return (mixed ^ mixed >> 13) / 0x1_0000_0000
