"""`bucket load`: import files into a hidden new epoch (generation) of a bucket, verify every row, and make it live."""

import asyncio
import json
import secrets
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass, field
from functools import partial
from itertools import count, islice
from pathlib import Path
from typing import BinaryIO, Final

import click
import msgspec
from xxhash import xxh3_64_intdigest

from quorate.base.errors import CallerError
from quorate.base.keyspace import canonical_name, slot_of_name
from quorate.base.limits import BLOCK_BYTES_MAX, BLOCK_RECORDS_MAX, KIB
from quorate.cli.common.data_loss import warn_and_confirm
from quorate.cli.common.options import LocalPath, bucket_bytes, yes_option
from quorate.cli.common.retry import RetryWindow
from quorate.cli.connections.bucket_sizes import losses_in_bucket
from quorate.cli.connections.link import Cluster, node_options
from quorate.cli.data.bucket_epochs import force_option, staged_replacement
from quorate.cli.import_export.bulk_client import BucketSink, ClusterAccess
from quorate.cli.import_export.commands import concurrency_option, patience_option
from quorate.cli.import_export.csv_header import Layout
from quorate.cli.import_export.export_format import COLLECTION_TYPE_PREFIX
from quorate.cli.import_export.file_import import open_any_rows
from quorate.cli.import_export.importer import BATCH_BYTES_MAX, Importer
from quorate.cli.import_export.journal import Journal, Progress
from quorate.cli.import_export.lost_rows import allow_lost_rows_option, show_notes
from quorate.cli.import_export.repeated_keys import RepeatedKeys
from quorate.cli.import_export.rows import Rejected, Row, Rows
from quorate.cli.import_export.saved_files import STDIN, layout_options, open_import_file, size_of
from quorate.cli.import_export.table_rows import TableTarget, renew_streams
from quorate.cli.output.tables import progress_bar, show_document
from quorate.client.wire.protocol import Command, Safety, encode
from quorate.dynamo.versions.actor import EPOCH_BITS
from quorate.interface.calls.call import AdminCall
from quorate.interface.calls.restores import CheckRows, LoadRows
from quorate.metadata.table_names import BUCKET_PREFIX

VERIFY_BATCH_ROWS = 2_048
UNCHANGED_MESSAGE = "The bucket is unchanged"
_SUMMARY_TEXT = "loaded {rows} rows into {bucket} in {seconds} s"
BLOCK_VALUE_BYTES_MAX: Final = 64 * KIB
SINGLE_PUT_KEYS_MAX: Final = 100_000
CONCURRENT_BLOCKS_MAX: Final = 8


