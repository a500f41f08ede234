"""Assigns the partitions (tokens) to members: a deterministic function of the previous owners and the new members.

Tokens are dealt out by weight, as in the paper's strategy 3 (§6.2). Placing tokens by hash would let the members'
shares differ by tens of per cent, and a fresh layout for each change would move nearly all data.

1. Each member's *quota* is its share of the tokens by weight, rounded up or down.
2. Members above their quota, and members that leave, give up their surplus, spread evenly around the ring.
3. The freed tokens are dealt to the members below their quota (`layout`).
4. Tokens that sit too close to others on the same host are swapped.

Every member ends within one token of its fair share, and at most 5% more tokens move than necessary. If the members are
unchanged, so are the owners.
"""

from collections import Counter
from collections.abc import Mapping, Sequence

from quorate.base.errors import CallerError
from quorate.base.members import Member
from quorate.dynamo.ring.layout import UNOWNED, Layout
from quorate.dynamo.ring.validation import check_members, check_partitions, check_replicas

EXTRA_MOVES_PER_CENT = 5


def claim(previous: Sequence[int] | None, members: Sequence[Member], partitions: int, n: int) -> list[int]:
    """Return the member number that owns each of the `partitions`, laid out for `n` replicas.

    `previous` holds the owners in the previous ring, or None for a new cluster. Raises `CallerError` if these members
    cannot form a valid ring.
    """
    check_replicas(n)
    check_members(members)
    check_partitions(partitions, len(members))
    if previous is not None and len(previous) != partitions:
        raise CallerError(f"the cluster has {len(previous)} partitions, which cannot be changed to {partitions}")
    if previous is None:
        layout = Layout([UNOWNED] * partitions, members, n)
        layout.distribute_tokens(range(partitions), compute_token_quotas(members, partitions, {}))
        layout.reduce_crowding(None, 0)
        return layout.owners
    held = Counter(previous)
    quota = compute_token_quotas(members, partitions, held)
    given = surplus_tokens(previous, quota, n)
    owners = list(previous)
    for place in given:
        owners[place] = UNOWNED
    layout = Layout(owners, members, n)
    layout.distribute_tokens(given, {number: max(0, quota[number] - held[number]) for number in quota})
    layout.reduce_crowding(previous, len(given) * EXTRA_MOVES_PER_CENT // 100)
    return layout.owners


def compute_token_quotas(members: Sequence[Member], partitions: int, held: Mapping[int, int]) -> dict[int, int]:
    """Return how many tokens each member should own: its share by weight, rounded so that all sum to `partitions`.

    `held` counts each member's current tokens. To move less data, shares are rounded up first for the members that
    would otherwise lose a token.
    """
    weight = sum(member.weight for member in members)
    quota = {member.number: partitions * member.weight // weight for member in members}
    remainder = {member.number: partitions * member.weight % weight for member in members}
    fractional = [number for number in quota if remainder[number]]
    fractional.sort(key=lambda number: (held.get(number, 0) <= quota[number], -remainder[number], number))
    for number in fractional[: partitions - sum(quota.values())]:
        quota[number] += 1
    return quota


def surplus_tokens(previous: Sequence[int], quota: Mapping[int, int], n: int) -> list[int]:
    """Return the tokens that must change owner to bring every member down to its quota, ascending.

    Most of them go to the same new member, so they are spread evenly around the ring, at least `n` apart if possible.
    """
    held = Counter(previous)
    surplus = {number: held[number] - quota.get(number, 0) for number in sorted(held)}
    given = [place for place, owner in enumerate(previous) if surplus[owner] == held[owner]]
    partly = {number: count for number, count in surplus.items() if 0 < count < held[number]}
    given += _choose_tokens_evenly(previous, partly, held, n)
    return sorted(given)


def _choose_tokens_evenly(
    previous: Sequence[int], surplus: Mapping[int, int], held: Mapping[int, int], n: int
) -> list[int]:
    """Choose `surplus[m]` tokens of each member m: divide the ring into equal arcs, and take one token from each."""
    left = dict(surplus)
    overdue = dict.fromkeys(surplus, 0.0)
    arcs = sum(surplus.values())
    size = len(previous)
    given: list[int] = []
    for arc in range(arcs):
        places = [place for place in range(arc * size // arcs, (arc + 1) * size // arcs) if previous[place] in left]
        for place in places:
            overdue[previous[place]] += surplus[previous[place]] / held[previous[place]]
        candidates = [place for place in places if left[previous[place]]]
        if candidates:
            apart = given[-1] + n if given else 0
            best = min((place < apart, -overdue[previous[place]], place) for place in candidates)[2]
            given.append(best)
            left[previous[best]] -= 1
            overdue[previous[best]] -= 1
    chosen = set(given)
    for owner, count in left.items():
        rest = [place for place in range(size) if previous[place] == owner and place not in chosen]
        given += [rest[index * len(rest) // count] for index in range(count)]
    return given
