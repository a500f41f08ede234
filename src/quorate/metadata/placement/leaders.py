"""Chooses which replica of a group should lead it."""

from __future__ import annotations


def in_leader_order(voters: tuple[int, ...]) -> tuple[int, ...]:
    """The order in which the voters lead. It depends only on the group, and gives neighbouring groups other leaders."""
    first = sum(voters) % len(voters)
    return voters[first:] + voters[:first]
