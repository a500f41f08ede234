"""Reads a JSON file of any size value by value, and writes rows as JSON Lines. Numbers keep their digits."""

import codecs
import json
import re
from collections.abc import Iterator
from typing import BinaryIO

import msgspec

from quorate.base.errors import CallerError
from quorate.cli.import_export.rows import ROW_BYTES_MAX

_READ_BYTES = 256 * 1024
_WHITESPACE_PATTERN = re.compile("[ \t\r\n\x1e\ufeff]*")
_decode_json_value = json.JSONDecoder(parse_int=str, parse_float=str).raw_decode


def convert_to_json_lines(source: BinaryIO, out: BinaryIO) -> None:
    """Write a JSON array, or objects that span lines, as JSON Lines. Raises `CallerError` if `source` is not JSON."""
    text = JsonStream(source)
    writer = LineWriter(out)
    while mark := text.peek():
        for _ in text.elements() if mark == "[" else [None]:
            writer.write(text.line, text.take_value())


class LineWriter:
    """Writes each row on the line where it began in its source, if that is free, for reports of rejected rows."""

    def __init__(self, out: BinaryIO) -> None:
        self._out = out
        self._lines = 0

    def write(self, line: int, row: bytes) -> None:
        blank = max(0, line - 1 - self._lines)
        self._out.write(b"\n" * blank + row + b"\n")
        self._lines += blank + 1


class JsonStream:
    """A text buffer over a file, which grows until it holds one whole JSON value."""

    def __init__(self, source: BinaryIO) -> None:
        self._source = source
        self._decoder = codecs.getincrementaldecoder("utf-8")("surrogateescape")
        self._text, self._position = "", 0
        self.line = 1

    def _skip(self, count: int) -> None:
        self.line += self._text.count("\n", self._position, self._position + count)
        self._position += count

    def peek(self) -> str:
        """Skip white space, and return the next character without consuming it. Return "" at the end of the file."""
        while True:
            space = _WHITESPACE_PATTERN.match(self._text, self._position)
            self._skip(len(space[0]) if space else 0)
            if self._position < len(self._text) or not self._read_more():
                return self._text[self._position : self._position + 1]

    def elements(self) -> Iterator[None]:
        """Enter the array that `peek` has found, and stop before each element. The caller must consume it."""
        return self._entries("]", "array")

    def fields(self) -> Iterator[str]:
        """Enter the object that `peek` has found, and yield each field's name. The caller must consume its value."""
        for _ in self._entries("}", "object"):
            name = self.take_value()
            if not name.startswith(b'"') or self.peek() != ":":
                raise CallerError(f"line {self.line}: the JSON object lacks a field's name or colon")
            self._skip(1)
            self.peek()
            yield json.loads(name.decode(errors="replace"))

    def _entries(self, closing: str, kind: str) -> Iterator[None]:
        self._skip(1)
        while self.peek() != closing:
            yield
            if self.peek() == ",":
                self._skip(1)
            elif self.peek() != closing:
                raise CallerError(f"line {self.line}: the JSON {kind} lacks a comma or its closing bracket")
        self._skip(1)

    def take_value(self) -> bytes:
        while True:
            try:
                size = _decode_json_value(self._text, self._position)[1] - self._position
                # A value that ends exactly at the buffer's end may be a number with more digits, so read on.
                if self._position + size < len(self._text) or not self._read_more():
                    break
            except (json.JSONDecodeError, RecursionError) as error:
                if len(self._text) - self._position > ROW_BYTES_MAX or not self._read_more():
                    cause = getattr(error, "msg", "it is nested too deeply")
                    raise CallerError(
                        f"line {self.line}: the JSON array or object is truncated or invalid: {cause}"
                    ) from None
        value = self._text[self._position : self._position + size].encode("utf-8", "surrogateescape")
        self._skip(size)
        if b"\n" not in value and b"\r" not in value:
            return value
        try:
            return msgspec.json.format(value, indent=-1)
        # Python accepts some invalid JSON, such as NaN. The importer rejects that row later.
        except msgspec.DecodeError:
            return b" ".join(value.splitlines())

    def _read_more(self) -> bool:
        data = self._source.read(max(_READ_BYTES, len(self._text) - self._position))
        self._text, self._position = self._text[self._position :] + self._decoder.decode(data, not data), 0
        return bool(data)
