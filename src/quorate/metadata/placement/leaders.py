"""Chooses the leader among the replicas that run consensus for a `conflicts=none` bucket."""

from __future__ import annotations


def in_leader_order(voters: tuple[int, ...]) -> tuple[int, ...]:
    """Return `voters` in their order of preference as leader.

    The order depends only on the voters. It is rotated, so that overlapping groups tend to get different leaders.
    """
    first = sum(voters) % len(voters)
    return voters[first:] + voters[:first]
