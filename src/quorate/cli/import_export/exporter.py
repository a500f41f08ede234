"""The export of a bucket: every key with its values, one JSON object a line (`export_format`).

`Exporter` reads page by page, so a value that is written during the export may be missing. `SnapshotExport` reads a
`conflicts=none` bucket from a snapshot, so that it has each transaction completely or not at all.
"""

import asyncio
import bz2
import contextlib
import gzip
import lzma
import os
import sys
import tempfile
from collections import deque
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from compression import zstd
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path, PurePosixPath
from typing import Any, BinaryIO, Final

import click
from msgspec.structs import replace

from quorate._platform import names_descriptor, sync_file
from quorate.base.errors import CallerError, Forbidden, Overloaded, QuorateError, Unavailable
from quorate.base.plain_text import printable, printable_json
from quorate.base.reply_codes import ReplyCode, code_of
from quorate.cli.common.retry import RetryWindow
from quorate.cli.connections.bucket_names import has_properties, unknown_bucket_message
from quorate.cli.connections.link import Cluster, Link
from quorate.cli.connections.table_descriptions import fetch_table
from quorate.cli.exit_codes import NotFound
from quorate.cli.import_export.bulk_client import BucketSource, ClusterAccess
from quorate.cli.import_export.export_format import Value, read_value, with_format_marker, write_line
from quorate.cli.import_export.importer import CONCURRENCY_DEFAULT
from quorate.cli.import_export.s3 import size_or_none
from quorate.cli.output.json_values import iso_time, key_fields
from quorate.cli.output.plain_values import encode_plain, plain_values
from quorate.metadata.table_names import BUCKET_PREFIX
from quorate.server.backups.object_store import ObjectStore
from quorate.server.directory.json_files import reason

LineEncoder = Callable[[bytes, list[Value]], bytes]
Compressor = Callable[[BinaryIO], Any]

ACCEPT_PARTIAL_ADVICE: Final = "add --accept-partial-transactions"
_SNAPSHOT_ATTEMPTS_MAX: Final = 10
_REPLY_TIMEOUT_S: Final = 20.0
_NO_SNAPSHOTS_MESSAGE: Final = (
    "the bucket has no snapshots, so the export could contain a part of a transaction. If its `conflicts` is being "
    "changed, wait for the end. If the cluster is below feature level 9, upgrade it and run `quorate level raise`. "
    f"Or {ACCEPT_PARTIAL_ADVICE}"
)
_COMPRESSORS_BY_SUFFIX: Final[dict[str, Compressor]] = {
    ".gz": lambda file: gzip.GzipFile("", "wb", compresslevel=6, fileobj=file),
    ".bz2": partial(bz2.BZ2File, mode="wb"),
    ".xz": partial(lzma.LZMAFile, mode="wb", preset=1),
    ".zst": partial(zstd.ZstdFile, mode="wb", options={zstd.CompressionParameter.checksum_flag: 1}),
}
_SUFFIXES_OF_OTHER_FORMATS: Final = (
    ".7z", ".age", ".aof", ".arrow", ".avro", ".br", ".bson", ".bzip2", ".cbor", ".csv", ".db", ".feather", ".gpg",
    ".gzip", ".html", ".ion", ".lz", ".lz4", ".lzma", ".msgpack", ".ods", ".orc", ".parquet", ".pdf", ".pickle", ".pkl",
    ".rar", ".rdb", ".snappy", ".sql", ".sqlite", ".sqlite3", ".tar", ".tgz", ".toml", ".tsv", ".xls", ".xlsx", ".xml",
    ".yaml", ".yml", ".zip", ".zstd", *_COMPRESSORS_BY_SUFFIX,
)  # fmt: skip


def compressor_for(file: Path | ObjectStore | None) -> Compressor | None:
    """Return the compressor that the name of `file` asks for. Raises `UsageError` if it names another format."""
    name = PurePosixPath(str(file or "").lower())
    compressor = _COMPRESSORS_BY_SUFFIX.get(name.suffix)
    suffix = PurePosixPath(name.stem).suffix if compressor else name.suffix
    if suffix in _SUFFIXES_OF_OTHER_FORMATS:
        raise click.UsageError(
            f"an export is JSON Lines, and not {suffix}. Name it NAME.jsonl, optionally with .gz, .bz2, .xz or .zst. "
            "For another format, pipe `quorate export BUCKET --plain` into a converter"
        )
    return compressor


