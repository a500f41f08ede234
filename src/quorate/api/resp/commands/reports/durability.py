"""WAIT, WAITAOF, SAVE, BGSAVE and LASTSAVE: what Redis clients ask to learn whether their writes are safe.

One copy of a write stands for Redis's master, and the others for its replicas. The log of a node stands for both the
AOF and the RDB file.
"""

from collections.abc import Callable
from typing import Final

from quorate.api.arguments import parse_integer
from quorate.api.resp import replies
from quorate.api.resp.command import ADMIN, BLOCKING, CONNECTION, Command
from quorate.api.resp.connection import RespConnection
from quorate.api.resp.options import INTEGER_MAX
from quorate.base.errors import CallerError
from quorate.base.failure import Failure
from quorate.base.ports import Cancellable
from quorate.data.rights import Need
from quorate.interface.own_writes import Doubt

_FIRST_PAUSE_MS: Final = 5.0
_PAUSE_MAX_MS: Final = 200.0
"""The pause between two counts doubles up to this."""
_TIMEOUT_MAX_MS: Final = 366 * 86_400_000
_BACKLOGGED_MAX_MS: Final = 30_000
"""The longest wait with a full input buffer, behind which the node cannot see its client leave."""
_IN_DOUBT: Final = replies.error(
    "ERR", "a write of this connection has an unknown outcome, so no replica can be counted. Repeat that write first"
)
_INTERRUPTED: Final = replies.failure(
    Failure("unavailable", "the wait has ended early, because the connection is closing or has too much unread input")
)


class _WaitForCopies:
    """One WAIT or WAITAOF, as a `pipeline.Blocked`. It begins once all earlier commands of its connection have ended,
    and later ones wait for it."""

    def __init__(
        self, connection: RespConnection, copies: int, synced: bool, timeout_ms: int, encode: Callable[[int], bytes]
    ) -> None:
        """`encode` turns the number of copies into the reply."""
        self._connection = connection
        self._writes = connection.state.own_writes()
        self._durability = connection.store.durability
        self._wanted_copies = copies
        self._synced = synced
        self._timeout_ms = timeout_ms
        self._encode = encode
        self._pending = connection.pending_reply()
        self._began_ms = 0.0
        self._pause_ms = _FIRST_PAUSE_MS
        self._deadline: Cancellable | None = None
        self._pause: Cancellable | None = None

    def start(self) -> None:
        self._connection.pipeline.runs_alone = True
        self._connection.when_reply_is_next(self._pending, self._begin)

    def _begin(self, _: None) -> None:
        connection = self._connection
        self._writes.update_to_ring()
        if connection.writer.has_unknown_outcome:
            connection.writer.has_unknown_outcome = False
            self._writes.doubt = Doubt.UNREPORTED
        if self._is_met() or not connection.open:
            self._finish(self._count_reply())
        elif self._writes.doubt is not Doubt.NONE:
            self._writes.doubt = Doubt.REPORTED
            self._finish(_IN_DOUBT)
        elif not self._timeout_ms and (obstacle := self._durability.obstacle(self._writes, self._wanted_copies)):
            self._finish(replies.error("ERR", f"this wait would never end: {obstacle}"))
        else:
            self._began_ms = connection.server.clock.monotonic_ms()
            if self._timeout_ms:
                self._deadline = connection.server.scheduler.call_later(self._timeout_ms, lambda: self.unblock(None))
            connection.flow.block(self._pending, self)
            self._count()

    def _known_copies(self) -> int:
        return self._durability.known_copies(self._writes, self._synced)

    def _is_met(self) -> bool:
        return self._known_copies() >= self._wanted_copies

    def _count_reply(self) -> bytes:
        return self._encode(self._known_copies())

    def _count(self) -> None:
        self._durability.count_copies(self._writes, self._on_counted)

    def _on_counted(self, copies: int) -> None:
        if self._pending.body is not None:
            return  # The connection may have written again, so the count is outdated.
        self._writes.confirm(copies)
        if self._is_met():
            self._finish(self._count_reply())
        elif self._must_end():
            self._finish(_INTERRUPTED)
        else:
            self._pause = self._connection.server.scheduler.call_later(self._pause_ms, self._count)
            self._pause_ms = min(2 * self._pause_ms, _PAUSE_MAX_MS)

    def _must_end(self) -> bool:
        """True if the client may have left, or the node is stopping. TCP cannot tell a half close from a close."""
        connection = self._connection
        flow = connection.flow
        is_blind = flow.backlogged and connection.server.clock.monotonic_ms() - self._began_ms > _BACKLOGGED_MAX_MS
        return is_blind or flow.closing or flow.is_last_pipeline or flow.presence.has_closed()

    def _finish(self, reply: bytes) -> None:
        for timer in (self._deadline, self._pause):
            if timer is not None:
                timer.cancel()
        self._durability.cancel_count(self._writes)
        pipeline = self._connection.pipeline
        pipeline.blocked.pop(self._pending, None)
        pipeline.runs_alone = False
        self._pending.fill(reply)

    # `pipeline.Blocked`

    def is_waiting(self) -> bool:
        return True

    def is_popping(self) -> bool:
        return False

    def hand_over(self) -> None:
        if not self._connection.open:
            self._finish(_INTERRUPTED)

    def wake(self) -> None:
        """Do nothing, because the state of the connection is checked after each count."""

    def unblock(self, reply: bytes | None) -> None:
        self._finish(reply or self._count_reply())


