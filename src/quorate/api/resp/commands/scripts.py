"""EVAL, EVALSHA and SCRIPT: Lua scripts on keys of `conflicts=none` buckets.

A script is the body of a transaction (`data.transactions`). It may run several times, and only the last run counts.
"""

from __future__ import annotations

from typing import Final

from quorate.api.resp import replies
from quorate.api.resp.call import Call, DataCommand, on_keys
from quorate.api.resp.command import ANY_NUMBER, READ, WRITE, Command
from quorate.api.resp.connection import RespConnection
from quorate.api.resp.options import integer_amount
from quorate.api.resp.pops import until_known
from quorate.api.resp.scripting.calls import ScriptCalls
from quorate.api.resp.scripting.scripts import CHANNEL, Invocation, ScriptIsLong, flags_of
from quorate.base.errors import CallerError
from quorate.data.keys import require_no_conflicts
from quorate.data.transactions.lookahead import Lookahead
from quorate.data.transactions.runner import INTERLEAVED

_GROUP: Final = "scripting"
_MISSING: Final = replies.error("NOSCRIPT", "No matching script. Please use EVAL.")


def _evaluate(by_digest: bool, read_only: bool) -> DataCommand:
    """EVAL script numkeys [key …] [argument …], and its variants."""

    async def run(call: Call, arguments: list[bytes]) -> bytes:
        scripts = call.connection.server.scripts
        count = integer_amount(arguments[2])
        if count < 0:
            raise CallerError("Number of keys can't be negative")
        if count > len(arguments) - 3:
            raise CallerError("Number of keys can't be greater than number of args")
        names, others = arguments[3 : 3 + count], arguments[3 + count :]
        keys = [call.key(name) for name in names]
        require_no_conflicts(call.store, keys, "scripts need", INTERLEAVED)
        digest = arguments[1].lower() if by_digest else _load(call.connection, arguments[1])
        source = scripts.body_of(digest) if by_digest else arguments[1]
        if source is None:
            return _MISSING
        invocation = Invocation(names, others, call.resp3, call.database.random())
        only_reads = read_only or b"no-writes" in flags_of(source)
        return await until_known(call, keys, _Runs(digest, source, invocation, only_reads).run)

    return run


class _Runs:
    """The runs of one call of a script, and what each learns for the next."""

    def __init__(self, digest: bytes, source: bytes, invocation: Invocation, only_reads: bool) -> None:
        self._script = (digest, source, invocation)
        self._only_reads = only_reads
        self._is_long = False
        self._misses = 0

    async def run(self, call: Call) -> bytes:
        scripts, workspace = call.connection.server.scripts, call.workspace
        assert workspace is not None, "a script is a transaction"
        clock, long_steps = call.database.clock, call.database.long_steps
        if long_steps.is_spent:  # The limit on each script does not bound a pipeline of them.
            await long_steps.wait()
        lookahead, began_ms = Lookahead(workspace, self._misses), clock.monotonic_ms()
        try:
            if not self._is_long:
                commands = ScriptCalls(call.fork(), self._only_reads, lookahead)
                try:
                    with workspace.savepoint():
                        return scripts.run(*self._script, commands)
                except ScriptIsLong:
                    if not commands.has_called:
                        raise
                finally:
                    long_steps.note(clock.monotonic_ms() - began_ms)
                self._is_long, lookahead = True, Lookahead(workspace, self._misses)
            return await scripts.run_in_steps(*self._script, ScriptCalls(call.fork(), self._only_reads, lookahead))
        finally:
            self._misses += lookahead.has_missed


def _load(connection: RespConnection, body: bytes) -> bytes:
    """Keep a script, here and at the other nodes."""
    digest, new = connection.server.scripts.add(body)
    if new:
        connection.server.store.publish(CHANNEL, body, True)
    return digest


def _script(connection: RespConnection, arguments: list[bytes]) -> None:
    """SCRIPT LOAD script | EXISTS sha1 … | FLUSH [ASYNC | SYNC] | KILL"""
    action, rest = arguments[1].upper(), arguments[2:]
    scripts = connection.server.scripts
    if action == b"LOAD" and len(rest) == 1:
        connection.reply(replies.bulk(_load(connection, rest[0])))
    elif action == b"EXISTS" and rest:
        connection.reply(replies.array([replies.integer(digest.lower() in scripts) for digest in rest]))
    elif action == b"FLUSH" and (not rest or (len(rest) == 1 and rest[0].upper() in (b"ASYNC", b"SYNC"))):
        scripts.clear()
        connection.reply(replies.OK)
    elif action == b"KILL" and not rest:
        connection.reply(replies.error("NOTBUSY", "No scripts in execution right now."))
    else:
        raise CallerError("use SCRIPT LOAD script, SCRIPT EXISTS sha1 …, SCRIPT FLUSH or SCRIPT KILL")


def _evaluating(name: str, summary: str, read_only: bool) -> Command:
    flags = (*(READ if read_only else WRITE), "noscript")
    run = _evaluate("sha" in name, read_only)
    return on_keys(name, run, 3, ANY_NUMBER, summary, flags, _GROUP, (3, 3, 1), count_at=2)


COMMANDS = [
    _evaluating("eval", "Run a Lua script", read_only=False),
    _evaluating("evalsha", "Run a Lua script that was sent before", read_only=False),
    _evaluating("eval_ro", "Run a Lua script that only reads", read_only=True),
    _evaluating("evalsha_ro", "Run a Lua script that only reads and was sent before", read_only=True),
    Command("script", _script, 2, ANY_NUMBER, "Keep, look up and forget Lua scripts", ("noscript",), group=_GROUP),
]
