"""Runs Lua scripts within bounds.

`sandbox.lua` is what scripts see of the world. This module owns the Lua state, which is thrown away when a script has
used up its time or much memory, so that the next one starts afresh.

Lua ends the whole process if it has no memory for what Python gives to it. So the state may have twice as much memory
as scripts may hold when they call something, and the difference is more than anything that is given to them.

A script runs on the loop's thread, and all other requests of the node wait meanwhile. That is why it gets a few
milliseconds only. Lua 5.1 is the version of Redis. Rejected: LuaJIT, whose compiled loops no hook interrupts. A thread:
each command that the script calls would need to change threads twice, and a pattern that never ends could not be ended
there either.
"""

from __future__ import annotations

import gc
import hashlib
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any, Final

from lupa import lua51

from quorate.api.resp import replies
from quorate.core.errors import CallerError
from quorate.core.limits import (
    KIB,
    MIB,
    SCRIPT_COMMANDS_MS_MAX,
    SCRIPT_DATA_BYTES_MAX,
    SCRIPT_INSTRUCTIONS_MAX,
    SCRIPT_MEMORY_BYTES_MAX,
    SCRIPT_TIME_MS_MAX,
    SCRIPTS_BYTES_MAX,
)

Call = Callable[[list[bytes]], bytes]
"""Executes a command, and gives its reply."""
_SOURCE: Final = Path(__file__).with_name("sandbox.lua")
_TOO_LONG: Final = b"the script has run for too long"
_MASK: Final = (1 << 32) - 1


class LuaSandbox:
    """One Lua state. `spent` says that it should not be used again."""

    STOPPED: Final = (b"ERR " + _TOO_LONG, b"ERR not enough memory")
    """The errors of a script that has exceeded a limit."""

    def __init__(self) -> None:
        self._runtime = lua51.LuaRuntime(
            encoding=None,
            register_eval=False,
            register_builtins=False,
            attribute_filter=_no_attributes,
            max_memory=2 * SCRIPT_MEMORY_BYTES_MAX,
        )
        self._call: Call = _no_command
        self.spent = False
        prepare = self._runtime.execute(b"return loadstring(..., '@sandbox')", _SOURCE.read_bytes())
        called = self._runtime.table_from({b"call": self._on_call, b"sha1": _sha1, b"bits": _bits})
        self._compile, self._run = prepare(
            called,
            _TOO_LONG,
            SCRIPT_INSTRUCTIONS_MAX,
            SCRIPT_TIME_MS_MAX / 1000,
            SCRIPT_COMMANDS_MS_MAX / 1000,
            SCRIPT_MEMORY_BYTES_MAX // KIB,
        )

    def compile(self, body: bytes) -> Any:
        """The script as a function of Lua's. Raises `CallerError`."""
        if len(body) > SCRIPTS_BYTES_MAX:
            raise CallerError(f"a script has at most {SCRIPTS_BYTES_MAX // MIB} MiB")
        if body.startswith(b"\x1b"):
            raise CallerError("a script is text, not compiled Lua")
        if body.startswith(b"#!"):  # The line counts in error messages.
            first, _, rest = body.partition(b"\n")
            if not first.startswith(b"#!lua"):
                raise CallerError("scripts are in Lua: the first line may be #!lua")
            body = b"\n" + rest
        try:
            function, problem = self._compile(body)
        except lua51.LuaError:
            function, problem = None, b"not enough memory"
            self.spent = True
        if not function:
            raise CallerError(f"Error compiling script (new function): {problem.decode(errors='replace')}")
        return function

    def run(
        self, function: Any, keys: Sequence[bytes], arguments: Sequence[bytes], call: Call, null: bytes
    ) -> tuple[bool, bytes]:
        """Whether the script came to its end, and then its reply, or else what went wrong."""
        if sum(map(len, keys)) + sum(map(len, arguments)) > SCRIPT_DATA_BYTES_MAX:
            return False, b"ERR the arguments of a script have at most %d MiB" % (SCRIPT_DATA_BYTES_MAX // MIB)
        table = self._runtime.table_from
        self._call = call
        collects = gc.isenabled()
        gc.disable()  # A collection of the whole heap would count against the script's time limit.
        try:
            done, reply = self._run(function, table(keys), table(arguments), null)
        except lua51.LuaError as error:
            self.spent = True
            done, reply = False, b"ERR " + (_TOO_LONG if _TOO_LONG.decode() in str(error) else b"not enough memory")
        finally:
            self._call = _no_command
            if collects:
                gc.enable()
        if self._runtime.get_memory_used() > SCRIPT_MEMORY_BYTES_MAX // 2:
            self.spent = True
        return done, reply

    def _on_call(self, arguments: Any, count: int) -> bytes:
        """`redis.call`. No exception may get into Lua."""
        try:
            reply = self._call([arguments[place] for place in range(1, count + 1)])
            if len(reply) > SCRIPT_DATA_BYTES_MAX:
                return replies.error("ERR", f"a script gets replies of at most {SCRIPT_DATA_BYTES_MAX // MIB} MiB")
            return reply
        except Exception as error:
            return replies.error("ERR", f"an internal error has ended the command: {type(error).__name__}")


def _no_command(arguments: list[bytes]) -> bytes:
    return replies.error("ERR", "no script is running")


def _no_attributes(found: object, name: object, is_setting: bool) -> str:
    raise AttributeError("scripts cannot look into objects of Python")


def _sha1(text: bytes) -> bytes:
    return hashlib.sha1(text, usedforsecurity=False).hexdigest().encode()


def _bits(name: bytes, left: bytes, right: bytes) -> bytes:
    """An operation of Lua's library `bit`: on 32 bits, with a sign in the result."""
    one, other = int(left) & _MASK, int(right) & _MASK
    by = other & 31
    match name:
        case b"band":
            one &= other
        case b"bor":
            one |= other
        case b"bxor":
            one ^= other
        case b"bnot":
            one = ~one
        case b"lshift":
            one <<= by
        case b"rshift":
            one >>= by
        case b"arshift":
            one = (one - ((one & 1 << 31) << 1)) >> by
        case b"rol":
            one = one << by | one >> (32 - by)
        case b"ror":
            one = one >> by | one << (32 - by)
        case b"bswap":
            one = int.from_bytes(one.to_bytes(4, "little"), "big")
    one &= _MASK
    return b"%d" % (one - ((one & 1 << 31) << 1))
