"""A *batch*: the gets, or the puts, of one iteration of the event loop that go to the same replicas.

A batch handles only the usual case, in which the replicas confirm all requests in time. In any other case a request is
*separated*: it continues as its own `GetOperation` or `PutOperation`, from the state that it has reached. So hedges,
fallbacks, hints and repair stay in those classes. Restarting the request would not work: on a busy key, later puts
would overtake each restarted one.

The *request table* routes replies to operations by id. Request i has the id `id + 1 + i`, and a replica uses that id
for any answer but a plain confirmation. The batch precedes its requests in the table. So if a timer or a disconnection
makes it separate them, the table then notifies the new operations too.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any, ClassVar, Final

from quorate.base.errors import PeerError
from quorate.dynamo.quorum.jobs import Job
from quorate.dynamo.quorum.messages import Conflict, ReadReply, WriteReply
from quorate.dynamo.quorum.request_outcomes import RequestOutcomes
from quorate.net.messages import PeerMessage, Status
from quorate.node.batches.messages import ReadBatchReply, WriteBatchReply
from quorate.node.context import NodeContext

_OK: Final = int(Status.OK)


class Batched:
    """One request in a batch."""

    def __init__(self, job: Job) -> None:
        self.job = job
        self.key = job.key
        self.weight = 0
        """This request's weight in the latency statistics, which measure only a sample (`RequestOutcomes.weight`)."""
        self.is_separate = False

    def separate(self, batch: Batch, number: int, outcomes: RequestOutcomes) -> None:
        """Create the operation of this request, and put it into the request table under `number`."""
        raise NotImplementedError

    def as_reply(self, number: int, status: int) -> ReadReply | WriteReply:
        """Convert a status for the whole batch into the reply that this request's own operation expects."""
        raise NotImplementedError

    def answer(self, node: NodeContext, now_ms: int) -> None:
        """Reply to the client: a quorum has confirmed the request. `now_ms` is Unix time."""
        raise NotImplementedError


