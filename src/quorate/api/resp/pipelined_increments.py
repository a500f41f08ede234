"""Sends the increments of a pipeline that have waited for the same key as one request.

As separate requests they could swap replies: if `INCRBY k 1` is refused and retried, `INCRBY k 10` overtakes it. And
one after the other, each would cost a round trip.
"""

from __future__ import annotations

from functools import partial
from typing import cast

from msgspec.structs import replace

from quorate.api.resp.call import with_publication
from quorate.api.resp.connection import RespConnection
from quorate.api.resp.overload_retries import FastPathSession, PendingWrite
from quorate.base import steps
from quorate.base.failure import Failure
from quorate.base.limits import CHANGES_PER_STEP_MAX
from quorate.data.keys import Key
from quorate.data.session import send_write
from quorate.data.types.counters import join_additions
from quorate.dynamo.requests import PutResult
from quorate.values.requests import PutRequest


def add(connection: RespConnection, key: Key, pending: PendingWrite) -> None:
    """Keep an increment that has waited, until those that were released with it have started too."""
    pipeline = connection.pipeline
    if key not in pipeline.increments:
        pipeline.increments[key] = []
        pipeline.key_order.after_ready(lambda: steps.run(_send_in_order(connection, key)))
    pipeline.increments[key].append(pending)


async def _send_in_order(connection: RespConnection, key: Key) -> None:
    waiting = cast(list[PendingWrite], connection.pipeline.increments.pop(key))
    if connection.announces:
        for pending in waiting:
            pending.request = with_publication(connection, pending.request)
    # A leader publishes one keyspace event for each request.
    count = 1 if waiting[0].request.publication else CHANGES_PER_STEP_MAX
    for start in range(0, len(waiting), count):
        await _send_together(waiting[start : start + count])


async def _send_together(batch: list[PendingWrite]) -> None:
    result = await _put(batch[0], join_additions([pending.request for pending in batch]))
    if isinstance(result, PutResult):
        for pending, total in zip(batch, result.outcomes, strict=True):
            pending.on_result(replace(result, outcomes=(total,)))
    elif result.kind == "caller" and len(batch) > 1:
        # Nothing was applied, but the error may belong to only one of them, as an overflow does.
        for pending in batch:
            pending.on_result(await _put(pending, pending.request))
    else:
        for pending in batch:
            pending.on_result(result)


async def _put(pending: PendingWrite, request: PutRequest) -> PutResult | Failure:
    session = FastPathSession(pending)
    send = partial(send_write, session.store.put, session.gave_up)
    result: PutResult | Failure = await steps.Wait(partial(send, request))
    return result if isinstance(result, PutResult) else await session.retry(send, request, result)
