"""Runs Lua 5.1 scripts within limits of time and memory.

Lua aborts the process if an allocation fails while Python has control. So its memory is limited only while Lua code
runs inside a protected call: `sandbox.lua` sets the limit on entry, and raises it before Python continues.

A script first runs on the event loop's thread, and gets a few milliseconds. If it needs more, it starts again in a new
Lua state, and pauses regularly for other requests. That run has a thread of its own (`script_thread`).
Short commands run on the script's thread too, because a thread switch costs as much as such a command.
"""

import gc
import hashlib
import weakref
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from math import inf
from pathlib import Path
from time import perf_counter, thread_time
from typing import Any, Final, NamedTuple, Protocol

from quorate.api.resp import replies
from quorate.api.resp.scripting.bits import run_bit_operation
from quorate.api.resp.scripting.codecs import OUT_OF_MEMORY_MESSAGE, TOO_DEEP_MESSAGE, Conversion
from quorate.api.resp.scripting.script_thread import STOPPED_REPLY, Outcome, Request, ScriptThread
from quorate.api.resp.scripting.source import validate_script, with_safe_functions
from quorate.base.errors import CallerError
from quorate.base.limits import (
    ISOLATED_STEP_MS,
    KIB,
    LONG_SCRIPT_MS_CEILING,
    LONG_SCRIPT_MS_MAX,
    LONG_SCRIPT_MS_PER_ITEM,
    MIB,
    SCRIPT_COMMANDS_MAX,
    SCRIPT_COMMANDS_MS_MAX,
    SCRIPT_DATA_BYTES_MAX,
    SCRIPT_INSTRUCTIONS_MAX,
    SCRIPT_LOAD_MS_MAX,
    SCRIPT_MEMORY_BYTES_MAX,
    SCRIPT_TIME_MS_MAX,
    TRANSACTION_BYTES_MAX,
)

Call = Callable[[list[bytes], bool], bytes]
"""Runs a command, and returns its reply. The second argument selects RESP3."""
NEEDS_STEPS: Final = replies.error("ERR", "the script runs again, in steps")
"""An internal reply for a command that would block the event loop for too long. It restarts the script in the mode that
can pause."""
_LUA_MODULE_NAMES: Final = ("bounds", "codecs", "patterns", "random", "replies", "struct")
_STATE_BYTES_MAX: Final = 2 * SCRIPT_MEMORY_BYTES_MAX
"""The memory limit of a Lua state. It includes garbage, which Lua 5.1 does not collect when an allocation fails."""
_HEADROOM_BYTES: Final = SCRIPT_DATA_BYTES_MAX + 2 * _STATE_BYTES_MAX
"""The extra memory that Lua may use while Python code runs: enough for the largest reply, even if Lua's stack and
string table double."""
_NAMES_BYTES: Final = 4 * MIB
"""Extra room in the data limit for command and key names, which the sandbox cannot tell apart from written data."""
_COPIES_OF_DATA: Final = 3
"""The copies of its data that a script may hold: a large reply, that reply's elements, and the script's own result."""
_UNLIMITED: Final = 0
_ARGUMENTS_PER_TIME_CHECK: Final = 32
"""How many arguments are passed to Lua between two checks of the time."""
_TIMEOUT_MESSAGE: Final = b"the script has run for too long"
_OUT_OF_MEMORY_ERROR: Final = b"ERR " + OUT_OF_MEMORY_MESSAGE.encode()
_SMALL_REPLY_BYTES: Final = 4 * KIB
"""The largest reply that needs no extra memory. It fits into a Lua state that is at most a quarter full, even if the
state's stack and string table double."""
_STEP_S: Final = ISOLATED_STEP_MS / 1000


