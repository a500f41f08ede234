"""MULTI, EXEC, DISCARD, WATCH and UNWATCH.

EXEC sends an array header, and then the connection replays the queued commands. Their replies become the array's
elements. So queued commands have the limits, rights and ordering of any pipeline. In `conflicts=none` buckets they form
one transaction (`exec_plans`). In other buckets, their shape decides how they run (`shapes`).

Queuing a command that its bucket can never accept aborts the MULTI (`bucket_refusals`).

Clients often pipeline a whole transaction. So after a refused MULTI, commands are still queued, but never run.
"""

from typing import Final

from quorate.api.resp import replies
from quorate.api.resp.call import Call, handler_of
from quorate.api.resp.command import CONNECTION, NOT_IN_TRANSACTIONS, USUAL_ARGUMENTS_MAX, Command
from quorate.api.resp.commands.connection import ALWAYS_ALLOWED, HTTP_TRAP_COMMANDS
from quorate.api.resp.connection import RespConnection
from quorate.api.resp.exec_plans import run_queued
from quorate.api.resp.traffic.pipeline import QueuedCommands
from quorate.base import limits
from quorate.base.errors import CallerError
from quorate.data.rights import Need
from quorate.data.transactions.runner import watch

_GROUP: Final = "transactions"


def _multi(connection: RespConnection, arguments: list[bytes]) -> None:
    if connection.pipeline.transaction is not None:
        raise CallerError("MULTI calls can not be nested")
    transaction = QueuedCommands()
    connection.hold("a transaction has begun", _UNQUEUED_COMMANDS)
    connection.pipeline.transaction = transaction
    if len(arguments) > 1 or connection.pipeline.unordered:
        transaction.refuse()
        why = (
            "it needs a connection without KV.CLUSTER UNORDERED"
            if connection.pipeline.unordered
            else "it takes no arguments"
        )
        raise CallerError(f"MULTI was refused: {why}. Nothing is executed until EXEC or DISCARD")
    connection.reply(replies.OK)


def _exec(connection: RespConnection, arguments: list[bytes]) -> None:
    transaction = connection.pipeline.transaction
    if transaction is None:
        _send_prepared_reply(connection)
        return
    watched = connection.watched
    connection.watched = {}
    connection.release()
    if transaction.refused:
        connection.reply(replies.error("EXECABORT", f"Transaction discarded because {transaction.refused}"))
    else:
        run_queued(connection, transaction, watched)


def _send_prepared_reply(connection: RespConnection) -> None:
    """Handle EXEC without MULTI. That is an error, unless `exec_plans` has inserted it to fetch a prepared reply."""
    if not connection.prepared:
        raise CallerError("EXEC without MULTI")
    prepared = connection.prepared.popleft()
    if isinstance(prepared, bytes):
        connection.reply(prepared)
    else:
        prepared(connection)


def _discard(connection: RespConnection, arguments: list[bytes]) -> None:
    if connection.pipeline.transaction is None:
        raise CallerError("DISCARD without MULTI")
    connection.watched = {}
    connection.release()
    connection.reply(replies.OK)


def _watch(connection: RespConnection, arguments: list[bytes]) -> None:
    if connection.pipeline.transaction is not None:
        raise CallerError("WATCH inside MULTI is not allowed")
    handler_of(_read_watched_keys)(connection, arguments)


async def _read_watched_keys(call: Call, arguments: list[bytes]) -> bytes:
    """WATCH key [key …]. The next EXEC does nothing if one of these keys is written before it."""
    watched = call.connection.watched
    keys = [key for key in dict.fromkeys(map(call.key, arguments[1:])) if key not in watched]
    if len(watched) + len(keys) > limits.WATCHED_KEYS_MAX:
        raise CallerError(f"a client can watch at most {limits.WATCHED_KEYS_MAX} keys; send UNWATCH to release them")
    watched.update(await watch(call, keys))
    return replies.OK


def _unwatch(connection: RespConnection, arguments: list[bytes]) -> None:
    connection.watched = {}
    connection.reply(replies.OK)


_MULTI: Final = Command(
    "multi", _multi, 1, USUAL_ARGUMENTS_MAX, "Begin a batch of commands", CONNECTION, group=_GROUP, need=Need.NOTHING
)
_EXEC: Final = Command("exec", _exec, 1, 1, "Execute the batch", CONNECTION, group=_GROUP, need=Need.NOTHING)
_DISCARD: Final = Command("discard", _discard, 1, 1, "Drop the batch", CONNECTION, group=_GROUP, need=Need.NOTHING)
_WATCH: Final = Command(
    "watch",
    _watch,
    2,
    USUAL_ARGUMENTS_MAX,
    "Abort the next EXEC if these keys change",
    (*CONNECTION, "readonly", NOT_IN_TRANSACTIONS),
    1,
    -1,
    1,
    _GROUP,
    lists=True,
    consensus="WATCH needs",  # WATCH must wait for earlier commands, and later ones for it.
)

_UNQUEUED_COMMANDS: Final[dict[bytes, Command]] = {
    b"EXEC": _EXEC,
    b"DISCARD": _DISCARD,
    b"MULTI": _MULTI,
    b"WATCH": _WATCH,
    **ALWAYS_ALLOWED,
    **HTTP_TRAP_COMMANDS,
}
"""The commands that run immediately between MULTI and EXEC. All others are queued."""

COMMANDS = [
    _MULTI,
    _EXEC,
    _DISCARD,
    _WATCH,
    Command("unwatch", _unwatch, 1, 1, "Forget the watched keys", CONNECTION, group=_GROUP, need=Need.NOTHING),
]
