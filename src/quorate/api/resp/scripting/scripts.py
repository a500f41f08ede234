"""The node's cache of scripts, by the SHA-1 of their text.

Clients send a script once, and then only its SHA-1. A node that lacks it replies NOSCRIPT, and the client resends it.
So the cache can evict the least recently used scripts.

A node also publishes new scripts to the others, best effort, since a client may load a script through one node and run
it through another. The others compile it only when a client runs it.
"""

import re
from enum import Enum, auto
from typing import Any, Final

from quorate.api.resp import replies
from quorate.api.resp.scripting.sandbox import Commands, Invocation, LuaSandbox, digest_of
from quorate.api.resp.scripting.source import check_size
from quorate.base import limits
from quorate.base.errors import CallerError
from quorate.base.failure import Failure
from quorate.data.database import too_many_bytes_error
from quorate.data.failures import Failed

SCRIPT_CHANNEL: Final = b"\0script"
"""The channel on which nodes publish new scripts. A client that publishes there only loads a script."""
SCRIPT_FLAGS: Final = (b"no-writes", b"allow-oom", b"allow-stale", b"no-cluster", b"allow-cross-slot-keys")
NOSCRIPT_ERROR: Final = replies.error("NOSCRIPT", "No matching script. Please use EVAL.")
RUN_LOCALLY_AFTER_DECLINE_MS: Final = 1_000
"""After a leader has declined a script, the script runs on the client's node for this long."""
_FIRST_LINE_BYTES_MAX: Final = 1024
_SANDBOX_LOCATION_PATTERN: Final = re.compile(r"^(?:sandbox|bounds|codecs|patterns|random|replies|struct):\d+:")
"""Matches the `file:line:` prefix of an error from the sandbox's own Lua files. It is replaced, because it means
nothing to a script's author."""
_TOO_MANY_LONG_SCRIPTS: Final = Failure(
    "overloaded", "not done: this node is running too many long scripts; try again", [], 10
)


class Script(Enum):
    """What the first argument of a command that runs Lua is."""

    SOURCE = auto()
    DIGEST = auto()
    FUNCTION = auto()


class ScriptIsLong(CallerError):
    """Raised when a script exceeds its time limit. If that was its first run, which has no pauses, the script is run
    again with pauses."""


def parse_script_flags(body: bytes) -> list[bytes]:
    """Parse the flags in a first line such as `#!lua flags=no-writes`. Raises `CallerError`."""
    if not body.startswith(b"#!"):
        return []
    end = body.find(b"\n", 0, _FIRST_LINE_BYTES_MAX)
    if end < 0:
        raise CallerError("Invalid script shebang")
    engine, *options = body[:end].split()
    if engine != b"#!lua":
        raise CallerError(f"Unexpected engine in script shebang: {replies.quotable_text(engine)}")
    flags = []
    for option in options:
        if not option.startswith(b"flags="):
            raise CallerError(f"Unknown lua shebang option: {replies.quotable_text(option)}")
        flags += [flag for flag in option.removeprefix(b"flags=").split(b",") if flag]
    for flag in flags:
        if flag not in SCRIPT_FLAGS:
            raise CallerError(f"Unexpected flag in script shebang: {replies.quotable_text(flag)}")
    return flags


