"""Runs a command until it has a reply, by applying the decisions of `policy` to the sockets of `connections`.

Read `synchronous` first.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Coroutine, Sequence
from typing import Any, Protocol, TypeVar

from quorate.client.wire.protocol import Command, Reply

T = TypeVar("T")


class Calls(Protocol):
    """Everything that the public classes wait for. `AsyncCalls` suspends its caller, and `SyncCalls` blocks."""

    timeout_ms: float

    def execute(self, command: Command, bucket: bytes, timeout_ms: float | None) -> Awaitable[Reply]:
        """Run `command` on the best node, with retries, and return its reply.

        Raises `CallerError`, `Unavailable`, `Overloaded` or `OutcomeUnknown`.
        """

    def apart(self) -> Calls:
        """Return `Calls` with their own connections and latency estimates, for commands that wait. Close them."""

    async def sleep(self, seconds: float) -> None: ...

    async def map(self, call: Callable[[Any], Coroutine[Any, Any, T]], items: Sequence[Any]) -> list[T]:
        """Return the results of `call` for all `items`, of which a bounded number run concurrently."""

    async def close(self) -> None: ...
