"""Wakes the nodes whose clients wait for a key of a `conflicts=none` bucket to change.

A node sends a *watch*, a request to be woken, to the key's first usable replica, which proposes the writes. The watch
names the version that the node has read, so a write between the read and the watch is not missed.

The replica wakes one watch at a time, starting with the oldest client. It wakes the next when the woken node renews or
closes its watch. So clients of different nodes are served in order of arrival, and do not race.

Watches live only in memory, and their messages are not repeated. A watching node therefore also reads the key every
`WATCH_RENEWAL_MS`, so a lost watch only delays its client.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, NamedTuple

from quorate.base import limits
from quorate.base.errors import Overloaded, StorageError
from quorate.base.keyspace import storage_key
from quorate.dynamo.versions.record_types import Context
from quorate.dynamo.versions.version_vectors import descends
from quorate.node.consensus.messages import KeyChanged, WatchKey
from quorate.node.context import NodeContext
from quorate.node.transactions.intent_types import KeyName

_KEPT_MS: Final = 5 * limits.WATCH_RENEWAL_MS
"""A replica drops a watch that was not renewed for this long."""
_Id = tuple[int, int]
"""Identifies a watch: the watching member, and the number that this member gave the watch."""


class Watches:
    """The watches that this node has opened."""

    def __init__(self, node: NodeContext) -> None:
        self._node = node
        self._watchers = _Watchers(node, self._on_changed)
        self._open: dict[int, _Watch] = {}
        self._last = 0
        node.peers.dispatch.register({WatchKey: self._watchers.on_watch, KeyChanged: self._on_changed})

    def open(self, key: KeyName, wake: Callable[[], None]) -> _Watch:
        self._last += 1
        watch = self._open[self._last] = _Watch(self, self._last, key, wake)
        return watch

    def on_disconnected(self, member: int) -> None:
        """Wake the watches that `member` held. Their clients read again, and then watch at another replica."""
        for watch in [watch for watch in self._open.values() if watch.replica == member]:
            self._node.ports.scheduler.call_soon(watch.wake)

    def send(self, watch: _Watch, seen: Context | None, since_ms: int) -> None:
        """Renew a watch, or close it if `seen` is None."""
        node, (bucket, name) = self._node, watch.key
        partition, placement = node.place(node.view.bucket(bucket), bucket, name)
        key = storage_key(partition, node.view.bucket_epochs.live(bucket), name)
        replica = 0 if seen is None else next(iter(node.peers.in_order(placement.read_replicas)), 0)
        if watch.replica != replica:
            self._send(watch.replica, WatchKey(watch.number, key))
        watch.replica = replica
        self._send(replica, WatchKey(watch.number, key, seen, since_ms))
        if seen is None:
            self._open.pop(watch.number, None)

    def _send(self, member: int, message: WatchKey) -> None:
        if member == self._node.ports.number:
            self._watchers.on_watch(member, message, 0.0)
        elif member:
            self._node.peers.send(member, message)

    def _on_changed(self, member: int, message: KeyChanged, age_ms: float) -> None:
        watch = self._open.get(message.number)
        if watch is not None:
            watch.wake()


class _Watch:
    """One watch that this node has opened. Implements `node.transactions.protocol.Watch`."""

    def __init__(self, watches: Watches, number: int, key: KeyName, wake: Callable[[], None]) -> None:
        self._watches = watches
        self.number = number
        self.key = key
        self.wake = wake
        self.replica = 0
        """The replica that holds this watch; 0 if none does."""

    def wait(self, seen: Context, since_ms: int) -> None:
        self._watches.send(self, seen, since_ms)

    def close(self) -> None:
        self._watches.send(self, None, 0)


class _Entry(NamedTuple):
    seen: Context
    since_ms: int
    renewed_ms: float


class _Watchers:
    """The watches that this node keeps as a replica."""

    def __init__(self, node: NodeContext, wake_here: Callable[[int, KeyChanged, float], None]) -> None:
        self._node = node
        self._ports = node.ports
        self._wake_here = wake_here
        self._entries: dict[bytes, dict[_Id, _Entry]] = {}
        """Storage key → the watches on that key."""
        self._count = 0
        self._woken: dict[bytes, _Id] = {}
        """Storage key → the watch that was woken last, until its node responds or times out."""
        self._due: set[bytes] = set()
        self._sweeps = False
        registers = node.storage.registers
        registers.watched, registers.on_watched = self._entries, self._check_soon

    def on_watch(self, member: int, message: WatchKey, age_ms: float) -> None:
        key, watch = message.key, (member, message.number)
        self._drop(key, watch)
        if self._woken.get(key) == watch:
            del self._woken[key]
        if message.seen is not None and self._count < limits.WATCHES_MAX:
            entry = _Entry(message.seen, message.since_ms, self._ports.clock.monotonic_ms())
            self._entries.setdefault(key, {})[watch] = entry
            self._count += 1
            self._sweep_later()
        self._check_soon(key)

    def _drop(self, key: bytes, watch: _Id) -> None:
        entries = self._entries.get(key, {})
        if entries.pop(watch, None) is not None:
            self._count -= 1
            if not entries:
                del self._entries[key]

    def _check_soon(self, key: bytes) -> None:
        """Check the key's watches once the queued writes are stored, so that a woken client can read the new value."""
        if key in self._entries and key not in self._due:
            self._due.add(key)
            self._node.storage.commits.wait(False, self._check, key)

    def _check(self, key: bytes, written: bool) -> None:
        self._due.discard(key)
        try:
            register = self._node.storage.registers.held(key).register
        except (StorageError, Overloaded):
            return
        if register is None:
            return
        entries = self._entries.get(key, {})
        behind = [
            (one.since_ms, watch) for watch, one in entries.items() if not descends(one.seen.clock, register.clock)
        ]
        for since_ms, watch in sorted(behind):
            if since_ms and key in self._woken:
                break
            self._drop(key, watch)
            if since_ms:
                self._await_response(key, watch)
            self._wake(*watch)

    def _await_response(self, key: bytes, watch: _Id) -> None:
        def on_time() -> None:
            if self._woken.get(key) is watch:
                del self._woken[key]
                self._check_soon(key)

        self._woken[key] = watch
        distance_ms = 4 * self._node.peers.patience_ms(watch[:1])
        self._ports.scheduler.call_later(limits.WATCH_WAKE_MS + distance_ms, on_time)

    def _wake(self, member: int, number: int) -> None:
        message = KeyChanged(number)
        if member == self._ports.number:
            self._ports.scheduler.call_soon(lambda: self._wake_here(member, message, 0.0))
        else:
            self._node.peers.send(member, message)

    def _sweep_later(self) -> None:
        if self._entries and not self._sweeps:
            self._sweeps = True
            self._ports.scheduler.call_later(_KEPT_MS, self._sweep)

    def _sweep(self) -> None:
        """Drop the watches that were not renewed in time, as their nodes have probably stopped."""
        self._sweeps = False
        oldest_ms = self._ports.clock.monotonic_ms() - _KEPT_MS
        for key, entries in list(self._entries.items()):
            for watch in [watch for watch, entry in entries.items() if entry.renewed_ms < oldest_ms]:
                self._drop(key, watch)
        self._sweep_later()
