"""Imports one file or folder: checks it, stores its rows, and prints the outcome."""

import asyncio
import contextlib
import json
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from itertools import islice
from pathlib import Path
from typing import Any, BinaryIO, NamedTuple

import click

from quorate._platform import names_descriptor
from quorate.base.errors import CallerError, Unavailable
from quorate.base.plain_text import printable
from quorate.cli.common.options import bucket_bytes
from quorate.cli.common.retry import RetryWindow
from quorate.cli.connections.size_limits import warn_about_limits
from quorate.cli.exit_codes import ERROR, OK
from quorate.cli.import_export.bulk_client import BucketSink, ClusterAccess
from quorate.cli.import_export.csv_header import Layout
from quorate.cli.import_export.dynamodb_export import period_of
from quorate.cli.import_export.dynamodb_items import open_items
from quorate.cli.import_export.export_periods import check_continuity
from quorate.cli.import_export.imported_keys import ImportedKeys, imported_keys_name, open_imported_keys
from quorate.cli.import_export.importer import Importer
from quorate.cli.import_export.journal import (
    REJECTS_SHOWN_MAX,
    ImportSettings,
    Journal,
    Progress,
    check_output_paths,
    fingerprint,
)
from quorate.cli.import_export.lost_rows import show_notes
from quorate.cli.import_export.overwrite_guard import OverwriteGuard
from quorate.cli.import_export.repeated_keys import RepeatedKeys, Repeats
from quorate.cli.import_export.rows import ExportRows, Rows, open_rows
from quorate.cli.import_export.saved_files import (
    STDIN,
    input_files_of,
    is_dynamodb_export,
    open_import_file,
    size_of,
)
from quorate.cli.import_export.table_rows import TableTarget, refuse_types, renew_streams
from quorate.cli.output.tables import progress_bar, show_message
from quorate.metadata.table_names import BUCKET_PREFIX

_NO_TTL_WARNING = (
    "The bucket has no ttl, so values that had their bucket's ttl keep their expiry, and writes will not renew it. To "
    "avoid that, set the ttl and import again"
)


class FileChoices(NamedTuple):
    key_field: str | None
    layout: Layout
    bucket_ttl: bool | None
    allow_lost_rows: bool
    overwrites: bool


def import_file(bucket: str, file: Path, choices: FileChoices, settings: ImportSettings, as_json: bool) -> int:
    """Return the exit code."""
    name, key_field, layout = bucket_bytes(bucket), choices.key_field, choices.layout
    table_name = bucket.removeprefix(BUCKET_PREFIX.decode())
    with open_import_file(file, layout, key_field, table_name, choices.allow_lost_rows) as source:
        table = TableTarget(name, settings.cluster) if name.startswith(BUCKET_PREFIX) else None
        rows = (table.rows_to_add if table else open_any_rows)(file, source, key_field, layout)
        show_notes(rows.notes, choices.allow_lost_rows)
        return _FileImport(bucket, table, file, source, rows, choices, settings).run(as_json)


def open_any_rows(
    file: Path, source: BinaryIO, key_field: str | None, layout: Layout, replaces_bucket: bool = False
) -> Rows:
    """Detect the format of `source`, and return a reader of its rows for an ordinary bucket. Raises `CallerError`."""
    refuse_types(layout)
    return open_items(source, key_field, replaces_bucket) or open_rows(file, source, key_field, layout)


