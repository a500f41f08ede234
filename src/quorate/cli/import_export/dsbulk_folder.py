"""Finds the files that DSBulk, Cassandra's bulk unloader, writes into one folder: output-000001.csv, and so on."""

import re
import shutil
from pathlib import Path
from typing import BinaryIO, Final

from quorate.base.errors import CallerError
from quorate.cli.import_export.lost_rows import LostRows, Note

_FILE_NAME: Final = re.compile(r"output-(\d{6,})\.(csv|json)(\.\w+)?")
_HEADER_BYTES_MAX: Final = 1024 * 1024


def files_in(folder: Path) -> list[Path]:
    """Return DSBulk's files in `folder`, in order. Empty if it has none, or is no folder."""
    return sorted(one for one in folder.iterdir() if _FILE_NAME.fullmatch(one.name)) if folder.is_dir() else []


def is_named_by_dsbulk(path: Path) -> bool:
    return bool(_FILE_NAME.fullmatch(path.name) or files_in(path))


def check_folder(folder: Path, files: list[Path]) -> list[Note]:
    """Return notes about files that are missing or left out. Raises `CallerError` if they are no single unload."""
    names = [match for one in files if (match := _FILE_NAME.fullmatch(one.name))]
    if len({name.group(2, 3) for name in names}) > 1:
        raise CallerError("it has DSBulk's files in several formats. Give each unload a folder of its own")
    notes: list[Note] = []
    if missing := set(range(1, len(files) + 1)) - {int(name[1]) for name in names}:
        notes.append(LostRows(f"the folder lacks DSBulk's file number {min(missing)}, so rows may be missing"))
    if others := sorted(one.name for one in set(folder.iterdir()) - set(files) if not one.name.startswith(".")):
        notes.append(LostRows(f"only DSBulk's files are imported, and not {', '.join(others)[:500]}"))
    return notes


class Joiner:
    """Appends files to `out`. If they have a header, it keeps only the first."""

    def __init__(self, out: BinaryIO, has_headers: bool) -> None:
        self._out = out
        self._has_headers = has_headers
        self._header = b""

    def append(self, name: str, file: BinaryIO) -> None:
        file.seek(0)
        first = file.readline(_HEADER_BYTES_MAX)
        if not (self._has_headers and self._header):
            self._out.write(first)
            self._header = first.rstrip()
        elif first and first.rstrip() != self._header:
            raise CallerError(f"{name} has another header than the first file. If they have none, add --columns")
        shutil.copyfileobj(file, self._out)
        if self._out.tell():
            self._out.seek(-1, 1)
            if self._out.read(1) != b"\n":
                self._out.write(b"\n")
