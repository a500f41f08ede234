"""Lets an administrative command reply in the same way to a connected client, and to a member that has forwarded the
command with KV.RELAY."""

from __future__ import annotations

from typing import Protocol

from quorate.api.resp.listener import RespListener
from quorate.base.failure import Failure
from quorate.interface.store import Admin


class AdminReply(Protocol):
    """The pending reply of an administrative command."""

    def tell(self, result: Admin | Failure) -> None:
        """Reply with the result's JSON document, or with its error."""


class Requester(Protocol):
    """The sender of an administrative command: a client, or a member that relays it."""

    @property
    def server(self) -> RespListener: ...

    def pending_reply(self) -> AdminReply: ...
