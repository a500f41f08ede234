"""The Paxos proposer: one attempt, under one ballot, to decide the successor of the ring `base`.

The proposer sends `Prepare` until a majority of the voters has promised. It then sends `Accept` with the value that
those voters accepted under the highest ballot, or with its own if there is none. If another proposer's value is
decided, the caller must compute its change again on top of that ring.

An attempt that fails may still be completed by a later one that finds its votes. Its outcome is unknown until some ring
of that version is decided.

Refusals end an attempt only when a majority has become impossible. If one refusal ended it, one voter's promise to a
crashed proposer would waste a whole attempt. Lost messages are not resent; the caller starts a new attempt instead.
"""

from enum import IntEnum
from typing import Final

import msgspec

from quorate.base.members import Votes
from quorate.base.ports import Rng
from quorate.metadata.paxos.protocol import (
    NO_BALLOT,
    ROUND_MAX,
    Accept,
    Accepted,
    Assent,
    Ballot,
    Prepare,
    Promise,
    Reason,
    Refusal,
    Reply,
    RingValue,
    why_not_successor,
    why_ring_is_invalid,
)

CATCH_UPS_MAX: Final = 3
"""How often one attempt may send the ring `base` to a voter that reports having only an older ring."""
ATTEMPTS_MAX: Final = 24
"""The most attempts to decide one ring change. Together they take about a minute."""
ATTEMPT_TIMEOUT_MS: Final = 1_000.0
BACKOFF_MIN_MS: Final = 20.0
BACKOFF_MAX_MS: Final = 2_000.0

Outgoing = tuple[int, Prepare | Accept]
"""A message with its recipient. A message to the proposer's own node goes directly to the local acceptor."""


class AttemptEnd(IntEnum):
    """The ways in which an attempt to decide a ring can end."""

    DECIDED = 0
    """`Outcome.ring` was decided. It may be another proposer's value."""
    OUTBID = 1
    """Too many voters have promised a higher ballot, or abstain. Retry later, above `Outcome.highest`."""
    OUTDATED = 2
    """A voter has sent `Outcome.ring`, which is newer than `base`. The caller must adopt it, and recompute its
    change."""
    LATE = 3
    """Too few voters answered in time."""


class Outcome(msgspec.Struct, frozen=True):
    """The result of one attempt to decide a ring."""

    end: AttemptEnd
    highest: Ballot
    """The highest ballot that the attempt has seen, including its own."""
    ring: RingValue | None = None
    abstaining: tuple[int, ...] = ()
    """The voters that refused because they have lost the record of their votes."""


