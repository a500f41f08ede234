"""`bucket load`: import files into a staged bucket generation, read every row back, and swap it in."""

from __future__ import annotations

import asyncio
import json
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from itertools import islice
from pathlib import Path
from typing import Any

import click

from quorate.cli.common.options import bucket_bytes, node_options
from quorate.cli.common.retry import Patience
from quorate.cli.connections.bulk_client import BucketSink, ClusterAccess
from quorate.cli.connections.staging import replacing
from quorate.cli.import_export.commands import concurrency_option, patience_option
from quorate.cli.import_export.importer import Importer
from quorate.cli.import_export.journal import Journal, Progress
from quorate.cli.import_export.rows import Row, Rows, open_rows
from quorate.cli.output.tables import progress_bar, show_document
from quorate.core.errors import CallerError

COLLECTION_TYPES = "application/vnd.quorate."
UNCHANGED = "The bucket is unchanged"


@click.command(
    "load",
    short_help="Replace all keys of BUCKET with the rows of files.",
    epilog="\b\nExamples:\n  quorate bucket load prices prices.jsonl\n"
    "  quorate bucket load products part-1.csv part-2.csv --key sku",
)
@click.argument("bucket")
@click.argument(
    "files", nargs=-1, required=True, metavar="FILE...", type=click.Path(exists=True, dir_okay=False, path_type=Path)
)
@click.option("--key", "key_field", metavar="FIELD", help="Load rows of another program, with their keys in FIELD.")
@click.option("--allow-empty", is_flag=True, help="Replace the bucket even if the files have no rows.")
@concurrency_option
@patience_option
@node_options
def load_command(
    bucket: str,
    files: tuple[Path, ...],
    key_field: str | None,
    allow_empty: bool,
    concurrency: int,
    patience_s: float,
    node: str,
    password: str | None,
    as_json: bool,
) -> None:
    """Replace all keys of BUCKET with the rows of the files, which have the formats of `quorate import`.

    Readers see the old keys until every row is stored and has been read back, and then only the new ones. If a row
    cannot be stored, the bucket stays as it is. `quorate bucket rollback` returns to the old keys, including writes
    that arrived during the load. To refuse such writes, set read_only=true.
    """
    name, began = bucket_bytes(bucket), time.monotonic()

    async def load(staged: int) -> int:
        patience = Patience(patience_s)
        async with ClusterAccess(node, password, patience.attempt_ms) as access:
            loader = _Loader(BucketSink(access, name, staged), patience, concurrency, key_field)
            count = sum([await loader.store(file) for file in files])
            if not (count or allow_empty):
                raise CallerError(f"the files have no rows. {UNCHANGED}. To empty it, add --allow-empty")
            await loader.verify(files)
            return count

    with replacing(name, node, password) as staged:
        rows = asyncio.run(load(staged))
    document = {"bucket": bucket, "rows": rows, "generation": staged, "seconds": round(time.monotonic() - began, 1)}
    show_document(document, as_json, _print)


def _size(file: Path) -> int:
    return file.stat().st_size


def _print(document: dict[str, Any]) -> None:
    click.echo(f"loaded {document['rows']} rows into {document['bucket']} in {document['seconds']} s")


class _Loader:
    def __init__(self, sink: BucketSink, patience: Patience, concurrency: int, key_field: str | None) -> None:
        self._sink = sink
        self._patience = patience
        self._concurrency = concurrency
        self._key_field = key_field

    @contextmanager
    def _rows(self, file: Path) -> Iterator[Rows]:
        try:
            source = file.open("rb")
        except OSError as error:
            raise CallerError(f"cannot read {file}: {error.strerror}. {UNCHANGED}") from None
        with source:
            yield open_rows(file, source, self._key_field)

    async def store(self, file: Path) -> int:
        """Returns the number of rows. Raises `CallerError` at the first batch with one that cannot be stored."""
        with (
            self._rows(file) as rows,
            tempfile.TemporaryDirectory() as folder,
            progress_bar(_size(file)) as bar,
        ):
            wanted = Progress("", self._key_field, "load", rows.offset, rows.line)
            journal = Journal.open(Path(folder, "journal"), Path(folder, "rejects"), wanted)

            def on_progress(progress: Progress) -> None:
                if progress.rejected:
                    first = json.loads(journal.rejects_path.read_bytes().splitlines()[0])
                    raise CallerError(f"{file}, line {first['line']}: {first['reason']}. {UNCHANGED}")
                bar(progress.offset, f"{file.name}: {progress.imported} rows")

            await Importer(rows, self._sink, journal, self._patience, self._concurrency, on_progress).run()
            return journal.progress.imported

    async def verify(self, files: tuple[Path, ...]) -> None:
        """Raise `CallerError` unless each key holds its last row."""
        differing: dict[bytes, str] = {}
        for file in files:
            with self._rows(file) as rows, progress_bar(_size(file)) as bar:
                remaining = (row for row in rows if isinstance(row, Row))
                while batch := list(islice(remaining, self._concurrency)):
                    found = await asyncio.gather(*map(self._is_stored, batch))
                    for row, is_stored in zip(batch, found, strict=True):
                        differing.pop(row.key, None)
                        if not is_stored:
                            differing[row.key] = f"{file}, line {row.line}"
                    bar(rows.offset, f"{file.name}: verifying")
        if differing:
            first = next(iter(differing.values()))
            raise CallerError(f"{len(differing)} rows could not be read back; the first is {first}. {UNCHANGED}")

    async def _is_stored(self, row: Row) -> bool:
        found = await self._patience.call(partial(self._sink.values, row.key))
        now_ms = time.time() * 1000
        live = [value for value in row.values if not value.expires_ms or value.expires_ms > now_ms]
        # The cluster may encode a collection differently, and some buckets keep only one of several siblings.
        return not live or any(
            value.data in found or (found and value.content_type.startswith(COLLECTION_TYPES)) for value in live
        )
