"""`restore`: choose the backup and the part of it to load. `bucket_restore` or `key_restore` then loads it."""

from __future__ import annotations

import os
import time
from pathlib import Path
from typing import Any, Final

import click

from quorate.base.errors import CallerError
from quorate.base.keyspace import ALL_BUCKETS, split_name
from quorate.cli.common.options import bucket_bytes, key_bytes, yes_option
from quorate.cli.connections.bucket_sizes import fetch_sizes
from quorate.cli.connections.link import Cluster, node_options
from quorate.cli.exit_codes import NotFound
from quorate.cli.import_export.s3 import PathOrS3
from quorate.cli.output.tables import show_message
from quorate.cli.recovery.bucket_restore import BucketRestore
from quorate.cli.recovery.history import verified_moment
from quorate.cli.recovery.key_file import key_file_option, read_keys
from quorate.cli.recovery.key_restore import KeyRestore
from quorate.cli.recovery.time_window import TimeWindow, parse_window, zone_notice
from quorate.cli.recovery.verification import open_archive, other_backup_advice, verified_backup
from quorate.interface.backups.backups import ID_FORMAT
from quorate.interface.partial_transactions import format_bucket_list
from quorate.metadata.table_names import BUCKET_PREFIX
from quorate.server.backups.object_store import ObjectStore
from quorate.server.backups.parts import Backup
from quorate.server.backups.reader import BUCKETS_LISTED_MAX
from quorate.server.backups.selection import Selection, buckets_matching

_BUCKET_OPTIONS: Final = ("merge", "incomplete", "accept_revived_keys", "hold_writes", "users")
"""The options that apply only to whole buckets."""


