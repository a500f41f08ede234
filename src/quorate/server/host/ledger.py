"""The supervisor's record of its host as one Redis server: counters, slow log, and the settings of CONFIG SET.

Workers could add up each other's counters. But the sum would drop when one restarts, and a monitor would take all that
remains for new work. The supervisor outlives them, so it adds each worker's increments instead.
"""

import os
import secrets
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial

from msgspec.structs import replace

from quorate.base.ports import Cancellable, Clock
from quorate.interface.reports.command_log import SLOW_LOG_LENGTH_DEFAULT
from quorate.interface.reports.server_figures import (
    PROCESSOR_COUNTERS,
    SLOWLOG_LENGTH,
    SLOWLOG_THRESHOLD,
    WORKER_WAIT_MS,
    Figures,
    HostAsk,
    HostReport,
    HostRequest,
    Numbers,
    SlowEntry,
    WorkerReport,
)

Send = Callable[[HostAsk | HostReport], None]


@dataclass
class _Worker:
    send: Send
    report: WorkerReport | None = None
    is_late: bool = False
    """True from a missed deadline until the next report. No client waits for such a worker."""


@dataclass
class _Round:
    """A request that waits for the workers' reports. Each worker has one at a time."""

    ask: HostAsk
    reply: Send
    awaited: set[str]
    timer: Cancellable


class HostLedger:
    def __init__(self, port: int, clock: Clock, call_later: Callable[[float, Callable[[], None]], Cancellable]) -> None:
        self._clock = clock
        self._call_later = call_later
        self._started_ms = clock.monotonic_ms()
        self._port = port
        self._run_id = secrets.token_hex(20)
        self._workers: dict[str, _Worker] = {}
        self._rounds: dict[int, _Round] = {}
        self._last_round = 0
        self._settings: dict[str, str] = {}
        self._counters: Numbers = {}
        self._slow_entries: list[SlowEntry] = []
        """Newest first."""
        self._new_slow_entries: list[SlowEntry] = []
        """The entries that get their numbers at the end of a round, in the order of their times."""
        self._next_slow_number = 0

    def add_worker(self, name: str, send: Send) -> None:
        """Give a worker that has begun to serve the host's settings. Repeated calls do nothing."""
        if name not in self._workers:
            self._workers[name] = _Worker(send)
            send(HostAsk(0, HostRequest(dict(self._settings))))

    def remove_worker(self, name: str) -> None:
        self._workers.pop(name, None)
        for number in list(self._rounds):
            self._stop_awaiting(name, number)

    def on_reload(self) -> None:
        """Forget the settings that the workers take from the configuration file again."""
        kept = (SLOWLOG_THRESHOLD, SLOWLOG_LENGTH)
        self._settings = {name: value for name, value in self._settings.items() if name in kept}

    def on_ask(self, ask: HostAsk, reply: Send) -> None:
        self._settings |= ask.request.settings
        self._last_round += 1
        number = self._last_round
        awaited = {name for name, worker in self._workers.items() if not worker.is_late}
        timer = self._call_later(WORKER_WAIT_MS, partial(self._finish_round, number))
        self._rounds[number] = _Round(ask, reply, awaited, timer)
        for worker in self._workers.values():
            if ask.request.is_change or not worker.is_late:
                worker.send(HostAsk(number, ask.request))

    def on_report(self, name: str, report: WorkerReport) -> None:
        worker = self._workers.get(name)
        if worker is None:
            return
        before = {} if worker.report is None else worker.report.figures.counters
        for counter, count in report.figures.counters.items():
            self._counters[counter] = self._counters.get(counter, 0) + max(0, count - before.get(counter, 0))
        self._new_slow_entries += report.slow_entries
        worker.report = report
        worker.is_late = False
        self._stop_awaiting(name, report.id)

    def _stop_awaiting(self, name: str, number: int) -> None:
        if number in self._rounds:
            self._rounds[number].awaited.discard(name)
            if not self._rounds[number].awaited:
                self._finish_round(number)
        elif not self._rounds:
            self._merge_slow_entries()

    def _finish_round(self, number: int) -> None:
        ended = self._rounds.pop(number)
        ended.timer.cancel()
        for name in ended.awaited:
            self._workers[name].is_late = True
        request = ended.ask.request
        self._merge_slow_entries()
        if request.resets_slowlog:
            self._slow_entries = []
        if request.resets_counters:
            self._counters = {
                name: count if name in PROCESSOR_COUNTERS else 0 for name, count in self._counters.items()
            }
        figures = Figures(dict(self._counters), self._add_up_gauges(), self._identity())
        entries = self._slow_entries
        ended.reply(HostReport(ended.ask.id, figures, len(entries), entries[: request.slow_entries_max]))

    def _merge_slow_entries(self) -> None:
        new = sorted(self._new_slow_entries, key=lambda entry: (entry.unix_ms, entry.number))
        numbered = [replace(entry, number=number) for number, entry in enumerate(new, self._next_slow_number)]
        length = int(self._settings.get(SLOWLOG_LENGTH, SLOW_LOG_LENGTH_DEFAULT))
        self._slow_entries = [*reversed(numbered), *self._slow_entries][:length]
        self._next_slow_number += len(new)
        self._new_slow_entries = []

    def _add_up_gauges(self) -> Numbers:
        gauges: Numbers = {}
        hashes: dict[str, list[int]] = {}
        for report in filter(None, [worker.report for worker in self._workers.values()]):
            for name, value in report.figures.gauges.items():
                gauges[name] = gauges.get(name, 0) + value
            for name, some in report.name_hashes.items():
                hashes.setdefault(name, []).extend(some)
        for name, found in hashes.items():
            gauges[name] -= len(found) - len(set(found))
        return gauges

    def _identity(self) -> dict[str, int | str]:
        seconds = int(self._clock.monotonic_ms() - self._started_ms) // 1000
        return {
            "uptime_in_seconds": seconds,
            "uptime_in_days": seconds // 86_400,
            "process_id": os.getpid(),
            "run_id": self._run_id,
            "tcp_port": self._port,
            "quorate_responding_workers": sum([not worker.is_late for worker in self._workers.values()]),
        }
