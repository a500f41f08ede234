"""`restore`: read all parts of a backup as one sorted stream, and send each key's merged record to a running cluster.

The cluster merges these records with its own, so a restore can be repeated, and the cluster can have any size. A merge
respects later writes and deletes: in a bucket that is in use, old values would not return, or would appear as siblings.
So a bucket that holds data is refused without `--merge`. While an empty bucket is restored, the nodes refuse clients'
writes to it.
"""

from __future__ import annotations

import asyncio
import json
import time
from collections import Counter
from collections.abc import Iterable, Iterator
from contextlib import ExitStack, closing
from dataclasses import dataclass
from functools import lru_cache, partial
from itertools import chain
from pathlib import Path
from typing import Any, Final

import click

from quorate.base.errors import CallerError, Unavailable
from quorate.base.keyspace import canonical_name, slot_of_name, split_name, split_storage_key
from quorate.base.limits import (
    REQUEST_TIMEOUT_MAX_MS,
    RESTORE_BATCH_BYTES_MAX,
    RESTORE_BATCH_RECORDS_MAX,
    RESTORE_RECORD_BYTES_MAX,
)
from quorate.base.plain_text import printable
from quorate.cli.common.options import bucket_bytes
from quorate.cli.common.retry import RetryWindow
from quorate.cli.connections.cluster_link import ClusterLink
from quorate.cli.connections.link import Cluster, node_options
from quorate.cli.connections.size_limits import warn_about_limits
from quorate.cli.data.bucket_epochs import staged_replacement
from quorate.cli.exit_codes import NotFound
from quorate.cli.import_export.bulk_client import ClusterAccess
from quorate.cli.import_export.s3 import PathOrS3
from quorate.cli.import_export.table_rows import renew_streams
from quorate.cli.output.tables import show_document, show_line
from quorate.cli.recovery.backup import verified_backup
from quorate.cli.recovery.restore_checks import (
    NAMES_SHOWN_MAX,
    MergeSources,
    PartialTransactionChecks,
    SkippedBuckets,
    check_feature_level,
    check_no_bucket_is_revived,
    check_tombstones_are_kept,
    mark_as_transactional,
    report_revived_buckets,
)
from quorate.cli.recovery.restore_progress import restore_progress
from quorate.cli.recovery.restored_properties import (
    restore_indexes,
    restore_properties,
    restore_read_only,
    restore_users,
    set_after_swap,
)
from quorate.cli.recovery.restored_settings import restore_settings
from quorate.cli.recovery.write_hold import buckets_to_hold, fetch_conflict_modes, writes_held
from quorate.client.wire.protocol import Command, Safety, encode
from quorate.data.tables.table import DESCRIPTION_KEY
from quorate.dynamo.ring.buckets import BucketSettings
from quorate.interface.merged_backups import Source
from quorate.metadata.table_names import BUCKET_PREFIX
from quorate.server.backups.object_store import ObjectStore
from quorate.server.backups.parts import Backup
from quorate.server.backups.reader import BUCKETS_LISTED_MAX, BackupReader
from quorate.values.pages.layout import roots_in

CONCURRENT_BATCHES: Final = 8
"""The number of batches that are in flight at the same time."""


