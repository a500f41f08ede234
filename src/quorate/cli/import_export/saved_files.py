"""Opens an import file in any supported form, and presents it as seekable, uncompressed UTF-8, one JSON row per line.

A file that needs converting is copied to a temporary file first. So a truncated archive or a wrong encoding is found
before any row is stored, and the journal's offsets are the same in each run.
"""

from __future__ import annotations

import bz2
import codecs
import gzip
import json
import lzma
import os
import re
import shutil
import sys
import tempfile
import zlib
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from functools import partial, wraps
from pathlib import Path
from typing import Any, BinaryIO, cast

import click
import msgspec

from quorate.base.errors import CallerError
from quorate.base.saved_text import encoding_of
from quorate.cli.common.options import F, stack_decorators
from quorate.cli.import_export import dynamodb_export
from quorate.cli.import_export.csv_header import Layout
from quorate.cli.import_export.rows import BYTE_ORDER_MARK, EXPORT_ROW_BYTES_MAX, ROW_BYTES_MAX, is_csv
from quorate.server.directory.json_files import reason

STDIN = Path("-")
_CHUNK_BYTES = 1024 * 1024
_SAMPLE_CHARACTERS = 1_000
_DECOMPRESSORS_BY_SIGNATURE: dict[bytes, tuple[str, Callable[[BinaryIO], Any]]] = {
    rb"\x1f\x8b": ("gzip", gzip.open),
    rb"BZh[1-9]1AY&SY": ("bzip2", bz2.open),
    rb"\xfd7zXZ\0": ("xz", lzma.open),
}
_ADVICE_BY_SIGNATURE = {
    rb"REDIS\d{4}|VALKEY\d{3}": (
        "it is an RDB file of Redis. Start a Redis on it (`redis-server --dir FOLDER --dbfilename FILE`), and run "
        "`quorate import redis://127.0.0.1:6379`"
    ),
    rb"PK\x03\x04|\xd0\xcf\x11\xe0": "it is a workbook or a ZIP archive. Save it as CSV, or unpack it",
    rb"\x28\xb5\x2f\xfd": "it is compressed with zstd. Pipe it through `zstd -dc`, with - as the file's name",
    rb"(?s).{257}ustar(\x0000|  \0)": "it is a tar archive. Unpack it, or pipe one file of it with `tar -xOf`",
    rb"PAR1\x15": "it is a Parquet file. Convert it to CSV or JSON Lines",
}
_DELIMITERS_BY_NAME = {"tab": "\t", "\\t": "\t", "comma": ",", "semicolon": ";"}
_READ_BYTES = 256 * 1024
_WHITESPACE_PATTERN = re.compile("[ \t\r\n\x1e\ufeff]*")
_decode_json_value = json.JSONDecoder(parse_int=str, parse_float=str).raw_decode


def layout_options(function: F) -> F:
    """Add the options that specify a file's format. The command receives them as one `layout` argument."""

    @wraps(function)
    def command(*arguments: Any, **options: Any) -> Any:
        return function(*arguments, layout=Layout(*[options.pop(name) for name in Layout._fields]), **options)

    options = stack_decorators(
        click.option("--encoding", callback=_parse_encoding, help="Such as windows-1252.  [default: UTF-8 or UTF-16]"),
        click.option("--delimiter", callback=_parse_delimiter, help="CSV delimiter, or `tab`.  [default: detected]"),
        click.option("--header-line", type=click.IntRange(min=1), help="Line of the CSV header.  [default: detected]"),
        click.option(
            "--trim/--no-trim",
            default=True,
            help="If CSV column names have spaces around them, remove these, also from the values.  [default: trim]",
        ),
    )
    return cast(F, options(command))


def _parse_delimiter(_context: click.Context, _parameter: click.Parameter, text: str | None) -> str | None:
    delimiter = None if text is None else _DELIMITERS_BY_NAME.get(text, text)
    if delimiter is not None and (len(delimiter) != 1 or delimiter in '"\r\n'):
        raise click.BadParameter("give one character, or `tab`")
    return delimiter


def _parse_encoding(_context: click.Context, _parameter: click.Parameter, name: str | None) -> str | None:
    if name is None:
        return None
    try:
        "a".encode(name)
    except (LookupError, ValueError):
        raise click.BadParameter("unknown encoding") from None
    return codecs.lookup(name).name


@contextmanager
def open_import_file(path: Path, layout: Layout) -> Iterator[BinaryIO]:
    """Yield the file as seekable, uncompressed UTF-8. Raises `CallerError` if any part of it is unreadable."""
    with ExitStack() as stack:
        try:
            file: BinaryIO
            if path != STDIN and dynamodb_export.is_export(path):
                file = stack.enter_context(tempfile.TemporaryFile())
                dynamodb_export.write_items(path, file)
            else:
                file = sys.stdin.buffer if path == STDIN else stack.enter_context(path.open("rb"))
                file = _convert_file(path, file, layout, stack)
        except OSError as error:
            raise CallerError(f"cannot read {path}: {reason(error)}") from None
        except CallerError as error:
            raise CallerError(f"cannot read {path}: {error}") from None
        file.seek(0)
        yield file


def input_files_of(path: Path) -> list[Path]:
    if path == STDIN:
        return [Path("/dev/stdin")]
    return dynamodb_export.files_of(path) if dynamodb_export.is_export(path) else [path]


def size_of(file: BinaryIO) -> int:
    return os.fstat(file.fileno()).st_size


