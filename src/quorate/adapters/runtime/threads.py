"""Lets a background task (`base.tasks`) wait for a blocking call."""

import asyncio
from collections.abc import Callable

from quorate.base.steps import Wait


async def in_thread[T](function: Callable[..., T], *arguments: object) -> T:
    """Run `function` in a thread and return its result. This is `asyncio.to_thread` for `base.steps` coroutines."""
    future = asyncio.get_running_loop().run_in_executor(None, function, *arguments)
    await Wait[object](future.add_done_callback)
    return future.result()
