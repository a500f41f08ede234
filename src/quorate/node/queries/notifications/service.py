"""Sends key changes to the nodes that listen for them, and lets a listener detect that it has missed some.

A listener renews a lease at every member each second. The reply has the number of messages that the listener should
have received. So one comparison detects a dropped message, a broken connection, a restart and an expired lease. A
listener also assumes lost messages if a member stops answering it, and for as long as other members can still reach
that member.

In a larger ring, renewals *rotate* while all members answer: only `_RENEWALS_PER_TICK` are sent each second, and leases
last longer. A member then sends its number unasked, within a second of any change.
"""

from collections.abc import Callable, Iterable, Sequence
from functools import partial
from typing import Final

import msgspec
from msgspec.structs import replace

from quorate.base.failure import Failure
from quorate.base.keyspace import bucket_name, split_storage_key
from quorate.base.limits import PUBLISHED_WAITING_BYTES_MAX
from quorate.dynamo.gossip.answers import Answers, ask, serve_questions
from quorate.interface.notifications.messages import (
    CHANGES_PER_MESSAGE,
    Changed,
    FrontEndAsk,
    FrontEndReply,
    KeysChanged,
    Listen,
    ListenReply,
)
from quorate.interface.notifications.protocol import SUBSCRIBES, TRACKS, Event, FrontEnd
from quorate.metadata.contents import ClusterMetadata
from quorate.metadata.redis_settings import RedisSettings
from quorate.net.waits import run
from quorate.node.common.context import NodeContext
from quorate.node.common.ring.decisions import RingDecisions
from quorate.node.queries.channels.repeats import Repeats, subscribed_by_ms
from quorate.node.queries.channels.service import ChannelService
from quorate.node.queries.notifications.expiries import ExpiryTimers
from quorate.values.indexes.declarations import feed_in

RENEWAL_MS: Final = 1_000
LEASE_MS: Final = 10_000
_RENEWALS_PER_TICK: Final = 2
_UNASKED_ID: Final = 0
_ANSWER_TIMEOUT_MS: Final = 2_000
_DOUBT_MS: Final = 2_000
"""For this long after a call of `doubt`, listeners must assume that they have missed changes, because a write with an
unknown outcome may still take effect."""
_FEED_EVENTS: Final = {b"del": b"del", b"rename_from": b"del", b"expired": b"expired"}
"""Maps event names to the names that are published for a bucket with a change feed. Such a bucket also publishes the
events that the settings leave out, and publishes any event that is not listed here as `set`.
"""


class _ListenerLease(msgspec.Struct):
    """One member's registration as a listener, which expires unless it is renewed."""

    sequence: int
    interest: int = 0
    renewed_ms: float = 0.0
    reported_sequence: int = 0
    """The last `sequence` that the listener was sent."""


