"""The audit log's lines for writes: who wrote which key, with what command and result. They never have a value.

A write is logged if its bucket has `audit=true`, or if it comes from one of Quorate's own tools. The node to which the
client is connected logs it, once its result is known.

A request on many keys is logged in steps, and a bulk tool's keys are only counted after the first few. Any client can
claim to be that tool, so in an audited bucket only an admin's keys are counted.
"""

import logging
from collections import Counter, deque
from collections.abc import Iterable, Iterator
from enum import StrEnum, auto
from itertools import islice
from typing import Final, NamedTuple

from quorate.api.audit_lines import host_of, write_log_line
from quorate.base.limits import MIB
from quorate.base.ports import Scheduler
from quorate.data.keys import Key
from quorate.data.tables.item_names import readable_name
from quorate.dynamo.ring.buckets import BucketTable
from quorate.interface.client_tools import Tool
from quorate.metadata.users import Account

WRITES_PER_STEP: Final = 128
WAITING_BYTES_MAX: Final = 64 * MIB
"""While the requests that are partly logged hold this much memory, the rest of a further one is dropped."""
BULK_KEYS_NAMED: Final = 100
BULK_INTERVAL_MS: Final = 5_000.0


class Result(StrEnum):
    OK = auto()
    UNCHANGED = auto()
    """The write's condition was not met."""
    FAILED = auto()
    UNKNOWN = auto()


class Writer(NamedTuple):
    account: Account
    address: str
    tool: Tool | None


class Write(NamedTuple):
    command: str
    key: Key
    result: Result


class _Request(NamedTuple):
    writer: Writer
    writes: Iterator[Write | None]
    size_bytes: int


class _BulkRun:
    """The writes of one user's bulk tool on one host. It ends after an interval without any."""

    def __init__(self) -> None:
        self.named_count = 0
        self.counts: Counter[tuple[str, bytes, Result]] = Counter()
        """The keys since the last report, by command, bucket and result."""


class WriteLog:
    """Logs the writes of one node's clients."""

    def __init__(self, scheduler: Scheduler) -> None:
        self.has_audited_buckets = False
        """While this is False, only a tool's writes need to be passed to `log`."""
        self._scheduler = scheduler
        self._table = BucketTable()
        self._waiting: deque[_Request] = deque()
        self._waiting_bytes = 0
        self._bulk_runs: dict[tuple[str, str], _BulkRun] = {}

    def follow(self, table: BucketTable) -> None:
        """Use the bucket properties of a new ring."""
        self._table = table
        self.has_audited_buckets = any(one.audit for one in (table.defaults, *table.buckets.values()))

    def is_audited(self, bucket: bytes) -> bool:
        own = self._table.settings(bucket).audit
        return bool(self._table.defaults.audit if own is None else own)

    def log(self, writer: Writer, writes: Iterable[Write | None], size_bytes: int = 0) -> None:
        """Log those `writes` of a request that belong in the log. None stands for work that has found no write.
        `size_bytes` is the memory that `writes` holds until it ends."""
        request = _Request(writer, iter(writes), size_bytes)
        if self._log_some(request):
            return
        if self._waiting_bytes >= WAITING_BYTES_MAX:
            result = "the other keys of this request are not logged, because too many lines are waiting"
            write_log_line(logging.WARNING, "dropped", user=writer.account.name, address=writer.address, result=result)
            return
        self._waiting.append(request)
        self._waiting_bytes += size_bytes
        if len(self._waiting) == 1:
            self._scheduler.call_soon(self._log_waiting)

    def _log_waiting(self) -> None:
        if self._log_some(self._waiting[0]):
            self._waiting_bytes -= self._waiting.popleft().size_bytes
        if self._waiting:
            self._scheduler.call_soon(self._log_waiting)

    def _log_some(self, request: _Request) -> bool:
        """Log the request's next writes, and return True if they were the last."""
        writes = list(islice(request.writes, WRITES_PER_STEP))
        for write in writes:
            if write is not None:
                self._log_one(request.writer, write)
        return len(writes) < WRITES_PER_STEP

    def _log_one(self, writer: Writer, write: Write) -> None:
        (account, address, tool), (command, key, result) = writer, write
        is_audited = self.is_audited(key[0])
        if tool is Tool.BULK and (account.everything or not is_audited):
            run = self._bulk_run_of(account.name, host_of(address))
            if run.named_count == BULK_KEYS_NAMED:
                run.counts[command, key[0], result] += 1
                return
            run.named_count += 1
        if is_audited or tool is not None:
            fields = {"command": command, "key": readable_name(*key), "result": result.value}
            write_log_line(logging.INFO, "write", user=account.name, address=address, **fields)

    def _bulk_run_of(self, user: str, host: str) -> _BulkRun:
        run = self._bulk_runs.get((user, host))
        if run is None:
            run = self._bulk_runs[user, host] = _BulkRun()
            self._scheduler.call_later(BULK_INTERVAL_MS, lambda: self._report_bulk_run(user, host))
        return run

    def _report_bulk_run(self, user: str, host: str) -> None:
        counts = self._bulk_runs[user, host].counts
        if not counts:
            del self._bulk_runs[user, host]
            return
        for (command, bucket, result), count in counts.items():
            fields = {"command": command, "bucket": bucket.decode(), "keys": str(count), "result": result.value}
            write_log_line(logging.INFO, "write", user=user, address=host, **fields)
        counts.clear()
        self._scheduler.call_later(BULK_INTERVAL_MS, lambda: self._report_bulk_run(user, host))
