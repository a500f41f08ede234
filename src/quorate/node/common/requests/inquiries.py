"""Lets a forwarded write that cannot be repeated, such as an INCR, outlast a stall.

Each time that the sender extends the write's limit, it sends the target an *inquiry*. The target refuses a write that
it has not begun, extends the limit of one in progress, and repeats the result of one that has ended, since the stall
may have ended their connection. It remembers nothing across a restart.
"""

from collections import deque
from typing import Final, cast

from quorate.base.admission.limit import EXTENSION_MS, Limit
from quorate.base.limits import KIB
from quorate.dynamo.parts import Parts
from quorate.dynamo.quorum.forward import ForwardTarget
from quorate.dynamo.quorum.messages import ForwardReply
from quorate.dynamo.requests import GetResult, PutResult
from quorate.net.codec import weigh_elements
from quorate.node.common.peers.messages import ForwardInquiry
from quorate.node.common.peers.node_peers import NodePeers
from quorate.node.common.peers.pressure import NodePressure

RESULTS_KEPT_MAX: Final = 4_096
_RESULT_BYTES_MAX: Final = 4 * KIB
_OUTCOME_BYTES: Final = 8
_AGE_ERROR_MS_MAX: Final = 1_000
"""A message's age leaves out the network's usual delay (`net.age`)."""


def extend_at_target(parts: Parts, limit: Limit, target: int, number: int, sent_ms: float) -> bool:
    """Extend the limit of the write `number`, which was sent to `target` at `sent_ms`. False if the write must end."""
    peers = cast(NodePeers, parts.peers)
    pressure = NodePressure(parts)
    now_ms = parts.ports.clock.monotonic_ms()
    if pressure.is_quiet(target) and not pressure.is_reconnecting():
        peers.detector.suspect(target, now_ms, "it has stopped responding during a write")
        return False
    if peers.has_restarted_since(target, sent_ms) or not limit.extend(pressure):
        return False
    if peers.connected(target):
        peers.send(target, ForwardInquiry(number, int(now_ms - sent_ms)))
    return True


class ForwardResults:
    """Keeps a target's latest small results, and answers inquiries."""

    def __init__(self, parts: Parts) -> None:
        self._ports = parts.ports
        self._recent: deque[tuple[int, ForwardReply]] = deque(maxlen=RESULTS_KEPT_MAX)
        self.running: dict[tuple[int, int], Limit] = {}
        """The limit of each unanswered write, by its sender and request id."""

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
        if (member, number) in self.running:
            self.running[member, number].last_for(EXTENSION_MS - age_ms)
            return
        sent_after_ms = self._ports.clock.monotonic_ms() - age_ms - message.age_ms - _AGE_ERROR_MS_MAX
        if target.refuse_if_unserved(member, number, sent_after_ms):
            return
        for sender, reply in reversed(self._recent):
            if sender == member and reply.id == number:
                self._ports.transport.send(member, reply)
                return