@click.command(
    "restore",
    epilog="\b\nExamples:\n  quorate restore /backups\n"
    "  quorate restore /backups --bucket carts --bucket 'shop-*' --replace --dry-run\n"
    "  quorate restore /backups --bucket carts --key alice --key bob\n"
    "  quorate restore /backups --bucket carts --written-between 14:05 14:30\n"
    "  quorate restore /backups --to 16:59:30 --bucket carts --replace\n"
    "  quorate restore /backups --id 20261223T161500Z --bucket carts --as carts-before",
)
@click.argument("folder", metavar="SRC", type=PathOrS3(exists=True, file_okay=False))
@click.option("--id", "backup_id", metavar="ID", help="The backup to load.  [default: the latest in SRC]")
@click.option("--to", metavar="TIME", help="Load the state of this second from the history, or of the `latest` one.")
@click.option(
    "--bucket",
    "buckets",
    multiple=True,
    metavar="BUCKET",
    help="Load only this bucket, or all that match 'shop-*'. Repeatable.",
)
@click.option(
    "--key",
    "keys",
    multiple=True,
    metavar="KEY",
    help="Restore only this key. Without --bucket, write BUCKET:KEY. Repeatable.",
)
@click.option(
    "--written-between",
    "windows",
    nargs=2,
    multiple=True,
    metavar="FROM TO",
    help="Restore only the keys that were last written or deleted in this time.",
)
@click.option("--with-ttls", is_flag=True, help="With --written-between, also undo TTL changes of unknown time.")
@click.option("--as", "new_name", metavar="NAME", help="Load one bucket as NAME.")
@click.option("--merge", is_flag=True, help="Load into a cluster, or a bucket, that holds data already.")
@click.option("--replace", is_flag=True, help="Replace all keys of the named buckets, or else of ALL buckets.")
@click.option("--incomplete", is_flag=True, help="Load what is there, even if acknowledged writes may be missing.")
@click.option(
    "--accept-partial-transactions", is_flag=True, help="Continue even if transactions could be half-applied."
)
@click.option("--accept-revived-keys", is_flag=True, help="Merge even if deleted keys could return.")
@click.option(
    "--hold-writes/--no-hold-writes",
    default=None,
    help="Refuse clients' writes during a merge.  [default: only if conflicts is or was none]",
)
@click.option(
    "--users/--no-users", default=None, help="Add the backup's users.  [default: if the whole cluster is empty]"
)
@click.option("--dry-run", is_flag=True, help="Show what would change, and change nothing.")
@key_file_option
@yes_option
@node_options
def restore_command(
    folder: Path | ObjectStore,
    backup_id: str | None,
    to: str | None,
    buckets: tuple[str, ...],
    keys: tuple[str, ...],
    windows: tuple[tuple[str, str], ...],
    with_ttls: bool,
    new_name: str | None,
    key_file: Path | None,
    **options: Any,
) -> None:
    """Load a backup from SRC into a running cluster of any size, with its settings and users.

    SRC is a folder or s3://BUCKET/PREFIX that `quorate backup` has written to. If each node has written to its own
    disk, copy these folders into one first. Until the restore ends, the nodes refuse writes to the buckets that it
    loads. A backup that is in S3 or encrypted is copied to the temporary folder (TMPDIR). --bucket and --key copy only
    the files that they read. Buckets share files, so --bucket saves little below about 64 MiB for each partition.

    --to needs a history (`quorate backup --history`), and rebuilds that second in TMPDIR. All other options then work
    as for a backup. A second that the history does not cover is refused, with the nearest ones that it does.

    With --merge, clients can write to always-writable buckets, and later writes and deletes win: deleted keys stay
    deleted, so a backup older than `grace` is refused. To see old values, load them under another name with --as. The
    cluster keeps its defaults, and the bucket properties that you have set. With --replace, clients use the present
    keys until the backup is loaded, and then see only the backup's. `quorate bucket rollback` undoes that. Several
    named buckets are all loaded first, and then swapped in a single step. A bucket that has keys must have the
    backup's `conflicts`. The command warns before it replaces keys, and asks or needs --yes.

    --key and --written-between write the old values as new writes, which no rollback undoes. They cancel a running load
    of the same bucket. --written-between also deletes the keys from that time that the backup lacks, and uses the
    latest backup before FROM. A time is 2026-12-23T16:15:00Z, 16:15 (local time), Unix seconds, an age such as 90m, or
    now. In an always-writable bucket, a change of only a string's TTL has no time. The command reports the strings
    that differ from the backup in that way, and --with-ttls restores them.

    If a bucket's n exceeds the number of nodes, it gets the default n, r and w. A key whose siblings total 64 MiB or
    more fails the restore, unless you add --incomplete. If TMPDIR is short of room, spare parts are not copied.
    If a restore is killed, the nodes accept writes again after 30 seconds.

    The command is refused if it could load part of a transaction: with --incomplete, with --merge into a bucket that
    has keys, or with only some of the buckets or keys that shared transactions.
    """
    if options["merge"] and options["replace"]:
        raise click.UsageError("give --merge or --replace, not both")
    selection = _parse_selection(buckets, keys)
    target = b"" if new_name is None else _parse_new_name(new_name, selection)
    window = _parse_windows(windows, selection, target)
    if (keys or window) and (given := [name for name in _BUCKET_OPTIONS if options.pop(name)]):
        raise click.UsageError(f"--{given[0].replace('_', '-')} cannot be combined with --key or --written-between")
    if with_ttls and not window:
        raise click.UsageError("--with-ttls needs --written-between. Other restores always include the TTLs")
    incomplete = options.get("incomplete", False)
    if to is not None:
        if backup_id is not None:
            raise click.UsageError("give --id or --to, not both")
        source = verified_moment(folder, to, read_keys(key_file), selection, options["cluster"], incomplete)
    else:
        if window and backup_id is None:
            backup_id = _latest_backup_before(folder, window)
        source = verified_backup(folder, backup_id, read_keys(key_file), needs_all=False, selection=selection)
    with source as backup:
        _check_backup(folder, backup, incomplete)
        if buckets and not keys:
            _check_buckets(backup, selection, target, options["cluster"])
        if keys or window:
            del options["replace"]  # These keys are always replaced.
            KeyRestore(backup, selection.keys, window, target, with_ttls, **options).run()
        else:
            BucketRestore(backup, sorted(backup.buckets) if buckets else [ALL_BUCKETS], target, **options).run()


