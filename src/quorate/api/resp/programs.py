"""Sends whole commands, `MULTI`s, scripts and pops to the leader of their keys (`data.transactions.at_leader`).

A program carries all that its commands need to know of their connection, so the leader keeps nothing for a client. It
has no effect but its writes: a script that publishes is declined, and nothing is sent while any client listens for
changes of keys.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import Final

import msgspec

from quorate.api.resp.call import Call, DataCommand, encoded, execute, handler_of
from quorate.api.resp.command import Command
from quorate.api.resp.connection import RespConnection
from quorate.api.resp.listener import RespListener
from quorate.api.resp.scripting.scripts import MISSING
from quorate.base import limits
from quorate.base.errors import CallerError
from quorate.data import events
from quorate.data.keys import Key, is_same_version
from quorate.data.session import Failed, Session
from quorate.data.transactions.at_leader import Declined, LeaderWorkspace, run_program, send_program
from quorate.data.transactions.runner import WatchedKeyChanged
from quorate.data.types.queues import Moved, Popped, Take
from quorate.dynamo.versions.record import Context
from quorate.metadata.users import EVERYTHING, Account, User
from quorate.values.transactions.protocol import LeaderKeys

_ARGUMENTS_MAX: Final = 1_024
_RESOLVE_MS: Final = 2 * limits.REQUEST_TIMEOUT_DEFAULT_MS
"""How long after its start a single command asks for an unknown outcome."""


class Program(msgspec.Struct, array_like=True, gc=False):
    """Either a pop, the commands of a `MULTI`, or one command that its connection has checked and counted."""

    take: Take | None = None
    commands: Sequence[list[bytes]] = ()
    command: list[bytes] | None = None
    watched: Sequence[tuple[Key, Context]] = ()
    database: int = 0
    resp3: bool = False
    user: tuple[str, User, str] | None = None
    """The name, rights and address of a client that is no admin."""


class Ran(msgspec.Struct, array_like=True, gc=False):
    """The result of a program."""

    replies: list[bytes] = []
    popped: Popped | None = None
    moved: Moved | None = None
    seen: list[Context] = []
    """After a pop that has found nothing, the version of each of its keys."""
    pushed: list[Key] = []
    is_aborted: bool = False
    """True if a watched key has changed."""


_encode: Final = msgspec.msgpack.Encoder().encode
_decode_program: Final = msgspec.msgpack.Decoder(Program).decode
_decode_ran: Final = msgspec.msgpack.Decoder(Ran).decode

# The client's node.


async def run_command(call: Call, keys: Sequence[Key], arguments: list[bytes], only_reads: bool = False) -> bytes:
    """Run one command at the leader, and return its reply. Raises `Declined`, like the other `run_…` functions."""
    if len(arguments) > _ARGUMENTS_MAX:
        raise Declined
    return (await _send(call, keys, only_reads, Program(command=arguments))).replies[0]


async def run_commands(
    call: Call, keys: Sequence[Key], commands: list[list[bytes]], watched: Mapping[Key, Context], only_reads: bool
) -> list[bytes]:
    """Run commands as one transaction at the leader, and return their replies. Raises `WatchedKeyChanged`."""
    if sum(map(len, commands)) > _ARGUMENTS_MAX:
        raise Declined
    ran = await _send(call, [*keys, *watched], only_reads, Program(commands=commands, watched=list(watched.items())))
    if ran.is_aborted:
        raise WatchedKeyChanged
    return ran.replies


async def run_take(call: Call, take: Take) -> Ran:
    return await _send(call, take.all_keys, False, Program(take))


def at_leader(command: Command) -> Command:
    """Have a command that reads and then writes its key run at the leader, where it cannot lose a race."""
    run: DataCommand | None = command.run
    assert run is not None and command.on_one_key

    async def run_there(call: Call, arguments: list[bytes]) -> bytes:
        call.resolve_ms = _RESOLVE_MS
        with suppress(Declined):
            return await run_command(call, [call.key(arguments[1])], arguments)
        call.resolve_ms = 0
        return await run(call, arguments)

    return command.handled_by(handler_of(run_there))


def may_send(call: Call, keys: Sequence[Key]) -> bool:
    server = call.connection.server
    is_plain = call.workspace is None and not (server.announces or server.first_release_names)
    return is_plain and server.store.transactions().may_run(keys)


async def _send(call: Call, keys: Sequence[Key], only_reads: bool, program: Program) -> Ran:
    if not may_send(call, keys):
        raise Declined
    account, connection, store = call.account, call.connection, call.database.store
    program.database, program.resp3 = connection.database, call.resp3
    program.user = None if account.everything else (account.name, account.user, connection.address)
    encoded_program = _encode(program)
    if len(encoded_program) > min(limits.ONE_ROUND_WRITES_BYTES_MAX, call.database.value_bytes_max):
        raise Declined
    if call.on_pop is not None:
        call.keeps_resolving = partial(_keeps_resolving, call, program, call.keeps_resolving)
    ran: Ran = _decode_ran(await send_program(call, keys[0], encoded_program, only_reads))
    store.count("transaction_aborts" if ran.is_aborted else "transaction_commits")
    if connection.server.announces and not only_reads:  # A client has begun to track keys meanwhile.
        store.notifications.doubt()  # A script may have written keys that it has not declared.
        for key in keys:
            call.note(key, events.UNNAMED)
    if ran.pushed:
        call.pushed.update(dict.fromkeys(ran.pushed))
        await call.await_waiters()
    return ran


def _keeps_resolving(call: Call, program: Program, otherwise: Callable[[], bool]) -> bool:
    """Give a program with an unknown outcome as much time as a pop, if its text suggests one."""
    commands = [program.command] if program.command else program.commands
    if call.on_pop is not None and any(map(call.connection.server.may_pop, commands)):
        call.on_pop()
    return otherwise()


# The leader.


class _LeaderCall(Call):
    """The session of a program. Its client is on another connection, usually of another node."""

    announces = False

    def __init__(self, connection: RespConnection, workspace: LeaderWorkspace, account: Account) -> None:
        Session.__init__(self, connection.server.database, account)
        self.store = self.workspace = workspace
        self.connection, self.resp3, self.on_pop = connection, connection.resp3, None

    def hold(self, size: int) -> None:
        """Charge nothing: a program is small, and never waits."""

    def renew_rights(self) -> None:
        """Keep the rights that came with the program."""

    def note(self, key: Key, effects: Sequence[bytes]) -> None:
        """Announce nothing: no client listened when the program was sent."""

    @property
    def connected(self) -> bool:
        return True


class ProgramRunner:
    """Runs the programs that reach this node as a leader."""

    def __init__(self, server: RespListener) -> None:
        self._server = server
        self._connection = RespConnection(server, 0, {})
        """Stands in for the client's connection. It has no socket."""
        self._connection.set_unordered(True)

    def run(self, encoded_program: bytes, keys: LeaderKeys) -> bytes | None:
        """Implements `values.transactions.protocol.RunProgram`."""
        server, connection, account = self._server, self._connection, EVERYTHING
        try:
            program: Program = _decode_program(encoded_program)
        except msgspec.DecodeError:
            return None
        connection.database, connection.resp3 = program.database, program.resp3
        if program.user is not None:
            name, user, connection.address = program.user
            account = Account(name, user)
        workspace = LeaderWorkspace(server.store, keys, server.database.random)
        call = _LeaderCall(connection, workspace, account)
        try:
            ran = run_program(workspace, _run(call, program) if program.take is None else _take(call, program.take))
        except (Failed, CallerError):
            return None
        if ran is None or MISSING in ran.replies:
            return None
        ran.pushed = list(call.pushed)
        return _encode(ran)