@dataclass
class _FileImport:
    bucket: str
    table: TableTarget | None
    file: Path
    source: BinaryIO
    rows: Rows
    choices: FileChoices
    settings: ImportSettings

    def __post_init__(self) -> None:
        self._name = bucket_bytes(self.bucket)
        self._patience = RetryWindow(self.settings.patience_s)
        self._journal_path, self._rejects_path = self.settings.journal_and_report_paths(_journal_base_path(self.file))

    def run(self, as_json: bool) -> int:
        rows, began = self.rows, time.monotonic()
        check_output_paths(self._journal_path, self._rejects_path, input_files_of(self.file))
        if isinstance(rows, ExportRows):
            rows.bucket_ttl = not rows.has_expiries() if self.choices.bucket_ttl is None else self.choices.bucket_ttl
        start = (rows.offset, rows.line)
        with contextlib.closing(RepeatedKeys()) as keys:
            keys.add(rows)
            rows.seek(*start)
            repeats = keys.count(None if self.table or isinstance(rows, ExportRows) else self.choices.key_field)
            show_notes([repeats.note], self.choices.allow_lost_rows)
            journal = asyncio.run(self._store())
            progress = journal.progress
            if repeats.replaced and progress.rejected:
                keys.leave_out(journal.rejected_lines())
                repeats = keys.count(None)
        if isinstance(rows, ExportRows):
            renew_streams([self._name], self.settings.cluster)
        self._journal_path.unlink(missing_ok=True)
        seconds = time.monotonic() - began
        _print_import_summary(progress, repeats, seconds, self._patience.retries, self._rejects_path, as_json)
        return ERROR if progress.rejected else OK

    async def _store(self) -> Journal:
        period = period_of(self.file) if is_dynamodb_export(self.file) else None
        async with ClusterAccess(*self.settings.cluster, self._patience.attempt_ms) as access:
            sink, cluster_id = BucketSink(access, self._name), access.calls.cluster_id
            epoch_id = await self._patience.call(sink.epoch_id)
            with open_imported_keys(self._copies_path(), cluster_id, epoch_id) as copies:
                positions = self.table or copies
                if period:
                    show_notes([check_continuity(period, positions.position())], self.choices.allow_lost_rows)
                journal = self._open_journal(cluster_id)
                await self._store_rows(sink, copies, journal)
                if period and not journal.progress.rejected:
                    positions.record_position(period.position)
        return journal

    def _copies_path(self) -> Path:
        # A table's exports change each other's items, and may be in different folders.
        is_in_current_folder = is_dynamodb_export(self.file) and not self.settings.journal_path
        return (Path() if is_in_current_folder else self._journal_path.parent) / imported_keys_name(self._name)

    def _open_journal(self, cluster_id: str) -> Journal:
        position = (self.rows.offset, self.rows.line)
        wanted = Progress(self.bucket, self.choices.key_field, fingerprint(self.source), *position, cluster_id)
        former_fingerprint = fingerprint(self.source, format_1=True)
        journal = Journal.open(
            self._journal_path, self._rejects_path, wanted, self.settings.restart, former_fingerprint
        )
        if journal.progress is not wanted:
            show_message(f"resuming after line {journal.progress.line} ({self._journal_path})", err=True)
        return journal

    async def _store_rows(self, sink: BucketSink, copies: ImportedKeys, journal: Journal) -> None:
        rows, patience, size_bytes = self.rows, self._patience, size_of(self.source)
        properties = await patience.call(sink.properties)
        if isinstance(rows, ExportRows) and rows.bucket_ttl and self.choices.bucket_ttl is None and properties["ttl"]:
            show_message(
                f"{self.file} has no expiries, so its values get the bucket's ttl of {properties['ttl']} s. To keep "
                "them forever, import with --no-bucket-ttl",
                err=True,
            )
        await asyncio.to_thread(warn_about_limits, self.settings.cluster, [self._name], size_bytes)
        guard = OverwriteGuard(sink, patience, copies, properties, self.choices.overwrites)
        with _import_progress_bar(size_bytes) as on_progress, _report_progress_on_error(journal):
            importer = Importer(
                rows,
                sink,
                journal,
                patience,
                self.settings.concurrency,
                on_progress,
                guard=guard,
                keeps_siblings=properties["conflicts"] == "siblings",
            )
            await importer.run()
        if importer.lacks_ttl:
            click.echo(_NO_TTL_WARNING, err=True)


def _journal_base_path(file: Path) -> Path:
    """Return the path from which the names of the journal and the rejects file are derived. For a pipe, that is
    "stdin"."""
    if file == STDIN or names_descriptor(file) or not (file.is_file() or file.is_dir()):
        return Path("stdin")
    return file.resolve() if file.is_dir() else file


@contextlib.contextmanager
def _report_progress_on_error(journal: Journal) -> Iterator[None]:
    try:
        yield
    except (Unavailable, CallerError) as error:
        if journal.is_discarded:
            raise
        raise type(error)(f"{error}\n{_resume_advice(journal.progress)}") from None
    except asyncio.CancelledError:
        click.echo(_resume_advice(journal.progress), err=True)
        raise


def _resume_advice(progress: Progress) -> str:
    return f"{progress.imported} rows are stored, up to line {progress.line}. Run the same command again to resume"


@contextlib.contextmanager
def _import_progress_bar(total_bytes: int) -> Iterator[Callable[[Progress], None]]:
    began: list[Any] = []
    with progress_bar(total_bytes, time_left=True) as show_bar:

        def show(progress: Progress) -> None:
            began[:] = began or [time.monotonic(), progress.imported]
            rate = (progress.imported - began[1]) / max(time.monotonic() - began[0], 0.001)
            text = f"{progress.imported} rows, {rate:.0f}/s"
            text += f", {progress.rejected} rejected" if progress.rejected else ""
            show_bar(progress.offset, text)

        yield show


def _print_import_summary(
    progress: Progress, repeats: Repeats, seconds: float, retries: int, rejects_path: Path, as_json: bool
) -> None:
    if not (progress.imported or progress.rejected):
        click.echo("warning: the file has no rows, so nothing was imported", err=True)
    if as_json:
        document = {
            "imported": progress.imported,
            "rejected": progress.rejected,
            "replaced": repeats.replaced,
            "deleted": progress.deleted,
            "rejects_file": str(rejects_path) if progress.rejected else None,
            "lines": progress.line,
            "retries": retries,
            "seconds": round(seconds, 3),
        }
        click.echo(json.dumps(document))
        return
    click.echo(f"imported {progress.imported} rows from {progress.line} lines in {seconds:.1f} s ({retries} retries)")
    if progress.deleted:
        click.echo(f"{progress.deleted} of these rows are deletes")
    if progress.rejected:
        show_message(f"{progress.rejected} rows cannot be stored. {rejects_path} lists them:", err=True)
        with rejects_path.open("rb") as file:
            for line in islice(file, REJECTS_SHOWN_MAX):
                row = json.loads(line)
                click.echo(f"  line {row['line']}: {printable(row['reason'])}", err=True)
        if progress.rejected > REJECTS_SHOWN_MAX:
            click.echo(f"  … and {progress.rejected - REJECTS_SHOWN_MAX} more", err=True)