def _parse_selection(buckets: tuple[str, ...], keys: tuple[str, ...]) -> Selection:
    patterns = tuple(dict.fromkeys(map(bucket_bytes, buckets)))
    if not keys:
        return Selection(patterns)
    if len(patterns) > 1:
        raise click.UsageError("for keys of several buckets, leave out --bucket, and write --key BUCKET:KEY")
    names = sorted({(patterns[0], key_bytes(key)) if patterns else split_name(os.fsencode(key)) for key in keys})
    if any(bucket.startswith(BUCKET_PREFIX) for bucket, _ in names):
        raise click.UsageError("--key cannot name a table's items. Use --written-between, or copy the table with --as")
    return Selection(tuple(dict(names)), tuple(names))


def _parse_new_name(name: str, selection: Selection) -> bytes:
    if len(selection.patterns) != 1:
        raise click.UsageError("--as renames one bucket: name it with --bucket")
    target = bucket_bytes(name)
    if target.startswith(BUCKET_PREFIX) and not selection.patterns[0].startswith(BUCKET_PREFIX):
        raise click.UsageError("--as names a DynamoDB table, but --bucket does not. A table can hold only items")
    return b"" if target == selection.patterns[0] else target


def _parse_windows(windows: tuple[tuple[str, str], ...], selection: Selection, new_name: bytes) -> TimeWindow | None:
    if not windows:
        return None
    if len(windows) > 1 or selection.keys or new_name:
        raise click.UsageError("give --written-between once, and without --key or --as")
    if not selection.patterns:
        raise click.UsageError(
            "--written-between undoes the writes of every client. Name the buckets with --bucket, or all with "
            "--bucket '*'"
        )
    window = parse_window(*windows[0], time.time())
    if notice := zone_notice(windows[0], window):
        show_message(notice, err=True)
    return window


def _latest_backup_before(place: Path | ObjectStore, window: TimeWindow) -> str:
    archive = open_archive(place)
    start = time.strftime(ID_FORMAT, time.gmtime(window.start_ms // 1000))
    for backup_id in reversed(archive.ids()):
        if backup_id <= start and archive.read(backup_id).has_finished_part:
            return backup_id
    raise NotFound(f"{archive} has no backup from before {start}. Choose a later FROM, or name a backup with --id")


def _check_backup(place: Path | ObjectStore, backup: Backup, incomplete: bool) -> None:
    """Refuse a backup that is unusable, or may lack acknowledged writes."""
    for name in dict.fromkeys([*backup.missing, *backup.problems]):
        how = "using what is readable in" if name in backup.readable else "without"
        show_message(f"{how} the part of {name}: {backup.problems.get(name, 'it is missing')}", err=True)
    if not backup.readable:
        raise CallerError(f"{backup.title} has no usable part. {_other_source_advice(place, backup)}")
    uncovered, partitions = backup.uncovered()
    if uncovered and not incomplete:
        remedy = "Load" if backup.moment else f"Add the missing parts to backup {backup.id}, or load"
        raise CallerError(
            f"acknowledged writes may be missing in {uncovered} of {partitions} partitions. {remedy} what is there "
            f"with --incomplete. {_other_source_advice(place, backup)}"
        )


def _other_source_advice(place: Path | ObjectStore, backup: Backup) -> str:
    if backup.moment:
        return "Or choose another second, or a backup: `quorate backup list` shows them"
    return other_backup_advice(place, backup.id)


def _check_buckets(backup: Backup, selection: Selection, new_name: bytes, cluster: Cluster) -> None:
    """Refuse a pattern that matches nothing, and name the matching buckets that only the cluster has."""
    if len(backup.buckets) >= BUCKETS_LISTED_MAX:
        raise CallerError(f"--bucket must select fewer than {BUCKETS_LISTED_MAX} buckets. Restore them in parts")
    for pattern in selection.patterns:
        if not buckets_matching(pattern, backup.buckets):
            raise NotFound(f"{backup.title} has no keys in bucket {pattern.decode(errors='replace')}")
    if new_name and len(backup.buckets) > 1:
        raise CallerError(f"--as renames one bucket, but --bucket matches {format_bucket_list(sorted(backup.buckets))}")
    if selection.has_wildcards:
        with cluster.link() as link:
            present = [name.encode() for name in fetch_sizes(link)[0]]
        if spared := [name for name in selection.among(present) if name not in backup.buckets]:
            show_message(f"not in the backup, and left unchanged: {format_bucket_list(spared)}", err=True)
