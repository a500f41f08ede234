"""Lets a long script pause for other requests.

Lua 5.1 cannot yield from a hook or inside `pcall`. So the script gets a thread, which serves only as a coroutine: the
thread and the event loop never run at the same time.
"""

import gc
import threading
from collections.abc import Callable
from queue import SimpleQueue
from typing import Final, NamedTuple

from quorate.api.resp import replies
from quorate.base.errors import CallerError
from quorate.base.limits import (
    MIB,
)

Outcome = tuple[bool, bytes, int]
"""(True, the reply, 0) if a script has finished, or else (False, the error, its line or 0)."""
STOPPED_REPLY: Final = replies.error("ERR", "the script was stopped")
_THREAD_STACK_BYTES: Final = 16 * MIB
"""Lua's deepest recursion in C needs about 2 MiB, and some systems give a thread less by default."""


class Request(NamedTuple):
    """A request from a script's thread to the event loop: to run a command, or just to pause if it has no command."""

    used_s: float
    arguments: list[bytes]
    resp3: bool


class ScriptThread:
    """Runs `work` on a thread that alternates with the event loop."""

    def __init__(self, work: Callable[[ScriptThread], Outcome]) -> None:
        self._requests: SimpleQueue[Request | Outcome | Exception] = SimpleQueue()
        self._replies: SimpleQueue[bytes] = SimpleQueue()
        self.is_stopped = False
        usual_bytes = threading.stack_size(_THREAD_STACK_BYTES)
        try:
            threading.Thread(target=self._thread_main, args=(work,), name="script", daemon=True).start()
        except RuntimeError as error:
            raise CallerError(f"the node cannot run a long script now: {error}") from None
        finally:
            threading.stack_size(usual_bytes)

    def _thread_main(self, work: Callable[[ScriptThread], Outcome]) -> None:
        self._replies.get()
        try:
            self._requests.put(work(self))
        except Exception as error:
            self._requests.put(error)

    def ask(self, request: Request) -> bytes:
        """Hand control to the event loop, and return its reply. Called on the script's thread."""
        if self.is_stopped:
            return STOPPED_REPLY
        self._requests.put(request)
        return self._replies.get()

    def resume(self, reply: bytes) -> Request | Outcome:
        """Hand control to the thread, and return its next request or its outcome."""
        collects = gc.isenabled()
        gc.disable()  # Finalizers of the node's objects must not run on the script's thread.
        try:
            self._replies.put(reply)
            request = self._requests.get()
        finally:
            if collects:
                gc.enable()
        if isinstance(request, Exception):
            raise request
        return request

    def stop(self) -> None:
        """Make the thread unwind its script and end. This does not wait, because the garbage collector may call it."""
        self.is_stopped = True
        self._replies.put(STOPPED_REPLY)