async def _run(call: Call, program: Program) -> Ran | None:
    assert call.workspace is not None
    table, clock = call.connection.server.commands, call.database.clock
    if not all(is_same_version(call.workspace.reads[key].context, seen) for key, seen in program.watched):
        return Ran(is_aborted=True)
    if program.command is not None:
        run = table.all[program.command[0].upper()].run
        assert run is not None, "only data commands are sent"
        return Ran([encoded(await call.outcome(run(call, program.command)))])
    ran, size_bytes, ends_ms = Ran(), 0, clock.monotonic_ms() + limits.SCRIPT_COMMANDS_MS_MAX
    for arguments in program.commands:
        if clock.monotonic_ms() > ends_ms or size_bytes > limits.ONE_ROUND_WRITES_BYTES_MAX:
            return None
        ran.replies.append(await execute(call, table.all[arguments[0].upper()], arguments))
        size_bytes += len(ran.replies[-1])
    return ran


async def _take(call: Call, take: Take) -> Ran:
    assert call.workspace is not None
    taken = await take.run(call)
    for key in take.keys if call.pushed else ():
        call.pushed.pop(key, None)  # A rotation writes its own key, and must not await itself.
    if taken is None:
        return Ran(seen=[call.workspace.reads[key].context for key in take.keys])
    return Ran(moved=taken) if isinstance(taken, Moved) else Ran(popped=taken)