@click.command(
    "load",
    short_help="Replace all keys of BUCKET with the rows of files.",
    epilog="\b\nExamples:\n  quorate bucket load prices prices.jsonl\n"
    "  quorate bucket load products part-1.csv part-2.csv --key sku",
)
@click.argument("bucket")
@click.argument(
    "files",
    nargs=-1,
    required=True,
    metavar="FILE...",
    type=LocalPath(exists=True, allow_dash=True),
)
@click.option(
    "--key", "key_field", metavar="FIELD,…", help="Load rows of another program, with their keys in these fields."
)
@layout_options
@click.option("--allow-empty", is_flag=True, help="Replace the bucket even if the files have no rows.")
@allow_lost_rows_option
@force_option
@yes_option
@concurrency_option
@patience_option
@node_options
def load_command(
    bucket: str,
    files: tuple[Path, ...],
    key_field: str | None,
    layout: Layout,
    allow_empty: bool,
    allow_lost_rows: bool,
    force: bool,
    yes: bool,
    concurrency: int,
    patience_s: float,
    cluster: Cluster,
    as_json: bool,
) -> None:
    """Replace all keys of BUCKET with the rows of the files, which have the formats of `quorate import`.

    Readers see the old keys until every row is stored and has been read back, and then only the new ones. If a row
    cannot be stored or would be lost, the bucket stays as it is. `quorate bucket rollback` returns to the old keys,
    including writes that arrived during the load. To refuse such writes, set read_only=true. Before it replaces keys,
    the command asks, or needs --yes.
    """
    name = bucket_bytes(bucket)
    with cluster.link() as link:
        losses = list(losses_in_bucket(link, name, "The load replaces all of them"))
    warn_and_confirm(losses, yes, as_json)
    began = time.monotonic()

    async def load(staged: int, opener: _FileOpener, keys: RepeatedKeys) -> int:
        patience = RetryWindow(patience_s)
        async with ClusterAccess(*cluster, patience.attempt_ms) as access:
            sink, blocks = BucketSink(access, name, staged), BlockLoader(access, name, staged, patience)
            loader = _BucketLoader(sink, blocks, patience, concurrency, opener, keys)
            count = sum([await loader.store(file) for file in files])
            if not (count or allow_empty):
                raise CallerError(f"the files have no rows. {UNCHANGED_MESSAGE}. To empty it, add --allow-empty")
            await loader.verify(files)
            return count

    table = TableTarget(name, cluster) if name.startswith(BUCKET_PREFIX) else None
    with ExitStack() as pipes, closing(RepeatedKeys()) as keys, staged_replacement([name], cluster, force) as epochs:
        staged = epochs[name]
        rows = asyncio.run(load(staged, _FileOpener(table, key_field, layout, allow_lost_rows, pipes), keys))
        repeats = keys.count(key_field, names_lines=len(files) == 1)
        show_notes([repeats.note], allow_lost_rows)
        renew_streams([name], cluster, staged)
    document = {"bucket": bucket, "rows": rows, "generation": staged, "seconds": round(time.monotonic() - began, 1)}
    document["replaced"] = repeats.replaced
    show_document(document, as_json, lambda shown: click.echo(_SUMMARY_TEXT.format(**shown)))


@dataclass
class _FileOpener:
    """Opens each input file twice, to store it and to verify it. A pipe is first copied to a temporary file."""

    table: TableTarget | None
    key_field: str | None
    layout: Layout
    allow_lost_rows: bool
    pipes: ExitStack
    _copies_of_pipes: dict[Path, BinaryIO] = field(default_factory=dict)

    @contextmanager
    def rows(self, file: Path) -> Iterator[tuple[Rows, int]]:
        """Yield a reader for the rows of `file`, and the file's size in bytes."""
        with ExitStack() as stack:
            open_file = partial(
                open_import_file, file, self.layout, self.key_field, allow_lost_rows=self.allow_lost_rows
            )
            try:
                if file != STDIN and file.is_file():
                    source = stack.enter_context(open_file())
                elif file in self._copies_of_pipes:
                    source = self._copies_of_pipes[file]
                else:
                    source = self._copies_of_pipes[file] = self.pipes.enter_context(open_file())
                if self.table is None:
                    rows = open_any_rows(file, source, self.key_field, self.layout, replaces_bucket=True)
                else:
                    rows = self.table.rows_to_load(file, source, self.key_field)
                show_notes(rows.notes, self.allow_lost_rows)
            except CallerError as error:
                raise CallerError(f"{error}. {UNCHANGED_MESSAGE}") from None
            yield rows, size_of(source)


