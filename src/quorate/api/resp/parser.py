"""Parses the bytes from a client into commands, without IO.

A command is an array of bulk strings or, for people at a terminal, a line of words.

Invariants:
- The commands do not depend on how the bytes were split into packets.
- The cost is linear in the bytes received.
- Memory is taken only for bytes that have arrived, never for a declared size. So hiredis's reader cannot be used.
- A value above the limit is discarded as it arrives, and its command is refused.
- Binary data is never parsed as a line of words. A web page could hide a command in a browser's TLS hello.
- After a `ProtocolError`, the connection must be closed.
"""

import re
from typing import TYPE_CHECKING, Final

from quorate.base.errors import CallerError
from quorate.base.failure import Code, CodedError
from quorate.base.limits import (
    COMMAND_ARGUMENTS_MAX,
    COMMAND_BYTES_MAX,
    CONTEXT_TOKEN_BYTES_MAX,
    INLINE_COMMAND_BYTES_MAX,
    KIB,
)
from quorate.base.reply_codes import describe_large_value
from quorate.data.typed import typed_values

if TYPE_CHECKING:
    from mypy_extensions import i64

_HEADER_BYTES_MAX: Final = 16
"""Maximum length of a header line: a `*` or `$`, a size, and the line end."""
_BULK_BYTES_MIN: Final = len(b"$0\r\n\r\n")
_ARRAY_MARKER: Final = ord("*")
_BULK_MARKER: Final = ord("$")
_CR: Final = ord("\r")
_LF: Final = ord("\n")
_ZERO: Final = ord("0")
_ONE: Final = ord("1")
_NINE: Final = ord("9")
_HEADER_NOT_READ: Final = -1
"""The value of `_bulk_bytes` while the next argument's length is still unknown."""
_SHORT_HEADER_BYTES: Final = len(b"*1\r\n")
_ARGUMENT_OVERHEAD_BYTES: Final = 48
"""The memory that Python needs for an argument, beyond its bytes."""
_TLS_HANDSHAKE: Final = 0x16
_HTTP_REQUEST_LINE: Final = re.compile(rb"(?:GET|HEAD|POST|PUT|PATCH|DELETE|OPTIONS) /\S* HTTP/1\.[01]\r?")
_COMMAND_UP_TO_KEY: Final = re.compile(rb"\*\d\r\n\$\d\r\n(\w{1,9})\r\n\$\d{1,5}\r\n")
_CONTROL_CHARACTERS: Final = re.compile(rb"[\x00-\x08\x0b\x0c\x0e-\x1f\x7f]")
_RESTORE_COMMAND: Final = b"KV.RESTORE"
"""This command's arguments are whole records, which may exceed the limit for values."""
_TYPED_VALUE_COMMANDS: Final = (b"KV.PUT", b"KV.PUTPART")
"""These commands may carry a collection as JSON, whose size can be checked only once the content type has arrived."""


class ProtocolError(CallerError):
    """The input is not valid RESP, or exceeds a limit of the protocol."""


class CommandDropped(CodedError):
    """A command was discarded as it arrived. The connection can continue with the next one."""


class ValueTooLarge(CommandDropped):
    """The command had a value above the size limit."""


class DroppedForMemory(CommandDropped):
    """The command was discarded because the node needed its memory."""


def held_bytes_of(arguments: list[bytes]) -> int:
    """Estimate the memory that a parsed command takes."""
    return sum([len(argument) + _ARGUMENT_OVERHEAD_BYTES for argument in arguments])


def _is_typed_put_within(arguments: list[bytes], value_bytes_max: int) -> bool:
    """True if the command stores a collection as JSON, and the collection is within the size limit for values."""
    if arguments[0].upper() not in _TYPED_VALUE_COMMANDS:
        return False
    large = [one for one in arguments if len(one) > max(value_bytes_max, CONTEXT_TOKEN_BYTES_MAX)]
    is_typed = any(typed_values.is_typed(one.decode("latin-1")) for one in arguments[3:] if len(one) < KIB)
    return len(large) == 1 and is_typed and typed_values.is_within_size_limit(large[0], value_bytes_max)


