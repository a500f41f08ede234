"""The replies that a leader holds until a round has ended, and those that a follower gets sooner.

With three voters, the leader and the follower that has forwarded a request are a majority. So the follower can get an
*early reply*, and pass it on as soon as it has the entry:

- A reply that needs a sync leaves when the leader's own sync ends (`LeaderSynced`), and then awaits the follower's.
- Any other reply travels in the `Accept`. The request then takes two messages in all.

If the follower cannot accept the entry, it sends the request again.
"""

from typing import Final

from quorate.base.limits import MIB
from quorate.dynamo.load import Load
from quorate.dynamo.quorum.jobs import Get
from quorate.dynamo.quorum.messages import ForwardReply
from quorate.dynamo.quorum.request_outcomes import outcome_of
from quorate.dynamo.requests import GetRequest, GetResult, PutResult
from quorate.node.common.context import NodeContext
from quorate.node.common.requests.forward import Forwarder
from quorate.node.common.writes.key_queues import WaitingRequest
from quorate.node.consistent.groups.progress import Progress, State
from quorate.replica.consensus.messages import REPLIES_MAX, LeaderSynced
from quorate.replica.consensus.tail import Tail
from quorate.values.consensus.read_leases import ReadLease
from quorate.values.consensus.record_types import Ballot
from quorate.values.request_parts import step_of
from quorate.values.transactions.protocol import is_repeatable

EARLY_REPLY_BYTES_MAX: Final = 1 * MIB


class Reply:
    """A request that has run, and whose reply waits until a majority has answered the next `Accept`."""

    def __init__(self, key: bytes, request: WaitingRequest, written: list[bytes]) -> None:
        self.key = key
        self.request = request
        self.written = written
        """The storage keys that the request has written."""
        self.sender: Forwarder | None = None
        """The node that forwarded the request, if that node can safely resend it, and so may get an early reply."""
        self.publishing_entry = 0
        """The number of the entry that has the request's publication, or 0."""


class Read:
    """A get with its result, which the leader has taken from a decided record (`leased_gets`)."""

    def __init__(self, get: Get, result: GetResult, began_ms: float) -> None:
        self.get = get
        self._result = result
        self._began_ms = began_ms

    def answer(self, load: Load, now_ms: float) -> None:
        measures = load.measures
        outcome = outcome_of(self._result)
        measures.gets[outcome] += 1
        if self.get.request.is_internal:
            measures.internal_gets[outcome] += 1
        measures.get_latency.record(now_ms - self._began_ms)
        self.get.reply(self._result)


def repeating_sender(one: WaitingRequest) -> Forwarder | None:
    """Return the forwarding node if it may get an early reply: the request has succeeded, is safe to send again, and is
    not itself a retried write. Otherwise None."""
    sender = one.reply
    request = one.request
    if not isinstance(sender, Forwarder) or type(one.outcome) not in (GetResult, PutResult):
        return None
    if type(request) is GetRequest:
        return sender
    delivery = request.delivery
    is_first = delivery is not None and delivery.member == sender.member and not delivery.attempt
    return sender if is_first and is_repeatable(step_of(request)) else None


def answer_request(node: NodeContext, one: WaitingRequest) -> None:
    if not one.answered:  # It may have timed out during its round.
        measures, is_put = node.load.measures, type(one.request) is not GetRequest
        outcome = outcome_of(one.outcome) if not is_put and isinstance(one.outcome, GetResult) else "ok"
        (measures.puts if is_put else measures.gets)[outcome] += 1
        if type(one.request) is GetRequest and one.request.is_internal:
            measures.internal_gets[outcome] += 1
        histogram = measures.put_latency if is_put else measures.get_latency
        histogram.record(node.ports.clock.monotonic_ms() - one.arrived_ms)
        one.answer(one.outcome)


def choose_early_members(tail: Tail, replies: list[Reply], may_be_early: bool) -> tuple[int, ...]:
    """Return the voters that may get early replies to writes that publish. All other such writes lose theirs."""
    members: set[int] = set()
    for reply in replies:
        if reply.publishing_entry and reply.sender is not None:
            if may_be_early:
                members.add(reply.sender.member)
            else:
                reply.sender = None
    return tuple([voter for voter in tail.voters if voter in members])


def _select_early(replies: list[Reply], member: int, early: list[ForwardReply]) -> list[Forwarder]:
    """Add the replies to the requests of `member` to `early`, as many as fit in a message. Returns their senders."""
    senders: list[Forwarder] = []
    size_bytes = 0
    for reply in replies:
        sender = reply.sender
        if sender is None or sender.member != member or reply.request.answered:
            continue
        message = ForwardReply(sender.number, reply.request.outcome)
        size_bytes += message.weigh()
        if size_bytes > EARLY_REPLY_BYTES_MAX or len(early) == REPLIES_MAX:
            break
        early.append(message)
        senders.append(sender)
    return senders


def answer_in_accept(node: NodeContext, follower: Progress, replies: list[Reply], now_ms: float) -> list[Reply]:
    """Put the replies to the follower's requests into its next `Accept`. Returns the other replies."""
    is_responsive = follower.read_only_until_ms <= now_ms < follower.responsive_until_ms
    if follower.state is not State.REPLICATING or not is_responsive:
        return replies
    for sender in _select_early(replies, follower.number, follower.replies):
        sender.has_result = True
    others: list[Reply] = []
    for reply in replies:
        if reply.sender is not None and reply.sender.has_result:
            node.load.in_flight -= 1
            answer_request(node, reply.request)
        else:
            others.append(reply)
    return others


class Round:
    """The replies that wait for the `Accept` numbered `serial`, which ends with the entry `last`."""

    def __init__(
        self, serial: int, last: Ballot, replies: list[Reply], began_ms: float, lease: ReadLease | None
    ) -> None:
        self.serial = serial
        self.last = last
        self.replies = replies
        self.reads: list[Read] = []
        self.began_ms = began_ms
        self.lease = lease
        self.needs_sync = False
        self._early_senders: dict[Progress, list[Forwarder]] | None = None
        """The requests whose replies each follower has got in a `LeaderSynced`. None until the leader has synced."""

    def answer_after_sync(self, node: NodeContext, tail: Tail, followers: list[Progress]) -> None:
        """Send early replies to the followers that are syncing this round. The leader must have synced it."""
        if self._early_senders is not None:
            return
        self._early_senders = {}
        replies = [reply for reply in self.replies if not reply.publishing_entry]
        for follower in followers:
            if follower.state is not State.REPLICATING or follower.asked_to_sync < self.last.step:
                continue
            early: list[ForwardReply] = []
            senders = _select_early(replies, follower.number, early)
            message = LeaderSynced(self.last.ring_version, tail.voters, self.last, tuple(early))
            if early and node.peers.send(follower.number, message):
                self._early_senders[follower] = senders

    def omit_early_replies(self) -> None:
        """Send no second reply to a follower that has synced this round. A follower with a slower disk gets one."""
        if self._early_senders is not None:
            for follower, senders in self._early_senders.items():
                for sender in senders:
                    sender.has_result = follower.synced >= self.last.step
