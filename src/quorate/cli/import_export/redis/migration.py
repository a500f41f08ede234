"""The passes of an import from Redis: copy all keys, delete the copies of keys that Redis has deleted, and compare.

Redis keeps serving, so keys may change during the copy. The comparison copies a differing key again. Only the
comparison reports refused keys, so every run tries such keys again.

With `--follow`, `follower` replaces these passes.
"""

from __future__ import annotations

import asyncio
import os
import socket
import time
from collections.abc import Callable
from contextlib import ExitStack, closing
from itertools import cycle
from pathlib import Path
from typing import IO

from quorate.base.errors import CallerError, Unavailable
from quorate.cli.connections.link import CONNECT_TIMEOUT_S
from quorate.cli.connections.size_limits import warn_about_limits
from quorate.cli.connections.tls import wrap_in_tls
from quorate.cli.exit_codes import ERROR, OK
from quorate.cli.import_export.bulk_client import ClusterAccess
from quorate.cli.import_export.journal import (
    ImportSettings,
    RedisTls,
    check_output_paths,
)
from quorate.cli.import_export.redis.copier import KEYS_PER_REQUEST, Copier
from quorate.cli.import_export.redis.follower import follow
from quorate.cli.import_export.redis.import_journal import Journal, Position, cursor_name
from quorate.cli.import_export.redis.import_report import STILL_DIFFERS_REASON, Report, copy_libraries, print_summary
from quorate.cli.import_export.redis.servers import Command, Server
from quorate.cli.import_export.redis.source import Shard, Source, wait_for_primary
from quorate.cli.output.tables import progress_bar, show_message
from quorate.client.wire.credentials import login_arguments
from quorate.server.addresses import parse_address
from quorate.server.directory.json_files import raise_os_errors_as


def import_redis(url: str, tls: RedisTls, settings: ImportSettings, follows: bool, as_json: bool) -> int:
    began = time.monotonic()
    with closing(Source(url, tls)) as source, ExitStack() as stack:
        wait_for_primary(source.shards[0].server, settings.patience_s)
        name = "-".join(map(str, ["redis", *source.address, *([] if source.database is None else [source.database])]))
        wanted = Position(asyncio.run(fetch_cluster_id(settings)), source.run_ids, source.database)
        journal_path, rejects_path = settings.journal_and_report_paths(Path(name))
        check_output_paths(journal_path, rejects_path, [path for path in tls if path])
        journal = Journal(journal_path, wanted, settings.restart)
        if journal.resumed:
            show_message(f"resuming after {journal.position.copied} keys ({journal.path})", err=True)
        warn_about_limits(settings.cluster)
        targets = {shard.database: connect_to_quorate(settings, shard.database) for shard in source.shards}
        for target in targets.values():
            stack.callback(target.close)
        report = Report(stack.enter_context(open_rejects_file(rejects_path)))
        try:
            if follows:
                follow(source, targets, journal, settings, report)
            else:
                _Migration(source, targets, journal, settings, report).run()
        except Unavailable as error:
            raise Unavailable(f"{error}\nRun the same command again to resume") from None
    result = report.result
    result.seconds = round(time.monotonic() - began, 3)
    if result.rejected:
        result.rejects_file = str(rejects_path)
    elif rejects_path.is_file():
        rejects_path.unlink()
    print_summary(result, report.examples, as_json)
    return ERROR if result.rejected or result.rejected_libraries else OK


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
    return Server(f"Quorate at {settings.cluster.node}", connect, [*greeting, (b"SELECT", b"%d" % database)])


def open_rejects_file(path: Path) -> IO[str]:
    with raise_os_errors_as(CallerError, f"cannot write {path}", "Choose another file with --rejects"):
        path.touch(mode=0o600)
        return path.open("w", encoding="utf-8")


class _Migration:
    def __init__(
        self, source: Source, targets: dict[int, Server], journal: Journal, settings: ImportSettings, report: Report
    ) -> None:
        self._source = source
        self._journal = journal
        self._report = report
        self._batch_size = settings.concurrency * KEYS_PER_REQUEST
        self._copiers_by_shard = {
            shard: Copier(shard, targets[shard.database], settings.patience_s) for shard in source.shards
        }
        self._result = report.result

    def run(self) -> None:
        # Skip empty databases other than 0: Redis may have fewer than 16, and refuses to select one that it lacks.
        shards = [shard for shard in self._source.shards if shard.keys or not shard.database]
        total = sum(shard.keys for shard in shards)
        with progress_bar(total, time_left=True) as show:
            for shard in shards:
                self._copy_shard(shard, show)
        self._result.imported = self._journal.position.copied
        with progress_bar(total, time_left=True) as show:
            self._remove_deleted(show)
            for shard in shards:
                self._compare_shard(shard, show)
        self._source.check_slots()
        for shard in shards:
            self._copiers_by_shard[shard].check_source()
        self._check_databases(shards)
        self._copy_libraries()

    def _copy_libraries(self) -> None:
        database = self._source.database or 0
        primaries = [copier for shard, copier in self._copiers_by_shard.items() if shard.database == database]
        copy_libraries(primaries, self._result)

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
            following, keys = copier.scan(cursor, self._batch_size)
            self._journal.save(shard.database, keys)
            position.copied += len(keys) - len(copier.copy(keys))
            position.cursors[name] = None if following == "0" else following
            show(position.copied, f"{position.copied} keys copied")
        self._journal.save()

    def _remove_deleted(self, show: Callable[[float, str], None]) -> None:
        for database, keys in self._journal.names(self._batch_size):
            by_shard: dict[Shard, list[bytes]] = {}
            for key in keys:
                by_shard.setdefault(self._source.shard_of(database, key), []).append(key)
            self._result.deleted += sum(
                self._copiers_by_shard[shard].remove_deleted(own) for shard, own in by_shard.items()
            )
            show(0, f"looking for deleted keys: {self._result.deleted} found")

    def _compare_shard(self, shard: Shard, show: Callable[[float, str], None]) -> None:
        result, copier, cursor = self._result, self._copiers_by_shard[shard], ""
        while cursor != "0":
            cursor, keys = copier.scan(cursor or "0", self._batch_size)
            if changed := copier.differing_keys(keys):
                self._journal.save(shard.database, changed)
                reasons = copier.copy(changed, persist=True)
                reasons |= dict.fromkeys(
                    copier.differing_keys([k for k in changed if k not in reasons]), STILL_DIFFERS_REASON
                )
                result.updated += len(changed) - len(reasons)
                for key, why in reasons.items():
                    self._report.reject(shard.database, key, why)
            result.compared += len(keys)
            show(result.compared, f"{result.compared} keys compared")
