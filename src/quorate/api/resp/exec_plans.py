"""Runs EXEC. All queued commands on keys of `conflicts=none` buckets form one transaction (`data.transactions`).

The plan finds the shape of the queued commands (`shapes`), by which `routes.choice` chooses their route.

KV commands and commands on all keys cannot join a transaction.
They run after the transaction, or before it if the transaction depends on them. If one would have to run in
the middle, EXEC is refused. But if the queued commands name no consensus key, it is not refused: their scripts run in
order, each as a separate transaction. A PUBLISH usually announces the transaction's writes, so it is not sent if they
fail. If possible, it joins the transaction (`leader.multi_messages`).

Commands on one always-writable key run in the same way, as a key transaction (`one_key`).

To send all replies in order, the connection replays the queued commands, with a placeholder EXEC for each command that
ran in the transaction. Each placeholder takes that command's reply from `RespConnection.prepared`.
"""

from collections import deque
from collections.abc import Mapping
from functools import partial
from typing import Final, NamedTuple

from quorate.api.resp import replies
from quorate.api.resp.call import Call, encode_result, execute, handler_of, until_served
from quorate.api.resp.client_state import CONSISTENT_READS
from quorate.api.resp.command import BLOCKING, WRITE, Command
from quorate.api.resp.command_order import run_with_ticket
from quorate.api.resp.connection import RespConnection
from quorate.api.resp.leader.messages import Ran
from quorate.api.resp.leader.multi_messages import MultiMessages
from quorate.api.resp.leader.programs import SentMulti
from quorate.api.resp.one_key import access_of, combined_access, run_on_one_key
from quorate.api.resp.ordering.joined_commands import JoinedCommand, join
from quorate.api.resp.ordering.tickets import ticket_for_multi, ticket_for_one_key, ticket_on_all_keys
from quorate.api.resp.parser import held_bytes_of
from quorate.api.resp.pops import run_until_outcome_known
from quorate.api.resp.routes.choice import Facts, Place, Route, choose_route
from quorate.api.resp.routes.facts import facts_of_exec
from quorate.api.resp.shapes import several_keys
from quorate.api.resp.shapes.classify import Shape, ShapeFinder
from quorate.api.resp.traffic.pipeline import NO_KEYS, QueuedCommands, Ticket
from quorate.api.resp.traits import Handler
from quorate.base import limits, steps
from quorate.base.errors import CallerError
from quorate.base.failure import Failure
from quorate.base.keyspace import split_name
from quorate.base.steps import Divided, finished
from quorate.data import slices
from quorate.data.failures import BECOMING_CONFLICTS_NONE, NOT_SERVING
from quorate.data.keys import Key
from quorate.data.rights import Need
from quorate.data.run_command import outcome_of, run_command
from quorate.data.transactions.runner import WatchedKeyChanged
from quorate.dynamo.versions.record import Context
from quorate.values.transactions.protocol import Group

EXEC: Final = b"EXEC"
_COMMANDS_PER_STEP: Final = 1_024
_ARGUMENTS_PER_STEP: Final = 8_192
_NO_FACTS: Final = Facts(Place.ALONE)
_CANNOT_JOIN_TRANSACTION: Final = (
    "nothing was done: '{}' cannot be part of a transaction, and cannot be moved out of this one. This applies to KV "
    "commands, commands on all keys, and commands that also use a key of an always-writable bucket. Send it before "
    "MULTI or after EXEC"
)


class _KeyUsage(NamedTuple):
    """How a command uses the keys of `conflicts=none` buckets."""

    command: Command
    keys: list[Key] | None
    """The keys that the command names, or None if it uses all keys."""
    writes: bool
    can_join_transaction: bool
    """True if the command can run inside the transaction."""
    blocks: bool = False
    """True for a blocking command. It must run in a transaction, where it does not wait."""
    reads_any: bool = False
    """True for a SORT with patterns, which may read any key besides `keys`."""


class _ExecPlan(NamedTuple):
    transaction: _TransactionPart
    first: int
    """How many commands run before the transaction."""
    again: list[list[bytes]]
    """The commands that the connection must replay, running them as usual. Empty if the transaction starts
    immediately."""
    replay_bytes: int
    shape: Shape


