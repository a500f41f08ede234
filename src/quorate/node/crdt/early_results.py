"""Spares a forwarded write of elements its last message.

The node that has forwarded the write is usually a replica, so its copy and the coordinator's make w=2. The coordinator
sends it the result ahead of the record. If that record directly follows its own, it stores the record, replies to its
client, and acknowledges with `Status.ANSWERED`. In every other case it acknowledges as usual, and waits for the result.

The client may then have its reply before the coordinator knows. So the coordinator must not begin a second round, which
could replace that client's next write, until the forwarding node has acknowledged without `ANSWERED`.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from quorate.dynamo.quorum.messages import ForwardReply
from quorate.dynamo.quorum.requests import PutResult
from quorate.node.crdt.messages import EarlyResult
from quorate.node.messages import Message


class Forwarder:
    """The node that waits for the result of a forwarded request."""

    __slots__ = ("_number", "_send", "has_result", "member")

    def __init__(self, send: Callable[[int, Message], bool], member: int, number: int) -> None:
        self._send = send
        self.member = member
        self._number = number
        self.has_result = False

    def __call__(self, result: Any) -> None:
        if not self.has_result:
            self._send(self.member, ForwardReply(self._number, result))

    def send_early(self, write_id: int, result: PutResult) -> bool:
        return self._send(self.member, EarlyResult(self._number, write_id, result))
