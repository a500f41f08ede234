"""Copies each node's subscriber counts to the other nodes, so that with `as_redis`, PUBLISH can count all subscribers.

This is only for level 12. From level 13 on, `node.queries.channels` has the counts.

A node sends each peer numbered updates, one at a time. Update 0 replaces the peer's copy. After a failure or a gap, the
sender starts again at 0. The sender also sends empty updates, to detect a peer that has lost its copy.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial
from typing import Final

from quorate.api.resp.subscriptions import CHANNEL, PATTERN, SHARDED, Patterns, Subscriptions
from quorate.base.failure import Failure
from quorate.base.ports import Clock, Scheduler
from quorate.interface.notifications.channels import Subject
from quorate.interface.store import Store

UPDATE_COMMAND: Final = b"SUBSCRIBERS"
_NAMES_PER_UPDATE: Final = 256
_PEER_WAIT_MS: Final = 250
"""The longest that SUBSCRIBE delays its reply while peers receive the new count. Only PUBLISH's reply depends on that
count, and not the delivery of messages."""
_SILENCE_MS: Final = 1_500
"""An unreachable node's subscribers still count for this long after its last update, since it may soon be back."""


@dataclass
class _Outbox:
    """The subscriptions whose counts have yet to be sent to one peer."""

    unsent: dict[Subject, None]
    sequence: int = 0
    is_sending: bool = False


@dataclass
class _PeerCounts:
    """This node's copy of one peer's subscriber counts."""

    counts: dict[Subject, int] = field(default_factory=dict)
    patterns: Patterns = field(default_factory=Patterns)
    sequence: int = 0
    updated_ms: float = 0


class SubscriberCounts:
    """Exchanges the number of subscribers of each channel with the other nodes."""

    def __init__(
        self, store: Store, clock: Clock, scheduler: Scheduler, subscriptions: Subscriptions, is_on: Callable[[], bool]
    ) -> None:
        self._store, self._clock, self._scheduler = store, clock, scheduler
        self._subscribers, self._is_enabled = subscriptions.subscribers, is_on
        self._outboxes_by_peer: dict[int, _Outbox] = {}
        self._counts_by_peer: dict[int, _PeerCounts] = {}
        self._waiting_replies: dict[Callable[[], None], None] = {}
        subscriptions.on_change = self._on_change

    def elsewhere(self, channel: bytes, sharded: bool) -> int:
        """How many subscribers on other nodes would receive a message."""
        count = 0
        for copy in self._counts_by_peer.values() if self._is_enabled() else ():
            count += copy.counts.get((SHARDED if sharded else CHANNEL, channel), 0)
            if not sharded:
                count += sum([copy.counts[PATTERN, pattern] for pattern in copy.patterns.matching_patterns(channel)])
        return count

    def renew(self) -> None:
        """Send this node's counts to peers that may lack them, and drop the counts of dead peers. Call it
        periodically."""
        oldest_ms = self._clock.monotonic_ms() - _SILENCE_MS
        for number, copy in list(self._counts_by_peer.items()):
            if copy.updated_ms < oldest_ms and not (number in self._peer_numbers() and self._store.reachable(number)):
                del self._counts_by_peer[number]
        self._send_to_all(even_if_empty=any(self._subscribers))

    def when_counted(self, reply: Callable[[], None]) -> None:
        """Call `reply` once the other nodes have received this node's current subscriber counts."""
        self._send_to_all(even_if_empty=False)
        if self._is_sending():
            self._waiting_replies[reply] = None
            self._scheduler.call_later(_PEER_WAIT_MS, partial(self._release_reply, reply))
        else:
            reply()

    def on_update(self, words: list[bytes]) -> list[bytes]:
        """Apply a peer's update. Returns GAP if an earlier update is missing, or else nothing. Raises `ValueError`."""
        number, sequence = map(int, words[:2])
        copy = self._counts_by_peer.get(number) if sequence else _PeerCounts()
        if copy is None or copy.sequence != sequence:
            return [b"GAP"]
        self._counts_by_peer[number] = copy
        copy.sequence, copy.updated_ms = sequence + 1, self._clock.monotonic_ms()
        for kind, name, count in zip(map(int, words[2::3]), words[3::3], map(int, words[4::3]), strict=True):
            if count:
                copy.counts[kind, name] = count
            else:
                copy.counts.pop((kind, name), None)
            if kind == PATTERN:
                (copy.patterns.add if count else copy.patterns.discard)(name)
        return []

    def _peer_numbers(self) -> list[int]:
        return [one.number for one in self._store.ring().members if one.number != self._store.self_number()]

    def _on_change(self, kind: int, name: bytes) -> None:
        for number, outbox in self._outboxes_by_peer.items():
            if not outbox.unsent:
                self._scheduler.call_soon(partial(self._send_update, number))
            outbox.unsent[kind, name] = None

    def _send_to_all(self, even_if_empty: bool) -> None:
        for number in self._peer_numbers() if self._is_enabled() else ():
            if number not in self._outboxes_by_peer and self._store.reachable(number):
                subjects = [(kind, name) for kind, names in enumerate(self._subscribers) for name in names]
                self._outboxes_by_peer[number] = _Outbox(dict.fromkeys(subjects))
            self._send_update(number, even_if_empty)

    def _send_update(self, number: int, even_if_empty: bool = False) -> None:
        outbox = self._outboxes_by_peer.get(number)
        if outbox is None or outbox.is_sending or not (outbox.unsent or even_if_empty or outbox.sequence == 0):
            return
        words = [UPDATE_COMMAND, b"%d" % self._store.self_number(), b"%d" % outbox.sequence]
        for _ in range(min(len(outbox.unsent), _NAMES_PER_UPDATE)):
            kind, name = outbox.unsent.popitem()[0]
            words += [b"%d" % kind, name, b"%d" % len(self._subscribers[kind].get(name, ()))]
        outbox.sequence, outbox.is_sending = outbox.sequence + 1, True
        self._store.notifications.ask(words, partial(self._on_answer, number), number)

    def _on_answer(self, number: int, answer: list[bytes] | Failure) -> None:
        self._outboxes_by_peer[number].is_sending = False
        if answer != [] or not self._is_enabled() or number not in self._peer_numbers():
            del self._outboxes_by_peer[number]
        if not isinstance(answer, Failure):
            self._send_to_all(even_if_empty=False)
        for reply in [] if self._is_sending() else list(self._waiting_replies):
            self._release_reply(reply)

    def _is_sending(self) -> bool:
        return any(outbox.is_sending for outbox in self._outboxes_by_peer.values())

    def _release_reply(self, reply: Callable[[], None]) -> None:
        if reply in self._waiting_replies:
            del self._waiting_replies[reply]
            reply()
