"""The passes of an import from Redis: copy all keys, delete the copies of keys that Redis has deleted, and compare.

Redis keeps serving, so keys may change during the copy. The comparison copies a differing key again. Only the
comparison reports refused keys, so every run tries such keys again.

With `--follow`, `follower` replaces these passes.
"""

import asyncio
import os
import socket
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing
from itertools import cycle
from pathlib import Path
from typing import IO

from quorate.base.errors import CallerError, Unavailable
from quorate.cli.connections.link import CONNECT_TIMEOUT_S
from quorate.cli.connections.size_limits import warn_about_limits
from quorate.cli.connections.tls import wrap_in_tls
from quorate.cli.exit_codes import ERROR, OK, NotFound
from quorate.cli.import_export.bulk_client import ClusterAccess
from quorate.cli.import_export.journal import (
    ImportSettings,
    RedisTls,
    check_output_paths,
)
from quorate.cli.import_export.redis.console import Console, open_console
from quorate.cli.import_export.redis.copier import ABSENT, Copier
from quorate.cli.import_export.redis.follower import Follower
from quorate.cli.import_export.redis.import_journal import Position, cursor_name, open_journal
from quorate.cli.import_export.redis.import_options import NameSelection, RedisOptions
from quorate.cli.import_export.redis.import_report import Report, print_summary
from quorate.cli.import_export.redis.move import Move
from quorate.cli.import_export.redis.servers import Command, Server
from quorate.cli.import_export.redis.source import Shard, Source, wait_for_primary
from quorate.cli.output.tables import progress_bar, show_message
from quorate.client.wire.credentials import login_arguments
from quorate.interface.client_tools import Tool
from quorate.server.addresses import parse_address
from quorate.server.directory.json_files import raise_os_errors_as

_FLUSHED_KEYS_MIN = 100
"""A database of Redis counts as flushed if it has none of at least this many copied keys, or if all are empty."""


def import_redis(url: str, tls: RedisTls, settings: ImportSettings, options: RedisOptions, as_json: bool) -> int:
    with open_console() as console:
        report = _run_import(url, tls, settings, options, console)
        result = report.result
        if options.selection != NameSelection() and not (result.compared or result.deleted):
            raise NotFound("nothing was imported: no key of Redis is selected. Check --bucket and --prefix")
        print_summary(result, report.examples, as_json)
    return ERROR if result.rejected or result.rejected_libraries else OK


def _run_import(url: str, tls: RedisTls, settings: ImportSettings, options: RedisOptions, console: Console) -> Report:
    began = time.monotonic()
    with closing(Source(url, tls)) as source, ExitStack() as stack:
        wait_for_primary(source.shards[0].server, settings.patience_s)
        name = "-".join(map(str, ["redis", *source.address, *([] if source.database is None else [source.database])]))
        cluster_id = asyncio.run(fetch_cluster_id(settings))
        wanted = Position(cluster_id, source.run_ids, source.database, options.selection, source.replication_ids)
        journal_path, rejects_path = settings.journal_and_report_paths(Path(name))
        check_output_paths(journal_path, rejects_path, [path for path in tls if path])
        journal = stack.enter_context(open_journal(journal_path, wanted, settings.restart))
        if journal.resumed:
            show_message(f"resuming after {journal.position.copied} keys ({journal.path})", err=True)
        warn_about_limits(settings.cluster)
        targets = {shard.database: connect_to_quorate(settings, shard.database) for shard in source.shards}
        for target in targets.values():
            stack.callback(target.close)
        report = Report(stack.enter_context(open_rejects_file(rejects_path)))
        try:
            move = Move(source, targets, journal, settings, options, report.result)
            migration = _Migration(move)
            if not options.overwrites:
                migration.refuse_flushed_source()
            if options.follows:
                Follower(move, console).run()
            else:
                migration.run()
        except Unavailable as error:
            raise Unavailable(f"{error}\nRun the same command again to resume") from None
        report.result.compared = journal.copied.count_with_problems()
        for database, key, problem in journal.copied.problems():
            report.reject(database, key, problem)
    result = report.result
    result.seconds = round(time.monotonic() - began, 3)
    if result.rejected:
        result.rejects_file = str(rejects_path)
    elif rejects_path.is_file():
        rejects_path.unlink()
    return report


async def fetch_cluster_id(settings: ImportSettings) -> str:
    async with ClusterAccess(*settings.cluster, CONNECT_TIMEOUT_S * 1000) as access:
        return access.calls.cluster_id


