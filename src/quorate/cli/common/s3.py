"""Arguments that name either a local path or objects in S3, and their transfer through temporary files."""

from __future__ import annotations

import tempfile
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import click

from quorate.base.errors import CallerError
from quorate.cli.common.paths import LocalPath
from quorate.cli.output.tables import progress_bar, size_text
from quorate.server.backups.object_store import SCHEME, ObjectStore
from quorate.server.directory.json_files import reason


class PathOrS3(LocalPath):
    """A local `Path`, or an `ObjectStore` for an s3:// URL."""

    refusal = "Of all URLs and remote paths, only s3://BUCKET/PREFIX is supported"

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        if not (isinstance(value, str) and value.startswith(SCHEME)):
            return super().convert(value, param, ctx)
        try:
            return ObjectStore(value)
        except CallerError as error:
            self.fail(str(error), param, ctx)


@contextmanager
def temporary_folder() -> Iterator[Path]:
    """Yield a private folder in TMPDIR, and remove it afterwards. Raises `CallerError` if there is no such place."""
    try:
        folder = tempfile.TemporaryDirectory(prefix="quorate-")
    except OSError as error:
        raise CallerError(f"cannot create a temporary folder: {reason(error)}. Set TMPDIR") from None
    with folder as name:
        yield Path(name)


@contextmanager
def transfer_bar(total_bytes: int, verb: str) -> Iterator[Callable[[int], None]]:
    """Show a progress bar, and yield the function to call with the size of each transferred piece."""
    done = 0
    with progress_bar(max(1, total_bytes), time_left=True) as show_bar:

        def on_bytes(count: int) -> None:
            nonlocal done
            done += count
            show_bar(done, f"{verb} {size_text(done)}")

        yield on_bytes