def _write_plain_line(is_item: bool, key: bytes, values: list[Value]) -> bytes:
    """Encode a line of `--plain`. With siblings, it has the latest of their times."""
    written_ms = max(value.written_ms for value in values)
    if not written_ms:
        raise CallerError("--plain needs write times, which nodes before 0.17 do not send. Finish the upgrade first")
    line: dict[str, Any] = {
        **key_fields(key),
        "value": plain_values([(value.data, value.content_type) for value in values], is_item),
        "last_modified": iso_time(written_ms),
    }
    if all(value.expires_ms for value in values):
        line["expires"] = iso_time(max(value.expires_ms or 0 for value in values))
    if values[0].members_before:
        line["members_before"] = values[0].members_before
    return encode_plain(line) + b"\n"


def accepts_transactions(properties: dict[str, Any]) -> bool:
    """True if transactions can write to this bucket, now or after its pending change, so exports need a snapshot."""
    kinds = (properties["conflicts"], properties.get("becomes", {}).get("conflicts"))
    return "none" in kinds and not properties.get("read_only")


async def lines_in_parts(
    key: bytes, read: Callable[[bytes], Awaitable[list[Any]]], encode: LineEncoder
) -> AsyncIterator[bytes]:
    """Yield the lines of a collection that is too large for one line. `read(cursor)` returns a part, like KV.GETPART.

    All lines get the expiry of the first. Otherwise an import could find that only some of them have expired.
    """
    cursor, members, first = b"", 0, None
    while part := await read(cursor):
        data, content_type, expires_ms, count, cursor, *more = part
        first = first or read_value(b"", content_type, expires_ms, *more)
        yield encode(key, [replace(first, data=data, members_before=members)])
        members += count
        if not cursor:
            return


@dataclass
class Exporter:
    """Exports all keys of `source`. It holds at most one page of keys in memory, plus `concurrency` values that it
    reads separately.

    After each page of keys, it calls `on_page` with the number of keys so far.
    """

    source: BucketSource
    patience: RetryWindow
    concurrency: int = CONCURRENCY_DEFAULT
    on_page: Callable[[int], None] = lambda count: None
    is_selected: Callable[[bytes], bool] = lambda key: True
    encode: LineEncoder = write_line
    keys: int = 0
    """The number of keys exported so far."""

    async def lines(self) -> AsyncIterator[bytes]:
        """Yield the lines of the export, each with its newline. Raises `Unavailable` if the cluster stays
        unavailable."""
        reading: deque[tuple[str, asyncio.Task[bytes | None]]] = deque()
        try:
            async for key, values in self._read_rows():
                if values:
                    self.keys += 1
                    yield self.encode(key.encode("utf-8", "surrogateescape"), values)
                    continue
                reading.append((key, asyncio.create_task(self._read_line(key))))
                if len(reading) == self.concurrency:
                    async for line in self._lines_of(*reading.popleft()):
                        yield line
            while reading:
                async for line in self._lines_of(*reading.popleft()):
                    yield line
        finally:
            for _, task in reading:
                task.cancel()
            await asyncio.gather(*[task for _, task in reading], return_exceptions=True)

    async def _lines_of(self, key: str, task: asyncio.Task[bytes | None]) -> AsyncIterator[bytes]:
        line = await task
        self.keys += line != b""
        if line:
            yield line
        if line is not None:
            return
        name, read_part = key.encode("utf-8", "surrogateescape"), self.source.part
        parts = lines_in_parts(name, lambda cursor: self.patience.call(partial(read_part, name, cursor)), self.encode)
        async for part in parts:
            yield part

    async def _read_rows(self) -> AsyncIterator[tuple[str, list[Value]]]:
        cursor, count = "", 0
        while True:
            page, cursor = await self.patience.call(partial(self.source.page, cursor))
            for row in page:
                if self.is_selected(row[0].encode("utf-8", "surrogateescape")):
                    yield row
            count += len(page)
            self.on_page(count)
            if not cursor:
                return

    async def _read_line(self, key: str) -> bytes | None:
        """Return the export line of `key`, or None if its collection is so large that it must be read in parts."""
        try:
            values = await self.patience.call(partial(self.source.get, key))
        except CallerError as error:
            if code_of(error) is not ReplyCode.COLLECTION_TOO_LARGE:
                raise
            return None
        if not values:
            return b""  # The key was deleted after it was listed.
        return self.encode(key.encode("utf-8", "surrogateescape"), values)


