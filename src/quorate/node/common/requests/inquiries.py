"""Learns the outcome of a forwarded write whose connection has ended because its sender was stalled.

An INCR of an always-writable bucket cannot be sent again, and only its target knows whether it has run. So the sender
waits for the target to return, and sends an *inquiry*. The target refuses a write that it has not begun, repeats the
result of one that has ended, and answers one in progress as usual. It remembers nothing across a restart.
"""

from __future__ import annotations

from collections import deque
from typing import Final, cast

from quorate.base.limits import KIB
from quorate.dynamo.parts import Parts
from quorate.dynamo.quorum.forward import ForwardTarget
from quorate.dynamo.quorum.messages import ForwardReply
from quorate.dynamo.requests import GetResult, PutResult
from quorate.net.codec import weigh_elements
from quorate.node.common.parts.messages import ForwardInquiry
from quorate.node.common.parts.peers import NodePeers
from quorate.node.common.parts.pressure import RECHECK_MS

RESULTS_KEPT_MAX: Final = 4_096
_RESULT_BYTES_MAX: Final = 4 * KIB
_OUTCOME_BYTES: Final = 8
_AGE_ERROR_MS_MAX: Final = 1_000
"""A message's age leaves out the network's usual delay (`net.age`)."""


class Inquiry:
    """Asks `target` about the write `number`, which was sent at `sent_ms`. The answer is that write's usual reply."""

    def __init__(self, parts: Parts, target: int, number: int, sent_ms: float) -> None:
        self._parts = parts
        self._target = target
        self._number = number
        self._sent_ms = sent_ms

    def is_futile(self) -> bool:
        return cast(NodePeers, self._parts.peers).has_restarted_since(self._target, self._sent_ms)

    def send_when_connected(self) -> None:
        ports = self._parts.ports
        peers = self._parts.peers
        if self._number not in peers.requests.pending or self.is_futile():
            return
        message = ForwardInquiry(self._number, int(ports.clock.monotonic_ms() - self._sent_ms))
        if not (peers.connected(self._target) and ports.transport.send(self._target, message)):
            ports.scheduler.call_later(RECHECK_MS, self.send_when_connected)


class ForwardResults:
    """Keeps a target's latest small results, and answers inquiries."""

    def __init__(self, parts: Parts) -> None:
        self._ports = parts.ports
        self._recent: deque[tuple[int, ForwardReply]] = deque(maxlen=RESULTS_KEPT_MAX)

    def keep(self, member: int, reply: ForwardReply) -> None:
        result = reply.result
        size_bytes = 0
        if type(result) is PutResult:
            for outcome in result.outcomes:
                size_bytes += _OUTCOME_BYTES + (len(outcome) if isinstance(outcome, bytes) else 0)
        elif type(result) is GetResult:  # A change of a TTL returns the key's value.
            size_bytes = sum([_OUTCOME_BYTES + len(sibling.value) for sibling in result.siblings])
            if result.collection is not None:
                size_bytes += weigh_elements(result.collection.elements)
        if size_bytes <= _RESULT_BYTES_MAX:
            self._recent.append((member, reply))

    def on_inquiry(self, target: ForwardTarget, member: int, message: ForwardInquiry, age_ms: float) -> None:
        number = message.id
        sent_after_ms = self._ports.clock.monotonic_ms() - age_ms - message.age_ms - _AGE_ERROR_MS_MAX
        if target.refuse_if_unserved(member, number, sent_after_ms):
            return
        for sender, reply in self._recent:
            if sender == member and reply.id == number:
                self._ports.transport.send(member, reply)
                return