class Scripts:
    """The scripts that one node keeps, and the Lua state in which they run."""

    def __init__(self) -> None:
        self._bodies: dict[bytes, bytes] = {}
        """The scripts by their SHA-1, least recently used first."""
        self._cached_bytes = 0
        self._compiled_by_digest: dict[bytes, Any] = {}
        """The scripts that have been compiled in the current Lua state."""
        self._sandbox: LuaSandbox | None = None
        self.long_runs: list[Commands] = []
        """The long scripts that are running now, with pauses for other requests."""
        self.declined_ms: dict[bytes, float] = {}
        """When a leader has last declined each script (`api.resp.leader.programs`)."""

    def __contains__(self, digest: bytes) -> bool:
        return digest in self._bodies

    def was_declined(self, digest: bytes, now_ms: float) -> bool:
        """True if a leader has declined the script so recently that it should run on the client's node."""
        return digest in self.declined_ms and now_ms < self.declined_ms[digest] + RUN_LOCALLY_AFTER_DECLINE_MS

    def is_compiled(self, digest: bytes) -> bool:
        return digest in self._compiled_by_digest

    def body_of(self, digest: bytes) -> bytes | None:
        return self._bodies.get(digest)

    def add(self, body: bytes) -> tuple[bytes, bool]:
        """Store a script without compiling it. Returns its SHA-1, and whether it is new. Raises `CallerError`."""
        digest = digest_of(body)
        new = digest not in self._bodies
        if new:
            parse_script_flags(body)
            check_size(body)
            self._cache_body(digest, body)
        return digest, new

    def check(self, digest: bytes, body: bytes) -> None:
        """Compile a script that `add` has stored. If it is invalid, drop it and raise `CallerError`."""
        try:
            self._compile_cached(digest, body)
        except CallerError:
            self._remove_script(digest)
            raise

    def receive(self, body: bytes, digest: bytes = b"") -> None:
        """Store a script that another node has published, or a library under the id `digest`."""
        if len(body) <= limits.SCRIPTS_BYTES_MAX and (digest := digest or digest_of(body)) not in self._bodies:
            self._cache_body(digest, body)

    def list_functions(self, code: bytes) -> bytes:
        """Return the reply of `LuaSandbox.list_functions` for a library's code. Raises `CallerError`."""
        library = self._compile_cached(b"", code)
        assert self._sandbox is not None, "it has compiled the library"
        done, reply, _ = self._sandbox.list_functions(library)
        if not done:
            reason = reply.decode(errors="replace").removeprefix("ERR ").replace("user_script", "user_function")
            raise CallerError(f"Error registering functions: {reason}")
        return reply

    def clear(self) -> None:
        self._bodies.clear()
        self._compiled_by_digest.clear()
        self.declined_ms.clear()
        self._cached_bytes = 0
        self._sandbox = None

    def run(self, digest: bytes, body: bytes, invocation: Invocation, commands: Commands) -> bytes:
        """Run a script without a pause, and return its reply.

        A script that fails keeps its earlier writes, as in Redis. One that exceeds a limit raises `CallerError`, so its
        transaction undoes them.
        """
        if digest in self._bodies:
            self._bodies[digest] = self._bodies.pop(digest)  # Move it to the end of the eviction order.

        function = self._compile_cached(digest, body)
        sandbox = self._sandbox
        assert sandbox is not None, "it has compiled the script"
        commands.limit_by(sandbox.is_late)
        return _encode_outcome(sandbox, digest, invocation, *sandbox.run(function, invocation, commands.reply_to))

    async def run_in_steps(self, digest: bytes, body: bytes, invocation: Invocation, commands: Commands) -> bytes:
        """Run a script that has raised `ScriptIsLong`, with pauses for other requests."""
        waited_ms = 0
        while len(self.long_runs) >= limits.LONG_SCRIPTS_MAX:
            if waited_ms >= limits.ISOLATED_MS_MAX:
                raise Failed(_TOO_MANY_LONG_SCRIPTS)
            await commands.pause(_TOO_MANY_LONG_SCRIPTS.retry_after_ms)
            waited_ms += _TOO_MANY_LONG_SCRIPTS.retry_after_ms
        self.long_runs.append(commands)
        try:
            await commands.pause()
            sandbox = LuaSandbox(data_bytes_max=max(commands.data_bytes_max(), limits.TRANSACTION_BYTES_MAX))
            outcome = await sandbox.run_in_steps(sandbox.compile(body), invocation, commands)
            if sandbox.has_sent_too_much:
                raise too_many_bytes_error("writes", commands.data_bytes_max())
            return _encode_outcome(sandbox, digest, invocation, *outcome)
        finally:
            self.long_runs.remove(commands)

    def _compile_cached(self, digest: bytes, body: bytes) -> Any:
        if self._sandbox is None or self._sandbox.spent:
            self._sandbox = LuaSandbox()
            self._compiled_by_digest.clear()
        function = self._compiled_by_digest.get(digest)
        if function is None:
            function = self._sandbox.compile(body)
            if digest in self._bodies:
                self._compiled_by_digest[digest] = function
        return function

    def _cache_body(self, digest: bytes, body: bytes) -> None:
        self._bodies[digest] = body
        self._cached_bytes += len(body)
        while len(self._bodies) > limits.SCRIPTS_MAX or self._cached_bytes > limits.SCRIPTS_BYTES_MAX:
            self._remove_script(next(iter(self._bodies)))

    def _remove_script(self, digest: bytes) -> None:
        self._cached_bytes -= len(self._bodies.pop(digest, b""))
        self._compiled_by_digest.pop(digest, None)
        self.declined_ms.pop(digest, None)


def _encode_outcome(
    sandbox: LuaSandbox, digest: bytes, invocation: Invocation, done: bool, reply: bytes, line: int
) -> bytes:
    if done:
        return reply
    code, _, message = reply.decode(errors="replace").partition(" ")
    place = f"user_script:{line}" if line > 0 else "user_script"
    message = (
        f"{_SANDBOX_LOCATION_PATTERN.sub(f'{place}:', message)} script: {(invocation.function or digest).decode()}, on "
        f"@{place}."
    )
    if invocation.function:
        message = message.replace("user_script", "user_function")
    if reply in sandbox.STOPPED:
        raise (ScriptIsLong if reply == sandbox.LATE else CallerError)(message)
    return replies.error(code, message)