@dataclass
class _BucketLoader:
    sink: BucketSink
    blocks: BlockLoader
    patience: RetryWindow
    concurrency: int
    opener: _FileOpener
    keys: RepeatedKeys

    async def store(self, file: Path) -> int:
        """Store the rows of `file`, and return their number. Raises `CallerError` if any row cannot be stored."""
        with (
            self.opener.rows(file) as (rows, size),
            tempfile.TemporaryDirectory() as folder,
            progress_bar(size) as bar,
        ):
            wanted = Progress("", self.opener.key_field, "load", rows.offset, rows.line)
            journal = Journal.open(Path(folder, "journal"), Path(folder, "rejects"), wanted)

            def on_progress(progress: Progress) -> None:
                if progress.rejected:
                    first = json.loads(journal.rejects_path.read_bytes().splitlines()[0])
                    raise CallerError(f"{file}, line {first['line']}: {first['reason']}. {UNCHANGED_MESSAGE}")
                bar(progress.offset, f"{file.name}: {progress.imported} rows")

            properties = await self.patience.call(self.sink.properties)
            await Importer(
                rows,
                self.sink,
                journal,
                self.patience,
                self.concurrency,
                on_progress,
                self.blocks.store,
                self.keys.add,
                keeps_siblings=properties["conflicts"] == "siblings",
            ).run()
            return journal.progress.imported

    async def verify(self, files: tuple[Path, ...]) -> None:
        """Raise `CallerError` unless each key holds the value of its last row in `files`."""
        differing: dict[bytes, str] = {}
        for file in files:
            with self.opener.rows(file) as (rows, size), progress_bar(size) as bar:
                for batch in _batches_to_verify(rows):
                    lines = await self._differing_lines(batch)
                    for row in batch:
                        differing.pop(row.key, None)
                        if row.line in lines:
                            differing[row.key] = f"{file}, line {row.line}"
                    bar(rows.offset, f"{file.name}: verifying")
        if differing:
            first = next(iter(differing.values()))
            raise CallerError(
                f"{len(differing)} rows could not be verified, beginning with {first}. {UNCHANGED_MESSAGE}"
            )

    async def _differing_lines(self, batch: list[Row]) -> set[int]:
        remaining, lines = iter(await self.blocks.unconfirmed_rows(batch)), set[int]()
        while rows := list(islice(remaining, self.concurrency)):
            found = await asyncio.gather(*map(self._is_stored, rows))
            lines.update(row.line for row, is_stored in zip(rows, found, strict=True) if not is_stored)
        return lines

    async def _is_stored(self, row: Row) -> bool:
        found = await self.patience.call(partial(self.sink.values, row.key))
        now_ms = self.sink.now_ms()
        live = [value for value in row.values if not value.expires_ms or value.expires_ms > now_ms]
        # One matching sibling is enough, because some buckets keep only one. A collection only has to exist, because
        # the cluster may encode it differently.
        return not live or any(
            value.data in found or (found and value.content_type.startswith(COLLECTION_TYPE_PREFIX)) for value in live
        )


def _batches_to_verify(rows: Rows) -> Iterator[list[Row]]:
    batch: list[Row] = []
    begin = rows.offset
    for row in rows:
        if isinstance(row, Row):
            batch.append(row)
        if len(batch) == VERIFY_BATCH_ROWS or rows.offset - begin > BATCH_BYTES_MAX:
            yield batch
            batch, begin = [], rows.offset
    yield batch


