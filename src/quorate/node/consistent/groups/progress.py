"""A leader's view of one follower: what it has sent, what the follower has confirmed, and how to send to it next.

Entries are numbered by their place in the log, and rounds by their *serial*. A `Progress` lasts for one term.

    REPLICATING --refusal--> PROBING --refusal--> BACKING_OFF
         ^                      |                      |
         +------------------acceptance-----------------+
"""

from enum import Enum, auto
from typing import Final

from quorate.dynamo.quorum.messages import ForwardReply
from quorate.replica.consensus.messages import Accepted

RESPONSIVE_MS: Final = 250.0
"""For this long after a follower has accepted a message, the leader sends it the replies to its forwarded requests
along with the entries. Checkpoints renew the period.
"""
READ_ONLY_MS: Final = 1_000.0
"""For this long after a follower has reported a full disk, the leader sends it no new records."""
_BACKOFF_STEP_MS: Final = 10.0
_BACKOFF_MAX_MS: Final = 100.0


class State(Enum):
    REPLICATING = auto()
    """The follower's log is assumed to end at `sent`. New entries follow without waiting for its answers."""
    PROBING = auto()
    """The follower has refused an entry, so the leader has gone back to the end that it reported. It gets no early
    replies, because it may refuse their entries too."""
    BACKING_OFF = auto()
    """The follower has refused again, probably because it is fetching pages. The leader pauses between messages."""


class Progress:
    """Fields that say what was sent are hopes, and go back when a message is lost. Only confirmed ones count towards a
    majority."""

    def __init__(self, number: int) -> None:
        self.number: Final = number
        self.state = State.REPLICATING
        self.backoff_ms = 0.0
        """The pause in BACKING_OFF. It grows with each refusal in a row, and is 0 exactly in REPLICATING."""
        self.restarted_serial = 0
        """The round in which the leader last went back. A refusal of an earlier round is outdated, and is ignored."""

        # Confirmed by the follower. None of these ever decreases.
        self.end = 0
        """The follower's log equals the leader's up to this entry."""
        self.serial = 0
        """The latest round that it has answered, and so the latest in which it is known to have followed this term."""
        self.synced = 0
        """It has synced its log up to this entry."""
        self.applied = 0
        """It has applied the entries up to this one to its storage, and synced that."""

        # Sent by the leader.
        self.sent = 0
        """The next `Accept` continues after this entry. It is never beyond the leader's last."""
        self.asked_to_sync = 0
        """The follower was asked to sync up to this entry, which is at most `sent`. 0 makes the leader ask again."""
        self.sent_serial = 0
        """The latest round that it was asked to answer. It owes an answer while `serial` is lower."""
        self.sent_ms = 0.0
        """When it was last asked to answer."""
        self.updated_ms = 0.0
        """When it was last sent any `Accept`. Never before `sent_ms`."""
        self.sent_stable = 0
        """The tail's `stable` in that `Accept`."""
        self.sent_floor = 0
        """The tail's floor in that `Accept`."""

        # Owed to the follower's clients.
        self.wanted = 0
        """Readers on the follower wait for this entry to become stable. They have been told once `sent_stable` has
        reached it."""
        self.replies: list[ForwardReply] = []
        """The early replies for the next `Accept`. They are sent at most once, and never after their entry."""

        # Periods that end without a message, in any state.
        self.eager_until_ms = 0.0
        """Until then, the follower gets each entry immediately, even if a majority does not need it."""
        self.responsive_until_ms = 0.0
        """Until then, it may get early replies."""
        self.read_only_until_ms = 0.0
        """Until then, it gets no entry of this term but the first. 0 if it has never reported a full disk."""

    def on_accepted(self, message: Accepted, now_ms: float) -> None:
        self.state = State.REPLICATING
        self.backoff_ms = 0.0
        self.serial = max(self.serial, message.serial)
        self.end = max(self.end, message.last.step)
        self.synced = max(self.synced, message.synced)
        self.applied = max(self.applied, message.applied)
        self.responsive_until_ms = now_ms + RESPONSIVE_MS
        if message.is_read_only:
            if self.read_only_until_ms <= now_ms:
                self.read_only_until_ms = now_ms + READ_ONLY_MS
            self._go_back_to(self.end)

    def on_refused(self, shared_entry: int, serial: int) -> None:
        """Go back to `shared_entry`, the last that both logs are known to have. The round `serial` resends the rest."""
        self.state = State.PROBING if self.state is State.REPLICATING else State.BACKING_OFF
        self.backoff_ms = min(self.backoff_ms + _BACKOFF_STEP_MS, _BACKOFF_MAX_MS)
        self.restarted_serial = serial
        self._go_back_to(shared_entry)

    def _go_back_to(self, entry: int) -> None:
        self.sent = entry
        self.asked_to_sync = 0