@dataclass
class SnapshotExport:
    """Exports a consistent snapshot of a bucket to `out`. If the export has to start again, `out` is truncated.

    After each page, it calls `on_keys` with the number of keys so far. `has_ttl` is true if the bucket has a `ttl`.
    """

    access: ClusterAccess
    bucket: bytes
    out: BinaryIO
    patience: RetryWindow
    on_keys: Callable[[int], None]
    has_ttl: bool = False
    is_selected: Callable[[bytes], bool] = lambda key: True
    encode: LineEncoder = write_line
    _link: Link | None = None

    async def run(self) -> int:
        """Run the export, and return the number of keys. Raises `Unavailable` if no snapshot lasts long enough."""
        try:
            for left in reversed(range(_SNAPSHOT_ATTEMPTS_MAX)):
                number = await self.patience.call(partial(self._send_snapshot_command, "OPEN"))
                if not number:
                    break
                try:
                    return await self._export_snapshot(number)
                except Unavailable:
                    if not left:
                        raise
                finally:
                    with suppress(QuorateError):  # If this request fails, the snapshot ends when its lease expires.
                        await self._send_snapshot_command("CLOSE", number)
        except Unavailable as error:
            raise Unavailable(
                f"no snapshot could be read: {error}. To export without one, {ACCEPT_PARTIAL_ADVICE}"
            ) from None
        finally:
            self._disconnect()
        raise Unavailable(_NO_SNAPSHOTS_MESSAGE)

    async def _export_snapshot(self, number: int) -> int:
        self.out.seek(0)
        self.out.truncate()
        cursor, keys = b"", 0
        while True:
            cursor, rows, *_ = await self._read_with_retries("READ", number, cursor)
            rows = [row for row in rows if self.is_selected(row[0])]
            for key, values, *_ in rows:
                if values:
                    self._write_line(self.encode(key, [read_value(*value) for value in values]))
                else:
                    read_part = partial(self._read_with_retries, "PART", number, key)
                    async for line in lines_in_parts(key, read_part, self.encode):
                        self._write_line(line)
            keys += len(rows)
            self.on_keys(keys)
            if not cursor:
                return keys

    async def _read_with_retries(self, *arguments: bytes | str | int) -> Any:
        """Read from the snapshot. Retry only after an overload, since after other errors the snapshot may be gone."""
        return await self.patience.call(
            partial(self._send_snapshot_command, *arguments, "LIFETIMES"), only_overloaded=True
        )

    def _write_line(self, line: bytes) -> None:
        self.out.write(with_format_marker(line, self.has_ttl and not self.out.tell()))

    async def _send_snapshot_command(self, *arguments: bytes | str | int) -> Any:
        # The link's calls never yield, so yield to the event loop here to let Ctrl-C take effect.
        await asyncio.sleep(0)
        return self._command("KV.SNAPSHOT", self.bucket, *arguments)

    def _command(self, *arguments: bytes | str | int) -> Any:
        """Send a command to the node that has the snapshot. Without a connection, use the first node that answers."""
        if self._link is not None:
            try:
                return self._link.command(*arguments)
            except Overloaded:
                raise
            except Unavailable:
                self._disconnect()
                raise
        errors: list[QuorateError] = []
        for address in self.access.addresses():
            try:
                self._link = Link(address, self.access.password, _REPLY_TIMEOUT_S)
                reply = self._link.command(*arguments)
            except (Unavailable, CallerError) as error:
                is_refusal = self._link is not None and isinstance(error, CallerError)
                self._disconnect()
                if is_refusal or isinstance(error, Forbidden):
                    raise
                errors.append(error)
            else:
                return reply
        raise errors[0]

    def _disconnect(self) -> None:
        if self._link is not None:
            self._link.close()
            self._link = None


