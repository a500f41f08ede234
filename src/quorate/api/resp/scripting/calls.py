"""`redis.call`: the commands of a script run in the workspace of its transaction."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Final

from quorate.api.resp import replies
from quorate.api.resp.call import Call, execute
from quorate.api.resp.options import database_number
from quorate.api.resp.subscriptions import check_channel
from quorate.base import limits, steps
from quorate.base.errors import CallerError
from quorate.base.keyspace import split_name
from quorate.base.limits import ISOLATED_KEYS_MAX, MIB, SCRIPT_DATA_BYTES_MAX
from quorate.data import listing
from quorate.data.key_patterns import KeyPattern
from quorate.data.session import Operation
from quorate.data.transactions.lookahead import Lookahead

_AGAIN: Final = replies.error("ERR", "the script runs again, with what is missing")
_WITHOUT_KEYS: Final = frozenset((b"TIME", b"PING", b"ECHO"))
_PUBLISHING: Final = (b"PUBLISH", b"SPUBLISH")


class ScriptCalls:
    """The commands of one run of a script."""

    def __init__(self, call: Call, read_only: bool, lookahead: Lookahead) -> None:
        self._call = call
        self._lookahead = lookahead
        self._read_only = read_only
        self._database = call.connection.database
        """A SELECT in the script lasts until the script ends."""
        self._published_bytes = 0
        self.has_called = False

    def limit_by(self, is_late: Callable[[], bool]) -> None:
        self._call.script_is_late = is_late

    def reply_to(self, arguments: list[bytes], resp3: bool) -> bytes:
        """The reply, which the sandbox converts to Lua values."""
        self._call.resp3, self.has_called = resp3, True
        connection = self._call.connection
        selected, connection.database = connection.database, self._database
        self._call.in_script = True
        try:
            started = self._start(arguments)
            return started if isinstance(started, bytes) else steps.immediately(started)
        except CallerError as error:
            return replies.caller_error(error)
        finally:
            connection.database, self._call.in_script = selected, False

    async def wait_for_reply(self, arguments: list[bytes], resp3: bool) -> bytes:
        """Raises `CallerError` to stop the script."""
        assert self._call.workspace is not None, "a script is a transaction"
        if self._call.workspace.string_bytes > limits.TRANSACTION_BYTES_MAX:  # SETRANGE and SETBIT make large values.
            raise CallerError(f"a script writes at most {limits.TRANSACTION_BYTES_MAX // MIB} MiB; use several scripts")
        if self._database != self._call.connection.database:  # The connection's other commands must not see it.
            return self.reply_to(arguments, resp3)
        self._call.resp3 = resp3
        try:
            started = self._start(arguments)
        except CallerError as error:
            return replies.caller_error(error)
        return started if isinstance(started, bytes) else await started

    async def pause(self, delay_ms: float = 0) -> None:
        await self._call.pause(delay_ms)

    def _start(self, arguments: list[bytes]) -> bytes | Operation[bytes]:
        """The reply, or the operation that produces it."""
        call = self._call
        assert call.workspace is not None, "a script is a transaction"
        name = arguments[0].upper()
        command = call.connection.server.commands.find(name)
        if command is None:
            return replies.error("ERR", f"Unknown Redis command called from script: '{replies.shown(name)}'")
        if not command.arguments_min <= len(arguments) <= command.arguments_max:
            return replies.error("ERR", "Wrong number of args calling Redis command from script")
        denied = call.connection.denial(command, arguments, call.account)  # Before any key is read or listed.
        if denied:
            return denied
        if name in _WITHOUT_KEYS:
            return _without_keys(call, name, arguments)
        if name == b"SELECT":
            self._database = database_number(arguments[1])
            return replies.OK
        if name == b"KEYS":
            return _keys(call, arguments[1])
        if "noscript" in command.flags:
            return replies.error("ERR", "This Redis command is not allowed from script")
        if self._read_only and ("write" in command.flags or name in _PUBLISHING):
            return replies.error("ERR", "Write commands are not allowed from read-only scripts.")
        if name in _PUBLISHING:
            return self._publish(arguments[1], arguments[2], name == b"SPUBLISH")
        names = call.connection.key_names(command, arguments)
        session = self._lookahead.session_for(call, [split_name(one) for one in names])
        return _AGAIN if session is None else execute(session, command, arguments)

    def _publish(self, channel: bytes, message: bytes, sharded: bool) -> bytes:
        """The message is sent only if this run commits. The reply counts the present subscribers."""
        server, workspace = self._call.connection.server, self._call.workspace
        assert workspace is not None
        check_channel(channel)
        self._published_bytes += len(channel) + len(message)
        if self._published_bytes > SCRIPT_DATA_BYTES_MAX:
            raise CallerError(f"a script publishes at most {SCRIPT_DATA_BYTES_MAX // MIB} MiB")
        workspace.after_commit.append(partial(server.publish, channel, message, sharded))
        return replies.integer(server.subscriptions.count(channel, sharded))


def _without_keys(call: Call, name: bytes, arguments: list[bytes]) -> bytes:
    if name == b"TIME":
        return replies.time(call.database.clock.wall_ms())
    return replies.bulk(arguments[1]) if len(arguments) > 1 else replies.PONG


def _keys(call: Call, text: bytes) -> bytes:
    """A script cannot wait, so the runner lists the names between two runs."""
    assert call.workspace is not None
    pattern, outside = KeyPattern(text, call.connection.database), call.fork()
    outside.store, outside.workspace, outside.in_script = call.database.store, None, False
    names = call.workspace.listing(
        (call.account.name, call.connection.database, text), lambda: listing.names(outside, pattern, ISOLATED_KEYS_MAX)
    )
    return _AGAIN if names is None else replies.bulks(call.connection.shown(names))
