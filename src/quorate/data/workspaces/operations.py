"""Lets one plain function implement a command both where it must wait, and where it need not.

    def hlen(call, arguments):
        return then(elements.count_members(call, call.key(arguments[1]), HASH), replies.integer)

At the key's leader, `count_members` has the open key, and returns `done(3)`. So `then` calls `replies.integer` at once,
and no coroutine is created. On another node, `count_members` returns a coroutine that asks the replicas, and so does
`then`. Both kinds of operation can be awaited. Unlike `async def`, such a function may raise before it is awaited.
"""

from collections.abc import Callable, Coroutine, Generator
from typing import Any


class Done:
    """An operation that has ended with `value`."""

    __slots__ = ("value",)

    def __init__(self, value: Any) -> None:
        self.value = value

    def __await__(self) -> Generator[Any, Any, Any]:
        yield from ()
        return self.value


def done[T](value: T) -> Coroutine[Any, Any, T]:
    operation: Any = Done(value)
    return operation  # type: ignore[no-any-return]


def then[T, U](operation: Coroutine[Any, Any, T], convert: Callable[[T], U]) -> Coroutine[Any, Any, U]:
    """Return an operation whose result is `convert` of this one's."""
    first: object = operation
    return done(convert(first.value)) if isinstance(first, Done) else _convert_later(operation, convert)


def chain[T, U](
    operation: Coroutine[Any, Any, T], begin: Callable[[T], Coroutine[Any, Any, U]]
) -> Coroutine[Any, Any, U]:
    """Like `then`, for a second step that is an operation itself."""
    first: object = operation
    return begin(first.value) if isinstance(first, Done) else _begin_later(operation, begin)


async def _convert_later[T, U](operation: Coroutine[Any, Any, T], convert: Callable[[T], U]) -> U:
    return convert(await operation)


async def _begin_later[T, U](operation: Coroutine[Any, Any, T], begin: Callable[[T], Coroutine[Any, Any, U]]) -> U:
    second = begin(await operation)
    ended: object = second
    result: U = ended.value if isinstance(ended, Done) else await second
    return result
