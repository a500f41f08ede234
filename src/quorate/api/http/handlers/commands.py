"""Runs Redis commands for the dashboard's command line.

Each request opens a connection to the node's Redis server in memory, logged in as the request's user. So rights, limits
and the audit log apply exactly as they do on the Redis port.
"""

import asyncio
from contextlib import suppress
from typing import Annotated, Any, Final

import msgspec
from aiohttp import web

from quorate.api.http.bodies import read_document
from quorate.api.http.call import Call, json_response
from quorate.api.http.client_names import tool_of
from quorate.api.http.documents import Name, bytes_of, name_of
from quorate.api.http.handlers.admin import caller_of
from quorate.api.http.handlers.retries import run_once
from quorate.api.http.problems import Problem
from quorate.api.resp import replies
from quorate.api.resp.command import BLOCKING, CommandTable
from quorate.api.resp.previews import stakes_of_commands
from quorate.api.resp.server import RespServer
from quorate.api.sockets import SocketlessTransport
from quorate.base.errors import CallerError
from quorate.base.reply_codes import ReplyCode
from quorate.interface.previews.stakes import Stake, is_covered_by, make_preview

REPLY_BYTES_MAX: Final = 256 * 1024
_CLIENT_CHECK_S: Final = 0.25
_REFUSAL_REASONS: Final = {
    **dict.fromkeys(
        (b"SUBSCRIBE", b"PSUBSCRIBE", b"SSUBSCRIBE"), "it waits for messages. Use a Redis client, such as redis-cli"
    ),
    **dict.fromkeys((b"AUTH", b"HELLO", b"RESET", b"QUIT"), "commands run as the user who has logged in over HTTP"),
    b"CLIENT REPLY": "every command gets a reply there",
    b"CLIENT TRACKING": "invalidations need a lasting connection. Use a Redis client",
}
_BLOCKING_REASON: Final = "it waits for a write. Use its form that does not block, or a Redis client, such as redis-cli"


Commands = Annotated[list[Annotated[list[Name], msgspec.Meta(min_length=1)]], msgspec.Meta(max_length=1_000)]


class CommandsRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True):
    """Redis commands, each a list of its name and arguments. They run in order, on a connection of their own."""

    commands: Commands
    commit: str | None = None
    """The id of their preview. No command runs if they would now lose more than it has shown."""


class PreviewRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Redis commands to describe, and not to run."""

    commands: Commands
    outdated: str = ""
    """The id of a preview whose commit was refused. The new one then also covers keys that clients keep adding."""


class RepliesDocument(msgspec.Struct, frozen=True):
    """The replies in RESP2. `truncated` is true if they exceed 256 KiB, or the node has closed the connection. A
    command without a reply may still have run."""

    resp: Name
    truncated: bool


class _ReplyCollector(SocketlessTransport):
    """A fake transport that collects the Redis server's replies, up to a size limit."""

    def __init__(self, peer: Any) -> None:
        self.data = bytearray()
        self.closed = asyncio.Event()
        super().__init__(self.closed.set, peer)

    def write(self, data: bytes | bytearray | memoryview) -> None:
        self.data += data[: REPLY_BYTES_MAX + 1 - len(self.data)]


async def preview_commands(call: Call) -> web.StreamResponse:
    request = await read_document(call, PreviewRequest)
    return json_response(make_preview(await _find_stakes(call, _words_of(request.commands)), request.outdated))


async def run_commands(call: Call) -> web.StreamResponse:
    request = await read_document(call, CommandsRequest)
    commands = _words_of(request.commands)

    async def run() -> web.StreamResponse:
        if request.commit is not None and not is_covered_by(request.commit, await _find_stakes(call, commands)):
            text = "nothing was done, because the preview is outdated. Get a new one"
            raise Problem("refused", text, outcome="not done", code=ReplyCode.PREVIEW_OUTDATED)
        return await _run_on_new_connection(call, commands)

    return await run_once(call, commands, run)


def _words_of(commands: Commands) -> list[list[bytes]]:
    return [list(map(bytes_of, one)) for one in commands]


def _redis_server(call: Call) -> RespServer:
    if call.server.redis is None:
        raise Problem("unavailable", "this server does not run Redis commands", {"Retry-After": "1"})
    return call.server.redis


async def _find_stakes(call: Call, commands: list[list[bytes]]) -> list[Stake]:
    table = _redis_server(call).commands
    return await call.perform(lambda session: stakes_of_commands(table, commands, caller_of(call, session)))


async def _run_on_new_connection(call: Call, commands: list[list[bytes]]) -> web.StreamResponse:
    server = _redis_server(call)
    for arguments in commands:
        _check_command_allowed(server.commands, arguments)
    connection, transport = server.connect(), _ReplyCollector(call.aiohttp_request.get_extra_info("peername"))
    try:
        connection.connection_made(transport)
        if connection.flow.closing:
            raise Problem(
                "overloaded",
                "this node has reached its limit of Redis clients. Close unused connections, or use another node",
                {"Retry-After": "1"},
            )
        connection.gave_up = call.connection.presence.gave_up
        connection.log_in(call.login)
        connection.state.tool = tool_of(call.request.headers)
        # QUIT makes the server close the connection after the last reply.
        connection.data_received(b"".join(map(replies.bulks, [*commands, [b"QUIT"]])))
        while not transport.closed.is_set():
            # Once the client has left, discard the replies. This ends its long reads, but does not cancel its writes.
            connection.writer.is_discarding = call.has_client_left()
            with suppress(TimeoutError):
                await asyncio.wait_for(transport.closed.wait(), _CLIENT_CHECK_S)
    finally:
        connection.connection_lost(None)
    is_whole = len(transport.data) <= REPLY_BYTES_MAX and transport.data.endswith(replies.OK)
    return json_response(RepliesDocument(name_of(bytes(transport.data[: -len(replies.OK)])), not is_whole))


def _check_command_allowed(table: CommandTable, arguments: list[bytes]) -> None:
    """Raise `CallerError` for a command that needs a lasting connection."""
    words, command = [argument.upper() for argument in arguments], table.find(arguments[0])
    reason = _REFUSAL_REASONS.get(words[0]) or _REFUSAL_REASONS.get(b" ".join(words[:2]))
    if command is not None and BLOCKING in command.flags:
        after_block = words[words.index(b"BLOCK") :] if b"BLOCK" in words else []
        if not command.name.startswith("xread") or b"STREAMS" in after_block:
            reason = _BLOCKING_REASON
    if reason:
        raise CallerError(f"{words[0].decode()} cannot run here, because {reason}")
