"""Restores whole buckets: reads all parts of a backup as one sorted stream, and sends each key's merged record.

| mode | target | records go to | buckets that refuse clients |
|---|---|---|---|
| load | empty | a staged epoch | all |
| replace | any | a staged epoch | the empty ones |
| merge | any | the live epoch, where later writes and deletes win | those with `conflicts=none` |

The ring lists the restore until it has finished (`unfinished`). A replacement that refuses no client needs no entry,
because its interruption changes nothing.
"""

import asyncio
import time
from collections import deque
from collections.abc import Iterator
from contextlib import closing, nullcontext
from dataclasses import dataclass
from functools import lru_cache, partial
from typing import Final

import click
import msgspec

from quorate.base.errors import CallerError, Unavailable
from quorate.base.feature_level import LEVEL_0_18
from quorate.base.keyspace import ALL_BUCKETS
from quorate.base.limits import REQUEST_TIMEOUT_MAX_MS
from quorate.base.plain_text import keys_text, printable
from quorate.cli.common.data_loss import warn_and_confirm
from quorate.cli.connections.bucket_sizes import fetch_sizes, losses_in_bucket, losses_of_kept_keys
from quorate.cli.connections.cluster_link import ClusterLink
from quorate.cli.connections.link import Link
from quorate.cli.connections.size_limits import warn_about_limits
from quorate.cli.connections.undos import fetch_undos
from quorate.cli.data.bucket_epochs import staged_replacement
from quorate.cli.import_export.table_rows import renew_streams
from quorate.cli.output.tables import show_document, show_line, show_message
from quorate.cli.recovery.record_loader import RecordLoader, Route, staged_route
from quorate.cli.recovery.restore_checks import (
    MergeSources,
    PartialTransactionChecks,
    SkippedBuckets,
    check_feature_level,
    check_tombstones_are_kept,
    fetch_conflict_modes,
    loading_during_merge,
    report_revived_buckets,
    run_checks,
)
from quorate.cli.recovery.restored_properties import (
    restore_indexes,
    restore_properties,
    restore_read_only,
    restore_users,
    set_after_swap,
)
from quorate.cli.recovery.restored_settings import restore_settings
from quorate.cli.recovery.saved_keys import ExpiredKeys
from quorate.cli.recovery.sources import Destination, States
from quorate.cli.recovery.table_copies import without_table_ttl
from quorate.cli.recovery.unfinished import ListedRestore, restore_of
from quorate.dynamo.ring.buckets import BucketSettings
from quorate.interface.calls.access import ListUsers
from quorate.interface.calls.reports import ShowRing, ShowStatus
from quorate.interface.calls.restores import BeginRestore, RestoreTarget
from quorate.metadata.bucket_epochs import Restore
from quorate.metadata.default_settings import buckets_to_restore
from quorate.metadata.table_names import BUCKET_PREFIX
from quorate.server.backups.parts import Backup
from quorate.server.backups.reader import BUCKETS_LISTED_MAX, BackupReader

_LOSSES_SHOWN_MAX: Final = 100


class _LoadedBucket(msgspec.Struct, frozen=True):
    bucket: str
    keys: int
    expired: int
    left_out: str


class _Result(msgspec.Struct, frozen=True):
    id: str
    keys: int
    expired: int
    tombstones: int
    deleted_since: int
    written_since: int
    damaged_copies: int
    too_large: int
    left_out: int
    users: list[str]
    has_users: bool
    seconds: float


