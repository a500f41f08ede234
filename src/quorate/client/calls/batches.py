"""Splits the commands of `get_many`, `put_many` and `delete_many` into batches, which run one after the other."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final

from quorate.base.errors import OutcomeUnknown, QuorateError, Unavailable
from quorate.client.calls import Calls
from quorate.client.wire.protocol import Command, Reply

_BATCH_COMMANDS_MAX: Final = 100
"""The most commands in a batch. It is below `PIPELINE_REQUESTS_MAX`, so that a node starts the whole batch immediately,
and can finish it within the time limit."""
_BATCH_BYTES_MAX: Final = 128 * 1024
"""The size limit of a batch. It must fit into the socket buffers, or client and node could each wait for the other to
read."""


async def read_all(calls: Calls, commands: Sequence[Command], bucket: bytes, timeout_ms: float | None) -> list[Reply]:
    """Run the read `commands` in batches. Return the reply to each, or raise the first error."""
    replies: list[Reply] = []
    for batch in _split_into_batches(commands):
        for reply in await calls.execute_many(batch, bucket, timeout_ms):
            if isinstance(reply, QuorateError):
                raise reply
            replies.append(reply)
    return replies


async def write_all(calls: Calls, commands: Sequence[Command], bucket: bytes, timeout_ms: float | None) -> list[Reply]:
    """Run the write `commands` in batches. Return the reply to each, or its error.

    After `_BATCH_COMMANDS_MAX` consecutive failures, the remaining commands are not sent. Otherwise, during an outage,
    every batch would wait for its full time limit.
    """
    outcomes: list[Reply] = []
    failures = 0
    for batch in _split_into_batches(commands):
        if failures >= _BATCH_COMMANDS_MAX:
            reason = f"{batch[0].verb} was not sent, because the {failures} keys before it failed: {outcomes[-1]}"
            return outcomes + [Unavailable(reason) for _ in commands[len(outcomes) :]]
        for command, outcome in zip(batch, await calls.execute_many(batch, bucket, timeout_ms), strict=True):
            if not isinstance(outcome, OutcomeUnknown):
                command.finish()
            failures = failures + 1 if isinstance(outcome, Unavailable | OutcomeUnknown) else 0
            outcomes.append(outcome)
    return outcomes


def _split_into_batches(commands: Sequence[Command]) -> Iterator[list[Command]]:
    batch: list[Command] = []
    size = 0
    for command in commands:
        size += command.size_bytes
        if batch and (len(batch) == _BATCH_COMMANDS_MAX or size > _BATCH_BYTES_MAX):
            yield batch
            batch, size = [], command.size_bytes
        batch.append(command)
    if batch:
        yield batch
