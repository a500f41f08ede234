"""`restore`: read all parts of a backup as one sorted stream, and send each key's merged record to a running cluster.

The cluster merges these records with its own, so a restore can be repeated, and the cluster can have any size. A merge
respects later writes and deletes: in a bucket that is in use, old values would not return, or would appear as siblings.
So a bucket that holds data is refused without `--merge`. Otherwise the nodes refuse clients' writes until the end.
"""

from __future__ import annotations

import asyncio
import json
import time
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack, closing
from functools import lru_cache, partial
from itertools import chain
from pathlib import Path
from typing import Any, Final, NamedTuple

import click

from quorate.base.errors import CallerError, Unavailable
from quorate.base.feature_level import FEATURE_LEVEL_MIN
from quorate.base.keyspace import canonical_name, slot_of_name, split_name, split_storage_key
from quorate.base.limits import (
    REQUEST_TIMEOUT_MAX_MS,
    RESTORE_BATCH_BYTES_MAX,
    RESTORE_BATCH_RECORDS_MAX,
    RESTORE_RECORD_BYTES_MAX,
)
from quorate.base.plain_text import printable
from quorate.cli.common.options import bucket_bytes
from quorate.cli.common.retry import Patience
from quorate.cli.common.s3 import PathOrS3
from quorate.cli.connections.bulk_client import ClusterAccess
from quorate.cli.connections.cluster_link import ClusterLink
from quorate.cli.connections.link import Cluster, node_options
from quorate.cli.data.bucket_epochs import replacing
from quorate.cli.exit_codes import NotFound
from quorate.cli.import_export.table_rows import renew_streams
from quorate.cli.output.tables import progress_bar, show_document, show_line
from quorate.cli.recovery.backup import verified_backup
from quorate.cli.recovery.restore_checks import (
    NAMES_SHOWN_MAX,
    LeftOut,
    PartialRestore,
    Sources,
    check_deletes_are_known,
    check_no_bucket_returns,
    with_trace,
)
from quorate.cli.recovery.restored_properties import (
    check_kind_of_target,
    restore_indexes,
    restore_properties,
    restore_read_only,
    restore_users,
    set_after_swap,
)
from quorate.cli.recovery.write_hold import buckets_to_hold, present_conflicts, writes_held
from quorate.client.wire.protocol import Command, Safety, encode
from quorate.compat.levels import FIRST_LEVEL
from quorate.data.tables.table import DESCRIPTION_KEY
from quorate.dynamo.ring.buckets import BucketSettings
from quorate.node.pages.layout import roots_in
from quorate.node.restore.merged_backups import Source
from quorate.server.backups.object_store import ObjectStore
from quorate.server.backups.parts import Backup
from quorate.server.backups.reader import BUCKETS_LISTED_MAX, BackupReader

CONCURRENCY: Final = 8
"""The number of batches that are in flight at the same time."""


