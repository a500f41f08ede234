"""The interfaces between a node's pub/sub (`node.queries.channels`) and its Redis front end."""

from collections.abc import Callable, Mapping, Sequence, Sized
from typing import Final, Protocol

CHANNEL: Final = 0
"""The kind of a subscription to one channel (SUBSCRIBE)."""
PATTERN: Final = 1
"""The kind of a subscription to a pattern (PSUBSCRIBE)."""
SHARDED: Final = 2
"""The kind of a subscription to a sharded channel (SSUBSCRIBE)."""

Subject = tuple[int, bytes]
"""The kind of a subscription, and its channel or pattern."""
Counts = dict[int, int]
"""The number of a channel's subscribers on each member."""


def add_up(counts: Counts, members: Sequence[int] | None) -> int:
    """Return the number of subscribers on `members`, or on all members if that is None."""
    return sum(counts.values() if members is None else [counts.get(member, 0) for member in members])


def subject_of(channel: bytes, sharded: bool) -> Subject:
    return SHARDED if sharded else CHANNEL, channel


class PatternSet(Protocol):
    def add(self, pattern: bytes) -> None: ...

    def discard(self, pattern: bytes) -> None: ...

    def matching_patterns(self, channel: bytes) -> list[bytes]: ...


class Channels(Protocol):
    """Connects this node's publishers and subscribers with those of the other nodes."""

    def on_change(self, kind: int, name: bytes) -> None:
        """Note that a channel or pattern has gained or lost a subscriber on this node."""

    def when_registered(self, reply: Callable[[], None]) -> None:
        """Call `reply` once all reachable nodes send the messages for this node's current subscriptions."""

    def publish(self, subject: Subject, message: bytes, reply: Callable[[Counts], None]) -> None:
        """Send a message after all earlier ones, and then reply with its subscribers on other nodes."""

    def count(self, subject: Subject, reply: Callable[[Counts], None]) -> None:
        """Reply with a channel's subscribers on other nodes: immediately, if this node knows it."""


class LocalSubscriptions(Protocol):
    """The subscriptions of this node's clients."""

    @property
    def subscribers(self) -> Sequence[Mapping[bytes, Sized]]:
        """The subscribers of each channel or pattern, indexed by kind."""

    def use_channels(self, channels: Channels) -> None:
        """Called when the front end attaches to its node."""

    def new_patterns(self) -> PatternSet: ...

    def count(self, channel: bytes, sharded: bool) -> int: ...

    def deliver(self, channel: bytes, message: bytes, sharded: bool, *, subscribed_by_ms: float) -> int: ...
