"""Decides whether a member that once lost its votes may vote after it adopts a newer ring.

The member recovered at a ring B, and nothing after B was decided before its loss (`recovery`). So it cannot have voted
on top of any ring that is *decided* later.

A *forced* ring F is different, because one member makes it alone. It may predate the loss, and the member may have
voted on top of it. Treating every forced ring that way would not work either: all founders start without a memory, and
could never vote after a force.

But F's version is `FORCED_VERSIONS` above that of the ring it was forced on, its *base*. F is younger than the loss in
two cases:

- Its base is later than B, because that base was decided after the loss.
- Its base is B, and all voters of B were at B after the loss. The member that forced F would have answered with F. Had
  it been wiped too, the members that F gave up could not have answered: the operator has declared them lost.

If F ends a chain of forced rings that the member never saw, its version gives the first one's base plus the number of
rings decided since. That suffices. Let D be the first of those decided rings. A majority of the survivors voted for D,
which cannot have happened before the loss, or fewer than ⌈n/2⌉ voters would have been blank at B. So D, and therefore
F, is younger than the loss. If there is no D, the two cases apply to the first base. If the version implies a base
before B, the member is LOST.

By induction, a member that may vote at F may also vote at any ring forced on top of F or a later ring.

The second case also applies to a member that stays LOST because too few others remember. So an operator can unblock a
stuck forced plan by forcing once more.
"""

from __future__ import annotations

from msgspec.structs import replace

from quorate.node.membership.paxos.ledger import LedgerState, Memory
from quorate.node.membership.paxos.protocol import RingValue
from quorate.node.membership.paxos.recovery import RecoveryRound
from quorate.node.membership.plans.stages import FORCED_VERSIONS


def adopted(state: LedgerState, ring: RingValue) -> LedgerState:
    """Return the Paxos state after adopting the newer `ring`: no votes, and the right to vote as derived above."""
    memory, known = Memory(state.memory), state.ring
    assert ring.position > known.position
    if memory is Memory.WHOLE:
        return LedgerState(ring, memory)
    if ring.forced > known.forced:
        return recovered_by_force(ring) if _is_younger(state, ring) else LedgerState(ring, Memory.LOST)
    if memory is Memory.LOST or (memory is Memory.FOUNDING and ring.version > known.version + 1):
        return LedgerState(ring, Memory.LOST)
    return LedgerState(ring, Memory.RECOVERED, younger_from=_younger_from(state))


def forced(state: LedgerState, ring: RingValue) -> LedgerState:
    """Return the Paxos state after this member forces `ring`. The ring is new, so it cannot have voted on it."""
    memory = Memory(state.memory)
    return LedgerState(ring, memory) if memory is Memory.WHOLE else recovered_by_force(ring)


def recovered_by_force(ring: RingValue) -> LedgerState:
    """Return the Paxos state of a member whose forced `ring` is known to postdate its loss of votes."""
    return LedgerState(ring, Memory.RECOVERED, younger_from=ring.version)


def recovered(state: LedgerState, recovery: RecoveryRound) -> LedgerState:
    """Return the ledger of a LOST or ABSTAINING member after a `recovery` round that has a result."""
    ring, memory = state.ring, recovery.memory
    assert recovery.base.id == ring.id and state.memory in (Memory.LOST, Memory.ABSTAINING)
    return replace(
        state,
        memory=state.memory if memory is None else memory,
        promised=max(state.promised, recovery.promised),
        younger_from=ring.version if recovery.all_stand else state.younger_from,
    )


def _younger_from(state: LedgerState) -> int:
    """Return `state.younger_from` for a member that is not LOST, with a safe value if the ledger has none.

    It has none if the member abstains, or if an older release wrote it. The member then recovered at the current ring
    at the latest. For a FOUNDING member, all voters have answered at this ring.
    """
    return state.younger_from or state.ring.version + (state.memory != Memory.FOUNDING)


def _is_younger(state: LedgerState, ring: RingValue) -> bool:
    """True if the forced `ring` was provably made after this member lost its votes."""
    known = state.ring
    base_version = ring.version - (ring.forced - known.forced) * FORCED_VERSIONS
    if state.memory == Memory.LOST:
        return base_version == known.version == state.younger_from
    if state.memory == Memory.FOUNDING and base_version > known.version + 1:
        return False  # A version was skipped, so the cluster was not new after all.
    return base_version >= _younger_from(state)