class _KeyUsages:
    """The keys that some commands read and write."""

    def __init__(self) -> None:
        self._is_written_by_key: dict[Key | None, bool] = {}
        """Whether each key is written. The key None stands for all keys."""
        self._has_writes = False

    def add(self, use: _KeyUsage) -> None:
        for key in [None] if use.keys is None else use.keys:
            self._is_written_by_key[key] = use.writes or self._is_written_by_key.get(key, False)
        if use.reads_any:
            self._is_written_by_key.setdefault(None, False)
        self._has_writes = self._has_writes or use.writes

    def conflict_with(self, use: _KeyUsage) -> bool:
        """True if the order between these commands and `use` matters."""
        if use.keys is None or use.reads_any:
            return self._has_writes or (use.writes and bool(self._is_written_by_key))
        return any(
            key in self._is_written_by_key and (use.writes or self._is_written_by_key[key]) for key in [*use.keys, None]
        )


class _TransactionPart(NamedTuple):
    keys: dict[Key, None]
    places: list[int]
    """The positions in the queue of the commands that form the transaction."""
    publishing: list[int]
    """The positions of the PUBLISH commands."""


def run_queued(connection: RespConnection, queued: QueuedCommands, watched: Mapping[Key, Context]) -> None:
    """Run the queued commands and reply. Raises `CallerError` if nothing was done."""
    if not connection.store.serves:
        connection.reply(replies.failure(NOT_SERVING))
        return
    commands = queued.commands
    if (
        queued.keys is not None
        and len(commands) > (0 if watched else 1)
        and _are_all_consistent(connection, queued.keys)
    ):
        whole = _TransactionPart(queued.keys, list(range(len(commands))), [])
        _start_exec_plan(queued, _ExecPlan(whole, 0, [], 0, Shape.TRANSACTION), watched, connection)
        return
    if len(commands) <= _COMMANDS_PER_STEP and sum(map(len, commands)) <= _ARGUMENTS_PER_STEP:
        _start_exec_plan(queued, finished(_plan_exec(connection, commands, watched)), watched, connection)
        return

    async def prepare(call: Call, arguments: list[bytes]) -> bytes:
        call.hold(queued.held_bytes)
        plan = await slices.run_in_steps(call, _plan_exec(connection, commands, watched))
        connection.prepared = deque([partial(_start_exec_plan, queued, plan, watched)])
        connection.flow.parser.replay([[EXEC]], held_bytes_of([EXEC]))
        return b""

    _run_step(connection, handler_of(prepare), ticket_on_all_keys(connection))


def _run_step(connection: RespConnection, handler: Handler, ticket: Ticket) -> None:
    """Run a step of EXEC like a write command, once its ticket allows it."""
    step = Command("exec", handler, 1, 1, "", WRITE, need=Need.NOTHING)
    run_with_ticket(connection, step, [EXEC], Route.HANDLER, _NO_FACTS, ticket)


def _are_all_consistent(connection: RespConnection, keys: dict[Key, None]) -> bool:
    return all(connection.store.bucket_properties(bucket).uses_consensus for bucket in {key[0] for key in keys})


def _is_end_of_step(count: int) -> bool:
    return count > 0 and not count % _COMMANDS_PER_STEP


def _measure_commands(commands: list[list[bytes]]) -> Divided[int]:
    held_bytes = 0
    for begin in range(0, len(commands), _COMMANDS_PER_STEP):
        if begin:
            yield
        held_bytes += sum(map(held_bytes_of, commands[begin : begin + _COMMANDS_PER_STEP]))
    return held_bytes


def _plan_exec(
    connection: RespConnection, commands: list[list[bytes]], watched: Mapping[Key, Context]
) -> Divided[_ExecPlan | None]:
    """Decide which commands form the transaction. Returns None while a bucket that they name is changing to
    `conflicts=none`. Raises `CallerError`."""
    finder = ShapeFinder(bool(watched))
    uses = yield from _key_usages_of(connection, commands, finder)
    if uses is None:
        return None
    shape = finder.shape()
    if shape is not Shape.ORDINARY:
        assert finder.available_key is not None
        if shape is Shape.ONE_KEY:
            return (yield from _plan_on_one_key(connection, commands, finder.available_key))
        keys: dict[Key, None] = {finder.available_key: None} if shape is Shape.NOT_ATOMIC else {}
        return _ExecPlan(_TransactionPart(keys, finder.places, finder.publishing), 0, [], 0, shape)
    # After READONLY, a lone read would run outside a transaction, and so could be old.
    may_be_old = connection.state.reads != CONSISTENT_READS and any(use.can_join_transaction for use in uses.values())
    transaction = yield from _transaction_of(
        uses, bool(watched) or may_be_old, connection.server.database.transaction_keys_max
    )
    try:
        first = yield from _count_before_transaction(uses, transaction, watched)
    except CallerError:
        if watched or any(use.keys for use in uses.values()):
            raise
        transaction = None
    if transaction is None:
        return (yield from _plan_replay(commands))
    again = [*commands[:first], [EXEC]] if first else []
    return _ExecPlan(transaction, first, again, (yield from _measure_commands(again)), Shape.TRANSACTION)