@click.command(
    "restore",
    epilog="\b\nExamples:\n  quorate restore /backups\n"
    "  quorate restore /backups --id 20261223T161500Z --bucket carts --as carts-before",
)
@click.argument("folder", metavar="SRC", type=PathOrS3(exists=True, file_okay=False))
@click.option("--id", "backup_id", metavar="ID", help="The backup to load.  [default: the latest in SRC]")
@click.option("--bucket", metavar="BUCKET", help="Load only this bucket.")
@click.option("--as", "new_name", metavar="NAME", help="Load it as bucket NAME.")
@click.option("--merge", is_flag=True, help="Load into a cluster, or a bucket, that holds data already.")
@click.option("--replace", is_flag=True, help="Replace the keys of the cluster, or of the bucket, in one step.")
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
@node_options
def restore_command(
    folder: Path | ObjectStore, backup_id: str | None, bucket: str | None, new_name: str | None, **options: Any
) -> None:
    """Load a backup from SRC into a running cluster of any size, with its settings and users.

    SRC is a folder or s3://BUCKET/PREFIX that `quorate backup` has written to. If each node has written to its own
    disk, copy these folders into one first. A backup in S3 is first downloaded to the temporary folder (TMPDIR). Until
    the restore ends, the nodes refuse writes to the buckets that it loads.

    With --merge, clients can write to always-writable buckets, and later writes and deletes win: deleted keys stay
    deleted, so a backup older than `grace` is refused. To see old values, load them under another name with --as. The
    cluster keeps its defaults, and the bucket properties that you have set. With --replace, clients use the present
    keys until the backup is loaded, and then see only the backup's. `quorate bucket rollback` undoes that.

    The command is refused if it could load part of a transaction: with --incomplete, with --merge into a bucket that
    has keys, or with only some of the buckets that shared transactions.
    """
    if options["merge"] and options["replace"]:
        raise click.UsageError("give --merge or --replace, not both")
    if new_name is not None and bucket is None:
        raise click.UsageError("--as renames one bucket: name it with --bucket")
    source = bucket_bytes(bucket) if bucket is not None else b""
    target = bucket_bytes(new_name) if new_name is not None else source
    if target.startswith(BUCKET_PREFIX) and not source.startswith(BUCKET_PREFIX):
        raise click.UsageError("--as names a DynamoDB table, but --bucket does not. A table can hold only items")
    with verified_backup(folder, backup_id, needs_all=False) as backup:
        _Restore(backup, source, target, **options).run()


