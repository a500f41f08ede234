"""Detects *lone* writes: w=1 writes that this node accepts while cut off, when it may have missed a bucket's deletion.

A write is not lone if the node has *contact*: a recent answer from another host of its region
(`replica.late_write_rules`). While w=1 writes arrive, the node keeps asking for such answers. After an idle period, a
write waits for one, unless no member is reachable. `when_alone=accept` needs no contact, because it writes alone only
after the node has given up on all other hosts (`node.available.quorum_put`).
"""

from collections.abc import Callable
from functools import partial
from typing import Any, Final

from quorate.base.admission.limit import Limit
from quorate.base.errors import Overloaded
from quorate.base.failure import Failure
from quorate.base.keyspace import ALL_BUCKETS
from quorate.dynamo.gossip.answers import answer
from quorate.node.common.buckets.messages import ContactAsk, ContactReply
from quorate.node.common.component import Component
from quorate.node.common.context import NodeContext
from quorate.replica.late_write_rules import CONTACT_MS
from quorate.values.requests import WriteRequest

MEMBERS_ASKED_MAX: Final = 3
ASK_INTERVAL_MS: Final = 100
WAIT_MS_MAX: Final = 200
WAITING_MAX: Final = 1_024
"""The most writes that may wait for another member's answer."""

Reply = Callable[[Any], None]


class LoneWrites(Component):
    """Tracks whether another member of the region has answered recently. If none has, w=1 writes wait for an answer."""

    def __init__(self, node: NodeContext) -> None:
        super().__init__(node)
        self._clock = node.ports.clock
        self._lone_spans = node.storage.lone_spans
        self._contact_until_ms = self._renew_due_ms = self._next_ask_ms = float("-inf")
        self._has_stopped_waiting = False
        """True if this node has given up waiting for an answer. Writes then run without delay until contact returns."""
        self._waiting_writes: list[Callable[[], None]] = []

    def neighbours(self) -> tuple[int, ...]:
        """The members on the other hosts of this node's region, because the workers of a host are cut off together. If
        the region has only this host, its other workers."""
        hosts = self._view.hosts
        near = tuple(filter(self._view.is_near, self._view.other_numbers))
        own_host = hosts.get(self._ports.number)
        return tuple([member for member in near if hosts.get(member) != own_host]) or near

    def members_to_ask(self) -> list[int]:
        peers = self._node.peers
        return [member for member in peers.nearest_first(self.neighbours(), 0) if peers.usable(member)][
            :MEMBERS_ASKED_MAX
        ]

    def has_contact(self) -> bool:
        """True if a member answered so recently that this node cannot have missed a completed bucket deletion."""
        return self._clock.monotonic_ms() < self._contact_until_ms

    def renew(self) -> None:
        """Send a `ContactAsk` to the nearest members, unless one was just sent. Any answer renews this node's
        contact."""
        now_ms = self._clock.monotonic_ms()
        if now_ms < self._next_ask_ms:
            return
        members = self.members_to_ask()
        if members:
            self._next_ask_ms = now_ms + ASK_INTERVAL_MS
        # The region's only member needs no contact: no bucket can be deleted or replaced while it is unreachable.
        elif not self.neighbours():
            self._on_contact(now_ms)
        for member in members:
            asked = answer(self._node.peers, member, partial(ContactAsk, bucket=ALL_BUCKETS), CONTACT_MS)
            asked.start(partial(self._on_answer, member, now_ms))

    def delays(self, request: WriteRequest, reply: Reply, limit: Limit, caught_up: bool) -> bool:
        """Check that a member has answered recently, before a w=1 write. Returns True if the caller must not run the
        write, because it has been refused, or queued until a member answers.
        """
        now_ms = self._clock.monotonic_ms()
        if now_ms < self._renew_due_ms:
            return False
        self.renew()
        if now_ms < self._contact_until_ms:
            return False
        if not self._has_stopped_waiting and len(self._waiting_writes) < WAITING_MAX and self.members_to_ask():
            self._waiting_writes.append(partial(self._node.route_put, request, reply, limit, caught_up))
            give_up = partial(self._give_up_waiting, self._waiting_writes)
            self._node.ports.scheduler.call_later(min(WAIT_MS_MAX, max(0, limit.left_ms()) / 2), give_up)
            return True
        self._give_up_waiting(self._waiting_writes)
        try:
            self._lone_spans.record_write()
        except Overloaded as error:
            reply(self._node.load.count_failed_put(Failure("overloaded", str(error), [], error.retry_after_ms)))
            return True
        return False

    def _on_answer(self, member: int, asked_ms: float, reply: ContactReply | None) -> None:
        if reply is None:
            if self._waiting_writes and not self.members_to_ask():
                self._give_up_waiting(self._waiting_writes)
        elif reply.changed <= self._view.bucket_epochs.changed:
            self._on_contact(asked_ms)
        else:
            rings = self._node.rings
            rings.ask(member, reply.changed)
            rings.when_newer(reply.changed - 1, partial(self._on_contact, asked_ms))

    def _on_contact(self, asked_ms: float) -> None:
        self._contact_until_ms = max(self._contact_until_ms, asked_ms + CONTACT_MS)
        self._renew_due_ms = self._contact_until_ms - CONTACT_MS / 2
        if self.has_contact():
            self._has_stopped_waiting = False
            self._run_waiting_writes()

    def _give_up_waiting(self, waiting: list[Callable[[], None]]) -> None:
        if waiting is self._waiting_writes and not self.has_contact():
            self._has_stopped_waiting = True
            self._run_waiting_writes()

    def _run_waiting_writes(self) -> None:
        waiting = self._waiting_writes
        self._waiting_writes = []
        for route_again in waiting:
            route_again()
