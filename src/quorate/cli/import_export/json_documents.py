"""Turn a JSON array, or objects that are not one to a line, into JSON Lines. Numbers keep their digits."""

from __future__ import annotations

import codecs
import json
import re
from typing import BinaryIO

import msgspec

from quorate.base.errors import CallerError

_READ_BYTES = 256 * 1024
_SPACE = re.compile("[ \t\r\n\x1e\ufeff]*")
_decode = json.JSONDecoder(parse_int=str, parse_float=str).raw_decode


def write_lines(source: BinaryIO, out: BinaryIO, row_bytes_max: int) -> None:
    """Write the objects in `source` to `out` as JSON Lines. Raises `CallerError` if `source` is not JSON.

    Each row keeps its line number where possible, so that reports of rejected rows match the original.
    """
    text, written = _Text(source, row_bytes_max), 0

    def copy_row() -> None:
        nonlocal written
        blank = max(0, text.line - 1 - written)
        out.write(b"\n" * blank + text.take_value() + b"\n")
        written += blank + 1

    while mark := text.peek():
        if mark != "[":
            copy_row()
            continue
        text.skip(1)
        while text.peek() != "]":
            copy_row()
            if text.peek() == ",":
                text.skip(1)
            elif text.peek() != "]":
                raise CallerError(f"line {text.line}: the JSON array lacks a comma or its closing bracket")
        text.skip(1)


class _Text:
    """A text buffer over a file, which grows until it holds one whole JSON value."""

    def __init__(self, source: BinaryIO, size_max: int) -> None:
        self._source = source
        self._size_max = size_max
        self._decoder = codecs.getincrementaldecoder("utf-8")("surrogateescape")
        self._text, self._at = "", 0
        self.line = 1

    def skip(self, count: int) -> None:
        self.line += self._text.count("\n", self._at, self._at + count)
        self._at += count

    def peek(self) -> str:
        """Skip white space, and return the next character without consuming it. Return "" at the end of the file."""
        while True:
            space = _SPACE.match(self._text, self._at)
            self.skip(len(space[0]) if space else 0)
            if self._at < len(self._text) or not self._read():
                return self._text[self._at : self._at + 1]

    def take_value(self) -> bytes:
        while True:
            try:
                size = _decode(self._text, self._at)[1] - self._at
                # A value that ends exactly at the buffer's end may be a number with more digits, so read on.
                if self._at + size < len(self._text) or not self._read():
                    break
            except (json.JSONDecodeError, RecursionError) as error:
                if len(self._text) - self._at > self._size_max or not self._read():
                    cause = getattr(error, "msg", "it is nested too deeply")
                    raise CallerError(f"line {self.line}: the row of the JSON array is not valid: {cause}") from None
        value = self._text[self._at : self._at + size].encode("utf-8", "surrogateescape")
        self.skip(size)
        if b"\n" not in value and b"\r" not in value:
            return value
        try:
            return msgspec.json.format(value, indent=-1)
        # Python accepts some invalid JSON, such as NaN. The importer rejects that row later.
        except msgspec.DecodeError:
            return b" ".join(value.splitlines())

    def _read(self) -> bool:
        data = self._source.read(max(_READ_BYTES, len(self._text) - self._at))
        self._text, self._at = self._text[self._at :] + self._decoder.decode(data, not data), 0
        return bool(data)
