"""Runs the commands of a pipeline that have waited for the same always-writable key, so that they share a sync.

They start together, and enter a queue of their connection. Consecutive ones run as one key transaction
(`api.resp.one_key`). None has been answered, so all may take effect at one instant. If it is refused, each runs alone,
and so succeeds or fails as it would without a pipeline. Increments need no transaction, and nor do the
EXPIREs behind them: their replies follow from one write, which has the sum and the last expiry.

MSETs of several keys have a queue of their own. Consecutive ones are one multi-put, with each key's last value.

Rejected: sending the commands side by side, even with timestamps in their order. A retry, another coordinator or a
second round could reorder them.
"""

from collections import deque
from collections.abc import Callable, Sequence
from functools import partial
from itertools import accumulate
from typing import Any, Final, NamedTuple

from quorate.api.resp import replies
from quorate.api.resp.call import Call, ClientCall, count_lookups, started, until_served
from quorate.api.resp.command import Command
from quorate.api.resp.connection import RespConnection
from quorate.api.resp.one_key import access_of, combined_access, run_on_one_key
from quorate.base import limits, steps
from quorate.base.admission.limit import ABANDONED
from quorate.base.errors import CallerError
from quorate.base.failure import Failure
from quorate.data.keys import Key
from quorate.data.run_command import outcome_of
from quorate.data.session import Operation
from quorate.data.transactions import overwrites
from quorate.data.transactions.one_key import Access
from quorate.data.ttls import BUCKET, TTL_MS_MAX
from quorate.data.types import counters
from quorate.interface.store import ExpiryRequest

_COMMANDS_MAX: Final = 1_024
_SUM_MAX: Final = 2**62
_SEVERAL_KEYS: Final[Key] = (b"", b"")
"""The placeholder key of MSETs. No bucket has an empty name."""
_BYTES_MAX: Final = limits.MIB
"""A key transaction ends after the command with which the client's unsent replies have grown by this much."""


class JoinedCommand(NamedTuple):
    """A command or MULTI in its connection's queue."""

    call: Call
    key: Key
    access: Access
    run_inside: Callable[[Call], Operation[Any]]
    run_alone: Callable[[], Operation[Any]]
    reply: Callable[[Any], None]
    amount: int = 0
    """What the command adds to its counter, or 0 if it is no valid increment."""
    expiry_ms: int = BUCKET
    """The future time that the command sets as its key's expiry, if it is an EXPIRE without a condition."""
    writes: Sequence[overwrites.Step] = ()
    """The puts of an MSET of several keys."""


def join_command(connection: RespConnection, command: Command, arguments: list[bytes], key: Key) -> None:
    assert command.run is not None, "it is a data command"
    call = ClientCall(connection)
    call.command = arguments
    inside = partial(_run_inside, command, arguments)
    alone = partial(until_served, call, command.run, arguments)
    amount, expiry_ms = _amount_of(command, arguments), _expiry_of(call, command, arguments)
    join(JoinedCommand(call, key, access_of(command), inside, alone, call.reply, amount, expiry_ms))


def merge_command(connection: RespConnection, command: Command, arguments: list[bytes]) -> None:
    assert command.run is not None, "it is a data command"
    call = ClientCall(connection)
    call.command = arguments
    writes = command.traits["overwrite_steps"](call, arguments)
    inside = partial(started, command.run, arguments=arguments)
    alone = partial(until_served, call, command.run, arguments)
    join(JoinedCommand(call, _SEVERAL_KEYS, Access.OVERWRITE, inside, alone, call.reply, writes=writes))


async def _run_inside(command: Command, arguments: list[bytes], inside: Call) -> bytes:
    assert command.run is not None, "it is a data command"
    reply = await command.run(inside, arguments)
    count_lookups(inside, command, arguments)
    return reply


def _amount_of(command: Command, arguments: list[bytes]) -> int:
    amount_of = command.traits.get("amount_of")
    try:
        return 0 if amount_of is None else amount_of(arguments)
    except CallerError:
        return 0


def _expiry_of(call: Call, command: Command, arguments: list[bytes]) -> int:
    if not command.changes_ttl or len(arguments) != 3:
        return BUCKET
    try:
        (step,) = command.traits["overwrite_steps"](call, arguments)
    except CallerError:
        return BUCKET
    assert isinstance(step, ExpiryRequest)
    return step.expiry_ms if 0 < step.expiry_ms - call.now_ms() <= TTL_MS_MAX else BUCKET


def join(command: JoinedCommand) -> None:
    """Queue a command. The queue starts when the commands that are ready now have joined it."""
    connection = command.call.connection
    pipeline = connection.pipeline
    lane = None if pipeline.is_ordered else command.key
    queue = pipeline.joined_commands.setdefault(lane, deque())
    queue.append(command)
    if len(queue) > 1:
        return
    start = partial(_start_queue, connection, lane)
    if (pipeline.is_ordered or command.amount) and connection.flow.parser.has_more:
        command.call.database.scheduler.call_soon(start)
    else:
        pipeline.key_order.after_ready(start)


