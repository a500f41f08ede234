"""Runs a node's shipper while the cluster keeps a history, and keeps it from filling the node's disk.

The bound is enforced here, because a shipper that hangs could not enforce it. Without a history, the bound is zero, so
the logs that RocksDB has finished are simply removed.
"""

import contextlib
import logging
import os
import shutil
import subprocess
import threading
from functools import partial
from typing import Final

import msgspec

from quorate._process import python_command
from quorate.adapters.runtime.system import LoopScheduler
from quorate.adapters.runtime.threads import in_thread
from quorate.adapters.storage.history.log_reader import archived_logs
from quorate.adapters.storage.rocksdb_open import DATABASE_NAME
from quorate.adapters.storage.rocksdb_space import remove_archived_log
from quorate.base.limits import HISTORY_SPOOL_FRACTION_MAX
from quorate.interface.backups.history import OVERDUE_S, Span
from quorate.metadata.history import HistorySetting
from quorate.node.node import Node
from quorate.server.backups.history import shipper
from quorate.server.backups.history.shipper import REREAD, SHIP, Order, Report
from quorate.server.backups.history.spool import SEGMENT_BYTES_MAX, held_files, remove_read_logs, trim
from quorate.server.directory.data_directory import DataDirectory, Identity, workers_on_host

CHECK_INTERVAL_MS: Final = 2_000
STOP_TIMEOUT_S: Final = 5.0
"""A node that stops waits this long for its last changes to be uploaded. The rest follows when it starts again."""
_SPOOL_NAME: Final = "history"

log = logging.getLogger("quorate.history")


