"""The interfaces between a node's notifications and its Redis front end."""

from collections.abc import Callable, Iterable, Sequence
from typing import Final, Protocol

from quorate.base.failure import Failure
from quorate.interface.notifications.channels import LocalSubscriptions
from quorate.interface.notifications.messages import Changed, Stamp
from quorate.metadata.redis_settings import RedisSettings
from quorate.net.messages import PeerMessage

TRACKS: Final = 1
SUBSCRIBES: Final = 2
"""The flags that say why a node wants reports of changed keys (its *interest*). `TRACKS`: it has clients with CLIENT
TRACKING. `SUBSCRIBES`: it has subscribers to keyspace events."""

Event = tuple[str, bytes]
"""The letter of an event's class in `notify-keyspace-events`, and the event's name."""


class FrontEnd(Protocol):
    """The Redis server, as the node's notifications see it."""

    @property
    def subscriptions(self) -> LocalSubscriptions: ...

    def set_announcing(self, announces: bool) -> None:
        """Set whether any node wants reports of changed keys. The front end keeps this in a flag, which is cheap to
        check."""

    def interest(self) -> int:
        """Return why this node needs reports of changed keys, as the flags `TRACKS` and `SUBSCRIBES`."""

    def on_changes(self, changes: list[Changed]) -> None:
        """Invalidate these keys in the clients' caches."""

    def on_events(self, changes: list[Changed], subscribed_by_ms: float) -> None:
        """Send these changes' events to the clients that had subscribed by that monotonic time."""

    def on_lost(self) -> None:
        """Called when reports of changes may have been lost, so any cached key may be stale."""

    def disconnect_subscribers(self) -> None:
        """Make the subscribers reconnect, because no messages reach this node."""

    def answer(self, question: list[bytes]) -> list[bytes]:
        """Answer another node's query about this node's clients."""


class CommitOutlet(Protocol):
    """Takes the publications of a replica group's log. Each of their `parts` is an encoded list of messages."""

    def are_only_for(self, member: int, messages: Sequence[PeerMessage]) -> bool:
        """True if no node but `member` wants these messages. False if that is unknown."""

    def send(self, parts: list[bytes], stamp: Stamp, served: Sequence[int]) -> None:
        """Publish an entry on all nodes. The members `served` have called `deliver_here` for it."""

    def deliver_here(self, parts: list[bytes], stamp: Stamp) -> None:
        """Publish an entry to this node's subscribers only."""

    def when_delivered(self, spared: int, reply: Callable[[], None]) -> None:
        """As in `Notifications`."""

    def on_dropped(self) -> None:
        """Note that a write may be committed without its publication."""


class Notifications(Protocol):
    """Sends reports of changed keys, and queries about clients, between nodes."""

    interest: int
    """The `TRACKS` and `SUBSCRIBES` flags of all nodes combined. While it is 0, no change needs to be announced."""

    @property
    def settings(self) -> RedisSettings:
        """The Redis settings that all nodes share."""

    def configure(self, changes: dict[str, object], reply: Callable[[Failure | None], None]) -> None:
        """Change fields of `settings` by a majority vote, and reply when all reachable members use them."""

    def attach(self, front_end: FrontEnd) -> None:
        """Deliver reports and queries to `front_end` from now on."""

    def listen(self, interest: int, reply: Callable[[], None]) -> None:
        """Subscribe to the changes that `interest` needs, and reply once all reachable members are sending them."""

    def announce(self, bucket: bytes, key: bytes, events: Iterable[Event] = (), client: int = 0) -> None:
        """Report a committed change of a key."""

    def changes_of(self, bucket: bytes, key: bytes, events: Iterable[Event], client: int) -> list[Changed]:
        """Return what `announce` would report."""

    def send_announced(self) -> None:
        """Send the announced changes now, instead of at the end of this iteration of the event loop."""

    def when_delivered(self, spared: int, reply: Callable[[], None]) -> None:
        """Call `reply` once this region's nodes have this node's messages and events so far, or after a short time.
        The member `spared` is not awaited, because the reply follows them on its link."""

    def doubt(self) -> None:
        """Report that keys may change without an announcement, now or in the next seconds."""

    def ask(self, question: list[bytes], reply: Callable[[list[bytes] | Failure], None], member: int = 0) -> None:
        """Send `question` to the front end of `member`, even if it seems down or has left. 0 means all reachable."""

    def ask_reachable(
        self, members: Sequence[int] | None, question: list[bytes], reply: Callable[[list[bytes] | Failure], None]
    ) -> None:
        """Send `question` to the other reachable `members` (all, if None), and reply with their answers joined."""
