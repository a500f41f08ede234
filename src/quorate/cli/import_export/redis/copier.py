"""Copy and compare batches of keys. A copy starts by replacing the key, so it can be repeated after any failure."""

import time
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from functools import partial
from math import inf
from typing import Any, NamedTuple

from quorate.base.databases import BUCKETS
from quorate.base.errors import Unavailable
from quorate.base.limits import MIB
from quorate.cli.common.retry import DELAY_MAX_S, DELAY_MIN_S
from quorate.cli.import_export.copies import NO_VALUE, State
from quorate.cli.import_export.redis import contents
from quorate.cli.import_export.redis.contents import KeyContent
from quorate.cli.import_export.redis.servers import Command, KeyRefused, Server
from quorate.cli.import_export.redis.source import Shard, redis_time_ms
from quorate.cli.import_export.redis.states import read_states

KEYS_PER_REQUEST = 4
"""A batch has this many keys for each concurrent request that --batch allows."""
ABSENT = b"none"
"""The reply to TYPE for a key that does not exist."""
WRITE_BYTES_MAX = 2 * MIB
WRITE_COMMANDS_MAX = 512
KEY_ARGUMENTS_MAX = 1_000
"""The most arguments in the pipelined commands for one key. The node runs them in order, within one time limit."""
ESTIMATED_EXPIRY_ERROR_MS = 2_000
CLOCK_SKEW_MS_MAX = 5_000
"""If Redis's clock is behind, a copy may expire this much earlier than its key, and still match."""
_STILL_DIFFERS_REASON = (
    "the key differs after it was copied again. Stop the clients that write it, and run the import again"
)
_DATABASE_PREFIXES = tuple(name + b":" for name in BUCKETS.values())


class Comparison(NamedTuple):
    equal: dict[bytes, State]
    """The state of each copy that matches its key."""
    differing: dict[bytes, str]
    """For each other key, what to report if it was just copied."""


