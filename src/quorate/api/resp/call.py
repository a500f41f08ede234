"""Connects Redis commands to the data layer.

A data command parses its arguments, runs an operation of `quorate.data`, and encodes the reply. Everyday commands are
plain functions (`data.workspaces.operations`), and those with several steps are coroutines. The same function runs
alone, in a transaction and in a script. Only its session differs.
"""

from collections.abc import Callable, Sequence
from functools import partial
from typing import Final, Unpack, cast

from msgspec.structs import replace

from quorate.api.resp import replies
from quorate.api.resp.abandoned_reads import is_abandoned_read
from quorate.api.resp.client_state import ClientState
from quorate.api.resp.command import USUAL_ARGUMENTS_MAX, WRITE, Command
from quorate.api.resp.connection import RespConnection
from quorate.api.resp.overload_retries import back_off
from quorate.api.resp.scripting import libraries
from quorate.api.resp.traffic.pipeline import PendingReply
from quorate.api.resp.traits import Handler, Traits
from quorate.base import steps
from quorate.base.errors import CallerError
from quorate.base.failure import Failure
from quorate.base.keyspace import split_name
from quorate.data import events, slices
from quorate.data.failures import Failed
from quorate.data.keys import Key
from quorate.data.run_command import outcome_of, run_command
from quorate.data.session import Operation, Session
from quorate.data.transactions.at_leader import LeaderWorkspace
from quorate.data.types.queues import Moved, Popped
from quorate.data.types.streams.undelivered import Deliveries
from quorate.data.workspaces import publications
from quorate.data.workspaces.publications import Message
from quorate.dynamo.requests import PutResult
from quorate.values.requests import DataWrite


class Call(Session):
    """The session of one command. It runs on the client's node (`ClientCall`), or at a leader."""

    scanned_min = 0
    """The minimum number of keys that a SCAN page should return, regardless of its COUNT."""
    selected: int | None = None
    """The database that the script of this command has selected, or None outside scripts."""
    taken: list[Popped | Moved | Deliveries] | None = None
    """Set while a leader runs a pop for another node. It collects the popped elements, so that the client's node can
    requeue them."""
    libraries = b""
    """Set while a leader runs an FCALL for another node (`Program.libraries`)."""

    def __init__(self, state: ClientState) -> None:
        super().__init__(state.server.database, state.account)
        self.state = state
        self.server = state.server
        self.resp3 = state.resp3
        self.on_pop: Callable[[], None] | None = None
        """Called when a command inside a transaction or script pops an element."""

    @property
    def connection(self) -> RespConnection:
        """The client's connection. Only code that runs outside a transaction may use it, because a leader has none."""
        raise NotImplementedError

    @property
    def pending(self) -> PendingReply:
        """The command's place among the replies of `connection`."""
        raise NotImplementedError

    def copy_state_to(self, twin: Call) -> Call:
        twin.resp3 = self.resp3
        twin.on_pop = self.on_pop
        twin.scanned_min = self.scanned_min
        twin.selected = self.selected
        twin.taken = self.taken
        twin.libraries = self.libraries
        return twin

    def on_committed(self, what: events.Write | Message) -> None:
        if isinstance(what, Message):
            self.announce_writes()  # Send the events of a script's earlier writes before its message.
            self.server.publish(what.channel, what.body, what.sharded)
            self.state.has_published = True
        else:
            super().on_committed(what)

    def events_of(self, command: Sequence[bytes]) -> events.Events:
        return self.server.commands.events_of(command)

    def key(self, name: bytes) -> Key:
        """Return the bucket and key that `name` refers to in the selected database."""
        if self.selected is None:
            return self.state.key(name)
        return split_name(self.state.name_in(self.selected, name))

    def many_keys(self, names: list[bytes]) -> Operation[list[Key]]:
        """Convert many names to keys, with pauses for other requests."""
        return slices.map_in_steps(self, names, partial(map, self.key))

    def reply(self, result: bytes | Failure) -> None:
        self.pending.fill(encode_result(result))


