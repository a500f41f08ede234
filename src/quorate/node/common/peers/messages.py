"""The messages about clocks, and about forwarded and indirect requests."""

from typing import Annotated

from msgspec import Meta

from quorate.base.ranges import (
    Count,
    Number,
    WaitMs,
)
from quorate.dynamo.quorum.messages import Conflict, ForwardReply, Read, ReadReply, Write, WriteReply
from quorate.dynamo.versions.record import record_of_peer
from quorate.net.checks import Checks
from quorate.net.messages import LIGHT_BYTES, PeerMessage, PeerReply


class ForwardInquiry(PeerMessage, frozen=True, tag=27):
    """Asks for the result of the write `id`, which was forwarded `age_ms` ago on a connection that has ended
    (`node.common.requests.inquiries`). Since level 12."""

    id: Count
    age_ms: Count

    replies = (ForwardReply,)


class WaitingReply(PeerReply, frozen=True, tag=169):
    """The writes of a `WaitingAsk` whose clients still wait."""

    numbers: Annotated[list[Count], Meta(max_length=1 << 16)]
    left_ms: Annotated[list[WaitMs], Meta(max_length=1 << 16)]
    """What is left of each one's time limit."""


class WaitingAsk(PeerMessage, frozen=True, tag=168):
    """Asks the sender of forwarded writes about their clients (`node.common.peers.waiting_clients`)."""

    id: Count
    numbers: Annotated[list[Count], Meta(max_length=1 << 16)]
    """The request ids with which the writes were forwarded."""

    replies = (WaitingReply,)


class IndirectReply(PeerReply, frozen=True, tag=181):
    """The replica's `answer` to an `IndirectRequest`, or None if the intermediary does not reach it either."""

    answer: ReadReply | WriteReply | Conflict | None


class IndirectRequest(PeerMessage, frozen=True, tag=180):
    """Asks a node to pass `request` on to `replica` (`node.common.peers.indirect_requests`). Since level 15."""

    id: Count
    replica: Number
    request: Read | Write

    replies = (IndirectReply,)

    def weigh(self) -> int:
        """Return an upper bound on the size of the encoded message, in bytes."""
        return LIGHT_BYTES + (len(self.request.body) if isinstance(self.request, Write) else 0)

    def check(self, checks: Checks) -> None:
        """Check what the replica would, or it would blame the intermediary."""
        checks.key_of(self.request)
        if isinstance(self.request, Write):
            record_of_peer(self.request.body)


class RefusalsReply(PeerReply, frozen=True, tag=197):
    """The attempts that the sender has refused, as one bit for each."""

    attempts: Count


class RefusalsAsk(PeerMessage, frozen=True, tag=196):
    """Asks which attempts at a request the receiver has refused (`node.common.requests.refusals`). Since level 16."""

    id: Count
    request: Annotated[bytes, Meta(max_length=16)]

    replies = (RefusalsReply,)


class ClockAsk(PeerMessage, frozen=True, tag=63):
    """Reports the sender's system clock, and asks for a `ClockReading`."""

    wall_ms: Count


class ClockReading(PeerMessage, frozen=True, tag=64):
    """The sender's system clock when it received a `ClockAsk`."""

    wall_ms: Count
