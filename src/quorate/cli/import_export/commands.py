"""`import` and `export`: copy a whole bucket from or to a file."""

import asyncio
import contextlib
import json
from collections.abc import Callable
from pathlib import Path
from typing import Any

import click
from xxhash import xxh32_hexdigest

from quorate._platform import names_stdout
from quorate.base.errors import CallerError
from quorate.cli.common.options import Duration, LocalPath, bucket_bytes
from quorate.cli.common.retry import RETRY_S_DEFAULT, RetryWindow
from quorate.cli.connections.link import node_options
from quorate.cli.exit_codes import OK, NotFound
from quorate.cli.import_export.csv_header import Layout
from quorate.cli.import_export.exporter import (
    check_empty_export,
    compressor_for,
    export_bucket,
    is_stream,
    open_output,
)
from quorate.cli.import_export.file_import import FileChoices, import_file
from quorate.cli.import_export.importer import CONCURRENCY_DEFAULT, CONCURRENCY_MAX
from quorate.cli.import_export.journal import (
    ImportSettings,
    RedisTls,
)
from quorate.cli.import_export.lost_rows import allow_lost_rows_option
from quorate.cli.import_export.redis.import_options import RedisOptions, redis_options
from quorate.cli.import_export.redis_files import refuse_redis_files
from quorate.cli.import_export.s3 import PathOrS3, download_temporarily, upload_on_exit
from quorate.cli.import_export.saved_files import (
    STDIN,
    layout_options,
)
from quorate.cli.selection.cluster_keys import key_filter
from quorate.cli.selection.options import KeyOptions, key_options
from quorate.metadata.table_names import BUCKET_PREFIX
from quorate.server.backups.object_store import ObjectStore

REDIS_SCHEMES = ("redis://", "rediss://", "valkey://", "valkeys://")
_PEM_FILE = LocalPath(exists=True, dir_okay=False)

concurrency_option = click.option(
    "--batch", "concurrency", type=click.IntRange(1, CONCURRENCY_MAX), default=CONCURRENCY_DEFAULT, show_default=True,
    help="Requests in flight.",
)  # fmt: skip
patience_option = click.option(
    "--patience", "patience_s", type=Duration(click.FloatRange(min=0)), default=RETRY_S_DEFAULT, show_default=True,
    help="Stop after this long without a success.",
)  # fmt: skip


def _redis_tls_options(command: Callable[..., int]) -> Callable[..., int]:
    for name, text in (
        ("--redis-key", "Key of that certificate, if it is in another file."),
        ("--redis-certificate", "Client certificate, if Redis asks for one."),
        ("--redis-ca", "Accept the certificate of Redis from this CA only."),
    ):
        command = click.option(name, type=_PEM_FILE, help=text)(command)
    return command


def _pop_redis_tls(options: dict[str, Any]) -> RedisTls:
    tls = RedisTls(*[options.pop(f"redis_{name}") for name in RedisTls._fields])
    if tls.key and not tls.certificate:
        raise click.UsageError("--redis-key needs --redis-certificate. Add it")
    return tls


