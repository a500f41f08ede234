"""Interprets --bucket, --prefix, --key, --keys-from and --written-between. Different options narrow each other."""

import os
from codecs import BOM_UTF8
from collections.abc import Iterable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from functools import partial
from typing import IO, Final, NamedTuple

import click
import msgspec

from quorate.base.errors import CallerError
from quorate.base.keyspace import BATCH_KEY_PREFIX, check_key, split_name
from quorate.base.limits import COMMAND_BYTES_MAX
from quorate.base.plain_text import printable
from quorate.cli.common.options import bucket_bytes
from quorate.cli.connections.cluster_clock import ClusterClock
from quorate.cli.output.tables import show_message
from quorate.cli.selection.key_sets import KeySet, temporary_key_set
from quorate.cli.selection.options import KeyOptions
from quorate.cli.selection.time_window import TimeWindow, parse_window, zone_notice
from quorate.data.tables.primary_keys import SORT_SEPARATOR
from quorate.data.tables.table import Table, bucket_of
from quorate.data.tables.values import checked_item
from quorate.metadata.table_names import BUCKET_PREFIX
from quorate.server.backups.selection import buckets_matching
from quorate.values.indexes.item_keys import sortable_bytes
from quorate.values.intent_types import KeyName

_LINE_BYTES_MAX: Final = 8 * COMMAND_BYTES_MAX
"""A line of `diff` has two values, and JSON makes them longer."""


class _KeyLine(msgspec.Struct):
    bucket: str | None = None
    key: str | None = None
    key_base64: bytes | None = None


_decode_line: Final = msgspec.json.Decoder(_KeyLine).decode


class _KeyList(NamedTuple):
    """The keys of --key, or of --keys-from."""

    typed: KeySet
    """Keys in plain text. In a table, they are partition keys."""
    stored: KeySet
    """Keys from JSON lines. In a table, each is one item's."""


def parse_bucket(text: str) -> bytes:
    """Like `bucket_bytes`, but it also takes a table whose name is too long for a bucket."""
    table = text.removeprefix(BUCKET_PREFIX.decode())
    return bucket_bytes(bucket_of(table).decode() if table != text and table.isascii() else text)


@contextmanager
def parse_selection(buckets: Sequence[str], options: KeyOptions, clock: ClusterClock) -> Iterator[KeySelection]:
    """Raises `UsageError` or `CallerError` if an option or a line of --keys-from is invalid."""
    with ExitStack() as stack:
        yield KeySelection(tuple(dict.fromkeys(map(parse_bucket, buckets))), options, clock, stack)


