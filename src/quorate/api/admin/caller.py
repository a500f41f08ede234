"""The sender of an operator's call, and the table of the handlers that depend on it."""

from collections.abc import Awaitable, Callable
from typing import Any, Final, NamedTuple

from quorate.api.logins import Logins
from quorate.base.failure import Failure
from quorate.data.session import Session
from quorate.interface.calls.call import AdminCall
from quorate.interface.store import Store


class Caller(NamedTuple):
    """A user who has the right to make the call."""

    store: Store
    session: Session
    address: str
    logins: Logins


type _Handler[R] = Callable[[Any, Caller], Awaitable[R | Failure]]
HANDLERS: Final[dict[type, _Handler[Any]]] = {}


def serves[R](*kinds: type[AdminCall[R]]) -> Callable[[_Handler[R]], None]:
    """Declare the decorated function the handler of these calls."""
    return lambda handler: HANDLERS.update(dict.fromkeys(kinds, handler))