@dataclass
class Copier:
    """Copies keys from one shard to the same database in Quorate. Raises `Unavailable` after `patience_s` without
    progress."""

    shard: Shard
    target: Server
    patience_s: float

    def scan(self, cursor: str, count: int) -> tuple[str, list[bytes]]:
        following, keys = self._retrier.request(
            partial(self.shard.server.call, b"SCAN", cursor.encode(), b"COUNT", b"%d" % count)
        )
        return following.decode(), list(dict.fromkeys(keys))

    def copy(self, keys: list[bytes], persist: bool = False) -> dict[bytes, str]:
        """Copy `keys`, and return the reason for each refused key. With `persist`, the bucket's `ttl` is not
        applied."""
        reasons = self._retrier.for_keys(keys, partial(self._copy, persist))
        return {key: reason for key, reason in reasons.items() if reason}

    def compare(self, keys: list[bytes]) -> Comparison:
        kinds: dict[bytes, Any] = {}

        def read_originals(left: list[bytes]) -> Iterator[KeyContent]:
            for content in self._read_from_redis(left):
                kinds[content.key] = content.kind
                yield content

        originals = self._states(read_originals, keys)
        copies = self._states(partial(contents.read_copies, self.target, kinds), keys)
        differing = {key: _STILL_DIFFERS_REASON for key in keys if not self._match(originals[key], copies[key])}
        if expiring := [key for key in differing if originals[key].has_ttls or copies[key].has_ttls]:
            # One server may already have removed what the other is about to.
            redis_ms, quorate_ms = self.redis_time_ms(), self.quorate_time_ms()
            now_ms = max(redis_ms, min(quorate_ms, redis_ms + CLOCK_SKEW_MS_MAX))
            for key in expiring:
                if self._match(originals[key].at(now_ms), copies[key].at(now_ms)):
                    del differing[key]
                elif self._match(originals[key].at(quorate_ms), copies[key]):
                    skew_s = (quorate_ms - redis_ms) // 1000
                    differing[key] = f"the copy has expired, as Redis's clock is {skew_s} s behind. Set the clocks"
        return Comparison({key: copies[key] for key in keys if key not in differing}, differing)

    def types_of_copies(self, keys: list[bytes]) -> dict[bytes, bytes]:
        """Return the type of each key in Quorate."""
        storable = [key for key in keys if not self._names_another_database(key)]
        kinds = self._retrier.for_keys(storable, partial(_run_on_each_key, self.target, b"TYPE", ABSENT))
        return dict.fromkeys(keys, ABSENT) | kinds

    def read_copies(self, kinds: dict[bytes, bytes]) -> dict[bytes, State]:
        """Return what Quorate holds under the keys of `kinds`, which has their types."""
        present = [key for key, kind in kinds.items() if kind != ABSENT]
        return dict.fromkeys(kinds, NO_VALUE) | self._states(partial(contents.read_copies, self.target, kinds), present)

    def redis_time_ms(self) -> int:
        """Return the time up to which expiries have passed in Redis."""
        if not self.shard.has_expiry_times:  # They were estimated with this host's clock.
            return int(time.time() * 1000) + ESTIMATED_EXPIRY_ERROR_MS
        return self._retrier.request(partial(redis_time_ms, self.shard.server))

    def quorate_time_ms(self) -> int:
        seconds, microseconds = self._retrier.request(partial(self.target.call, b"TIME"))
        return int(seconds) * 1000 + int(microseconds) // 1000

    def types(self, keys: list[bytes]) -> dict[bytes, bytes]:
        """Return the type of each key in Redis."""

        def read(left: list[bytes], results: dict[bytes, bytes]) -> None:
            replies = list(self.shard.server.pipeline_commands((b"TYPE", key) for key in left))
            results.update(zip(left, map(self.shard.server.raise_if_error, replies), strict=True))

        return self._retrier.for_keys(keys, read)

    def without_copies(self, keys: list[bytes]) -> list[bytes]:
        """Return those `keys` that Quorate lacks."""
        return [key for key, kind in self.types_of_copies(keys).items() if kind == ABSENT]

    def delete_copies(self, keys: list[bytes]) -> tuple[list[bytes], dict[bytes, str]]:
        """Delete `keys` in Quorate. Return those that it had, and the reason for each key that it still has."""
        refusals: dict[bytes, str] = {}

        def delete(left: list[bytes], counts: dict[bytes, int]) -> None:
            for key, reply in zip(
                left, list(self.target.pipeline_commands((b"DEL", key) for key in left)), strict=True
            ):
                try:
                    counts[key] = self.target.raise_if_error(reply)
                except KeyRefused as error:
                    if self.target.ask(b"EXISTS", key) == 1:
                        refusals[key] = f"Redis has deleted this key, but Quorate refuses to: {error}"
                    counts[key] = 0

        if keys:
            self.check_source()  # The keys may be missing because Redis has lost them.
        counts = self._retrier.for_keys([key for key in keys if not self._names_another_database(key)], delete)
        return [key for key, count in counts.items() if count], refusals

    def libraries(self) -> dict[bytes, bytes]:
        """Return the code of each function library of Redis, by name. Raises `Forbidden`."""
        try:
            return self._retrier.request(partial(list_libraries, self.shard.server))
        except KeyRefused:  # Redis before version 7 has no functions.
            return {}

    def copied_libraries(self) -> dict[bytes, bytes]:
        """Like `libraries`, for Quorate."""
        return self._retrier.request(partial(list_libraries, self.target))

    def load_library(self, code: bytes) -> None:
        """Add a library to Quorate, or replace the one of its name. Raises `KeyRefused` and `Forbidden`."""
        self._retrier.request(partial(self.target.call, b"FUNCTION", b"LOAD", b"REPLACE", code))

    def check_source(self) -> None:
        """Raise an error if Redis is evicting keys, or has lost its primary (see `HealthWatcher.check`)."""
        self._retrier.request(partial(self.shard.health.check, self.shard.server))

    def _states(self, read: Callable[[list[bytes]], Iterator[KeyContent]], keys: list[bytes]) -> dict[bytes, State]:
        return self._retrier.for_keys(keys, partial(read_states, read))

    def _match(self, original: State, copied: State) -> bool:
        if original.refusal or copied.refusal or original.digest != copied.digest:
            return False
        error_ms = 0 if self.shard.has_expiry_times else ESTIMATED_EXPIRY_ERROR_MS
        return abs(original.expires_ms - copied.expires_ms) <= error_ms

    def _names_another_database(self, key: bytes) -> bool:
        return self.shard.database == 0 and key.startswith(_DATABASE_PREFIXES)

    def _read_from_redis(self, keys: list[bytes]) -> Iterator[KeyContent]:
        for content in contents.read_keys(self.shard, keys):
            yield (
                content._replace(commands=iter(_refuse_key_of_another_database, None))
                if self._names_another_database(content.key)
                else content
            )

    def _copy(self, persist: bool, keys: list[bytes], reasons: dict[bytes, str]) -> None:
        originals = (one._replace(commands=self._check_if_gone(one.commands)) for one in self._read_from_redis(keys))
        WritePipeline(self.target).replace_keys(originals, reasons, persist)

    def _check_if_gone(self, commands: Iterator[Command]) -> Iterator[Command]:
        """Yield `commands`. Without any, the copy is deleted, so first check that Redis has not lost the key."""
        first = next(commands, None)
        if first is None:
            self.shard.health.check(self.shard.server)
            return
        yield first
        yield from commands

    @property
    def _retrier(self) -> Retrier:
        return Retrier((self.shard.server, self.target), self.patience_s)


