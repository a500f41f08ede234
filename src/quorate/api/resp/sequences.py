"""Runs the pipelined commands of a connection in the order in which they were sent, as `as_redis` promises.

Such a connection has one lane for all keys (`pipeline`). Data commands that follow each other enter its front together,
join the connection's sequence, and travel to the leader in batches (`data.transactions.outbox`). One that the leader
declines runs here in its turn. Any other command runs alone.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress

from quorate.api.resp import pops, programs
from quorate.api.resp.call import Call
from quorate.api.resp.command import BLOCKING, Command
from quorate.api.resp.connection import RespConnection
from quorate.api.resp.programs import Declined
from quorate.api.resp.scripting.sandbox import digest_of
from quorate.base.errors import CallerError
from quorate.base.failure import Failure
from quorate.base.limits import ONE_ROUND_KEYS_MAX
from quorate.data.keys import Key


def in_sequence(command: Command) -> Command | None:
    """Return the form of `command` that joins its connection's sequence, or None if it must run alone."""
    run = command.run
    if run is None or not command.first_key or BLOCKING in command.flags:
        return None
    only_reads = "write" not in command.flags
    is_pop = "pop" in command.name or command.name == "lmove"

    async def run_in_turn(call: Call, arguments: list[bytes]) -> bytes:
        keys = _keys_to_send(call, command, arguments)
        with suppress(Declined):
            if is_pop:
                return await pops.pop_in_sequence(call, keys, arguments)
            with pops.resolving(call.fork()) as sending:
                return (await programs.run_in_sequence(sending, keys, arguments, only_reads)).replies[0]
        return await run(call, arguments)

    def handler(connection: RespConnection, arguments: list[bytes]) -> None:
        def reply(result: bytes | Failure) -> None:
            call.reply(result)
            connection.server.outbox.on_ended(connection.sequence)

        call = Call(connection)
        call.command = arguments
        call.run(run_in_turn(call, arguments), reply)

    return command.handled_by(handler)


def _keys_to_send(call: Call, command: Command, arguments: list[bytes]) -> Sequence[Key]:
    """Return the command's keys, or none if it must begin on this node."""
    if command.name == "getdel" or (command.group == "scripting" and not _is_known_script(call, command, arguments)):
        return ()
    try:
        names = command.keys(arguments)
        return [call.key(name) for name in names] if len(names) <= ONE_ROUND_KEYS_MAX else ()
    except CallerError:
        return ()


def _is_known_script(call: Call, command: Command, arguments: list[bytes]) -> bool:
    """True if this node has the script, and no leader has declined it recently."""
    if command.name.startswith("fcall"):
        return False
    scripts = call.connection.server.scripts
    digest = arguments[1].lower() if "sha" in command.name else digest_of(arguments[1])
    return digest in scripts and not scripts.was_declined(digest, call.database.clock.monotonic_ms())
