"""Wakes the nodes whose clients wait for a key of a `conflicts=none` bucket to change.

A node sends a *watch*, a request to be woken, to the leader of the key's group. The watch
names the version that the node has read, so a write between the read and the watch is not missed.

The replica wakes one watch at a time, starting with the oldest client. It wakes the next when the woken node renews or
closes its watch. So clients of different nodes are served in order of arrival, and do not race.

Watches live only in memory, and their messages are not repeated. A watching node therefore also reads the key every
`WATCH_RENEWAL_MS`, so a lost watch only delays its client.

In Redis, a blocked pop has already taken its element when the push is acknowledged. So a node that has pushed asks the
replica to wait for the woken clients, and only then replies. It asks only about *awaited* keys, which the watching
nodes announce to all members. The leader cannot simply delay the push's reply, because the pushing transaction holds
locks that the pop needs.
"""

from collections.abc import Callable, Sequence
from functools import partial
from itertools import islice
from typing import Final, NamedTuple

from quorate.base import limits
from quorate.base.errors import Overloaded, StorageError
from quorate.base.keyspace import storage_key
from quorate.dynamo.gossip.answers import answer
from quorate.dynamo.versions.record_types import Context, VersionVector
from quorate.dynamo.versions.version_vectors import descends
from quorate.net.waits import Wait, together
from quorate.node.common.context import NodeContext
from quorate.node.consistent.groups.service import Groups
from quorate.node.consistent.messages import AwaitWaiters, KeyAwaited, KeyChanged, WaitersServed, WatchKey
from quorate.values.consensus.record_types import ConsensusRecord
from quorate.values.expiry.key_epochs import holds_values
from quorate.values.intent_types import KeyName

_WATCH_KEPT_MS: Final = 5 * limits.WATCH_RENEWAL_MS
"""A replica drops a watch that was not renewed for this long. A key with a blocked pop is announced at the same
interval, and each announcement is valid for twice as long.
"""
_WatchId = tuple[int, int]
"""Identifies a watch: the watching member, and the number that this member gave the watch."""
_Reply = Callable[[None], None]


class Watches:
    """Tracks the watches that this node has opened for its clients, and the keys that have blocked pops."""

    def __init__(self, node: NodeContext, groups: Groups) -> None:
        self._node = node
        self._groups = groups
        self._watchers = _Watchers(node, self, groups)
        self._awaited_keys: dict[KeyName, float] = {}
        """The keys on which some node has a blocked pop, with the time of their last announcement, oldest first."""
        self._open: dict[int, _Watch] = {}
        self._last_watch_number = 0
        dispatch = node.peers.dispatch
        dispatch.register({WatchKey: self._watchers.on_watch, KeyChanged: self.on_changed})
        dispatch.register(
            {KeyAwaited: self._on_awaited, AwaitWaiters: self._on_await_waiters, WaitersServed: dispatch.on_reply}
        )

    def open(self, key: KeyName, wake: Callable[[], None]) -> _Watch:
        self._last_watch_number += 1
        watch = self._open[self._last_watch_number] = _Watch(self, self._last_watch_number, key, wake)
        return watch

    def on_disconnected(self, member: int) -> None:
        """Wake the watches that `member` held. Their clients read again, and then watch at another replica."""
        for watch in [watch for watch in self._open.values() if watch.replica == member]:
            self._node.ports.scheduler.call_soon(watch.wake)

    def send(self, watch: _Watch, seen: Context | None, since_ms: int) -> None:
        """Renew a watch, or close it if `seen` is None."""
        key, replica = self._locate(watch.key)
        replica = 0 if seen is None else replica
        if since_ms:
            self._announce_blocked_pop(watch.key)
        if watch.replica != replica:
            self._send_watch(watch.replica, WatchKey(watch.number, key))
        watch.replica = replica
        self._send_watch(replica, WatchKey(watch.number, key, seen, since_ms))
        if seen is None:
            self._open.pop(watch.number, None)

    def is_awaited(self, key: KeyName) -> bool:
        return key in self._awaited_keys and self._announcement_age_ms(key) < 2 * _WATCH_KEPT_MS

    async def await_waiters(self, keys: Sequence[KeyName]) -> None:
        await together(self._wait_until_served(*self._locate(key)) for key in keys[: limits.FAN_OUT_REQUESTS_MAX])

    def _wait_until_served(self, key: bytes, replica: int) -> Wait[None]:
        if replica in (0, self._node.ports.number):
            return Wait(partial(self._watchers.when_served, key))
        return answer(self._node.peers, replica, lambda number: AwaitWaiters(number, key), limits.PUSH_WAIT_MS)

    def _on_await_waiters(self, member: int, message: AwaitWaiters, age_ms: float) -> None:
        def reply(_: None) -> None:
            self._node.peers.send(member, WaitersServed(message.id))

        self._watchers.when_served(message.key, reply)

    def _locate(self, name: KeyName) -> tuple[bytes, int]:
        """Return the storage key of `name`, and the replica that keeps its watches (0 if no replica is usable)."""
        key, view = self._storage_key(name), self._node.view
        return key, self._groups.leader_of(view.placement_of(key))

    def _storage_key(self, name: KeyName) -> bytes:
        node, (bucket, key) = self._node, name
        partition = node.place(node.view.bucket(bucket), bucket, key)[0]
        return storage_key(partition, node.view.bucket_epochs.live(bucket), key)

    def _announce_blocked_pop(self, key: KeyName) -> None:
        node = self._node
        if not (key in self._awaited_keys and self._announcement_age_ms(key) < _WATCH_KEPT_MS):
            message = KeyAwaited(*key)
            self._on_awaited(node.ports.number, message, 0.0)
            for member in filter(node.peers.connected, node.view.other_numbers):
                node.peers.send(member, message)

    def _on_awaited(self, member: int, message: KeyAwaited, age_ms: float) -> None:
        key, awaited = (message.bucket, message.key), self._awaited_keys
        awaited.pop(key, None)
        for oldest in list(islice(awaited, 2)):  # Drop up to two old keys per new key, so the table can shrink.
            if len(awaited) >= limits.WATCHES_MAX or not self.is_awaited(oldest):
                del awaited[oldest]
        awaited[key] = self._node.ports.clock.monotonic_ms()

    def _announcement_age_ms(self, key: KeyName) -> float:
        return self._node.ports.clock.monotonic_ms() - self._awaited_keys[key]

    def _send_watch(self, member: int, message: WatchKey) -> None:
        if member == self._node.ports.number:
            self._watchers.on_watch(member, message, 0.0)
        elif member:
            self._node.peers.send(member, message)

    def on_changed(self, member: int, message: KeyChanged, age_ms: float) -> None:
        watch = self._open.get(message.number)
        if watch is not None:
            watch.wake()