def _plan_replay(commands: list[list[bytes]]) -> Divided[_ExecPlan]:
    """Plan queued commands that need no transaction."""
    return _ExecPlan(
        _TransactionPart({}, [], []), 0, commands, (yield from _measure_commands(commands)), Shape.ORDINARY
    )


def _plan_on_one_key(connection: RespConnection, commands: list[list[bytes]], key: Key) -> Divided[_ExecPlan]:
    """Plan a key transaction. Raises `CallerError`."""
    table = connection.server.commands.all
    part = _TransactionPart({key: None}, [], [])
    first = 0
    outside: list[str] = []
    for place, arguments in enumerate(commands):
        if _is_end_of_step(place):
            yield
        command = table[arguments[0].upper()]
        if command.runs_on_copies:
            part.places.append(place)
        elif command.first_key:
            outside.append(command.name)
        elif command.is_message:
            part.publishing.append(place)
        elif _manages_scripts(command) and not part.places:
            first = place + 1  # A later queued command may call the script that this command loads.
    if outside and len(outside) + len(part.places) > 1:
        raise CallerError(_CANNOT_JOIN_TRANSACTION.format(outside[0]))
    if outside or (len(part.places) == 1 and not part.publishing):
        return (yield from _plan_replay(commands))
    again = [*commands[:first], [EXEC]] if first else []
    return _ExecPlan(part, first, again, (yield from _measure_commands(again)), Shape.ONE_KEY)


def _key_usages_of(
    connection: RespConnection, commands: list[list[bytes]], finder: ShapeFinder
) -> Divided[dict[int, _KeyUsage] | None]:
    """Return how each command uses keys, by its position, or None while a bucket is changing to `conflicts=none`. Also
    passes each command to `finder`."""
    table = connection.server.commands.all
    properties = connection.store.bucket_properties
    uses: dict[int, _KeyUsage] = {}
    shared: dict[tuple[object, ...], _KeyUsage] = {}
    known: set[bytes] = set()
    transactional: set[bytes] = set()
    names_left = _ARGUMENTS_PER_STEP
    for place, arguments in enumerate(commands):
        if _is_end_of_step(place):
            yield
        command = table.get(arguments[0]) or table.get(arguments[0].upper())
        if command is None:
            continue
        keys: list[Key] = []
        try:
            find_patterns = command.traits.get("find_patterns")
            patterns = list(map(connection.state.canonical_name_of, find_patterns(arguments))) if find_patterns else []
            for name in connection.state.key_names(command, arguments) + patterns:
                if not (names_left := names_left - 1):
                    names_left = _ARGUMENTS_PER_STEP
                    yield
                keys.append(key := split_name(name))
                if key[0] not in known:
                    known.add(key[0])
                    if properties(key[0]).uses_consensus:
                        transactional.add(key[0])
        except CallerError:
            continue  # Skip an invalid command here. It fails when it runs.
        finder.add(place, command, arguments, keys, transactional)
        if use := _key_usage_of(command, keys, len(patterns), transactional):
            # Reuse equal `_KeyUsage` objects, because freeing many thousands would stall the event loop.
            uses[place] = shared.setdefault((command, len(patterns), *keys), use)
    # Make no plan while a bucket changes to `conflicts=none`: other nodes may already run transactions in it.
    is_changing = len(commands) > 1 and any(properties(bucket, True).uses_consensus for bucket in known - transactional)
    return None if is_changing else uses


