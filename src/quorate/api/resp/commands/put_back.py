"""Put back an element that a blocking pop has taken and cannot deliver.

A list element returns to the end that it came from. A member of a sorted set returns with its score, unless it was
added again. If the pop has emptied the key, the key gets its expiry back.

A failed write is repeated for `PUT_BACK_MS_MAX`. After a write with an unknown outcome, the next attempt first looks
for the element. If another client has taken it by then, it is put back twice: a repeated job is better than a lost one.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from typing import TYPE_CHECKING, Final, NamedTuple

from quorate.api.resp import replies
from quorate.api.resp.commands.whole_collections import cells_now
from quorate.api.resp.isolation import IsolatedRun, execute
from quorate.core.keyspace import split_name
from quorate.core.limits import PUT_BACK_MS_MAX
from quorate.core.store import Failure
from quorate.core.users import EVERYTHING

if TYPE_CHECKING:
    from quorate.api.resp.connection import RespConnection
    from quorate.api.resp.key_snapshots import SnapshotStore

_RETRY_MS: Final = 200

log = logging.getLogger("quorate.server")


class Taken(NamedTuple):
    """An element that was removed from a key."""

    name: bytes
    kind: bytes
    element: bytes
    undo: list[bytes]
    """The command that adds it again."""
    expiry_ms: int
    """Of the key; 0: none."""


class PutBack:
    """Writes one element back, and then calls `done`, whether that has succeeded or not."""

    def __init__(self, connection: RespConnection, taken: Taken, done: Callable[[], None]) -> None:
        self._connection = connection
        self._taken = taken
        self._done = done
        self._ends_ms = connection.server.clock.monotonic_ms() + PUT_BACK_MS_MAX
        self._copies: int | None = None
        """Equal elements that the latest attempt has found in the key; None: it could not read the key."""
        self._copies_before_unknown: int | None = None

    def start(self) -> None:
        self._copies = None
        IsolatedRun(self._connection, [split_name(self._taken.name)], self._add, self._on_added).start()

    def _add(self, snapshot: SnapshotStore) -> bytes:
        taken, server = self._taken, self._connection.server
        if 0 < taken.expiry_ms <= server.clock.wall_ms():
            return replies.OK
        cells = cells_now(snapshot, taken.name, taken.kind)
        if isinstance(cells, Failure):
            return replies.failure(cells)
        self._copies = sum(cell.value == taken.element for cell in cells)
        if self._copies_before_unknown is not None and self._copies > self._copies_before_unknown:
            return replies.OK
        scratch = server.scratch(self._connection)
        scratch.account = EVERYTHING  # The user may have lost its rights since the pop.
        scratch.set_authenticated(True)
        scratch.store = snapshot  # type: ignore[assignment]
        reply = execute(scratch, taken.undo)
        if taken.expiry_ms and not cells:
            execute(scratch, [b"PEXPIREAT", taken.name, b"%d" % taken.expiry_ms])
        return reply

    def _on_added(self, reply: bytes | Failure | None) -> None:
        server = self._connection.server
        if isinstance(reply, Failure):
            if reply.kind == "unknown" and self._copies_before_unknown is None:
                self._copies_before_unknown = self._copies
            if server.clock.monotonic_ms() < self._ends_ms:
                server.scheduler.call_later(_RETRY_MS, self.start)
                return
            reply = replies.failure(reply)
        if reply is not None and reply.startswith(b"-"):
            log.error(
                "could not put back an element of %r that was taken for the client at %s: %s",
                self._taken.name[:128].decode(errors="backslashreplace"),
                self._connection.address,
                reply[1:-2].decode(errors="replace"),
            )
        self._done()
