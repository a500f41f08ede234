"""Decides when a voter may take the lead from another. Safety never depends on these rules.

A late reply does not show that the leader has failed: it may be overloaded, or this node may be the slow one. A new
leader would help in neither case. So a voter replaces a connected leader only in these cases:

- The leader has sent nothing for `LEADER_SILENCE_MS`, or longer under load, while this node itself ran without a stall.
- The leader refuses work, or makes no progress while a request waits. A voter that has itself lost the lead first waits
  (*backs off*), twice as long after each loss. One that has lately been sick or far leaves this to a fit voter.
- The voter comes first in the group, and has been healthy for `RETAKE_LEAD_AFTER_MS`. That keeps the leaders spread
  evenly. In the default bucket's group, the master of Sentinel clients comes first, if there is one.
- Another voter asks it to take over, because that one is stopping, is sick or far away, or cannot reach the leader.

Raft's round of pre-votes is not used. A voter that has lost its link to the leader sends its requests to another voter,
which relays them while the leader answers.
"""

from math import inf
from typing import Final

from quorate.base.limits import PEER_SILENCE_TIMEOUT_MS
from quorate.node.common.context import NodeContext
from quorate.replica.consensus.messages import Accept
from quorate.replica.consensus.tail import Tail, is_same_term

LEADER_SILENCE_MS: Final = 300.0
RETAKE_LEAD_AFTER_MS: Final = 5_000.0
BACKOFF_MS: Final = 500.0
BACKOFF_FACTOR_MAX: Final = 16
CHURN_BACKOFF_FACTOR: Final = 4
BUSY_IN_FLIGHT_MIN: Final = 16
SILENCE_AT_PEAK_MS: Final = 1_000.0
SILENCE_LATENCY_FACTOR: Final = 4
BACKOFF_RESET_MS: Final = 120_000.0
"""A voter's backoff is reset once this long has passed since it last lost the lead."""