class _Job(NamedTuple):
    """Describes one restore. `source` and `target` are the bucket's old and new name, or empty for the whole
    cluster."""

    backup: Backup
    source: bytes
    target: bytes
    left_out: LeftOut
    sources: Sources
    whole: PartialRestore
    merge: bool
    incomplete: bool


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
    folder: Path | ObjectStore,
    backup_id: str | None,
    bucket: str | None,
    new_name: str | None,
    merge: bool,
    replace: bool,
    incomplete: bool,
    **how: Any,
) -> None:
    """Load a backup from SRC into a running cluster of any size, with its bucket properties and users.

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
    source, target = _buckets(bucket, new_name, merge and replace)
    backup = click.get_current_context().with_resource(verified_backup(folder, backup_id))
    _check(backup, incomplete)
    if source and source not in backup.buckets and len(backup.buckets) < BUCKETS_LISTED_MAX:
        # Fail early, before the target gets the properties of a bucket that does not exist.
        raise _no_keys(backup, source)
    _restore(backup, source, target, merge, replace, incomplete, **how)


def _restore(
    backup: Backup,
    source: bytes,
    target: bytes,
    merge: bool,
    replace: bool,
    incomplete: bool,
    accept_partial_transactions: bool,
    accept_revived_keys: bool,
    hold_writes: bool | None,
    users: bool | None,
    cluster: Cluster,
    as_json: bool,
) -> None:
    began = time.monotonic()
    members = _members(backup, cluster)
    begin = partial(_begin, backup, members, cluster)
    with ExitStack() as stack:
        empty = begin(target)
        if hold_writes or (empty and not (merge or replace)):
            stack.enter_context(writes_held(members, cluster, [target]))
            empty = begin(target)  # Check again, because a client may have written before the hold began.
        _check_empty(empty or merge or replace, target)
        states = _states(backup, members, cluster, target) if merge else []
        left_out = LeftOut(backup.newest.cluster(), states[0] if states else {}, resumes=bool(hold_writes))
        whole = PartialRestore(backup, source, target, left_out, accept_partial_transactions)
        sources = Sources(backup, [] if empty and hold_writes else states)
        job = _Job(backup, source, target, left_out, sources, whole, merge, incomplete)
        whole.check_backup()
        if merge and not (empty or accept_revived_keys):
            _check_nothing_returns(job, states, begin, resumes=bool(hold_writes))
        if merge:
            whole.check_merge(begin, holds_writes=hold_writes is not False)
        later = _properties(job, empty, begin, replace, cluster)
        if merge and hold_writes is None and (held := _buckets_to_hold(job, cluster)):
            stack.enter_context(writes_held(members, cluster, held))
            # Check again, because a client may have written before the hold began.
            whole.check_merge(begin, holds_writes=True)
        restore_indexes(backup.newest.cluster().indexes, source, target, cluster)
        added, has_users = _users(backup, empty and not source if users is None else users, cluster)
        loader = (_replace if replace else _load)(job, cluster)
    whole.check_result(loader.displaced)
    set_after_swap(later, cluster)
    if not replace:
        renew_streams(loader.tables, cluster)
    left_out.report()
    if empty or replace or hold_writes:
        restore_read_only(backup.newest.cluster().buckets, source, target, cluster)
    _report(job, loader, as_json, users=added, has_users=has_users, seconds=round(time.monotonic() - began, 1))


def _report(job: _Job, loader: _Loader, as_json: bool, **more: object) -> None:
    """Print the result, and then raise `CallerError` if any records were too large to be restored."""
    show_document({"id": job.backup.id, **loader.document(), **more}, as_json, partial(_print, not job.source))
    loader.check_sizes("so they are missing")


def _buckets(bucket: str | None, new_name: str | None, both_modes: bool) -> tuple[bytes, bytes]:
    """Check the options, and return the names of the source and target bucket. Both are empty for the whole cluster."""
    if both_modes:
        raise click.UsageError("give --merge or --replace, not both")
    if new_name is not None and bucket is None:
        raise click.UsageError("--as renames one bucket: name it with --bucket")
    source = bucket_bytes(bucket) if bucket is not None else b""
    target = bucket_bytes(new_name) if new_name is not None else source
    check_kind_of_target(source, target)
    return source, target


def _check_empty(empty: bool, target: bytes) -> None:
    if not empty:
        what = f"bucket {target.decode(errors='replace')}" if target else "the cluster"
        raise CallerError(
            f"{what} holds data already. To load old values beside it, add --bucket BUCKET --as NAME. To continue a "
            "restore that was interrupted, add --merge --hold-writes. To fill in only what is missing, add --merge. "
            "To return to the backup, add --replace"
        )


def _check_nothing_returns(job: _Job, states: list[Any], is_empty: Callable[[bytes], bool], resumes: bool) -> None:
    """Raises `CallerError` if a merge into a target that holds data could revive deleted keys."""
    backup, same_name = job.backup, job.source == job.target

    def has_keys() -> bool:
        return bool(job.target) or len(backup.buckets) >= BUCKETS_LISTED_MAX or not all(map(is_empty, backup.buckets))

    check_deletes_are_known(backup, states, same_name, time.time(), has_keys)
    if resumes and same_name:
        check_no_bucket_returns(backup, states[0], job.source)


def _users(backup: Backup, wanted: bool, cluster: Cluster) -> tuple[list[str], bool]:
    """Add the backup's users if `wanted`. Return their names, and whether the cluster now has any users."""
    with cluster.link() as link:
        added = restore_users(backup.users, link) if wanted else []
        return added, bool(link.document("KV.USERS"))


def _properties(
    job: _Job, empty: bool, is_empty: Callable[[bytes], bool], replace: bool, cluster: Cluster
) -> dict[bytes, BucketSettings]:
    """Apply the backup's bucket properties, and return those that can only be set after the swap of `--replace`."""

    def keeps_keys(bucket: bytes) -> bool:
        return not empty and not is_empty(bucket)

    with ClusterLink(*cluster) as link:
        table, new = job.backup.newest.cluster().buckets, filter(is_empty, sorted(job.backup.buckets))
        return restore_properties(table, job.source, job.target, empty, link, new, keeps_keys, replace)


def _buckets_to_hold(job: _Job, cluster: Cluster) -> list[bytes]:
    """Return the buckets that must refuse clients' writes during a merge."""
    with cluster.link() as link:
        conflicts = present_conflicts(job.backup, job.target, link)
    return buckets_to_hold(conflicts, lambda name: job.sources.had_registers(job.source or name))


