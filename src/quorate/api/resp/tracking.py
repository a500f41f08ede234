"""CLIENT TRACKING: tells clients that keys in their caches have changed.

A key is recorded when the command that reads it arrives, so a write during the read is never missed. An invalidation
queues behind the replies that the client is waiting for, so it arrives after the value that it invalidates.

If a change may have been missed, all clients are told to empty their caches. When the table of keys is full, the oldest
keys are invalidated although they have not changed, as in Redis.
"""

from collections import OrderedDict
from collections.abc import Mapping
from contextlib import suppress
from typing import Final, Protocol

from quorate.api.resp import replies
from quorate.api.resp.command import Command
from quorate.api.resp.subscriptions import ReceiverState, Subscriber
from quorate.base import databases, limits
from quorate.base.errors import CallerError
from quorate.base.failure import Failure
from quorate.base.keyspace import split_name
from quorate.base.ports import Scheduler
from quorate.data.keys import Key
from quorate.interface.notifications.messages import Changed
from quorate.interface.store import Store

IDS_PER_NODE: Final = 10**11
"""The size of each node's range of client ids. Ids must be unique in the cluster, or CLIENT KILL through a load
balancer could hit the wrong client."""
_KEYS_PER_COMMAND_MAX: Final = 10_000
"""The most keys that are tracked for one command. More would stall the event loop, so the client is told to empty its
cache instead."""
_REDIRECT_RETRY_MS: Final = 1_000


class TrackedState(ReceiverState, Protocol):
    def key_names(self, command: Command, arguments: list[bytes], selected: int | None = None) -> list[bytes]: ...


class TrackedConnection(Protocol):
    """The part of `RespConnection` that tracking uses."""

    number: int
    subscriber: Subscriber | None

    @property
    def state(self) -> TrackedState: ...

    def push(self, body: bytes) -> bool: ...


class Tracker:
    """The options of a client that has turned tracking on."""

    def __init__(self, connection: TrackedConnection) -> None:
        self.connection = connection
        self.options: set[bytes] = set()
        """The options that the client has chosen, out of BCAST, OPTIN, OPTOUT and NOLOOP."""
        self.prefixes: list[bytes] = []
        self.redirect = 0
        """The id of the client that receives this client's invalidations, or 0."""
        self.caching = False
        """True from CLIENT CACHING until the end of the next command or transaction."""
        self.is_ready = self.is_redirect_broken = self.needs_flush = False