@dataclass
class _Restore:
    """One restore with its options. `source` and `target` are the bucket's old and new name, or empty for all."""

    backup: Backup
    source: bytes
    target: bytes
    merge: bool
    replace: bool
    incomplete: bool
    accept_partial_transactions: bool
    accept_revived_keys: bool
    hold_writes: bool | None
    users: bool | None
    cluster: Cluster
    as_json: bool

    def run(self) -> None:
        self._check_backup()
        backup, source, target, cluster = self.backup, self.source, self.target, self.cluster
        began, backed_up = time.monotonic(), backup.newest.cluster()
        self._members = self._read_members()
        with ExitStack() as stack:
            empty = self._is_empty(target)
            if self.hold_writes or (empty and not (self.merge or self.replace)):
                stack.enter_context(writes_held(self._members, cluster, [target]))
                empty = self._is_empty(target)  # Check again, because a client may have written before the hold began.
            self._check_target(empty)
            warn_about_limits(cluster, [target] if target else backup.buckets)
            later = self._restore_properties(empty)
            if self.merge and self.hold_writes is None and (held := self._buckets_to_hold()):
                stack.enter_context(writes_held(self._members, cluster, held))
                # Check again, because a client may have written before the hold began.
                self.whole.check_merge(self._is_empty, holds_writes=True)
            restore_indexes(backed_up.indexes, source, target, cluster)
            with cluster.link() as link:
                adds_users = empty and not source if self.users is None else self.users
                added = restore_users(backup.users, link) if adds_users else []
                present_users = link.document("KV.USERS")
            loader = self._load_and_swap() if self.replace else self._load()
        self.whole.check_result(loader.displaced)
        set_after_swap(later, cluster)
        if not self.replace:
            renew_streams(loader.tables, cluster)
        self.left_out.report()
        applies = bool(empty or self.replace or self.hold_writes)
        restore_read_only(backed_up.buckets, source, target, cluster, applies)
        if not source:
            with cluster.link(patience_ms=REQUEST_TIMEOUT_MAX_MS) as link:
                restore_settings(backed_up, link, applies)
            if skipped := ", ".join(sorted(backup.users.keys() - present_users)):
                click.echo(printable(f"users not restored: {skipped}. --users adds them"), err=True)
        result = {"id": backup.id, **loader.document(), "users": added, "has_users": bool(present_users)}
        result["seconds"] = round(time.monotonic() - began, 1)
        show_document(result, self.as_json, partial(_print_restore_result, not source))
        loader.check_sizes("so they are missing")

    def _check_backup(self) -> None:
        """Refuse a backup that is unusable, or may lack acknowledged writes."""
        backup = self.backup
        for name in dict.fromkeys([*backup.missing, *backup.problems]):
            how = "using what is readable in" if name in backup.readable else "without"
            click.echo(f"{how} the part of {name}: {backup.problems.get(name, 'it is missing')}", err=True)
        if not backup.readable:
            raise CallerError(f"backup {backup.id} has no usable part. Choose another backup")
        uncovered, partitions = backup.uncovered()
        if uncovered and not self.incomplete:
            raise CallerError(
                f"acknowledged writes may be missing in {uncovered} of {partitions} partitions. Add the missing parts "
                f"to backup {backup.id}, choose another backup, or load what is there with --incomplete"
            )
        if self.source and self.source not in backup.buckets and len(backup.buckets) < BUCKETS_LISTED_MAX:
            # Fail early, before the target gets the properties of a bucket that does not exist.
            raise self._no_keys_error()

    def _read_members(self) -> list[dict[str, Any]]:
        """Return the cluster's members. Raises `CallerError` if its feature level is too low for this backup."""
        with self.cluster.link() as link:
            check_feature_level(self.backup, link.document("KV.STATUS"))
            return list(link.document("KV.RING")["members"])

    def _prepare_members(self, bucket: bytes) -> list[Any]:
        """Prepare every member for the restore, and return their replies. Raises `Unavailable` if one is down."""
        epoch = max(part.epochs for part in self.backup.readable.values())
        named = [bucket] if bucket else []
        states = []
        for member in self._members:
            try:
                states.append(self.cluster.at(member).document("KV.RESTORE", "BEGIN", epoch, *named))
            except Unavailable as error:
                advice = "A restore needs all nodes: start it, or remove it from the cluster"
                raise Unavailable(f"{member['name']}: {error}. {advice}") from None
        return states

    def _is_empty(self, bucket: bytes) -> bool:
        return all(state["empty"] for state in self._prepare_members(bucket))

    def _check_target(self, empty: bool) -> None:
        """Decide which buckets to load, and how. Refuse if deleted keys could return, or transactions be split."""
        backup, source, target, resumes = self.backup, self.source, self.target, bool(self.hold_writes)
        if not (empty or self.merge or self.replace):
            what = f"bucket {target.decode(errors='replace')}" if target else "the cluster"
            raise CallerError(
                f"{what} already holds data. To restore into another bucket, add --bucket BUCKET --as NAME. To fill "
                "in only what is missing, add --merge. To return to the backup, or to finish an interrupted restore, "
                "add --replace"
            )
        states = self._prepare_members(target) if self.merge else []
        self.left_out = SkippedBuckets(backup.newest.cluster(), states[0] if states else {}, resumes)
        if self.merge and not (empty or self.accept_revived_keys):
            self.left_out.outlived = check_tombstones_are_kept(
                backup, states, source == target, time.time(), self._target_has_keys
            )
            if resumes and source == target:
                check_no_bucket_is_revived(backup, states[0], source)
        self.whole = PartialTransactionChecks(backup, source, target, self.left_out, self.accept_partial_transactions)
        self.sources = MergeSources(backup, [] if empty and resumes else states)
        self.whole.check_backup()
        if self.merge:
            self.whole.check_merge(self._is_empty, holds_writes=self.hold_writes is not False)
        if self.merge and self.accept_revived_keys and source == target:
            loaded = [
                one for one in ([source] if source else sorted(backup.buckets)) if not self.left_out.reason(one, one)
            ]
            report_revived_buckets(backup, states[0], loaded, time.time(), self._is_empty)

    def _target_has_keys(self) -> bool:
        buckets = self.backup.buckets
        return bool(self.target) or len(buckets) >= BUCKETS_LISTED_MAX or not all(map(self._is_empty, buckets))

    def _restore_properties(self, empty: bool) -> dict[bytes, BucketSettings]:
        """Apply the backup's bucket properties, and return those that can only be set after the swap of `--replace`."""

        def keeps_keys(bucket: bytes) -> bool:
            return not empty and not self._is_empty(bucket)

        with ClusterLink(*self.cluster) as link:
            table, new = self.backup.newest.cluster().buckets, filter(self._is_empty, sorted(self.backup.buckets))
            return restore_properties(table, self.source, self.target, empty, link, new, keeps_keys, self.replace)

    def _buckets_to_hold(self) -> list[bytes]:
        with self.cluster.link() as link:
            conflicts = fetch_conflict_modes(self.backup, self.target, link)
        return buckets_to_hold(conflicts, lambda name: self.sources.had_registers(self.source or name))

    def _load_and_swap(self) -> _RecordLoader:
        """Load the backup into a staged epoch, and make that epoch live if the load is complete."""
        with staged_replacement(self.target, self.cluster) as staged:
            loader = self._load(staged)
            loader.check_sizes("so nothing was replaced")
            renew_streams(loader.tables, self.cluster, staged)
        return loader

    def _load(self, staged: int = 0) -> _RecordLoader:
        """Send the records. If that stops halfway, print how to continue."""
        with closing(BackupReader(self.backup, self.source)) as reader:
            loader = _RecordLoader(reader, self, staged)
            try:
                asyncio.run(loader.run(self.cluster))
            except (Unavailable, KeyboardInterrupt):
                progress = f"{loader.outcomes['restored']} keys were restored. {self._resume_advice()}"
                click.echo("nothing was replaced" if staged else progress, err=True)
                raise
        if self.source and not (loader.count or loader.too_large or self.left_out.keys):
            raise self._no_keys_error()
        return loader

    def _no_keys_error(self) -> NotFound:
        return NotFound(f"backup {self.backup.id} has no keys in bucket {self.source.decode(errors='replace')}")

    def _resume_advice(self) -> str:
        if self.merge:  # Do not suggest --hold-writes here: it would also load the buckets that this merge left out.
            return "To continue, run the same command again"
        return "To finish the restore, run the same command with --replace"


