"""Reads DynamoDB's full and incremental exports, in the folder layout that `aws s3 sync` downloads.

    AWSDynamoDB/<export id>/manifest-summary.json    the format, and the number of items
    AWSDynamoDB/<export id>/manifest-files.json      a line for each data file, with its checksum and number of items
    AWSDynamoDB/<export id>/data/<name>.json.gz      the items of a full export
    AWSDynamoDB/data/<name>.json.gz                  the changes of all incremental exports

All data files are checked and joined before a row is stored, so an incomplete download changes nothing.
`dynamodb_items` interprets their lines.
"""

import gzip
import hashlib
import os
import zlib
from base64 import b64encode
from collections.abc import Iterator
from datetime import datetime
from itertools import pairwise
from pathlib import Path, PurePosixPath
from typing import BinaryIO, Final, NamedTuple

import msgspec

from quorate.base.errors import CallerError
from quorate.base.limits import MIB
from quorate.cli.import_export.export_periods import Period
from quorate.cli.import_export.lost_rows import LostRows, Note

SUMMARY_MANIFEST: Final = "manifest-summary.json"
FILES_MANIFEST: Final = "manifest-files.json"
DATA_PIPELINE_ADVICE: Final = "it is a backup of AWS Data Pipeline. Export the table to S3 as DynamoDB JSON instead"
_START_MARKER: Final = "_started"
"""An empty file that DynamoDB writes first. The manifests come last."""
_FOLDERS_MAX: Final = 100_000
_DOWNLOAD_ADVICE: Final = "Download the whole export again, such as with `aws s3 sync`"


class _Summary(msgspec.Struct, rename="camel"):
    item_count: int | None = None
    output_format: str = "DYNAMODB_JSON"
    export_type: str = "FULL_EXPORT"
    table_id: str | None = None
    export_time: datetime | None = None
    export_from_time: datetime | None = None
    export_to_time: datetime | None = None

    @property
    def is_incremental(self) -> bool:
        return self.export_type == "INCREMENTAL_EXPORT"

    @property
    def end(self) -> datetime | None:
        """The time up to which the export has all writes."""
        return self.export_to_time or self.export_time


class _DataFile(msgspec.Struct, rename="camel"):
    key: str = msgspec.field(name="dataFileS3Key")
    item_count: int | None = None
    md5_checksum: str = ""

    @property
    def relative_path(self) -> str:
        return f"data/{PurePosixPath(self.key).name}"


class Export(NamedTuple):
    folder: Path
    summary: _Summary
    files: list[_DataFile]

    def path_of(self, file: _DataFile) -> Path:
        own = self.folder / file.relative_path
        is_shared = self.summary.is_incremental and not own.exists()
        return self.folder.resolve().parent / file.relative_path if is_shared else own


def is_export(path: Path) -> bool:
    """True if `path` is a folder or a manifest, and so can only mean a whole DynamoDB export."""
    return path.is_dir() or path.name in (SUMMARY_MANIFEST, FILES_MANIFEST)


def files_of(path: Path) -> list[Path]:
    """The manifests and data files of the exports at `path`. Raises `CallerError`, `OSError`."""
    files = []
    for export in _find_exports(path):
        files += [export.folder / SUMMARY_MANIFEST, export.folder / FILES_MANIFEST, *map(export.path_of, export.files)]
    return files


def period_of(path: Path) -> Period | None:
    """The time that the exports at `path` cover, or None if their manifests do not say. Raises `CallerError`."""
    summaries = [export.summary for export in _find_exports(path)]
    ends = [summary.end for summary in summaries if summary.end]
    return Period(summaries[0].table_id, summaries[0].export_from_time, ends) if ends else None