def _parse_timeout(argument: bytes) -> int:
    return min(parse_integer(argument, "timeout", 0, INTEGER_MAX), _TIMEOUT_MAX_MS)


def _copies_for(replicas: int) -> int:
    return replicas + 1 if replicas > 0 else 0


def wait(connection: RespConnection, arguments: list[bytes]) -> None:
    """WAIT numreplicas timeout"""
    replicas = parse_integer(arguments[1], "numreplicas", -INTEGER_MAX, INTEGER_MAX)
    timeout_ms = _parse_timeout(arguments[2])
    _WaitForCopies(connection, _copies_for(replicas), False, timeout_ms, _encode_replicas).start()


def _encode_replicas(copies: int) -> bytes:
    return replies.integer(max(0, copies - 1))


def waitaof(connection: RespConnection, arguments: list[bytes]) -> None:
    """WAITAOF numlocal numreplicas timeout"""
    local = parse_integer(arguments[1], "numlocal", 0, 1)
    replicas = parse_integer(arguments[2], "numreplicas", 0, INTEGER_MAX)
    timeout_ms = _parse_timeout(arguments[3])
    _WaitForCopies(connection, max(local, _copies_for(replicas)), True, timeout_ms, _encode_disks).start()


def _encode_disks(copies: int) -> bytes:
    return replies.array([replies.integer(min(1, copies)), _encode_replicas(copies)])


def _asking_for_nothing(arguments: list[bytes]) -> list[bytes]:
    """In MULTI, as in Redis, the command replies without waiting. Invalid arguments stay, to get their error."""
    return [b"0" if argument.isdigit() else argument for argument in arguments]


def _save(connection: RespConnection, reply: bytes) -> None:
    """Sync the cluster's logs once the connection's earlier commands have ended, and then send `reply`."""
    pending = connection.pending_reply()
    connection.pipeline.runs_alone = True

    def on_saved(failure: Failure | None) -> None:
        connection.pipeline.runs_alone = False
        pending.fill(reply if failure is None else replies.failure(failure))

    connection.when_reply_is_next(pending, lambda _: connection.store.durability.save(on_saved))


def save(connection: RespConnection, arguments: list[bytes]) -> None:
    _save(connection, replies.OK)


def bgsave(connection: RespConnection, arguments: list[bytes]) -> None:
    """BGSAVE [SCHEDULE]. The sync takes milliseconds, so it ends before the reply, which can then report a failure."""
    if [argument.upper() for argument in arguments[1:]] not in ([], [b"SCHEDULE"]):
        raise CallerError("syntax error: use BGSAVE [SCHEDULE]")
    _save(connection, b"+Background saving started\r\n")


def lastsave(connection: RespConnection, arguments: list[bytes]) -> None:
    pending = connection.pending_reply()
    connection.store.durability.save_status(lambda status: pending.fill(replies.integer(status.saved_ms // 1000)))


_WAIT_FLAGS: Final = ("noscript", BLOCKING)

COMMANDS = [
    Command(
        "wait",
        wait,
        3,
        3,
        "Wait until replicas have your writes",
        _WAIT_FLAGS,
        group="server",
        need=Need.NOTHING,
        queued_as=_asking_for_nothing,
    ),
    Command(
        "waitaof",
        waitaof,
        4,
        4,
        "Wait until disks have your writes",
        _WAIT_FLAGS,
        group="server",
        need=Need.NOTHING,
        queued_as=_asking_for_nothing,
    ),
    Command("save", save, 1, 1, "Sync all nodes' logs to disk", ADMIN, group="server", need=Need.ADMIN),
    Command("bgsave", bgsave, 1, 2, "Sync all nodes' logs to disk", ADMIN, group="server", need=Need.ADMIN),
    Command(
        "lastsave",
        lastsave,
        1,
        1,
        "The time up to which all writes are on disk",
        CONNECTION,
        group="server",
        need=Need.NOTHING,
    ),
]