def _start_queue(connection: RespConnection, lane: Key | None) -> None:
    steps.run(_run_queue(connection, lane))


async def _run_queue(connection: RespConnection, lane: Key | None) -> None:
    pipeline = connection.pipeline
    queue: deque[JoinedCommand] = pipeline.joined_commands[lane]
    refused_count = 0
    while queue:
        refusal = ABANDONED if connection.flow.transport is None else pipeline.sequence.refusal
        joined = [queue[0]] if refused_count else _leading_commands(queue)
        results: list[Any]
        if refusal is not None:
            results = [refusal]
        elif len(joined) == 1:
            refused_count = max(0, refused_count - 1)
            results = [await outcome_of(joined[0].call, joined[0].run_alone())]
        else:
            results = await _run_joined(joined)
            refused_count = 0 if results else len(joined)
        for result in results:
            queue[0].call.announce_writes()
            queue[0].reply(result)
            queue.popleft()  # Only now, so that a command that the reply has started begins no second run.
    del pipeline.joined_commands[lane]


def _leading_commands(queue: deque[JoinedCommand]) -> list[JoinedCommand]:
    joined: list[JoinedCommand] = []
    for command in queue:
        if len(joined) == _COMMANDS_MAX or command.key != queue[0].key:
            break
        joined.append(command)
    return joined


def _run_joined(joined: list[JoinedCommand]) -> Operation[list[Any]]:
    if joined[0].key == _SEVERAL_KEYS:
        return _overwrite_together(joined)
    return _add_together(joined) if _may_add_together(joined) else _run_together(joined)


async def _overwrite_together(joined: list[JoinedCommand]) -> list[Any]:
    """Send the MSETs as one multi-put. Returns their results, or none if nothing was done."""
    call = joined[0].call.fork()
    commands = [overwrites.Overwrite(command.call.command, command.writes) for command in joined]
    outcome = await outcome_of(call, until_served(call, overwrites.run, commands))
    if isinstance(outcome, Failure):
        return [outcome] * len(joined) if outcome.kind == "unknown" else []
    return [replies.OK] * len(joined)


def _may_add_together(joined: list[JoinedCommand]) -> bool:
    """True for increments in one direction, of which one overflows only if their sum does. EXPIREs may follow the
    first, which creates the key. Each command would need its own keyspace event."""
    if not joined[0].amount:
        return False
    amounts = [command.amount for command in joined if command.expiry_ms == BUCKET]
    has_one_direction = min(amounts) > 0 or max(amounts) < 0
    has_listeners = joined[0].call.database.store.notifications.interest
    return has_one_direction and abs(sum(amounts)) <= _SUM_MAX and not has_listeners


async def _add_together(joined: list[JoinedCommand]) -> list[Any]:
    """Send the sum of the increments, with the last expiry. Returns their results, or none if nothing was done."""
    call, key = joined[0].call.fork(), joined[0].key
    amounts = [command.amount for command in joined]
    expiry_ms = next((command.expiry_ms for command in reversed(joined) if not command.amount), BUCKET)
    total = await outcome_of(call, until_served(call, partial(_add, key, expiry_ms), sum(amounts)))
    if isinstance(total, Failure):
        return [total] * len(joined) if total.kind == "unknown" else []
    assert isinstance(total, int), "adding an integer gives one"
    before = total - sum(amounts)
    sums = zip(amounts, accumulate(amounts), strict=True)
    return [replies.integer(before + added if amount else 1) for amount, added in sums]


def _add(key: Key, expiry_ms: int, call: Call, amount: int) -> Operation[int | bytes]:
    return counters.add(call, key, amount, expiry_ms)


async def _run_together(joined: list[JoinedCommand]) -> list[Any]:
    """Run as many of the first commands as fit into one step. Returns their results, or none if nothing was done."""
    results: list[Any] = []

    async def body(outer: Call) -> None:
        results.clear()
        clock = outer.database.clock
        ends_ms = clock.monotonic_ms() + limits.ISOLATED_STEP_MS
        pipeline = outer.connection.pipeline
        room_bytes = _BYTES_MAX + pipeline.held_bytes
        for command in joined:
            inside = command.call.fork(outer.workspace)
            result = await outcome_of(inside, command.run_inside(inside))
            results.append(result)
            room_bytes -= len(result) if isinstance(result, bytes) else 0
            if room_bytes < pipeline.held_bytes or clock.monotonic_ms() > ends_ms:
                return

    call = joined[0].call.fork()
    access = combined_access([command.access for command in joined])
    failure = await outcome_of(call, run_on_one_key(call, joined[0].key, body, access))
    if isinstance(failure, Failure):
        return [failure] * len(results) if failure.kind == "unknown" else []
    return results