class _RecordLoader:
    """Sends the records of a backup to the cluster in batches, and counts the outcomes."""

    def __init__(self, reader: BackupReader, job: _Restore, staged: int) -> None:
        self._job = job
        self._restore_mode_of = lru_cache(BUCKETS_LISTED_MAX)(
            lambda bucket: (job.sources.of(bucket, job.target or bucket), job.whole.must_be_whole(bucket))
        )
        self._staged_epoch = staged
        self.reader = reader
        self.count = 0
        """The number of records that the cluster has stored."""
        self.outcomes: Counter[str] = Counter()
        """The number of keys for each outcome that the nodes report, such as "restored" or "written_since"."""
        self.displaced = 0
        """The number of keys in transactional buckets that kept the cluster's value instead of the backup's."""
        self.too_large = 0
        self.tables: list[bytes] = []
        """The loaded buckets that may hold a DynamoDB table."""
        self._retry_window = RetryWindow()

    def document(self) -> dict[str, int]:
        """Return the restore's totals for the output."""
        return {
            "keys": self.outcomes["restored"],
            **{name: self.outcomes[name] for name in ("tombstones", "deleted_since", "written_since")},
            "damaged_copies": self.reader.damaged,
            "too_large": self.too_large,
            "left_out": self._job.left_out.keys,
        }

    def check_sizes(self, consequence: str) -> None:
        """Raise `CallerError` if records were too large, unless the operator accepts missing writes."""
        if self.too_large and not self._job.incomplete:
            raise CallerError(
                f"{self.too_large} records are too large to be restored, {consequence}. Choose another backup, or add "
                "--incomplete to skip them"
            )

    async def run(self, cluster: Cluster) -> None:
        """Send all records to the cluster. Raises `Unavailable` if the cluster stays unavailable."""
        batches = self._batches()
        with restore_progress(self._job.backup, self._job.source, cluster) as show:

            async def work() -> None:
                for commands, count, must_be_whole in batches:
                    for command, bucket in commands:
                        send = partial(access.calls.execute, command, bucket, REQUEST_TIMEOUT_MAX_MS)
                        outcomes = json.loads(await self._retry_window.call(send))
                        self.outcomes.update(outcomes)
                        self.displaced += outcomes.get("written_since", 0) if must_be_whole else 0
                    self.count += count
                    show(self.count + self.too_large + self._job.left_out.keys)

            async with ClusterAccess(*cluster, self._retry_window.attempt_ms) as access:
                await asyncio.gather(*(work() for _ in range(CONCURRENT_BATCHES)))

    def _batches(self) -> Iterator[tuple[Iterable[tuple[Command, bytes]], int, bool]]:
        """Yield each batch: its commands with their buckets, its number of records, and whether its bucket is
        transactional."""
        batches = {
            (one, whole): _Batch(self._restore_subcommand(one)) for one in (None, *Source) for whole in (False, True)
        }
        for stored_key, stored in self.reader.records():
            _, bucket, key = split_storage_key(stored_key)
            target = self._job.target or bucket
            if self._job.left_out.skips(bucket, target):
                continue
            name = canonical_name(target, key)
            body = mark_as_transactional(stored) if bucket in self._job.backup.untraced else stored
            source, whole = kind = self._restore_mode_of(bucket)
            if key == DESCRIPTION_KEY:
                self.tables.append(target)
            if len(body) > RESTORE_RECORD_BYTES_MAX:
                self.too_large += 1
                if self.too_large <= NAMES_SHOWN_MAX:
                    click.echo(f"key {printable(name)} is too large to be restored: {len(body)} bytes", err=True)
            elif roots_in(body):
                yield (
                    _paged_record_commands(self._restore_subcommand(source), name, self.reader.pages(body), body),
                    1,
                    whole,
                )
            else:
                batch = batches[kind]
                if not batch.has_room(body):
                    yield [batch.command()], batch.count, whole
                    batch = batches[kind] = _Batch(self._restore_subcommand(source))
                batch.add(name, body)
        yield from (([batch.command()], batch.count, whole) for (_, whole), batch in batches.items() if batch.count)

    def _restore_subcommand(self, source: Source | None) -> list[bytes]:
        if self._staged_epoch:
            return [b"STAGED", b"%d" % self._staged_epoch]
        return [b"RECORDS"] if source is None else [b"MERGE", source.value]


