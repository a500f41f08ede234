"""Tracks the subscriptions on this node, and delivers published messages to them.

A message is queued among its connection's replies, so it follows the confirmation of the subscription. While a
connection is producing the reply to EXEC, its messages wait, so that they do not land inside that array.

As in Redis, a subscriber that falls too far behind is disconnected.
"""

from math import inf
from typing import Final, Protocol

from quorate.api.resp import replies
from quorate.api.resp.scan_cursors import CURSOR_CHANNEL
from quorate.base import databases, limits
from quorate.base.errors import CallerError
from quorate.base.keyspace import DEFAULT_BUCKET, split_name
from quorate.base.ports import Clock
from quorate.data.glob import Glob, compile_glob, literal_prefix, matches
from quorate.interface.notifications import channels as kinds
from quorate.interface.notifications.channels import Channels
from quorate.metadata.users import WILDCARD, Account

CHANNEL: Final = kinds.CHANNEL
PATTERN: Final = kinds.PATTERN
SHARDED: Final = kinds.SHARDED
SENTINEL_CHANNELS: Final = frozenset(
    b"+switch-master switch-master +sdown -sdown [-+]sdown +odown -odown [-+]odown +slave +sentinel "
    b"+slave-reconf-sent +slave-reconf-inprog +slave-reconf-done +replica-reconf-done +reboot +reset-master +tilt "
    b"-tilt +new-epoch +try-failover +elected-leader +selected-slave +promoted-slave +convert-to-slave +role-change "
    b"-role-change +fix-slave-config fix-slave-config +failover-end failover-end +failover-end-for-timeout "
    b"failover-end-for-timeout".split()
)
"""The channels and patterns of Sentinel clients. Every user may subscribe. Only admins may publish, because a message
can send clients, with their passwords, to any address."""
_LIBRARIES_MAX: Final = 64
_LIBRARY_BYTES_MAX: Final = 64
_KEYSPACE_PREFIX: Final = b"__key"
_EVENT_CHANNEL_PREFIXES: Final = (b"__keyspace@", b"__keyevent@", b"__keyspace*", b"__keyevent*", b"__key*")
_MESSAGE_TYPES_BY_KIND: Final = (b"message", b"pmessage", b"smessage")


def is_open_to_all(kind: int, name: bytes) -> bool:
    """True if a subscription needs no rights. Lettuce subscribes to `*` at its Sentinels, so that pattern is open too,
    and delivers only the channels that its user may read. Keyspace events are checked by their key's bucket."""
    return name in SENTINEL_CHANNELS or name.startswith(_EVENT_CHANNEL_PREFIXES) or (kind == PATTERN and name == b"*")


def _may_receive(account: Account, channel: bytes) -> bool:
    try:
        return account.reads(WILDCARD.encode()) or may_read_channel(account, CHANNEL, channel)
    except CallerError:
        return False


def may_read_channel(account: Account, kind: int, name: bytes) -> bool:
    """True if the user may receive the messages of a channel, or subscribe to a pattern."""
    return account.everything or name in SENTINEL_CHANNELS or account.reads(bucket_of(kind, name))


def bucket_of(kind: int, name: bytes) -> bytes:
    """Return the bucket that a channel belongs to. Raises `CallerError`.

    A pattern that names no bucket, such as Celery's `/0.celeryev/worker.*`, belongs to the default one. It can match
    other buckets' channels too, so the rights are checked again for each message.
    """
    if kind == PATTERN:
        prefix = literal_prefix(name)
        if prefix != name and b":" not in prefix:
            return DEFAULT_BUCKET
        name = prefix  # Use the unescaped prefix, because that is how the matching channels begin.
    return split_name(name)[0]


class ReceiverState(Protocol):
    account: Account
    resp3: bool
    library: dict[bytes, str]


class Receiver(Protocol):
    """The part of `RespConnection` that delivers messages."""

    @property
    def state(self) -> ReceiverState: ...

    def push(self, body: bytes) -> bool: ...


def library_of(connection: Receiver) -> bytes:
    """Return the client's library, without the suffix in a name such as `go-redis(,go1.25)`."""
    return connection.state.library.get(b"lib-name", "").partition("(")[0].encode()[:_LIBRARY_BYTES_MAX]


