"""Extends the paper's forwarding in three ways. A put with an operation id may be sent again, another put may outlast a
stall (`inquiries`), and the coordinator may send its result before the replicas have acknowledged it.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from msgspec.structs import replace

from quorate.dynamo.parts import Parts
from quorate.dynamo.quorum.jobs import Put
from quorate.dynamo.quorum.messages import ForwardReply
from quorate.dynamo.quorum.repeat_policy import RepeatPolicy
from quorate.dynamo.requests import PutResult
from quorate.net.messages import PeerMessage
from quorate.node.common.parts.pressure import NodePressure, is_patient
from quorate.node.common.requests.inquiries import ForwardResults, Inquiry
from quorate.values.crdt.messages import EarlyResult
from quorate.values.requests import FIRST_ATTEMPT, ForwardPut, PutRequest


class RepeatById(RepeatPolicy):
    """Retries a forwarded put at the next replica, and finally on this node. The put must have an operation id, by
    which coordinators recognise a duplicate."""

    def __init__(self, put: Put, request: PutRequest) -> None:
        super().__init__(True)
        self.is_repeatable = request.operation != 0
        self.may_take_over = self.is_repeatable and not (put.bucket.strict or request.strict)
        self._request = request
        self._inquiry: Inquiry | None = None

    def is_patient(self) -> bool:
        return is_patient(self._request)

    def keeps_waiting(self, parts: Parts, target: int, waited_ms: float) -> bool:
        if self._inquiry is not None and self._inquiry.is_futile():
            return False
        pressure = NodePressure(parts)
        is_silent = pressure.is_quiet(target) and not pressure.is_reconnecting()
        return self.is_patient() and not is_silent and pressure.may_keep_waiting(waited_ms)

    def awaits_return(self, parts: Parts, target: int, number: int, sent_ms: float) -> bool:
        if self._inquiry is None:
            if not (self.is_patient() and NodePressure(parts).is_reconnecting()):
                return False
            self._inquiry = Inquiry(parts, target, number, sent_ms)
            self.target_may_wait = True
        self._inquiry.send_when_connected()
        return True

    def message(self, number: int, remaining_ms: int, ring_version: int, request: Any) -> PeerMessage:
        """Build the message that forwards the put."""
        return ForwardPut(number, remaining_ms, ring_version, request)

    def as_repeat(self, request: Any) -> Any:
        """Return `request`, marked as a retry."""
        age_ms = request.age_ms if request.repeated and request.age_ms != FIRST_ATTEMPT else 0
        return replace(request, repeated=True, age_ms=age_ms)

    def to_restart(self, request: Any, left_ms: int, waited_ms: int) -> Any:
        """Return `request` with its remaining time limit and its new age, so that it can be routed again."""
        age_ms = request.age_ms
        return replace(request, timeout_ms=left_ms, age_ms=age_ms + waited_ms if age_ms >= 0 else age_ms)


class Forwarder:
    """The reply callback of a forwarded request. It sends the result unless the forwarding node already has it."""

    def __init__(self, send: Callable[[int, PeerMessage], bool], member: int, number: int) -> None:
        self._send = send
        self.member = member
        self.number = number
        self.has_result = False
        self.results: ForwardResults | None = None
        """Set if the result must be kept for an inquiry."""

    def __call__(self, result: Any) -> None:
        if not self.has_result:
            reply = ForwardReply(self.number, result)
            self._send(self.member, reply)
            if self.results is not None:
                self.results.keep(self.member, reply)

    def send_early(self, write_id: int, result: PutResult) -> bool:
        """Send the result to the forwarding node before the write `write_id` is acknowledged."""
        return self._send(self.member, EarlyResult(self.number, write_id, result))