def connect_to_quorate(settings: ImportSettings, database: int) -> Server:
    """Connect to Quorate as an ordinary Redis client, so that key names mean what they will mean to the application."""
    addresses = cycle([each.strip() for each in settings.cluster.node.split(",")])

    def connect() -> socket.socket:
        text = next(addresses)
        address = parse_address(text, "--node")
        return wrap_in_tls(socket.create_connection(address, CONNECT_TIMEOUT_S), address[0], text)

    password = settings.cluster.password
    greeting: list[Command] = [(b"AUTH", *map(os.fsencode, login_arguments(password)))] if password else []
    greeting.append((b"CLIENT", b"SETNAME", Tool.BULK.value))
    return Server(f"Quorate at {settings.cluster.node}", connect, [*greeting, (b"SELECT", b"%d" % database)])


def open_rejects_file(path: Path) -> IO[str]:
    with raise_os_errors_as(CallerError, f"cannot write {path}", "Choose another file with --rejects"):
        path.touch(mode=0o600)
        return path.open("w", encoding="utf-8")


class _Migration:
    def __init__(self, move: Move) -> None:
        self._move = move
        self._source = move.source
        self._journal = move.journal
        self._mirror = move.mirror
        self._result = move.result
        self._copiers_by_shard = {shard: move.copier(shard) for shard in move.source.shards}

    def refuse_flushed_source(self) -> None:
        """Raise `CallerError` if a database has lost all keys since the last run, so that only their copies exist."""
        count_min = _FLUSHED_KEYS_MIN if any(shard.keys for shard in self._source.shards) else 1
        for database in self._journal.copied.databases:
            if (count := self._count_orphaned_copies(database)) >= count_min:
                raise CallerError(
                    f"database {database} of Redis has none of the {count} keys that were copied, so it may have been "
                    "flushed. To keep the copies, add --restart. To delete them, add --overwrite"
                )

    def _count_orphaned_copies(self, database: int) -> int:
        """Return the number of copies in Quorate, or 0 as soon as Redis turns out to have one of their keys."""
        count = 0
        for copier, keys in self._copied_batches(database):
            if copier.shard.database != database:
                break
            for part in self._mirror.rate.paced(keys):
                if any(kind != ABSENT for kind in copier.types(part).values()):
                    return 0
                count += len(part) - len(copier.without_copies(part))
        return count

    def run(self) -> None:
        # Skip empty databases other than 0: Redis may have fewer than 16, and refuses to select one that it lacks.
        shards = [shard for shard in self._source.shards if shard.keys or not shard.database]
        total = sum(shard.keys for shard in shards)
        with progress_bar(total, time_left=True) as show:
            for shard in shards:
                self._copy_shard(shard, show)
        with progress_bar(total, time_left=True) as show:
            self._remove_deleted(show)
            for shard in shards:
                self._compare_shard(shard, show)
        self._result.updated += self._result.imported  # The first pass has missed these keys.
        self._result.imported = self._journal.position.copied
        self._source.check_slots()
        for shard in shards:
            self._copiers_by_shard[shard].check_source()
        self._check_databases(shards)
        self._move.copy_libraries(self._copiers_by_shard.values())

    def _check_databases(self, copied: list[Shard]) -> None:
        missed = self._source.used_databases() - {(shard.address, shard.database) for shard in copied}
        numbers = sorted({database for _, database in missed})
        if late := [number for number in numbers if self._source.database in (None, number)]:
            raise CallerError(
                f"database {late[0]} of Redis got its first keys during the import, and was not copied. Run the same "
                "command again"
            )
        self._result.other_databases = numbers

    def _copy_shard(self, shard: Shard, show: Callable[[float, str], None]) -> None:
        position, copier = self._journal.position, self._copiers_by_shard[shard]
        name = cursor_name(shard)
        while (cursor := position.cursors.get(name, "0")) is not None:
            following, keys = self._mirror.scan(copier, cursor, self._move.batch_size)
            position.copied += self._mirror.copy_new(copier, keys)
            position.cursors[name] = None if following == "0" else following
            if keys or following == "0":
                self._journal.save()
            show(position.copied, f"{position.copied} keys copied")

    def _copied_batches(self, first_database: int = 0) -> Iterator[tuple[Copier, list[bytes]]]:
        for database, keys in self._journal.copied.batches(self._move.batch_size, first_database=first_database):
            for shard, own in self._source.by_shard(database, keys):
                yield self._copiers_by_shard[shard], own

    def _remove_deleted(self, show: Callable[[float, str], None]) -> None:
        for copier, keys in self._copied_batches():
            self._mirror.remove_deleted(copier, keys)
            show(0, f"looking for deleted keys: {self._result.deleted} found")

    def _compare_shard(self, shard: Shard, show: Callable[[float, str], None]) -> None:
        result, copier = self._result, self._copiers_by_shard[shard]
        for keys in self._mirror.pages(copier, self._move.batch_size):
            self._mirror.update(copier, keys, compares_first=True)
            result.compared += len(keys)
            show(result.compared, f"{result.compared} keys compared")