def _start_exec_plan(
    queued: QueuedCommands, plan: _ExecPlan | None, watched: Mapping[Key, Context], connection: RespConnection
) -> None:
    if plan is None:
        connection.reply(replies.failure(BECOMING_CONFLICTS_NONE))
        return
    commands = queued.commands
    part = plan.transaction
    must_run_alone = bool(watched) or len(part.places) + len(part.publishing) < len(commands)
    facts = facts_of_exec(connection, queued, plan.shape, part.keys, must_run_alone)
    route = choose_route(connection.server.commands.all[EXEC], [EXEC], facts)
    header = b"*%d\r\n" % len(commands)
    if route is Route.REFUSED:
        connection.reply(several_keys.refusal_for(next(iter(part.keys))))
    elif route is Route.REPLAY:
        connection.reply(header)
        connection.flow.parser.replay(plan.again, plan.replay_bytes)
    elif plan.first:
        connection.reply(header)
        connection.prepared = deque([_ExecRunner(queued, plan, watched, b"", route, facts.group).start])
        connection.flow.parser.replay(plan.again, plan.replay_bytes)
    else:
        _ExecRunner(queued, plan, watched, header, route, facts.group).start(connection)


def _manages_scripts(command: Command) -> bool:
    return command.group == "scripting" and command.script is None


def _key_usage_of(command: Command, keys: list[Key], patterns: int, transactional: set[bytes]) -> _KeyUsage | None:
    """Return how a command uses `conflicts=none` buckets, or None. The last `patterns` keys are SORT patterns."""
    writes = "write" in command.flags
    blocks = BLOCKING in command.flags
    if not command.first_key and ("publishes_to" in command.traits or _manages_scripts(command)):
        return _KeyUsage(command, [], False, False)
    runs_on_copies = command.first_key and command.run is not None
    if command.lists and command.kind != NO_KEYS and "pubsub" not in command.flags and not runs_on_copies:
        return _KeyUsage(command, None, writes, False)
    consensus_keys = [key for key in keys if key[0] in transactional]
    if patterns:
        named = [key for key in keys[:-patterns] if key[0] in transactional]
        stores = len(keys) - patterns > 1 and keys[1] in named
        return _KeyUsage(command, named, stores, len(consensus_keys) == len(keys), reads_any=True)
    if command.script is not None and len(consensus_keys) == len(keys):
        # Include every script, even one without keys, because it may use keys that it does not name.
        return _KeyUsage(command, keys, writes, True)
    if not consensus_keys:
        return None
    return _KeyUsage(
        command, consensus_keys, writes, command.run is not None and len(consensus_keys) == len(keys), blocks
    )


def _transaction_of(uses: dict[int, _KeyUsage], is_required: bool, keys_max: int) -> Divided[_TransactionPart | None]:
    """Select the commands that form the transaction. Returns None if no transaction is needed."""
    found = _TransactionPart({}, [], [])
    blocks = False
    for count, (place, use) in enumerate(uses.items()):
        if _is_end_of_step(count) or len(use.keys or ()) > _ARGUMENTS_PER_STEP:
            yield
        if use.can_join_transaction:
            blocks = blocks or use.blocks
            found.keys.update(dict.fromkeys(use.keys or ()))
            found.places.append(place)
        elif "publishes_to" in use.command.traits:
            found.publishing.append(place)
    # A single command needs no transaction, unless it has too many keys to be atomic, or a PUBLISH depends on it.
    is_large = len(found.keys) > limits.ATOMIC_COMMAND_KEYS_MAX
    needs_one = (is_large or found.publishing) and len(found.keys) <= keys_max
    return found if is_required or blocks or len(found.places) > (0 if needs_one else 1) else None


def _count_before_transaction(
    uses: dict[int, _KeyUsage], transaction: _TransactionPart | None, watched: Mapping[Key, Context]
) -> Divided[int]:
    """How many commands run before the transaction. Raises `CallerError` if one needs to run in its middle."""
    if transaction is None or len(transaction.places) == len(uses):
        return 0
    inside = set(transaction.places)
    later = _KeyUsages()
    first = 0
    for count, place in enumerate(reversed(uses)):
        use = uses[place]
        if _is_end_of_step(count) or len(use.keys or ()) > _ARGUMENTS_PER_STEP:
            yield
        if place in inside:
            later.add(use)
        elif watched and use.writes and (use.keys is None or any(key in watched for key in use.keys)):
            raise CallerError(_CANNOT_JOIN_TRANSACTION.format(use.command.name))
        elif not first and later.conflict_with(use):
            if watched or place > min(inside):
                raise CallerError(_CANNOT_JOIN_TRANSACTION.format(use.command.name))
            first = place + 1
        elif not first and not watched and _manages_scripts(use.command) and place < transaction.places[0]:
            first = place + 1  # This command must run first, because the transaction may call the script that it loads.
    return first