class Subscriber:
    """A connection with subscriptions."""

    __slots__ = ("connection", "names")

    def __init__(self, connection: Receiver) -> None:
        self.connection = connection
        self.names: tuple[dict[bytes, None], ...] = ({}, {}, {})
        """The client's channels, patterns and sharded channels, indexed by kind."""

    def count(self, kind: int) -> int:
        """Return the subscription count to put into the reply that confirms a subscription of this `kind`."""
        channels, patterns, sharded = self.names
        return len(sharded) if kind == SHARDED else len(channels) + len(patterns)

    @property
    def subscriptions(self) -> int:
        return sum(map(len, self.names))

    def has_rights_to_subscriptions(self, account: Account) -> bool:
        """True if `account` has the right to all of this client's subscriptions."""
        return all(
            is_open_to_all(kind, name) or may_read_channel(account, kind, name)
            for kind, names in enumerate(self.names)
            for name in names
        )


class Patterns:
    """A set of subscription patterns that can be searched for those that match a channel."""

    def __init__(self) -> None:
        self._prefixes: dict[bytes, bytes] = {}
        """The literal prefix of each pattern."""
        self._globs: dict[bytes, Glob] = {}
        """Compiled patterns. They are compiled on first use, since one command may subscribe to thousands."""

    def add(self, pattern: bytes) -> None:
        if pattern not in self._prefixes:
            self._prefixes[pattern] = literal_prefix(pattern)

    def discard(self, pattern: bytes) -> None:
        self._prefixes.pop(pattern, None)
        self._globs.pop(pattern, None)

    def matching_patterns(self, channel: bytes) -> list[bytes]:
        if not self._prefixes:
            return []
        possible = [pattern for pattern, prefix in self._prefixes.items() if channel.startswith(prefix)]
        self._globs.update({pattern: compile_glob(pattern) for pattern in possible if pattern not in self._globs})
        return [pattern for pattern in possible if matches(self._globs[pattern], channel)]


