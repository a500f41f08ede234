"""The state that the passes of one import from Redis share, with or without `--follow`."""

from collections.abc import Iterable
from dataclasses import dataclass

from quorate.cli.import_export.journal import ImportSettings
from quorate.cli.import_export.redis.copier import KEYS_PER_REQUEST, Copier
from quorate.cli.import_export.redis.import_journal import Journal
from quorate.cli.import_export.redis.import_options import RedisOptions
from quorate.cli.import_export.redis.import_report import Result, copy_libraries
from quorate.cli.import_export.redis.mirror import Mirror
from quorate.cli.import_export.redis.servers import Server
from quorate.cli.import_export.redis.source import Shard, Source


@dataclass
class Move:
    """`targets` has a connection to Quorate for each database."""

    source: Source
    targets: dict[int, Server]
    journal: Journal
    settings: ImportSettings
    options: RedisOptions
    result: Result

    def __post_init__(self) -> None:
        self.mirror = Mirror(self.journal.copied, self.options, self.result)
        self.batch_size = self.settings.concurrency * KEYS_PER_REQUEST

    def copier(self, shard: Shard) -> Copier:
        return Copier(shard, self.targets[shard.database], self.settings.patience_s)

    def copy_libraries(self, copiers: Iterable[Copier]) -> None:
        primaries = [one for one in copiers if one.shard.database == (self.source.database or 0)]
        copy_libraries(primaries, self.journal, self.options.overwrites, self.result)
