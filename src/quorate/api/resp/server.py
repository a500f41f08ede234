"""Assembles the RESP server: the listener, with the table of all commands."""

from __future__ import annotations

from typing import Final

from quorate.api.logins import Logins
from quorate.api.resp.command import CommandTable
from quorate.api.resp.commands import ALL_COMMANDS, COMMANDS_BEFORE_AUTHENTICATION
from quorate.api.resp.commands.refused import refusal
from quorate.api.resp.listener import RespListener
from quorate.api.resp.rights import audited
from quorate.api.timeouts import Timeouts
from quorate.base import limits
from quorate.base.admission.client_memory import ClientMemory
from quorate.base.ports import Clock, Scheduler
from quorate.node.restore.backups import Backups
from quorate.node.store import Store

_COMMANDS: Final = CommandTable(audited(ALL_COMMANDS), COMMANDS_BEFORE_AUTHENTICATION, refusal)


class RespServer(RespListener):
    """`RespListener` describes the arguments."""

    def __init__(
        self,
        store: Store,
        clock: Clock,
        scheduler: Scheduler,
        password: str | None = None,
        *,
        value_bytes_max: int = limits.VALUE_BYTES_MAX_DEFAULT,
        connections_max: int = limits.CLIENT_CONNECTIONS_MAX,
        timeouts: Timeouts | None = None,
        backups: Backups | None = None,
        memory: ClientMemory | None = None,
        logins: Logins | None = None,
        first_release_names: bool = False,
    ) -> None:
        # No `**options`: mypyc passes them wrongly to the constructor of a compiled base class.
        super().__init__(
            _COMMANDS,
            store,
            clock,
            scheduler,
            password,
            value_bytes_max=value_bytes_max,
            connections_max=connections_max,
            timeouts=timeouts,
            backups=backups,
            memory=memory,
            logins=logins,
            first_release_names=first_release_names,
        )
