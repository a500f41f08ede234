"""Routes each arriving message to its handler: a reply by its request id, any other message by its type.

A message that fails its checks raises `PeerError` before any handler sees it, and the transport closes the connection.
"""

from collections.abc import Callable, Iterable, Mapping
from functools import partial
from typing import Any

from quorate.base.errors import PeerError
from quorate.net.checks import Checks
from quorate.net.messages import PeerMessage
from quorate.net.requests import BLOCK_MASK, IdBlock, Operation

Handler = Callable[[int, Any, float], None]
"""Called with the sender's number, the message, and the milliseconds that the message spent in transit."""
Check = Callable[[Any], None]
"""A function that raises `PeerError` if the message is invalid."""


class Dispatch:
    """One node's table of message handlers and checks."""

    def __init__(self, pending: Mapping[int, Operation], checks: Checks) -> None:
        """`pending` is `RequestTable.pending`: the operations in flight, by request id."""
        self._pending_requests = pending
        self._standard_checks = checks
        self._checks_by_type: dict[type, Check] = {}
        self._handlers_by_type: dict[type, Handler] = {}
        self._unfiltered_handlers: dict[type, Handler] = {}
        """The original handlers of the message types that `screen` is currently filtering."""
        self.newcomers: dict[int, Callable[[int, Any, float], bool]] = {}
        """The connected peers that joined the cluster in a ring that this node has not received yet. Each has a filter,
        which returns True for a message that must not be handled."""
        self.barred: dict[int, bool] = {}
        """The connected peers that count as disconnected, because their disk or this node's hangs."""
        self.exempt: set[type] = set()
        """The only message types that are exchanged with `barred` peers."""
        self.parks: Callable[[int, Any, float], bool] | None = None
        """A hook that is set while the disk is slow. If it returns True, it has queued the message to deliver later."""
        self.replier = 0
        """The number of the member that sent the latest reply."""
        self.reply_age_ms = 0.0
        """How much longer the latest reply was in transit than the fastest frame on its connection (`net.age`)."""

    def register(self, handlers: Mapping[type, Handler]) -> None:
        """Set the handler for each message type, and enable the checks that the type declares."""
        assert self._handlers_by_type.keys().isdisjoint(handlers)
        self._handlers_by_type.update(handlers)
        for kind in handlers:
            assert issubclass(kind, PeerMessage)
            if kind.checks_key:
                self.add_check(kind, self._standard_checks.key_of)
            elif kind.check is not PeerMessage.check:
                self.add_check(kind, partial(kind.check, checks=self._standard_checks))

    def add_check(self, kind: type, check: Check) -> None:
        """Run `check` on each arriving message of type `kind`, before its handler."""
        assert kind not in self._checks_by_type
        self._checks_by_type[kind] = check

    def screen(self, kinds: Iterable[type], refuses: Callable[[int, Any], bool]) -> None:
        """Until `unscreen` is called, drop messages of these `kinds` for which `refuses(member, message)` is true.

        The handlers are wrapped only for that time, so the test costs nothing in normal operation.
        """
        self.unscreen()
        for kind in kinds:
            handler = self._unfiltered_handlers[kind] = self._handlers_by_type[kind]
            self._handlers_by_type[kind] = _filtering_handler(handler, refuses)

    def unscreen(self) -> None:
        """Remove the filter that `screen` has installed."""
        self._handlers_by_type.update(self._unfiltered_handlers)
        self._unfiltered_handlers = {}

    def deliver(self, member: int, message: PeerMessage, age_ms: float) -> None:
        """Check and handle a message from `member` that spent `age_ms` in transit. Raises `PeerError`."""
        kind = type(message)
        handler = self._handlers_by_type.get(kind)
        check = self._checks_by_type.get(kind)
        if check is not None:
            check(message)
        if self.barred and member in self.barred and kind not in self.exempt:
            return
        if self.newcomers and member in self.newcomers and self.newcomers[member](member, message, age_ms):
            return
        if self.parks is not None and self.parks(member, message, age_ms):
            return
        if handler is None:
            raise PeerError(f"a member sent a {kind.__name__}, which this node does not accept from members")
        handler(member, message, age_ms)

    def on_reply(self, member: int, message: Any, age_ms: float) -> None:
        """Pass a reply to the operation that waits for it. A reply to a finished operation is dropped."""
        operation: Any = self._pending_requests.get(message.id)
        if operation is None:
            operation = self._pending_requests.get(message.id & ~BLOCK_MASK)
            if not issubclass(type(operation), IdBlock):
                return
        if type(message) not in operation.reply_kinds:
            raise PeerError(f"a peer sent an unexpected reply of type {type(message).__name__}")
        self.replier = member
        self.reply_age_ms = age_ms
        operation.on_reply(member, message)


def ignoring_age(handler: Callable[[int, Any], object]) -> Handler:
    """Adapt `handler(member, message)` to the `Handler` signature, by dropping the `age_ms` argument."""

    def handle(member: int, message: Any, age_ms: float) -> None:
        handler(member, message)

    return handle


def _filtering_handler(handler: Handler, refuses: Callable[[int, Any], bool]) -> Handler:
    def handle(member: int, message: Any, age_ms: float) -> None:
        if not refuses(member, message):
            handler(member, message, age_ms)

    return handle
