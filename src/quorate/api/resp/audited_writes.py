"""Passes the writes of a Redis connection to the audit log (`api.write_log`), once their replies are known.

Every route ends by filling the command's place among the replies, so no route needs code for this. Only two kinds of
request do not show in their arguments and reply what they have written: EXEC adds the replies of its transaction's
commands, and a script's last run adds its `redis.call`s (`ClientState.script_writes`).
"""

from collections import deque
from collections.abc import Iterator, Mapping, Sequence
from typing import Final, NamedTuple

from quorate.api.resp import replies
from quorate.api.resp.client_state import ClientState, ScriptWrites
from quorate.api.resp.command import Command
from quorate.api.resp.traffic.pipeline import PendingReply
from quorate.api.write_log import Result, Write, Writer
from quorate.base.errors import CallerError
from quorate.base.keyspace import split_name

_NULLS: Final = (replies.null(False), replies.null(True), replies.null_array(False))
_ZERO: Final = replies.integer(0)
_EXPIRIES: Final = ("expire", "pexpire", "expireat", "pexpireat")
_ZERO_IF_UNMET: Final = frozenset(
    ("setnx", "msetnx", "hsetnx", "hsetex", "renamenx", "copy", "del", "unlink", "delex", *_EXPIRIES)
)
_NAME_OVERHEAD_BYTES: Final = 64


class _Request(NamedTuple):
    """A command, or the transaction of an EXEC."""

    writer: Writer
    database: int
    place: PendingReply
    commands: Mapping[int, list[bytes]]
    """Its commands, by their position after MULTI."""
    inner_replies: Mapping[int, bytes] | None
    """In a transaction, their replies so far."""
    size_bytes: int


class AuditedWrites:
    """The requests of one connection that may have to be logged, and have no reply yet."""

    def __init__(self, state: ClientState) -> None:
        self._state = state
        self._requests: deque[_Request] = deque()
        self._abandoned: list[_Request] = []
        """The scripts that had no reply when the connection closed. Some of them will never run."""

    def add_command(self, place: PendingReply, arguments: list[bytes]) -> None:
        size_bytes = sum(map(len, arguments)) + _NAME_OVERHEAD_BYTES * len(arguments)
        self._add(place, {0: arguments}, None, size_bytes)

    def add_transaction(
        self, place: PendingReply, commands: dict[int, list[bytes]], inner_replies: dict[int, bytes], size_bytes: int
    ) -> None:
        """The caller fills `inner_replies` before `place`."""
        self._add(place, commands, inner_replies, size_bytes)

    def _add(
        self, place: PendingReply, commands: dict[int, list[bytes]], inner: dict[int, bytes] | None, size_bytes: int
    ) -> None:
        state = self._state
        writer = Writer(state.account, state.address, state.tool)
        self._requests.append(_Request(writer, state.database, place, commands, inner, size_bytes))

    def log_answered(self) -> None:
        """Log the requests that have their reply."""
        state, requests = self._state, self._requests
        while requests and requests[0].place.body is not None:
            self._log(requests.popleft())
        if self._abandoned:
            self._log_abandoned()
        elif state.script_writes and not requests:
            state.script_writes = {}  # The log may still be reading the old one.

    def log_all(self) -> None:
        """Log the requests of a connection that has closed. Only its reply shows which keys a script has written, so a
        script that is still running is logged again when it ends."""
        while self._requests:
            request = self._requests.popleft()
            self._log(request)
            if request.place.body is None and self._has_script(request):
                self._abandoned.append(request)

    def _log_abandoned(self) -> None:
        requests, self._abandoned = self._abandoned, []
        for request in requests:
            if request.place.body is None:
                self._abandoned.append(request)
            else:
                self._log(request)

    def _has_script(self, request: _Request) -> bool:
        commands = (self._state.server.commands.find(arguments[0]) for arguments in request.commands.values())
        return any(one is not None and one.script is not None for one in commands)

    def _log(self, request: _Request) -> None:
        state = self._state
        writes = _writes_of(state, request, request.place.body, state.script_writes)
        state.server.write_log.log(request.writer, writes, request.size_bytes)


def _writes_of(
    state: ClientState, request: _Request, body: bytes | None, script_writes: ScriptWrites
) -> Iterator[Write | None]:
    for position, arguments in request.commands.items():
        yield None
        command = state.server.commands.find(arguments[0])
        if command is None or not command.names_written_keys:
            continue
        reply = body
        if request.inner_replies is not None and body is not None:
            if body in _NULLS:
                continue  # A watched key has changed, so nothing has run.
            reply = body if body.startswith(b"-") else request.inner_replies.get(position)
        result, name = _result_of(command, arguments, reply), command.name.upper()
        _, calls = script_writes.pop(id(arguments), (arguments, ()))
        if calls:  # A script that fails may keep its earlier writes.
            result = Result.UNKNOWN if result is Result.FAILED else result
            yield from (Write(f"{name} {called}", key, result) for called, key in calls)
        elif _may_have_written(command, reply, result):
            yield from _named_writes(state, request.database, command, arguments, reply, result)


def _may_have_written(command: Command, reply: bytes | None, result: Result) -> bool:
    """False for a script that has only read, a pop that has found nothing, and a request that is logged as denied."""
    if command.script is not None:
        return result is Result.UNKNOWN
    return not (command.is_pop and result is Result.UNCHANGED) and not (reply or b"").startswith(b"-NOPERM ")


def _named_writes(
    state: ClientState, database: int, command: Command, arguments: list[bytes], reply: bytes | None, result: Result
) -> Iterator[Write | None]:
    try:
        names = state.written_names(command, arguments, database)
    except CallerError:
        return
    if command.is_pop and len(names) > 1 and reply is not None:
        names = _popped_names(state.shown(names, database), names, reply) or names
    for name in names:
        try:
            yield Write(command.name.upper(), split_name(name), result)
        except CallerError:
            yield None


def _popped_names(shown: Sequence[bytes], names: Sequence[bytes], reply: bytes) -> list[bytes]:
    """A pop that chooses one of its keys begins its reply with that key's name."""
    if not reply.startswith((b"*2\r\n$", b"*3\r\n$")):
        return []
    return next(([name] for name, one in zip(names, shown, strict=True) if reply.startswith(replies.bulk(one), 4)), [])


def _result_of(command: Command, arguments: list[bytes], reply: bytes | None) -> Result:
    """An error's text may quote a value, so only its kind is logged."""
    if reply is None or reply.startswith(b"-UNKNOWN "):
        return Result.UNKNOWN
    if reply.startswith(b"-"):
        return Result.FAILED
    return Result.UNCHANGED if command.script is None and _is_unmet(command.name, arguments, reply) else Result.OK


def _is_unmet(name: str, arguments: list[bytes], reply: bytes) -> bool:
    """True if the reply shows that the command's condition was not met, or that it has found no key."""
    if name.startswith("kv."):
        return reply.startswith(b"*")  # The keys as they are now.
    options = [one[:8].upper() for one in arguments[3:]] if name == "set" else []
    if name == "getset" or b"GET" in options:  # The reply is the old value.
        return b"XX" in options if reply in _NULLS else b"NX" in options
    return reply in _NULLS or (reply == _ZERO and name in _ZERO_IF_UNMET)
