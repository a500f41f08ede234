"""The passes of an export to Redis: copy the keys that Redis lacks, delete the copies of deleted keys, and compare.

The comparison copies a differing key again, which also completes a copy that was interrupted. So a resumed export needs
no cursor, which a node might have dropped by then: it lists all names again, and skips those that Redis has.
"""

import asyncio
import json
import sqlite3
import time
from collections.abc import Iterable, Iterator, Mapping
from contextlib import ExitStack, closing
from functools import partial
from pathlib import Path
from typing import IO, NamedTuple

import click
import msgspec
from xxhash import xxh3_128_digest

from quorate.base.databases import BUCKETS, DATABASES
from quorate.base.errors import CallerError, Forbidden, PeerError, Unavailable
from quorate.base.keyspace import ALL_BUCKETS, split_name
from quorate.base.plain_text import printable_line
from quorate.cli.connections.tls import tls_context
from quorate.cli.exit_codes import ERROR, OK, NotFound
from quorate.cli.import_export.journal import REJECTS_SHOWN_MAX, ImportSettings, RedisTls, check_output_paths
from quorate.cli.import_export.redis.contents import KeyContent
from quorate.cli.import_export.redis.copier import KEYS_PER_REQUEST, Retrier, list_libraries
from quorate.cli.import_export.redis.export_copier import NOT_OWN_REASON, ExportCopier
from quorate.cli.import_export.redis.export_journal import Copies, open_journal
from quorate.cli.import_export.redis.export_rows import read_rows
from quorate.cli.import_export.redis.migration import connect_to_quorate, fetch_cluster_id, open_rejects_file
from quorate.cli.import_export.redis.servers import RESHARDED_MESSAGE, KeyRefused, Server
from quorate.cli.import_export.redis.source import Shard, Source, is_replica
from quorate.cli.output.json_values import key_fields
from quorate.cli.output.tables import progress_bar, show_message
from quorate.client.blocking import finish
from quorate.client.calls.synchronous import SyncCalls
from quorate.client.wire.commands import seed_addresses
from quorate.interface.calls.access import ListUsers
from quorate.metadata.table_names import is_dynamodb_bucket

_RESUME_ADVICE = "Run the same command again to resume"
_PAGE_TIMEOUT_MS = 20_000


class Choices(NamedTuple):
    overwrites: bool
    takes_latest_sibling: bool
    allows_empty: bool


class Result(msgspec.Struct):
    """The totals that an export to Redis reports."""

    exported: int = 0
    compared: int = 0
    updated: int = 0
    """The number of keys that differed in the comparison, and were copied again."""
    deleted: int = 0
    rejected: int = 0
    rejects_file: str | None = None
    seconds: float = 0
    other_databases: list[int] = []
    """The non-empty databases that were not copied, because the URL selects a single database."""
    other_keys: int = 0
    """The number of keys that only Redis has, in the copied databases."""
    skipped_buckets: set[str] = set()
    """The buckets of DynamoDB's tables."""
    libraries: int = 0
    deleted_libraries: int = 0
    rejected_libraries: dict[str, str] = {}
    """For each library that was not copied or deleted, the reason."""


def export_redis(url: str, tls: RedisTls, settings: ImportSettings, choices: Choices, as_json: bool) -> int:
    began = time.monotonic()
    with closing(Source(url, tls)) as redis, ExitStack() as stack:
        _prepare_for_writes(redis)
        name = "to-redis-{}-{}".format(*redis.address)
        journal_path = settings.journal_path or Path(f"{name}.quorate-export")
        rejects_path = settings.rejects_path or Path(f"{name}.rejects.jsonl")
        check_output_paths(journal_path, rejects_path, [path for path in tls if path])
        subject = f"{asyncio.run(fetch_cluster_id(settings))} {name}"
        journal = stack.enter_context(open_journal(journal_path, subject, settings.restart))
        report = stack.enter_context(open_rejects_file(rejects_path))
        export = stack.enter_context(closing(_Export(redis, journal, report, settings, choices)))
        try:
            result = export.run()
        except (Unavailable, KeyRefused) as error:
            raise type(error)(f"{error}\n{_RESUME_ADVICE}") from None
        except KeyboardInterrupt:
            click.echo(_RESUME_ADVICE, err=True)
            raise
    result.seconds = round(time.monotonic() - began, 3)
    if result.rejected:
        result.rejects_file = str(rejects_path)
    elif rejects_path.is_file():
        rejects_path.unlink()
    _print_summary(result, export.examples, as_json)
    return ERROR if result.rejected or result.rejected_libraries else OK