class Subscriptions:
    """The subscriptions of all clients of this node."""

    channels: Channels
    """Reaches the other nodes. The node sets it before the first client connects."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self.subscribers: tuple[dict[bytes, dict[Subscriber, float]], ...] = ({}, {}, {})
        """The subscribers of each channel or pattern, indexed by kind, with the times at which they subscribed."""
        self._patterns = Patterns()
        self._held_bytes = 0
        self.keyspace_count = 0
        """How many subscriptions are to keyspace notifications."""

    def use_channels(self, channels: Channels) -> None:
        self.channels = channels

    def sentinel_libraries(self) -> list[bytes]:
        """Return the libraries of the clients that may act on a Sentinel's events. An unnamed one is empty."""
        names = [*SENTINEL_CHANNELS, *self._patterns.matching_patterns(b"+switch-master")]
        found = [one for kind in (CHANNEL, PATTERN) for name in names for one in self.subscribers[kind].get(name, ())]
        return sorted({library_of(one.connection) for one in found})[:_LIBRARIES_MAX]

    def new_patterns(self) -> Patterns:
        return Patterns()

    def check_room(self, subscriber: Subscriber, kind: int, names: list[bytes]) -> None:
        """Raise `CallerError` if subscribing to these channels would exceed a limit."""
        new = [name for name in set(names) if name not in subscriber.names[kind]]
        for name in new:
            check_channel(name)
        if subscriber.subscriptions + len(new) > limits.SUBSCRIPTIONS_MAX:
            raise CallerError(f"a client can have at most {limits.SUBSCRIPTIONS_MAX} subscriptions; use a pattern")
        if self._held_bytes + sum(map(_subscription_bytes, new)) > limits.SUBSCRIPTIONS_BYTES_MAX:
            raise CallerError("this node has no room for more subscriptions; use another node, or patterns")

    def add(self, subscriber: Subscriber, kind: int, name: bytes) -> None:
        if name in subscriber.names[kind]:
            return
        subscriber.names[kind][name] = None
        self._held_bytes += _subscription_bytes(name)
        self.keyspace_count += _may_get_events(kind, name)
        self.subscribers[kind].setdefault(name, {})[subscriber] = self._clock.monotonic_ms()
        if kind == PATTERN:
            self._patterns.add(name)
        self.channels.on_change(kind, name)

    def remove(self, subscriber: Subscriber, kind: int, name: bytes) -> None:
        if name not in subscriber.names[kind]:
            return
        del subscriber.names[kind][name]
        self._held_bytes -= _subscription_bytes(name)
        self.keyspace_count -= _may_get_events(kind, name)
        others = self.subscribers[kind][name]
        del others[subscriber]
        if not others:
            del self.subscribers[kind][name]
            if kind == PATTERN:
                self._patterns.discard(name)
        self.channels.on_change(kind, name)

    def forget(self, subscriber: Subscriber) -> None:
        """Remove all subscriptions of `subscriber`."""
        for kind, names in enumerate(subscriber.names):
            for name in list(names):
                self.remove(subscriber, kind, name)

    def deliver(
        self, channel: bytes, message: bytes, sharded: bool, about: bytes = b"", subscribed_by_ms: float = inf
    ) -> int:
        """Send a message to the subscribers on this node, and return their number. If `about` names a bucket, only
        subscribers that may read that bucket get the message."""
        kind = SHARDED if sharded else CHANNEL
        received = self._push_to_subscribers(kind, channel, [channel, message], about, subscribed_by_ms)
        if not sharded:
            for pattern in self._patterns.matching_patterns(channel):
                parts = [pattern, channel, message]
                received += self._push_to_subscribers(PATTERN, pattern, parts, about, subscribed_by_ms)
        return received

    def notify(self, bucket: bytes, key: bytes, event: bytes, channels: bytes, subscribed_by_ms: float = inf) -> None:
        """Send a keyspace event to the subscribers on this node. `channels` has K, E or both."""
        database, name = databases.locate(bucket, key)
        if b"K" in channels:
            self.deliver(b"__keyspace@%d__:%b" % (database, name), event, False, bucket, subscribed_by_ms)
        if b"E" in channels:
            self.deliver(b"__keyevent@%d__:%b" % (database, event), name, False, bucket, subscribed_by_ms)

    def count(self, channel: bytes, sharded: bool) -> int:
        """How many subscribers on this node would receive a message."""
        count = len(self.subscribers[SHARDED if sharded else CHANNEL].get(channel, ()))
        patterns = [] if sharded else self._patterns.matching_patterns(channel)
        return count + sum([len(self.subscribers[PATTERN][pattern]) for pattern in patterns])

    def _push_to_subscribers(
        self, kind: int, name: bytes, parts: list[bytes], about: bytes, subscribed_by_ms: float
    ) -> int:
        subscribers = self.subscribers[kind].get(name)
        if subscribers is None:
            return 0
        encoded = replies.array([replies.bulk(part) for part in (_MESSAGE_TYPES_BY_KIND[kind], *parts)])
        pushed = replies.push(encoded)
        allowed = [
            one
            for one, since_ms in subscribers.items()
            if since_ms <= subscribed_by_ms and (not about or one.connection.state.account.reads(about))
        ]
        may_lack_right = kind == PATTERN or name.startswith(_EVENT_CHANNEL_PREFIXES)
        if may_lack_right and (name == b"*" or not about):
            allowed = [one for one in allowed if _may_receive(one.connection.state.account, parts[-2])]
        return sum([one.connection.push(pushed if one.connection.state.resp3 else encoded) for one in allowed])


def _may_get_events(kind: int, name: bytes) -> bool:
    return name.startswith(_KEYSPACE_PREFIX) or (kind == PATTERN and _KEYSPACE_PREFIX.startswith(literal_prefix(name)))


def _subscription_bytes(name: bytes) -> int:
    return len(name) + limits.KEY_IN_USE_BYTES


def check_channel(name: bytes) -> None:
    if name == CURSOR_CHANNEL:
        raise CallerError("this channel is reserved for the nodes. Use another name")
    if len(name) > limits.KEY_BYTES_MAX:
        raise CallerError(f"the name of a channel has at most {limits.KEY_BYTES_MAX} bytes; this one has {len(name)}")