class NotificationService:
    """Sends this node's key changes to the listening nodes, and listens for theirs. To receive its own changes, this
    node registers as a listener with itself too. Implements `protocol.Notifications`."""

    def __init__(self, node: NodeContext, decisions: RingDecisions) -> None:
        self._node, self._decisions = node, decisions
        self._ports, self._view, self._peers = node.ports, node.view, node.peers
        self._front_end: FrontEnd | None = None
        self.channels = ChannelService(node)
        self._repeats = Repeats()
        self.expiries = ExpiryTimers(node, self.announce)
        self.interest = 0
        """A bit mask of the kinds of event that some node is listening for."""
        self._leases_by_member: dict[int, _ListenerLease] = {}
        self._queued_changes: list[Changed] = []
        self._doubt_ends_ms = 0.0
        self._task = node.ports.tasks.add("notification-leases", self._renew_and_expire_leases)
        self._confirmed_interest = 0
        """A bit mask of the kinds of event that this node listens for, and that the members have confirmed."""
        self._expected_sequences: dict[int, int] = {}
        """For each member, the `ListenReply.sequence` to expect if nothing was lost."""
        self._answered_members: set[int] = set()
        self._is_complete = False
        """True if the last renewals found no member that may write without this node hearing of it."""
        self._rotation = node.ports.number
        self._previous_metadata = node.view.metadata
        dispatch = node.peers.dispatch
        dispatch.register({Listen: self._on_listen, ListenReply: self._on_listen_reply, KeysChanged: self._on_changed})
        serve_questions(node.peers, FrontEndAsk, self._answer_front_end_ask)

    def attach(self, front_end: FrontEnd) -> None:
        self._front_end = front_end
        self.channels.attach(front_end.subscriptions)
        front_end.set_announcing(bool(self.interest))

    @property
    def settings(self) -> RedisSettings:
        return self._view.metadata.redis

    def configure(self, changes: dict[str, object], reply: Callable[[Failure | None], None]) -> None:
        """Change the cluster's Redis settings."""
        run(self._configure(changes), reply)

    async def _configure(self, changes: dict[str, object]) -> Failure | None:
        def changed(present: ClusterMetadata) -> ClusterMetadata:
            return replace(present.next_version(), used_redis=replace(present.redis, **changes))

        # A node that has left learns of no later changes, so its settings prove nothing.
        if self._view.serves and self._view.is_member and replace(self.settings, **changes) == self.settings:
            return None
        return await self._decisions.apply(changed)

    def on_connected(self, member: int) -> None:
        self.channels.on_connected(member)
        self.renew()

    def on_disconnected(self, member: int) -> None:
        self.channels.on_disconnected(member)
        self.renew()

    def disconnect_subscribers(self) -> None:
        if self._front_end is not None:
            self._front_end.disconnect_subscribers()

    def on_ring(self) -> None:
        self.channels.on_ring()
        before, self._previous_metadata = self._previous_metadata, self._view.metadata
        # Report lost events if a bucket was deleted, replaced or converted, because that changes its keys without a
        # write.
        if (before.bucket_epochs, before.buckets) != (
            self._previous_metadata.bucket_epochs,
            self._previous_metadata.buckets,
        ):
            self._report_lost_events()
        self.renew()
        self._update_interest()

    # --- Announcing ---

    def announce(self, bucket: bytes, key: bytes, events: Iterable[Event] = (), client: int = 0) -> None:
        """Queue a key's change for the nodes that listen for it."""
        if changes := self.changes_of(bucket, key, events, client):
            if not self._queued_changes:
                self._ports.scheduler.call_soon(self.send_announced)
            self._queued_changes += changes

    def changes_of(self, bucket: bytes, key: bytes, events: Iterable[Event], client: int) -> list[Changed]:
        published = self._events_to_publish(bucket, events) if self.interest & SUBSCRIBES else {}
        changes = [Changed(bucket, key, client, event, channels) for event, channels in published.items()]
        return [Changed(bucket, key, client)] if self.interest & TRACKS and not changes else changes

    def _events_to_publish(self, bucket: bytes, events: Iterable[Event]) -> dict[bytes, bytes]:
        """Return the events that the settings ask for, each with its channels."""
        letters = self.settings.events
        if feed_in(self._view.metadata.indexes.get(bucket, ())):
            return {name if kind in letters else _FEED_EVENTS.get(name, b"set"): b"KE" for kind, name in events}
        channels = b"K" * ("K" in letters) + b"E" * ("E" in letters)
        return {name: channels for kind, name in events if channels and kind in letters}

    def on_late_copy(self, key: bytes) -> None:
        """Invalidate a storage key that has reached a replica late. A client may have cached the older value since the
        write was announced."""
        if self.interest & TRACKS:
            _, bucket, name = split_storage_key(key)
            self.announce(bucket_name(bucket), name)

    def doubt(self) -> None:
        """Make listeners assume that they may miss changes during the next `_DOUBT_MS`."""
        self._doubt_ends_ms = self._ports.clock.monotonic_ms() + _DOUBT_MS

    def send_announced(self) -> None:
        queued, self._queued_changes = self._queued_changes, []
        for begin in range(0, len(queued), CHANGES_PER_MESSAGE):
            self.send_changes(KeysChanged(queued[begin : begin + CHANGES_PER_MESSAGE]))

    def send_changes(self, message: KeysChanged) -> None:
        transport = self._ports.transport
        for member, lease in self._leases_by_member.items():
            lease.sequence += 1
            if member == self._ports.number:
                self._on_changed(member, message, 0.0)
            elif transport.waiting_bytes(member) > PUBLISHED_WAITING_BYTES_MAX:
                self._ports.count("published_messages_dropped")
            else:
                transport.send(member, message)
                if lease.interest & SUBSCRIBES:
                    self.channels.deliveries.unconfirmed[member] = None

    def is_only_listener(self, member: int) -> bool:
        """True if no other node has subscribers to events, and no client caches keys."""
        return not self.interest & TRACKS and all(one == member for one in self._leases_by_member)

    def when_delivered(self, spared: int, reply: Callable[[], None]) -> None:
        self.send_announced()
        self.channels.when_delivered(spared, reply)

    def _on_listen(self, member: int, message: Listen, age_ms: float) -> None:
        usable = list(filter(self._peers.usable, self._view.other_numbers))
        self._peers.send(member, ListenReply(message.id, self._grant_lease(member, message.interest), usable))

    def _grant_lease(self, member: int, interest: int) -> int:
        """Register `member` as a listener, or renew its lease, and return the sequence number by which it detects
        lost messages.
        """
        now_ms = self._ports.clock.monotonic_ms()
        lease = self._leases_by_member.get(member) or _ListenerLease(self._ports.rng.below(1 << 52))
        self._leases_by_member[member] = lease
        lease.sequence += now_ms < self._doubt_ends_ms or bool(interest & ~lease.interest & TRACKS)
        lease.interest = interest
        lease.renewed_ms = now_ms
        lease.reported_sequence = lease.sequence
        self._update_interest()
        self._task.wake(RENEWAL_MS)
        return lease.sequence

    def _rotation_ms(self) -> float:
        """How long a listener takes to renew all its leases in rotation, or 0 if renewals do not rotate."""
        rotates = self._peers.count > _RENEWALS_PER_TICK
        return RENEWAL_MS * self._peers.count / _RENEWALS_PER_TICK if rotates else 0

    def _renew_and_expire_leases(self) -> float | None:
        rotation_ms = self._rotation_ms()
        self.renew(may_rotate=bool(rotation_ms))
        oldest_ms = self._ports.clock.monotonic_ms() - LEASE_MS - 2 * rotation_ms
        self._leases_by_member = {
            member: lease for member, lease in self._leases_by_member.items() if lease.renewed_ms > oldest_ms
        }
        if rotation_ms:
            self._report_sequences()
        self._update_interest()
        return RENEWAL_MS if self._leases_by_member else None

    def _report_sequences(self) -> None:
        """Let the listeners whose clients cache keys check for lost messages, before their next renewal."""
        is_in_doubt = self._ports.clock.monotonic_ms() < self._doubt_ends_ms
        for member, lease in self._leases_by_member.items():
            if lease.interest & TRACKS and member != self._ports.number:
                lease.sequence += is_in_doubt
                has_changed = lease.sequence != lease.reported_sequence
                if has_changed and self._peers.send(member, ListenReply(_UNASKED_ID, lease.sequence, [])):
                    lease.reported_sequence = lease.sequence

    def _update_interest(self) -> None:
        self.interest, metadata = 0, self._view.metadata
        feeds = bool(self._leases_by_member) and any(map(feed_in, metadata.indexes.values()))
        for lease in self._leases_by_member.values():
            self.interest |= lease.interest if metadata.redis.events or feeds else lease.interest & TRACKS
        if self._front_end is not None:
            self._front_end.set_announcing(bool(self.interest))
        self._node.storage.on_merged = self.on_late_copy if self.interest & TRACKS else None
        publishes = feeds or not {"x", "h"}.isdisjoint(self.settings.events)
        self.expiries.switch(bool(self.interest & TRACKS or (self.interest and publishes)))

    # --- Listening ---

    def listen(self, interest: int, reply: Callable[[], None]) -> None:
        """Register at every member for the kinds of event in `interest`, and reply once they have answered or timed
        out."""
        if interest & ~self._confirmed_interest:
            self.renew(reply)
        else:
            reply()

    def renew(self, reply: Callable[[], None] = lambda: None, may_rotate: bool = False) -> None:
        """Renew this node's registration as a listener at every member, if it has clients that listen."""
        interest = 0 if self._front_end is None else self._front_end.interest()
        self._confirmed_interest &= interest
        if not interest:
            self._answered_members = set()
            reply()
            return
        own = self._ports.number
        self._check_sequence(own, self._grant_lease(own, interest))
        others = list(filter(self._peers.usable, self._view.other_numbers))
        is_steady = self._is_complete and interest == self._confirmed_interest and self._answered_members == set(others)
        if may_rotate and is_steady and others:
            self._renew_next(others, interest)
            return

        def done(answers: Answers) -> None:
            writers = self._answered_members.union(others, *[answer.usable for answer in answers.values()])
            self._answered_members = set(answers)
            self._is_complete = not writers - self._answered_members - {own}
            if not self._is_complete:
                self._report_lost_events()
            self._confirmed_interest = (
                interest & self._leases_by_member[own].interest if own in self._leases_by_member else 0
            )
            reply()

        ask(self._peers, others, partial(Listen, interest=interest), _ANSWER_TIMEOUT_MS, done)

    def _renew_next(self, others: list[int], interest: int) -> None:
        self._rotation += _RENEWALS_PER_TICK
        asked = sorted({others[(self._rotation + step) % len(others)] for step in range(_RENEWALS_PER_TICK)})

        def done(answers: Answers) -> None:
            writers = {member for answer in answers.values() for member in answer.usable}
            if len(answers) < len(asked) or writers - {*others, self._ports.number}:
                self._is_complete = False
                self._report_lost_events()

        ask(self._peers, asked, partial(Listen, interest=interest), _ANSWER_TIMEOUT_MS, done)

    def _on_listen_reply(self, member: int, message: ListenReply, age_ms: float) -> None:
        self._check_sequence(member, message.sequence)
        self._peers.dispatch.on_reply(member, message, age_ms)

    def _check_sequence(self, member: int, sequence: int) -> None:
        if self._expected_sequences.get(member) != sequence:
            self._expected_sequences[member] = sequence
            self._report_lost_events()

    def _on_changed(self, member: int, message: KeysChanged, age_ms: float) -> None:
        self._expected_sequences[member] = self._expected_sequences.get(member, 0) + 1
        if self._front_end is not None:
            self._front_end.on_changes(message.changes)  # Even a repeat: an invalidation must never be skipped.
        self.deliver_events(message)

    def deliver_events(self, message: KeysChanged) -> None:
        if self._front_end is not None and self._repeats.admit(message.stamp):
            self._front_end.on_events(message.changes, subscribed_by_ms(message.stamp, self._ports.clock))

    def _report_lost_events(self) -> None:
        if self._front_end is not None:
            self._front_end.on_lost()

    # --- Asking other nodes about their subscribers ---

    def ask(self, question: list[bytes], reply: Callable[[list[bytes] | Failure], None], member: int = 0) -> None:
        if member:
            known = [*self._view.other_numbers, *(one.number for one in self._view.ring.departed)]
            is_peer = member in known and member != self._ports.number
            self._ask_front_ends([member] if is_peer else [], lambda _: True, question, reply)
        else:
            self.ask_reachable(None, question, reply)

    def ask_reachable(
        self, members: Sequence[int] | None, question: list[bytes], reply: Callable[[list[bytes] | Failure], None]
    ) -> None:
        asked = [one for one in self._view.other_numbers if members is None or one in members]
        self._ask_front_ends(asked, self._peers.usable, question, reply)

    def _ask_front_ends(
        self,
        asked: Sequence[int],
        is_needed: Callable[[int], bool],
        question: list[bytes],
        reply: Callable[[list[bytes] | Failure], None],
    ) -> None:
        def done(answers: Answers) -> None:
            if missing := [one for one in asked if one not in answers and one in self._view.names and is_needed(one)]:
                reply(self._peers.failure("unavailable", "a node did not report its subscribers; try again", missing))
            else:
                reply([word for _, answer in sorted(answers.items()) for word in answer.words])

        reachable = [one for one in asked if is_needed(one) and self._peers.connected(one)]
        ask(self._peers, reachable, partial(FrontEndAsk, words=question), _ANSWER_TIMEOUT_MS, done)

    async def _answer_front_end_ask(self, question: FrontEndAsk) -> FrontEndReply:
        return FrontEndReply(question.id, [] if self._front_end is None else self._front_end.answer(question.words))
