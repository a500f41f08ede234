"""The request parser: bytes from a client in, commands out; no IO, no clock.

A command is an array of bulk strings (`*2\\r\\n$3\\r\\nGET\\r\\n$1\\r\\nk\\r\\n`) or, for people at a terminal, a line
of words. Nothing a client *declares* makes this parser take memory: it checks each declared size against its bounds
and then holds only bytes that have arrived.

Invariants:
- The commands that come out do not depend on how the bytes were cut into pieces.
- Cost is linear in the bytes received: arguments already read are kept, never read again, and while a large argument
  is on its way its pieces are only appended until all of it is there.
- After a `ProtocolError` the stream has no meaning any more; the connection must be closed.
- A value above the limit is never held: its bytes are dropped as they arrive, and its command is refused.
- Binary data is never a line of words. A web page can make a browser send a TLS hello with a line of its choice in it.

Rejected: a reply reader such as hiredis's. It is made for what a trusted server sends: it allocates an array of the
declared length before any element arrives.

Also rejected: hiredis behind a check of the sizes (finding the sizes is the parsing), and a native parser of our own
(its memory safety would need proof, for a small share of a request's cost).
"""

from __future__ import annotations

import re
from typing import TYPE_CHECKING, Final

from quorate.base.errors import CallerError
from quorate.base.limits import (
    COMMAND_ARGUMENTS_MAX,
    COMMAND_BYTES_MAX,
    CONTEXT_TOKEN_BYTES_MAX,
    INLINE_COMMAND_BYTES_MAX,
    KIB,
)
from quorate.data import typed_values

if TYPE_CHECKING:
    from mypy_extensions import i64

_HEADER_BYTES_MAX: Final = 16
"""A `*` or `$`, as many digits as any size we accept could have, and the line end; with room to spare."""
_BULK_BYTES_MIN: Final = len(b"$0\r\n\r\n")
_ARRAY: Final = ord("*")
_BULK: Final = ord("$")
_CR: Final = ord("\r")
_LF: Final = ord("\n")
_ZERO: Final = ord("0")
_ONE: Final = ord("1")
_NINE: Final = ord("9")
_HEADER_NOT_READ: Final = -1
_SHORT_HEADER_BYTES: Final = len(b"*1\r\n")
_ARGUMENT_OVERHEAD_BYTES: Final = 48
"""What Python takes for an argument beside its bytes."""
_TLS_HANDSHAKE: Final = 0x16
_CONTROL_CHARACTERS: Final = re.compile(rb"[\x00-\x08\x0b\x0c\x0e-\x1f\x7f]")
_TAKES_RECORDS: Final = b"KV.RESTORE"
"""Its arguments are whole records, which may be larger than a value."""
_TAKE_TYPED_VALUES: Final = (b"KV.PUT", b"KV.PUTPART")
"""Their value may be the JSON of a collection, whose size is judged when the content type has arrived too."""


class ProtocolError(CallerError):
    """The bytes are no RESP request, or one beyond the bounds."""


class CommandDropped(CallerError):
    """The bytes of a command were dropped as they arrived, and the next command can follow."""


class ValueTooLarge(CommandDropped):
    """It had a value above the limit."""


class NoRoom(CommandDropped):
    """`drop_command` was called while it arrived."""


def held_bytes_of(arguments: list[bytes]) -> int:
    """What a command takes."""
    return sum([len(argument) + _ARGUMENT_OVERHEAD_BYTES for argument in arguments])


def _is_typed_put_within(arguments: list[bytes], value_bytes_max: int) -> bool:
    """True if the command puts a typed value that `typed_values.fits` the limit."""
    if arguments[0].upper() not in _TAKE_TYPED_VALUES:
        return False
    large = [one for one in arguments if len(one) > max(value_bytes_max, CONTEXT_TOKEN_BYTES_MAX)]
    is_typed = any(typed_values.is_typed(one.decode("latin-1")) for one in arguments[3:] if len(one) < KIB)
    return len(large) == 1 and is_typed and typed_values.fits(large[0], value_bytes_max)


