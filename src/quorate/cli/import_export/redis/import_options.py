"""The options of an import from Redis: which keys it copies, how fast, and what it may replace."""

import os
import time
from collections.abc import Callable, Iterable, Iterator
from functools import wraps
from typing import Any, Final, NamedTuple, cast

import click

from quorate.base.databases import BUCKETS, DATABASES
from quorate.base.keyspace import split_name
from quorate.base.limits import KEY_BYTES_MAX
from quorate.cli.common.options import bucket_bytes, stack_decorators
from quorate.server.backups.selection import buckets_matching

_STEPS_PER_S: Final = 10


class NameSelection(NamedTuple):
    """Selects keys by their names in Redis."""

    patterns: tuple[bytes, ...] = ()
    """The buckets, which may have wildcards. Empty for all."""
    prefix: bytes = b""
    """How the key begins within its bucket. Without `patterns`, how the whole name begins."""

    def among(self, database: int, names: Iterable[bytes]) -> list[bytes]:
        return [name for name in names if self._matches(database, name)]

    def matches_in_any_database(self, name: bytes) -> bool:
        return any(self._matches(database, name) for database in range(DATABASES if self.patterns else 1))

    def _matches(self, database: int, name: bytes) -> bool:
        if not self.patterns:
            return name.startswith(self.prefix)
        bucket, key = (BUCKETS[database], name) if database else split_name(name[:KEY_BYTES_MAX])
        return key.startswith(self.prefix) and any(buckets_matching(one, [bucket]) for one in self.patterns)


class RedisOptions(NamedTuple):
    follows: bool = False
    overwrites: bool = False
    selection: NameSelection = NameSelection()
    rate: int | None = None


class RateLimit:
    """Limits the keys that are processed per second. Idle time earns no credit, so there are no bursts."""

    def __init__(self, keys_per_s: int | None) -> None:
        self._keys_per_s = keys_per_s
        self._next_s = 0.0

    def paced(self, keys: list[bytes]) -> Iterator[list[bytes]]:
        """Yield `keys` in parts, each when it is due."""
        size = max(1, self._keys_per_s // _STEPS_PER_S if self._keys_per_s else len(keys))
        for first in range(0, len(keys), size):
            part = keys[first : first + size]
            self.wait(len(part))
            yield part

    def wait(self, count: int) -> None:
        if self._keys_per_s:
            time.sleep(max(0.0, self._next_s - time.monotonic()))
            self._next_s = time.monotonic() + count / self._keys_per_s


_options = stack_decorators(
    click.option("--follow", "follows", is_flag=True, help="Keep up with Redis after the copy, until Ctrl-C."),
    click.option(
        "--bucket", "patterns", multiple=True, metavar="NAME",
        help="Copy only Redis's keys of this bucket, such as NAME:1. Repeatable, and takes wildcards.",
    ),
    click.option("--prefix", help="Copy only Redis's keys that begin with this. With --bucket, it follows NAME:."),
    click.option("--rate", type=click.IntRange(1, 10**9), help="Read at most this many keys of Redis per second."),
    click.option("--overwrite", is_flag=True, help="Also replace what clients have written to Quorate."),
)  # fmt: skip


def redis_options[F: Callable[..., Any]](function: F) -> F:
    """Add these options. The command receives them as `from_redis`."""

    @wraps(function)
    def command(
        follows: bool, patterns: tuple[str, ...], prefix: str | None, rate: int | None, overwrite: bool, **others: Any
    ) -> Any:
        if prefix == "":  # A shell variable may be unset.
            raise click.UsageError("--prefix is empty, so it would select every key")
        selection = NameSelection(tuple(sorted(set(map(bucket_bytes, patterns)))), os.fsencode(prefix or ""))
        return function(from_redis=RedisOptions(follows, overwrite, selection, rate), **others)

    return cast(F, _options(command))