@dataclass
class BucketRestore:
    """One restore with its options. `buckets` is `[ALL_BUCKETS]` for the whole cluster. Only one bucket can get a
    `new_name`. `command` is the shell command that repeats the restore."""

    destination: Destination
    states: States
    buckets: list[bytes]
    new_name: bytes
    command: str
    merge: bool
    replace: bool
    expired_ttl_s: int | None
    accept_partial_transactions: bool
    accept_revived_keys: bool
    users: bool | None
    as_json: bool
    dry_run: bool
    yes: bool

    def __post_init__(self) -> None:
        self.backup = self.states.saved
        self.cluster = self.destination.cluster
        self._expired = ExpiredKeys(self.backup, self.expired_ttl_s, self.destination.clock.now_ms)

    def run(self) -> bool:
        """Return False if keys were left out."""
        self._targets = {source: self.new_name or source for source in self.buckets}
        self._is_whole = self.buckets == [ALL_BUCKETS]
        self._read_cluster()
        self._is_empty_by_source = {source: self._is_empty(target) for source, target in self._targets.items()}
        self._check_targets()
        self._check_level()
        if self.replace:
            self._restore_properties(only_checks=True)
        warn_about_limits(self.cluster, [self.new_name] if self.new_name else self.backup.buckets)
        with self.cluster.link() as link:
            losses = list(self._describe_losses(link))
        warn_and_confirm(losses, self.yes or self.dry_run, self.as_json)
        if not self.dry_run:
            return self._restore()
        with closing(BackupReader(self.backup, *self.buckets)) as reader:
            deque(self._expired.handle(reader.records()), maxlen=0)
        revives = self.expired_ttl_s is not None
        loaded = [
            _LoadedBucket(
                printable(self.new_name or one),
                self.backup.keys_by_bucket.get(one, 0) + (self._expired.counts[one] if revives else 0),
                0 if revives else self._expired.counts[one],
                self.left_out.reason(one, self.new_name or one),
            )
            for one in sorted(self.backup.buckets)
        ]
        plan = {"id": self.backup.id, "dry_run": True, "buckets": loaded, "warnings": losses}
        show_document(plan, self.as_json, lambda _: _print_plan(self.backup.title, loaded))
        return True

    def _restore(self) -> bool:
        backup = self.backup
        cluster = self.cluster
        began = time.monotonic()
        listed = self._start()
        with listed.finishing() if listed else nullcontext():
            if listed:
                self._check_again(listed)
            empty = all(self._is_empty_by_source.values())
            # Settings such as `maxmemory` could harm the keys that clients use until the swap.
            settings_wait = self.replace and not empty
            later = self._restore_properties()
            for source, target in self._targets.items():
                restore_indexes(backup.newest.cluster().indexes, source, target, cluster)
            with cluster.link() as link:
                adds_users = empty and self._is_whole if self.users is None else self.users
                added = restore_users(backup.users, link) if adds_users else []
                present_users = link.call(ListUsers())
            loader = self._merge() if self.merge else self._load_staged(listed)
            if not settings_wait:
                self._restore_settings(empty)
        if self.merge:  # A table's description can be read only when the table serves.
            renew_streams(loader.tables, cluster)
        if settings_wait:
            set_after_swap(later, cluster)
            self._restore_settings(True)
        self.left_out.report()
        if self._is_whole and (skipped := ", ".join(sorted(backup.users.keys() - present_users))):
            click.echo(printable(f"users not restored: {skipped}. --users adds them"), err=True)
        totals = loader.totals
        result = _Result(
            backup.id,
            keys=totals.restored,
            expired=self._expired.counts.total() if self.expired_ttl_s is None else 0,
            tombstones=totals.tombstones,
            deleted_since=totals.deleted_since,
            written_since=totals.written_since,
            damaged_copies=loader.reader.damaged,
            too_large=loader.too_large,
            left_out=loader.skipped,
            users=added,
            has_users=bool(present_users),
            seconds=round(time.monotonic() - began, 1),
        )
        show_document(result, self.as_json, partial(_print_restore_result, backup.title, self._is_whole))
        return not (loader.too_large or loader.skipped)

    def _describe_losses(self, link: Link) -> Iterator[str]:
        backup, revives = self.backup, self.expired_ttl_s is not None
        if self.replace and self._is_whole:
            yield from _losses_in_cluster(backup, link, revives)
        elif self.replace:
            for source, target in self._targets.items():
                yield from losses_in_bucket(link, target, _describe_replacement(backup, source, revives))

    def _read_cluster(self) -> None:
        """Raises `CallerError` if the cluster's feature level is too low for this backup."""
        with self.cluster.link() as link:
            status = link.call(ShowStatus())
            self._members = link.call(ShowRing()).members
        check_feature_level(self.backup, status.feature_level)
        self._can_be_listed = status.feature_level >= LEVEL_0_18
        self._superseded = restore_of(self._targets.values(), status.restores)

    def _check_level(self) -> None:
        if not (self._can_be_listed or self.replace) and self._loading_buckets():
            raise CallerError(
                f"nothing was restored: below feature level {LEVEL_0_18}, clients would find keys missing during this "
                "restore. Upgrade all nodes, and run `quorate level raise`. Or stop the clients, and use --replace"
            )

    def _start(self) -> ListedRestore | None:
        """List the restore in the ring, if it needs that, and the feature level allows it."""
        loading = self._loading_buckets()
        if not self._can_be_listed or (self.replace and not loading and self._superseded is None):
            return None
        mode: Final = "merge" if self.merge else "replace" if self.replace else "load"
        return ListedRestore(Restore(mode, tuple(self._targets.values()), tuple(loading), self.command), self.cluster)

    def _restore_settings(self, applies: bool) -> None:
        """Apply the settings that would hinder the load. Unless it `applies`, only report those of used buckets."""
        backed_up = self.backup.newest.cluster()
        for source, target in self._targets.items():
            is_applied = applies or self._is_empty_by_source[source]
            restore_read_only(backed_up.buckets, source, target, self.cluster, is_applied)
        if self._is_whole:
            with self.cluster.link(patience_ms=REQUEST_TIMEOUT_MAX_MS) as link:
                restore_settings(backed_up, link, applies)

    def _prepare_members(self, bucket: bytes) -> list[RestoreTarget]:
        """Prepare every member for the restore, and return their replies. Raises `Unavailable` if one is down. A dry
        run needs only some."""
        epoch = 0 if self.dry_run else max(part.epochs for part in self.backup.readable.values())
        states = []
        for member in self._members:
            try:
                states.append(self.cluster.at(member).call(BeginRestore(epoch, bucket)))
            except Unavailable as error:
                advice = "A restore needs all nodes: start it, or remove it from the cluster"
                if not self.dry_run or len(self._members) == 1:
                    raise Unavailable(f"{member.name}: {error}. {advice}") from None
                show_message(f"warning: {member.name}: {error}. {advice}", err=True)
                self._members = [one for one in self._members if one is not member]
        return states

    def _is_empty(self, bucket: bytes) -> bool:
        return all(state.empty for state in self._prepare_members(bucket))

    def _check_again(self, listed: ListedRestore) -> None:
        """Repeat the checks, because a client may have written to an empty bucket before the restore started."""
        before = self._is_empty_by_source
        self._is_empty_by_source = {source: self._is_empty(target) for source, target in self._targets.items()}
        try:
            if self._is_empty_by_source != before:
                self._check_targets()
            elif self.merge:
                self._check_merge()
        except CallerError:
            if self._superseded is None:
                listed.abort()
            raise

    def _check_targets(self) -> None:
        """Decide which buckets to load, and how. Refuse if deleted keys could return, or transactions be split."""
        backup = self.backup
        states = self._prepare_members(self._targets[self.buckets[0]]) if self.merge else []
        self.left_out = SkippedBuckets(backup.newest.cluster(), states[0] if states else None)
        self.sources = MergeSources(backup, states)
        revivals = [partial(self._check_revived_keys, *pair) for pair in self._targets.items()] if self.merge else []
        coverage = partial(self.destination.check_coverage, self.states)
        run_checks(coverage, self._check_emptiness, *revivals, self._check_transactions)

    def _check_emptiness(self) -> None:
        used = [target for source, target in self._targets.items() if not self._is_empty_by_source[source]]
        if used and not (self.merge or self.replace):
            what = f"bucket {used[0].decode(errors='replace')}" if used[0] else "the cluster"
            raise CallerError(
                f"{what} already holds data. To restore into another bucket, add --bucket BUCKET --as NAME. To fill "
                "in only what is missing, add --merge. To return to the backup, add --replace"
            )

    def _check_transactions(self) -> None:
        self.whole = PartialTransactionChecks(
            self.backup, self.new_name, self.left_out, self.accept_partial_transactions
        )
        self.whole.check_backup()
        if self.merge:
            self._check_merge()

    def _check_merge(self) -> None:
        """An unfinished run of this command has passed the check, and no client has written those buckets since."""
        if self._superseded is None or self._superseded.finish_command != self.command:
            self.whole.check_merge(self._is_empty)

    def _check_revived_keys(self, source: bytes, target: bytes) -> None:
        backup = self.backup
        states, now_s = self._prepare_members(target), self.destination.clock.now_s()
        if self.accept_revived_keys and source == target:
            named = [source] if source else sorted(backup.buckets)
            loaded = [one for one in named if not self.left_out.reason(one, one)]
            report_revived_buckets(backup, states[0], loaded, now_s, self._is_empty)
        elif not (self.accept_revived_keys or self._is_empty_by_source[source]):
            self.left_out.outlived |= check_tombstones_are_kept(
                backup, states, source == target, now_s, self._target_has_keys
            )

    def _target_has_keys(self) -> bool:
        buckets = self.backup.buckets
        return not self._is_whole or len(buckets) >= BUCKETS_LISTED_MAX or not all(map(self._is_empty, buckets))

    def _restore_properties(self, only_checks: bool = False) -> dict[bytes, BucketSettings]:
        """Apply the backup's bucket properties, and return those that can only be set after the swap of `--replace`."""

        def keeps_keys(bucket: bytes) -> bool:
            return not (all(self._is_empty_by_source.values()) or self._is_empty(bucket))

        table = buckets_to_restore(self.backup.newest.cluster())
        new = filter(self._is_empty, sorted(self.backup.buckets))
        later: dict[bytes, BucketSettings] = {}
        with ClusterLink(*self.cluster) as link:
            for source, target in self._targets.items():
                empty = self._is_empty_by_source[source]
                later |= restore_properties(
                    table, source, target, empty, link, new, keeps_keys, self.replace, only_checks
                )
        return later

    def _loading_buckets(self) -> list[bytes]:
        if not self.merge:
            return [target for source, target in self._targets.items() if self._is_empty_by_source[source]]
        with self.cluster.link() as link:
            conflicts = fetch_conflict_modes(self.backup, self.new_name, link)
        renamed = self.buckets[0] if self.new_name else b""
        return loading_during_merge(conflicts, lambda name: self.sources.had_consensus_keys(renamed or name))

    def _merge(self) -> RecordLoader:
        loader = self._load()
        self.whole.check_result(loader.displaced)
        return loader

    def _load_staged(self, listed: ListedRestore | None) -> RecordLoader:
        """Load the backup into staged epochs. They become live when `listed` finishes, or without it immediately."""
        staging = nullcontext(listed.stage()) if listed else staged_replacement(self._targets.values(), self.cluster)
        with staging as staged:
            try:
                loader = self._load(staged)
            except Unavailable, KeyboardInterrupt:
                if listed is None:
                    show_message("nothing was replaced", err=True)
                raise
            if self.replace and not self.destination.accepts_incomplete:
                loader.check_sizes()
            for table in loader.tables:
                renew_streams([table], self.cluster, staged.get(table) or staged[ALL_BUCKETS])
        return loader

    def _load(self, staged: dict[bytes, int] | None = None) -> RecordLoader:
        """Send the records to the `staged` epochs, or else merge them."""

        @lru_cache(BUCKETS_LISTED_MAX)
        def choose_route(bucket: bytes) -> Route:
            target = self.new_name or bucket
            if staged:
                return staged_route(target, staged.get(target) or staged[ALL_BUCKETS])
            return Route(target, self.sources.of(bucket, target), self.whole.must_be_whole(bucket))

        def route_of(bucket: bytes) -> Route | None:
            return None if self.left_out.skips(bucket, self.new_name or bucket) else choose_route(bucket)

        with closing(BackupReader(self.backup, *self.buckets)) as reader:
            loader = RecordLoader(self.backup, reader, route_of)
            records = self._expired.handle(reader.records())
            if self.new_name.startswith(BUCKET_PREFIX):
                records = without_table_ttl(records)
            asyncio.run(loader.run(self.cluster, records, self.backup.records))
        return loader