class RequestParser:
    """Incremental parser of one connection's requests.

    `bytes_max` and `arguments_max` bound one command, and `value_bytes_max` each of its arguments; they may be changed
    between commands (authentication raises them).
    """

    __slots__ = (
        "_again",
        "_again_bytes",
        "_arguments",
        "_at",
        "_bulk_bytes",
        "_command_bytes",
        "_data",
        "_missing",
        "_needed_bytes",
        "_partial",
        "_refusal",
        "_unwanted_bytes",
        "arguments_max",
        "bytes_max",
        "value_bytes_max",
    )

    def __init__(
        self,
        bytes_max: int = COMMAND_BYTES_MAX,
        arguments_max: int = COMMAND_ARGUMENTS_MAX,
        value_bytes_max: int = COMMAND_BYTES_MAX,
    ) -> None:
        self.bytes_max = bytes_max
        self.arguments_max = arguments_max
        self.value_bytes_max = value_bytes_max
        self._data = b""
        self._at = 0
        """`_data[_at:]` waits to be parsed."""
        self._partial = bytearray()
        """Bytes that are not enough to go on with; `_data` has nothing left then."""
        self._needed_bytes = 0
        """How long `_partial` must be before it is worth looking at."""
        self._arguments: list[bytes] = []
        self._missing = 0
        """Arguments of the current command that are still to come; 0 between commands."""
        self._bulk_bytes = _HEADER_NOT_READ
        self._command_bytes = 0
        self._refusal: CommandDropped | None = None
        """Why the current command is not taken in."""
        self._unwanted_bytes = 0
        """What is still to come of an argument that is dropped."""
        self._again: list[list[bytes]] = []
        """Commands that were put back, the next one last."""
        self._again_bytes = 0

    @property
    def in_command(self) -> bool:
        """Has a command begun to arrive that is not there as a whole?"""
        return self._missing > 0 or len(self._partial) > 0

    @property
    def has_more(self) -> bool:
        """Has anything arrived behind the last command?"""
        return self._at < len(self._data) or len(self._partial) > 0 or len(self._again) > 0

    @property
    def repeats(self) -> bool:
        """Are there commands left that were put back?"""
        return len(self._again) > 0

    @property
    def held_bytes(self) -> int:
        """What has arrived, and is no command yet."""
        waiting = len(self._data) + len(self._partial) + self._again_bytes
        arguments = self._arguments
        if not arguments:
            return waiting
        whole = self._command_bytes - max(0, self._bulk_bytes)
        return waiting + whole + len(arguments) * _ARGUMENT_OVERHEAD_BYTES

    def feed(self, data: bytes) -> None:
        """Take bytes from the client; `next` then gives the commands in them."""
        if self._unwanted_bytes:
            unwanted = min(self._unwanted_bytes, len(data))
            self._unwanted_bytes -= unwanted
            data = data[unwanted:]
        if self._partial:
            self._partial += data
            if len(self._partial) >= self._needed_bytes:
                self._data = bytes(self._partial)
                self._at = 0
                self._partial = bytearray()
        elif self._at < len(self._data):
            self._data = self._data[self._at :] + data
            self._at = 0
        else:
            self._data = data
            self._at = 0

    def put_back(self, commands: list[list[bytes]], held_bytes: int) -> None:
        """Give these commands once more, before what has arrived after them. `held_bytes`: of all together."""
        assert not self._again, "they are given in the order in which they came"
        self._again = commands[::-1]
        self._again_bytes = held_bytes

    def drop_command(self) -> None:
        """Let go of commands that were put back, of a command that has arrived in part, and of what is still to come of
        the argument in it.

        Once all of that has come, `next` raises `NoRoom`."""
        self._again = []
        self._again_bytes = 0
        if not self._missing:
            return
        if self._arguments and self._arguments[0].upper() in _TAKE_TYPED_VALUES:
            self._refusal = None  # Its value has not been judged yet.
        self._refusal = self._refusal or NoRoom("there was no room for the command")
        self._arguments = [b""] * len(self._arguments)
        self._command_bytes = 0
        size = self._bulk_bytes
        if size > 0:
            arrived = min(size, len(self._partial))
            self._unwanted_bytes += size - arrived
            del self._partial[:arrived]
            self._bulk_bytes = 0
            self._needed_bytes = 0

    def next(self) -> list[bytes] | None:
        """The next whole command, never empty, its name first; None if more bytes are needed.

        Raises `ProtocolError`, or `CommandDropped` in place of a command.
        """
        if len(self._again) > 0:
            again = self._again.pop()
            self._again_bytes -= held_bytes_of(again)
            return again
        data = self._data
        while (at := self._at) < len(data):
            if self._missing:
                return self._next_arguments()
            if data[at] != _ARRAY:
                line = self._next_inline()
                if line or line is None:
                    return line
                continue
            if (
                at + _SHORT_HEADER_BYTES <= len(data)
                and _ONE <= data[at + 1] <= _NINE
                and data[at + 2] == _CR
                and data[at + 3] == _LF
            ):
                self._missing = data[at + 1] - _ZERO
                self._at = at + _SHORT_HEADER_BYTES
                return self._next_arguments()
            stop = data.find(b"\r\n", at, at + _HEADER_BYTES_MAX)
            if stop < 0:
                self._wait_for_header("multibulk")
                return None
            count = self._count(data[at + 1 : stop])
            self._at = stop + 2
            if count:
                self._missing = count
                return self._next_arguments()
        self._data = b""
        self._at = 0
        return None

    def _next_arguments(self) -> list[bytes] | None:
        """Read the arguments of a command that has begun."""
        data, arguments = self._data, self._arguments
        at: i64 = self._at
        available: i64 = len(data)
        size: i64 = self._bulk_bytes
        total: i64 = self._command_bytes
        for missing in range(self._missing, 0, -1):
            if size < 0:
                # Digit by digit: compiled, that is several times faster than to search, slice and look up.
                stop, size = at + 1, 0
                while stop < available and stop - at < _HEADER_BYTES_MAX and _ZERO <= data[stop] <= _NINE:
                    size = size * 10 + data[stop] - _ZERO
                    stop += 1
                if stop + 1 >= available or data[stop] != _CR or data[stop + 1] != _LF or data[at] != _BULK:
                    stop = data.find(b"\r\n", at, at + _HEADER_BYTES_MAX)
                    if stop < 0:
                        self._keep(at, missing, _HEADER_NOT_READ, total)
                        self._wait_for_header("bulk")
                        return None
                    size = self._size(data[at:stop])
                elif stop == at + 1:
                    size = self._size(data[at:stop])
                at = stop + 2
                total += size
                if total > self.bytes_max or size > self.value_bytes_max:
                    skipped = self._skip(size, total, available - at)
                    if skipped >= 0:
                        at, total, size = at + skipped, total - size, 0
            end = at + size
            if end + 2 > available:
                self._keep(at, missing, size, total)
                self._wait(size + 2)
                return None
            if data[end] != _CR or data[end + 1] != _LF:
                raise ProtocolError("Protocol error: an argument is longer than it says")
            arguments.append(data[int(at) : int(end)])  # With `int`, mypyc slices without a slice object.
            at = end + 2
            size = _HEADER_NOT_READ
        self._at = at
        self._missing = 0
        self._bulk_bytes = _HEADER_NOT_READ
        self._command_bytes = 0
        self._arguments = []
        if self._refusal is not None:
            refusal, self._refusal = self._refusal, None
            if not _is_typed_put_within(arguments, self.value_bytes_max):
                raise refusal
        return arguments

    def _skip(self, size: int, total: int, arrived: int) -> int:
        """How many of the `arrived` bytes to skip, for the argument is too large; -1: it is not. Once its last byte has
        come, it is read as if it had been empty. Raises `ProtocolError` if the command is too large."""
        if total > self.bytes_max:
            raise ProtocolError(
                f"Protocol error: invalid bulk length: a command has at most {self.bytes_max} bytes here"
            )
        arguments = self._arguments
        # The limit for values may be below that for contexts.
        if size <= CONTEXT_TOKEN_BYTES_MAX or (arguments and arguments[0].upper() == _TAKES_RECORDS):
            return -1
        self._refusal = ValueTooLarge(f"a value has at most {self.value_bytes_max} bytes; this one has {size}")
        if arguments and arguments[0].upper() in _TAKE_TYPED_VALUES:
            return -1
        self._unwanted_bytes = max(0, size - arrived)
        return min(arrived, size)

    def _keep(self, at: int, missing: int, bulk_bytes: int, command_bytes: int) -> None:
        """Remember how far the current command has been read."""
        self._at = at
        self._missing = missing
        self._bulk_bytes = bulk_bytes
        self._command_bytes = command_bytes

    def _count(self, digits: bytes) -> int:
        """How many arguments `digits` announce; 0 for none and less, which is no command, as in Redis."""
        if not digits.isdigit():
            if digits[:1] == b"-" and digits[1:].isdigit():
                return 0
            raise ProtocolError("Protocol error: invalid multibulk length")
        count = int(digits)
        if count > self.arguments_max or count * _BULK_BYTES_MIN > self.bytes_max:
            raise ProtocolError(f"Protocol error: invalid multibulk length: {count} arguments are too many")
        return count

    def _size(self, header: bytes) -> int:
        """The size that the header of a bulk string declares."""
        digits = header[1:]
        if not header or header[0] != _BULK:
            raise ProtocolError(f"Protocol error: expected '$', got {header[:1].decode('latin-1')!a}")
        if not digits.isdigit():
            raise ProtocolError("Protocol error: invalid bulk length")
        return int(digits)

    def _next_inline(self) -> list[bytes] | None:
        """A command typed as a line of words; an empty list for an empty line."""
        data, at = self._data, self._at
        stop = data.find(b"\n", at, at + INLINE_COMMAND_BYTES_MAX)
        if data[at] == _TLS_HANDSHAKE:
            raise ProtocolError("Protocol error: this port does not use TLS")
        if _CONTROL_CHARACTERS.search(data, at, stop if stop >= 0 else len(data)):
            raise ProtocolError("Protocol error: an inline command has no control characters")
        if stop < 0:
            if len(data) - at >= INLINE_COMMAND_BYTES_MAX:
                raise ProtocolError("Protocol error: too big inline request")
            self._wait(len(data) - at + 1)
            return None
        self._at = stop + 1
        return data[at:stop].split()

    def _wait_for_header(self, what: str) -> None:
        waiting = len(self._data) - self._at
        if waiting >= _HEADER_BYTES_MAX:
            raise ProtocolError(f"Protocol error: invalid {what} length")
        self._wait(waiting + 1)

    def _wait(self, needed_bytes: int) -> None:
        """Keep what is left until it has grown to `needed_bytes`."""
        assert needed_bytes > len(self._data) - self._at, "there is enough to go on with"
        self._partial = bytearray(memoryview(self._data)[self._at :])
        self._needed_bytes = needed_bytes
        self._data = b""
        self._at = 0
