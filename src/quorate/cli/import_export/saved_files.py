"""Opens an import file in any supported form, and presents it as seekable, uncompressed UTF-8, one JSON row per line.

A file that needs converting is copied to a temporary file first. So a truncated archive or a wrong encoding is found
before any row is stored, and the journal's offsets are the same in each run.
"""

import bz2
import codecs
import csv
import gzip
import lzma
import os
import re
import shutil
import sys
import tempfile
import zlib
from collections.abc import Callable, Iterator
from compression import zstd
from contextlib import ExitStack, contextmanager, suppress
from functools import partial, wraps
from pathlib import Path
from typing import Any, BinaryIO, cast

import click
import msgspec

from quorate.base.errors import CallerError
from quorate.cli.common.options import stack_decorators
from quorate.cli.import_export import dsbulk_folder, dynamodb_export
from quorate.cli.import_export.csv_escapes import ESCAPE_STYLES
from quorate.cli.import_export.csv_header import Layout
from quorate.cli.import_export.dynamodb_documents import NotADocument, extract_rows, keep_requests_for_one_table
from quorate.cli.import_export.json_stream import convert_to_json_lines
from quorate.cli.import_export.lost_rows import show_notes
from quorate.cli.import_export.redis_files import AOF_SIGNATURE, RDB_SIGNATURE
from quorate.cli.import_export.rows import BYTE_ORDER_MARK, EXPORT_ROW_BYTES_MAX, is_csv
from quorate.data.tables.values import TYPES
from quorate.server.directory.json_files import reason

_Conversion = Callable[[BinaryIO, BinaryIO], object]

STDIN = Path("-")
_CHUNK_BYTES = 1024 * 1024
_DECOMPRESSORS_BY_SIGNATURE: dict[bytes, tuple[str, Callable[[BinaryIO], Any]]] = {
    rb"\x1f\x8b": ("gzip", gzip.open),
    rb"BZh[1-9]1AY&SY": ("bzip2", bz2.open),
    rb"\xfd7zXZ\0": ("xz", lzma.open),
    rb"\x28\xb5\x2f\xfd|[\x50-\x5f]\x2a\x4d\x18": ("zstd", zstd.open),  # pzstd begins with a skippable frame.
}
_ADVICE_BY_SIGNATURE = {
    RDB_SIGNATURE + b"|" + AOF_SIGNATURE: (
        "it is an RDB or AOF file of Redis. Save it as a local, uncompressed file. `quorate import FILE` then prints "
        "the commands that import it from a redis:// URL"
    ),
    rb"PK\x03\x04|\xd0\xcf\x11\xe0": "it is a workbook or a ZIP archive. Save it as CSV, or unpack it",
    rb"(?s).{257}ustar(\x0000|  \0)": "it is a tar archive. Unpack it, or pipe one file of it with `tar -xOf`",
    rb"PAR1\x15": "it is a Parquet file. Convert it to CSV or JSON Lines",
    rb"\$ion_1_0\s|\xe0\x01\x00\xea": "it is in Amazon's Ion format. Export the table as DynamoDB JSON instead",
    rb'[^\0-\x1f]+\x03\{"\w+":': dynamodb_export.DATA_PIPELINE_ADVICE,
}
_OTHER_AWS_OUTPUT = re.compile(
    rb"([- ]*(ConsumedCapacity: null|Count: \d+)\s+)+Items:|None\t\d+\t\d+\r?\n[A-Z]|-+\s+\| +(Scan|Query) +\|"
)
"""The beginning of a scan that the AWS CLI has printed as YAML, as text or as a table."""
_DATA_PIPELINE_TYPES = frozenset(("s", "n", "b", "sS", "nS", "bS", "m", "l", "bOOL", "nULLValue"))
_DELIMITERS_BY_NAME = {"tab": "\t", "\\t": "\t", "comma": ",", "semicolon": ";"}


