"""Measures the lag of the event loop, and keeps a node's last hour of figures and log lines for the dashboard."""

import logging
import time
from collections import deque
from collections.abc import Callable
from typing import Final, NamedTuple

from quorate._platform import resident_bytes
from quorate.base.errors import StorageError
from quorate.base.measures import LatencyHistogram, quantile_ms
from quorate.base.node_ports import Ports
from quorate.interface.calls.reports import ShowActivity, ShowTop, ShowUsage
from quorate.interface.reports.activity import (
    HISTORY_EVENTS_MAX,
    HISTORY_POINTS_MAX,
    HISTORY_STEP_MS,
    Event,
    LastBackup,
    NodeHistory,
    Point,
)
from quorate.interface.reports.command_log import CommandLog
from quorate.metadata.ring_events import NEW_VERSION_MESSAGE
from quorate.node.admin.reports.activity_survey import ActivityReports
from quorate.node.node import Node

EVENT_CHARACTERS_MAX: Final = 500
_FAILURE_KINDS: Final = ("unavailable", "overloaded", "unknown")
_UNRECORDED_LOGGERS: Final = ("quorate.audit", "quorate.http", "quorate.dynamodb")
"""Loggers that are left out of the dashboard's history, because their per-request lines would crowd out the rest."""


class _CounterTotals(NamedTuple):
    now_ms: float
    gets: int
    puts: int
    failures: int
    get_counts: list[int]
    put_counts: list[int]
    processor_s: float


class _LogEventCollector(logging.Handler):
    def __init__(self) -> None:
        super().__init__(logging.INFO)
        self.events: deque[Event] = deque(maxlen=HISTORY_EVENTS_MAX)

    def emit(self, record: logging.LogRecord) -> None:
        if record.name.startswith(_UNRECORDED_LOGGERS) or record.msg == NEW_VERSION_MESSAGE:
            return
        try:
            text = record.getMessage()[:EVENT_CHARACTERS_MAX].encode(errors="backslashreplace").decode()
        except Exception:  # A failure to log must never fail a request.
            self.handleError(record)
        else:
            self.events.append(Event(int(record.created * 1000), record.levelname.lower(), text))


class Recorder:
    """Records measurements and log lines from its creation until `stop`."""

    def __init__(self, node: Node, log: CommandLog, last_backup: Callable[[], LastBackup | None]) -> None:
        self._node = node
        self._last_backup = last_backup
        self._points: deque[Point] = deque(maxlen=HISTORY_POINTS_MAX)
        self._events = _LogEventCollector()
        self._totals = self._read_totals()
        self.reports = ActivityReports(node.router, log, self._history_since, node.admin.bucket_sizes)
        node.admin.serve(
            ShowTop.handled_by(lambda _, reply: self.reports.top(reply)),
            ShowUsage.handled_by(lambda _, reply: self.reports.usage(reply)),
            ShowActivity.handled_by(lambda call, reply: self.reports.history(call.since_ms, reply)),
        )
        logging.getLogger("quorate").addHandler(self._events)
        node.ports.tasks.add("history", self._record_point, self._delay_to_next_point_ms())

    def stop(self) -> None:
        logging.getLogger("quorate").removeHandler(self._events)

    def _history_since(self, since_ms: int) -> NodeHistory:
        events = [event for event in self._events.events.copy() if event.unix_ms >= since_ms]
        return NodeHistory([point for point in self._points if point.unix_ms >= since_ms], events, self._last_backup())

    def _delay_to_next_point_ms(self) -> float:
        """Return the delay until the next measurement. All nodes measure at the same times, so values can be summed."""
        now_ms = self._node.ports.clock.wall_ms()
        self._due_ms = (now_ms + HISTORY_STEP_MS + HISTORY_STEP_MS // 10) // HISTORY_STEP_MS * HISTORY_STEP_MS
        return self._due_ms - now_ms

    def _record_point(self) -> float:
        self.reports.end_period()
        before, now = self._totals, self._read_totals()
        self._totals = now
        seconds = max(0.001, (now.now_ms - before.now_ms) / 1000)
        gets = [count - earlier for count, earlier in zip(now.get_counts, before.get_counts, strict=True)]
        puts = [count - earlier for count, earlier in zip(now.put_counts, before.put_counts, strict=True)]
        try:
            data_bytes = self._node.ports.engine.data_bytes()
        except StorageError:
            data_bytes = 0
        point = Point(
            self._due_ms,
            round((now.gets - before.gets) / seconds, 1),
            round((now.puts - before.puts) / seconds, 1),
            round((now.failures - before.failures) / seconds, 1),
            quantile_ms(gets, 0.5),
            quantile_ms(gets, 0.99),
            quantile_ms(puts, 0.5),
            quantile_ms(puts, 0.99),
            sum([count.hints for count in self._node.storage.hints.backlog_by_replica.values()]),
            data_bytes,
            resident_bytes(),
            round((now.processor_s - before.processor_s) / seconds, 3),
        )
        self._points.append(point)
        return self._delay_to_next_point_ms()

    def _read_totals(self) -> _CounterTotals:
        measures = self._node.load.measures
        return _CounterTotals(
            self._node.ports.clock.monotonic_ms(),
            sum(measures.gets.values()),
            sum(measures.puts.values()),
            sum([measures.gets[kind] + measures.puts[kind] for kind in _FAILURE_KINDS]),
            measures.get_latency.counts.copy(),
            measures.put_latency.counts.copy(),
            time.process_time(),
        )


LAG_INTERVAL_MS = 100


class LoopLag:
    """Sets a timer ten times a second, and records how late the event loop runs it."""

    def __init__(self, ports: Ports) -> None:
        self.histogram = LatencyHistogram()
        self._clock = ports.clock
        self._task = ports.tasks.add("event-loop-lag", self._tick, LAG_INTERVAL_MS)

    def _tick(self) -> float:
        self.histogram.record(max(0.0, self._clock.monotonic_ms() - self._task.due_ms))
        return LAG_INTERVAL_MS