class BlockLoader:
    """Writes and verifies small rows in blocks of many rows, which is faster than one put for each.

    Collections, siblings and large values are written with single puts. A block cannot overwrite such a put, so later
    rows with the same key use puts too. If the cluster refuses a block or a replica misses one, all remaining rows use
    puts: a put leaves a hint for an unreachable replica, and its error names the row.
    """

    def __init__(self, access: ClusterAccess, bucket: bytes, staged: int, patience: RetryWindow) -> None:
        self._calls = access.calls
        self._now_ms = access.now_ms
        self._bucket = bucket
        self._staged_epoch = staged
        self._retry_window = patience
        self._load_id = secrets.randbits(EPOCH_BITS)
        self._request_numbers = count(1)
        self._concurrency_limit = asyncio.Semaphore(CONCURRENT_BLOCKS_MAX)
        self._single_put_keys: set[bytes] = set()
        self._stores_in_blocks = self._checks_in_blocks = True
        """Whether blocks are still used for storing and for checking rows, instead of single puts and gets."""

    async def store(self, batch: list[Row | Rejected]) -> list[Row | Rejected]:
        """Store the eligible rows of `batch` in blocks, and return the other rows. Raises `QuorateError`."""
        if not self._stores_in_blocks:
            return batch
        rows, now_ms = [row for row in batch if isinstance(row, Row)], self._now_ms()
        self._single_put_keys.update([row.key for row in rows if not _fits_in_block(row, now_ms)])
        last = {row.key: row for row in rows if row.key not in self._single_put_keys}
        if not all(await asyncio.gather(*map(self._store_block, self._split_into_blocks(list(last.values()))))):
            self._stores_in_blocks = False
            return batch
        self._stores_in_blocks = len(self._single_put_keys) <= SINGLE_PUT_KEYS_MAX
        return [row for row in batch if isinstance(row, Rejected) or row.key not in last]

    async def unconfirmed_rows(self, rows: list[Row]) -> list[Row]:
        """Read `rows` back in blocks, and return those that must be checked one by one. Raises `QuorateError`."""
        now_ms = self._now_ms()
        plain = [row for row in rows if self._checks_in_blocks and _fits_in_block(row, now_ms)]
        found = await asyncio.gather(*map(self._verify_block, self._split_into_blocks(plain)))
        confirmed = {row.line for block in found for row in block}
        return [row for row in rows if row.line not in confirmed]

    async def _store_block(self, block: list[Row]) -> bool:
        packed = msgspec.msgpack.encode(
            [(row.key, one.data, one.content_type.encode(), one.expires_ms) for row in block for one in row.values]
        )
        # Each attempt gets a new request number, because the node gives the records of each attempt new timestamps.
        reply = await self._send_block(
            block,
            lambda: LoadRows(self._bucket, self._staged_epoch, self._load_id, next(self._request_numbers), packed),
        )
        return reply is not None and not reply.missed

    async def _verify_block(self, block: list[Row]) -> list[Row]:
        packed = msgspec.msgpack.encode([(row.key, xxh3_64_intdigest(row.values[0].data)) for row in block])
        reply = await self._send_block(block, lambda: CheckRows(self._bucket, self._staged_epoch, packed))
        if reply is None:
            self._checks_in_blocks = False
            return []
        differing = set(reply.differing)
        return [row for place, row in enumerate(block) if place not in differing]

    async def _send_block[R](self, block: list[Row], make_call: Callable[[], AdminCall[R]]) -> R | None:
        """Send `block` to a replica of its first key. Return the reply, or None if the node refused the block."""

        async def attempt() -> R | None:
            call = make_call()
            command = Command("KV.RESTORE", encode(*call.words()), bytes, Safety.ONCE, self._slot_of(block[0]))
            try:
                return call.read_reply(await self._calls.execute(command, self._bucket, None))
            except CallerError:
                return None

        async with self._concurrency_limit:
            return await self._retry_window.call(attempt)

    def _slot_of(self, row: Row) -> int:
        return slot_of_name(canonical_name(self._bucket, row.key))

    def _split_into_blocks(self, rows: Sequence[Row]) -> Iterator[list[Row]]:
        """Split `rows` into blocks, sorted by slot, because neighbouring slots have the same replicas."""
        block: list[Row] = []
        size_bytes = 0
        for row in sorted(rows, key=self._slot_of):
            block.append(row)
            size_bytes += len(row.key) + len(row.values[0].data)
            if len(block) == BLOCK_RECORDS_MAX or size_bytes >= BLOCK_BYTES_MAX:
                yield block
                block, size_bytes = [], 0
        if block:
            yield block


def _fits_in_block(row: Row, now_ms: float) -> bool:
    value = row.values[0]
    is_small = len(row.values) == 1 and len(value.data) <= BLOCK_VALUE_BYTES_MAX
    lives = not value.expires_ms or value.expires_ms > now_ms
    return is_small and lives and not value.members_before and not value.content_type.startswith(COLLECTION_TYPE_PREFIX)
