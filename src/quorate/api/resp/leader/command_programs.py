"""Sends a data command to the leader of its keys, as a program (`programs`).

Pipelined commands start together, and join a *sequence* of their connection, which keeps their order. A command that
the leader declines runs on this node, still in order. Any other command travels without a sequence.
"""

from collections.abc import Callable
from functools import partial
from typing import Final

from quorate.api.resp import replies
from quorate.api.resp.command import Command
from quorate.api.resp.connection import RespConnection
from quorate.api.resp.leader.messages import Program, Ran
from quorate.api.resp.leader.programs import SentProgram, keys_for_undeclared
from quorate.api.resp.leader.script_programs import SentScript
from quorate.api.resp.local_reads import read_after_failure, read_despite_cut
from quorate.api.resp.pops import LOCKED_IN_DOUBT_MS, NonBlockingPop, Requeueable, may_miss_reply
from quorate.api.resp.traffic.pipeline import PendingReply
from quorate.api.resp.traits import Pops
from quorate.base import limits, steps
from quorate.base.errors import CallerError
from quorate.base.failure import Failure
from quorate.data.keys import Key
from quorate.data.run_command import run_command
from quorate.data.session import Operation

_ROUTING_KEYS_MAX: Final = 16
"""How many keys of a command choose its leader. The leader checks them all, and declines if one is elsewhere."""
_RESOLVE_MS: Final = 2 * limits.REQUEST_TIMEOUT_DEFAULT_MS
"""How long a lone command on one key keeps trying to resolve an unknown outcome."""


def send_alone(
    connection: RespConnection, command: Command, arguments: list[bytes], keys: list[Key], may_read_locally: bool
) -> None:
    sent = new_program(connection, connection.pending_reply(), command, arguments, keys, may_read_locally)
    if len(keys) == 1:
        sent.resolve_ms = _RESOLVE_MS
    sent.send(False)
    sent.pending.hold(len(sent.program))


def send_in_sequence(
    connection: RespConnection, command: Command, arguments: list[bytes], keys: list[Key], may_read_locally: bool
) -> None:
    """Send a command behind its connection's earlier ones. Without `keys`, it runs on this node in its turn."""
    if connection.flow.writing_paused and _is_requeued_pop(command):
        keys = []
    new_program(connection, connection.pending_reply(), command, arguments, keys, may_read_locally).send(True)


def leader_keys_of(connection: RespConnection, command: Command, arguments: list[bytes]) -> list[Key]:
    """Return the keys that choose the leader, or none if the command is invalid or must run on this node."""
    if len(arguments) > command.program_arguments_max:
        return []
    state = connection.state
    try:
        find_patterns = command.traits.get("find_patterns")
        for pattern in [] if find_patterns is None else find_patterns(arguments):
            if not connection.store.bucket_properties(state.key(pattern)[0]).uses_consensus:
                return []
        names = command.keys(arguments)
        if not names and command.script is not None:
            return keys_for_undeclared(connection, command.script, arguments[1])
        return [state.key(name) for name in names[:_ROUTING_KEYS_MAX]]
    except CallerError:
        return []


def new_program(
    connection: RespConnection,
    pending: PendingReply,
    command: Command,
    arguments: list[bytes],
    keys: list[Key],
    may_read_locally: bool,
) -> SentProgram:
    """If `may_read_locally`, a read that fails because of a cut uses this region's copies (`local_reads`)."""
    if command.script is not None:
        return SentScript(connection, pending, keys, command, arguments)
    if command.is_pop and _is_requeued_pop(command):
        return _SentPop(connection, pending, keys, command, arguments)
    return _SentCommand(connection, pending, keys, command, arguments, may_read_locally)


def _is_requeued_pop(command: Command) -> bool:
    return command.traits.get("pops") is Pops.REQUEUED


class _SentCommand(SentProgram):
    def __init__(
        self,
        connection: RespConnection,
        pending: PendingReply,
        keys: list[Key],
        command: Command,
        arguments: list[bytes],
        may_read_locally: bool,
    ) -> None:
        super().__init__(connection, pending, keys, Program(None, (), arguments), command.never_writes)
        self._command = command
        self._arguments = arguments
        self._may_read_locally = may_read_locally

    def is_counted(self) -> bool:
        return self.is_alone and not self._command.is_always_one_put

    def on_ran(self, ran: Ran) -> None:
        self.pending.fill(ran.replies[0])

    def on_declined(self) -> None:
        run = partial(read_despite_cut, self._command) if self._may_read_locally else self._command.run
        assert run is not None
        self.run_here(run, self._arguments)

    def on_failed(self, failure: Failure) -> None:
        if self._may_read_locally:
            call = self.new_call()
            run_command(call, read_after_failure(self._command, call, self._arguments, failure), call.reply)
        else:
            super().on_failed(failure)


class _SentPop(SentProgram):
    """A pop that does not block. Its elements are requeued if the client has gone (`pops`)."""

    def __init__(
        self,
        connection: RespConnection,
        pending: PendingReply,
        keys: list[Key],
        command: Command,
        arguments: list[bytes],
    ) -> None:
        super().__init__(connection, pending, keys, Program(None, (), arguments), False)
        self._command = command
        self._arguments = arguments
        self._has_left: Callable[[], bool] = partial(may_miss_reply, connection, connection.clock_ms)
        self._pop: NonBlockingPop[Requeueable] | None = None
        self._reply = b""

    def preparation(self) -> Operation[None] | None:
        connection = self.connection
        if self.is_alone and (len(connection.pipeline.pending) > 1 or connection.flow.writing_paused):
            return self._begin_when_reply_is_next()
        self._begin()
        return None

    async def _begin_when_reply_is_next(self) -> None:
        await steps.Wait[None](partial(self.connection.when_reply_is_next, self.pending))
        if self.connection.server.logins.rights_of(self.login) is self.account:
            self._begin()
        else:
            self.keys = []  # On this node, a pop checks the new rights.

    def _begin(self) -> None:
        self._pop = NonBlockingPop(self.connection.state, self.keys, self._has_left, self._on_settled)
        self._pop.attempt.is_at_leader = True

    def may_await_pause(self) -> bool:
        return not self.is_alone

    def is_abandoned(self) -> bool:
        return self._has_left()

    def keeps_resolving(self, age_ms: float, is_only_slow: bool) -> bool:
        assert self._pop is not None, "it was sent"
        return age_ms < LOCKED_IN_DOUBT_MS or self._pop.attempt.keeps_resolving()

    def on_ran(self, ran: Ran) -> None:
        assert self._pop is not None, "it was sent"
        self._reply = ran.replies[0] if ran.replies else replies.null_array(self.pending.resp3)
        self._pop.on_result(ran.taken())

    def on_declined(self) -> None:
        if self._pop is not None:
            self._pop.attempt.end()
            self._pop = None
        if self.pending.body is None:  # After a long doubt, the client has its reply already.
            assert self._command.run is not None
            self.run_here(self._command.run, self._arguments)

    def on_failed(self, failure: Failure) -> None:
        if self._pop is None:
            super().on_failed(failure)
        else:
            self._pop.on_result(failure)

    def _on_settled(self, result: Requeueable | Failure | None) -> None:
        if isinstance(result, Failure) and result.kind == "unknown":
            self.connection.store.notifications.doubt()
        self.pending.fill(replies.failure(result) if isinstance(result, Failure) else self._reply)