def _convert_file(path: Path, file: BinaryIO, layout: Layout, stack: ExitStack) -> BinaryIO:
    def through(convert: Callable[[BinaryIO, BinaryIO], object]) -> BinaryIO:
        out = stack.enter_context(tempfile.TemporaryFile())  # noqa: SIM115 - the stack closes it
        if file.seekable():
            file.seek(0)
        convert(file, out)
        out.flush()
        return out

    if not file.seekable():
        file = through(shutil.copyfileobj)
    for signature, (name, opener) in _DECOMPRESSORS_BY_SIGNATURE.items():
        if re.match(signature, _read_first_bytes(file)):
            file = through(partial(_decompress, name, opener))
    for signature, advice in _ADVICE_BY_SIGNATURE.items():
        if re.match(signature, _read_first_bytes(file)):
            raise CallerError(advice)
    encoding = layout.encoding or encoding_of(_read_first_bytes(file))
    if encoding != "utf-8":
        file = through(partial(_transcode_to_utf_8, encoding))
    elif layout.encoding is None:
        _check_utf_8(file)
    if is_csv(path, file, layout) or not (mark := _json_start(file)):
        return file
    try:
        return through(convert_to_json_lines)
    except CallerError:
        if mark == b"[" and not _continues_as_lines(file):
            raise
        return file  # The file is JSON Lines whose first row is invalid, so it needs no conversion.


def _read_first_bytes(file: BinaryIO) -> bytes:
    file.seek(0)
    return file.read(512)


def _decompress(name: str, opener: Callable[[BinaryIO], Any], source: BinaryIO, out: BinaryIO) -> None:
    try:
        with opener(source) as unpacked:
            shutil.copyfileobj(unpacked, out)
    except (EOFError, gzip.BadGzipFile, zlib.error, lzma.LZMAError) as error:
        raise CallerError(f"the {name} data is truncated or damaged ({error})") from None


def _transcode_to_utf_8(encoding: str, source: BinaryIO, out: BinaryIO) -> None:
    try:
        for text in codecs.iterdecode(iter(partial(source.read, _CHUNK_BYTES), b""), encoding):
            out.write(text.encode())
    except UnicodeError:
        raise CallerError(f"it is not {encoding.upper()} text. Name its encoding with --encoding") from None


def _check_utf_8(file: BinaryIO) -> None:
    """Refuse a file that is not UTF-8. A UTF-8 file with a few damaged rows passes: those are rejected later."""
    file.seek(0)
    decoder = codecs.getincrementaldecoder("utf-8")("surrogateescape")
    valid = invalid = lines = first_line = 0
    while valid + invalid < _SAMPLE_CHARACTERS and (chunk := file.read(_CHUNK_BYTES)):
        text = decoder.decode(chunk)
        if not text.isascii():
            bad = re.findall("[\udc80-\udcff]", text)
            if bad and not first_line:
                first_line = lines + text.count("\n", 0, text.index(bad[0])) + 1
            invalid += len(bad)
            valid += len(text) - len(text.encode("ascii", "ignore")) - len(bad)
        lines += chunk.count(b"\n")
    if invalid > valid:
        raise CallerError(
            f"line {first_line} is not UTF-8 text. Name the file's encoding, such as --encoding windows-1252 for Excel "
            "in western languages. With --encoding utf-8, only such rows are rejected"
        )


def _json_start(file: BinaryIO) -> bytes:
    """Return the first character of a JSON file that needs converting to JSON Lines, or empty bytes for any other
    file."""
    file.seek(0)
    for line in iter(partial(file.readline, _CHUNK_BYTES), b""):
        if text := line.lstrip(BYTE_ORDER_MARK).strip():
            if text[:1] == b"{" and not line.endswith(b"\n") and b"\r" not in text:
                text = line.lstrip(BYTE_ORDER_MARK) + file.readline(EXPORT_ROW_BYTES_MAX)
            return b"" if _is_json_object(text) or text[:1] not in b"[{\x1e" else text[:1]
    return b""


def _is_json_object(line: bytes) -> bool:
    try:
        msgspec.json.decode(line, type=dict[str, msgspec.Raw])
    except (ValueError, RecursionError):
        return False
    return True


def _continues_as_lines(file: BinaryIO) -> bool:
    """True if the second and third lines are each a JSON object, as in JSON Lines. An array has commas between them."""
    file.seek(0)
    return all([_is_json_object(file.readline(_CHUNK_BYTES)) for _ in range(3)][1:])


def convert_to_json_lines(source: BinaryIO, out: BinaryIO) -> None:
    """Write a JSON array, or objects that span lines, as JSON Lines. Raises `CallerError` if `source` is not JSON.

    Numbers keep their digits. Each row keeps its line number where possible, for reports of rejected rows.
    """
    text, written = _JsonBuffer(source), 0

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


class _JsonBuffer:
    """A text buffer over a file, which grows until it holds one whole JSON value."""

    def __init__(self, source: BinaryIO) -> None:
        self._source = source
        self._decoder = codecs.getincrementaldecoder("utf-8")("surrogateescape")
        self._text, self._position = "", 0
        self.line = 1

    def skip(self, count: int) -> None:
        self.line += self._text.count("\n", self._position, self._position + count)
        self._position += count

    def peek(self) -> str:
        """Skip white space, and return the next character without consuming it. Return "" at the end of the file."""
        while True:
            space = _WHITESPACE_PATTERN.match(self._text, self._position)
            self.skip(len(space[0]) if space else 0)
            if self._position < len(self._text) or not self._read_more():
                return self._text[self._position : self._position + 1]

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
                    raise CallerError(f"line {self.line}: the row of the JSON array is not valid: {cause}") from None
        value = self._text[self._position : self._position + size].encode("utf-8", "surrogateescape")
        self.skip(size)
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
