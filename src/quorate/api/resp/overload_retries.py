"""Retries what load or a stall has made fail, because Redis clients do not retry.

Only an attempt that has certainly done nothing is retried. A session retries a single request (`Session.retry`), so a
command can continue after its first write. `call.until_served` runs a whole command again, such as a transaction that
has lost its races. A command on the fast path gets a session only when its request fails.

A request with a deadline is never retried, because its client may have switched to another node. Nor is one whose
client has given up, unless its command is partly done.
"""

from functools import partial
from typing import cast

from quorate.api.resp.connection import RespConnection
from quorate.api.resp.traffic.pipeline import PendingReply
from quorate.base import steps
from quorate.base.admission.pressure import retry_delay_ms
from quorate.base.failure import Failure
from quorate.base.time_parts import Part
from quorate.data.session import Operation, Session, send_write
from quorate.data.session_settings import DEFAULTS, Options
from quorate.dynamo.requests import GetRequest, GetResult, PutResult
from quorate.metadata.users import ADMIN_ACCOUNT, Account
from quorate.values.requests import DataWrite


async def back_off(
    session: Session, pending: PendingReply, failure: Failure, began_ms: float, retried_ms: float | None
) -> bool:
    """Implement `Session.back_off` for the command that `pending` belongs to."""
    connection = cast(RespConnection, pending.connection)
    server = connection.server
    now_ms = server.clock.monotonic_ms()
    # A command that fails while it is being started has no `started_ms` yet.
    sent_ms = (pending.started_ms or connection.clock_ms) if retried_ms is None else retried_ms
    delay_ms = retry_delay_ms(server.store.pressure, failure, now_ms - began_ms, now_ms - sent_ms)
    if not delay_ms or connection.pipeline.unordered or not connection.open:
        return False
    server.queue.note_busy()
    connection.pipeline.slow_down()
    await session.pause(delay_ms)
    return connection.open and (not connection.gave_up() or session.has_written)


class FastPathSession(Session):
    """A session for a command that began without one. It needs no `account` if its rights have been checked."""

    def __init__(self, pending: PendingReply, account: Account = ADMIN_ACCOUNT, options: Options = DEFAULTS) -> None:
        super().__init__(cast(RespConnection, pending.connection).server.database, account, options)
        self._pending = pending
        self.gave_up = cast(RespConnection, pending.connection).gave_up

    def twin(self) -> Session:
        return FastPathSession(self._pending)

    def back_off(self, failure: Failure, began_ms: float, retried_ms: float | None) -> Operation[bool]:
        return back_off(self, self._pending, failure, began_ms, retried_ms)

    def note_span(self, part: Part, began_ms: float) -> None:
        presence = cast(RespConnection, self._pending.connection).presence
        presence.own_spans.note(part, began_ms, self.database.clock.monotonic_ms())


class PendingRead(PendingReply):
    """The pending reply of a command that is one get."""

    request: GetRequest

    def on_first_attempt(self, result: GetResult | Failure) -> None:
        if isinstance(result, GetResult) or self.request.timeout_ms:
            self.on_result(result)
        else:
            session = FastPathSession(self)
            steps.run(session.retry(session.store.get, self.request, result), self.on_result)

    def on_result(self, result: GetResult | Failure) -> None:
        raise NotImplementedError


class PendingWrite(PendingReply):
    """The pending reply of a command that is one put."""

    request: DataWrite

    def on_first_attempt(self, result: PutResult | Failure) -> None:
        if isinstance(result, PutResult) or self.request.timeout_ms:
            self.on_result(result)
        else:
            session = FastPathSession(self)
            steps.run(
                session.retry(partial(send_write, session.store.put, session.gave_up), self.request, result),
                self.on_result,
            )

    def on_result(self, result: PutResult | Failure) -> None:
        raise NotImplementedError