class _Batch:
    """Collects the records or pages for one KV.RESTORE command."""

    def __init__(self, action: list[bytes]) -> None:
        self._subcommand = action
        self.count = 0
        self._arguments: list[bytes] = []
        self._size_bytes = 0

    def has_room(self, body: bytes) -> bool:
        fits = self._size_bytes + len(body) <= RESTORE_BATCH_BYTES_MAX and self.count < RESTORE_BATCH_RECORDS_MAX
        return fits or not self.count

    def add(self, name: bytes, body: bytes) -> None:
        self._arguments += [name, body]
        self._size_bytes += len(body)
        self.count += 1

    def command(self, safety: Safety = Safety.READ) -> tuple[Command, bytes]:
        """Return the command and its bucket. The command goes to a replica of its first key, since most keys in the
        batch have the same replicas."""
        first, payload = self._arguments[0], encode(b"KV.RESTORE", *self._subcommand, *self._arguments)
        return Command("KV.RESTORE", payload, bytes, safety, slot_of_name(first)), split_name(first)[0]


def _paged_record_commands(
    action: list[bytes], name: bytes, pages: Iterator[bytes], body: bytes
) -> Iterator[tuple[Command, bytes]]:
    """Yield the commands that send a large collection's pages and then its record.

    One node must receive all of them, and `Safety.ONCE` routes each to the key's first replica.
    """
    batch = _Batch(action)
    for encoded in chain(pages, [body]):
        if not batch.has_room(encoded):
            yield batch.command(Safety.ONCE)
            batch = _Batch(action)
        batch.add(name, encoded)
    yield batch.command(Safety.ONCE)


def _print_restore_result(is_whole: bool, document: dict[str, Any]) -> None:
    click.echo(f"restored {document['keys']} keys of backup {document['id']} in {document['seconds']} s")
    if document["deleted_since"]:
        click.echo(f"{document['deleted_since']} keys were deleted after the backup, and stay deleted")
    if document["written_since"]:
        click.echo(f"{document['written_since']} keys have been written in the cluster, and keep those values")
    if document["deleted_since"] or document["written_since"]:
        show_line("To get their old values, restore with --bucket BUCKET --as NAME.")
    if document["damaged_copies"]:
        click.echo(f"{document['damaged_copies']} damaged records or blocks were left out")
    if document["too_large"]:
        click.echo(f"{document['too_large']} records are too large to be restored")
    if document["users"]:
        show_line(f"added users: {', '.join(document['users'])}")
    elif is_whole and not document["has_users"]:
        show_line("This cluster has no users. Add them with `quorate user set`.")