def check_empty_export(link: Link, bucket: bytes, file: Path | ObjectStore | None) -> None:
    """Warn that the exported bucket was empty, or refuse the export.

    Raises `NotFound` if `bucket` may be misspelled, or if `file` may be the only copy of its deleted keys.
    """
    if bucket.startswith(BUCKET_PREFIX):  # Even an empty DynamoDB table has one key, which holds its description.
        raise NotFound("nothing was exported: the table does not exist. Check its name")
    if not has_properties(link, bucket):
        raise NotFound(f"nothing was exported: {unknown_bucket_message(bucket)}, or add --allow-empty")
    problem = f"bucket '{printable(bucket)}' has no keys"
    if isinstance(file, ObjectStore):
        replaces = bool(size_or_none(file, ""))
    else:
        replaces = file is not None and not is_stream(file) and file.exists() and file.stat().st_size > 0
    if replaces:
        raise NotFound(f"nothing was exported: {problem}. To replace {file} with an empty export, add --allow-empty")
    click.echo(f"warning: {problem}", err=True)


async def export_bucket(
    cluster: Cluster,
    name: bytes,
    is_selected: Callable[[bytes], bool],
    out: BinaryIO,
    to_stream: bool,
    is_plain: bool,
    accepts_partial: bool,
    concurrency: int,
    patience: RetryWindow,
) -> int:
    escapes = out.isatty()
    # Show no progress counter if the exported lines go to the terminal, because it would garble them.
    terminal = sys.stderr.isatty() and not escapes

    def on_page(done: int) -> None:
        if terminal:
            click.echo(f"\r{done} keys", nl=False, err=True)

    def write(line: bytes) -> None:
        out.write(printable_json(line.decode()).encode() if escapes else line)

    table = fetch_table(cluster, name) if is_plain else None
    encode = partial(_write_plain_line, table is not None) if is_plain else write_line

    def is_wanted(key: bytes) -> bool:
        return is_selected(key) and (table is None or key.startswith(table.item_prefix))

    async with ClusterAccess(*cluster, patience.attempt_ms) as access:
        properties = await patience.call(access.bucket(name).properties)
        has_ttl = bool(properties["ttl"]) and not is_plain
        if not accepts_partial and accepts_transactions(properties):
            with spool_lines(write) if to_stream else contextlib.nullcontext(out) as file:
                count = await SnapshotExport(access, name, file, patience, on_page, has_ttl, is_wanted, encode).run()
        else:
            exporter = Exporter(BucketSource(access, name), patience, concurrency, on_page, is_wanted, encode)
            names_format = has_ttl
            async for line in exporter.lines():
                write(with_format_marker(line, names_format))
                names_format = False
            if not accepts_partial and accepts_transactions(await patience.call(access.bucket(name).properties)):
                raise Unavailable("the bucket began to accept transactions during the export. Run the export again")
            count = exporter.keys
    if terminal:
        click.echo("\r\x1b[K", nl=False, err=True)
    return count


def is_stream(path: Path | None) -> bool:
    """True for stdout (None), pipes and devices, which can be neither rewound nor replaced."""
    return path is None or (os.path.exists(path) and (names_descriptor(path) or not path.is_file()))  # noqa: PTH110


@contextlib.contextmanager
def open_output(path: Path | None) -> Iterator[BinaryIO]:
    """Yield a stream, or a private temporary file that is renamed to `path` at the end. Raises `CallerError`."""
    try:
        if path is None:
            yield sys.stdout.buffer
            sys.stdout.buffer.flush()
        else:
            with path.open("ab") if is_stream(path) else _replace_atomically(Path(os.path.realpath(path))) as file:
                yield file
    except BrokenPipeError:
        raise
    except OSError as error:
        raise CallerError(f"cannot write {path or 'the export'}: {reason(error)}") from None


@contextlib.contextmanager
def _replace_atomically(path: Path) -> Iterator[BinaryIO]:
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
def spool_lines(write: Callable[[bytes], None]) -> Iterator[BinaryIO]:
    """Yield a temporary file, and pass its lines to `write` once the block has succeeded."""
    with contextlib.ExitStack() as stack:
        try:
            file = stack.enter_context(tempfile.TemporaryFile())
            yield file
            file.seek(0)
        except OSError as error:
            # Ignore errors on close: closing retries the buffered write, which may fail again.
            with contextlib.suppress(OSError):
                stack.close()
            raise CallerError(
                f"cannot write to the temporary folder: {reason(error)}. Set TMPDIR, or name a FILE"
            ) from None
        for line in file:
            write(line)