def write_items(path: Path, out: BinaryIO) -> list[Note]:
    """Write all rows of the exports at `path`, and return notes for the user. Raises `CallerError`, `OSError`."""
    exports = _find_exports(path)
    for export in exports:
        count = sum(_copy_data_file(export.path_of(one), one, out) for one in export.files)
        if (listed := export.summary.item_count) not in (None, count):
            raise CallerError(
                f"its files have {count} items, but {SUMMARY_MANIFEST} lists {listed}. {_DOWNLOAD_ADVICE}"
            )
    # DynamoDB leaves out an item that was created and deleted within one export's period.
    notes: list[Note] = [
        LostRows(f"{later.folder} overlaps the export before it, so it can lack the deletes of items created then")
        for earlier, later in pairwise(exports)
        if later.summary.export_from_time != earlier.summary.end
    ]
    if end := exports[-1].summary.end:
        notes.append(f"The next incremental export must begin at {end.isoformat()}")
    return notes


def _find_exports(path: Path) -> list[Export]:
    """Return the exports at `path`, oldest first. Raises `CallerError` unless each continues the one before."""
    exports = [read_manifests(folder) for folder in _find_export_folders(path)]
    exports.sort(key=lambda one: (one.summary.end.timestamp() if one.summary.end else 0, one.summary.is_incremental))
    for earlier, later in pairwise(exports):
        end = earlier.summary.end
        start = later.summary.export_from_time
        if not (start and end) or earlier.summary.table_id != later.summary.table_id:
            raise CallerError(f"it contains {len(exports)} DynamoDB exports. Name one, such as {exports[-1].folder}")
        if start.timestamp() > end.timestamp():
            raise CallerError(
                f"its exports lack the changes from {end.isoformat()} to {start.isoformat()}. Export that period too"
            )
    return exports


def _find_export_folders(path: Path) -> list[Path]:
    if not path.is_dir():
        return [path.parent]
    found = []
    for folder, names in _walk(path):
        if SUMMARY_MANIFEST in names:
            found.append(folder)
        elif _START_MARKER in names or FILES_MANIFEST in names or _is_named_as_export(folder):
            raise CallerError(
                f"the export in {folder} is unfinished, as it has no {SUMMARY_MANIFEST}. Wait until DynamoDB has "
                "completed it, and download it again. If it has failed, remove that folder"
            )
    if found:
        return sorted(found)
    if (path / "manifest").is_file() and (path / "_SUCCESS").is_file():
        raise CallerError(DATA_PIPELINE_ADVICE)
    if path.resolve().name == "data" and (path.resolve().parent / SUMMARY_MANIFEST).is_file():
        return [path.resolve().parent]
    raise CallerError(
        f"it is a folder, and contains no DynamoDB export ({SUMMARY_MANIFEST}). Name a file. To load a backup, use "
        "`quorate restore`"
    )


def _is_named_as_export(folder: Path) -> bool:
    return folder.parent.name == "AWSDynamoDB" and folder.name[:1].isdigit()


def _walk(path: Path) -> Iterator[tuple[Path, list[str]]]:
    """Yield `path` and all folders below it, each with the names of its files. Links are followed once."""

    def fail(error: OSError) -> None:
        if Path(error.filename).name != "lost+found":  # Only root can read this folder of each volume.
            raise error

    seen: set[str] = set()
    for folder, subfolders, names in os.walk(path, onerror=fail, followlinks=True):
        if (real := os.path.realpath(folder)) in seen:
            subfolders.clear()
            continue
        seen.add(real)
        if len(seen) > _FOLDERS_MAX:
            raise CallerError(f"it has more than {_FOLDERS_MAX} subfolders. Name the folder of the exports")
        yield Path(folder), names


def read_manifests(folder: Path) -> Export:
    try:
        summary = msgspec.json.decode(_require_file(folder / SUMMARY_MANIFEST).read_bytes(), type=_Summary)
        files = msgspec.json.Decoder(_DataFile).decode_lines(_require_file(folder / FILES_MANIFEST).read_bytes())
    except msgspec.DecodeError as error:
        raise CallerError(f"a manifest is damaged ({error}). {_DOWNLOAD_ADVICE}") from None
    if summary.output_format != "DYNAMODB_JSON":
        raise CallerError(f"the export has the format {summary.output_format}. Export the table as DynamoDB JSON")
    if summary.export_type != "FULL_EXPORT" and not summary.is_incremental:
        raise CallerError(f"the export has the unknown type {summary.export_type}. Make a full export")
    return Export(folder, summary, files)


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
