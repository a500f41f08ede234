"""The durable state of the ring's Paxos, and the replies that must wait for it.

If a vote left the node before it was on disk, a crash could undo it, and a version could be decided twice. So the Paxos
classes wrap each reply in a `HeldReply`, which releases the reply only after the state behind it is saved.

The newest ring and the votes on its successor are saved as one value, so a crash cannot separate them. The saved ring
is never replaced by an older one. While the ring stays the same, the promised ballot never decreases.
"""

from enum import IntEnum

import msgspec
from msgspec.structs import replace

from quorate.metadata.paxos.protocol import NO_BALLOT, Accepted, Ballot, RingValue


class Memory(IntEnum):
    """How much a node remembers of its Paxos votes. After a loss of its disk, it must not assume that it cast none."""

    WHOLE = 0
    LOST = 1
    """The node may have forgotten votes on any ring. It does not vote until it has found the current ring
    (`recovery`)."""
    ABSTAINING = 2
    """The node may have lost its vote on the next ring, but cannot have voted on a later one. It abstains until the
    next ring is decided."""
    RECOVERED = 3
    """The node once lost its votes, but has recovered and may vote. It becomes LOST again if it adopts a ring from
    `quorate force` that may predate the loss, because it may have voted on that ring (`voting_rights`)."""
    FOUNDING = 4
    """The node and all other voters started empty, so the cluster seems new, and the node may vote. If a ring arrives
    that skips a version, the cluster was not new, and the node becomes LOST."""


class LedgerState(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """What the ring's Paxos keeps on disk.

    `memory` is a `Memory`. It starts as LOST in a store that was restored from a backup, and in an empty store unless
    the member itself is new. If a restore is only suspected, `doubted` is set until the peers confirm it or rule it out
    (`node.admin.peers.known_incarnations`).
    """

    ring: RingValue
    memory: int
    """A `Memory` value: how much this node remembers of its votes."""
    promised: Ballot = NO_BALLOT
    """The highest ballot that this node has promised for the next ring."""
    accepted: Accepted | None = None
    younger_from: int = 0
    """A ring version that this node reached after it lost its votes. A ring that `quorate force` derives from this
    version or a later one is newer than the loss, so the node cannot have forgotten a vote on it (`voting_rights`). 0
    if no such version is known."""
    doubted: bool = False
    """True if this state may have been restored from a backup, and so lack votes. The node then does not vote."""
    wiped: bool = False
    """True if the store started empty in an existing cluster, and no member with data has answered yet. This keeps
    several such members from concluding that they are a new cluster."""


def with_votes_lost(state: LedgerState) -> LedgerState:
    """Return `state` for a store that was restored from a backup: it keeps its ring and its promise, but drops its
    vote.

    Recovery waits until no other voter holds a vote. The vote is dropped because otherwise, if all members were
    restored, they would wait for each other forever.
    """
    return replace(state, memory=Memory.LOST, accepted=None, younger_from=0, doubted=False)


class Ledger:
    """Tracks the current state (`now`), and the state that would survive a crash (`durable`)."""

    def __init__(self, saved: LedgerState) -> None:
        self.now = saved
        """The current state, which may not be on disk yet."""
        self.durable = saved
        self.serial = self.durable_serial = 0
        """The number of state changes up to `now` (`serial`), and up to `durable` (`durable_serial`)."""

    def change(self, state: LedgerState) -> None:
        """Make `state` the current state. It is not durable yet."""
        before = self.now
        assert state.ring.position >= before.ring.position, "a decided ring is never forgotten"
        assert state.ring.position > before.ring.position or state.promised >= before.promised, "nor is a promise"
        if state != before:
            self.now = state
            self.serial += 1

    def hold[T](self, reply: T) -> HeldReply[T]:
        """Wrap a `reply` that may be sent only when the current state is durable."""
        return HeldReply(self, reply, self.serial)

    def free[T](self, reply: T) -> HeldReply[T]:
        """Wrap a `reply` that may be sent without a sync, because it promises nothing that a crash could undo."""
        return HeldReply(self, reply, 0)


class HeldReply[T]:
    """A reply that may be sent only once the state that it reports is on disk.

    Call `state_to_sync`, sync the state that it returns, and then get the reply from `saved`.

    If the sync fails, the node cannot tell which promises are on disk. It must not vote again until it has restarted.
    """

    def __init__(self, ledger: Ledger, reply: T, serial: int) -> None:
        self._ledger = ledger
        self._reply = reply
        self._required_serial = serial
        self._state: LedgerState | None = None
        self._syncing_serial = 0

    def state_to_sync(self) -> LedgerState | None:
        """Return the state to sync before calling `saved`, or None if the reply's state is durable already.

        This is always the newest state, so a late write cannot overwrite a newer one.
        """
        if self._required_serial <= self._ledger.durable_serial:
            self._syncing_serial = self._required_serial
            return None
        self._state, self._syncing_serial = self._ledger.now, self._ledger.serial
        return self._state

    def saved(self) -> T:
        """Note that the state from `state_to_sync` is durable, and return the reply."""
        assert self._syncing_serial >= self._required_serial, (
            "the state was not even taken, so it cannot have been saved"
        )
        if self._state is not None and self._syncing_serial > self._ledger.durable_serial:
            self._ledger.durable, self._ledger.durable_serial = self._state, self._syncing_serial
        return self._reply