@click.command(
    "import",
    epilog="\b\nExamples:\n  quorate import carts carts.jsonl\n"
    "  quorate import packages packages.jsonl --key Package\n"
    "  quorate import people people.csv --key email --batch 128\n"
    "  quorate import readings cassandra.csv --columns sensor,at,value --key sensor,at\n"
    "  quorate import dynamodb.orders scan.json\n"
    "  quorate import dynamodb.orders AWSDynamoDB/01693467621041-039fcf72\n"
    "  quorate import redis://127.0.0.1:6379 --follow\n"
    "  quorate import redis://127.0.0.1:6379 --prefix session: --rate 2000",
)
@click.argument("bucket", metavar="URL|BUCKET")
@click.argument(
    "file",
    required=False,
    metavar="[FILE]",
    type=PathOrS3(exists=True, allow_dash=True),
)
@click.option(
    "--key", "key_field", metavar="FIELD,…", help="Import rows of another program, with their keys in these fields."
)
@layout_options
@allow_lost_rows_option
@click.option(
    "--bucket-ttl/--no-bucket-ttl", default=None,
    help="Give exported values without an expiry the bucket's ttl.  [default: only if the export has no expiries]",
)  # fmt: skip
@concurrency_option
@patience_option
@redis_options
@click.option("--restart", is_flag=True, help="Start from the beginning, even if an earlier import was interrupted.")
@click.option(
    "--journal", "journal_path", type=LocalPath(dir_okay=False),
    help="File for the progress of the import.  [default: FILE.quorate-import]",
)  # fmt: skip
@click.option(
    "--rejects", "rejects_path", type=LocalPath(dir_okay=False),
    help="File for rows that cannot be stored.  [default: FILE.rejects.jsonl]",
)  # fmt: skip
@_redis_tls_options
@node_options
def import_command(
    bucket: str, file: Path | ObjectStore | None, from_redis: RedisOptions, as_json: bool, **options: Any
) -> int:
    """Load FILE into BUCKET, or copy the running Redis or Redis Cluster at URL.

    FILE was written by `quorate export`: all keys get back their values, siblings, content types and TTLs. With
    --key, it contains JSON or CSV of another program, and each row becomes a JSON value. FILE may be compressed, or -
    for standard input. It may also be an s3:// URL, a folder from DSBulk, or the folder or manifest of a full or
    incremental DynamoDB export. For an RDB or AOF file, the command prints how to import it through Redis.

    If BUCKET is dynamodb.NAME, each row becomes an item of the table NAME, and --key is not needed. FILE may then
    also be JSON that `aws dynamodb` prints or takes, a model of NoSQL Workbench, or CSV from DynamoDB's console.

    URL is redis://[USER:PASSWORD@]HOST[:PORT][/DATABASE], or rediss://… for TLS. The password may also be in
    REDISCLI_AUTH. The copy is compared with Redis at the end. Run it again to copy what has changed since. Or
    add --follow to keep copying changes: then stop Redis's writers, and press Ctrl-C to finish. The import
    fails if Redis evicts keys, or is a replica that has lost its primary.

    An import replaces only what imports have written, unless you add --overwrite. It leaves keys that clients have
    written or deleted, and then exits with 1.

    Run the same command again to resume an interrupted import. Rows that cannot be stored are reported with their line
    numbers, and the exit code is then 1. If rows have the same key, FILE may be incomplete, or a DynamoDB export does
    not continue the last one, nothing is stored unless you add --allow-lost-rows.
    """
    key_field, layout, bucket_ttl = [options.pop(name) for name in ("key_field", "layout", "bucket_ttl")]
    allow_lost_rows = options.pop("allow_lost_rows")
    tls = _pop_redis_tls(options)
    settings = ImportSettings(**options)
    if bucket.lower().startswith(REDIS_SCHEMES):
        if file is not None or allow_lost_rows or (key_field, layout, bucket_ttl) != (None, Layout(), None):
            raise click.UsageError("an import from Redis takes no FILE, and no options for files. Remove them")
        from quorate.cli.import_export.redis.migration import import_redis  # noqa: PLC0415 - it loads ssl

        return import_redis(bucket, tls, settings, from_redis, as_json)
    if from_redis != RedisOptions(overwrites=from_redis.overwrites):
        raise click.UsageError("--follow, --bucket, --prefix and --rate need a Redis URL. Remove them")
    if any(tls):
        raise click.UsageError("the options for Redis's TLS apply only to an import from a Redis URL. Remove them")
    if file != STDIN and not isinstance(file, ObjectStore):
        refuse_redis_files(file or Path(bucket))
    if file is None:
        raise click.UsageError("give BUCKET and FILE, or a URL such as redis://127.0.0.1:6379")
    bucket_bytes(bucket)  # Refuse an invalid name before the download.
    if isinstance(file, ObjectStore):
        # Hash the URL, because objects in different folders may have the same name.
        url_hash = xxh32_hexdigest(str(file).encode())
        file = click.get_current_context().with_resource(download_temporarily(file))
        # Keep the journal outside the temporary folder, which will be gone when the import is resumed.
        journal_path, rejects_path = settings.journal_and_report_paths(Path(f"{file.name}.{url_hash}"))
        settings = settings._replace(journal_path=journal_path, rejects_path=rejects_path)
    choices = FileChoices(key_field, layout, bucket_ttl, allow_lost_rows, from_redis.overwrites)
    return import_file(bucket, file, choices, settings, as_json)


class _ExportFile(PathOrS3):
    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        if str(value).lower().startswith(REDIS_SCHEMES):
            self.fail("an export to Redis copies all buckets. Name none: quorate export redis://HOST:PORT", param, ctx)
        return super().convert(value, param, ctx)


