"""Copies the files of a store while it is open."""

import shutil
from pathlib import Path

ATTEMPTS_MAX = 200


def copy_at_rest(source: Path, target: Path) -> Path:
    """Make a consistent copy of `source`. A plain copy may not be one, because RocksDB's threads write and remove files
    even while the store is idle."""
    for _ in range(ATTEMPTS_MAX):
        try:
            before = _files_in(source)
            shutil.copytree(source, target)
            if _files_in(source) == before:
                return target
        except FileNotFoundError, shutil.Error:
            pass
        shutil.rmtree(target, ignore_errors=True)
    raise AssertionError(f"{source} changed during each of {ATTEMPTS_MAX} copies")


def _files_in(folder: Path) -> dict[Path, int]:
    """List the files with their sizes. The engine only appends to files, so every change shows in a size."""
    return {path: path.stat().st_size for path in folder.rglob("*") if path.is_file()}
