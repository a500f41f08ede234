"""Lists all operators' calls, and passes each to its handler."""

from functools import partial
from typing import Any, Final, cast

from quorate.api.admin import buckets as _buckets  # noqa: F401 - these four fill `HANDLERS`
from quorate.api.admin import reports as _reports  # noqa: F401
from quorate.api.admin import restores as _restores  # noqa: F401
from quorate.api.admin import users as _users  # noqa: F401
from quorate.api.admin.caller import HANDLERS, Caller
from quorate.base.failure import Failure
from quorate.base.steps import Wait
from quorate.interface.calls import access, backups, buckets, maintenance, members, reports, restores
from quorate.interface.calls.call import AdminCall

CALLS: Final[list[type[AdminCall[Any]]]] = [
    kind
    for subject in (reports, members, buckets, maintenance, access, backups, restores)
    for kind in vars(subject).values()
    if isinstance(kind, type) and issubclass(kind, AdminCall) and (kind.syntax or kind.route)
]


async def perform[R](call: AdminCall[R], caller: Caller) -> R | Failure:
    """Run this as an operation of the caller's session. It raises like one, and returns the node's failures."""
    if handler := HANDLERS.get(type(call)):
        return cast("R | Failure", await handler(call, caller))
    return await Wait[R | Failure](partial(caller.store.admin.call, call))
