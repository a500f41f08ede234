"""What the `FairQueue` knows about each connection (`Seat`), and about each user (`Share`)."""

from collections import OrderedDict
from collections.abc import Callable
from enum import Enum
from typing import Final

from quorate.base.admission.presence import ALWAYS_PRESENT, Presence
from quorate.base.ports import Cancellable

Resume = Callable[[bool], None]
"""Ends a client's wait: with True if it may start, and with False if it is refused."""

_OVERDUE_MS: Final = 2_000.0


class ShareKind(Enum):
    """Which of a user's connections a share has. Outside a peak, all are ordinary."""

    ORDINARY = 0
    CROWD = 1
    SENT_AND_CLOSED = 2


class Share:
    """The usage of one user's connections of one kind, or of one ordinary connection without a user."""

    def __init__(self, user: str, kind: ShareKind) -> None:
        self.user = user
        self.kind = kind
        self.is_crowd = kind is ShareKind.CROWD
        self.weight = 1
        """The number of ordinary shares that this one counts as."""
        self.seat_count = 0
        self.started = 0
        """The requests that were started since the last tick."""
        self.earlier_usage = 0.0
        self.waiting: OrderedDict[Seat, Resume] = OrderedDict()
        self.is_in_heap = False
        self.has_backlog = False
        """True if several commands of this share were waiting when the last one joined the queue."""

    def usage(self) -> float:
        return self.earlier_usage + self.started

    def rank(self, now_ms: float) -> float:
        """Return the usage, or 0 after a long wait, so that a heavy client is not passed over until it is refused."""
        is_overdue = not self.is_crowd and now_ms - next(iter(self.waiting)).waiting_since_ms > _OVERDUE_MS
        return 0.0 if is_overdue else self.usage() / self.weight


class Seat:
    """One connection's state in the queue."""

    def __init__(self, presence: Presence = ALWAYS_PRESENT) -> None:
        self.presence = presence
        self.share = Share("", ShareKind.ORDINARY)
        self.address = ""
        """The client's IP address and port, for reports."""
        self.in_flight = 0
        self.is_overtaking = False
        self.allowance = 0
        """How many more commands the connection may start in this turn."""
        self.counted_at_tick = 0
        self.began_ms = 0.0
        """During a peak, when `in_flight` last rose from 0."""
        self.waiting_since_ms = 0.0
        self.deadline: Cancellable | None = None
        """The timer that ends the current wait, if the client has stated a time limit."""
        self.has_had_turn = False
        self.outwaited_ms = 0.0
        """The wait with which the client has last proved its patience."""
        self.has_left = False
        """True once the client has been counted as one that gave up."""
        self.is_closed = False
