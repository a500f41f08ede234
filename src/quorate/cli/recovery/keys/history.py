"""`history`: list the versions of one key, from a backup and the history's changes since then."""

import os
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import closing, suppress
from dataclasses import dataclass, field
from functools import partial
from itertools import count, pairwise
from pathlib import Path
from typing import Any, Final

import click
from msgspec.structs import asdict

from quorate.base.errors import CallerError, Unavailable
from quorate.base.keyspace import split_name, split_storage_key, storage_key
from quorate.base.plain_text import printable, printable_line, quote_shell_word
from quorate.cli.common.options import key_bytes, write_bytes
from quorate.cli.connections.cluster_clock import ClusterClock
from quorate.cli.connections.link import Cluster, node_options
from quorate.cli.connections.table_descriptions import decode_table, fetch_table
from quorate.cli.exit_codes import INCOMPLETE, OK, NotFound
from quorate.cli.import_export.s3 import temporary_folder
from quorate.cli.output.jobs import local_job
from quorate.cli.output.json_values import iso_time
from quorate.cli.output.plain_values import LARGE_COLLECTION, describe_difference, describe_value, encode_plain
from quorate.cli.output.tables import show_message
from quorate.cli.recovery.history import fetch_history, fetch_recent_changes, read_catalog
from quorate.cli.recovery.key_file import key_file_option, read_keys
from quorate.cli.recovery.saved_keys import members_of, shown_value
from quorate.cli.recovery.sources import SOURCE_TYPE
from quorate.cli.recovery.verification import termination_as_interrupt, verified_backup
from quorate.cli.selection.key_selection import parse_bucket
from quorate.cli.selection.key_sets import temporary_table
from quorate.cli.selection.time_window import parse_second, second_zone_notice
from quorate.data.tables.item_names import readable_name
from quorate.data.tables.table import Table
from quorate.data.tables.values import checked_item
from quorate.dynamo.requests import GetResult
from quorate.interface.audit_fields import format_field
from quorate.interface.backups.history import Interval, utc_text
from quorate.metadata.table_names import BUCKET_PREFIX, DESCRIPTION_KEY
from quorate.server.backups.clouds import SCHEMES
from quorate.server.backups.encryption import BackupKey
from quorate.server.backups.history import key_rows
from quorate.server.backups.history.key_versions import KeyVersions, Version
from quorate.server.backups.history.moments import Catalog
from quorate.server.backups.history.segment_reader import key_for
from quorate.server.backups.object_store import ObjectStore
from quorate.server.backups.parts import id_at, second_of_id
from quorate.server.backups.reader import BackupReader
from quorate.server.backups.selection import Selection
from quorate.values.intent_types import KeyName
from quorate.values.pages.missing import PagesMissing
from quorate.values.pages.page_set import PageSet

_GAPS_SHOWN: Final = 5


@click.command(
    "history",
    epilog="\b\nExamples:\n  quorate history carts alice\n  quorate history carts:alice --since 7d --json\n"
    "  quorate history dynamodb.orders alice 17 --from s3://acme/quorate --key-file backup.key",
)
@click.argument("bucket")
@click.argument("key", required=False, metavar="KEY")
@click.argument("sort_key", required=False)
@click.option("--since", default="1d", metavar="TIME", help="Begin with the version of this time.  [default: 1d ago]")
@click.option(
    "--from", "source", type=SOURCE_TYPE, metavar="SRC", help="Read the history here.  [default: the cluster's]"
)
@key_file_option
@node_options
def history_command(
    bucket: str,
    key: str | None,
    sort_key: str | None,
    since: str,
    source: Path | ObjectStore | None,
    key_file: Path | None,
    cluster: Cluster,
    as_json: bool,
) -> int:
    """List the versions of KEY with their times and values, the oldest first. It needs `quorate backup --history`.

    For a table's item, KEY is its partition key. Several writes within a second may count as one. The command reads
    all changes since the last backup before --since. With --from, it needs no running cluster. Its last line shows
    how to find the writers in the audit log, which has applications' writes only in a bucket with audit=true.

    With --json, each line has `time`, `change`, `value` in full as for `diff`, and any `expires`. `change` is written,
    deleted, expired or evicted, or for the whole bucket flushed or replaced. `by` may then name the command and its
    user. The exit code is 9 if versions may be missing.
    """
    name = _parse_name(bucket, key)
    keys = read_keys(key_file)
    place = source or _current_place(cluster)
    now_s, table = time.time(), None
    with suppress(Unavailable):
        now_s = ClusterClock(cluster).now_s()
        fetch_recent_changes(place, cluster, None)
        table = fetch_table(cluster, name[0])
    since_s = parse_second(since, now_s)
    if notice := second_zone_notice(since, since_s):
        show_message(notice, err=True)
    catalog = read_catalog(place)
    if catalog is None or not catalog.bases:
        raise NotFound(f"there is no history in {place}. `quorate backup --history` begins one")
    history = _History(place, catalog, keys, since_s)
    table = table or history.find_table(name[0])
    if table is not None:
        name = _item_name(table, [os.fsdecode(name[1]), *([] if sort_key is None else [sort_key])])
    elif sort_key is not None:
        raise click.UsageError(f"bucket '{printable(name[0])}' holds no table, so its keys have no SORT_KEY")
    versions = history.versions_of(name, partial(_describe, table is not None))
    has_versions = _print_versions(_from_version_at(1000 * since_s, versions), as_json)
    for caveat in history.caveats:
        show_message(f"warning: {caveat}", err=True)
    span = f"from {utc_text(max(since_s, history.base_s))} to {utc_text(history.last_s)}"
    if not has_versions and not history.caveats:
        raise NotFound(f"the history has no version of this key {span}")
    show_message(f"read the history {span}", err=True)
    pattern = quote_shell_word(format_field("key", readable_name(*name)) + " ")
    show_message(f"to find the writers, search each host's log: grep -F {pattern}", err=True)
    return INCOMPLETE if history.caveats else OK


