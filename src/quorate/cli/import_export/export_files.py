"""Opens the destination of an export: a stream, or a file that appears only when it is complete."""

from __future__ import annotations

import contextlib
import os
import sys
import tempfile
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import BinaryIO

from quorate._platform import names_descriptor, sync_file
from quorate.base.errors import CallerError
from quorate.server.directory.json_files import reason


def is_stream(path: Path | None) -> bool:
    """True for stdout (None), pipes and devices, which can be neither rewound nor replaced."""
    return path is None or (os.path.exists(path) and (names_descriptor(path) or not path.is_file()))  # noqa: PTH110


@contextlib.contextmanager
def written(path: Path | None) -> Iterator[BinaryIO]:
    """Yield a stream, or a private temporary file that is renamed to `path` at the end. Raises `CallerError`."""
    try:
        if path is None:
            yield sys.stdout.buffer
            sys.stdout.buffer.flush()
        else:
            with path.open("ab") if is_stream(path) else _replacing(Path(os.path.realpath(path))) as file:
                yield file
    except BrokenPipeError:
        raise
    except OSError as error:
        raise CallerError(f"cannot write {path or 'the export'}: {reason(error)}") from None


@contextlib.contextmanager
def _replacing(path: Path) -> Iterator[BinaryIO]:
    partial = path.with_name(path.name + ".partial")
    try:
        partial.unlink(missing_ok=True)
        partial.touch(mode=0o600, exist_ok=False)
        with partial.open("wb") as file:
            yield file
            file.flush()
            # Sync before the rename, or a power cut could lose both this export and the previous one.
            sync_file(file.fileno())
        partial.replace(path)
    finally:
        partial.unlink(missing_ok=True)


@contextlib.contextmanager
def spooled(write: Callable[[bytes], None]) -> Iterator[BinaryIO]:
    """Yield a temporary file, and pass its lines to `write` once the block has succeeded."""
    with contextlib.ExitStack() as stack:
        try:
            file = stack.enter_context(tempfile.TemporaryFile())
            yield file
            file.seek(0)
        except OSError as error:
            with contextlib.suppress(OSError):  # Closing the file retries the buffered write, which may fail again.
                stack.close()
            raise CallerError(
                f"cannot write to the temporary folder: {reason(error)}. Set TMPDIR, or name a FILE"
            ) from None
        for line in file:
            write(line)