class LuaSandbox:
    """One Lua state in which scripts run. Once `spent` is True, it should be replaced with a new one."""

    LATE: Final = b"ERR " + _TIMEOUT_MESSAGE
    STOPPED: Final = (LATE, _OUT_OF_MEMORY_ERROR)
    """The errors of a script that has exceeded a limit."""

    def __init__(self, state_bytes_max: int = _STATE_BYTES_MAX, data_bytes_max: int = TRANSACTION_BYTES_MAX) -> None:
        """`data_bytes_max` limits the data in the commands of one run."""
        from lupa import lua51  # noqa: PLC0415 - most nodes run no scripts

        self._lua_error, self._lua_type = lua51.LuaError, lua51.lua_type
        self._state_bytes_max = state_bytes_max
        self._runtime = lua51.LuaRuntime(
            encoding=None,
            register_eval=False,
            register_builtins=False,
            attribute_filter=_refuse_attribute_access,
            unpack_returned_tuples=True,
            max_memory=_UNLIMITED,
        )
        self._command_runner: Call = _refuse_command
        self._long_command_runner: Call | None = None
        """Runs the commands of a long script, and is None otherwise. An empty command only pauses the script."""
        self.spent = self.has_sent_too_much = False
        self._data_bytes_max = SCRIPT_DATA_BYTES_MAX
        self._needs_steps = False
        self._memory_scale = 1.0
        """The factor by which the memory limits are multiplied. It grows with the largest input of a long script."""
        self._lua_deadline = self._total_deadline = 0.0
        """Two deadlines, in the thread's CPU time: one for the Lua code alone, and one that includes its commands."""
        self._next_time_check = 0.0
        """When a conversion must next check the CPU time. Checks are spaced out, because each costs a system call."""
        # A reference cycle through Lua would keep a discarded state alive until Python's next full garbage collection.
        weak = weakref.proxy(self)
        called = {
            b"call": partial(LuaSandbox._on_call, weak),
            b"convert": partial(LuaSandbox._convert, weak),
            b"clock": perf_counter,
            b"seconds_left": partial(LuaSandbox._seconds_left, weak),
            b"limit_memory": partial(LuaSandbox._set_memory_limit, weak, state_bytes_max),
            b"make_room": partial(LuaSandbox._set_memory_limit, weak, state_bytes_max + _HEADROOM_BYTES),
            b"memory_scale": partial(getattr, weak, "_memory_scale"),
            b"sent_too_much": partial(setattr, weak, "has_sent_too_much", True),
            b"sha1": digest_of,
            b"bits": run_bit_operation,
        }
        self._lua_compile, self._lua_run = self._load_lua_file("sandbox")(
            self._runtime.table_from(called),
            self._runtime.table_from({name.encode(): self._load_lua_file(name) for name in _LUA_MODULE_NAMES}),
            _TIMEOUT_MESSAGE,
            _STEP_S,
            SCRIPT_MEMORY_BYTES_MAX // KIB,
            SCRIPT_COMMANDS_MAX,
            data_bytes_max + _NAMES_BYTES,
            state_bytes_max // 4 // KIB,
            _SMALL_REPLY_BYTES,
        )

    def _load_lua_file(self, name: str) -> Any:
        source = Path(__file__).with_name(f"{name}.lua").read_bytes()
        return self._runtime.execute(b"return assert(loadstring(...))", source, b"@" + name.encode())

    def compile(self, body: bytes) -> Any:
        """Compile a script to a Lua function. Raises `CallerError`."""
        text = validate_script(body)
        function, safe_text = self._compile_text(text), with_safe_functions(text)
        return function if safe_text is text else self._compile_text(safe_text)

    def _compile_text(self, text: bytes) -> Any:
        function, problem = self._run_with_deadline(
            _refuse_command, SCRIPT_LOAD_MS_MAX, self._call_entry_point, self._lua_compile, text
        )[:2]
        if not function:
            if _TIMEOUT_MESSAGE in problem:
                problem = b"it takes more than %d ms to compile; pass its data as arguments" % SCRIPT_LOAD_MS_MAX
            reason = problem.removeprefix(b"ERR ").decode(errors="replace")
            raise CallerError(f"Error compiling script (new function): {reason}")
        return function

    def run(self, function: Any, invocation: Invocation, call: Call) -> Outcome:
        """Run a script without a pause."""
        if invocation.size_bytes() > SCRIPT_DATA_BYTES_MAX:
            return False, self.LATE, 0
        self._needs_steps = False
        outcome = self._run_with_deadline(
            call, SCRIPT_TIME_MS_MAX, self._invoke_script, function, invocation, SCRIPT_INSTRUCTIONS_MAX
        )
        return (False, self.LATE, 0) if self._needs_steps else outcome

    def list_functions(self, library: Any) -> Outcome:
        """Run a library's top-level code. The reply has the name, description and flags of each of its functions."""
        return self._run_with_deadline(
            _refuse_command, SCRIPT_LOAD_MS_MAX, self._invoke_script, library, Invocation([], [], False, 0, b""), inf
        )

    async def run_in_steps(self, function: Any, invocation: Invocation, commands: Commands) -> Outcome:
        """Run a script that was too slow for `run`, with pauses for other requests. Afterwards, this Lua state must not
        be reused."""
        self.spent = True
        self._data_bytes_max = most = max(SCRIPT_DATA_BYTES_MAX, commands.data_bytes_max())
        if (size_bytes := invocation.size_bytes()) > most:
            return False, b"ERR the arguments of a script have at most %d MiB" % (most // MIB), 0
        self._scale_memory_for(size_bytes)
        thread = ScriptThread(lambda thread: self._run_in_thread(thread, function, invocation, commands))
        began = paused_at = thread_time()
        elements = 0
        try:
            request = thread.resume(b"")
            while isinstance(request, Request):
                now, reply = thread_time(), b""
                items = len(invocation.arguments) + elements + commands.key_count()
                limit_ms = min(LONG_SCRIPT_MS_MAX + LONG_SCRIPT_MS_PER_ITEM * items, LONG_SCRIPT_MS_CEILING)
                if now - began + request.used_s > limit_ms / 1000:
                    return False, self.LATE, 0
                if request.arguments:
                    reply = await commands.wait_for_reply(request.arguments, request.resp3)
                    elements = max(elements, _element_count(reply))
                if not request.arguments or thread_time() + request.used_s > paused_at + _STEP_S:
                    await commands.pause()
                    paused_at = thread_time() + request.used_s
                request = thread.resume(reply)
            return request
        finally:
            thread.stop()

    def _run_in_thread(
        self, thread: ScriptThread, function: Any, invocation: Invocation, commands: Commands
    ) -> Outcome:
        began, step_ends = thread_time(), 0.0

        def ask(arguments: list[bytes], resp3: bool) -> bytes:
            nonlocal step_ends
            may_run = arguments and not thread.is_stopped and perf_counter() < step_ends
            if may_run and commands.is_short(arguments):
                return commands.reply_to(arguments, resp3)
            reply = thread.ask(Request(thread_time() - began, arguments, resp3))
            step_ends = perf_counter() + _STEP_S / 2
            return reply

        self._command_runner, self._long_command_runner = ask, ask
        self._lua_deadline, self._total_deadline = began + _STEP_S, inf
        try:
            return self._invoke_script(function, invocation, inf)
        finally:
            self._command_runner, self._long_command_runner = _refuse_command, None

    def _invoke_script(self, function: Any, invocation: Invocation, instructions_max: float) -> Outcome:
        keys, arguments, resp3, random, name = invocation
        tables = self._to_lua_table(keys), self._to_lua_table(arguments)
        if len(keys) + len(arguments) > _ARGUMENTS_PER_TIME_CHECK and self._seconds_left() <= 0:
            self.spent = True
            return False, self.LATE, 0
        return self._call_entry_point(
            self._lua_run, instructions_max, function, *tables, resp3, int(random * (1 << 48)), name
        )

    def _to_lua_table(self, texts: Sequence[bytes]) -> Any:
        return self._runtime.table_from(
            texts if len(texts) <= _ARGUMENTS_PER_TIME_CHECK else self._yield_until_deadline(texts)
        )

    def _yield_until_deadline(self, texts: Sequence[bytes]) -> Iterator[bytes]:
        """Yield `texts` until the script's time is up. Passing many similar strings to Lua takes quadratic time,
        because it hashes only part of each."""
        for begin in range(0, len(texts), _ARGUMENTS_PER_TIME_CHECK):
            if self._seconds_left() <= 0:
                return
            yield from texts[begin : begin + _ARGUMENTS_PER_TIME_CHECK]

    def _run_with_deadline(self, call: Call, own_ms: int, action: Callable[..., Outcome], *arguments: Any) -> Outcome:
        """Run `action` on this thread. `own_ms` limits its time, not counting that of its commands."""
        self._command_runner = call
        collects = gc.isenabled()
        gc.disable()  # A collection of the whole heap would count against the script's time limit.
        try:
            began = thread_time()
            self._lua_deadline = began + own_ms / 1000
            self._total_deadline = began + max(own_ms, SCRIPT_TIME_MS_MAX + SCRIPT_COMMANDS_MS_MAX) / 1000
            return action(*arguments)
        finally:
            self._command_runner = _refuse_command
            if collects:
                gc.enable()

    def _call_entry_point(self, entry: Callable[..., Outcome], *arguments: Any) -> Outcome:
        """Call an entry point of `sandbox.lua`, and lift the memory limit that it sets."""
        try:
            result = entry(*arguments)
        except self._lua_error as error:
            self.spent = True
            result = False, self.LATE if _TIMEOUT_MESSAGE.decode() in str(error) else _OUT_OF_MEMORY_ERROR, 0
        finally:
            self._set_memory_limit(_UNLIMITED)
        if self._runtime.get_memory_used() > SCRIPT_MEMORY_BYTES_MAX // 2:
            self.spent = True
        return result

    def is_late(self) -> bool:
        """True if the running script will be stopped when its present command ends."""
        return thread_time() > self._total_deadline

    def _set_memory_limit(self, state_bytes: int) -> None:
        self._runtime.set_max_memory(int(state_bytes * self._memory_scale))

    def _scale_memory_for(self, data_bytes: int) -> None:
        self._memory_scale = max(self._memory_scale, 1 + _COPIES_OF_DATA * data_bytes / SCRIPT_MEMORY_BYTES_MAX)

    def _seconds_left(self) -> float:
        """Return the time until the script must stop. A script that runs in steps pauses here instead."""
        left_s = min(self._lua_deadline, self._total_deadline) - thread_time()
        if left_s > 0 or self._long_command_runner is None or self._long_command_runner([], False) is STOPPED_REPLY:
            return left_s
        self._lua_deadline = thread_time() + _STEP_S
        return _STEP_S

    def _on_call(self, resp3: bool, *given: Any) -> tuple[bytes, float]:
        """Run a command for `redis.call`, given its arguments or a table of them. No exception may reach Lua.

        Returns the reply and the current time, which saves Lua a separate call for the clock.
        """
        began = perf_counter()
        try:
            reply = self._command_runner([*given] if type(given[0]) is bytes else [*given[0].values()], resp3)
        except Exception as error:
            reply = replies.error("ERR", f"an internal error has ended the command: {type(error).__name__}")
        now = perf_counter()
        if self._long_command_runner is None:  # Otherwise the command has run on another thread.
            self._lua_deadline += now - began
        if reply is NEEDS_STEPS:
            self._needs_steps = True
        elif len(reply) > _SMALL_REPLY_BYTES:
            if len(reply) > self._data_bytes_max:
                self._needs_steps = True
                return replies.error("ERR", f"a script gets replies of at most {self._data_bytes_max // MIB} MiB"), now
            if self._long_command_runner is not None:
                self._scale_memory_for(len(reply))
            self._set_memory_limit(self._state_bytes_max + _HEADROOM_BYTES)
        return reply, now

    def _convert(self, method: bytes, *arguments: Any) -> Any:
        """Call a method of `Conversion` for `codecs.lua`. No exception may reach Lua."""
        conversion = Conversion(self._runtime.table_from, self._lua_type, self._check_limits)
        try:
            results = getattr(conversion, method.decode())(*arguments)
            return self._runtime.table_from([len(results), *results], recursive=True)
        except Exception as error:
            return (TOO_DEEP_MESSAGE if isinstance(error, RecursionError) else str(error)).encode()

    def _check_limits(self) -> None:
        if self._runtime.get_memory_used() > self._state_bytes_max * self._memory_scale:
            raise CallerError(OUT_OF_MEMORY_MESSAGE)
        if perf_counter() >= self._next_time_check:
            left_s = self._seconds_left()
            if left_s <= 0:
                raise CallerError(_TIMEOUT_MESSAGE.decode())
            self._next_time_check = perf_counter() + min(left_s, _STEP_S / 4)


def _element_count(reply: bytes) -> int:
    """Return the length of an array, set or map, and 0 for any other reply."""
    return int(reply[1 : reply.index(b"\r")]) if reply.startswith((b"*", b"~", b"%")) else 0


def _refuse_command(arguments: list[bytes], resp3: bool) -> bytes:
    return replies.error("ERR", "no script is running")


def _refuse_attribute_access(found: object, name: object, is_setting: bool) -> str:
    raise AttributeError("scripts cannot access Python objects")


def digest_of(text: bytes) -> bytes:
    return hashlib.sha1(text, usedforsecurity=False).hexdigest().encode()


class Commands(Protocol):
    """Runs the commands of one run of a script. `resp3` selects the protocol of a reply."""

    def reply_to(self, arguments: list[bytes], resp3: bool) -> bytes: ...

    def is_short(self, arguments: list[bytes]) -> bool:
        """True if a command needs no pause, whatever its keys hold."""

    async def wait_for_reply(self, arguments: list[bytes], resp3: bool) -> bytes:
        """Run a command like `reply_to`, but let other requests run during a long one."""

    async def pause(self, delay_ms: float = 0) -> None: ...

    def key_count(self) -> int:
        """Return how many keys the script has declared or used so far."""

    def data_bytes_max(self) -> int:
        """Return the size limit for the arguments of a long script, and for each reply that it gets."""

    def limit_by(self, is_late: Callable[[], bool]) -> None:
        """Make a long command in `reply_to` fail once `is_late` returns True."""


class Invocation(NamedTuple):
    """The inputs of one call of a script."""

    keys: Sequence[bytes]
    arguments: Sequence[bytes]
    resp3: bool
    random: float
    """The seed of `math.random`, from 0 to 1. A rerun gets the same seed, and so picks the same keys."""
    function: bytes | None = None
    """For FCALL, the function to call. The script is then the code of its library."""

    def size_bytes(self) -> int:
        return sum(map(len, self.keys)) + sum(map(len, self.arguments))
