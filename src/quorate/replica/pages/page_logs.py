"""Holds each busy key's log of changed pages (`values.pages.page_log`). Every entry is both in memory and on disk.

`node.upkeep.page_collector` empties the logs in periodic *rounds*. It first writes out, as whole pages, the logged
pages that are still in use (`needed`).
"""

from bisect import bisect_left
from collections.abc import Iterable, Iterator
from functools import partial
from operator import attrgetter
from typing import Final

from quorate.base.limits import PAGE_LOGS_BYTES_MAX, PAGED_KEYS_NOTED_MAX
from quorate.base.ports import Engine, Pin, Space
from quorate.storage.commit_queue import CommitQueue
from quorate.values.pages.page_log import (
    LOG_KEY_PREFIX,
    LOG_KEYS_END,
    FindPage,
    PageLog,
    entry_key,
    page_ids_in,
    split_entry_key,
)
from quorate.values.pages.page_set import ID_BYTES, PAGE_KEY_PREFIX, page_key

_ENTRY_OVERHEAD_BYTES: Final = 150
_PAGE_OVERHEAD_BYTES: Final = 110
"""Python's memory overhead for one log entry (`_ENTRY_OVERHEAD_BYTES`), and for each page in it."""
_BUSY_WRITES: Final = 4
"""A key gets a page log after this many writes since the logs were last emptied. With fewer writes, a log would save
little."""
_OWN_BYTES_MAX: Final = PAGE_LOGS_BYTES_MAX // 4 * 3
"""How much of the page logs' memory this node's own writes may use. The rest is reserved for entries from peers, for
which logging saves more work."""
_entry_number: Final = attrgetter("number")


def _memory_bytes_of(entry: bytes) -> int:
    return _ENTRY_OVERHEAD_BYTES + len(entry) + entry[0] * _PAGE_OVERHEAD_BYTES


class PageLogs:
    """Holds all keys' logs of changed pages within a memory limit, and decides which keys are busy enough for a log."""

    def __init__(self, commits: CommitQueue) -> None:
        self._commits = commits
        self.by_key: dict[bytes, PageLog] = {}
        self.number = 0
        """The number of the next entry. It is 0 until the stored entries are loaded."""
        self.size_bytes = 0
        self._write_counts_by_key: dict[bytes, int] = {}
        """For each storage key, how many writes this node has coordinated since `begin_round`."""

    def load(self, engine: Engine) -> None:
        """Read all stored entries. Raises `StorageError`."""
        last = 0
        for stored_key, entry in engine.scan(Space.DATA, LOG_KEY_PREFIX, LOG_KEYS_END):
            key, number = split_entry_key(stored_key)
            self._index_entry(key, number, entry, page_ids_in(entry))
            last = max(last, number)
        for log in self.by_key.values():
            log.needed = dict.fromkeys(log.pages)
        self.number = last + 1

    def should_log_write(self, key: bytes) -> bool:
        """Count a write that this node coordinates. Returns True if it should be logged."""
        writes = self._write_counts_by_key.get(key, 0)
        if writes or len(self._write_counts_by_key) < PAGED_KEYS_NOTED_MAX:
            self._write_counts_by_key[key] = writes + 1
        return writes >= _BUSY_WRITES and self.number > 0 and self.size_bytes < _OWN_BYTES_MAX

    def begin_round(self) -> None:
        """Restart the count of each key's writes. Very busy keys still count as busy."""
        self._write_counts_by_key = {
            key: _BUSY_WRITES for key, writes in self._write_counts_by_key.items() if writes >= 2 * _BUSY_WRITES
        }

    def has_room(self) -> bool:
        return self.number > 0 and self.size_bytes < PAGE_LOGS_BYTES_MAX

    def append(self, key: bytes, entry: bytes, ids: list[bytes]) -> None:
        self._commits.queue(entry_key(key, self.number), entry)
        self._index_entry(key, self.number, entry, ids)
        self.number += 1

    def _index_entry(self, key: bytes, number: int, entry: bytes, ids: list[bytes]) -> None:
        log = self.by_key.get(key)
        if log is None:
            log = self.by_key[key] = PageLog()
        log.add(number, entry, ids)
        self.size_bytes += _memory_bytes_of(entry)

    def has(self, key: bytes, page: bytes) -> bool:
        """True if `page` is in the key's log."""
        log = self.by_key.get(key)
        return log is not None and page in log.pages

    def use(self, key: bytes, root: bytes) -> None:
        """Note that the logged tree `root` is in use, so that it is stored before its log entries are removed."""
        log = self.by_key.get(key)
        if log is not None:
            log.use(root)

    def need(self, key: bytes, roots: Iterable[bytes]) -> None:
        """Mark the logged pages among `roots` as `needed`, so that they are stored before their log entries are
        removed. Unlike `PageLog.use`, this also marks pages whose log entries are not due for removal yet."""
        log = self.by_key.get(key)
        if log is not None:
            for root in roots:
                if root in log.pages:
                    log.needed[root] = None

    def seal(self, key: bytes, roots: Iterable[bytes]) -> None:
        """Mark the key's current entries for removal. Pages under `roots`, and any used from now on, will be stored
        first."""
        self.by_key[key].sealed = self.number
        self.need(key, roots)

    def has_older(self, key: bytes, number: int) -> bool:
        """True if the key's log has an entry numbered below `number`."""
        log = self.by_key.get(key)
        return log is not None and log.entries[0].number < number

    def remove_sealed(self, key: bytes, count: int) -> None:
        """Remove up to `count` of the entries that `seal` has marked, newest first."""
        log = self.by_key[key]
        assert not log.needed, "the pages that are needed were stored first"
        end = bisect_left(log.entries, log.sealed, key=_entry_number)
        begin = max(0, end - count)
        for entry in reversed(log.entries[begin:end]):
            for page in page_ids_in(entry.encoded):
                if log.pages.get(page) is entry:
                    del log.pages[page]
            self._commits.queue(entry_key(key, entry.number), None)
            self.size_bytes -= _memory_bytes_of(entry.encoded)
        del log.entries[begin:end]
        if not log.entries:
            del self.by_key[key]


class LoggedPin:
    """A snapshot (`Pin`) of the engine that also includes the pages that exist only in logs. A scan finds such a page
    only if its range is exactly that page's key."""

    def __init__(self, pin: Pin, logs: PageLogs, cached: FindPage) -> None:
        """`pin` must have just been taken, with no writes queued."""
        self._pin = pin
        self._find_cached_page = cached
        self._logs_by_prefix: dict[bytes, PageLog] = {}
        """A copy of each key's log, by the prefix of that key's pages."""
        for key, log in logs.by_key.items():
            own = self._logs_by_prefix[page_key(key)] = PageLog()
            own.pages = log.pages.copy()

    def scan(self, start: bytes, end: bytes) -> Iterator[tuple[bytes, bytes]]:
        prefix, page = start[:-ID_BYTES], start[-ID_BYTES:]
        log = self._logs_by_prefix.get(prefix) if start.startswith(PAGE_KEY_PREFIX) and end == start + b"\0" else None
        if log is not None and page in log.pages:
            encoded = self._find_cached_page(page) or log.built(
                page, partial(self._read_stored_page, prefix), self._find_cached_page
            )
            if encoded is not None:
                return iter([(start, encoded)])
        return self._pin.scan(start, end)

    def _read_stored_page(self, prefix: bytes, page: bytes) -> bytes | None:
        return dict(self._pin.scan(prefix + page, prefix + page + b"\0")).get(prefix + page)

    def close(self) -> None:
        self._logs_by_prefix = {}
        self._pin.close()
