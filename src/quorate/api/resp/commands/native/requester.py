"""The interface through which a command replies if KV.RELAY can forward it. A client's connection implements it, and so
does the stand-in for a relaying member."""

from __future__ import annotations

from typing import Protocol

from quorate.api.resp.listener import RespListener
from quorate.base.failure import Failure
from quorate.interface.store import Admin


class AdminReply(Protocol):
    def tell(self, result: Admin | Failure) -> None: ...


class Requester(Protocol):
    @property
    def server(self) -> RespListener: ...

    def pending_reply(self) -> AdminReply: ...