class KeySelection:
    """The keys that a command works on. `patterns` may have wildcards, and is empty for all buckets."""

    def __init__(self, patterns: tuple[bytes, ...], options: KeyOptions, clock: ClusterClock, stack: ExitStack) -> None:
        if options.prefix == "":  # A shell variable may be unset.
            raise click.UsageError("--prefix is empty, so it would select every key")
        self.patterns = patterns
        self.options = options
        self.prefix = os.fsencode(options.prefix or "")
        self.window = _parse_window(options.written_between, clock)
        self._stack = stack
        self._lists: list[_KeyList] = []
        if options.keys:
            self._add_list().typed.add(self._name_of(os.fsencode(key)) for key in options.keys)
        if options.keys_from is not None:
            self._read_file(options.keys_from, self._add_list())

    @property
    def names_keys(self) -> bool:
        return bool(self._lists)

    def named_buckets(self) -> list[bytes]:
        """Return the buckets of the named keys, as far as `patterns` selects them."""
        found = sorted({bucket for keys in self._lists[-1] for bucket in keys.buckets()})
        matching = {bucket for pattern in self.patterns for bucket in buckets_matching(pattern, found)}
        return sorted(matching) if self.patterns else found

    def in_bucket(self, bucket: bytes, table: Table | None) -> BucketKeys:
        """`table` is the bucket's DynamoDB table, if any. Raises `CallerError` for an invalid partition key."""
        if table is not None and self.prefix and table.key_schema[0].kind != "S":
            raise CallerError(f"--prefix needs a partition key that is a string. Use --key for table '{table.name}'")
        lists = self._lists if table is None else [self._as_items(one, bucket, table) for one in self._lists]
        return BucketKeys(bucket, table, self.prefix, lists)

    def _new_set(self) -> KeySet:
        return self._stack.enter_context(temporary_key_set())

    def _add_list(self) -> _KeyList:
        self._lists.append(_KeyList(self._new_set(), self._new_set()))
        return self._lists[-1]

    def _as_items(self, keys: _KeyList, bucket: bytes, table: Table) -> _KeyList:
        prefixes = self._new_set()
        prefixes.add((bucket, _prefix_of_items(table, key)) for key in keys.typed.keys(bucket))
        return keys._replace(typed=prefixes)

    def _name_of(self, key: bytes) -> KeyName:
        if len(self.patterns) > 1:
            raise click.UsageError("for keys of several buckets, leave out --bucket, and write each as BUCKET:KEY")
        name = (self.patterns[0], key) if self.patterns else split_name(key)
        check_key(name[1])
        return name

    def _read_file(self, file: IO[bytes], keys: _KeyList) -> None:
        for number, raw in enumerate(iter(partial(file.readline, _LINE_BYTES_MAX), b""), 1):
            line = raw.removeprefix(BOM_UTF8 if number == 1 else b"").rstrip(b"\r\n")
            try:
                if line.startswith(b'{"'):
                    keys.stored.add([self._name_in(_decode_line(line))])
                elif line in (b"{", b"["):
                    raise CallerError("each JSON object must be on one line, as `jq -c` writes it")
                elif line:
                    keys.typed.add([self._name_of(line)])
            except (CallerError, ValueError, RecursionError) as error:
                raise CallerError(f"line {number} of --keys-from names no key: {error}") from None

    def _name_in(self, line: _KeyLine) -> KeyName:
        key = line.key_base64 if line.key is None else line.key.encode()
        if key is None:
            raise CallerError("it has no field 'key'")
        check_key(key)
        if line.bucket is None and len(self.patterns) != 1:
            raise CallerError("it has no field 'bucket'. Name one bucket with --bucket")
        return self.patterns[0] if line.bucket is None else bucket_bytes(line.bucket), key


def _parse_window(texts: tuple[str, str] | None, clock: ClusterClock) -> TimeWindow | None:
    if texts is None:
        return None
    window = parse_window(*texts, clock.now_s())
    if notice := zone_notice(texts, window):
        show_message(notice, err=True)
    return window


def _prefix_of_items(table: Table, partition_key: bytes) -> bytes:
    """Return how the stored keys of the items with this partition key begin."""
    name, kind = table.key_schema[0]
    try:
        value = checked_item({name: {kind: partition_key.decode()}})[name][kind]
    except CallerError, ValueError:
        raise CallerError(f"'{printable(partition_key)}' is no partition key of table '{table.name}'") from None
    return table.collection_prefix(sortable_bytes(kind, value)) + SORT_SEPARATOR


class BucketKeys:
    """The selected keys of one bucket, apart from the window. They are among `exact_keys`, or begin with one of
    `prefixes`. A table's description, its stream and other internal keys are never selected."""

    def __init__(self, bucket: bytes, table: Table | None, prefix: bytes, lists: list[_KeyList]) -> None:
        self.bucket = bucket
        self.table = table
        self._prefix = prefix
        self._lists = lists

    def matches(self, key: bytes) -> bool:
        if self.table is None:
            typed, fits = key, key.startswith(self._prefix) and not key.startswith(BATCH_KEY_PREFIX)
        elif key.startswith(self.table.item_prefix):
            partition_key = self.table.partition_key_in(key)
            typed = self.table.collection_prefix(partition_key) + SORT_SEPARATOR
            fits = partition_key.startswith(self._prefix)
        else:
            return False
        return fits and all(
            one.typed.has(self.bucket, typed) or one.stored.has(self.bucket, key) for one in self._lists
        )

    def exact_keys(self) -> Iterator[bytes]:
        """Yield the selected keys that are named in full. A key may appear twice."""
        for typed, stored in self._lists[-1:]:
            yield from filter(self.matches, stored.keys(self.bucket))
            if self.table is None:
                yield from filter(self.matches, typed.keys(self.bucket))

    def prefixes(self) -> Iterable[bytes]:
        if not self._lists:
            return [self._prefix if self.table is None else self.table.item_prefix]
        return [] if self.table is None else self._lists[-1].typed.keys(self.bucket)
