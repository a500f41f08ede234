"""BLPOP, BZPOPMIN and their variants: take an element of a list or sorted set, and wait for one if there is none.

They look again every `LOOK_AGAIN_MS`, since an element may be added through any node. As in Redis, the connection runs
no other command until the reply. They need a `conflicts=none` bucket, where each element goes to one client.

A client that has closed its connection takes nothing, and neither does a user who has lost the right. Both are checked
before an element is removed, and again just before the reply is written. In the second case the element is put back
(`data.types.queues`). TCP does not distinguish a half close from a close, so a half close also ends the pop, with a
null reply. As in Redis, the commands behind a pop that had to wait are then dropped. Once a reply is written to the
socket it counts as delivered: the protocol has no acknowledgements.

Rejected: to have nodes wake each other's clients. A message that is lost would leave a client waiting.
"""

from __future__ import annotations

import logging
from math import isfinite
from typing import TYPE_CHECKING, Final

from quorate.api.resp import replies
from quorate.api.resp.call import Call
from quorate.api.resp.command import ANY_NUMBER, NOT_IN_TRANSACTIONS, WRITE, Command
from quorate.api.resp.liveness import keep_alive
from quorate.core.cells import LIST, SORTED_SET
from quorate.core.errors import CallerError
from quorate.core.store import Failure
from quorate.core.users import EVERYTHING
from quorate.data.failures import NOT_SERVING
from quorate.data.keys import require_no_conflicts
from quorate.data.transactions.runner import atomically
from quorate.data.types import queues

if TYPE_CHECKING:
    from quorate.api.resp.connection import RespConnection

LOOK_AGAIN_MS: Final = 100
_TIMEOUT_S_MAX: Final = 1e9
_WHY: Final = "two clients could get the same element"
_AGAIN: Final = b"again"
"""The result of an attempt that shares its run with a pop from another key. If a run writes two keys and the second
write fails, the element of the first is lost."""
_BACKLOG: Final = replies.error(
    "ERR", "too many commands were sent behind a blocked command; the connection closes. Use another one for them"
)

log = logging.getLogger("quorate.server")


