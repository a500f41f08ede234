"""Runs Lua scripts within bounds.

The Lua files are what scripts see of the world. This module owns the Lua state, which is thrown away when a script has
used up its time or much memory, so that the next one starts afresh.

Lua ends the whole process if it has no memory for what Python gives to it. So the state may have twice as much memory
as scripts may hold when they call something, and the difference is more than anything that is given to them.

A script runs on the loop's thread, and all other requests of the node wait meanwhile. That is why it gets a few
milliseconds only. One that needs more for its commands runs again as a coroutine in a state of its own, and pauses
between them. Usual scripts do not run like that, because Lua cannot yield everywhere.

Lua 5.1 is the version of Redis. Rejected: LuaJIT, whose compiled loops no hook interrupts. A thread: each command that
the script calls would need to change threads twice, and a pattern that never ends could not be ended there either.
"""

from __future__ import annotations

import gc
import hashlib
import re
from collections.abc import Callable
from itertools import chain, islice
from pathlib import Path
from time import thread_time
from typing import Any, Final

from lupa import lua51

from quorate.api.resp import replies
from quorate.api.resp.scripting.scripts import Commands, Invocation
from quorate.core.errors import CallerError
from quorate.core.limits import (
    ISOLATED_TURN_MS,
    KIB,
    LONG_SCRIPT_MS_MAX,
    MIB,
    SCRIPT_COMMANDS_MS_MAX,
    SCRIPT_DATA_BYTES_MAX,
    SCRIPT_INSTRUCTIONS_MAX,
    SCRIPT_MEMORY_BYTES_MAX,
    SCRIPT_TIME_MS_MAX,
    SCRIPTS_BYTES_MAX,
    TRANSACTION_BYTES_MAX,
    TRANSACTION_COMMANDS_MAX,
)

Call = Callable[[list[bytes], bool], bytes]
"""Executes a command, and gives its reply: in RESP3 if the second argument is true."""
Outcome = tuple[bool, bytes, int]
"""(True, the reply, 0) if the script came to its end, or else (False, the error, its line or 0)."""
_FILES: Final = ("bounds", "bytes", "cjson", "cmsgpack", "random", "replies", "struct")
_BRANCHES: Final = [re.compile(rb"%b\b(?<!\w%b)" % (word, word)) for word in (b"and", b"or", b"elseif", b"break")]
"""Whole words. An expression that begins with its letters is found many times faster."""
_BRANCHES_MAX: Final = 8_000
"""Lua compiles a chain of these in quadratic time."""
_TOO_LONG: Final = b"the script has run for too long"
_NO_MEMORY: Final = b"ERR not enough memory"
_MASK: Final = (1 << 32) - 1


