"""EVAL, FCALL, SCRIPT and FUNCTION: Lua scripts and libraries of functions.

A script is the body of a transaction (`data.transactions`), or of a key transaction (`one_key`). It
may run several times, and only the last run counts.
"""

from collections.abc import Sequence
from functools import partial
from typing import Final

import msgspec

from quorate.api.arguments import NOT_AN_INTEGER
from quorate.api.resp import replies
from quorate.api.resp.bucket_refusals import require_script_support
from quorate.api.resp.call import Call, handler_of, on_keys
from quorate.api.resp.command import READ, USUAL_ARGUMENTS_MAX, WRITE, Command
from quorate.api.resp.commands.script_calls import ScriptCalls
from quorate.api.resp.leader.script_programs import load_script
from quorate.api.resp.one_key import run_on_one_key
from quorate.api.resp.options import flag, parse_int64, parse_options
from quorate.api.resp.pops import run_until_outcome_known
from quorate.api.resp.scripting import host_cache, libraries
from quorate.api.resp.scripting.libraries import Library
from quorate.api.resp.scripting.sandbox import Invocation
from quorate.api.resp.scripting.scripts import (
    NOSCRIPT_ERROR,
    Script,
    ScriptIsLong,
    Scripts,
    parse_script_flags,
)
from quorate.api.resp.traits import Buckets
from quorate.base import databases, steps
from quorate.base.errors import CallerError
from quorate.base.failure import Failure
from quorate.base.time_parts import Part
from quorate.data.glob import compile_glob, matches
from quorate.data.rights import Need
from quorate.data.session import Session
from quorate.data.transactions.lookahead import Lookahead
from quorate.data.transactions.one_key import Access
from quorate.data.typed import dumps

KILL_QUESTION: Final = b"KILL-SCRIPTS"
_GROUP: Final = "scripting"
_DUMP_CONTENT_TYPE: Final = b"application/vnd.quorate.functions+json"
_RESTORE_POLICIES: Final = (b"APPEND", b"REPLACE", b"FLUSH")
_PATTERN_BYTES_MAX: Final = 1024
_FUNCTION_USAGE: Final = (
    "use FUNCTION LOAD [REPLACE] code, DELETE library, FLUSH, LIST [LIBRARYNAME pattern] [WITHCODE], DUMP, "
    "RESTORE payload [APPEND | REPLACE | FLUSH], STATS or KILL"
)


def _eval_command(name: str, summary: str, read_only: bool, script: Script, example: str = "") -> Command:
    """Define a variant of `EVAL script numkeys [key …] [argument …]`."""
    by_digest = script is Script.DIGEST
    is_function = script is Script.FUNCTION

    async def run(call: Call, arguments: list[bytes]) -> bytes:
        scripts = call.server.scripts
        count = parse_int64(arguments[2], "Bad number of keys provided" if is_function else NOT_AN_INTEGER)
        if count < 0:
            raise CallerError("Number of keys can't be negative")
        if count > len(arguments) - 3:
            raise CallerError("Number of keys can't be greater than number of args")
        names = arguments[3 : 3 + count]
        others = arguments[3 + count :]
        keys = [call.key(name) for name in names]
        require_script_support(call.server.store, keys)
        invocation = Invocation(names, others, call.resp3, call.database.random())
        source = None
        if is_function:
            function, digest, source = await call.server.libraries.function(
                arguments[1], call.libraries, call.workspace is not None
            )
            scripts.receive(source, digest)
            invocation = invocation._replace(function=function.name.encode())
            only_reads = "no-writes" in function.flags
            allows_oom = "allow-oom" in function.flags
            if read_only and not only_reads:
                raise CallerError("Can not execute a script with write flag using *_ro command.")
        else:
            digest = arguments[1].lower() if by_digest else await load_script(call.server, arguments[1])
            if by_digest and digest not in scripts and call.workspace is None:
                await host_cache.fetch_scripts(call.server.store, scripts, [digest])
            source = scripts.body_of(digest) if by_digest else arguments[1]
            if source is None:
                return NOSCRIPT_ERROR
            script_flags = parse_script_flags(source)
            only_reads = read_only or b"no-writes" in script_flags
            allows_oom = b"allow-oom" in script_flags
        runs = _ScriptRuns(digest, source, invocation, only_reads, allows_oom)
        if call.workspace is not None:
            return await runs.run(call)
        if keys and not call.is_consensus_key(keys[0]):
            return await run_on_one_key(call, keys[0], runs.run, Access.READ if only_reads else Access.UPDATE)
        return await run_until_outcome_known(call, keys, runs.run)

    flags = (*(READ if read_only else WRITE), "noscript")
    return on_keys(
        name, run, 3, USUAL_ARGUMENTS_MAX, summary, flags, _GROUP, (3, 3, 1), count_at=2, script=script, example=example
    )