def _replace(job: _Job, cluster: Cluster) -> _Loader:
    """Load the backup into a staged epoch, and make that epoch live if the load is complete."""
    with replacing(job.target, cluster) as staged:
        loader = _load(job, cluster, staged)
        loader.check_sizes("so nothing was replaced")
        renew_streams(loader.tables, cluster, staged)
    return loader


def _load(job: _Job, cluster: Cluster, staged: int = 0) -> _Loader:
    """Send the records. If that stops halfway, say how to continue."""
    backup, source = job.backup, job.source
    with closing(BackupReader(backup, source)) as reader:
        loader = _Loader(reader, job, staged)
        try:
            asyncio.run(loader.run(cluster))
        except (Unavailable, KeyboardInterrupt):
            progress = f"{loader.outcomes['restored']} keys were restored. {_how_to_continue(job)}"
            click.echo("nothing was replaced" if staged else progress, err=True)
            raise
    if source and not (loader.count or loader.too_large or job.left_out.keys):
        raise _no_keys(backup, source)
    return loader


def _no_keys(backup: Backup, bucket: bytes) -> NotFound:
    return NotFound(f"backup {backup.id} has no keys in bucket {bucket.decode(errors='replace')}")


def _how_to_continue(job: _Job) -> str:
    if job.merge:  # Do not suggest --hold-writes here: it would also load the buckets that this merge has left out.
        return "To continue, run the same command again"
    if job.backup.traces:
        return "To start again, run the same command with --replace"
    return "To continue, run the same command with --merge --hold-writes --accept-revived-keys"


def _check(backup: Backup, incomplete: bool) -> None:
    """Raise `CallerError` if the backup is unusable, or may lack acknowledged writes and not
    `incomplete`."""
    for name in dict.fromkeys([*backup.missing, *backup.problems]):
        how = "using what is readable in" if name in backup.readable else "without"
        click.echo(f"{how} the part of {name}: {backup.problems.get(name, 'it is missing')}", err=True)
    if not backup.readable:
        raise CallerError(f"backup {backup.id} has no usable part")
    uncovered, partitions = backup.uncovered()
    if uncovered and not incomplete:
        raise CallerError(
            f"acknowledged writes may be missing in {uncovered} of {partitions} partitions. Add the missing parts to "
            f"backup {backup.id}, choose another backup, or load what is there with --incomplete"
        )


def _members(backup: Backup, cluster: Cluster) -> list[dict[str, Any]]:
    """Return the cluster's members. Raises `CallerError` if its feature level is too low for this backup."""
    with cluster.link() as link:
        level = int(link.document("KV.STATUS").get("feature_level", FIRST_LEVEL))
        if level < FEATURE_LEVEL_MIN:
            raise CallerError(
                f"the cluster has feature level {level}, and this version restores into level {FEATURE_LEVEL_MIN} or "
                "above. Upgrade the cluster, or restore with the version that its nodes run"
            )
        if level < backup.feature_level:
            raise CallerError(
                f"backup {backup.id} needs feature level {backup.feature_level}, and the cluster has level {level}. "
                "Upgrade all nodes, then run `quorate level raise`"
            )
        return list(link.document("KV.RING")["members"])


def _begin(backup: Backup, members: list[dict[str, Any]], cluster: Cluster, bucket: bytes) -> bool:
    """Prepare all members for the restore, and return True if `bucket`, or the cluster, is empty. Raises
    `Unavailable`."""
    return all(state["empty"] for state in _states(backup, members, cluster, bucket))


def _states(backup: Backup, members: list[dict[str, Any]], cluster: Cluster, bucket: bytes) -> list[Any]:
    """Send `KV.RESTORE BEGIN` to every member, and return their replies. Raises `Unavailable` if one is down."""
    epoch = max(part.epochs for part in backup.readable.values())
    states = []
    for member in members:
        try:
            states.append(cluster.at(member).document("KV.RESTORE", "BEGIN", epoch, *([bucket] if bucket else [])))
        except Unavailable as error:
            advice = "A restore needs all nodes: start it, or remove it from the cluster"
            raise Unavailable(f"{member['name']}: {error}. {advice}") from None
    return states


