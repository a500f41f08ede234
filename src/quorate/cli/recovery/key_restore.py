"""`restore --key` and `--written-between`: return some keys to the backup, while clients use the others.

`key_plan` finds the keys. Their records go to a staged epoch, from which the nodes copy them
(`data.types.restored_keys`).
A restored key has a new write, outside the window, so repeating an interrupted command continues it.
"""

from __future__ import annotations

import asyncio
import sqlite3
import time
from collections import Counter
from collections.abc import Iterable, Iterator
from contextlib import closing, contextmanager, nullcontext, suppress
from dataclasses import dataclass, field
from functools import partial
from itertools import islice
from typing import Final

import click
import msgspec

from quorate.base.errors import CallerError, QuorateError
from quorate.base.keyspace import TOKEN_BUCKET, canonical_name, slot_of_name, split_storage_key
from quorate.base.limits import REQUEST_TIMEOUT_MAX_MS
from quorate.base.plain_text import printable, printable_line
from quorate.cli.common.data_loss import warn_and_confirm
from quorate.cli.common.retry import RetryWindow
from quorate.cli.connections.bucket_names import may_hold_keys
from quorate.cli.connections.cluster_link import ClusterLink
from quorate.cli.connections.link import Cluster, Link
from quorate.cli.connections.undos import keys_text
from quorate.cli.exit_codes import NotFound
from quorate.cli.import_export.bulk_client import ClusterAccess
from quorate.cli.import_export.table_rows import TableTarget
from quorate.cli.output.jobs import local_job
from quorate.cli.output.tables import duration_text, show_document, show_message
from quorate.cli.recovery.key_plan import Action, KeyPlan, in_batches
from quorate.cli.recovery.other_regions import OtherRegions
from quorate.cli.recovery.record_loader import CONCURRENT_BATCHES, RecordLoader, staged_route
from quorate.cli.recovery.restore_checks import NAMES_SHOWN_MAX, half_applied_error, has_tombstones_since
from quorate.cli.recovery.restored_properties import restore_properties
from quorate.cli.recovery.time_window import TimeWindow
from quorate.client.wire.protocol import Command, Safety, encode
from quorate.dynamo.ring.buckets import read_only_message
from quorate.interface.calls.buckets import CancelEpoch, ShowBucket, StageEpoch
from quorate.interface.calls.restores import BeginRestore, CopyKeys, DeleteKeys
from quorate.metadata.default_settings import buckets_to_restore
from quorate.metadata.table_names import BUCKET_PREFIX
from quorate.server.backups.parts import Backup
from quorate.server.backups.reader import BackupReader
from quorate.values.intent_types import KeyName

_Commands = Iterator[tuple[Command, list[bytes]]]
_COPIES: Final[tuple[Action, ...]] = ("overwrite", "recreate")
_CHANGES: Final[tuple[Action, ...]] = (*_COPIES, "delete")
_REASONS_BY_OUTCOME: Final = {
    "written_since": "it was written during the restore, and keeps that value",
    "missing": "its old value has just expired, or could not be loaded",
}


class _BucketPlan(msgspec.Struct, frozen=True):
    """The number of a bucket's keys for each `Action`, and the first names of those that change."""

    bucket: str
    examples: dict[Action, list[str]]
    short_grace_s: int | None
    overwrite: int
    recreate: int
    delete: int
    undated: int
    gone_later: int
    in_backup: int
    other_ttl: int


class _Result(msgspec.Struct, frozen=True):
    id: str
    buckets: list[_BucketPlan]
    seconds: float
    keys: int
    deleted: int
    written_since: int
    missing: int