class _ScriptRuns:
    """The runs of one script call. A script runs again if it needs keys or replies that are not loaded yet, and each
    run reuses what the earlier ones have loaded."""

    def __init__(
        self, digest: bytes, source: bytes, invocation: Invocation, only_reads: bool, allows_oom: bool
    ) -> None:
        self._script = (digest, source, invocation)
        self._only_reads = only_reads
        self._allows_oom = allows_oom
        self._long_run: ScriptCalls | None = None
        self._lookahead_misses = 0

    async def run(self, call: Call) -> bytes:
        scripts = call.server.scripts
        workspace = call.workspace
        assert workspace is not None, "a script is a transaction"
        workspace.ignores_maxmemory |= self._allows_oom
        workspace.must_be_serial = True
        clock = call.database.clock
        long_steps = call.database.long_steps
        # Yield between scripts, or a pipeline of short ones would stall the node. A leader already yields elsewhere.
        if long_steps.is_spent and not workspace.at_leader:
            await long_steps.wait()
        lookahead = Lookahead(workspace, self._lookahead_misses)
        began_ms = clock.monotonic_ms()
        try:
            if self._long_run is not None:
                await self._long_run.pause()  # This raises if the script was killed.
            else:
                try:
                    with workspace.savepoint():
                        return scripts.run(*self._script, ScriptCalls(call.fork(), self._only_reads, lookahead))
                except ScriptIsLong:
                    if workspace.at_leader:
                        await call.pause()
                    lookahead = Lookahead(workspace, self._lookahead_misses)
                finally:
                    long_steps.record_duration(clock.monotonic_ms() - began_ms)
            self._long_run = ScriptCalls(call.fork(), self._only_reads, lookahead)
            return await scripts.run_in_steps(*self._script, self._long_run)
        finally:
            self._lookahead_misses += lookahead.has_missed_key
            if self._long_run is not None:
                call.note_span(Part.WORK, began_ms)


async def _run_script_subcommand(call: Call, arguments: list[bytes]) -> bytes:
    """SCRIPT LOAD script | EXISTS sha1 … | FLUSH [ASYNC | SYNC] | KILL"""
    action = arguments[1].upper()
    rest = arguments[2:]
    scripts = call.server.scripts
    if action == b"LOAD" and len(rest) == 1:
        return replies.bulk(await load_script(call.server, rest[0]))
    if action == b"EXISTS" and rest:
        if call.state.host is not None:
            await host_cache.fetch_scripts(call.server.store, scripts, [digest.lower() for digest in rest])
        return replies.array([replies.integer(digest.lower() in scripts) for digest in rest])
    if action == b"FLUSH" and (not rest or (len(rest) == 1 and rest[0].upper() in (b"ASYNC", b"SYNC"))):
        scripts.clear()
        if call.workspace is None:
            await host_cache.flush_other_workers(call.server.store)
        return replies.OK
    if action == b"KILL" and not rest:
        return await _kill_long_scripts(call)
    raise CallerError("use SCRIPT LOAD script, SCRIPT EXISTS sha1 …, SCRIPT FLUSH or SCRIPT KILL")


async def _kill_long_scripts(call: Call) -> bytes:
    user = b"" if call.account.everything else call.account.name.encode()
    killed = kill_own_scripts(call.server.scripts, user)
    if call.state.host is not None:
        ask = partial(call.server.store.notifications.ask_reachable, call.state.host.workers(), [KILL_QUESTION, user])
        others = await steps.Wait[list[bytes] | Failure](ask)
        if isinstance(others, Failure):
            return replies.OK if killed else replies.failure(others)
        killed += others
    return replies.OK if killed else replies.error("NOTBUSY", "No scripts in execution right now.")


def kill_own_scripts(scripts: Scripts, user: bytes) -> list[bytes]:
    """Stop this node's long scripts of `user`, or of all users if that is empty. Returns one item for each."""
    return [b"OK" for one in scripts.long_runs if isinstance(one, ScriptCalls) and one.kill(user)]


async def _run_function_subcommand(call: Call, arguments: list[bytes]) -> bytes:
    action = arguments[1].upper()
    rest = arguments[2:]
    stored = call.server.libraries
    options = [word[:16].upper() for word in rest]
    if action == b"LOAD" and rest and options[:-1] in ([], [b"REPLACE"]):
        return replies.bulk(
            (await _load_libraries(call, rest[-1:], b"REPLACE" if rest[1:] else b"APPEND"))[0].name.encode()
        )
    if action == b"LIST":
        return await _list_libraries(call, arguments)
    if action == b"DUMP" and not rest:
        codes = [one.code for one in await libraries.read_libraries(call)]
        return replies.bulk(dumps.encode_payload(_DUMP_CONTENT_TYPE, msgspec.json.encode(codes)))
    if action == b"STATS" and not rest:
        found = await libraries.read_libraries(Session(call.database))
        counts = {"libraries_count": len(found), "functions_count": sum([len(one.functions) for one in found])}
        return replies.encode({"running_script": None, "engines": {"LUA": counts}}, call.resp3)
    if action == b"KILL" and not rest:
        return await _kill_long_scripts(call)
    if action == b"RESTORE" and rest and len(options) <= 2 and set(options[1:]).issubset(_RESTORE_POLICIES):
        await _load_libraries(call, _library_sources_in(rest[0]), options[1] if rest[1:] else b"APPEND")
    elif action == b"DELETE" and len(rest) == 1:
        await stored.change(call, partial(_without_library, rest[0], _may_be_applied_already(call)))
    elif action == b"FLUSH" and options in ([], [b"ASYNC"], [b"SYNC"]):
        await stored.change(call, None)
    else:
        raise CallerError(_FUNCTION_USAGE)
    return replies.OK