class Tracking:
    """The keys that the clients of one node may have cached."""

    def __init__(self, store: Store, scheduler: Scheduler, connections: Mapping[int, TrackedConnection]) -> None:
        self._store = store
        self._scheduler = scheduler
        self._connections = connections
        self.trackers: dict[int, Tracker] = {}
        self.broadcasts: dict[int, Tracker] = {}
        """The trackers with BCAST, by client id."""
        self.readers: OrderedDict[Key, dict[int, bytes]] = OrderedDict()
        """Key → id of a client that has read it → that client's name for the key."""
        self._held_bytes = 0

    def end(self, number: int) -> None:
        """Stop tracking for a client. Its keys stay in the table until they change or are evicted."""
        self.broadcasts.pop(number, None)
        if self.trackers.pop(number, None) is not None and not self.trackers:
            self.readers.clear()
            self._held_bytes = 0

    def on_command(self, tracker: Tracker, commands: list[tuple[Command, list[bytes]]]) -> None:
        """Record the keys that a command, or the commands of a transaction, will read."""
        caching = tracker.caching
        tracker.caching = False
        if len(commands) > _KEYS_PER_COMMAND_MAX:
            self._scheduler.call_soon(lambda: self._send_invalidation(tracker, None))
            return
        for command, arguments in commands:
            if command.name == "client":
                caching = caching or arguments[1].upper() == b"CACHING"
            elif caching == (b"OPTIN" in tracker.options):
                self.record(tracker, command, arguments, None)

    def record(self, tracker: Tracker, command: Command, arguments: list[bytes], selected: int | None) -> None:
        """Record the keys of a read-only command, or the declared keys of a script, which are read before it runs."""
        if b"BCAST" in tracker.options or not ("readonly" in command.flags or command.group == "scripting"):
            return
        if len(arguments) > _KEYS_PER_COMMAND_MAX:
            self._scheduler.call_soon(lambda: self._send_invalidation(tracker, None))
            return
        connection = tracker.connection
        had_room = self._held_bytes <= limits.TRACKED_BYTES_MAX
        with suppress(CallerError):  # The command itself fails with the same error.
            names = connection.state.key_names(command, arguments, selected)
            for name, given in zip(names, command.keys(arguments), strict=True):
                readers = self.readers.setdefault(split_name(name), {})
                if connection.number not in readers:
                    readers[connection.number] = given
                    self._held_bytes += _tracked_key_bytes(given)
        if had_room and self._held_bytes > limits.TRACKED_BYTES_MAX:
            # Evict later, because the command's reply must be queued before any invalidation.
            self._scheduler.call_soon(self._evict_oldest_keys)

    def _evict_oldest_keys(self) -> None:
        while self._held_bytes > limits.TRACKED_BYTES_MAX:
            self._invalidate(Changed(*next(iter(self.readers))))

    def on_changes(self, changes: list[Changed]) -> None:
        for change in changes if self.readers else ():
            self._invalidate(change)
        named = [(change, databases.locate(change.bucket, change.key)[1]) for change in changes if self.broadcasts]
        for tracker in list(self.broadcasts.values()):
            names = dict.fromkeys([name for change, name in named if _should_notify(tracker, change)])
            for prefix in tracker.prefixes:
                if matching := [name for name in names if name.startswith(prefix)]:
                    self._send_invalidation(tracker, matching)

    def _invalidate(self, change: Changed) -> None:
        for number, name in self.readers.pop((change.bucket, change.key), {}).items():
            tracker = None if number in self.broadcasts else self.trackers.get(number)
            if tracker is not None and _is_own_change(tracker, change):
                # The client gets no invalidation of its own write, so it still caches the key. Keep tracking it.
                self.readers[change.bucket, change.key] = {number: name}
                continue
            self._held_bytes -= _tracked_key_bytes(name)
            if tracker is not None and _should_notify(tracker, change):
                self._send_invalidation(tracker, [name])

    def flush(self) -> None:
        """Tell all clients to empty their caches. The keys stay tracked, because reads may be in flight."""
        for tracker in [tracker for tracker in self.trackers.values() if tracker.is_ready]:
            self._send_invalidation(tracker, None)

    def _send_invalidation(self, tracker: Tracker, names: list[bytes] | None) -> None:
        """Invalidate these keys, or all if `names` is None."""
        connection = tracker.connection
        member = member_of_client(tracker.redirect)

        def on_answer(answer: list[bytes] | Failure) -> None:
            if not isinstance(answer, Failure):
                tracker.is_redirect_broken = not answer
                if not answer and connection.state.resp3:
                    connection.push(replies.push(replies.encode([b"tracking-redir-broken", tracker.redirect], True)))
            elif not tracker.needs_flush:
                tracker.needs_flush = True
                self._scheduler.call_later(_REDIRECT_RETRY_MS, flush)

        def flush() -> None:
            tracker.needs_flush = False
            self._send_invalidation(tracker, None)

        if self.trackers.get(connection.number) is not tracker or tracker.needs_flush:
            return
        if not tracker.redirect:
            _push_invalidation(connection, names)
        elif member == self._store.self_number():
            on_answer(self.deliver(tracker.redirect, names))
        else:
            self._store.notifications.ask([b"INVALIDATE", b"%d" % tracker.redirect, *(names or ())], on_answer, member)

    def deliver(self, number: int, names: list[bytes] | None) -> list[bytes]:
        """Send a redirected invalidation to a client of this node. Returns an empty list if that client is gone."""
        if number not in self._connections:
            return []
        _push_invalidation(self._connections[number], names, redirected=True)
        return [b"OK"]


def member_of_client(client: int) -> int:
    """Return the number of the member that issued this client id."""
    return client // IDS_PER_NODE + 1


def _tracked_key_bytes(name: bytes) -> int:
    return 2 * (len(name) + limits.KEY_IN_USE_BYTES)


def _is_own_change(tracker: Tracker, change: Changed) -> bool:
    return change.client == tracker.connection.number and b"NOLOOP" in tracker.options


def _should_notify(tracker: Tracker, change: Changed) -> bool:
    return not _is_own_change(tracker, change) and tracker.connection.state.account.reads(change.bucket)


def _push_invalidation(connection: TrackedConnection, names: list[bytes] | None, redirected: bool = False) -> None:
    if connection.state.resp3:
        connection.push(replies.push(replies.encode([b"invalidate", names], True)))
    elif redirected and connection.subscriber is not None:
        connection.push(replies.encode([b"message", b"__redis__:invalidate", names], False))