@click.command(
    "export",
    epilog="\b\nExamples:\n  quorate export carts carts.jsonl\n  quorate export carts carts.jsonl.gz --plain\n"
    "  quorate export dynamodb.orders --key c7\n  quorate export redis://127.0.0.1:6379",
)
@click.argument("bucket", metavar="URL|BUCKET")
@click.argument("file", required=False, type=_ExportFile(dir_okay=False, allow_dash=True))
@key_options
@click.option("--plain", "is_plain", is_flag=True, help="Write decoded values and write times, for other programs.")
@click.option("--allow-empty", is_flag=True, help="Write an empty export if BUCKET has no keys.")
@click.option(
    "--accept-partial-transactions", "accepts_partial", is_flag=True,
    help="Read a conflicts=none bucket key by key, without a snapshot. The export can contain a part of a transaction.",
)  # fmt: skip
@concurrency_option
@patience_option
@click.option("--overwrite", is_flag=True, help="Replace keys and libraries that other clients have written to Redis.")
@click.option("--latest-sibling", is_flag=True, help="If a key has siblings, copy the latest to Redis.")
@click.option("--restart", is_flag=True, help="Discard the journal of earlier exports to this Redis.")
@click.option(
    "--journal", "journal_path", type=LocalPath(dir_okay=False),
    help="File that lists the keys written to Redis.  [default: to-redis-HOST-PORT.quorate-export]",
)  # fmt: skip
@click.option(
    "--rejects", "rejects_path", type=LocalPath(dir_okay=False),
    help="File for keys that were not copied to Redis.  [default: to-redis-HOST-PORT.rejects.jsonl]",
)  # fmt: skip
@_redis_tls_options
@node_options
def export_command(
    bucket: str,
    file: Path | ObjectStore | None,
    wanted: KeyOptions,
    is_plain: bool,
    allow_empty: bool,
    accepts_partial: bool,
    as_json: bool,
    **options: Any,
) -> int:
    """Write BUCKET to FILE, an s3:// URL or stdout as JSON Lines, or copy all keys to the Redis at URL.

    FILE appears when it is complete. Clients can go on writing: the export has all of a transaction's writes to BUCKET,
    or none. For S3, and for stdout or a compressed FILE if conflicts=none, it is first written to TMPDIR. A name that
    ends with .gz, .bz2, .xz or .zst is compressed, and that of another format, such as .csv, is refused.

    --prefix, --key, --keys-from and --written-between narrow each other. The last selects keys by their last write.

    If BUCKET has no keys, FILE stays as it is, and the exit code is 4. A bucket that has properties gets an empty
    export and a warning instead, unless that would replace an earlier export, or BUCKET is a deleted DynamoDB table.

    URL is redis://[USER:PASSWORD@]HOST[:PORT][/DATABASE], or rediss://… for TLS. The password may also be in
    REDISCLI_AUTH. The copy is compared with Quorate at the end, and the exit code is 1 if a key differs. Run it again
    to resume, or to copy what has changed since. Stop your writers before the last run: it reads key by key.
    """
    tls = _pop_redis_tls(options)
    overwrite = options.pop("overwrite")
    latest_sibling = options.pop("latest_sibling")
    settings = ImportSettings(**options)
    if bucket.lower().startswith(REDIS_SCHEMES):
        if file is not None or is_plain or accepts_partial or wanted.are_given:
            raise click.UsageError(
                "an export to Redis takes no BUCKET, FILE, selection, --plain or --accept-partial-transactions"
            )
        from quorate.cli.import_export.redis import export  # noqa: PLC0415 - it loads ssl

        return export.export_redis(
            bucket, tls, settings, export.Choices(overwrite, latest_sibling, allow_empty), as_json
        )
    if ":" in bucket:
        raise CallerError("a bucket name must not contain colons, and a URL must begin with redis:// or rediss://")
    if any((*tls, overwrite, latest_sibling, settings.restart, settings.journal_path, settings.rejects_path)):
        raise click.UsageError("the options for Redis apply only to an export to a Redis URL. Remove them")
    cluster, concurrency, patience_s, *_ = settings
    name, patience = bucket_bytes(bucket), RetryWindow(patience_s)
    file = None if isinstance(file, Path) and names_stdout(file) else file
    compress = compressor_for(file)
    local = upload_on_exit(file) if isinstance(file, ObjectStore) else contextlib.nullcontext(file)
    with key_filter(cluster, bucket, wanted) as is_selected, local as path, open_output(path) as target:
        to_stream = is_stream(path) or compress is not None
        with compress(target) if compress else contextlib.nullcontext(target) as out:
            count = asyncio.run(
                export_bucket(
                    cluster, name, is_selected, out, to_stream, is_plain, accepts_partial, concurrency, patience
                )
            )
        is_narrowed = wanted.are_given or (is_plain and name.startswith(BUCKET_PREFIX))
        if is_narrowed and not (count or allow_empty):
            raise NotFound("nothing was exported: no key is selected. To write an empty export, add --allow-empty")
        if not (count or allow_empty):
            with cluster.link() as link:
                check_empty_export(link, name, file)
    if as_json:
        click.echo(json.dumps({"bucket": bucket, "keys": count}), err=file is None)
    else:
        click.echo(f"exported {count} keys", err=True)
    return OK