def _prepare_for_writes(redis: Source) -> None:
    """Check that `redis` can take an export, and configure its shards. Raises `CallerError`."""
    server = redis.shards[0].server
    if is_replica(server.info()):
        raise CallerError(f"{server.name} is a replica. Name its primary")
    if not all(shard.has_expiry_times for shard in redis.shards):
        raise CallerError(f"{server.name} is too old. An export needs Redis 7 or later")
    has_field_ttls = "unknown command" not in str(server.ask(b"HPEXPIRETIME"))
    redis.shards = [shard._replace(has_field_ttls=has_field_ttls) for shard in redis.shards]
    for shard in redis.shards:
        shard.server.fatal_codes = ("OOM", "READONLY", "MISCONF", "NOREPLICAS")
        shard.server.restart_advice = _RESUME_ADVICE


class _Export:
    def __init__(
        self, redis: Source, journal: sqlite3.Connection, report: IO[str], settings: ImportSettings, choices: Choices
    ) -> None:
        self._redis = redis
        self._journal = journal
        self._rejects_file = report
        self._choices = choices
        self._batch_size = settings.concurrency * KEYS_PER_REQUEST
        self._databases = [connect_to_quorate(settings, number) for number in range(DATABASES)]
        self._copies = [Copies(journal, f"db{number}") for number in range(DATABASES)]
        self._retrier = Retrier((*self._databases, *[shard.server for shard in redis.shards]), settings.patience_s)
        self._cluster = settings.cluster
        self._result = Result()
        self.examples: list[str] = []

    def close(self) -> None:
        for server in self._databases:
            server.close()

    def run(self) -> Result:
        self._warn_of_missing_rights()
        numbers = self._choose_databases()
        self._check_databases(numbers)
        listed = self._copy_missing(numbers)
        self._compare(numbers, listed)
        self._copy_libraries()
        if self._redis.read_slots() != self._redis.slots:
            raise PeerError(RESHARDED_MESSAGE)
        for shard in self._shards_of(numbers):
            self._retrier.request(partial(shard.health.check, shard.server))
        if late := set(self._choose_databases()) - set(numbers):
            raise CallerError(f"database {min(late)} got its first keys during the export. {_RESUME_ADVICE}")
        return self._result

    def _warn_of_missing_rights(self) -> None:
        try:
            self._retrier.request(partial(self._databases[0].call, *ListUsers().words()))
        except Forbidden:
            click.echo("warning: this user is no admin. Only the buckets that it may read are exported", err=True)

    def _choose_databases(self) -> list[int]:
        """Return the selected databases that have keys, or had some in an earlier run."""
        used = [number for number in range(DATABASES) if any(self._copies[number].names(1)) or self._has_keys(number)]
        self._result.other_databases = [number for number in used if self._redis.database not in (None, number)]
        return [number for number in used if number not in self._result.other_databases]

    def _has_keys(self, database: int) -> bool:
        try:
            return any(self._scan(database))
        except Forbidden:
            return False

    def _check_databases(self, numbers: list[int]) -> None:
        """Refuse the export before its first write if there are no databases, or Redis lacks one of them."""
        if not numbers and not self._choices.allows_empty:
            _print_warnings(self._result)
            where = "the cluster" if self._redis.database is None else f"Quorate's database {self._redis.database}"
            raise NotFound(f"nothing was exported: {where} has no keys. Check --node and the URL, or add --allow-empty")
        for shard in self._shards_of(numbers):
            try:
                self._retrier.request(partial(shard.server.call, b"PING"))
            except CallerError as error:
                advice = f"Quorate has keys in database {shard.database}. To copy only database 0, end the URL with /0"
                raise CallerError(f"{error}\n{advice}") from None

    def _shards_of(self, numbers: list[int]) -> list[Shard]:
        return [shard for shard in self._redis.shards if shard.database in numbers]

    def _scan(self, database: int) -> Iterator[list[bytes]]:
        cursor = b""
        while cursor != b"0":
            command = b"SCAN", cursor or b"0", b"COUNT", b"%d" % self._batch_size
            cursor, keys = self._retrier.request(partial(self._databases[database].call, *command))
            yield self._without_tables(database, keys)

    def _without_tables(self, database: int, keys: list[bytes]) -> list[bytes]:
        skipped = {key for key in keys if not database and is_dynamodb_bucket(split_name(key)[0])}
        self._result.skipped_buckets |= {printable_line(split_name(key)[0]) for key in skipped}
        return [key for key in keys if key not in skipped]

    def _batches(self, database: int, pages: Iterable[list[bytes]]) -> Iterator[tuple[ExportCopier, list[bytes]]]:
        """Yield the keys of `pages`, in batches for one shard each."""
        choices = self._choices.overwrites, self._choices.takes_latest_sibling
        for keys in pages:
            for shard, own in self._redis.by_shard(database, keys):
                copier = ExportCopier(self._databases[database], shard, self._copies[database], self._retrier, *choices)
                for first in range(0, len(own), self._batch_size):
                    yield copier, own[first : first + self._batch_size]

    def _copy_missing(self, numbers: list[int]) -> int:
        """Run the first pass, which also notes the copies that match, and return the number of listed keys."""
        info = self._retrier.request(partial(self._databases[0].info, b"keyspace"))
        estimate = sum(int(info.get(f"db{number}", "0").split(",")[0].removeprefix("keys=")) for number in numbers)
        listed = 0
        with progress_bar(estimate, time_left=True) as show:
            for number, page, originals in self._list_keys(numbers):
                for copier, keys in self._batches(number, [page]):
                    self._result.exported += copier.copy_missing(keys)
                    matching = copier.matching_keys([originals[key] for key in keys if key in originals])
                    copier.copies.add_listed(keys)
                    copier.copies.mark_matching(matching)
                    self._result.compared += len(matching)
                    listed += len(keys)
                    show(listed, f"{self._result.exported} keys copied")
        return listed

    def _list_keys(self, numbers: list[int]) -> Iterator[tuple[int, list[bytes], dict[bytes, KeyContent]]]:
        """Yield pages of a database's keys, with their contents if possible. A key may come twice."""
        bucket = BUCKETS.get(self._redis.database or 0, ALL_BUCKETS)
        calls = self._retrier.request(self._connect_to_replicas)
        try:
            for page in read_rows(calls, bucket, self._choices.takes_latest_sibling):
                for number in sorted(page.keys() & numbers):
                    yield number, self._without_tables(number, list(page[number])), page[number]
        except CallerError, Unavailable:  # SCAN also works for a user who is no admin.
            yield from ((number, keys, {}) for number in numbers for keys in self._scan(number))
        finally:
            finish(calls.close())

    def _connect_to_replicas(self) -> SyncCalls:
        calls = SyncCalls(seed_addresses(self._cluster.node), self._cluster.password, _PAGE_TIMEOUT_MS, tls_context())
        calls.start()
        return calls

    def _compare(self, numbers: list[int], total: int) -> None:
        result = self._result
        with progress_bar(total, time_left=True) as show:
            for number in numbers:
                for copier, keys in self._batches(number, self._copies[number].unlisted(self._batch_size)):
                    deleted, reasons = copier.reconcile(keys)
                    result.deleted += deleted
                    self._reject(number, reasons)
                    show(0, f"looking for deleted keys: {result.deleted} found")
            in_both = result.compared
            for number in numbers:
                for copier, keys in self._batches(number, self._copies[number].unchecked(self._batch_size)):
                    updated, reasons = copier.reconcile(keys)
                    result.updated += updated
                    result.compared += len(keys)
                    in_both += len(keys) - len(copier.absent_keys(copier.shard.server, keys))
                    self._reject(number, reasons)
                    show(result.compared, f"{result.compared} keys compared")
        sizes = [self._retrier.request(partial(shard.server.call, b"DBSIZE")) for shard in self._shards_of(numbers)]
        result.other_keys = max(0, sum(sizes) - in_both)

    def _reject(self, database: int, reasons: dict[bytes, str]) -> None:
        self._result.rejected += len(reasons)
        for key, why in reasons.items():
            self._rejects_file.write(json.dumps({"database": database, **key_fields(key), "reason": why}) + "\n")
            if len(self.examples) < REJECTS_SHOWN_MAX:
                self.examples.append(f"  {printable_line(key[:200])}: {printable_line(why)}")

    def _copy_libraries(self) -> None:
        try:
            libraries = self._retrier.request(partial(list_libraries, self._databases[0]))
        except Forbidden as error:
            click.echo(f"warning: function libraries were not copied: {printable_line(str(error))}", err=True)
            return
        servers = [shard.server for shard in self._shards_of([self._redis.database or 0])]
        copied = {
            name for one in servers for names in self._libraries_of(one).names(self._batch_size) for name in names
        }
        rejected: dict[bytes, str] = {}

        def copy_all(codes: Mapping[bytes, bytes | None]) -> None:
            for name, code in codes.items():
                try:
                    for server in servers:
                        self._retrier.request(partial(self._copy_library, server, name, code))
                    rejected.pop(name, None)
                except (KeyRefused, Forbidden) as error:
                    rejected[name] = str(error)

        # Redis lets only one library have a function. So if it has moved, the library that had it must go first.
        deleted = dict.fromkeys(sorted(copied - libraries.keys()))
        copy_all(deleted)
        copy_all(libraries)
        clashing = {name: code for name, code in libraries.items() if rejected.get(name, "").endswith("already exists")}
        copy_all(dict.fromkeys(clashing))
        copy_all(clashing)
        self._result.libraries += len(libraries.keys() - rejected.keys())
        self._result.deleted_libraries += len(deleted.keys() - rejected.keys())
        self._result.rejected_libraries |= {printable_line(name): printable_line(why) for name, why in rejected.items()}

    def _libraries_of(self, server: Server) -> Copies:
        return Copies(self._journal, f"functions of {server.name}")

    def _copy_library(self, server: Server, name: bytes, code: bytes | None) -> None:
        """Load a library, or delete it if `code` is None."""
        copies = self._libraries_of(server)
        found = list_libraries(server).get(name)
        may_replace = found is None or self._choices.overwrites or copies.is_own(name, xxh3_128_digest(found))
        if found != code and not may_replace:
            raise KeyRefused(NOT_OWN_REASON)
        if code is None:
            if found is not None:
                server.call(b"FUNCTION", b"DELETE", name)
            copies.remove([name])
        elif found != code:
            server.call(b"FUNCTION", b"LOAD", b"REPLACE", code)
            copies.record({name: xxh3_128_digest(code)})