class RequestParser:
    """Incremental parser of one connection's requests.

    `bytes_max` and `arguments_max` bound a command, and `value_bytes_max` each argument. They may be changed between
    commands.
    """

    __slots__ = (
        "_arguments",
        "_bulk_bytes",
        "_command_bytes",
        "_commands_to_replay",
        "_data",
        "_missing_arguments",
        "_needed_bytes",
        "_partial",
        "_position",
        "_refusal",
        "_replay_bytes",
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
        self._position = 0
        """The position in `_data` of the first unparsed byte."""
        self._partial = bytearray()
        """Input that is too short to parse yet. While it is not empty, `_data` is exhausted."""
        self._needed_bytes = 0
        """The length that `_partial` must reach before parsing can continue."""
        self._arguments: list[bytes] = []
        self._missing_arguments = 0
        """How many arguments of the current command are still to come. Zero between commands."""
        self._bulk_bytes = _HEADER_NOT_READ
        self._command_bytes = 0
        self._refusal: CommandDropped | None = None
        """The error to raise in place of the current command, once it has fully arrived."""
        self._unwanted_bytes = 0
        """How many more bytes of the current argument must be discarded."""
        self._commands_to_replay: list[list[bytes]] = []
        """The commands to replay, in reverse order."""
        self._replay_bytes = 0

    @property
    def in_command(self) -> bool:
        """True if only part of a command has arrived."""
        return self._missing_arguments > 0 or len(self._partial) > 0

    @property
    def has_more(self) -> bool:
        """True if any input follows the last command that `next` returned."""
        return self._position < len(self._data) or len(self._partial) > 0 or len(self._commands_to_replay) > 0

    @property
    def repeats(self) -> bool:
        """True while commands from `replay` remain to be replayed."""
        return len(self._commands_to_replay) > 0

    @property
    def held_bytes(self) -> int:
        """The memory taken by input that `next` has not returned yet."""
        waiting = len(self._data) + len(self._partial) + self._replay_bytes
        arguments = self._arguments
        if not arguments:
            return waiting
        whole = self._command_bytes - max(0, self._bulk_bytes)
        return waiting + whole + len(arguments) * _ARGUMENT_OVERHEAD_BYTES

    def peek_command_on(self, key: bytes) -> bytes:
        """Return the name of the next command if it has arrived, is short, and begins with `key`. Otherwise b""."""
        found = _COMMAND_UP_TO_KEY.match(self._data, self._position)
        if found is None or self._commands_to_replay or not self._data.startswith(key + b"\r\n", found.end()):
            return b""
        return found[1]

    def feed(self, data: bytes) -> None:
        """Add bytes from the client. Call `next` to get the commands in them."""
        if self._unwanted_bytes:
            unwanted = min(self._unwanted_bytes, len(data))
            self._unwanted_bytes -= unwanted
            data = data[unwanted:]
        if self._partial:
            self._partial += data
            if len(self._partial) >= self._needed_bytes:
                self._data = bytes(self._partial)
                self._position = 0
                self._partial = bytearray()
        elif self._position < len(self._data):
            self._data = self._data[self._position :] + data
            self._position = 0
        else:
            self._data = data
            self._position = 0

    def replay(self, commands: list[list[bytes]], held_bytes: int) -> None:
        """Make `next` return these commands again, ahead of newer input. `held_bytes` is their total size."""
        assert not self._commands_to_replay, "they are given in the order in which they came"
        self._commands_to_replay = commands[::-1]
        self._replay_bytes = held_bytes

    def drop_command(self) -> None:
        """Discard the commands to replay, and the partly received command. `next` raises `DroppedForMemory` once the
        rest of that command has arrived."""
        self._commands_to_replay = []
        self._replay_bytes = 0
        if not self._missing_arguments:
            return
        if self._arguments and self._arguments[0].upper() in _TYPED_VALUE_COMMANDS:
            # Drop any refusal for size: this value may be a collection, whose size has not been checked yet.
            self._refusal = None
        self._refusal = self._refusal or DroppedForMemory("this node has no memory left for the command; try again")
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
        """Return the arguments of the next command, starting with its name, or None if more input is needed.

        Raises `ProtocolError`, or `CommandDropped` in place of a command.
        """
        if len(self._commands_to_replay) > 0:
            again = self._commands_to_replay.pop()
            self._replay_bytes -= held_bytes_of(again)
            return again
        data = self._data
        while (at := self._position) < len(data):
            if self._missing_arguments:
                return self._next_arguments()
            if data[at] != _ARRAY_MARKER:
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
                self._missing_arguments = data[at + 1] - _ZERO
                self._position = at + _SHORT_HEADER_BYTES
                return self._next_arguments()
            stop = data.find(b"\r\n", at, at + _HEADER_BYTES_MAX)
            if stop < 0:
                self._wait_for_header("multibulk")
                return None
            count = self._parse_argument_count(data[at + 1 : stop])
            self._position = stop + 2
            if count:
                self._missing_arguments = count
                return self._next_arguments()
        self._data = b""
        self._position = 0
        return None

    def _next_arguments(self) -> list[bytes] | None:
        """Parse the remaining arguments of the current command. Returns None if more input is needed."""
        data, arguments = self._data, self._arguments
        at: i64 = self._position
        available: i64 = len(data)
        size: i64 = self._bulk_bytes
        total: i64 = self._command_bytes
        for missing in range(self._missing_arguments, 0, -1):
            if size < 0:
                # In compiled code, reading the size digit by digit is several times faster than searching and slicing.
                stop, size = at + 1, 0
                while stop < available and stop - at < _HEADER_BYTES_MAX and _ZERO <= data[stop] <= _NINE:
                    size = size * 10 + data[stop] - _ZERO
                    stop += 1
                if stop + 1 >= available or data[stop] != _CR or data[stop + 1] != _LF or data[at] != _BULK_MARKER:
                    stop = data.find(b"\r\n", at, at + _HEADER_BYTES_MAX)
                    if stop < 0:
                        self._save_position(at, missing, _HEADER_NOT_READ, total)
                        self._wait_for_header("bulk")
                        return None
                    size = self._parse_bulk_size(data[at:stop])
                elif stop == at + 1:
                    size = self._parse_bulk_size(data[at:stop])
                at = stop + 2
                total += size
                if total > self.bytes_max or size > self.value_bytes_max:
                    skipped = self._skip_argument(size, total, available - at)
                    if skipped >= 0:
                        at, total, size = at + skipped, total - size, 0
            end = at + size
            if end + 2 > available:
                self._save_position(at, missing, size, total)
                self._wait_for_bytes(size + 2)
                return None
            if data[end] != _CR or data[end + 1] != _LF:
                raise ProtocolError("Protocol error: an argument is longer than its declared length")
            arguments.append(data[int(at) : int(end)])  # With `int`, mypyc slices without a slice object.
            at = end + 2
            size = _HEADER_NOT_READ
        self._position = at
        self._missing_arguments = 0
        self._bulk_bytes = _HEADER_NOT_READ
        self._command_bytes = 0
        self._arguments = []
        if self._refusal is not None:
            refusal, self._refusal = self._refusal, None
            if not _is_typed_put_within(arguments, self.value_bytes_max):
                raise refusal
        return arguments

    def _skip_argument(self, size: int, total: int, arrived: int) -> int:
        """Start discarding an oversized argument, which will then parse as empty. Returns how many of the `arrived`
        bytes to skip, or -1 if the argument is allowed. Raises `ProtocolError` if the whole command is too large."""
        if total > self.bytes_max:
            raise ProtocolError(
                f"Protocol error: invalid bulk length: a command has at most {self.bytes_max} bytes here"
            )
        arguments = self._arguments
        # Always allow an argument as large as a context, because the limit for values may be lower than that.
        if size <= CONTEXT_TOKEN_BYTES_MAX or (arguments and arguments[0].upper() == _RESTORE_COMMAND):
            return -1
        self._refusal = ValueTooLarge(describe_large_value(self.value_bytes_max, size), Code.VALUE_TOO_LARGE)
        if arguments and arguments[0].upper() in _TYPED_VALUE_COMMANDS:
            return -1
        self._unwanted_bytes = max(0, size - arrived)
        return min(arrived, size)

    def _save_position(self, at: int, missing: int, bulk_bytes: int, command_bytes: int) -> None:
        """Save the position in the current command until more input arrives."""
        self._position = at
        self._missing_arguments = missing
        self._bulk_bytes = bulk_bytes
        self._command_bytes = command_bytes

    def _parse_argument_count(self, digits: bytes) -> int:
        """Parse the number of arguments. As in Redis, zero or less is an empty command, for which this returns 0."""
        if not digits.isdigit():
            if digits[:1] == b"-" and digits[1:].isdigit():
                return 0
            raise ProtocolError("Protocol error: invalid multibulk length")
        count = int(digits)
        if count > self.arguments_max or count * _BULK_BYTES_MIN > self.bytes_max:
            raise ProtocolError(f"Protocol error: invalid multibulk length: {count} arguments are too many")
        return count

    def _parse_bulk_size(self, header: bytes) -> int:
        """Parse the size in the header of a bulk string."""
        digits = header[1:]
        if not header or header[0] != _BULK_MARKER:
            raise ProtocolError(f"Protocol error: expected '$', got {header[:1].decode('latin-1')!a}")
        if not digits.isdigit():
            raise ProtocolError("Protocol error: invalid bulk length")
        return int(digits)

    def _next_inline(self) -> list[bytes] | None:
        """Parse a command typed as a line of words. An empty line gives an empty list, an incomplete one None."""
        data, at = self._data, self._position
        stop = data.find(b"\n", at, at + INLINE_COMMAND_BYTES_MAX)
        if data[at] == _TLS_HANDSHAKE:
            raise ProtocolError("Protocol error: this port does not use TLS")
        if _CONTROL_CHARACTERS.search(data, at, stop if stop >= 0 else len(data)):
            raise ProtocolError("Protocol error: an inline command must not contain control characters")
        if stop < 0:
            if len(data) - at >= INLINE_COMMAND_BYTES_MAX:
                raise ProtocolError("Protocol error: too big inline request")
            self._wait_for_bytes(len(data) - at + 1)
            return None
        self._position = stop + 1
        if _HTTP_REQUEST_LINE.fullmatch(data, at, stop):
            return [b"POST", b"HTTP/1.1"]  # `refuse_http_request` handles this command, and answers in HTTP.
        return data[at:stop].split()

    def _wait_for_header(self, what: str) -> None:
        waiting = len(self._data) - self._position
        if waiting >= _HEADER_BYTES_MAX:
            raise ProtocolError(f"Protocol error: invalid {what} length")
        self._wait_for_bytes(waiting + 1)

    def _wait_for_bytes(self, needed_bytes: int) -> None:
        """Buffer the unparsed input until it has grown to `needed_bytes`."""
        assert needed_bytes > len(self._data) - self._position, "there is enough to go on with"
        self._partial = bytearray(memoryview(self._data)[self._position :])
        self._needed_bytes = needed_bytes
        self._data = b""
        self._position = 0
