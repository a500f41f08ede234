"""Reads a complete DynamoDB export, in the folder layout that `aws s3 sync` downloads.

    AWSDynamoDB/<export id>/manifest-summary.json    the format, and the number of items
    AWSDynamoDB/<export id>/manifest-files.json      a line for each data file, with its checksum and number of items
    AWSDynamoDB/<export id>/data/<name>.json.gz      the items

All data files are checked and joined before a row is stored, so an incomplete download changes nothing.

Each line of a data file is `{"Item": {…}}`. In an ordinary bucket, it becomes plain JSON, without the types.
"""

from __future__ import annotations

import gzip
import hashlib
import zlib
from base64 import b64encode
from decimal import Decimal
from pathlib import Path, PurePosixPath
from typing import Any, BinaryIO, Final

import msgspec

from quorate.base.errors import CallerError
from quorate.base.keyspace import check_key
from quorate.base.limits import MIB
from quorate.cli.import_export.export_format import JSON_TYPE, Value
from quorate.cli.import_export.rows import BYTE_ORDER_MARK, ROW_BYTES_MAX, LineRows, Rows
from quorate.data.tables.values import SCALAR_TYPES, SET_TYPES, Item, checked_item, kind_of

SUMMARY_MANIFEST: Final = "manifest-summary.json"
FILES_MANIFEST: Final = "manifest-files.json"
_DEPTH_MAX: Final = 4
"""How many levels of subfolders are searched for an export."""
_DOWNLOAD_ADVICE: Final = "Download the whole export again, such as with `aws s3 sync`"


class _Summary(msgspec.Struct, rename="camel"):
    item_count: int | None = None
    output_format: str = "DYNAMODB_JSON"
    export_type: str = "FULL_EXPORT"


class _DataFile(msgspec.Struct, rename="camel"):
    key: str = msgspec.field(name="dataFileS3Key")
    item_count: int | None = None
    md5_checksum: str = ""


def is_export(path: Path) -> bool:
    """True if `path` is a folder or a manifest, and so can only mean a whole DynamoDB export."""
    return path.is_dir() or path.name in (SUMMARY_MANIFEST, FILES_MANIFEST)


def files_of(path: Path) -> list[Path]:
    """The manifests and data files of the export at `path`. Raises `CallerError`, `OSError`."""
    folder = _find_export_folder(path)
    return [
        folder / SUMMARY_MANIFEST,
        folder / FILES_MANIFEST,
        *[_data_file_path(folder, one) for one in _read_manifests(folder)[1]],
    ]


def write_items(path: Path, out: BinaryIO) -> None:
    """Write all items of the export at `path`, one to a line. Raises `CallerError`, `OSError`."""
    folder = _find_export_folder(path)
    summary, files = _read_manifests(folder)
    count = sum(_copy_data_file(_data_file_path(folder, one), one, out) for one in files)
    if summary.item_count not in (None, count):
        raise CallerError(
            f"its files have {count} items, but {SUMMARY_MANIFEST} lists {summary.item_count}. {_DOWNLOAD_ADVICE}"
        )


def _find_export_folder(path: Path) -> Path:
    if not path.is_dir():
        return path.parent
    for depth in range(_DEPTH_MAX + 1):
        found = sorted(one.parent for one in path.glob("*/" * depth + SUMMARY_MANIFEST))
        if len(found) > 1:
            raise CallerError(f"it contains {len(found)} DynamoDB exports. Name one, such as {found[-1]}")
        if found:
            return found[0]
    if path.resolve().name == "data" and (path.resolve().parent / SUMMARY_MANIFEST).is_file():
        return path.resolve().parent
    raise CallerError(
        f"it is a folder, and contains no DynamoDB export ({SUMMARY_MANIFEST}). Name a file. To load a backup, use "
        "`quorate restore`"
    )


def _read_manifests(folder: Path) -> tuple[_Summary, list[_DataFile]]:
    try:
        summary = msgspec.json.decode(_require_file(folder / SUMMARY_MANIFEST).read_bytes(), type=_Summary)
        files = msgspec.json.Decoder(_DataFile).decode_lines(_require_file(folder / FILES_MANIFEST).read_bytes())
    except msgspec.DecodeError as error:
        raise CallerError(f"a manifest is damaged ({error}). {_DOWNLOAD_ADVICE}") from None
    if summary.output_format != "DYNAMODB_JSON":
        raise CallerError(f"the export has the format {summary.output_format}. Export the table as DynamoDB JSON")
    if summary.export_type != "FULL_EXPORT":
        raise CallerError("the export is incremental, and has only changes. Make a full export")
    return summary, files