class _Watch:
    """One watch that this node has opened. Implements `values.transactions.protocol.Watch`."""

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


class _HeldWatch(NamedTuple):
    seen: Context
    since_ms: int
    renewed_ms: float
    saw_nothing: bool = False
    """True if the key is known to have been absent in the version `seen`."""


class _Watchers:
    """The watches that this node keeps as a replica."""

    def __init__(self, node: NodeContext, own: Watches, groups: Groups) -> None:
        self._node = node
        self._ports = node.ports
        self._own_watches = own
        self._groups = groups
        self._watches_by_key: dict[bytes, dict[_WatchId, _HeldWatch]] = {}
        """Storage key → the watches on that key."""
        self._count = 0
        self._last_woken_by_key: dict[bytes, _WatchId] = {}
        """Storage key → the watch that was woken last, until its node responds or times out."""
        self._delayed_push_replies: dict[bytes, dict[_Reply, VersionVector | None]] = {}
        """For each storage key, the delayed replies to writes such as LPUSH. Each maps to the version that
        the blocked clients must read first, or to None while the push may still be a transaction's pending write.
        """
        self._keys_to_check: set[bytes] = set()
        self._task = self._ports.tasks.add("watch-cleanup", self._drop_expired_watches)
        consensus_records = node.storage.consensus_records
        consensus_records.watched = self._watches_by_key
        consensus_records.on_watched.append(self.check_soon)

    def on_watch(self, member: int, message: WatchKey, age_ms: float) -> None:
        key, watch = message.key, (member, message.number)
        self._drop_watch(key, watch)
        if self._last_woken_by_key.get(key) == watch:
            del self._last_woken_by_key[key]
        elif message.seen is None and key not in self._delayed_push_replies:
            return
        if message.seen is not None and self._count < limits.WATCHES_MAX:
            entry = _HeldWatch(message.seen, message.since_ms, self._ports.clock.monotonic_ms())
            self._watches_by_key.setdefault(key, {})[watch] = entry
            self._count += 1
            self._task.wake(_WATCH_KEPT_MS)
        self.check_soon(key)

    def when_served(self, key: bytes, reply: _Reply) -> None:
        """Call `reply` once all blocked pops have seen the key's current version, or after `PUSH_WAIT_MS`."""
        if key in self._watches_by_key or key in self._last_woken_by_key:
            self._delayed_push_replies.setdefault(key, {})[reply] = None
            self._ports.scheduler.call_later(limits.PUSH_WAIT_MS, partial(self._release_push_reply, key, reply))
            self.check_soon(key)
        else:
            reply(None)

    def _release_push_reply(self, key: bytes, reply: _Reply) -> None:
        pushes = self._delayed_push_replies.get(key, {})
        if reply in pushes:
            del pushes[reply]
            if not pushes:
                del self._delayed_push_replies[key]
            self._ports.scheduler.call_soon(partial(reply, None))

    def _release_served(self, key: bytes, record: ConsensusRecord | None) -> None:
        """Release the delayed reply of each push whose version of `key` all blocked pops have read."""
        pops = [entry.seen.clock for entry in self._watches_by_key.get(key, {}).values() if entry.since_ms]
        has_intent = record is not None and record.pending is not None and record.pending.intent is not None
        pushes = self._delayed_push_replies[key]
        for reply in list(pushes):
            if pushes[reply] is None and not has_intent:
                pushes[reply] = {} if record is None else record.clock
            pushed = pushes[reply]
            if key not in self._last_woken_by_key and all(
                pushed is not None and descends(seen, pushed) for seen in pops
            ):
                self._release_push_reply(key, reply)

    def _drop_watch(self, key: bytes, watch: _WatchId) -> None:
        entries = self._watches_by_key.get(key, {})
        if entries.pop(watch, None) is not None:
            self._count -= 1
            if not entries:
                del self._watches_by_key[key]

    def check_soon(self, key: bytes) -> None:
        """Check the key's watches once the queued writes are stored, so that a woken client can read the new value."""
        if (key in self._watches_by_key or key in self._delayed_push_replies) and key not in self._keys_to_check:
            self._keys_to_check.add(key)
            self._node.storage.commits.wait(False, self._check_watches, key)

    def _check_watches(self, key: bytes, written: bool) -> None:
        self._keys_to_check.discard(key)
        try:
            record = self._groups.latest(self._node.view.placement_of(key), key).record
        except StorageError, Overloaded:
            return
        if record is None or not (holds_values(record) or record.pending):
            self._keep_absent_watches_asleep(key, {} if record is None else record.clock)
        if key in self._delayed_push_replies:
            self._release_served(key, record)
        if record is None:
            return
        entries = self._watches_by_key.get(key, {})
        behind = [(one.since_ms, watch) for watch, one in entries.items() if not descends(one.seen.clock, record.clock)]
        for since_ms, watch in sorted(behind):
            if since_ms and key in self._last_woken_by_key:
                break
            self._drop_watch(key, watch)
            if since_ms:
                self._await_response(key, watch)
            self._groups.update_follower(key, watch[0])
            self._wake_watcher(*watch)

    def _keep_absent_watches_asleep(self, key: bytes, clock: VersionVector) -> None:
        """Do not wake the clients that last found the key absent if it is absent again: another client has already
        taken what was pushed.
        """
        entries = self._watches_by_key.get(key, {})
        for watch, one in entries.items():
            if one.saw_nothing or one.seen.clock == clock:
                entries[watch] = _HeldWatch(Context(clock), one.since_ms, one.renewed_ms, True)

    def _await_response(self, key: bytes, watch: _WatchId) -> None:
        def on_time() -> None:
            if self._last_woken_by_key.get(key) is watch:
                del self._last_woken_by_key[key]
                self.check_soon(key)

        self._last_woken_by_key[key] = watch
        distance_ms = 4 * self._node.peers.patience_ms(watch[:1])
        self._ports.scheduler.call_later(limits.WATCH_WAKE_MS + distance_ms, on_time)

    def _wake_watcher(self, member: int, number: int) -> None:
        message = KeyChanged(number)
        if member == self._ports.number:
            self._ports.scheduler.call_soon(lambda: self._own_watches.on_changed(member, message, 0.0))
        else:
            self._node.peers.send(member, message)

    def _drop_expired_watches(self) -> float | None:
        """Drop the watches that were not renewed in time, as their nodes have probably stopped."""
        oldest_ms = self._ports.clock.monotonic_ms() - _WATCH_KEPT_MS
        for key, entries in list(self._watches_by_key.items()):
            for watch in [watch for watch, entry in entries.items() if entry.renewed_ms < oldest_ms]:
                self._drop_watch(key, watch)
        return _WATCH_KEPT_MS if self._watches_by_key else None