def _parse_name(bucket: str, key: str | None) -> KeyName:
    if key is not None:
        return parse_bucket(bucket), key_bytes(key)
    if ":" not in bucket:
        raise click.MissingParameter(param_type="argument", param_hint="'KEY'")
    return split_name(os.fsencode(bucket))


def _current_place(cluster: Cluster) -> Path | ObjectStore:
    history = fetch_history(cluster)
    if history is None:
        raise NotFound(
            "the cluster keeps no history. Turn it on with `quorate backup DEST --history`, or name an earlier one "
            "with --from"
        )
    if history.destination.startswith(SCHEMES):
        return ObjectStore(history.destination)
    if not os.access(history.destination, os.R_OK):
        raise CallerError(
            f"cannot read the history in {history.destination}. Run this as the nodes' user on one of their hosts, or "
            "name its folder on this machine with --from"
        )
    return Path(history.destination)


def _item_name(table: Table, texts: list[str]) -> KeyName:
    names = " and ".join(f"'{name}'" for name, _ in table.key_schema)
    try:
        item = checked_item({name: {kind: text} for (name, kind), text in zip(table.key_schema, texts, strict=True)})
        table.check_key(item)
        return table.key_of(item)
    except CallerError, ValueError:
        raise CallerError(
            f"an item of table '{table.name}' needs a valid {names}. Give binary keys in Base64"
        ) from None