def _data_file_path(folder: Path, file: _DataFile) -> Path:
    return folder / "data" / PurePosixPath(file.key).name


def _require_file(path: Path) -> Path:
    if not path.is_file():
        raise CallerError(f"{path} is missing. {_DOWNLOAD_ADVICE}")
    return path


def _copy_data_file(path: Path, listed: _DataFile, out: BinaryIO) -> int:
    """Check one data file against the manifest, append its items to `out`, and return their number."""
    count, last = 0, b"\n"
    with _require_file(path).open("rb") as file:
        digest = hashlib.file_digest(file, lambda: hashlib.md5(usedforsecurity=False)).digest()
        if listed.md5_checksum not in ("", b64encode(digest).decode()):
            raise CallerError(f"{path} does not match its checksum in {FILES_MANIFEST}. {_DOWNLOAD_ADVICE}")
        file.seek(0)
        try:
            with gzip.open(file) as items:
                while chunk := items.read(MIB):
                    out.write(chunk)
                    count, last = count + chunk.count(b"\n"), chunk[-1:]
        except (EOFError, gzip.BadGzipFile, zlib.error) as error:
            raise CallerError(f"{path} is damaged ({error}). {_DOWNLOAD_ADVICE}") from None
    if last != b"\n":
        out.write(b"\n")
        count += 1
    if listed.item_count not in (None, count):
        raise CallerError(
            f"{path} has {count} items, but {FILES_MANIFEST} lists {listed.item_count}. {_DOWNLOAD_ADVICE}"
        )
    return count


class _ItemLine(msgspec.Struct, forbid_unknown_fields=True):
    item: dict[str, Any] = msgspec.field(name="Item")


_decode_item_line: Final = msgspec.json.Decoder(_ItemLine).decode
_encode_json: Final = msgspec.json.Encoder(decimal_format="number").encode


def begins_with_item(file: BinaryIO) -> bool:
    file.seek(0)
    try:
        _parse_item_line(file.readline(ROW_BYTES_MAX).removeprefix(BYTE_ORDER_MARK))
    except CallerError:
        return False
    return True


def open_items(file: BinaryIO, key_field: str | None) -> Rows | None:
    """Return a reader for `file`, or None if its first line is not a DynamoDB item. Raises `CallerError`."""
    if not begins_with_item(file):
        return None
    if key_field is None:
        raise CallerError(
            "this is a DynamoDB export. To load a table, import it into the bucket dynamodb.NAME. To store plain "
            "JSON, name the attribute that contains the keys: --key FIELD"
        )
    return PlainRows(file, key_field)


def _parse_item_line(line: bytes) -> Item:
    try:
        return checked_item(_decode_item_line(line).item)
    except (ValueError, RecursionError) as error:
        raise CallerError(f"the row is not a valid DynamoDB item: {error}") from None


class PlainRows(LineRows):
    """Reads DynamoDB items as plain JSON. Sets become arrays, and binary values stay in Base64."""

    def __init__(self, file: BinaryIO, key_field: str) -> None:
        super().__init__(file)
        self._key_field = key_field

    def _parse(self, text: bytes) -> tuple[bytes, list[Value]]:
        item = _parse_item_line(text)
        value = item.get(self._key_field)
        if value is None or kind_of(value) not in SCALAR_TYPES:
            raise CallerError(f"the item has no string, number or binary in '{self._key_field}'")
        key = value[kind_of(value)].encode()
        check_key(key)
        return key, [Value(_encode_json(_to_plain_json({"M": item})), JSON_TYPE)]


def _to_plain_json(value: dict[str, Any]) -> Any:
    ((kind, content),) = value.items()
    if kind == "M":
        return {name: _to_plain_json(one) for name, one in content.items()}
    if kind == "L" or kind in SET_TYPES:
        return [_to_plain_json(one if kind == "L" else {kind[0]: one}) for one in content]
    return Decimal(content) if kind == "N" else None if kind == "NULL" else content