def _describe_replacement(backup: Backup, bucket: bytes, revives: bool) -> str:
    if revives and bucket in backup.buckets:  # The count leaves out expired keys.
        return f"It will have only the keys of {backup.title}, including those that have expired since"
    if keys := backup.keys_by_bucket.get(bucket):
        return f"It will have only the {keys_text(keys)} of {backup.title}"
    if len(backup.buckets) >= BUCKETS_LISTED_MAX:
        return f"Those of {backup.title}, if any, replace them"
    return f"It will be EMPTY, because {backup.title} has none"


def _losses_in_cluster(backup: Backup, link: Link, revives: bool) -> Iterator[str]:
    """Describe the buckets that lose their keys, beginning with those that the backup lacks."""
    sizes, is_complete = fetch_sizes(link)
    names = sorted(sizes, key=lambda name: (name.encode() in backup.keys_by_bucket, -sizes[name].keys, name))
    for name in names[:_LOSSES_SHOWN_MAX]:
        yield f"bucket '{name}' has {sizes[name]}. {_describe_replacement(backup, name.encode(), revives)}"
    if others := names[_LOSSES_SHOWN_MAX:]:
        yield f"{len(others)} more buckets have {sum(sizes[name].keys for name in others)} keys"
    if not is_complete:
        yield "some partitions could not be counted, so more buckets may have keys"
    yield from losses_of_kept_keys(link, ALL_BUCKETS)
    if undos := fetch_undos(link):
        yield f"no earlier flush or deletion can be undone afterwards. `quorate bucket list --undo` shows {len(undos)}"
    if names or not is_complete:
        yield "this replaces ALL buckets. To replace only some, name them with --bucket"


