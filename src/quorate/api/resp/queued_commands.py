"""The commands that wait between MULTI and EXEC."""

from __future__ import annotations

from quorate.api.resp.parser import held_bytes_of
from quorate.base import limits
from quorate.base.errors import CallerError


class Transaction:
    """The commands that a client has queued since MULTI."""

    __slots__ = ("commands", "held_bytes", "refused")

    def __init__(self) -> None:
        self.commands: list[list[bytes]] = []
        self.held_bytes = 0
        self.refused = ""
        """Why EXEC will be aborted. Empty if it will run."""

    def refuse(self, why: str = "of previous errors.") -> None:
        self.refused = why
        self.commands = []
        self.held_bytes = 0

    def queue(self, arguments: list[bytes]) -> None:
        """Keep a command until EXEC. Raises `CallerError` if there are too many."""
        if self.refused:
            return
        self.held_bytes += held_bytes_of(arguments)
        if len(self.commands) >= limits.TRANSACTION_COMMANDS_MAX or self.held_bytes > limits.TRANSACTION_BYTES_MAX:
            self.refuse()
            raise CallerError(
                f"a transaction has at most {limits.TRANSACTION_COMMANDS_MAX} commands and "
                f"{limits.TRANSACTION_BYTES_MAX >> 20} MiB; send several, or a pipeline without MULTI"
            )
        self.commands.append(arguments)
