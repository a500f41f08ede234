"""The state that peer batches of gets and of puts share.

A put joins one peer batch for each other replica of its key. Batching by peer needs far fewer messages than batching by
preference list, because there are many more lists than peers.

Batches handle only the usual case, in which the replicas confirm a request in time. In any other case the request is
*separated*: it continues as its own `GetOperation` or `PutOperation`, from the state that it has reached, and its
batches pass their replies on to that operation. So hedges, fallbacks, hints and repair stay in those classes.
The request continues instead of restarting, because later puts of a busy key would overtake a restarted put.

Request i of a batch has the id `id + 1 + i`. The peer uses that id if the request needs a reply of its own.
"""

from collections.abc import Iterable
from typing import Any, ClassVar, Final

from msgspec.structs import replace

from quorate.base.errors import PeerError
from quorate.dynamo.parts import Parts
from quorate.dynamo.quorum.batch_messages import BATCH_REQUESTS_MAX, PeerReadBatchReply, PeerWriteBatchReply
from quorate.dynamo.quorum.jobs import Job
from quorate.dynamo.quorum.messages import Conflict, ReadReply, WriteReply
from quorate.dynamo.quorum.operations import Operations
from quorate.dynamo.quorum.request_outcomes import RequestOutcomes
from quorate.net.messages import PeerMessage, Status
from quorate.net.requests import IdBlock

_OK: Final = int(Status.OK)


class BatchedRequest:
    """A get or put that is sent to its replicas as part of one or more batches."""

    def __init__(self, job: Job, quorum: int) -> None:
        self.job = job
        self.lacking = quorum - 1
        """How many more peers must confirm the request before its client gets the reply."""
        self.is_waiting = True
        """True until the client has its reply, or the request leaves the batch to run as its own operation."""
        self.weight = 0
        """How many requests this one stands for in the sampled latency statistics, or 0 if it is not timed."""
        self.number = 0
        """The id of the operation that continues this request outside its batches, or 0 if there is none."""

    def on_confirmed(self, parts: Parts, member: int) -> None:
        """Count the confirmation of `member` towards the request's quorum."""
        self.lacking -= 1

    def separate(self, batch: PeerBatch, outcomes: RequestOutcomes) -> int:
        """Create the operation that continues this request on its own, and return its id. The caller sets its timer."""
        raise NotImplementedError

    def as_reply(self, status: int) -> ReadReply | WriteReply:
        """Convert the status of a whole batch into the reply that this request's own operation expects."""
        raise NotImplementedError

    def answer(self, operations: Operations, now_ms: int) -> None:
        """Reply to the client: a quorum has confirmed the request. `now_ms` is Unix time."""
        raise NotImplementedError