def _print_plan(title: str, loaded: list[_LoadedBucket]) -> None:
    for one in loaded:
        effect = f"would be left out: {one.left_out}" if one.left_out else f"would load {keys_text(one.keys)}"
        show_message(f"{one.bucket}: {effect}" + (f". {one.expired:,} have expired since" if one.expired else ""))
    click.echo(f"dry run with {title}: nothing was changed")


def _print_restore_result(title: str, is_whole: bool, document: _Result) -> None:
    show_message(f"restored {document.keys} keys of {title} in {document.seconds} s")
    if document.expired:
        show_message(f"{document.expired} keys have expired since. --expired-ttl restores them")
    if document.deleted_since:
        show_message(f"{document.deleted_since} keys were deleted after the backup, and stay deleted")
    if document.written_since:
        show_message(f"{document.written_since} keys have been written in the cluster, and keep those values")
    if document.deleted_since or document.written_since:
        show_line("To get their old values, restore with --key, or with --bucket BUCKET --as NAME.")
    if document.damaged_copies:
        show_message(f"{document.damaged_copies} damaged records or blocks were left out")
    if document.too_large:
        show_message(f"{document.too_large} records are too large to be restored")
    if document.users:
        show_line(f"added users: {', '.join(document.users)}")
    elif is_whole and not document.has_users:
        show_line("This cluster has no users. Add them with `quorate user set`.")