class ClientCall(Call):
    """A command on its client's node. Creating it reserves its place among the replies, unless `pending` is given."""

    def __init__(self, connection: RespConnection, pending: PendingReply | None = None) -> None:
        super().__init__(connection.state)
        self.settings = connection.session_settings
        self.gave_up = connection.gave_up
        self._connection = connection
        self._pending = connection.pending_reply() if pending is None else pending
        self._login = connection.state.login

    @property
    def connection(self) -> RespConnection:
        return self._connection

    @property
    def pending(self) -> PendingReply:
        return self._pending

    def twin(self) -> Session:
        """Return a new session for the same command, which shares its reply."""
        twin = ClientCall(self._connection, self._pending)
        twin._login = self._login
        return self.copy_state_to(twin)

    def hold(self, size: int) -> None:
        """Charge `size` more bytes to the connection until the command has replied."""
        self._pending.hold(size)

    def back_off(self, failure: Failure, began_ms: float, retried_ms: float | None) -> Operation[bool]:
        return back_off(self, self._pending, failure, began_ms, retried_ms)

    def renew_rights(self) -> None:
        self.account = self.server.logins.rights_of(self._login)

    def is_abandoned(self) -> bool:
        if self.is_transaction_abandoned():
            return True
        # A command with `sources`, such as SUNIONSTORE, computes its result before it writes, in any kind of bucket.
        if self.workspace is None and self.is_write_abandoned():
            command = self._declaration()
            if command is not None and "sources" in command.traits:
                return True
        return is_abandoned_read(self._connection, self._pending)

    def is_write_abandoned(self) -> bool:
        if self.has_written or not self.gave_up():
            return False
        command = self._declaration()
        return command is None or "readonly" not in command.flags

    def _declaration(self) -> Command | None:
        """The command that is running, or None for EXEC."""
        return self.server.commands.find(self.command[0]) if self.command else None


DataCommand = Callable[[Call, list[bytes]], Operation[bytes]]
"""Runs a command and returns its reply. It gets all arguments, starting with the name, after their count is checked."""


async def started(run: DataCommand, call: Call, arguments: list[bytes]) -> bytes:
    """Start a command inside a coroutine, so that it raises only when that is awaited."""
    return await run(call, arguments)


def encode_result(result: bytes | Failure) -> bytes:
    return result if isinstance(result, bytes) else replies.failure(result)


async def until_served[A, T](call: Call, run: Callable[[Call, A], Operation[T]], arguments: A) -> T:
    """Run a command on its client's node. Run it again if it has done nothing because of load, contention or a
    stall."""
    connection = call.connection
    began_ms = connection.clock_ms
    attempt_began_ms = began_ms
    held_bytes = call.pending.held_bytes
    while True:
        try:
            return await run(call, arguments)
        except Failed as error:
            failure = error.failure
        if call.has_written or call.left_ms() or call.settings.has_left():
            raise Failed(failure)
        call.hold(held_bytes - call.pending.held_bytes)
        if not await call.back_off(failure, began_ms, attempt_began_ms):
            raise Failed(failure)
        attempt_began_ms = call.server.clock.monotonic_ms()
        call.progress = ""
        call.renew_rights()


def handler_of(run: DataCommand, retries: bool = False) -> Handler:
    """Wrap a data command in a handler that runs it in a new session, and replies with its result."""

    def handler(connection: RespConnection, arguments: list[bytes]) -> None:
        call = ClientCall(connection)
        call.command = arguments
        run_command(call, until_served(call, run, arguments) if retries else started(run, call, arguments), call.reply)

    return handler


def with_publication[W: DataWrite](connection: RespConnection, request: W) -> W:
    """Let the leader of a fast-path write publish its keyspace events, if it has a leader."""
    publication = publications.for_write(connection.store, request, connection.number, events.BY_TYPE)
    return replace(request, publication=publication) if publication else request


async def await_own_messages(call: Call) -> None:
    """Wait until the subscribers' nodes have the client's messages, so that those from a leader cannot overtake."""
    call.state.has_published = False
    await steps.Wait[None](lambda resume: call.server.store.notifications.when_delivered(0, partial(resume, None)))


def announce_put(pending: PendingReply, request: DataWrite, result: PutResult | Failure) -> None:
    """Publish the keyspace events of a fast-path write, which has no session to do so."""
    connection = cast(RespConnection, pending.connection)
    notifications = connection.server.store.notifications
    if isinstance(result, PutResult):
        if not request.publication and (effects := events.effects_of(request, result)):
            events.announce(notifications, [((request.bucket, request.key), effects, ())], connection.number)
    elif result.kind == "unknown":
        notifications.doubt()


