"""Runs the code of `interface.previews`, which nodes share, over a link."""

from collections.abc import Callable, Coroutine
from typing import Any, Concatenate

from quorate.base.steps import run_synchronously
from quorate.cli.connections.link import Link
from quorate.interface.calls.call import AdminCall
from quorate.interface.previews.stored_keys import Ask


def read_over[**P, T](
    link: Link, read: Callable[Concatenate[Ask, P], Coroutine[Any, Any, T]], *arguments: P.args, **options: P.kwargs
) -> T:
    async def ask[R](call: AdminCall[R]) -> R:
        return link.call(call)

    return run_synchronously(read(ask, *arguments, **options))
