"""Starts the code of a command's route. Each runner creates exactly one pending reply, or raises `CallerError`."""

from quorate.api.resp import local_reads, replies
from quorate.api.resp.audited_actions import run_audited
from quorate.api.resp.command import Command
from quorate.api.resp.connection import RespConnection
from quorate.api.resp.leader import command_programs
from quorate.api.resp.ordering import joined_commands, read_runs, set_runs
from quorate.api.resp.routes.choice import Bucket, Facts, Locality, Route
from quorate.base.admission.limit import ABANDONED


def run_on_route(
    connection: RespConnection, command: Command, arguments: list[bytes], route: Route, facts: Facts
) -> None:
    fast_path = command.fast_path
    if connection.presence.has_given_up and not command.never_writes:
        connection.reply(replies.failure(ABANDONED))
    elif route is Route.FAST_PATH:
        assert fast_path is not None
        if not fast_path.alone(connection, arguments):
            command.handler(connection, arguments)
    elif route is Route.SINGLE_REQUEST:
        assert fast_path is not None and fast_path.in_sequence is not None
        if not fast_path.in_sequence(connection, arguments):
            _send_program(connection, command, arguments, Route.SEQUENCE, facts)
    elif route is Route.PROGRAM or route is Route.SEQUENCE:
        _send_program(connection, command, arguments, route, facts)
    elif route is Route.JOINED:
        joined_commands.join_command(connection, command, arguments, facts.key)
    elif route is Route.MERGED:
        joined_commands.merge_command(connection, command, arguments)
    elif route is Route.SET_RUN:
        set_runs.add_set(connection, command, arguments)
    elif route is Route.READ_RUN:
        read_runs.add_read(connection, command, arguments)
    else:
        _run_here(connection, command, arguments, facts)


def _send_program(
    connection: RespConnection, command: Command, arguments: list[bytes], route: Route, facts: Facts
) -> None:
    is_known = command.on_one_key and facts.bucket is not Bucket.UNKNOWN
    if is_known and len(arguments) <= command.program_arguments_max:
        keys = [facts.key]
    else:
        keys = command_programs.leader_keys_of(connection, command, arguments)
    may_read_locally = facts.locality is Locality.LOCAL_IF_CUT_OFF
    if route is Route.SEQUENCE:
        command_programs.send_in_sequence(connection, command, arguments, keys, may_read_locally)
    elif keys:
        command_programs.send_alone(connection, command, arguments, keys, may_read_locally)
    else:
        _run_here(connection, command, arguments, facts)


def _run_here(connection: RespConnection, command: Command, arguments: list[bytes], facts: Facts) -> None:
    """Run a local read, a session, or the command's own handler. That of a data command starts its session."""
    if facts.locality is Locality.LOCAL:
        local_reads.start_local_read(connection, command, arguments)
    elif facts.locality is Locality.LOCAL_IF_CUT_OFF:
        local_reads.start_read_despite_cut(connection, command, arguments)
    elif command.may_be_action:
        run_audited(connection, command, arguments)
    else:
        command.handler(connection, arguments)