class Proposer:
    """One attempt to decide a ring. `outcome` is None while it is in progress."""

    def __init__(self, base: RingValue, votes: Votes, ballot: Ballot, value: RingValue, own: Accepted | None) -> None:
        """`own` is the vote of the proposer's own acceptor, which has already promised `ballot` durably."""
        assert ballot.member in base.voters and not why_not_successor(base, value)
        self.base = base
        """The ring whose successor this attempt proposes."""
        self._votes = votes
        self.ballot = ballot
        self.value = value
        """The proposed ring. If a voter's `Promise` reports an earlier vote, the ring of that vote replaces it."""
        self.outcome: Outcome | None = None
        self._promises: dict[int, Accepted | None] = {ballot.member: own}
        self._accepting_voters: list[int] | None = None
        """The voters that have accepted `value`. None during phase 1."""
        self._refusing_voters: list[int] = []
        self._abstainers: list[int] = []
        self._catch_ups_by_voter: dict[int, int] = {}
        self._highest_ballot = ballot

    def start(self) -> list[Outgoing]:
        messages: list[Outgoing] = [
            (voter, self._question(None)) for voter in self.base.voters if voter != self.ballot.member
        ]
        return messages + self._send_accept_on_majority()

    def on_reply(self, sender: int, reply: Reply) -> list[Outgoing]:
        """Handle a voter's reply, and return the messages to send. Late and duplicate replies are ignored. Check
        `outcome` afterwards."""
        if self.outcome is not None or sender not in self.base.voters or reply.ballot != self.ballot:
            return []
        if reply.base != self.base.id:
            return []
        if isinstance(reply, Refusal):
            return self._on_refusal(sender, reply)
        if isinstance(reply, Promise):
            if (
                self._accepting_voters is None
                and sender not in self._promises
                and self._is_possible_vote(reply.accepted)
            ):
                self._promises[sender] = reply.accepted
                return self._send_accept_on_majority()
        elif self._accepting_voters is not None and sender not in self._accepting_voters:
            assert isinstance(reply, Assent)
            self._accepting_voters.append(sender)
            if self._votes.is_majority(self._accepting_voters):
                self.outcome = Outcome(AttemptEnd.DECIDED, self._highest_ballot, self.value)
        return []

    @property
    def has_proposed(self) -> bool:
        """True once a value has been sent to the voters. Until then, the attempt cannot lead to a decision."""
        return self._accepting_voters is not None

    @property
    def awaits_votes(self) -> bool:
        """True while this attempt has sent `Accept` and is still waiting for votes."""
        return self._accepting_voters is not None and self.outcome is None

    def on_timeout(self) -> None:
        if self.outcome is None:
            self.outcome = Outcome(AttemptEnd.LATE, self._highest_ballot, abstaining=tuple(self._abstainers))

    def _send_accept_on_majority(self) -> list[Outgoing]:
        if not self._votes.is_majority(self._promises):
            return []
        self.value = chosen(self._promises, self.value)
        self._accepting_voters = []
        return [(voter, self._question(None)) for voter in self.base.voters]

    def _question(self, catch_up: RingValue | None) -> Prepare | Accept:
        """Build this attempt's request to a voter: `Prepare` in phase 1, and `Accept` in phase 2."""
        if self._accepting_voters is None:
            return Prepare(self.base.id, self.ballot, catch_up)
        return Accept(self.base.id, self.ballot, self.value, catch_up)

    def _is_possible_vote(self, accepted: Accepted | None) -> bool:
        """False if the earlier vote that a promise reports is impossible: its ballot is too high, or its ring
        invalid."""
        return accepted is None or (accepted.ballot < self.ballot and not why_not_successor(self.base, accepted.value))

    def _on_refusal(self, sender: int, refusal: Refusal) -> list[Outgoing]:
        if refusal.reason == Reason.BEHIND:
            sent = self._catch_ups_by_voter.get(sender, 0)
            if sent >= CATCH_UPS_MAX:
                return []
            self._catch_ups_by_voter[sender] = sent + 1
            return [(sender, self._question(self.base))]
        ring = refusal.ring
        if refusal.reason == Reason.OUTDATED and ring is not None:
            same_cluster = ring.cluster_id == self.base.cluster_id
            if same_cluster and ring.position > self.base.position and not why_ring_is_invalid(ring):
                self.outcome = Outcome(AttemptEnd.OUTDATED, self._highest_ballot, ring)
                return []
        if refusal.promised.round < ROUND_MAX:
            self._highest_ballot = max(self._highest_ballot, refusal.promised)
        if sender not in self._refusing_voters:
            self._refusing_voters.append(sender)
            if refusal.reason == Reason.ABSTAINS:
                self._abstainers.append(sender)
        if self._votes.blocks_majority(self._refusing_voters):
            self.outcome = Outcome(AttemptEnd.OUTBID, self._highest_ballot, abstaining=tuple(self._abstainers))
        return []


def chosen(promises: dict[int, Accepted | None], own: RingValue) -> RingValue:
    """Return the value to propose: the one accepted under the highest ballot in `promises`, or else `own`."""
    highest = NO_BALLOT
    value = own
    for accepted in promises.values():
        if accepted is not None and accepted.ballot > highest:
            highest, value = accepted.ballot, accepted.value
    return value


def retry_delay_ms(attempts: int, rng: Rng) -> float | None:
    """Return the delay after this many failed `attempts`, or None to give up.

    The delay is random within a range that doubles, so that one of two competing proposers soon has time to finish.
    """
    if attempts >= ATTEMPTS_MAX:
        return None
    span_ms = min(BACKOFF_MAX_MS, BACKOFF_MIN_MS * 2.0**attempts)
    return BACKOFF_MIN_MS + span_ms * rng.random()