async def _load_libraries(call: Call, codes: list[bytes], policy: bytes) -> list[Library]:
    server = call.server
    new = dict[str, Library]()
    for code in codes:
        await call.pause()
        library = libraries.compile_library(server.scripts, code)
        new[library.name] = library

    def change(present: Sequence[Library]) -> list[Library]:
        for one in present if policy == b"APPEND" else ():
            if one.name in new and not (one == new[one.name] and _may_be_applied_already(call)):
                raise CallerError(f"Library '{one.name}' already exists")
        return [*[one for one in present if policy != b"FLUSH" and one.name not in new], *new.values()]

    await server.libraries.change(call, change)
    return list(new.values())


def _may_be_applied_already(call: Call) -> bool:
    """True if another node may already have applied this change to the function libraries. That can happen because
    Redis Cluster clients send such a command to every node."""
    server = call.server
    return not server.as_redis and len(server.store.ring().members) > 1


def _without_library(name: bytes, missing_ok: bool, present: Sequence[Library]) -> list[Library]:
    kept = [one for one in present if one.name.encode() != name]
    if len(kept) == len(present) and not missing_ok:
        raise CallerError("Library not found")
    return kept


def _library_sources_in(payload: bytes) -> list[bytes]:
    content_type, body = dumps.parse(payload)
    try:
        return msgspec.json.decode(body if content_type == _DUMP_CONTENT_TYPE else b"", type=list[bytes])
    except msgspec.DecodeError:
        raise CallerError("given type is not a function; pass the reply to FUNCTION DUMP") from None


async def _list_libraries(call: Call, arguments: list[bytes]) -> bytes:
    resp3 = call.resp3
    options = parse_options(arguments, 2, {b"LIBRARYNAME": bytes, b"WITHCODE": flag})
    pattern = compile_glob(options.get(b"LIBRARYNAME", b"*")[:_PATTERN_BYTES_MAX].lower())
    shown = []

    def fields(**encoded: bytes) -> bytes:
        return replies.pairs([one for name in encoded for one in (replies.bulk(name.encode()), encoded[name])], resp3)

    for library in await libraries.read_libraries(call):
        functions = [
            fields(
                name=replies.bulk(one.name.encode()),
                description=replies.optional(one.description, resp3),
                flags=replies.members([b"+%b\r\n" % name.encode() for name in one.flags], resp3),
            )
            for one in library.functions
        ]
        code = {"library_code": replies.bulk(library.code)} if b"WITHCODE" in options else {}
        if matches(pattern, library.name.lower().encode()):
            name = replies.bulk(library.name.encode())
            engine = replies.bulk(b"LUA")
            shown.append(fields(library_name=name, engine=engine, functions=replies.array(functions), **code))
    return replies.array(shown)


def _need_for_function(arguments: list[bytes]) -> Need | Buckets:
    action = arguments[1].upper()
    if action in (b"STATS", b"KILL"):
        return Need.NOTHING
    return Need.READ if action in (b"LIST", b"DUMP") else Need.WRITE, [databases.FUNCTIONS_BUCKET]


COMMANDS = [
    _eval_command("eval", "Run a Lua script", read_only=False, script=Script.SOURCE, example="return 1 $n"),
    _eval_command(
        "evalsha",
        "Run a Lua script that was sent before",
        read_only=False,
        script=Script.DIGEST,
        example="63143b6f8007b98c53ca2149822777b3566f9241 1 $n",
    ),
    _eval_command("eval_ro", "Run a Lua script that only reads", read_only=True, script=Script.SOURCE),
    _eval_command(
        "evalsha_ro", "Run a Lua script that only reads and was sent before", read_only=True, script=Script.DIGEST
    ),
    _eval_command("fcall", "Run a function of a library", read_only=False, script=Script.FUNCTION, example="up 1 $n"),
    _eval_command("fcall_ro", "Run a function that only reads", read_only=True, script=Script.FUNCTION),
    Command(
        "script",
        handler_of(_run_script_subcommand),
        2,
        USUAL_ARGUMENTS_MAX,
        "Load, flush or kill Lua scripts",
        ("noscript",),
        group=_GROUP,
        keeps_place=True,
        need=Need.NOTHING,
    ),
    Command(
        "function",
        handler_of(_run_function_subcommand),
        2,
        6,
        "Manage libraries of Lua functions",
        ("noscript",),
        group=_GROUP,
        keeps_place=True,
        need=_need_for_function,
    ),
]
