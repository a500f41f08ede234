"""Decides whether a member that once lost the record of its Paxos votes may vote after it adopts a newer ring.

The member may vote on a ring's successor only if that ring was made after the loss. Otherwise it may have voted on that
successor already. Say that it recovered at ring B. No ring after B was decided before the loss (`recovery`), so every
later *decided* ring is safe.

A *forced* ring F, which `quorate force` makes on one member without a vote, may predate the loss. But the member cannot
distrust all forced rings. The founders of a cluster start empty too, and could then never vote after a force.

F's version is `FORCED_VERSION_JUMP` above that of the ring from which it was made, its *base*. So the member can
compute the base. F was made after the loss in two cases:

- The base is later than B, and so was itself decided after the loss.
- The base is B, and all voters of B answered from B after the loss. If F had existed, the member that forced it would
  have answered with F. If that member had lost its disk too, the members that F removed could still not have answered,
  because the operator has declared them lost.

F may end a chain of forced rings that the member never saw. The computed base is then the first one's base, plus the
number of rings decided since. That suffices. Let D be the first of those decided rings. A majority of the survivors
voted for D. They did so after the loss, or the voters that were blank at B would have had under half of the votes. So
D, and therefore F, was made after the loss. If there is no D, the two cases apply to the first base. If the computed
base is before B, the member is LOST: it must recover again.

By induction, a member that may vote at F may also vote at any ring forced on top of F or a later ring.

The second case also applies to a member that stays LOST because too few others remember their votes. So if the change
begun by a force is stuck, the operator can unblock it by forcing once more.
"""

from msgspec.structs import replace

from quorate.metadata.paxos.ledger import LedgerState, Memory
from quorate.metadata.paxos.protocol import RingValue
from quorate.metadata.paxos.recovery import RecoveryRound
from quorate.metadata.placement.stages import FORCED_VERSION_JUMP


def state_after_adoption(state: LedgerState, ring: RingValue) -> LedgerState:
    """Return the Paxos state after adopting the newer `ring`. The result's `memory` says whether the member may
    vote."""
    memory, known = Memory(state.memory), state.ring
    assert ring.position > known.position
    if memory is Memory.WHOLE:
        return LedgerState(ring, memory)
    if ring.forced > known.forced:
        return (
            state_after_forced_recovery(ring) if _was_forced_after_loss(state, ring) else LedgerState(ring, Memory.LOST)
        )
    if memory is Memory.LOST or (memory is Memory.FOUNDING and ring.version > known.version + 1):
        return LedgerState(ring, Memory.LOST)
    return LedgerState(ring, Memory.RECOVERED, younger_from=_younger_from(state))


def state_after_force(state: LedgerState, ring: RingValue) -> LedgerState:
    """Return the Paxos state after `quorate force` has made `ring` on this member. The ring is new, so the member
    cannot have forgotten a vote on it."""
    memory = Memory(state.memory)
    return LedgerState(ring, memory) if memory is Memory.WHOLE else state_after_forced_recovery(ring)


def state_after_forced_recovery(ring: RingValue) -> LedgerState:
    """Return the Paxos state of a member that may vote, because the forced `ring` was made after it lost its votes."""
    return LedgerState(ring, Memory.RECOVERED, younger_from=ring.version)


def state_after_recovery(state: LedgerState, recovery: RecoveryRound) -> LedgerState:
    """Return the Paxos state of a member that lost its votes, updated with the other voters' answers in `recovery`."""
    ring, memory = state.ring, recovery.memory
    assert recovery.base.id == ring.id and state.memory in (Memory.LOST, Memory.ABSTAINING)
    return replace(
        state,
        memory=state.memory if memory is None else memory,
        promised=max(state.promised, recovery.promised),
        younger_from=ring.version if recovery.all_are_quiet else state.younger_from,
    )


def _younger_from(state: LedgerState) -> int:
    """Return the lowest base version that proves that a forced ring was made after this member lost its votes.

    If `state.younger_from` is not set (the member abstains, or an older release stored the state), that is the version
    after the member's current ring. For the founder of a new cluster it is the current version, because all voters have
    reported that they are at it.
    """
    return state.younger_from or state.ring.version + (state.memory != Memory.FOUNDING)


def _was_forced_after_loss(state: LedgerState, ring: RingValue) -> bool:
    """True if the forced `ring` was provably made after this member lost its votes."""
    known = state.ring
    base_version = ring.version - (ring.forced - known.forced) * FORCED_VERSION_JUMP
    if state.memory == Memory.LOST:
        return base_version == known.version == state.younger_from
    if state.memory == Memory.FOUNDING and base_version > known.version + 1:
        # This member assumed that the cluster was new, but the forced ring's base version is too high for a new
        # cluster. So the member may have voted before.
        return False
    return base_version >= _younger_from(state)
