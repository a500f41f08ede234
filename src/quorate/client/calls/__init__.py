"""Runs a command until it has a reply, by applying the decisions of `policy` to the sockets of `connections`.

Read `synchronous` first.
"""

from __future__ import annotations

from collections.abc import Awaitable, Sequence
from typing import Any, Protocol

import msgspec

from quorate.base.errors import PeerError
from quorate.client.index_checks import IndexChecks
from quorate.client.wire.protocol import Command, Reply, Safety

_CLUSTER_TIMEOUT_MIN_MS = 5_000


class Calls(Protocol):
    """The interface through which the public classes send commands and sleep. `AsyncCalls` implements it by suspending
    its caller, and `SyncCalls` by blocking."""

    timeout_ms: float
    indexed_fields: dict[bytes, tuple[float, list[str]]]
    """The cache of `indexed_writes`: for each bucket, when its indexed fields were fetched, and those fields."""
    index_checks: IndexChecks

    def level(self) -> int:
        """Return the cluster's feature level, or 0 if its nodes do not report it."""

    def execute(self, command: Command, bucket: bytes, timeout_ms: float | None) -> Awaitable[Reply]:
        """Run `command` on the best node, with retries, and return its reply.

        Raises `CallerError`, `Unavailable`, `Overloaded` or `OutcomeUnknown`.
        """

    async def execute_many(self, batch: Sequence[Command], bucket: bytes, timeout_ms: float | None) -> list[Reply]:
        """Run a batch of commands concurrently. Return each one's reply, or the error that `execute` would raise."""

    def execute_exclusively(self, command: Command, bucket: bytes, wait_ms: float) -> Awaitable[Reply]:
        """Like `execute`, on a connection that carries no other command (`exclusive`). The node may wait for `wait_ms`
        beyond the client's time limit."""

    def can_wait(self) -> bool:
        """True if a connection is free for one more command that waits at its node."""

    def with_own_connections(self) -> Calls:
        """Return a new `Calls` with its own connections and latency estimates, for long polls. The caller closes it."""

    async def sleep(self, seconds: float) -> None: ...

    async def close(self) -> None: ...


def execute_cluster_wide(calls: Calls, command: Command, bucket: bytes = b"") -> Awaitable[Reply]:
    """Run a command that may involve all nodes, with a longer time limit."""
    # A change of the ring needs a majority's agreement, and is not retried if that takes too long.
    least_ms = _CLUSTER_TIMEOUT_MIN_MS * (2 if command.safety is Safety.ONCE else 1)
    return calls.execute(command, bucket, max(calls.timeout_ms, least_ms))


async def document(calls: Calls, command: Command) -> dict[str, Any]:
    """Run a command whose reply is a JSON object, and decode it. Raises `PeerError` for any other reply."""
    reply = await execute_cluster_wide(calls, command)
    try:
        return msgspec.json.decode(reply, type=dict[str, Any])
    except msgspec.DecodeError as error:
        raise PeerError(f"the node's reply to {command.verb} is not a JSON object: {error}") from None
