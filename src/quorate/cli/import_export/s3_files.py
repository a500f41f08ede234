"""Exports to S3 and imports from it. Both go through a temporary file, because they may have to start again."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path, PurePosixPath

from quorate.base.errors import CallerError
from quorate.cli.common.s3 import temporary_folder, transfer_bar
from quorate.cli.exit_codes import NotFound
from quorate.cli.import_export.dynamodb_export import FILES, SUMMARY
from quorate.server.backups.object_store import ObjectStore
from quorate.server.backups.parts import pieces
from quorate.server.directory.json_files import reason


@contextmanager
def uploaded(store: ObjectStore) -> Iterator[Path]:
    """Yield a temporary path. If the block succeeds, the file there replaces the object that `store` names."""
    if not store.prefix:
        raise CallerError(f"name the object to write, such as {store}/export.jsonl")
    next(store.sizes(""), None)  # Report a wrong bucket or password now, and not after the export.
    with temporary_folder() as folder:
        path = folder / "export"
        yield path
        with transfer_bar(path.stat().st_size, "uploaded") as on_bytes:
            store.upload("", _counted(pieces(path), on_bytes), path.stat().st_size)


def _counted(content: Iterator[bytes], on_bytes: Callable[[int], None]) -> Iterator[bytes]:
    for piece in content:
        yield piece
        on_bytes(len(piece))


@contextmanager
def downloaded(store: ObjectStore) -> Iterator[Path]:
    """Yield a temporary copy, with the same name, of the object or the whole DynamoDB export that `store` names."""
    if PurePosixPath(store.prefix).name in (SUMMARY, FILES):
        store = ObjectStore(str(store).rpartition("/")[0])
    sizes = _objects(store)
    with temporary_folder() as folder:
        path = folder / (PurePosixPath(store.prefix).name or "export")
        with transfer_bar(sum(sizes.values()), "downloaded") as on_bytes:
            try:
                for name in sizes:
                    store.download(name, path / name, on_bytes)
            except OSError as error:
                raise CallerError(f"cannot download {store} to {folder.parent} (TMPDIR): {reason(error)}") from None
        yield path


def _objects(store: ObjectStore) -> dict[str, int]:
    """Return the sizes of the objects to import, by their names relative to `store`."""
    size = size_or_none(store, "") if store.prefix else None
    if not size and size_or_none(store, SUMMARY) is not None:  # Some services show a folder as an empty object.
        data = {f"data/{name}": size for name, size in store.sizes("data") if "/" not in name and name.strip(".")}
        return {SUMMARY: 0, FILES: 0, **data}
    if size is not None:
        return {"": size}
    next(store.sizes(""), None)  # A listing distinguishes a missing bucket from a missing object.
    raise NotFound(f"there is no object {store}. Name a file, or the folder of a DynamoDB export that has {SUMMARY}")


def size_or_none(store: ObjectStore, name: str) -> int | None:
    try:
        return store.size(name)
    except FileNotFoundError:
        return None
