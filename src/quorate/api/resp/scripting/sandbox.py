"""Runs Lua scripts within bounds.

The Lua files are what scripts see of the world. This module owns the Lua state, which is thrown away when a script has
used up its time or much memory, so that the next one starts afresh.

Lua ends the whole process if an allocation fails while Python has control. So its memory has a limit only while Lua
code runs inside a protected call. `sandbox.lua` sets the limit on entry, and makes room before Python continues.

A script runs on the loop's thread, and all other requests of the node wait meanwhile. That is why it gets a few
milliseconds only. One that needs more for its commands runs again as a coroutine in a state of its own, and pauses
between them. Usual scripts do not run like that, because Lua cannot yield everywhere.

Lua 5.1 is the version of Redis. Rejected: LuaJIT, whose compiled loops no hook interrupts. A thread: each command that
the script calls would need to change threads twice, and a pattern that never ends could not be ended there either.
"""

from __future__ import annotations

import gc
import hashlib
import weakref
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from pathlib import Path
from time import thread_time
from typing import Any, Final

from lupa import lua51

from quorate.api.resp import replies
from quorate.api.resp.scripting.scripts import Commands, Invocation
from quorate.api.resp.scripting.source import checked_text, with_safe_functions
from quorate.base.errors import CallerError
from quorate.base.limits import (
    ISOLATED_TURN_MS,
    KIB,
    LONG_SCRIPT_MS_MAX,
    MIB,
    SCRIPT_COMMANDS_MS_MAX,
    SCRIPT_DATA_BYTES_MAX,
    SCRIPT_INSTRUCTIONS_MAX,
    SCRIPT_LOAD_MS_MAX,
    SCRIPT_MEMORY_BYTES_MAX,
    SCRIPT_TIME_MS_MAX,
    TRANSACTION_BYTES_MAX,
    TRANSACTION_COMMANDS_MAX,
)

Call = Callable[[list[bytes], bool], bytes]
"""Executes a command, and gives its reply: in RESP3 if the second argument is true."""
Outcome = tuple[bool, bytes, int]
"""(True, the reply, 0) if the script came to its end, or else (False, the error, its line or 0)."""
_FILES: Final = ("bounds", "bytes", "cjson", "cmsgpack", "random", "replies", "struct")
_STATE_BYTES_MAX: Final = 2 * SCRIPT_MEMORY_BYTES_MAX
"""Garbage counts too, because Lua 5.1 does not collect it when an allocation fails."""
_ROOM_BYTES: Final = SCRIPT_DATA_BYTES_MAX + 2 * _STATE_BYTES_MAX
"""Enough for the largest reply, even if Lua's stack and its table of strings both double."""
_UNLIMITED: Final = 0
_ARGUMENTS_BETWEEN: Final = 32
"""Between two looks at the clock."""
_TOO_LONG: Final = b"the script has run for too long"
_NO_MEMORY: Final = b"ERR not enough memory"
_MASK: Final = (1 << 32) - 1


class LuaSandbox:
    """One Lua state. `spent` says that it should not be used again."""

    LATE: Final = b"ERR " + _TOO_LONG
    STOPPED: Final = (LATE, _NO_MEMORY)
    """The errors of a script that has exceeded a limit."""

    def __init__(self, state_bytes_max: int = _STATE_BYTES_MAX) -> None:
        self._runtime = lua51.LuaRuntime(
            encoding=None,
            register_eval=False,
            register_builtins=False,
            attribute_filter=_no_attributes,
            max_memory=_UNLIMITED,
        )
        self._call: Call = _no_command
        self.spent = False
        self._own_end = self._whole_end = 0.0
        """When the script has to end, without the time of its commands and with it, in this thread's processor time."""
        # A cycle through Lua would keep a spent state until Python's next full collection.
        weak = weakref.proxy(self)
        called = {
            b"call": partial(LuaSandbox._on_call, weak),
            b"seconds_left": partial(LuaSandbox._seconds_left, weak),
            b"limit_memory": partial(LuaSandbox._allow, weak, state_bytes_max),
            b"make_room": partial(LuaSandbox._allow, weak, state_bytes_max + _ROOM_BYTES),
            b"sha1": _sha1,
            b"bits": _bits,
        }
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
        text = checked_text(body)
        function, safe_text = self._compiled(text), with_safe_functions(text)
        return function if safe_text is text else self._compiled(safe_text)

    def _compiled(self, text: bytes) -> Any:
        function, problem = self._turn(_no_command, SCRIPT_LOAD_MS_MAX, self._compile, text)[:2]
        if not function:
            if _TOO_LONG in problem:
                problem = b"it takes more than %d ms to compile; pass its data as arguments" % SCRIPT_LOAD_MS_MAX
            reason = problem.removeprefix(b"ERR ").decode(errors="replace")
            raise CallerError(f"Error compiling script (new function): {reason}")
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
        return self._table_of(keys), self._table_of(arguments), resp3, int(random * (1 << 48))

    def _table_of(self, texts: Sequence[bytes]) -> Any:
        """Raises `CallerError`."""
        return self._runtime.table_from(texts if len(texts) <= _ARGUMENTS_BETWEEN else self._in_time(texts))

    def _in_time(self, texts: Sequence[bytes]) -> Iterator[bytes]:
        """Lua hashes only some bytes of a long string, so similar strings take quadratic time."""
        ends_at = thread_time() + SCRIPT_LOAD_MS_MAX / 1000
        for begin in range(0, len(texts), _ARGUMENTS_BETWEEN):
            if thread_time() > ends_at:
                self.spent = True
                raise CallerError(f"the script's arguments take more than {SCRIPT_LOAD_MS_MAX} ms to load; send fewer")
            yield from texts[begin : begin + _ARGUMENTS_BETWEEN]

    def _turn(self, call: Call, own_ms: int, action: Callable[..., Any], *arguments: Any) -> Any:
        """Run Lua within the limits. `own_ms`: its time without that of its commands."""
        self._call = call
        collects = gc.isenabled()
        gc.disable()  # A collection of the whole heap would count against the script's time limit.
        try:
            began = thread_time()
            self._own_end = began + own_ms / 1000
            self._whole_end = began + max(own_ms, SCRIPT_TIME_MS_MAX + SCRIPT_COMMANDS_MS_MAX) / 1000
            result = action(*arguments)
        except lua51.LuaError as error:
            self.spent = True
            result = False, self.LATE if _TOO_LONG.decode() in str(error) else _NO_MEMORY, 0
        finally:
            self._allow(_UNLIMITED)
            self._call = _no_command
            if collects:
                gc.enable()
        if self._runtime.get_memory_used() > SCRIPT_MEMORY_BYTES_MAX // 2:
            self.spent = True
        return result

    def is_late(self) -> bool:
        """True if the running script will be stopped when its present command ends."""
        return thread_time() > self._whole_end

    def _allow(self, state_bytes: int) -> None:
        self._runtime.set_max_memory(state_bytes)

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