class Shipping:
    def __init__(self, identity: Identity, node: Node, directory: DataDirectory, scheduler: LoopScheduler) -> None:
        self._identity = identity
        self._node = node
        self._history = node.admin.history
        self._scheduler = scheduler
        self._database = directory.store_path / DATABASE_NAME
        self._spool = directory.store_path / _SPOOL_NAME
        self._workers = workers_on_host(directory.path)
        self._setting: HistorySetting | None = None
        self._process: subprocess.Popen[bytes] | None = None
        self._last_read = Report(b"", 0, "")
        """The shipper's latest report. The thread that reads them sets it."""
        self._has_read = threading.Condition()
        self._announced = b""
        self._reported_ms = 0.0
        self._may_have_spool = True
        self._is_dropping = False
        node.ports.tasks.add("history-shipper", self._check, CHECK_INTERVAL_MS)
        node.watch_ring(lambda _: self._follow_setting())

    def ship(self) -> None:
        """Have all changes up to the latest mark archived now."""
        self._send(SHIP)

    def on_backups_changed(self) -> None:
        self._send(REREAD)

    def stop(self) -> None:
        """Archive the last changes of a node that has stopped, if the destination works, and end the shipper.

        This blocks the event loop, whose timers must not reach the store any more.
        """
        position = self._history.marks.position
        if self._process is not None and position is not None:
            self.ship()
            with self._has_read:
                self._has_read.wait_for(
                    lambda: self._last_read.problem or self._last_read.archived_s >= position.second, STOP_TIMEOUT_S
                )
        self.end_shipper()
        if self._setting is None:
            with contextlib.suppress(OSError):
                self._remove_leftovers()

    def _follow_setting(self) -> None:
        setting = self._node.view.metadata.history
        if setting != self._setting:
            self.end_shipper()
            self._setting = setting
            self._set_problem("")
            self._start_shipper()

    def _start_shipper(self) -> None:
        setting = self._setting
        if setting is None or (setting.key_id and not setting.key):  # A joining node receives the key later.
            return
        self._may_have_spool = True
        self._reported_ms = self._node.ports.clock.monotonic_ms()
        try:
            process = subprocess.Popen(python_command(shipper.__name__), stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        except OSError as error:
            self._set_problem(f"its shipper cannot be started: {error}")
            return
        assert process.stdin is not None
        os.set_blocking(process.stdin.fileno(), False)
        self._process = process
        paths = (str(self._database.absolute()), str(self._spool.absolute()))
        self._send(msgspec.json.encode(Order(setting, self._identity.cluster_id, self._identity.name, *paths)) + b"\n")
        threading.Thread(target=self._read_reports, args=(process,), name="quorate-history", daemon=True).start()

    def end_shipper(self) -> None:
        if self._process is not None:
            self._process.kill()
            self._process = None

    def _send(self, line: bytes) -> None:
        if self._process is not None and self._process.stdin is not None:
            with contextlib.suppress(OSError):  # The shipper has ended or hangs, and will be restarted.
                os.write(self._process.stdin.fileno(), line)

    def _read_reports(self, process: subprocess.Popen[bytes]) -> None:
        """Pass the shipper's reports to the event loop until it ends. Runs in a thread."""
        assert process.stdout is not None
        with contextlib.suppress(RuntimeError):  # The event loop is closed.
            for line in process.stdout:
                with contextlib.suppress(ValueError):  # A shipper that was killed can leave half a line.
                    report = msgspec.json.decode(line, type=Report)
                    with self._has_read:
                        self._last_read = report
                        self._has_read.notify()
                    spans = msgspec.msgpack.decode(report.spans, type=list[Span]) if report.spans else None
                    self._scheduler.deliver(partial(self._on_report, process, report, spans))
            self._scheduler.deliver(partial(self._on_ended, process))

    def _on_report(self, process: subprocess.Popen[bytes], report: Report, spans: list[Span] | None) -> None:
        if process is not self._process:
            return
        if spans is not None and report.spans != self._announced:
            self._announced = report.spans
            self._history.announce(spans)
        self._reported_ms = self._node.ports.clock.monotonic_ms()
        self._set_problem(report.problem)

    def _on_ended(self, process: subprocess.Popen[bytes]) -> None:
        if process is self._process:
            self._process = None
            self._set_problem("its shipper has ended, and is being restarted")
        threading.Thread(target=process.communicate, daemon=True).start()  # Close its pipes, and collect it.

    def _set_problem(self, problem: str) -> None:
        if problem and not self._history.problem:
            log.warning("the history is interrupted: %s", problem)
        elif self._history.problem and not problem and self._setting is not None:
            log.info("the history continues")
        self._history.problem = problem

    async def _check(self) -> float:
        if self._setting is None:
            if self._may_have_spool or archived_logs(self._database):
                self._may_have_spool = False
                with contextlib.suppress(OSError):
                    await in_thread(self._remove_leftovers)
            return CHECK_INTERVAL_MS
        if self._process is None:
            self._start_shipper()
        elif self._node.ports.clock.monotonic_ms() - self._reported_ms > 1000 * OVERDUE_S and not self._history.problem:
            self._set_problem("its shipper is slow or hangs. Check the destination")
        with contextlib.suppress(OSError):  # The node's own check reports a disk that fails.
            self._on_trimmed(
                *await in_thread(partial(self._trim, self._setting.id, self._node.disk_watch.writable_bytes))
            )
        return CHECK_INTERVAL_MS

    def _remove_leftovers(self) -> None:
        for file in archived_logs(self._database):
            if self._setting is None:
                remove_archived_log(file)
        if self._setting is None:
            shutil.rmtree(self._spool, ignore_errors=True)

    def _trim(self, history: int, writable_bytes: int | None) -> tuple[int, int, bool]:
        """Enforce the bound. Return the number of dropped files, the bytes that are left, and whether a cut is due."""
        unread_bytes = remove_read_logs(self._spool, self._database, history)
        segments, logs = held_files(self._spool, self._database)
        bytes_max = int(shutil.disk_usage(self._database).total * HISTORY_SPOOL_FRACTION_MAX) // max(1, self._workers)
        if writable_bytes is not None:  # Leave clients at least half of the remaining room.
            bytes_max = min(bytes_max, (sum(segments.values()) + sum(logs.values()) + writable_bytes) // 2)
        # RocksDB finishes many logs together. Unless most have been read by then, they could exceed the bound.
        # A finished log is read soon too, because `quorate compact` waits for its removal.
        is_due = bool(logs) or unread_bytes > min(SEGMENT_BYTES_MAX, bytes_max // 4)
        return trim(segments, logs, bytes_max), sum(segments.values()) + sum(logs.values()), is_due

    def _on_trimmed(self, removed: int, held_bytes: int, is_cut_due: bool) -> None:
        self._history.spooled_bytes = held_bytes
        if removed:
            self._node.count("history_files_dropped")
            if not self._is_dropping:
                log.error("the history's spool is full, so changes are dropped. They leave a gap until the next backup")
        self._is_dropping = bool(removed) or (self._is_dropping and bool(self._history.problem))
        if is_cut_due:
            self.ship()