@dataclass
class _History:
    """The history in `place`, from the last backup before `since_s`."""

    place: Path | ObjectStore
    catalog: Catalog
    keys: Sequence[BackupKey]
    since_s: int
    caveats: dict[str, None] = field(default_factory=dict)
    """Why versions may be missing."""

    def __post_init__(self) -> None:
        ids = sorted({part.backup for part in self.catalog.bases.values()})
        self._base_id = max((one for one in ids if one <= id_at(self.since_s)), default=ids[0])
        self.base_s = second_of_id(self._base_id)
        self._segments = {
            folder: [one for one in found if one.last_s >= self.base_s]
            for folder, found in self.catalog.segments.items()
        }
        segments = [one for found in self._segments.values() for one in found]
        self._segment_count = len(segments)
        self.last_s = max((one.last_s for one in segments), default=self.base_s)
        for segment in segments:  # Refuse a missing key before any long download.
            key_for(segment, self.keys)
        if self.keys and not all(one.description.key_id for one in segments):
            show_message("warning: not all changes are encrypted, so the key cannot show who wrote them", err=True)

    def find_table(self, bucket: bytes) -> Table | None:
        """Return the last table that `bucket` has held, although it may have been deleted since."""
        table = None
        if bucket.startswith(BUCKET_PREFIX):
            for version in self.versions_of((bucket, DESCRIPTION_KEY), _describe_table):
                table = version.value or table
        return table

    def versions_of(self, name: KeyName, describe: Callable[[GetResult, PageSet], Any]) -> Iterator[Version]:
        bucket, selection = name[0], Selection((name[0],), reads_by_key=True)
        with (
            termination_as_interrupt(),
            verified_backup(self.place, self._base_id, self.keys, needs_all=False, selection=selection) as backup,
            temporary_folder() as scratch,
            temporary_table(*key_rows.TABLES) as database,
        ):
            if not backup.readable:
                raise CallerError(f"{backup.title} has no usable part. Choose another time with --since")
            with closing(BackupReader(backup, bucket)) as reader:
                rows, metadata = key_rows.KeyRows(name, database, reader.find_page), backup.newest.cluster()
                with local_job("read", "segments") as show:
                    counts = count()
                    rows.read(
                        self.catalog,
                        self._segments,
                        self.keys,
                        scratch,
                        lambda: show(next(counts), self._segment_count),
                    )
                versions = KeyVersions(bucket, metadata, rows.pages_of, describe)
                for named, body in reader.records_of(bucket, [name[1]]):
                    stored = storage_key(split_storage_key(named)[0], metadata.bucket_epochs.live(bucket), name[1])
                    rows.keep_pages(reader.page_set)
                    yield from versions.add_second(self.base_s, [(stored, body)], None)
                for second in rows.seconds():
                    yield from versions.add_second(*second)
                yield from versions.expire_until(1000 * self.last_s)
        if backup.uncovered()[0] or reader.damaged:
            self.caveats[f"{backup.title} may lack the first version"] = None
        if versions.has_used_earlier_epoch:
            self.caveats[f"the bucket got keys from before {backup.title}. Choose an earlier --since"] = None
        self._note_gaps(rows.problems)

    def _note_gaps(self, problems: list[str]) -> None:
        for problem in problems:
            show_message(problem, err=True)
        covered = self.catalog.covered(Interval.is_usable)
        gaps = [(before[1] + 1, after[0] - 1) for before, after in pairwise(covered) if after[0] > self.base_s]
        # The nodes upload at different moments, so the last seconds are often not covered yet.
        if problems and (end_s := covered[-1][1] if covered else self.base_s) < self.last_s:
            gaps.append((end_s + 1, self.last_s))
        for first_s, last_s in gaps[-_GAPS_SHOWN:]:
            self.caveats[f"the history may lack writes from {utc_text(first_s)} to {utc_text(last_s)}"] = None


def _describe(is_item: bool, found: GetResult, pages: PageSet) -> Any:
    try:
        return shown_value(found, members_of(found, pages), is_item)
    except PagesMissing:  # The node has replaced these pages within a second.
        return LARGE_COLLECTION


def _describe_table(found: GetResult, _pages: PageSet) -> Table | None:
    return decode_table(found.siblings[-1].value) if found.siblings else None


def _from_version_at(since_ms: int, versions: Iterable[Version]) -> Iterator[Version]:
    """Skip the versions that were already replaced at `since_ms`."""
    first: list[Version] = []
    for version in versions:
        if version.at_ms <= since_ms:
            first = [version]
            continue
        yield from [*first, version]
        first = []
    yield from first


def _print_versions(versions: Iterable[Version], as_json: bool) -> bool:
    """Return True if there was any."""
    before: Version | None = None
    for version in versions:
        line = encode_plain(_json_fields(version)) if as_json else _text_line(before and before.value, version).encode()
        write_bytes(line + b"\n")
        before = version
    return before is not None


def _json_fields(version: Version) -> dict[str, Any]:
    fields = {"time": iso_time(version.at_ms), "change": version.change.value, "value": version.value}
    optional = {"expires": version.expiry_ms and iso_time(version.expiry_ms), "by": version.by and asdict(version.by)}
    return fields | {name: value for name, value in optional.items() if value}


def _text_line(before: Any, version: Version) -> str:
    """For an object that has changed, name only the fields that differ from the value `before`."""
    value, parts = version.value, []
    if isinstance(before, dict) and isinstance(value, dict) and before != value:
        parts.append(describe_difference(before, value))
    elif value is not None:
        parts.append(describe_value(value))
    if version.expiry_ms:
        parts.append(f"(expires {iso_time(version.expiry_ms)})")
    if (by := version.by) is not None:
        parts.append(f"({by.command} by {by.user} from {by.address})" if by.user else f"({by.command})")
    return printable_line(f"{iso_time(version.at_ms)}  {version.change:8}  {' '.join(parts)}".rstrip())
