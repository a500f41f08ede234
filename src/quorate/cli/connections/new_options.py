"""Options of commands that older nodes do not have.

A node refuses such a command as a whole, so it can be sent again without the option.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Final, TypeVar

from quorate.core.errors import CallerError

T = TypeVar("T")

_TOO_MANY_ARGUMENTS: Final = ("wrong number of arguments", "KV.SNAPSHOT takes")


class NewOption:
    """It is sent until the first node refuses it."""

    def __init__(self, name: bytes) -> None:
        self._name = name
        self._refusals = (f"unknown option '{name.decode()}'", *_TOO_MANY_ARGUMENTS)
        self.is_refused = False

    async def send(self, call: Callable[..., Awaitable[T]]) -> T:
        """The result of `call(name)`, or of `call()` for older nodes."""
        if not self.is_refused:
            try:
                return await call(self._name)
            except CallerError as error:
                if not any(refusal in str(error) for refusal in self._refusals):
                    raise
                self.is_refused = True
        return await call()