class BlockedPop:
    """A client that waits for an element. It is in `connection.blocked` until it has its reply."""

    def __init__(
        self,
        connection: RespConnection,
        command: Command,
        arguments: list[bytes],
        kind: bytes,
        last: bool,
        timeout_s: float,
    ) -> None:
        self._connection = connection
        self._server = connection.server
        self._login = connection.login
        self._command = command
        self._arguments = arguments
        self._names = arguments[1:-1]
        self._keys = [connection.key(name) for name in self._names]
        self._kind = kind
        self._last = last
        self._ends_ms = self._server.clock.monotonic_ms() + 1000 * (timeout_s or _TIMEOUT_S_MAX)
        self._call = Call(connection)
        self._pending = self._call.pending
        self._null = replies.null_array(self._pending.resp3)
        self._next_look: object | None = None
        """Identifies the timer that is to start the next attempt; None: an attempt is in flight."""
        self._waited = False
        """An attempt has found all keys empty."""
        self._refusal = b""
        """The reply, once it is clear that this pop must take nothing."""
        self._taken: queues.Element | None = None
        """By the current attempt, which may still fail."""
        self._reply = b""
        """With the element, between its removal and `hand_over`."""
        connection.block(self._pending, self)

    def look(self) -> None:
        """Make one attempt to take an element."""
        self._next_look = None
        connection = self._connection
        # An element must not wait in this node's memory behind a reply that may take any time.
        ready = next(iter(connection.blocked)) is self._pending and not connection.writing_paused
        if (self._waited or not ready) and not self._may_take():
            self._finish(self._refusal)
        elif ready:
            self._server.pops_in_flight += 1
            call = self._call.fork()
            call.run(atomically(call, self._keys, self._take), self._on_attempt)
        else:
            self._look_later(LOOK_AGAIN_MS)

    def hand_over(self) -> None:
        """Deliver the element if there is one, or put it back. The connection writes this reply next, or is lost."""
        reply, self._reply = self._reply, b""
        if not reply:
            return
        if self._may_deliver():
            self._end_attempt()
            self._finish(reply)
        else:
            self._put_back(certain=True)

    def wake(self) -> None:
        if self._next_look is not None:
            self._look_later(0)

    def _put_back(self, certain: bool) -> None:
        assert self._taken is not None, "an attempt has chosen an element"
        call = self._call.fork()
        call.account = EVERYTHING  # The user may have lost its rights since the pop.
        call.run(queues.put_back(call, self._taken, certain), self._on_put_back)

    def _may_deliver(self) -> bool:
        connection = self._connection
        if not self._refusal:
            account = self._server.logins.rights_of(self._login)
            self._refusal = connection.denial(self._command, self._arguments, account)
        if not self._refusal and connection.hung_up():
            self._refusal = self._null
        if not self._refusal and self._waited and connection.backlogged:
            self._refusal = _BACKLOG  # The end of the connection could be hidden behind the unread commands.
        return not self._refusal

    def _may_take(self) -> bool:
        """A node that shuts down still delivers what it has taken, but takes no more."""
        if self._may_deliver() and self._connection.closing:
            self._refusal = self._null
        return not self._refusal

    async def _take(self, call: Call) -> bytes:
        """Remove an element of the first key that has one, and give the reply. Empty: all keys are empty."""
        assert call.workspace is not None, "this is the body of a transaction"
        self._taken = None
        for name, key in zip(self._names, self._keys, strict=True):
            element = await queues.peek(call, key, self._kind, self._last)
            if element is None:
                continue
            if not self._may_take():
                return self._refusal
            if not call.spans(self._keys) and call.workspace.has_written_other_than(key):
                return _AGAIN
            await queues.take(call, element)
            self._taken = element
            score = [] if self._kind == LIST else [replies.double(element.score, call.resp3)]
            return replies.array([replies.bulk(name), replies.bulk(element.value), *score])
        return b""

    def _on_attempt(self, reply: bytes | Failure) -> None:
        if isinstance(reply, bytes) and self._taken is not None:
            self._reply = reply
            self._pending.hold(len(reply))
            if self._connection.open:
                self._connection.flush_soon()
            else:
                self.hand_over()
            return
        if isinstance(reply, Failure) and reply.kind == "unknown" and self._taken and not self._may_deliver():
            self._put_back(certain=False)  # No client would learn that an element may be gone.
            return
        self._end_attempt()
        if isinstance(reply, Failure):
            self._finish(replies.failure(reply))
        elif reply is _AGAIN:
            self._look_later(0)
        elif reply:
            self._finish(reply)
        else:
            self._wait()

    def _on_put_back(self, failure: Failure | None) -> None:
        if failure is not None and self._taken is not None:
            log.error(
                "could not put back an element of %r that was taken for the client at %s: %s",
                b":".join(self._taken.key)[:128].decode(errors="backslashreplace"),
                self._connection.address,
                failure.message,
            )
        self._end_attempt()
        self._finish(self._refusal)

    def _end_attempt(self) -> None:
        self._server.pops_in_flight -= 1

    def _wait(self) -> None:
        if not self._waited:
            self._waited = True
            keep_alive(self._connection.transport)
        left_ms = self._ends_ms - self._server.clock.monotonic_ms()
        if left_ms <= 0 or not self._may_take():
            self._finish(self._refusal or self._null)
        else:
            self._look_later(min(LOOK_AGAIN_MS, left_ms))

    def _finish(self, reply: bytes) -> None:
        connection = self._connection
        del connection.blocked[self._pending]
        if reply is _BACKLOG or (self._waited and self._refusal and connection.hung_up()):
            connection.close_after_replies()
        self._pending.fill(reply)
        following = next(iter(connection.blocked.values()), None)
        if following is not None:
            following.wake()

    def _look_later(self, delay_ms: float) -> None:
        """Replaces an earlier timer."""
        token = self._next_look = object()
        self._server.scheduler.call_later(delay_ms, lambda: self.look() if self._next_look is token else None)


def _blocking(name: str, kind: bytes, last: bool, which: str) -> Command:
    """The command, key [key …] and timeout"""

    def handler(connection: RespConnection, arguments: list[bytes]) -> None:
        keys = [connection.key(key) for key in arguments[1:-1]]
        if not connection.store.serves:
            connection.reply(replies.failure(NOT_SERVING))
            return
        require_no_conflicts(connection.store, keys, f"{name.upper()} needs", _WHY)
        try:
            timeout_s = float(arguments[-1])
        except ValueError:
            timeout_s = -1.0
        if not isfinite(timeout_s) or timeout_s < 0:
            raise CallerError("timeout is not a float or negative: it is in seconds, and 0 is for ever")
        BlockedPop(connection, command, arguments, kind, last, min(timeout_s, _TIMEOUT_S_MAX)).look()

    flags = (*WRITE, "noscript", "blocking", NOT_IN_TRANSACTIONS)
    summary = f"Take the {which}, and wait for one if there is none"
    group = "list" if kind == LIST else "sorted-set"
    command = Command(name, handler, 3, ANY_NUMBER, summary, flags, 1, -2, 1, group, lists=True)
    return command


COMMANDS = [
    _blocking("blpop", LIST, False, "first element of a list"),
    _blocking("brpop", LIST, True, "last element of a list"),
    _blocking("bzpopmin", SORTED_SET, False, "member with the lowest score"),
    _blocking("bzpopmax", SORTED_SET, True, "member with the highest score"),
]
