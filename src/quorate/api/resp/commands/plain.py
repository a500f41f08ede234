"""The direct path of GET, and of SET without options: one request to the store, without a session or a coroutine.

`RespConnection.start` has checked the rights. In transactions and scripts, these commands run as `strings` has them.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from quorate.api.resp import replies
from quorate.api.resp.pending_replies import PendingReply
from quorate.core.store import Failure, GetRequest, GetResult, PutRequest, PutResult
from quorate.data.types.cells import WRONG_TYPE
from quorate.data.types.strings import latest

if TYPE_CHECKING:
    from quorate.api.resp.command import Handler
    from quorate.api.resp.connection import RespConnection


class PendingGet(PendingReply):
    def on_result(self, result: GetResult | Failure) -> None:
        if isinstance(result, Failure):
            self.fill(replies.failure(result))
            return
        siblings = result.siblings
        if len(siblings) == 1:
            value = siblings[0].value
            self.fill(b"$%d\r\n%b\r\n" % (len(value), value))
        elif result.collection is not None:
            self.fill(replies.failure(WRONG_TYPE))
        else:
            sibling = latest(self.connection.server.store, siblings)
            self.fill(replies.null(self.resp3) if sibling is None else replies.bulk(sibling.value))


class PendingSet(PendingReply):
    def on_result(self, result: PutResult | Failure) -> None:
        self.fill(replies.failure(result) if isinstance(result, Failure) else replies.OK)


def get(connection: RespConnection, arguments: list[bytes]) -> None:
    bucket, key = connection.key(arguments[1])
    pending = PendingGet(connection, connection.resp3)
    connection.pending.append(pending)
    connection.store.get(GetRequest(bucket, key), pending.on_result)


def set_or(general: Handler) -> Handler:
    """The handler of SET. It leaves options and oversized values to `general`."""

    def handler(connection: RespConnection, arguments: list[bytes]) -> None:
        value = arguments[2]
        size = len(value)
        if len(arguments) > 3 or size > connection.server.value_bytes_max:
            general(connection, arguments)
            return
        bucket, key = connection.key(arguments[1])
        connection.held_bytes += size
        pending = PendingSet(connection, connection.resp3, size)
        connection.pending.append(pending)
        connection.store.put(PutRequest(bucket, key, value), pending.on_result)

    return handler