class Batch:
    """The base class of `GetBatch` and `PutBatch`: it collects the replicas' replies, and answers the clients."""

    reply_kinds: ClassVar[tuple[type, ...]] = (ReadBatchReply, WriteBatchReply, ReadReply, WriteReply, Conflict)

    def __init__(self, node: NodeContext, read: bool, members: tuple[int, ...], needed: int) -> None:
        """`members`: the other replicas to ask. `needed`: the quorum, which includes this node."""
        self.node = node
        self.read = read
        self.version = node.view.version
        self.needed = needed
        self.awaited = list(members)
        self.confirmed: list[int] = []
        """The members that have confirmed every request that is still in the batch."""
        self.answered = False
        self.requests: list[Batched] = []
        self.separate_count = 0
        self.outcomes = RequestOutcomes(node.parts, read, 0)
        self.id = 0

    def add(self, request: Batched) -> None:
        load = self.node.load
        load.in_flight += 1
        request.weight = load.observation_weight(self.read)
        self.outcomes.weight += request.weight
        self.requests.append(request)

    def send(self, message: PeerMessage) -> None:
        """Send `message` to the other replicas. Call this after registering the batch and doing the local reads or
        writes."""
        node = self.node
        node.ports.count("requests_batched", len(self.requests))
        self.confirmed.append(node.ports.number)
        unreached = [member for member in self.awaited if not node.ports.transport.send(member, message)]
        try:
            self._advance()
        finally:
            for member in unreached:
                self.on_disconnected(member)
                for operation in node.peers.requests.operations(self.numbers()):
                    operation.on_disconnected(member)

    def numbers(self) -> list[int]:
        """The ids of the batch's requests."""
        return list(range(self.id + 1, self.id + 1 + len(self.requests)))

    def on_reply(self, member: int, message: Any) -> None:
        """Handle a reply to the whole batch, or the first reply to one of its requests. Raises `PeerError`."""
        number: int = message.id
        dispatch = self.node.peers.dispatch
        if number != self.id:
            self._separate(number - self.id - 1)
            dispatch.on_reply(member, message, dispatch.reply_age_ms)
            return
        if type(message) is not (ReadBatchReply if self.read else WriteBatchReply):
            raise PeerError(f"a {type(message).__name__} came where another reply belongs")
        if member not in self.awaited:
            return
        status: int = message.status
        apart: list[int] = message.apart
        if apart and max(apart) >= len(self.requests):
            raise PeerError("a peer answered more requests than a batch has")
        for place in apart:
            self._separate(place)
        if status != _OK:
            self.separate_all()
        self.awaited.remove(member)
        self.confirmed.append(member)
        if self.separate_count < len(self.requests):
            self.outcomes.answered(member)
        try:
            self._advance()
        finally:
            if self.separate_count:
                self._pass_on(member, status, apart)

    def _pass_on(self, member: int, status: int, apart: list[int]) -> None:
        """Pass `member`'s reply to the batch on to the separated requests, except those in `apart`, which it answers
        individually."""
        dispatch = self.node.peers.dispatch
        for place, request in enumerate(self.requests):
            if request.is_separate and place not in apart:
                dispatch.on_reply(member, request.as_reply(self.id + 1 + place, status), dispatch.reply_age_ms)

    def _advance(self) -> None:
        """Answer the clients once there is a quorum, and close the batch once all replicas have answered."""
        answers = not self.answered and len(self.confirmed) >= self.needed
        requests = self.requests
        if self.separate_count:
            requests = [request for request in requests if not request.is_separate]
        if not self.awaited:
            self._close()
        if answers and requests:
            self._answer(requests)

    def _answer(self, requests: list[Batched]) -> None:
        """Reply to each of `requests`. If a callback raises, the others still get their replies."""
        self.answered = True
        node = self.node
        load, clock = node.load, node.ports.clock
        if self.outcomes.weight:
            now_ms = clock.monotonic_ms()
            latency_ms = now_ms - self.outcomes.started_ms
            load.on_answered(latency_ms, now_ms, self.awaited)
            histogram = load.measures.get_latency if self.read else load.measures.put_latency
            histogram.record(latency_ms, self.outcomes.weight)
            if self.read:
                load.read_latency.observe(latency_ms)
        load.in_flight -= len(requests)
        wall_ms = clock.wall_ms() if self.read else 0
        failure: Exception | None = None
        for request in requests:
            try:
                request.answer(node, wall_ms)
            except Exception as error:
                failure = error
        if failure is not None:
            raise failure

    def _close(self) -> None:
        table = self.node.peers.requests
        table.close(self.id)
        for place, request in enumerate(self.requests):
            if not request.is_separate:
                table.close(self.id + 1 + place)
                self.release(request)

    def release(self, request: Batched) -> None:
        """Called when `request` leaves the batch or the batch ends, so that a subclass can stop counting its memory."""

    def _separate(self, place: int) -> None:
        request = self.requests[place]
        if request.is_separate:
            return
        request.is_separate = True
        self.separate_count += 1
        self.release(request)
        if not self.answered:
            self.node.load.in_flight -= 1  # The new operation will count the request itself.
        self.node.ports.count("requests_separated")
        request.separate(self, self.id + 1 + place, self.outcomes.split_off(request.weight))

    def separate_all(self) -> None:
        if self.separate_count < len(self.requests):
            for place in range(len(self.requests)):
                self._separate(place)

    def on_time(self) -> None:
        """Separate all requests, because a replica is slow. The batch stays open until they end, to pass late replies
        on to them."""
        self.separate_all()
        table = self.node.peers.requests
        if any(number in table.pending for number in self.numbers()):
            table.remind(self.id, self.node.ports.options.retry_ms)
        else:
            table.close(self.id)

    def on_disconnected(self, member: int) -> None:
        if member in self.awaited:
            self.separate_all()
            self.awaited.remove(member)
            self._advance()

    def owed(self) -> Iterable[tuple[int, float]]:
        if self.separate_count == len(self.requests):
            return []
        return [(member, self.outcomes.started_ms) for member in self.awaited]

    def on_silent(self, member: int) -> None:
        if member in self.awaited:
            self.separate_all()
