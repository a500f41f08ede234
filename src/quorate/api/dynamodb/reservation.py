"""Counts what one request decodes in the memory of the node's clients."""

from __future__ import annotations

from typing import Final

from quorate.api.http.call import NO_ROOM, NO_ROOM_RETRY_MS
from quorate.api.http.connection import HttpConnection
from quorate.base.failure import Failure
from quorate.data.failures import Failed
from quorate.data.tables.limits import REQUEST_MEMORY_BYTES_MAX, RESERVED_BYTES_MAX

_NO_ROOM: Final = Failure("overloaded", NO_ROOM, [], NO_ROOM_RETRY_MS)
_TOO_MUCH: Final = Failure("overloaded", "the request's items take too much memory; send fewer in each request")


class Reservation:
    """The memory that one request has reserved. Its connection releases it when the reply is ready."""

    __slots__ = ("_bytes", "_connection", "has_ended")

    def __init__(self, connection: HttpConnection) -> None:
        self._connection = connection
        self._bytes = 0
        self.has_ended = False

    def add(self, size: int) -> None:
        """Reserve `size` more bytes, or release them if it is negative. Raises `Failed` if there is no room."""
        if self.has_ended:
            return
        total = self._bytes + size
        if total > REQUEST_MEMORY_BYTES_MAX:
            raise Failed(_TOO_MUCH)
        if not self._connection.hold(min(total, RESERVED_BYTES_MAX) - min(self._bytes, RESERVED_BYTES_MAX)):
            raise Failed(_NO_ROOM)
        self._bytes = total