class _Loader:
    def __init__(self, reader: BackupReader, job: _Job, staged: int) -> None:
        self._untraced = job.backup.untraced
        self._left_out = job.left_out
        self._kind_of = lru_cache(BUCKETS_LISTED_MAX)(
            lambda bucket: (job.sources.of(bucket, job.target or bucket), job.whole.must_be_whole(bucket))
        )
        self._staged = staged
        self.reader = reader
        self.count = 0
        """The number of records that the cluster has stored."""
        self.outcomes: Counter[str] = Counter()
        """The number of keys for each outcome that the nodes report, such as "restored" or "written_since"."""
        self.displaced = 0
        """The number of keys in transactional buckets that kept another value than the backup's."""
        self.too_large = 0
        self._incomplete = job.incomplete
        self.tables: list[bytes] = []
        """The loaded buckets that may hold a DynamoDB table."""
        self._target = job.target
        self._patience = Patience()
        self._began = time.monotonic()
        self._partition = 0

    def document(self) -> dict[str, int]:
        return {
            "keys": self.outcomes["restored"],
            **{name: self.outcomes[name] for name in ("tombstones", "deleted_since", "written_since")},
            "damaged_copies": self.reader.damaged,
            "too_large": self.too_large,
            "left_out": self._left_out.keys,
        }

    def check_sizes(self, consequence: str) -> None:
        """Raises `CallerError` if records were too large, unless the operator accepts missing writes."""
        if self.too_large and not self._incomplete:
            raise CallerError(
                f"{self.too_large} records are too large to be restored, {consequence}. Choose another backup, or "
                "add --incomplete to do without them"
            )

    async def run(self, cluster: Cluster) -> None:
        """Send all records to the cluster. Raises `Unavailable` if the cluster stays unavailable."""
        batches = self._batches()
        with progress_bar(self.reader.partitions, time_left=True) as show_bar:

            async def work() -> None:
                for commands, count, must_be_whole in batches:
                    for command, bucket in commands:
                        send = partial(access.calls.execute, command, bucket, REQUEST_TIMEOUT_MAX_MS)
                        outcomes = json.loads(await self._patience.call(send))
                        self.outcomes.update(outcomes)
                        self.displaced += outcomes.get("written_since", 0) if must_be_whole else 0
                    self.count += count
                    rate = self.count / max(0.001, time.monotonic() - self._began)
                    show_bar(self._partition, f"{self.count} keys, {rate:.0f}/s")

            async with ClusterAccess(*cluster, self._patience.attempt_ms) as access:
                await asyncio.gather(*(work() for _ in range(CONCURRENCY)))

    def _batches(self) -> Iterator[tuple[Iterable[tuple[Command, bytes]], int, bool]]:
        """Yield each batch: its commands with their buckets, its number of records, and whether its bucket is
        transactional."""
        batches = {(one, whole): _Batch(self._action(one)) for one in (None, *Source) for whole in (False, True)}
        for stored_key, stored in self.reader.records():
            self._partition, bucket, key = split_storage_key(stored_key)
            if self._left_out.skips(bucket, self._target or bucket):
                continue
            name = canonical_name(self._target or bucket, key)
            body = with_trace(stored) if bucket in self._untraced else stored
            source, whole = kind = self._kind_of(bucket)
            if key == DESCRIPTION_KEY:
                self.tables.append(self._target or bucket)
            if len(body) > RESTORE_RECORD_BYTES_MAX:
                self.too_large += 1
                if self.too_large <= NAMES_SHOWN_MAX:
                    click.echo(f"key {printable(name)} is too large to be restored: {len(body)} bytes", err=True)
            elif roots_in(body):
                yield _with_pages(self._action(source), name, self.reader.pages(body), body), 1, whole
            else:
                batch = batches[kind]
                if not batch.has_room(body):
                    yield [batch.command()], batch.count, whole
                    batch = batches[kind] = _Batch(self._action(source))
                batch.add(name, body)
        yield from (([batch.command()], batch.count, whole) for (_, whole), batch in batches.items() if batch.count)

    def _action(self, source: Source | None) -> list[bytes]:
        if self._staged:
            return [b"STAGED", b"%d" % self._staged]
        return [b"RECORDS"] if source is None else [b"MERGE", source.value]


class _Batch:
    """Collects the records or pages for one KV.RESTORE command."""

    def __init__(self, action: list[bytes]) -> None:
        self._action = action
        self.count = 0
        self._arguments: list[bytes] = []
        self._size = 0

    def has_room(self, body: bytes) -> bool:
        fits = self._size + len(body) <= RESTORE_BATCH_BYTES_MAX and self.count < RESTORE_BATCH_RECORDS_MAX
        return fits or not self.count

    def add(self, name: bytes, body: bytes) -> None:
        self._arguments += [name, body]
        self._size += len(body)
        self.count += 1

    def command(self, safety: Safety = Safety.READ) -> tuple[Command, bytes]:
        """Return the command and its bucket. It is routed by its first key, whose replicas most of the batch shares."""
        first, payload = self._arguments[0], encode(b"KV.RESTORE", *self._action, *self._arguments)
        return Command("KV.RESTORE", payload, bytes, safety, slot_of_name(first)), split_name(first)[0]


def _with_pages(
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


def _print(is_whole: bool, document: dict[str, Any]) -> None:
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