def on_keys(
    name: str,
    run: DataCommand,
    arguments_min: int,
    arguments_max: int,
    summary: str,
    flags: tuple[str, ...],
    group: str,
    keys: tuple[int, int, int] = (1, -1, 1),
    count_at: int = 0,
    **traits: Unpack[Traits],
) -> Command:
    """Define a data command. `keys` has the positions of its first and last key, and the step between keys."""
    if count_at:
        flags = (*flags, "movablekeys")
    handler = handler_of(run, retries=not name.startswith("kv."))  # Those may state a deadline in their arguments.
    return Command(
        name, handler, arguments_min, arguments_max, summary, flags, *keys, group, False, count_at, run, **traits
    )


on_key: Final = partial(on_keys, keys=(1, 1, 1))
"""Defines a data command whose first argument is its only key."""
without_keys: Final = partial(on_keys, keys=(0, 0, 0))
"""Defines a command that names no key and only reads. Scripts can call it."""


def with_optional_target(
    name: str,
    run: DataCommand,
    arguments_min: int,
    summary: str,
    group: str,
    target_of: Callable[[list[bytes]], bytes | None],
    **traits: Unpack[Traits],
) -> Command:
    """Define a command that reads the key in its first argument, and writes the key that `target_of` finds in a STORE
    option."""

    def find_keys(arguments: list[bytes]) -> list[bytes]:
        try:
            target = target_of(arguments)
        except CallerError:
            target = None  # The handler refuses the command with the same error.
        return arguments[1:2] if target is None else [arguments[1], target]

    traits["find_keys"] = find_keys
    traits["sources"] = slice(0, 1)
    return on_key(name, run, arguments_min, USUAL_ARGUMENTS_MAX, summary, (*WRITE, "movablekeys"), group, **traits)


def refusal_inside(call: Call, command: Command, arguments: list[bytes]) -> bytes:
    """Return the error for a command that its transaction or script may not run, or else b""."""
    if command.run is None:
        return replies.error("ERR", f"'{command.name}' is not allowed from scripts")
    denied = call.state.denial(command, arguments, call.account, call.selected)
    if denied:
        call.server.usage_of(command).rejected += 1
    return denied


async def execute(call: Call, command: Command, arguments: list[bytes]) -> bytes:
    """Run a command inside a transaction or script, and return its reply."""
    if refusal := refusal_inside(call, command, arguments):
        return refusal
    assert command.run is not None
    call.command = arguments
    started_ms = call.database.clock.monotonic_ms()
    result = await outcome_of(call, started(command.run, call, arguments))
    if isinstance(result, bytes):
        count_lookups(call, command, arguments)
    return counted_reply(call, command, result, started_ms)


def count_lookups(call: Call, command: Command, arguments: list[bytes]) -> None:
    """Count each key of a read inside a transaction as a hit or a miss."""
    workspace = call.workspace
    if command.reads_keys and workspace is not None and not workspace.at_leader:
        reads = [workspace.reads.get(call.key(name)) for name in command.keys(arguments)]
        workspace.lookups += [found is not None and found.found for found in reads]


def execute_at_leader(call: Call, command: Command, arguments: list[bytes]) -> bytes:
    """Like `execute`, where no command waits. The caller has checked the rights."""
    call.command = arguments
    started_ms = call.database.clock.monotonic_ms()
    return counted_reply(call, command, outcome_at_leader(call, command, arguments), started_ms)


def outcome_at_leader(call: Call, command: Command, arguments: list[bytes]) -> bytes | Failure:
    """Run a data command on the leader's open keys. As in Redis, each key of a read counts as a hit or a miss."""
    workspace = call.workspace
    assert command.run is not None and isinstance(workspace, LeaderWorkspace)
    result = workspace.outcome(command.run, call, arguments)
    if command.reads_keys and isinstance(result, bytes):
        for name in command.keys(arguments):
            workspace.count_read(call.key(name))
    return result


def counted_reply(call: Call, command: Command, result: bytes | Failure, started_ms: float) -> bytes:
    if result is libraries.UNREADABLE:
        raise Failed(libraries.UNREADABLE)
    reply = encode_result(result)
    usage = call.server.usage_of(command)
    usage.calls += 1
    usage.failed += reply.startswith(b"-")
    usage.total_ms += call.database.clock.monotonic_ms() - started_ms
    return reply