def _print_warnings(result: Result) -> None:
    warnings = []
    if others := ", ".join(map(str, result.other_databases)):
        warnings.append(f"these databases were not copied: {others}. To copy all, remove the database from the URL")
    if skipped := ", ".join(sorted(result.skipped_buckets)):
        warnings.append(f"Redis cannot hold DynamoDB's tables. Export these buckets to files: {skipped}")
    if result.other_keys:
        warnings.append(f"Redis also has {result.other_keys} keys that Quorate lacks. They were not changed")
    for warning in warnings:
        click.echo(f"warning: {warning}", err=True)


def _print_summary(result: Result, examples: list[str], as_json: bool) -> None:
    _print_warnings(result)
    if as_json:
        click.echo(json.dumps(msgspec.to_builtins(result, order="deterministic")))
        return
    click.echo(
        f"copied {result.exported} new keys to Redis, updated {result.updated} and deleted {result.deleted}\n"
        f"compared {result.compared} keys after {result.seconds:.1f} s: {result.rejected or 'none'} differ"
    )
    if result.libraries:
        click.echo(f"copied {result.libraries} function libraries")
    if result.deleted_libraries:
        click.echo(f"deleted {result.deleted_libraries} function libraries")
    for name, why in result.rejected_libraries.items():
        show_message(f"the function library {name} was not copied: {why}", err=True)
    if result.rejected:
        show_message("\n".join([f"{result.rejects_file} lists the keys that differ:", *examples]), err=True)
