"""Publishes the messages and keyspace events of a group's writes: in the order of its log, and after their commits.

A write's *publication* is part of its log entry, so it is committed or lost with the write.

Invariants:
1. An entry stays in the log until the subscribers' nodes have confirmed its publication, or have timed out.
2. A voter that publishes an entry first publishes all earlier ones in its log. So a new leader repeats some.
3. Each message carries its position in the log, and a node drops all but later ones (`node.queries.channels.repeats`).

So several voters may publish side by side, and leaders need no handover.

Rejected alternative: store messages with a write's reply, and send them again if the write is resent. By then, later
commits would have overtaken them.
"""

from collections.abc import Callable
from functools import partial
from typing import Final

from quorate.base.limits import RECONNECT_DELAY_MAX_MS, SCRIPT_DATA_BYTES_MAX
from quorate.dynamo.requests import PutResult
from quorate.interface.notifications.messages import Stamp
from quorate.interface.notifications.protocol import CommitOutlet
from quorate.net.codec import encode_messages
from quorate.node.common.context import NodeContext
from quorate.node.common.requests.forward import Forwarder
from quorate.node.consistent.groups.leader import LARGE_TAIL_BYTES, Leader
from quorate.node.consistent.groups.rounds import Reply, answer_request
from quorate.replica.consensus.messages import Accept
from quorate.replica.consensus.outbox import Outgoing
from quorate.replica.consensus.tail import Tail, is_same_term
from quorate.values.consensus.next_values import ConsensusValue, Result
from quorate.values.consensus.record_types import NO_BALLOT, Ballot
from quorate.values.plain.results import get_result
from quorate.values.request_parts import data_write_of, step_of
from quorate.values.requests import PutRequest, WriteEnvelope, WriteRequest
from quorate.values.transactions.intents import Blocked
from quorate.values.transactions.protocol import Publication, Publisher, is_repeatable

_PUBLICATION_BYTES_MAX: Final = 2 * SCRIPT_DATA_BYTES_MAX
"""A whole tail must fit in one message."""
_RECONNECT_MS: Final = 2 * RECONNECT_DELAY_MAX_MS


def is_new(request: WriteEnvelope, value: ConsensusValue) -> bool:
    """True unless this put is known to have run before."""
    if request.operation in value.operations:
        return False
    return request.delivery is None or value.earlier(request.delivery) is None


def is_repeated_silently(request: WriteRequest) -> bool:
    """True if only an unchanged record shows that this put has run before."""
    return bool(request.operation) or not is_repeatable(step_of(request))


def publications_of(request: WriteRequest, result: Result | Blocked, value: ConsensusValue) -> list[Publication]:
    write = data_write_of(request)
    if write is None or not isinstance(result, PutResult) or not result.done:
        return []
    is_gone = type(write) is not PutRequest and not get_result(value.record, 0, value.now_ms()).found
    return [Publication(write.publication, (write, result), is_gone)]


class Publications:
    """Adds publications to the logs of the groups that this node leads."""

    outlet: CommitOutlet
    """The node sets it before it starts."""

    def __init__(self, node: NodeContext) -> None:
        self._node = node
        self.publisher: Publisher | None = None

    def add(self, leader: Leader, reply: Reply, publications: list[Publication]) -> None:
        """Log the publications of a write that has just run. Call this before the leader holds `reply`."""
        messages = [] if self.publisher is None else self.publisher.messages_of(publications)
        if not messages:
            return
        encoded = encode_messages(messages)
        if len(encoded) > _PUBLICATION_BYTES_MAX:
            self.outlet.on_dropped()
            return
        leader.publish(reply, encoded)
        if reply.sender is not None and not self.outlet.are_only_for(reply.sender.member, messages):
            reply.sender = None  # After an early reply, the client's next message could overtake these.


class GroupPublisher:
    """Publishes the committed entries of one voter's log, and answers their writes."""

    def __init__(self, node: NodeContext, tail: Tail, outlet: CommitOutlet, on_confirmed: Callable[[], None]) -> None:
        self._node = node
        self._tail = tail
        self._outlet = outlet
        self._on_confirmed = on_confirmed
        self._sent = self._confirmed = self._delivered_here = NO_BALLOT
        self._is_confirming = False

    def publish(self, last: int, leader: Leader | None) -> None:
        """Publish the entries up to `last`, which must be committed."""
        for one in self._tail.outbox.between(self._sent, last):
            self._sent = one.ballot
            early = one.publication.early_members
            served = [member for member in early if leader is not None and leader.has_accepted(member, one.ballot)]
            self._outlet.send(one.publication.parts, self._stamp(one), served)

    def repeat(self) -> None:
        """Publish the unconfirmed entries again, for a node that has just connected."""
        for one in self._tail.outbox.between(self._confirmed, self._sent.step):
            if one.ballot <= self._sent:
                self._outlet.send(one.publication.parts, self._stamp(one), ())

    def on_accept(self, message: Accept) -> None:
        """Serve this follower's own subscribers, before it passes on the early replies of writes that publish."""
        own = self._node.ports.number
        for entry in message.entries:
            is_early = entry.publication is not None and own in entry.publication.early_members
            if is_early and is_same_term(entry.ballot, message.term):
                self._node.storage.commits.wait(False, self._deliver_here, entry.ballot)

    def _deliver_here(self, last: Ballot, is_stored: bool) -> None:
        if is_stored and self._tail.has(last):
            for one in self._tail.outbox.between(self._delivered_here, last.step):
                self._delivered_here = one.ballot
                self._outlet.deliver_here(one.publication.parts, self._stamp(one))

    def _stamp(self, one: Outgoing) -> Stamp:
        now_ms = self._node.ports.clock.monotonic_ms()
        if one.committed_ms is None:
            one.committed_ms = now_ms
        return Stamp(self._tail.voters, one.ballot, 0, int(now_ms - one.committed_ms))

    def answer(self, reply: Reply) -> None:
        """Answer a write that has been published, once the client's next message cannot overtake its messages."""
        sender = reply.request.reply
        member = sender.member if isinstance(sender, Forwarder) else 0
        self._outlet.when_delivered(member, partial(answer_request, self._node, reply.request))

    def last_droppable(self) -> int:
        """Return the last entry that no later leader must publish. Asks for confirmations once for each checkpoint."""
        tail = self._tail
        first = tail.outbox.first_after(self._confirmed)
        if first is None:
            return tail.last.step
        is_due = first.ballot.step <= tail.applied and first.ballot <= self._sent
        if is_due and not self._is_confirming and not self._awaits_connections(first):
            self._is_confirming = True
            on_delivered = partial(self._on_delivered, self._sent)
            self._outlet.when_delivered(0, partial(self._node.ports.scheduler.call_soon, on_delivered))
        return first.ballot.step - 1

    def _awaits_connections(self, first: Outgoing) -> bool:
        """True if a peer may be about to connect. After a start or stall, a leader can commit before it reaches all."""
        lost_ms = self._node.peers.disconnected
        if not lost_ms or self._tail.size_bytes > LARGE_TAIL_BYTES:
            return False
        apart_ms = self._node.ports.clock.monotonic_ms() - max(lost_ms.values())
        return max(apart_ms, self._stamp(first).age_ms) < _RECONNECT_MS

    def _on_delivered(self, last: Ballot) -> None:
        self._confirmed = last
        self._is_confirming = False
        self._on_confirmed()
