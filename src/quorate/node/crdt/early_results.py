"""Saves the last message of a forwarded write of elements.

The forwarding node is usually a replica, so its copy and the coordinator's satisfy w=2. The coordinator sends it the
result ahead of the record. If that record directly follows its own, it stores the record, replies to its client, and
acknowledges with `Status.ANSWERED`. Otherwise it acknowledges as usual, and waits for the result.

The client may thus have its reply before the coordinator knows. A second round could replace that client's next write,
so the coordinator must not begin one until the forwarding node has acknowledged without `ANSWERED`.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from quorate.dynamo.quorum.messages import ForwardReply
from quorate.dynamo.quorum.requests import PutResult
from quorate.net.messages import PeerMessage
from quorate.node.crdt.messages import EarlyResult


class Forwarder:
    """The reply callback of a forwarded request. It sends the result to the forwarding node, unless that already has
    it."""

    __slots__ = ("_number", "_send", "has_result", "member")

    def __init__(self, send: Callable[[int, PeerMessage], bool], member: int, number: int) -> None:
        self._send = send
        self.member = member
        self._number = number
        self.has_result = False

    def __call__(self, result: Any) -> None:
        if not self.has_result:
            self._send(self.member, ForwardReply(self._number, result))

    def send_early(self, write_id: int, result: PutResult) -> bool:
        return self._send(self.member, EarlyResult(self._number, write_id, result))