class PeerBatch(IdBlock):
    """The base class of `GetBatch` and `PutBatch`: it handles the peer's replies, and answers the clients."""

    reply_kinds: ClassVar[tuple[type, ...]] = (PeerReadBatchReply, PeerWriteBatchReply, ReadReply, WriteReply, Conflict)

    def __init__(self, operations: Operations, read: bool, member: int) -> None:
        self.operations = operations
        self.parts = parts = operations.parts
        self.read = read
        """True for a batch of gets, and False for a batch of puts."""
        self.member = member
        self.version = parts.view.version
        """The ring version under which the batch was created."""
        self.is_awaited = True
        """True until `member` has answered the batch, or has disconnected."""
        self.requests: list[BatchedRequest] = []
        self.admitted_count = 0
        """The number of requests that this batch adds to the metrics. A put joins several batches, but counts only in
        the first."""
        self.outcomes = RequestOutcomes(parts, read, 0)
        self.outcomes.waited_for = member
        self.needs_sync = False
        self.id = 0
        self._timer_slot: list[int] = []
        """The ids of the operations whose timers fire together with this batch's (`RequestTable.slot`). A request that
        leaves the batch adds its own id, and so keeps its deadline."""

    def has_room(self) -> bool:
        return len(self.requests) < BATCH_REQUESTS_MAX and self.version == self.parts.view.version

    def add(self, request: BatchedRequest, is_first: bool) -> None:
        """Add `request` to this batch. `is_first` is False if it is already in another batch."""
        if is_first:
            load = self.parts.load
            load.in_flight += 1
            self.admitted_count += 1
            request.weight = load.observation_weight(self.read)
        self.outcomes.weight += request.weight
        self.requests.append(request)

    def open(self, patience_ms: float) -> None:
        """Register the batch for replies. Requests still unconfirmed after `patience_ms` continue on their own."""
        table = self.parts.peers.requests
        self.id = table.add_block(self)
        self._timer_slot = table.slot(patience_ms)
        self._timer_slot.append(self.id)

    def send(self, message: PeerMessage) -> None:
        """Send `message` to the peer. Call this after `open`, and after the local reads or writes."""
        ports = self.parts.ports
        ports.count("requests_batched", self.admitted_count)
        is_sent = ports.transport.send(self.member, message)
        try:
            self._reply_to_clients()
        finally:
            if not is_sent:
                self.on_disconnected(self.member)

    def on_reply(self, member: int, message: Any) -> None:
        """Handle a reply to the whole batch, or to one of its requests. Raises `PeerError`."""
        number: int = message.id
        if member != self.member or number > self.id + len(self.requests):
            return
        if number != self.id:
            request = self.requests[number - self.id - 1]
            if self.is_awaited:
                self._own_operation_id(request)
            self._pass_reply_to_operation(replace(message, id=request.number))
        elif type(message) is not (PeerReadBatchReply if self.read else PeerWriteBatchReply):
            raise PeerError(f"a peer sent an unexpected reply of type {type(message).__name__}")
        elif self.is_awaited:
            self._on_batch_reply(message.status, message.apart)

    def _on_batch_reply(self, status: int, apart: list[int]) -> None:
        """Handle the peer's reply to the batch.

        `status` applies to all requests except those at the positions in `apart`, which get their own replies.
        """
        if apart and max(apart) >= len(self.requests):
            raise PeerError("a peer sent more replies than the batch had requests")
        for place in apart:
            self._own_operation_id(self.requests[place])
        if status != _OK:
            self.separate_all()
        self.is_awaited = False
        if not apart:  # Otherwise keep the batch open until `on_time`, because the individual replies may come later.
            self.parts.peers.requests.close(self.id)
        replies = []
        has_confirmed = False
        for place, request in enumerate(self.requests):
            if not request.number:
                request.on_confirmed(self.parts, self.member)
                has_confirmed = True
            elif place not in apart:
                replies.append(request.as_reply(status))
        if has_confirmed:
            self.outcomes.on_answer(self.member)
        try:
            self._reply_to_clients()
        finally:
            for reply in replies:
                self._pass_reply_to_operation(reply)

    def _pass_reply_to_operation(self, reply: PeerMessage) -> None:
        dispatch = self.parts.peers.dispatch
        dispatch.on_reply(self.member, reply, dispatch.reply_age_ms)

    def _reply_to_clients(self) -> None:
        """Reply to each request that has just reached its quorum. If a callback raises, the others still run."""
        requests = [request for request in self.requests if request.is_waiting and request.lacking <= 0]
        if not requests:
            return
        parts = self.parts
        weight = 0
        load = parts.load
        clock = parts.ports.clock
        for request in requests:
            request.is_waiting = False
            weight += request.weight
        parts.ports.waits.note_member(self.member, self.outcomes.started_ms, self.needs_sync)
        if weight:
            now_ms = clock.monotonic_ms()
            latency_ms = now_ms - self.outcomes.started_ms
            load.on_answered(latency_ms, now_ms)
            histogram = load.measures.get_latency if self.read else load.measures.put_latency
            histogram.record(latency_ms, weight)
            if self.read:
                load.read_latency.observe(latency_ms)
        load.in_flight -= len(requests)
        if not self.read:
            load.measures.puts["ok"] += len(requests)
        wall_ms = clock.wall_ms() if self.read else 0
        failure: Exception | None = None
        for request in requests:
            try:
                request.answer(self.operations, wall_ms)
            except Exception as error:
                failure = error
        if failure is not None:
            raise failure

    def _own_operation_id(self, request: BatchedRequest) -> int:
        """Return the id of the request's own operation, which is created if necessary."""
        if not request.number:
            if request.is_waiting:
                request.is_waiting = False
                self.parts.load.in_flight -= 1  # The new operation will count the request itself.
            self.parts.ports.count("requests_separated")
            request.number = request.separate(self, self.outcomes.split_off(request.weight))
            self._timer_slot.append(request.number)
        return request.number

    def separate_all(self) -> list[int]:
        """Create an operation for each request that has none yet, and return the ids of the new operations."""
        return [self._own_operation_id(request) for request in self.requests if not request.number]

    def on_time(self) -> None:
        """Handle the batch's timer: if the peer has not answered, each request continues as its own operation.

        The batch stays open until those operations end, so that it can pass late replies on to them.
        """
        if self.is_awaited:
            self.separate_all()
        table = self.parts.peers.requests
        if any(request.number in table.pending for request in self.requests):
            table.remind(self.id, self.parts.ports.options.retry_ms)
        else:
            table.close(self.id)

    def on_disconnected(self, member: int) -> None:
        if member == self.member and self.is_awaited:
            self.separate_all()
            self.is_awaited = False
            table = self.parts.peers.requests
            table.close(self.id)
            table.on_disconnected(member, [request.number for request in self.requests])

    def owed(self) -> Iterable[tuple[int, float]]:
        """Return (member, time sent) for each unanswered request."""
        is_owed = self.is_awaited and not all(request.number for request in self.requests)
        return [(self.member, self.outcomes.started_ms)] if is_owed else []

    def on_silent(self, member: int) -> None:
        """Handle a peer that has stopped responding."""
        if member == self.member and self.is_awaited:
            for operation in self.parts.peers.requests.operations(self.separate_all()):
                operation.on_silent(member)