@dataclass
class KeyRestore:
    """One restore of `keys`, or else of the keys in the backup's selected buckets that were written in `window`."""

    backup: Backup
    keys: tuple[KeyName, ...]
    window: TimeWindow | None
    new_name: bytes
    with_ttls: bool
    accept_partial_transactions: bool
    dry_run: bool
    yes: bool
    cluster: Cluster
    as_json: bool
    _outcomes: Counter[str] = field(default_factory=Counter)

    def run(self) -> None:
        self._plan = KeyPlan(self.with_ttls)
        try:
            with closing(self._plan), self.cluster.link(patience_ms=REQUEST_TIMEOUT_MAX_MS) as link:
                self._plan_and_restore(link)
        except sqlite3.Error as error:
            raise CallerError(f"cannot store the list of keys: {error}. Set TMPDIR to a larger folder") from None

    def _plan_and_restore(self, link: Link) -> None:

        plans = {source: self._plan_bucket(link, source) for source in sorted(self.backup.buckets - {TOKEN_BUCKET})}
        for bucket, key in self.keys:
            if not self._plan.action_of(self.new_name or bucket, key):
                others_shown = "the history's window" if self.backup.moment else "the other backups"
                raise NotFound(
                    f"nothing was restored: {self.backup.title} has no key '{printable(key)}' in bucket "
                    f"'{printable(bucket)}', or the key has expired. `quorate backup list` shows {others_shown}"
                )
        changed = [source for source, plan in plans.items() if plan.overwrite or plan.recreate or plan.delete]
        warnings = [text for plan in plans.values() for text in self._describe(plan)]
        others = {one: OtherRegions(self.cluster, link, self.new_name or one) for one in changed if self.window}
        warnings += [text for one in others.values() for text in one.warnings()]
        if self.dry_run:
            result = {"id": self.backup.id, "buckets": list(plans.values()), "dry_run": True}
            show_document(result, self.as_json, lambda _: _print_plan(self.backup.title, plans.values()))
        warnings += self._check_transactions(link, changed)
        warn_and_confirm(warnings, self.yes or self.dry_run or not changed, self.as_json)
        if self.dry_run:
            return
        began = time.monotonic()
        try:
            for source in changed:
                self._restore_bucket(link, source, others.get(source))
        except (QuorateError, KeyboardInterrupt):
            advice = "To continue, run the same command again"
            if self.window:  # Times such as `now` would have moved.
                advice += f", with --written-between {self.window.start_ms / 1000} {self.window.end_ms / 1000}"
            show_message(f"Only some keys may be restored. {advice}", err=True)
            raise
        counts = (self._outcomes[name] for name in ("restored", "deleted", *_REASONS_BY_OUTCOME))
        done = _Result(self.backup.id, list(plans.values()), round(time.monotonic() - began, 1), *counts)
        show_document(done, self.as_json, partial(_print_result, self.backup.title))
        if left := done.missing + sum(plan.undated for plan in plans.values()):
            raise CallerError(f"{left} keys were not restored: see the warnings")

    def _open_reader(self, source: bytes) -> closing[BackupReader]:
        return closing(BackupReader(self.backup, source, keys=[one for one in self.keys if one[0] == source]))

    def _plan_bucket(self, link: Link, source: bytes) -> _BucketPlan:
        """Add the keys of `source` to the plan, and return their numbers and the first names."""
        bucket = self.new_name or source
        with self._open_reader(source) as reader:
            if self.window is None:
                self._plan.add_records(link, bucket, reader.records())
            else:
                is_table = bucket.startswith(BUCKET_PREFIX)
                prefix = TableTarget(bucket, self.cluster).prefix_to_restore() if is_table else b""
                self._plan.add_window(link, bucket, prefix, reader.records(), self.window)
        counts = self._plan.counts(bucket)
        if any(counts[action] for action in _CHANGES) and link.call(ShowBucket(bucket)).read_only:
            raise CallerError(read_only_message(bucket))
        short_grace_s = None
        if self.window is not None:
            state = link.call(BeginRestore(0, bucket))
            age_ms = 1000 * time.time() - self.window.start_ms
            short_grace_s = state.grace_ms // 1000 if age_ms > state.grace_ms else None
            if counts["undated"] and has_tombstones_since(self.backup, state, bucket, age_ms):
                del counts["undated"]
        examples = {
            action: [printable_line(key) for key, _ in islice(self._plan.keys(bucket, action), NAMES_SHOWN_MAX)]
            for action in _CHANGES
        }
        reported: tuple[Action, ...] = (*_CHANGES, "undated", "gone_later", "in_backup", "other_ttl")
        return _BucketPlan(
            printable(bucket), examples, short_grace_s, **{action: counts[action] for action in reported}
        )

    def _describe(self, plan: _BucketPlan) -> Iterator[str]:
        subject = f"bucket '{plan.bucket}':"
        when = f" last written {self.window}" if self.window else ""
        if count := plan.overwrite:
            also = ", or with another TTL," if self.with_ttls else ""
            yield f"{subject} {keys_text(count)}{when}{also} will lose all writes since {self.backup.title}"
        if count := plan.delete:
            yield f"{subject} {keys_text(count)}{when} will be deleted, being absent from {self.backup.title}"
        if count := plan.in_backup:
            yield f"{subject} {keys_text(count)}{when} will not change, because the backup has the same write"
        if count := plan.other_ttl:
            yield (
                f"{subject} {keys_text(count)} got another TTL, expired early or were evicted since the backup, at an "
                "unknown time. To restore them too, add --with-ttls"
            )
        if plan.gone_later:
            yield (
                f"{subject} {plan.gone_later} keys were deleted or found expired after TO, and stay deleted. "
                "If they had a wrong TTL, run the command again with a later TO, or use --key"
            )
        if plan.short_grace_s is not None:
            effect = "" if plan.undated else ". No key of the backup is affected so far"
            yield (
                f"{subject} its `grace` of {duration_text(plan.short_grace_s)} does not reach back to FROM. Nodes "
                f"forget older deletes, which this restore then cannot undo{effect}"
            )
        if plan.undated:
            yield (
                f"{subject} {plan.undated} keys stay deleted, because the time of their deletion is unknown, as "
                "after a flush or after `grace`. Use `quorate bucket rollback`, --key or --replace"
            )

    def _check_transactions(self, link: Link, buckets: list[bytes]) -> list[str]:
        """Refuse to load a part of a transaction, or to undo a part of one by time. Return any warnings."""
        if self.accept_partial_transactions or self.new_name:
            return []
        traced = [one for one in buckets if one in self.backup.traces or link.command("KV.SNAPSHOT", one, "TRACED")]
        if torn := [one for one in traced if self.window or one in self.backup.traces]:
            raise half_applied_error(torn, "Their other keys would keep their values", "replace whole buckets")
        return [f"bucket '{printable(one)}' has had transactions, whose other keys stay as they are" for one in traced]

    def _restore_bucket(self, link: Link, source: bytes, others: OtherRegions | None) -> None:
        bucket = self.new_name or source
        if bucket != source and not may_hold_keys(link, bucket):
            with ClusterLink(*self.cluster) as members:
                restore_properties(buckets_to_restore(self.backup.newest.cluster()), source, bucket, True, members)
        counts = self._plan.counts(bucket)
        with _staged_epoch(link, bucket) as staged, self._open_reader(source) as reader:
            loader = RecordLoader(self.backup, reader, lambda _: staged_route(bucket, staged))
            records = (
                one for one in reader.records() if self._plan.action_of(bucket, split_storage_key(one[0])[2]) in _COPIES
            )
            region = others.home if others else None
            asyncio.run(loader.run(self.cluster, records, sum(counts[action] for action in _COPIES), region))
            with others.writes_refused() if others else nullcontext():
                commands = self._commands(bucket, staged, others)
                asyncio.run(self._write_keys(bucket, commands, sum(counts[action] for action in _CHANGES), region))

    def _commands(self, bucket: bytes, staged: int, others: OtherRegions | None) -> _Commands:
        for action in reversed(_CHANGES):  # Deletes come first, to make room in a full bucket.
            for batch in in_batches(self._plan.keys(bucket, action)):
                newer = others.written_later(dict(batch)) if others else set()
                for key in newer:
                    self._note_outcome(bucket, key, "written_since")
                pairs = [(key, written if self.window else None) for key, written in batch if key not in newer]
                call = DeleteKeys(bucket, pairs) if action == "delete" else CopyKeys(bucket, staged, pairs)
                slot = slot_of_name(canonical_name(bucket, batch[0][0]))
                yield Command("KV.RESTORE", encode(*call.words()), list, Safety.ONCE, slot), [key for key, _ in pairs]

    def _note_outcome(self, bucket: bytes, key: bytes, outcome: str) -> None:
        self._outcomes[outcome] += 1
        if outcome in _REASONS_BY_OUTCOME and self._outcomes[outcome] <= NAMES_SHOWN_MAX:
            name = printable_line(canonical_name(bucket, key))
            show_message(f"warning: key {name}: {_REASONS_BY_OUTCOME[outcome]}", err=True)

    async def _write_keys(self, bucket: bytes, commands: _Commands, total: int, region: str | None) -> None:
        retries = RetryWindow()
        before = self._outcomes.total()

        async def work() -> None:
            for command, keys in commands:
                outcomes = await retries.call(partial(access.calls.execute, command, bucket, REQUEST_TIMEOUT_MAX_MS))
                for key, outcome in zip(keys, map(bytes.decode, outcomes), strict=True):
                    self._note_outcome(bucket, key, outcome)
                show(self._outcomes.total() - before, total)

        with local_job("written", "records") as show:
            async with ClusterAccess(*self.cluster, retries.attempt_ms, region) as access:
                await asyncio.gather(*(work() for _ in range(CONCURRENT_BATCHES)))


@contextmanager
def _staged_epoch(link: Link, bucket: bytes) -> Iterator[int]:
    # FORCE is safe, because this epoch never becomes live.
    staged = link.call(StageEpoch(bucket, force=True)).staged or 0
    try:
        yield staged
    finally:
        with suppress(QuorateError):  # If this fails, the next load drops the epoch.
            link.call(CancelEpoch(bucket, staged))


def _print_plan(title: str, plans: Iterable[_BucketPlan]) -> None:
    for plan in plans:
        for action, count in zip(_CHANGES, (plan.overwrite, plan.recreate, plan.delete), strict=True):
            names = plan.examples[action]
            shown = ", ".join(names + ["…"] * (count > len(names)))
            click.echo(f"{plan.bucket}: would {action} {keys_text(count)}{shown and ': '}{shown}")
    click.echo(f"dry run with {title}: nothing was changed")


def _print_result(title: str, document: _Result) -> None:
    click.echo(f"restored {document.keys} keys of {title} in {document.seconds} s")
    if document.deleted:
        click.echo(f"deleted {document.deleted} keys that the backup lacks")
    if document.written_since:
        click.echo(f"{document.written_since} keys were written during the restore, and keep those values")
