"""Decides where a data command runs, and sends it to the leader of its keys as a program (`programs`).

Pipelined commands start together, and join a *sequence* of their connection, which keeps their order (`tickets`). A
command that the leader declines runs on this node, still in order. Small MULTIs join too.

Any other command on `conflicts=none` keys travels without a sequence, unless it is a single request to the store:
- A read of one key is a get. It needs no leader, and a large reply can be built in steps.
- A write that `is_one_put` stays a put, because a batch also writes its completion record. With `as_redis`, a change
  of members, a counter or a TTL joins a batch if it is likely to have company there.
"""

from collections.abc import Callable
from functools import partial
from typing import Final

from quorate.api.resp import replies
from quorate.api.resp.call import Call, DataCommand
from quorate.api.resp.command import Command
from quorate.api.resp.connection import RespConnection
from quorate.api.resp.leader.messages import Program, Ran
from quorate.api.resp.leader.programs import ARGUMENTS_MAX, SentProgram, keys_for_undeclared
from quorate.api.resp.leader.script_programs import SentScript
from quorate.api.resp.pops import LOCKED_IN_DOUBT_MS, NonBlockingPop, Requeueable, may_miss_reply
from quorate.api.resp.traffic.pipeline import CHANGES, PendingReply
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
_BUSY_REQUESTS_MIN: Final = 4
"""With this many requests of other clients in flight, a put is cheaper in a batch."""

Recovery = Callable[[Call, list[bytes], Failure], Operation[bytes]]


class Route:
    """The two handlers of a data command: `alone` and `in_sequence`."""

    def __init__(self, command: Command, recovery: Recovery | None = None) -> None:
        """`command` has the handler that runs on this node. `recovery` may answer a program that has failed."""
        assert command.run is not None
        self.run: DataCommand = command.run
        self.recovery = recovery
        self.only_reads = "write" not in command.flags
        self._command = command
        self._is_pop = command.traits.get("pops") is Pops.REQUEUED
        # SORT and GEORADIUS have a second key if they write.
        self._is_one_get = command.script is None and (self.only_reads or "sources" in command.traits)
        self._is_one_put = command.traits.get("is_one_put", "order" in command.traits)
        self.is_always_one_put = self._is_one_put is True and command.on_one_key
        self._joins_batches = command.traits.get("joins_batches", command.kind > CHANGES)
        self._find_patterns = command.traits.get("find_patterns")
        self._arguments_max = (
            limits.ISOLATED_KEYS_MAX + 1 if self.only_reads and command.last_key < 0 else ARGUMENTS_MAX
        )
        if command.traits.get("stays_with_client"):
            self._arguments_max = 0
        # A KV command may state a deadline, which a batch does not have.
        self.may_travel_alone = not (command.name.startswith("kv.") or (self.only_reads and command.on_one_key))

    def alone(self, connection: RespConnection, arguments: list[bytes]) -> None:
        may_join = self._joins_batches and connection.pipeline.is_ordered
        is_busy = may_join and connection.server.queue.in_flight >= _BUSY_REQUESTS_MIN
        if is_busy or not self.is_always_one_put:
            keys = self.keys_of(connection, arguments)
            if keys and self._belongs_in_batch(connection, keys, arguments, is_busy):
                sent = self.new_program(connection, connection.pending_reply(), keys, arguments)
                if len(keys) == 1:
                    sent.resolve_ms = _RESOLVE_MS
                sent.send(False)
                sent.pending.hold(len(sent.program))
                return
        self._command.handler(connection, arguments)

    def _belongs_in_batch(
        self, connection: RespConnection, keys: list[Key], arguments: list[bytes], is_busy: bool
    ) -> bool:
        if len(keys) == 1:
            if self._is_one_get:
                return False
            is_one_put = self._is_one_put
            if is_one_put if isinstance(is_one_put, bool) else is_one_put(arguments):
                return is_busy and bool(connection.pipeline.sequence.outbox.batches.only_group_of(keys[0][0]))
        return connection.store.bucket_properties(keys[0][0]).uses_consensus

    def in_sequence(self, connection: RespConnection, arguments: list[bytes]) -> None:
        keys = [] if self._is_pop and connection.flow.writing_paused else self.keys_of(connection, arguments)
        self.new_program(connection, connection.pending_reply(), keys, arguments).send(True)

    def keys_of(self, connection: RespConnection, arguments: list[bytes]) -> list[Key]:
        """Return the keys that choose the leader, or none if the command is invalid or must run on this node."""
        if len(arguments) > self._arguments_max:
            return []
        state = connection.state
        try:
            if self._command.on_one_key:
                return [state.key(arguments[1])]
            for pattern in [] if self._find_patterns is None else self._find_patterns(arguments):
                if not connection.store.bucket_properties(state.key(pattern)[0]).uses_consensus:
                    return []
            names = self._command.keys(arguments)
            if not names and self._command.script is not None:
                return keys_for_undeclared(connection, self._command.script, arguments[1])
            return [state.key(name) for name in names[:_ROUTING_KEYS_MAX]]
        except CallerError:
            return []

    def new_program(
        self, connection: RespConnection, pending: PendingReply, keys: list[Key], arguments: list[bytes]
    ) -> SentProgram:
        if self._command.script is not None:
            return SentScript(connection, pending, keys, self._command, arguments)
        if self._is_pop:
            return _SentPop(connection, pending, keys, self, arguments)
        return _SentCommand(connection, pending, keys, self, arguments)


def routed(command: Command, recovery: Recovery | None = None) -> Command:
    """Return a copy of a data command whose handlers send it to its leader."""
    route = Route(command, recovery)
    result = command.handled_by(route.alone if route.may_travel_alone else command.handler)
    result.in_sequence = command.handled_by(route.in_sequence)
    return result


class _SentCommand(SentProgram):
    def __init__(
        self, connection: RespConnection, pending: PendingReply, keys: list[Key], route: Route, arguments: list[bytes]
    ) -> None:
        super().__init__(connection, pending, keys, Program(None, (), arguments), route.only_reads)
        self._route = route
        self._arguments = arguments

    def is_counted(self) -> bool:
        return self.is_alone and not self._route.is_always_one_put

    def on_ran(self, ran: Ran) -> None:
        self.pending.fill(ran.replies[0])

    def on_declined(self) -> None:
        self.run_here(self._route.run, self._arguments)

    def on_failed(self, failure: Failure) -> None:
        recovery = self._route.recovery
        if recovery is None:
            super().on_failed(failure)
        else:
            call = self.new_call()
            run_command(call, recovery(call, self._arguments, failure), call.reply)


class _SentPop(SentProgram):
    """A pop that does not block. Its elements are requeued if the client has gone (`pops`)."""

    def __init__(
        self, connection: RespConnection, pending: PendingReply, keys: list[Key], route: Route, arguments: list[bytes]
    ) -> None:
        super().__init__(connection, pending, keys, Program(None, (), arguments), False)
        self._route = route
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
            self.run_here(self._route.run, self._arguments)

    def on_failed(self, failure: Failure) -> None:
        if self._pop is None:
            super().on_failed(failure)
        else:
            self._pop.on_result(failure)

    def _on_settled(self, result: Requeueable | Failure | None) -> None:
        if isinstance(result, Failure) and result.kind == "unknown":
            self.connection.store.notifications.doubt()
        self.pending.fill(replies.failure(result) if isinstance(result, Failure) else self._reply)
