"""Parses the replies of both servers, and keeps every distinction that a typed client sees: `+OK` is not `$2 OK`."""

from dataclasses import dataclass, field
from typing import Any


@dataclass(frozen=True)
class Error:
    """An error reply; equal to all others that begin with the same word."""

    word: str
    message: str = field(compare=False)


@dataclass(frozen=True)
class TypedReply:
    """A reply other than a bulk string, an integer or an array. `type` is its RESP type byte."""

    type: str
    content: Any


class IncompleteReply(Exception):
    """The rest of the reply has not arrived."""


_MAP_TYPE_BYTE = "%"
_AGGREGATE_TYPE_BYTES = "*~>"


def parse_reply(data: bytes, at: int = 0) -> tuple[Any, int]:
    """Return the reply that begins at `at`, and the offset of the next one."""
    end = data.find(b"\r\n", at)
    if end < 0:
        raise IncompleteReply
    kind, line = chr(data[at]), data[at + 1 : end]
    at = end + 2
    if kind == ":":
        return int(line), at
    if kind == "$" and line != b"-1":
        end = at + int(line)
        if end + 2 > len(data):
            raise IncompleteReply
        return data[at:end], end + 2
    if kind in _AGGREGATE_TYPE_BYTES + _MAP_TYPE_BYTE and line != b"-1":
        elements = []
        for _ in range(int(line) * (2 if kind == _MAP_TYPE_BYTE else 1)):
            element, at = parse_reply(data, at)
            elements.append(element)
        return elements if kind == "*" else TypedReply(kind, elements), at
    if kind == "-":
        return Error(line.split()[0].decode(), line.decode(errors="backslashreplace")), at
    return TypedReply(kind, line), at


class ReplyParser:
    """An incremental parser of a stream of replies."""

    def __init__(self) -> None:
        self._unparsed_bytes = b""

    def feed(self, data: bytes) -> list[Any]:
        """Add `data` to the stream, and return the replies that it completes."""
        data = self._unparsed_bytes + data
        at, found = 0, []
        try:
            while at < len(data):
                reply, at = parse_reply(data, at)
                found.append(reply)
        except IncompleteReply:
            pass
        self._unparsed_bytes = data[at:]
        return found
