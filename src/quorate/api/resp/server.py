"""Assembles the RESP server: the listener, with the table of all commands."""

from __future__ import annotations

from typing import Any, Final

from quorate.api.resp.command import CommandTable
from quorate.api.resp.commands import ALL_COMMANDS, COMMANDS_BEFORE_AUTHENTICATION
from quorate.api.resp.commands.refused import refusal
from quorate.api.resp.listener import RespListener
from quorate.api.resp.rights import audited
from quorate.core.ports import Clock, Scheduler
from quorate.core.store import Store

_COMMANDS: Final = CommandTable(audited(ALL_COMMANDS), COMMANDS_BEFORE_AUTHENTICATION, refusal)


class RespServer(RespListener):
    """`RespListener` describes the arguments."""

    def __init__(
        self, store: Store, clock: Clock, scheduler: Scheduler, password: str | None = None, **options: Any
    ) -> None:
        super().__init__(_COMMANDS, store, clock, scheduler, password, **options)
