"""Lets one async test drive both clients. A proxy makes each call of the synchronous client on a thread."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from typing import Any

import quorate
import quorate.aio

LONG_TIMEOUT_MS = 20_000
"""A long timeout for tests that count requests, because a client retries after an eighth of its timeout."""


class ThreadProxy:
    """A synchronous object whose calls are made on a thread and awaited."""

    def __init__(self, target: Any) -> None:
        self.target = target

    async def __aenter__(self) -> Any:
        await asyncio.to_thread(self.target.__enter__)
        return self

    async def __aexit__(self, *error: object) -> None:
        await asyncio.to_thread(self.target.__exit__, *error)

    def __getattr__(self, name: str) -> Any:
        method = getattr(self.target, name)
        if not callable(method):
            return method
        if name in ("bucket", "index", "lock", "list", "stream", "group"):
            return lambda *arguments, **named: ThreadProxy(method(*arguments, **named))
        if name == "keys":
            return lambda *arguments, **named: iterate_on_thread(method(*arguments, **named))

        async def call(*arguments: Any, **named: Any) -> Any:
            targets = [one.target if isinstance(one, ThreadProxy) else one for one in arguments]
            return await asyncio.to_thread(method, *targets, **named)

        return call


async def iterate_on_thread(items: Any) -> AsyncIterator[Any]:
    for item in await asyncio.to_thread(list, items):
        yield item


async def repeat_if_stalled(write: Callable[[], Awaitable[object]]) -> None:
    """Run `write`, which the nodes keep refusing, and repeat it if a stall of the machine made an attempt time out.

    The last attempt has only 50 ms. If it takes longer, the client rightly reports an unknown outcome.
    """
    for _ in range(5):
        try:
            await write()
            return
        except quorate.OutcomeUnknown as error:
            if "no answer within" not in str(error):
                raise
    raise AssertionError("an attempt timed out each time")


@asynccontextmanager
async def connected_client(flavour: str, seeds: str, **named: Any) -> AsyncIterator[Any]:
    if flavour == "async":
        async with quorate.aio.connect(seeds, **named) as client:
            yield client
        return
    client = await asyncio.to_thread(lambda: quorate.connect(seeds, **named))
    try:
        yield ThreadProxy(client)
    finally:
        client.close()