class LuaSandbox:
    """One Lua state. `spent` says that it should not be used again."""

    LATE: Final = b"ERR " + _TOO_LONG
    STOPPED: Final = (LATE, _NO_MEMORY)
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
        self._own_end = self._whole_end = 0.0
        """When the script has to end, without the time of its commands and with it, in this thread's processor time."""
        called = {b"call": self._on_call, b"sha1": _sha1, b"bits": _bits, b"seconds_left": self._seconds_left}
        self._compile, self._run, self._first_step, self._step = self._load("sandbox")(
            self._runtime.table_from(called),
            self._runtime.table_from({name.encode(): self._load(name) for name in _FILES}),
            _TOO_LONG,
            SCRIPT_INSTRUCTIONS_MAX,
            SCRIPT_TIME_MS_MAX / 1000,
            SCRIPT_MEMORY_BYTES_MAX // KIB,
            TRANSACTION_COMMANDS_MAX,
            TRANSACTION_BYTES_MAX,
        )

    def _load(self, name: str) -> Any:
        source = Path(__file__).with_name(f"{name}.lua").read_bytes()
        return self._runtime.execute(b"return assert(loadstring(...))", source, b"@" + name.encode())

    def compile(self, body: bytes) -> Any:
        """The script as a function of Lua's. Raises `CallerError`."""
        if len(body) > SCRIPTS_BYTES_MAX:
            raise CallerError(f"a script has at most {SCRIPTS_BYTES_MAX // MIB} MiB")
        if body.startswith(b"\x1b"):
            raise CallerError("a script is text, not compiled Lua")
        branches = chain.from_iterable(word.finditer(body) for word in _BRANCHES)
        if len(body) > _BRANCHES_MAX and next(islice(branches, _BRANCHES_MAX, None), None):
            raise CallerError(f"a script has at most {_BRANCHES_MAX} of the words and, or, elseif and break")
        if body.startswith(b"#!"):  # The line counts in error messages.
            body = b"\n" + body.partition(b"\n")[2]
        try:
            function, problem = self._compile(body)
        except lua51.LuaError:
            function, problem = None, b"not enough memory"
            self.spent = True
        if not function:
            raise CallerError(f"Error compiling script (new function): {problem.decode(errors='replace')}")
        return function

    def run(self, function: Any, invocation: Invocation, call: Call) -> Outcome:
        """Run a script without a pause."""
        keys, arguments, _, _ = invocation
        if sum(map(len, keys)) + sum(map(len, arguments)) > SCRIPT_DATA_BYTES_MAX:
            return False, b"ERR the arguments of a script have at most %d MiB" % (SCRIPT_DATA_BYTES_MAX // MIB), 0
        outcome: Outcome = self._turn(call, SCRIPT_TIME_MS_MAX, self._run, function, *self._given(invocation))
        return outcome

    async def run_in_steps(self, function: Any, invocation: Invocation, commands: Commands) -> Outcome:
        """Run a script that `run` has stopped. Other requests run in between. This state is spent afterwards."""
        self.spent = True
        call, turn_ms = commands.reply_to, SCRIPT_TIME_MS_MAX + SCRIPT_COMMANDS_MS_MAX
        commands.limit_by(self.is_late)
        paused_at = thread_time()
        ends_at = paused_at + LONG_SCRIPT_MS_MAX / 1000
        step = self._turn(call, turn_ms, self._first_step, function, *self._given(invocation))
        while step[0] is None:
            arguments = [step[1][place] for place in range(1, len(step[1]) + 1)]
            if thread_time() > ends_at:
                return False, self.LATE, 0
            reply = _bounded(await commands.wait_for_reply(arguments, step[2]))
            if thread_time() > paused_at + ISOLATED_TURN_MS / 1000:
                await commands.pause()
                paused_at = thread_time()
            step = self._turn(call, turn_ms, self._step, reply)
        outcome: Outcome = step
        return outcome

    def _given(self, invocation: Invocation) -> tuple[Any, ...]:
        keys, arguments, resp3, random = invocation
        return self._runtime.table_from(keys), self._runtime.table_from(arguments), resp3, int(random * (1 << 48))

    def _turn(self, call: Call, own_ms: int, action: Callable[..., Any], *arguments: Any) -> Any:
        """Run Lua within the limits. `own_ms`: its time without that of its commands."""
        self._call = call
        collects = gc.isenabled()
        gc.disable()  # A collection of the whole heap would count against the script's time limit.
        try:
            began = thread_time()
            self._own_end = began + own_ms / 1000
            self._whole_end = began + (SCRIPT_TIME_MS_MAX + SCRIPT_COMMANDS_MS_MAX) / 1000
            result = action(*arguments)
        except lua51.LuaError as error:
            self.spent = True
            result = False, self.LATE if _TOO_LONG.decode() in str(error) else _NO_MEMORY, 0
        finally:
            self._call = _no_command
            if collects:
                gc.enable()
        if self._runtime.get_memory_used() > SCRIPT_MEMORY_BYTES_MAX // 2:
            self.spent = True
        return result

    def is_late(self) -> bool:
        """True if the running script will be stopped when its present command ends."""
        return thread_time() > self._whole_end

    def _seconds_left(self) -> float:
        return min(self._own_end, self._whole_end) - thread_time()

    def _on_call(self, arguments: Any, count: int, resp3: bool) -> bytes:
        """`redis.call`. No exception may get into Lua."""
        began = thread_time()
        try:
            return _bounded(self._call([arguments[place] for place in range(1, count + 1)], resp3))
        except Exception as error:
            return replies.error("ERR", f"an internal error has ended the command: {type(error).__name__}")
        finally:
            self._own_end += thread_time() - began


def _bounded(reply: bytes) -> bytes:
    if len(reply) > SCRIPT_DATA_BYTES_MAX:
        return replies.error("ERR", f"a script gets replies of at most {SCRIPT_DATA_BYTES_MAX // MIB} MiB")
    return reply


def _no_command(arguments: list[bytes], resp3: bool) -> bytes:
    return replies.error("ERR", "no script is running")


def _no_attributes(found: object, name: object, is_setting: bool) -> str:
    raise AttributeError("scripts cannot look into objects of Python")


def _sha1(text: bytes) -> bytes:
    return hashlib.sha1(text, usedforsecurity=False).hexdigest().encode()


def _bits(name: bytes, left: float, right: float) -> int:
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
    return one - ((one & 1 << 31) << 1)