class Election:
    """Tracks whether a group's leader still works, and whether this voter is fit to replace it."""

    def __init__(self, node: NodeContext, tail: Tail) -> None:
        self._peers = node.peers
        self._ports = node.ports
        self._load = node.load
        self._sync_timer = node.storage.sync_timer
        self._tail = tail
        self._last_prompt_message_ms = self._deposed_ms = float("-inf")
        """`_last_prompt_message_ms` is when a leader's message last arrived without delay, and `_deposed_ms` when this
        voter last lost the lead.
        """
        self._backoff_factor = 1
        self._last_stable_entry = 0
        self._is_idle = True
        """True if all entries were stable after the leader's last message."""
        self._last_progress_ms = float("-inf")
        self._silence_ms_min = LEADER_SILENCE_MS
        """Set with each message of the leader, because its silence makes clients give up too."""

    def on_new_leader(self) -> None:
        self._last_prompt_message_ms = self._last_progress_ms = self._ports.clock.monotonic_ms()

    def on_accept(self, message: Accept, age_ms: float) -> None:
        """Note a message from the leader. New entries alone do not count as progress, because a leader that receives no
        acknowledgements still sends them. The first after an idle time does, because none was due until then."""
        now_ms = self._ports.clock.monotonic_ms()
        self._silence_ms_min = SILENCE_AT_PEAK_MS if self._load.queue.timeout_ms < inf else LEADER_SILENCE_MS
        if age_ms < LEADER_SILENCE_MS or age_ms < self._silence_ms():
            self._last_prompt_message_ms = now_ms
        was_idle = self._is_idle
        self._is_idle = self._tail.last.step <= message.stable
        has_advanced = message.stable != self._last_stable_entry or bool(message.early_replies)
        if has_advanced or not self._tail.entries or (was_idle and not self._is_idle):
            self._last_stable_entry, self._last_progress_ms = message.stable, now_ms

    def _silence_ms(self) -> float:
        """How long the leader may be silent before it counts as stopped. Under load, the limit grows with the time that
        the leader's replies take."""
        least_ms = self._silence_ms_min if self._load.queue.timeout_ms < inf else LEADER_SILENCE_MS
        if self._load.in_flight < BUSY_IN_FLIGHT_MIN and not self._load.queue.is_full():
            return least_ms
        detector, leader = self._peers.detector, self._tail.promised.proposer
        usual_ms = detector.latency_ms(leader) - self._peers.patience_ms((leader,))
        return min(max(least_ms, SILENCE_LATENCY_FACTOR * usual_ms), float(PEER_SILENCE_TIMEOUT_MS))

    def is_leader_stuck(self, waited_ms: float = inf) -> bool:
        """True if the group's log has made no progress for too long, even if the leader still sends messages.

        An idle log makes none either, so then only the time counts for which a request has `waited_ms`. The time
        that this voter's own syncs take does not count, because it would lead no faster.
        """
        patience_ms = self._silence_ms() + self._peers.patience_ms(self._tail.voters)
        stuck_ms = self._ports.clock.monotonic_ms() - self._last_progress_ms
        return (
            min(stuck_ms, waited_ms) if self._is_idle else stuck_ms
        ) > 2 * patience_ms + self._sync_timer.patience_ms

    def has_stuck_entries(self) -> bool:
        return bool(self._tail.entries) and self.is_leader_stuck()

    def on_deposed(self) -> None:
        """Note that this voter has lost the lead. Its backoff doubles if that has also happened recently."""
        now_ms = self._ports.clock.monotonic_ms()
        was_calm = now_ms - self._deposed_ms > BACKOFF_RESET_MS
        self._backoff_factor = 1 if was_calm else min(2 * self._backoff_factor, BACKOFF_FACTOR_MAX)
        self._deposed_ms = now_ms

    def has_stalled_within(self, period_ms: float) -> bool:
        return self._peers.detector.ms_since_last_stall(self._ports.clock.monotonic_ms()) < period_ms

    def leader_answers(self) -> bool:
        """True if another voter leads, and this one has no evidence that it has stopped."""
        peers, voters, leader = self._peers, self._tail.voters, self._tail.promised.proposer
        if leader == self._ports.number or leader not in voters or not peers.connected(leader):
            return False
        now_ms, heard_ms = self._ports.clock.monotonic_ms(), self._last_prompt_message_ms
        # Count any traffic from the leader as a sign of life, unless the leader is suspected. If this voter suspects
        # most of the others, or has lately been sick or far, count it anyway: this voter is probably the slow one. Do
        # so too while the lead keeps changing: under the load of retries, every leader is soon suspected.
        backoff_ms = self._backoff_factor * BACKOFF_MS
        is_churning = self._backoff_factor >= CHURN_BACKOFF_FACTOR and now_ms - self._deposed_ms < backoff_ms
        if is_churning or peers.usable(leader) or self._may_be_slow():
            heard_ms = max(heard_ms, self._ports.transport.heard_ms(leader))
        timeout_ms = max(
            self._silence_ms(), 0.0 if now_ms - self._deposed_ms > BACKOFF_RESET_MS else 2 * LEADER_SILENCE_MS
        )
        return now_ms - heard_ms < timeout_ms + peers.patience_ms((leader,)) or self.has_stalled_within(timeout_ms)

    def _may_be_slow(self) -> bool:
        voters = self._tail.voters
        return 2 * sum([self._peers.usable(voter) for voter in voters]) <= len(voters) or self._has_fitter_follower()

    def is_backing_off(self) -> bool:
        """True if this voter has just stalled or lost the lead, or if another is fitter. It must then not take over,
        even from a leader that refuses work.
        """
        has_just_lost = self._ports.clock.monotonic_ms() - self._deposed_ms < self._backoff_factor * BACKOFF_MS
        is_in_doubt = has_just_lost or self.has_stalled_within(2 * LEADER_SILENCE_MS) or self._has_fitter_follower()
        return is_in_doubt and self.leader_answers()

    def _has_fitter_follower(self) -> bool:
        """True if this voter has lately been sick or far, and another follower has not. A relapse looks like a stuck
        leader."""
        peers, leader = self._peers, self._tail.promised.proposer
        if peers.is_fit_to_lead(self._ports.number):
            return False
        return any(one != leader and peers.usable(one) and peers.is_fit_to_lead(one) for one in self._tail.voters)

    def may_take_back(self, term_ms: float) -> bool:
        """True if this voter is fit to replace the working leader whose term began at `term_ms`."""
        tail, wait_ms = self._tail, self._backoff_factor * RETAKE_LEAD_AFTER_MS
        calm_since_ms = self._ports.clock.monotonic_ms() - wait_ms
        if term_ms >= calm_since_ms or self.has_stalled_within(wait_ms):
            return False
        if not self._peers.is_fit_to_lead(self._ports.number):
            return False
        if self._peers.has_connected_since(tail.promised.proposer, calm_since_ms):
            return False
        is_overloaded = self._load.queue.timeout_ms < inf or self._silence_ms() > LEADER_SILENCE_MS
        return (
            not is_overloaded and is_same_term(tail.last, tail.promised) and all(map(self._peers.usable, tail.voters))
        )
