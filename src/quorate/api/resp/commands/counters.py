"""Commands on counters: INCR and its variants."""

from __future__ import annotations

from quorate.api.resp import replies
from quorate.api.resp.call import Call, DataCommand, on_key
from quorate.api.resp.command import WRITE, Command
from quorate.api.resp.commands import plain
from quorate.api.resp.options import INTEGER_MAX, float_amount, integer_amount
from quorate.base.errors import CallerError
from quorate.data.types import counters


def _add(sign: int) -> DataCommand:
    async def run(call: Call, arguments: list[bytes]) -> bytes:
        amount = sign * (integer_amount(arguments[2]) if len(arguments) > 2 else 1)
        if amount > INTEGER_MAX:
            raise CallerError("decrement would overflow")
        return replies.encode(await counters.add(call, call.key(arguments[1]), amount), call.resp3)

    return run


async def incrbyfloat(call: Call, arguments: list[bytes]) -> bytes:
    amount = float_amount(arguments[2], "increment would produce NaN or Infinity")
    return replies.encode(await counters.add(call, call.key(arguments[1]), amount), call.resp3)


def _adding(name: str, sign: int, arguments: int, summary: str) -> Command:
    command = on_key(name, _add(sign), arguments, arguments, summary, WRITE, "string")
    return command.handled_by(plain.add_or(sign, command.handler))


COMMANDS = [
    _adding("incr", 1, 2, "Add 1 to a number"),
    _adding("decr", -1, 2, "Subtract 1 from a number"),
    _adding("incrby", 1, 3, "Add to a number"),
    _adding("decrby", -1, 3, "Subtract from a number"),
    on_key("incrbyfloat", incrbyfloat, 3, 3, "Add a fraction to a number", WRITE, "string"),
]