class Retrier(NamedTuple):
    """Repeats requests to `servers` on new connections. Raises `Unavailable` after `patience_s` without progress."""

    servers: tuple[Server, ...]
    patience_s: float

    def request[T](self, request: Callable[[], T]) -> T:
        """Return the result of `request`. While a server is unavailable, retry for up to `patience_s`."""

        def step(_: list[bytes], results: dict[bytes, T]) -> None:
            results[b""] = request()

        return self.for_keys([b""], step)[b""]

    def for_keys[T](self, keys: list[bytes], step: Callable[[list[bytes], dict[bytes, T]], None]) -> dict[bytes, T]:
        """Repeat `step` for the keys that have no result yet."""
        results: dict[bytes, T] = {}
        deadline, delay_s = inf, DELAY_MIN_S
        while left := [key for key in keys if key not in results]:
            before = len(results)
            try:
                step(left, results)
            except Unavailable:
                for server in self.servers:
                    server.close()
                if len(results) > before or deadline == inf:
                    deadline, delay_s = time.monotonic() + self.patience_s, DELAY_MIN_S
                if time.monotonic() >= deadline:
                    raise
                time.sleep(delay_s)
                delay_s = min(2 * delay_s, DELAY_MAX_S)
        return results


def list_libraries(server: Server) -> dict[bytes, bytes]:
    """Return the code of each function library, by name."""
    described = [dict(zip(one[::2], one[1::2], strict=True)) for one in server.call(b"FUNCTION", b"LIST", b"WITHCODE")]
    return {one[b"library_name"]: one[b"library_code"] for one in described}


def _refuse_key_of_another_database() -> Command:
    """Refuse a key whose name begins with the prefix that Quorate uses for another Redis database."""
    raise KeyRefused("in Quorate, this name refers to a key in another database. Rename the key in Redis")


def _run_on_each_key[T](server: Server, verb: bytes, if_refused: T, keys: list[bytes], results: dict[bytes, T]) -> None:
    for key, reply in zip(keys, server.pipeline_commands((verb, key) for key in keys), strict=True):
        try:
            results[key] = server.raise_if_error(reply)
        except KeyRefused:  # Quorate has refused the key: its name is too long, or its bucket is read-only.
            results[key] = if_refused


def _replacement_commands(content: KeyContent, persist: bool) -> Iterator[Command]:
    key, expiry = content.key, b"%d" % content.expires_ms
    first = next(content.commands, None)
    if first is not None and first[0] == b"SET":
        if content.expires_ms:
            yield (*first, b"PXAT", expiry)
            return
        yield first
    else:
        yield b"DEL", key
        if first is None:
            return
        yield first
        yield from content.commands
    if content.expires_ms:
        yield b"PEXPIREAT", key, expiry
    elif persist:
        yield b"PERSIST", key


class WritePipeline:
    """Pipelines a bounded number of writes, and records which keys failed. Commands on one key take effect in order."""

    def __init__(self, target: Server, check: Callable[[list[Command]], None] = lambda commands: None) -> None:
        """`check` is called before each batch of commands is sent, and may raise an error."""
        self._target = target
        self._check = check
        self._queued_commands: list[tuple[bytes, Command]] = []
        self._queued_bytes = 0
        self._fully_queued_keys: list[bytes] = []
        self._failed_keys: set[bytes] = set()
        self.begun: set[bytes] = set()
        """The keys for which at least one write has succeeded."""
        self.stored: list[bytes] = []
        self.refused: dict[bytes, str] = {}
        self.failure: Unavailable | None = None

    def replace_keys(self, originals: Iterable[KeyContent], reasons: dict[bytes, str], persist: bool = False) -> None:
        """Write `originals`. `reasons` gets "" for each stored key, and the reason for each refused one."""
        try:
            for content in originals:
                self.add(content.key, _replacement_commands(content, persist))
            self.flush()
        finally:
            reasons.update(dict.fromkeys(self.stored, ""))
        # Delete refused keys that were partly written, so that no partial copy remains.
        partial_keys = [key for key in self.refused if key in self.begun]
        _run_on_each_key(self._target, b"DEL", 0, partial_keys, {})
        reasons.update(self.refused)
        if self.failure is not None:
            raise self.failure

    def add(self, key: bytes, commands: Iterable[Command]) -> None:
        words = 0
        try:
            for command in commands:
                self._queued_commands.append((key, command))
                self._queued_bytes += sum(map(len, command))
                words += len(command)
                if (
                    self._queued_bytes >= WRITE_BYTES_MAX
                    or len(self._queued_commands) >= WRITE_COMMANDS_MAX
                    or words >= KEY_ARGUMENTS_MAX
                ):
                    self.flush()
                    words = 0
                if key in self._failed_keys:
                    return
        except KeyRefused as error:
            self.refused[key] = str(error)
        else:
            self._fully_queued_keys.append(key)

    def flush(self) -> None:
        commands = [command for _, command in self._queued_commands]
        self._check(commands)
        replies = self._target.pipeline_commands(commands, WRITE_BYTES_MAX)
        for (key, _), reply in zip(self._queued_commands, replies, strict=True):
            try:
                self._target.raise_if_error(reply)
                self.begun.add(key)
            except KeyRefused as error:
                # Keep only a key's first failure, because it may be the cause of later refusals.
                if key not in self._failed_keys:
                    self.refused[key] = str(error)
                self._failed_keys.add(key)
            except Unavailable as error:
                self.failure = error
                self._failed_keys.add(key)
        self.stored += [key for key in self._fully_queued_keys if key not in self._failed_keys]
        self._queued_commands, self._queued_bytes, self._fully_queued_keys = [], 0, []
