"""Messages of peers to their handlers: replies to the operation whose number they carry, the rest by their type.

What no node of this cluster would send raises `PeerError` before any handler sees it, and costs its sender the
connection (see `arrivals`).
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from typing import Any

from quorate.base.errors import PeerError
from quorate.net.checks import Checks
from quorate.net.messages import PeerMessage
from quorate.net.requests import Operation

Handler = Callable[[int, Any, float], None]
"""Called with the sender's number, the message, and the milliseconds that the message spent in transit."""
Check = Callable[[Any], None]
"""Raises `PeerError` if the message is invalid."""


class Dispatch:
    """What a node does with each message that arrives."""

    __slots__ = (
        "_checks",
        "_handlers",
        "_pending",
        "_screened",
        "_standard_checks",
        "newcomers",
        "refuses_newcomer",
        "replier",
        "reply_age_ms",
    )

    def __init__(self, pending: Mapping[int, Operation], checks: Checks) -> None:
        """`pending`: the requests in flight by number (`requests.RequestTable`)."""
        self._pending = pending
        self._standard_checks = checks
        self._checks: dict[type, Check] = {}
        self._handlers: dict[type, Handler] = {}
        self._screened: dict[type, Handler] = {}
        """The handlers of messages that are looked at by somebody else first."""
        self.newcomers: dict[int, bool] = {}
        """Connected peers that are no members for this node (`newcomers`)."""
        self.refuses_newcomer: Callable[[int, Any, float], bool] = _refuse_nothing
        """Called with their messages: true, and the message goes no further."""
        self.replier = 0
        """Whose reply is being handled, or was last."""
        self.reply_age_ms = 0.0
        """How long the reply that is being handled was under way beyond the least (see `net.age`)."""

    def register(self, handlers: Mapping[type, Handler]) -> None:
        """Message type → handler; a type is handled by one."""
        assert self._handlers.keys().isdisjoint(handlers)
        self._handlers.update(handlers)
        for kind in handlers:
            assert issubclass(kind, PeerMessage)
            if kind.checks_key:
                self.add_check(kind, self._standard_checks.key_of)
            elif kind.check is not PeerMessage.check:
                self.add_check(kind, _own_check(kind.check, self._standard_checks))

    def add_check(self, kind: type, check: Check) -> None:
        """Run `check` on each arriving message of type `kind`, before its handler."""
        assert kind not in self._checks
        self._checks[kind] = check

    def screen(self, kinds: Iterable[type], refuses: Callable[[int, Any], bool]) -> None:
        """From now on, hand messages of these kinds on only if `refuses(member, message)` is false, until `unscreen`.

        So the handlers themselves, some of which are hot, need not ask.
        """
        self.unscreen()
        for kind in kinds:
            handler = self._screened[kind] = self._handlers[kind]
            self._handlers[kind] = _screened(handler, refuses)

    def unscreen(self) -> None:
        self._handlers.update(self._screened)
        self._screened = {}

    def deliver(self, member: int, message: PeerMessage, age_ms: float) -> None:
        """`message` came from `member` and was `age_ms` on its way. Raises `PeerError`."""
        kind = type(message)
        check = self._checks.get(kind)
        if check is not None:
            check(message)
        if self.newcomers and member in self.newcomers and self.refuses_newcomer(member, message, age_ms):
            return
        handler = self._handlers.get(kind)
        if handler is None:
            raise PeerError(f"a member sent a {kind.__name__}, which this node does not accept from members")
        handler(member, message, age_ms)

    def on_reply(self, member: int, message: Any, age_ms: float) -> None:
        """The handler of replies; one that nobody waits for any more is dropped."""
        operation: Any = self._pending.get(message.id)
        if operation is not None:
            if type(message) not in operation.reply_kinds:
                raise PeerError(f"a {type(message).__name__} came where another reply belongs")
            self.replier = member
            self.reply_age_ms = age_ms
            operation.on_reply(member, message)


def _own_check(check: Callable[[Any, Checks], None], checks: Checks) -> Check:
    return lambda message: check(message, checks)


def _refuse_nothing(member: int, message: Any, age_ms: float) -> bool:
    return False


def _screened(handler: Handler, refuses: Callable[[int, Any], bool]) -> Handler:
    def handle(member: int, message: Any, age_ms: float) -> None:
        if not refuses(member, message):
            handler(member, message, age_ms)

    return handle
