"""Runs a MULTI that only overwrites several always-writable keys, or only reads them."""

from typing import Final

from quorate.api.resp import replies
from quorate.api.resp.call import Call, counted_reply, execute, refusal_inside
from quorate.base import limits
from quorate.base.errors import CallerError
from quorate.base.reply_codes import ReplyCode
from quorate.data import slices
from quorate.data.keys import Key
from quorate.data.run_command import failure_of
from quorate.data.transactions import multi_puts, overwrites
from quorate.dynamo.ring.buckets import needs_consensus_message
from quorate.values.requests import PutRequest

_COMMANDS_PER_STEP: Final = 1_024
REPLIES_TOO_LARGE: Final = (
    f"nothing was done: the replies of this transaction exceed the limit of {limits.TRANSACTION_REPLIES_BYTES_MAX} "
    "bytes. Split it"
)


def refusal_for(key: Key) -> bytes:
    """Return the reply to an EXEC that would need a transaction on this always-writable key."""
    cause = needs_consensus_message(key[0], "transactions that edit several keys, or mix reads and writes, need")
    advice = (
        "Without MULTI, as with pipeline(transaction=False), the commands run, but are not atomic: other clients can "
        "see a part of them. They then keep their order only on keys with the same {tag}"
    )
    return replies.error("EXECABORT", f"Transaction discarded because {cause}. {advice}", ReplyCode.NEEDS_CONSENSUS)


async def run_overwrites(call: Call, commands: list[list[bytes]]) -> list[bytes]:
    """Return the reply of each command. As in Redis, one with invalid arguments fails alone."""
    table = call.server.commands.all
    started_ms = call.database.clock.monotonic_ms()
    errors: dict[int, bytes] = {}
    parsed = []
    for place, arguments in enumerate(commands):
        if place and not place % _COMMANDS_PER_STEP:
            await call.pause()
        command = table[arguments[0].upper()]
        steps: list[overwrites.Step] = []
        try:
            if refusal := refusal_inside(call, command, arguments):
                errors[place] = refusal
            else:
                steps = command.traits["overwrite_steps"](call, arguments)
        except CallerError as error:
            errors[place] = counted_reply(call, command, failure_of(error), started_ms)
        parsed.append(overwrites.Overwrite(arguments, steps))
    changed = await overwrites.run(call, parsed)

    def reply_to(place: int) -> bytes:
        if place in errors:
            return errors[place]
        first = parsed[place].steps[0]
        is_set = type(first) is PutRequest
        reply = replies.OK if is_set else replies.integer(changed[place])
        return counted_reply(call, table[commands[place][0].upper()], reply, call.database.clock.monotonic_ms())

    return await slices.map_in_steps(call, list(range(len(commands))), lambda places: map(reply_to, places))


async def run_reads(call: Call, commands: list[list[bytes]]) -> list[bytes]:
    """Return the reply of each command, as of one moment."""
    table = call.server.commands.all
    keys: dict[Key, None] = {}
    for place, arguments in enumerate(commands):
        if place and not place % _COMMANDS_PER_STEP:
            await call.pause()
        keys.update(dict.fromkeys(await call.many_keys(table[arguments[0].upper()].keys(arguments))))
    call.database.check_key_count(len(keys))
    reader = call.fork()
    reader.adjust(local_reader=await multi_puts.read_snapshot(call, list(keys)))
    found = []
    replies_bytes = 0
    clock = call.database.clock
    step_ends_ms = clock.monotonic_ms() + limits.ISOLATED_STEP_MS
    for arguments in commands:
        found.append(await execute(reader, table[arguments[0].upper()], arguments))
        replies_bytes += len(found[-1])
        if replies_bytes > limits.TRANSACTION_REPLIES_BYTES_MAX:
            raise CallerError(REPLIES_TOO_LARGE)
        if clock.monotonic_ms() > step_ends_ms:
            await call.pause()
            step_ends_ms = clock.monotonic_ms() + limits.ISOLATED_STEP_MS
    return found
