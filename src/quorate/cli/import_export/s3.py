"""Arguments that name either a local path or objects in S3.

Exports and imports go through a temporary file, because they may have to start again.
"""

import tempfile
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path, PurePosixPath
from typing import Any

import click

from quorate.base.errors import CallerError
from quorate.cli.common.options import LocalPath
from quorate.cli.exit_codes import NotFound
from quorate.cli.import_export.dynamodb_export import FILES_MANIFEST, SUMMARY_MANIFEST, read_manifests
from quorate.cli.output.jobs import local_job
from quorate.server.backups.clouds import SCHEMES
from quorate.server.backups.object_store import ObjectStore
from quorate.server.backups.parts import read_pieces
from quorate.server.directory.json_files import raise_os_errors_as


class PathOrS3(LocalPath):
    """An argument that is a local path or the URL of object storage."""

    refusal = (
        "the only supported URLs or remote paths are s3://BUCKET/PREFIX, gs://BUCKET/PREFIX and az://CONTAINER/PREFIX"
    )

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        if not (isinstance(value, str) and value.startswith(SCHEMES)):
            return super().convert(value, param, ctx)
        try:
            return ObjectStore(value)
        except CallerError as error:
            self.fail(str(error), param, ctx)


@contextmanager
def temporary_folder() -> Iterator[Path]:
    """Yield a private folder in TMPDIR, and remove it afterwards. Raises `CallerError` if it cannot be created."""
    with raise_os_errors_as(CallerError, "cannot create a temporary folder", "Set TMPDIR"):
        folder = tempfile.TemporaryDirectory(prefix="quorate-")
    with folder as name:
        yield Path(name)


@contextmanager
def transfer_bar(total_bytes: int, verb: str) -> Iterator[Callable[[int], None]]:
    """Show a progress bar, and yield the function to call with the size of each transferred piece."""
    done = 0
    with local_job(verb, "bytes") as show:

        def on_bytes(count: int) -> None:
            nonlocal done
            done += count
            show(done, total_bytes)

        yield on_bytes


@contextmanager
def upload_on_exit(store: ObjectStore) -> Iterator[Path]:
    """Yield a temporary path. If the block succeeds, the file there replaces the object that `store` names."""
    if not store.prefix:
        raise CallerError(f"name the object to write, such as {store}/export.jsonl")
    next(store.sizes(""), None)  # Report a wrong bucket or password now, and not after the export.
    with temporary_folder() as folder:
        path = folder / "export"
        yield path
        with transfer_bar(path.stat().st_size, "uploaded") as on_bytes:
            store.upload("", _count_bytes(read_pieces(path), on_bytes), path.stat().st_size)


def _count_bytes(content: Iterator[bytes], on_bytes: Callable[[int], None]) -> Iterator[bytes]:
    for piece in content:
        yield piece
        on_bytes(len(piece))


@contextmanager
def download_temporarily(store: ObjectStore) -> Iterator[Path]:
    """Yield a temporary copy, with the same name, of the object or the whole DynamoDB export that `store` names."""
    if PurePosixPath(store.prefix).name in (SUMMARY_MANIFEST, FILES_MANIFEST):
        store = ObjectStore(str(store).rpartition("/")[0])
    sizes = _list_objects(store)
    with temporary_folder() as folder:
        path = folder / (PurePosixPath(store.prefix).name or "export")
        with raise_os_errors_as(CallerError, f"cannot download {store} to {folder.parent} (TMPDIR)"):
            _download_objects(store, sizes, path)
            if SUMMARY_MANIFEST in sizes and store.prefix and (export := read_manifests(path)).summary.is_incremental:
                # Incremental exports share one folder of data files, beside their own folders.
                parent = ObjectStore(str(store).rpartition("/")[0])
                missing = {file.relative_path for file in export.files} - sizes.keys()
                shared = {f"data/{name}": size for name, size in parent.sizes("data") if f"data/{name}" in missing}
                _download_objects(parent, shared, path)
        yield path


def _download_objects(store: ObjectStore, sizes: dict[str, int], path: Path) -> None:
    with transfer_bar(sum(sizes.values()), "downloaded") as on_bytes:
        for name in sizes:
            store.download(name, path / name, on_bytes)


def _list_objects(store: ObjectStore) -> dict[str, int]:
    """Return the sizes of the objects to import, by their names relative to `store`."""
    size = size_or_none(store, "") if store.prefix else None
    if (
        not size and size_or_none(store, SUMMARY_MANIFEST) is not None
    ):  # Some S3 services show a folder as an empty object.
        data = {f"data/{name}": size for name, size in store.sizes("data") if "/" not in name and name.strip(".")}
        return {SUMMARY_MANIFEST: 0, FILES_MANIFEST: 0, **data}
    if size is not None:
        return {"": size}
    next(store.sizes(""), None)  # A listing distinguishes a missing bucket from a missing object.
    raise NotFound(
        f"there is no object {store}. Name a file, or the folder of a DynamoDB export that has {SUMMARY_MANIFEST}"
    )


def size_or_none(store: ObjectStore, name: str) -> int | None:
    try:
        return store.size(name)
    except FileNotFoundError:
        return None