class _ExecRunner:
    """Runs the commands from position `first` on, some or all of which form a transaction."""

    def __init__(
        self,
        queued: QueuedCommands,
        plan: _ExecPlan,
        watched: Mapping[Key, Context],
        header: bytes,
        route: Route,
        group: Group,
    ) -> None:
        """`header` is the array header of EXEC's reply, or empty if that has been sent already."""
        self._commands = queued.commands
        self._held_bytes = queued.held_bytes
        self._first = plan.first
        self._transaction = plan.transaction
        self._route = route
        self._group = group
        self._watched = watched
        self._header = header
        self._replies: dict[int, bytes] = {}
        """The replies so far, by the position of their command."""
        self._replies_bytes = 0
        self._audited_replies: dict[int, bytes] | None = None
        """The same, if the audit log may need them. It keeps those that have been sent."""
        self._messages: MultiMessages | None = None
        self._places = plan.transaction.places
        """The positions of the transaction's commands and messages."""

    def start(self, connection: RespConnection) -> None:
        if self._route is Route.SEQUENCE:
            ticket = ticket_for_multi(connection, self._commands, self._group)
        elif self._route is Route.JOINED:
            ticket = ticket_for_one_key(connection, self._commands)
        else:
            ticket = ticket_on_all_keys(connection)
        if not connection.server.write_log.has_audited_buckets and connection.state.tool is None:
            _run_step(connection, self._send, ticket)
            return
        commands = {place: self._commands[place] for place in self._transaction.places}
        inner_replies = self._audited_replies = dict[int, bytes]()
        pending = connection.pipeline.pending
        position = len(pending)
        _run_step(connection, self._send, ticket)
        connection.audited_writes().add_transaction(pending[position], commands, inner_replies, self._held_bytes)

    def _send(self, connection: RespConnection, arguments: list[bytes]) -> None:
        sent = SentMulti(connection, self._on_leader_result)
        sent.pending.hold(self._held_bytes)
        refusal = connection.pipeline.sequence.refusal
        if self._route in (Route.MULTI_PUT, Route.SNAPSHOT):
            self._on_leader_result(sent, refusal)
            return
        if self._transaction.publishing and len(self._commands) <= _COMMANDS_PER_STEP:
            self._messages = MultiMessages(sent.new_call(), self._commands, self._first, set(self._places))
            self._places = sorted([*self._places, *self._messages.by_place])
        if len(self._places) <= _COMMANDS_PER_STEP and self._route in (Route.PROGRAM, Route.SEQUENCE):
            sent.set_commands([self._commands[place] for place in self._places], self._transaction.keys, self._watched)
        if refusal is None:
            sent.send(self._route is Route.SEQUENCE)
        else:
            sent.end(refusal)

    def _on_leader_result(self, sent: SentMulti, ran: Ran | Failure | None) -> None:
        if isinstance(ran, Ran) and ran.is_aborted:
            sent.pending.fill(replies.null_array(sent.pending.resp3))
        elif isinstance(ran, Ran) and len(ran.replies) == len(self._commands):
            if self._audited_replies is not None:
                self._audited_replies.update(enumerate(ran.replies))
            sent.pending.fill(self._header + b"".join(ran.replies))
        else:
            call = sent.new_call()
            run_command(call, self._finish_here(call, ran), call.reply)

    async def _finish_here(self, call: Call, ran: Ran | Failure | None) -> bytes:
        """Run the transaction unless the leader has, and encode the reply. If it fails, its commands and each later
        PUBLISH get that failure as their reply."""
        failure = ran if isinstance(ran, Failure) else None
        if isinstance(ran, Ran):
            for place, body in zip(self._transaction.places, ran.replies, strict=True):
                self._store_reply(call, place, body)
        elif ran is None:
            try:
                failure = await self._run_transaction(call.fork())
            except WatchedKeyChanged:
                return replies.null_array(call.resp3)
        if failure is not None:
            reply = encode_result(failure)
            for place in [*self._places, *(one for one in self._transaction.publishing if one >= self._first)]:
                self._store_reply(call, place, reply)
        elif self._messages is not None:
            for place, reply in (await self._messages.replies()).items():
                self._store_reply(call, place, reply)
        places = range(self._first, len(self._commands))
        is_whole = len(self._replies) == len(places)
        if self._header and failure is not None and (self._watched or is_whole):
            return encode_result(failure)
        return await slices.run_in_steps(call, self._assemble_reply(call.connection, places))

    def _assemble_reply(self, connection: RespConnection, places: range) -> Divided[bytes]:
        """Return EXEC's whole reply if all commands were in the transaction. Otherwise queue the rest for replay."""
        is_complete = len(self._replies) == len(places)
        known: list[bytes] = []
        again: list[list[bytes]] = []
        instead = [EXEC]
        for begin in range(0, len(places), _COMMANDS_PER_STEP):
            if begin:
                yield
            some = places[begin : begin + _COMMANDS_PER_STEP]
            if not is_complete:
                again += [instead if place in self._replies else self._commands[place] for place in some]
            bodies = [self._replies.pop(place) for place in some if place in self._replies]
            known += [b"".join(bodies)] if is_complete else bodies
            # Free the commands in slices, because freeing all at once would stall the event loop.
            self._commands[some.start : some.stop] = [instead] * len(some)
        if is_complete:
            return b"".join([self._header, *known])
        again_bytes = yield from _measure_commands(again)
        connection.prepared = deque(known)
        connection.flow.parser.replay(again, again_bytes)
        return self._header

    async def _run_transaction(self, call: Call) -> Failure | None:
        if self._route in (Route.MULTI_PUT, Route.SNAPSHOT):
            run = several_keys.run_reads if self._route is Route.SNAPSHOT else several_keys.run_overwrites
            found = await outcome_of(call, until_served(call, run, [self._commands[place] for place in self._places]))
            if isinstance(found, Failure):
                return found
            for place, reply in zip(self._places, found, strict=True):
                self._store_reply(call, place, reply)
            return None
        table = call.server.commands
        clock = call.database.clock
        messages = {} if self._messages is None else self._messages.by_place

        async def body(inside: Call) -> None:
            workspace = inside.workspace
            assert workspace is not None, "the body runs in a transaction"
            step_ends_ms = clock.monotonic_ms() + limits.ISOLATED_STEP_MS
            for place in self._places:
                if place in messages:
                    if self._route is not Route.JOINED:
                        workspace.after_commit.append((inside, messages[place]))
                    continue
                arguments = self._commands[place]
                self._store_reply(call, place, await execute(inside, table.all[arguments[0].upper()], arguments))
                # Check the size of the written values: SETRANGE, SETBIT and COPY make large ones from short commands.
                inside.database.check_transaction_bytes(workspace.string_bytes, "writes")
                if self._replies_bytes > limits.TRANSACTION_REPLIES_BYTES_MAX:
                    raise CallerError(several_keys.REPLIES_TOO_LARGE)
                if self._replies_bytes > limits.CLIENT_UNCOUNTED_BYTES and not call.connected:
                    raise CallerError(
                        "the connection is closed, possibly because the node ran out of memory for clients"
                    )
                if clock.monotonic_ms() > step_ends_ms:
                    await inside.pause()
                    step_ends_ms = clock.monotonic_ms() + limits.ISOLATED_STEP_MS

        if self._route in (Route.PROGRAM, Route.SEQUENCE):
            return await outcome_of(call, run_until_outcome_known(call, self._transaction.keys, body, self._watched))
        key = next(iter(self._transaction.keys))
        places = self._transaction.places
        access = combined_access([access_of(table.all[self._commands[place][0].upper()]) for place in places])
        alone = partial(run_on_one_key, call, key, body, access)
        if self._route is not Route.JOINED:
            return await outcome_of(call, alone())
        failure: Failure | None = await steps.Wait(
            lambda reply: join(JoinedCommand(call, key, access, body, alone, reply))
        )
        if failure is None and messages:
            # Earlier commands on other keys may still be running, and a message must follow them.
            await steps.Wait[None](partial(call.connection.when_reply_is_next, call.pending))
            for message in messages.values():
                call.on_committed(message)
        return failure

    def _store_reply(self, call: Call, place: int, reply: bytes) -> None:
        more_bytes = len(reply) - len(self._replies.get(place, b""))
        self._replies[place] = reply
        if self._audited_replies is not None:
            self._audited_replies[place] = reply
        self._replies_bytes += more_bytes
        call.hold(more_bytes)
