"""Parses the replies of both servers, and keeps every distinction that a typed client sees: `+OK` is not `$2 OK`."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Any


@dataclass(frozen=True)
class Error:
    """An error reply; equal to all others that begin with the same word."""

    word: str
    message: str = field(compare=False)


@dataclass(frozen=True)
class Typed:
    """Any reply but a bulk string, an integer or an array, by the first byte of its type."""

    type: str
    content: Any


class Incomplete(Exception):
    """The rest of the reply has not arrived."""


_PAIRS = "%"
_AGGREGATES = "*~>"


def parse(data: bytes, at: int = 0) -> tuple[Any, int]:
    """Return the reply that begins at `at`, and the offset of the next one."""
    end = data.find(b"\r\n", at)
    if end < 0:
        raise Incomplete
    kind, line = chr(data[at]), data[at + 1 : end]
    at = end + 2
    if kind == ":":
        return int(line), at
    if kind == "$" and line != b"-1":
        end = at + int(line)
        if end + 2 > len(data):
            raise Incomplete
        return data[at:end], end + 2
    if kind in _AGGREGATES + _PAIRS and line != b"-1":
        elements = []
        for _ in range(int(line) * (2 if kind == _PAIRS else 1)):
            element, at = parse(data, at)
            elements.append(element)
        return elements if kind == "*" else Typed(kind, elements), at
    if kind == "-":
        return Error(line.split()[0].decode(), line.decode(errors="backslashreplace")), at
    return Typed(kind, line), at


class Replies:
    """An incremental parser of a stream of replies."""

    def __init__(self) -> None:
        self._rest = b""

    def feed(self, data: bytes) -> list[Any]:
        """The replies that are complete now."""
        data = self._rest + data
        at, found = 0, []
        try:
            while at < len(data):
                reply, at = parse(data, at)
                found.append(reply)
        except Incomplete:
            pass
        self._rest = data[at:]
        return found
