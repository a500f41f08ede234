"""Runs the commands of a pipeline that have waited for the same always-writable key.

They start together, and each hands its one request to the key's queue. The queue joins as many as it can
(`data.types.joins`), and has one request under way at a time. Only the queue retries, so no retry can reorder them.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any, Final

from quorate.api.resp.call import ClientCall, DataCommand, started
from quorate.api.resp.connection import RespConnection
from quorate.api.resp.overload_retries import FastPathSession
from quorate.api.resp.traffic.pipeline import JoinedRequest, PendingReply
from quorate.api.resp.traits import Handler
from quorate.base import limits, steps
from quorate.base.admission.limit import ABANDONED, GaveUp
from quorate.base.failure import Failure
from quorate.data.keys import Key
from quorate.data.rights import Need, require
from quorate.data.run_command import run_command
from quorate.data.session import Operation, raise_if_failure, send_write
from quorate.data.types.joins import Joiner, Request
from quorate.data.workspaces.operations import done
from quorate.dynamo.requests import GetRequest, GetResult, PutReply
from quorate.values.requests import PutRequest

_REQUESTS_MAX: Final = 2 * limits.CHANGES_PER_STEP_MAX
"""How many requests one step looks at."""


def joined_handler(run: DataCommand) -> Handler:
    """Return the handler of a command that sends at most one request, before it first waits."""

    def handler(connection: RespConnection, arguments: list[bytes]) -> None:
        call = _JoinedCall(connection)
        call.command = arguments
        run_command(call, started(run, call, arguments), call.reply)

    return handler


class _JoinedCall(ClientCall):
    def get(self, key: Key, r: int = 0, by_name: bool = False) -> Operation[GetResult]:
        require(self.account, Need.READ, key[0])
        return self._join(GetRequest(key[0], key[1]))

    def ask(self, ask: Any, request: Any) -> Operation[Any]:
        return self._join(request)

    def _send_put(self, gave_up: GaveUp, request: PutRequest, reply: PutReply) -> None:
        join(self.connection, self.pending, request, reply)

    def retry(self, ask: Any, request: Any, answer: Any) -> Operation[Any]:
        return done(answer)

    async def _join(self, request: Request) -> Any:
        return raise_if_failure(await steps.Wait(partial(join, self.connection, self.pending, request)))


def join(connection: RespConnection, pending: PendingReply, request: Request, reply: Callable[[Any], None]) -> None:
    """Queue a request. The queue starts when the commands that are ready now have added theirs."""
    key = (request.bucket, request.key)
    queues = connection.pipeline.joined_requests
    queue = queues.setdefault(key, [])
    queue.append(JoinedRequest(pending, request, reply))
    if len(queue) == 1:
        connection.pipeline.key_order.after_ready(partial(_start_queue, connection, key))


def _start_queue(connection: RespConnection, key: Key) -> None:
    steps.run(_run_queue(connection, key))


async def _run_queue(connection: RespConnection, key: Key) -> None:
    server = connection.server
    queue = connection.pipeline.joined_requests[key]
    bytes_max = min(limits.ONE_ROUND_WRITES_BYTES_MAX, server.value_bytes_max)
    while queue:
        send = partial(_send, connection, queue[0].pending)
        joiner = Joiner(send, server.clock.wall_ms(), server.store.level(), bytes_max)
        results = await joiner.run_first([one.request for one in queue[:_REQUESTS_MAX]])
        for place, result in enumerate(results):
            queue[place].reply(result)
        del queue[: len(results)]  # Only now, so that a command that a reply has started begins no second run.
    del connection.pipeline.joined_requests[key]


async def _send(connection: RespConnection, pending: PendingReply, request: Any) -> Any:
    if connection.flow.transport is None:
        return ABANDONED
    session = FastPathSession(pending)
    store = session.store
    send: Any = store.get
    if type(request) is not GetRequest:
        send = partial(send_write, store.put if type(request) is PutRequest else store.change_expiry, session.gave_up)
    result = await steps.Wait(partial(send, request))
    return await session.retry(send, request, result) if isinstance(result, Failure) else result