def layout_options[F: Callable[..., Any]](function: F) -> F:
    """Add the options that specify a file's format. The command receives them as one `layout` argument."""

    @wraps(function)
    def command(*arguments: Any, **options: Any) -> Any:
        return function(*arguments, layout=Layout(*[options.pop(name) for name in Layout._fields]), **options)

    options = stack_decorators(
        click.option("--encoding", callback=_parse_encoding, help="Such as utf-16 or windows-1252.  [default: UTF-8]"),
        click.option("--delimiter", callback=_parse_delimiter, help="CSV delimiter, or `tab`.  [default: detected]"),
        click.option("--header-line", type=click.IntRange(min=1), help="Line of the CSV header.  [default: detected]"),
        click.option("--columns", metavar="NAME,…", callback=_parse_columns, help="Columns of CSV without a header."),
        click.option("--escapes", type=click.Choice(ESCAPE_STYLES), help="Backslash escapes in CSV.  [default: none]"),
        click.option(
            "--quotes/--no-quotes", default=None, help="Whether quotes enclose CSV fields, or are ordinary characters."
        ),
        click.option(
            "--types",
            metavar="NAME=TYPE,…",
            multiple=True,
            callback=_parse_types,
            help="Types of CSV columns in a DynamoDB table, such as total=N,paid=BOOL.",
        ),
        click.option("--table", metavar="NAME", help="Table to read from a DynamoDB file that has several."),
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


def _parse_columns(_context: click.Context, _parameter: click.Parameter, text: str | None) -> tuple[str, ...]:
    if text is None:
        return ()
    names = tuple(name.strip() for row in csv.reader(text.splitlines(), skipinitialspace=True) for name in row)
    if not names or not all(names):
        raise click.BadParameter("name every column, such as sensor,minute,value")
    return names


def _parse_types(
    _context: click.Context, _parameter: click.Parameter, texts: tuple[str, ...]
) -> tuple[tuple[str, str], ...]:
    # Split only after a type, because a column's name may have commas.
    pair = re.compile(rf"\s*(.+?)\s*=\s*({'|'.join(TYPES)})\s*(?:,|$)", re.IGNORECASE)
    if any(pair.sub("", text) for text in texts):
        raise click.BadParameter(f"give NAME=TYPE for each column. The types are {', '.join(TYPES)}")
    return tuple((name, kind.upper()) for text in texts for name, kind in pair.findall(text))


def _parse_encoding(_context: click.Context, _parameter: click.Parameter, name: str | None) -> str | None:
    if name is None:
        return None
    try:
        "a".encode(name)
    except LookupError, ValueError:
        raise click.BadParameter("unknown encoding") from None
    return codecs.lookup(name).name


@contextmanager
def open_import_file(
    path: Path, layout: Layout, key_field: str | None = None, target: str = "", allow_lost_rows: bool = False
) -> Iterator[BinaryIO]:
    """Yield the file as seekable, uncompressed UTF-8. Raises `CallerError` if any part of it is unreadable.

    If the file has several DynamoDB tables, and `layout` chooses none, it yields the rows of the table `target`.
    """

    def extract(source: BinaryIO, out: BinaryIO) -> None:
        show_notes(extract_rows(source, out, layout.table, target, key_field), allow_lost_rows)

    def keep_one_table(source: BinaryIO, out: BinaryIO) -> None:
        show_notes(keep_requests_for_one_table(source, out, layout.table, target, key_field))

    with ExitStack() as stack:
        try:
            file: BinaryIO
            if path != STDIN and dsbulk_folder.files_in(path):
                file = stack.enter_context(tempfile.TemporaryFile())
                _join_dsbulk_files(path, layout, file, allow_lost_rows)
            elif is_dynamodb_export(path):
                file = stack.enter_context(tempfile.TemporaryFile())
                show_notes(dynamodb_export.write_items(path, file), allow_lost_rows)
            else:
                file = sys.stdin.buffer if path == STDIN else stack.enter_context(path.open("rb"))
                file = _unpack(file, layout, stack)
                if not is_csv(path, file, layout):
                    file = _to_json_lines(file, extract, keep_one_table, stack)
        except OSError as error:
            raise CallerError(f"cannot read {path}: {reason(error)}") from None
        except CallerError as error:
            raise CallerError(f"cannot read {path}: {error}") from None
        file.seek(0)
        yield file


def is_dynamodb_export(path: Path) -> bool:
    return path != STDIN and not dsbulk_folder.files_in(path) and dynamodb_export.is_export(path)


def input_files_of(path: Path) -> list[Path]:
    if path == STDIN:
        return [Path("/dev/stdin")]
    if files := dsbulk_folder.files_in(path):
        return files
    return dynamodb_export.files_of(path) if dynamodb_export.is_export(path) else [path]


def size_of(file: BinaryIO) -> int:
    return os.fstat(file.fileno()).st_size


def _join_dsbulk_files(folder: Path, layout: Layout, out: BinaryIO, allow_lost_rows: bool) -> None:
    paths = dsbulk_folder.files_in(folder)
    show_notes(dsbulk_folder.check_folder(folder, paths), allow_lost_rows)
    joiner = dsbulk_folder.Joiner(out, has_headers=".csv" in paths[0].suffixes and not layout.columns)
    for path in paths:
        with ExitStack() as stack:
            joiner.append(path.name, _unpack(stack.enter_context(path.open("rb")), layout, stack))
    out.flush()


def _converted(file: BinaryIO, convert: _Conversion, stack: ExitStack) -> BinaryIO:
    out = stack.enter_context(tempfile.TemporaryFile())  # noqa: SIM115 - the stack closes it
    if file.seekable():
        file.seek(0)
    convert(file, out)
    out.flush()
    return out


def _unpack(file: BinaryIO, layout: Layout, stack: ExitStack) -> BinaryIO:
    """Return `file` as seekable, uncompressed UTF-8."""
    if not file.seekable():
        file = _converted(file, shutil.copyfileobj, stack)
    for signature, (name, opener) in _DECOMPRESSORS_BY_SIGNATURE.items():
        if re.match(signature, _read_first_bytes(file)):
            file = _converted(file, partial(_decompress, name, opener), stack)
    for signature, advice in _ADVICE_BY_SIGNATURE.items():
        if re.match(signature, _read_first_bytes(file)):
            raise CallerError(advice)
    if layout.encoding is None:
        _transcode_to_utf_8("utf-8", file, None)
    elif layout.encoding != "utf-8":
        file = _converted(file, partial(_transcode_to_utf_8, layout.encoding), stack)
    if not layout.columns and _OTHER_AWS_OUTPUT.match(_read_first_bytes(file).removeprefix(BYTE_ORDER_MARK)):
        raise CallerError("it is output of the AWS CLI, but not JSON. Run that command again with --output json")
    return file


def _to_json_lines(file: BinaryIO, extract: _Conversion, keep_one_table: _Conversion, stack: ExitStack) -> BinaryIO:
    with suppress(NotADocument):
        return _converted(file, extract, stack)
    if _is_from_data_pipeline(file):
        raise CallerError(dynamodb_export.DATA_PIPELINE_ADVICE)
    if mark := _json_start(file):
        try:
            file = _converted(file, convert_to_json_lines, stack)
        except CallerError:
            # Otherwise the file is JSON Lines whose first row is invalid, so it needs no conversion.
            if mark == b"[" and not _continues_as_lines(file):
                raise
    with suppress(NotADocument):
        return _converted(file, keep_one_table, stack)
    return file


def _is_from_data_pipeline(file: BinaryIO) -> bool:
    """True if the first row is like DynamoDB JSON, but has its types in lower case."""
    file.seek(0)
    try:
        row = msgspec.json.decode(file.readline(_CHUNK_BYTES), type=dict[str, dict[str, msgspec.Raw]])
    except ValueError, RecursionError:
        return False
    return bool(row) and all(len(value) == 1 and value.keys() <= _DATA_PIPELINE_TYPES for value in row.values())


def _read_first_bytes(file: BinaryIO) -> bytes:
    file.seek(0)
    return file.read(512)


def _decompress(name: str, opener: Callable[[BinaryIO], Any], source: BinaryIO, out: BinaryIO) -> None:
    try:
        with opener(source) as unpacked:
            shutil.copyfileobj(unpacked, out)
    except (EOFError, gzip.BadGzipFile, zlib.error, lzma.LZMAError, zstd.ZstdError) as error:
        raise CallerError(f"the {name} data is truncated or damaged ({error})") from None


def _transcode_to_utf_8(encoding: str, source: BinaryIO, out: BinaryIO | None) -> None:
    """Without `out`, only check that all of `source` has the encoding."""
    source.seek(0)
    line = 1
    try:
        for text in codecs.iterdecode(iter(partial(source.read, _CHUNK_BYTES), b""), encoding):
            if line == 1 and "\0" in text.partition("\n")[0]:
                raise UnicodeError  # UTF-16 without a byte-order mark can be valid in other encodings.
            line += text.count("\n")
            if out is not None:
                out.write(text.encode())
    except UnicodeError as error:
        if isinstance(error, UnicodeDecodeError):
            line += error.object.count(b"\n", 0, error.start)
        raise CallerError(
            f"line {line} is not {encoding.upper()} text. Name the file's encoding, such as --encoding utf-16, or "
            "--encoding windows-1252 for Excel in western languages. With --encoding utf-8, only damaged rows are "
            "rejected"
        ) from None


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
    except ValueError, RecursionError:
        return False
    return True


def _continues_as_lines(file: BinaryIO) -> bool:
    """True if the second and third lines are each a JSON object, as in JSON Lines. An array has commas between them."""
    file.seek(0)
    return all([_is_json_object(file.readline(_CHUNK_BYTES)) for _ in range(3)][1:])
