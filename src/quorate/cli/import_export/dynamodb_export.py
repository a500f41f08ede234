"""A whole export of DynamoDB, as `aws s3 sync` has downloaded it.

    AWSDynamoDB/<export id>/manifest-summary.json    the format, and the number of items
    AWSDynamoDB/<export id>/manifest-files.json      a line for each data file, with its checksum and number of items
    AWSDynamoDB/<export id>/data/<name>.json.gz      the items

All data files are checked and joined before a row is stored, so an incomplete download changes nothing.
"""

from __future__ import annotations

import gzip
import hashlib
import zlib
from base64 import b64encode
from pathlib import Path, PurePosixPath
from typing import BinaryIO, Final

import msgspec

from quorate.base.errors import CallerError
from quorate.base.limits import MIB

SUMMARY: Final = "manifest-summary.json"
FILES: Final = "manifest-files.json"
_DEPTH_MAX: Final = 4
"""How many levels of subfolders are searched for an export."""
_AGAIN: Final = "Download the whole export again, such as with `aws s3 sync`"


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
    return path.is_dir() or path.name in (SUMMARY, FILES)


def files_of(path: Path) -> list[Path]:
    """The manifests and data files of the export at `path`. Raises `CallerError`, `OSError`."""
    folder = _folder_of(path)
    return [folder / SUMMARY, folder / FILES, *[_path_of(folder, one) for one in _manifests(folder)[1]]]


def write_items(path: Path, out: BinaryIO) -> None:
    """Write all items of the export at `path`, one to a line. Raises `CallerError`, `OSError`."""
    folder = _folder_of(path)
    summary, files = _manifests(folder)
    count = sum(_copy(_path_of(folder, one), one, out) for one in files)
    if summary.item_count not in (None, count):
        raise CallerError(f"its files have {count} items, and {SUMMARY} counts {summary.item_count}. {_AGAIN}")


def _folder_of(path: Path) -> Path:
    if not path.is_dir():
        return path.parent
    for depth in range(_DEPTH_MAX + 1):
        found = sorted(one.parent for one in path.glob("*/" * depth + SUMMARY))
        if len(found) > 1:
            raise CallerError(f"it has {len(found)} exports of DynamoDB. Name one, such as {found[-1]}")
        if found:
            return found[0]
    if path.resolve().name == "data" and (path.resolve().parent / SUMMARY).is_file():
        return path.resolve().parent
    raise CallerError(
        f"it is a folder, and has no export of DynamoDB ({SUMMARY}). Name a file. To load a backup, use "
        "`quorate restore`"
    )


def _manifests(folder: Path) -> tuple[_Summary, list[_DataFile]]:
    try:
        summary = msgspec.json.decode(_existing(folder / SUMMARY).read_bytes(), type=_Summary)
        files = msgspec.json.Decoder(_DataFile).decode_lines(_existing(folder / FILES).read_bytes())
    except msgspec.DecodeError as error:
        raise CallerError(f"a manifest is damaged ({error}). {_AGAIN}") from None
    if summary.output_format != "DYNAMODB_JSON":
        raise CallerError(f"the export has the format {summary.output_format}. Export the table as DynamoDB JSON")
    if summary.export_type != "FULL_EXPORT":
        raise CallerError("the export is incremental, and has only changes. Make a full export")
    return summary, files


def _path_of(folder: Path, file: _DataFile) -> Path:
    return folder / "data" / PurePosixPath(file.key).name


def _existing(path: Path) -> Path:
    if not path.is_file():
        raise CallerError(f"{path} is missing. {_AGAIN}")
    return path


def _copy(path: Path, listed: _DataFile, out: BinaryIO) -> int:
    """Check one data file against the manifest, append its items to `out`, and return their number."""
    count, last = 0, b"\n"
    with _existing(path).open("rb") as file:
        digest = hashlib.file_digest(file, lambda: hashlib.md5(usedforsecurity=False)).digest()
        if listed.md5_checksum not in ("", b64encode(digest).decode()):
            raise CallerError(f"{path} does not have the checksum in {FILES}. {_AGAIN}")
        file.seek(0)
        try:
            with gzip.open(file) as items:
                while chunk := items.read(MIB):
                    out.write(chunk)
                    count, last = count + chunk.count(b"\n"), chunk[-1:]
        except (EOFError, gzip.BadGzipFile, zlib.error) as error:
            raise CallerError(f"{path} is damaged ({error}). {_AGAIN}") from None
    if last != b"\n":
        out.write(b"\n")
        count += 1
    if listed.item_count not in (None, count):
        raise CallerError(f"{path} has {count} items, and {FILES} counts {listed.item_count}. {_AGAIN}")
    return count
