"""FUNCTION, which manages the libraries whose functions FCALL runs."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from typing import Final

import msgspec

from quorate.api.resp import replies
from quorate.api.resp.call import Call, handler_of
from quorate.api.resp.command import Command
from quorate.api.resp.commands.scripts import kill
from quorate.api.resp.options import flag, parse_options
from quorate.api.resp.scripting import libraries
from quorate.api.resp.scripting.libraries import Library
from quorate.base.errors import CallerError
from quorate.data.glob import compile_glob, matches
from quorate.data.session import Session
from quorate.data.typed import dumps

_DUMPED: Final = b"application/vnd.quorate.functions+json"
_POLICIES: Final = (b"APPEND", b"REPLACE", b"FLUSH")
_PATTERN_BYTES_MAX: Final = 1024
_USAGE: Final = (
    "use FUNCTION LOAD [REPLACE] code, DELETE library, FLUSH, LIST [LIBRARYNAME pattern] [WITHCODE], DUMP, "
    "RESTORE payload [APPEND | REPLACE | FLUSH], STATS or KILL"
)


async def _function(call: Call, arguments: list[bytes]) -> bytes:
    action, rest, stored = arguments[1].upper(), arguments[2:], call.connection.server.libraries
    options = [word[:16].upper() for word in rest]
    if action == b"LOAD" and rest and options[:-1] in ([], [b"REPLACE"]):
        return replies.bulk((await _load(call, rest[-1:], b"REPLACE" if rest[1:] else b"APPEND"))[0].name.encode())
    if action == b"LIST":
        return await _list(call, arguments)
    if action == b"DUMP" and not rest:
        codes = [one.code for one in await libraries.read(call)]
        return replies.bulk(dumps.payload(_DUMPED, msgspec.json.encode(codes)))
    if action == b"STATS" and not rest:
        found = await libraries.read(Session(call.database))
        counts = {"libraries_count": len(found), "functions_count": sum([len(one.functions) for one in found])}
        return replies.encode({"running_script": None, "engines": {"LUA": counts}}, call.resp3)
    if action == b"KILL" and not rest:
        return kill(call)
    if action == b"RESTORE" and rest and options[1:] in ([], *[[policy] for policy in _POLICIES]):
        await _load(call, _codes_in(rest[0]), options[1] if rest[1:] else b"APPEND")
    elif action == b"DELETE" and len(rest) == 1:
        await stored.change(call, partial(_without, rest[0]))
    elif action == b"FLUSH" and options in ([], [b"ASYNC"], [b"SYNC"]):
        await stored.change(call, None)
    else:
        raise CallerError(_USAGE)
    return replies.OK


async def _load(call: Call, codes: list[bytes], policy: bytes) -> list[Library]:
    server, new = call.connection.server, dict[str, Library]()
    for code in codes:
        await call.pause()
        library = libraries.compiled(server.scripts, code)
        new[library.name] = library

    def change(present: Sequence[Library]) -> list[Library]:
        for one in present if policy == b"APPEND" else ():
            if one.name in new:
                raise CallerError(f"Library '{one.name}' already exists")
        return [*[one for one in present if policy != b"FLUSH" and one.name not in new], *new.values()]

    await server.libraries.change(call, change)
    return list(new.values())


def _without(name: bytes, present: Sequence[Library]) -> list[Library]:
    kept = [one for one in present if one.name.encode() != name]
    if len(kept) == len(present):
        raise CallerError("Library not found")
    return kept


def _codes_in(payload: bytes) -> list[bytes]:
    content_type, body = dumps.parse(payload)
    try:
        return msgspec.json.decode(body if content_type == _DUMPED else b"", type=list[bytes])
    except msgspec.DecodeError:
        raise CallerError("given type is not a function; pass the reply to FUNCTION DUMP") from None


async def _list(call: Call, arguments: list[bytes]) -> bytes:
    resp3, options = call.resp3, parse_options(arguments, 2, {b"LIBRARYNAME": bytes, b"WITHCODE": flag})
    pattern, shown = compile_glob(options.get(b"LIBRARYNAME", b"*")[:_PATTERN_BYTES_MAX].lower()), []

    def fields(**encoded: bytes) -> bytes:
        return replies.pairs([one for name in encoded for one in (replies.bulk(name.encode()), encoded[name])], resp3)

    for library in await libraries.read(call):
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
            name, engine = replies.bulk(library.name.encode()), replies.bulk(b"LUA")
            shown.append(fields(library_name=name, engine=engine, functions=replies.array(functions), **code))
    return replies.array(shown)


COMMANDS = [
    Command(
        "function", handler_of(_function), 2, 6, "Manage libraries of Lua functions", ("noscript",), group="scripting"
    )
]
