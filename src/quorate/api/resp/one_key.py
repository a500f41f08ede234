"""Runs commands atomically on one always-writable key: a MULTI, a script, or a part of a pipeline."""

from collections.abc import Callable
from functools import partial

from quorate.api.resp.call import Call, await_own_messages, until_served
from quorate.api.resp.command import Command
from quorate.api.resp.pops import counted_in_flight
from quorate.data.keys import Key
from quorate.data.session import Operation
from quorate.data.transactions.one_key import Access, atomically_on_key


def access_of(command: Command) -> Access:
    if command.reads_keys:
        return Access.READ
    return Access.OVERWRITE if command.is_overwrite else Access.UPDATE


def combined_access(accesses: list[Access]) -> Access:
    """Return the access of consecutive commands."""
    if accesses[0] is Access.OVERWRITE or accesses.count(Access.READ) == len(accesses):
        return accesses[0]
    return Access.UPDATE


async def run_on_one_key[T](call: Call, key: Key, body: Callable[[Call], Operation[T]], access: Access) -> T:
    if call.state.has_published:
        await await_own_messages(call)
    with counted_in_flight(call):
        return await until_served(call, partial(atomically_on_key, body=body, access=access), key)
