"""A node's own part of INFO, SLOWLOG and CONFIG SET, for its clients and for its host's supervisor."""

import logging
import os
from collections.abc import Mapping
from itertools import islice
from typing import Final

from xxhash import xxh3_64_intdigest

from quorate._platform import peak_memory_bytes, resident_bytes
from quorate.api.arguments import parse_integer
from quorate.api.resp.connection import RespConnection
from quorate.api.resp.listener import RespListener
from quorate.api.resp.options import INTEGER_MAX
from quorate.base.errors import CallerError
from quorate.interface.reports.command_log import SLOW_LOG_LENGTH_MAX, CommandLog
from quorate.interface.reports.server_figures import (
    PROCESSOR_COUNTERS,
    SLOWLOG_LENGTH,
    SLOWLOG_THRESHOLD,
    Figures,
    HostAsk,
    HostRequest,
    Numbers,
    SlowEntry,
    WorkerReport,
)

_log = logging.getLogger("quorate.resp")

SUBSCRIPTION_GAUGES: Final = ("pubsub_channels", "pubsub_patterns", "pubsubshard_channels")
"""Indexed by the kind of subscription."""
_HASHED_NAMES_MAX: Final = 1_000
"""Beyond this many channels on a worker, its host may count a channel once for each worker that has it."""


def own_figures(server: RespListener) -> Figures:
    at_reset = server.statistics.counts_at_reset
    counters = {name: count - at_reset.get(name, 0) for name, count in _read_counters(server).items()}
    return Figures(counters, _read_gauges(server))


def _reset_counters(server: RespListener) -> None:
    """CONFIG RESETSTAT. It affects only INFO, because the node's metrics must keep growing."""
    counters = _read_counters(server)
    server.statistics.counts_at_reset = {name: counters[name] for name in counters if name not in PROCESSOR_COUNTERS}


def _read_counters(server: RespListener) -> Numbers:
    """Return the node's counters, which never decrease."""
    times = os.times()
    counts: Numbers = {
        "connections": server.statistics.connections_made,
        "refused": server.statistics.connections_rejected,
        "evicted": server.store.quotas.evictions.total(),
        "used_cpu_sys": times.system,
        "used_cpu_user": times.user,
    }
    for name, usage in server.command_log.usages.items():
        counts |= {f"{field} {name}": getattr(usage, field) for field in ("calls", "total_ms", "rejected", "failed")}
    if server.process.measures is not None:
        measures, in_transactions = server.process.measures, server.database.transaction_reads
        gets = {outcome: count - measures.internal_gets[outcome] for outcome, count in measures.gets.items()}
        counts["hits"] = gets["ok"] + gets["siblings"] + in_transactions[True]
        counts["misses"] = gets["not_found"] + in_transactions[False]
    return counts


def _read_gauges(server: RespListener) -> Numbers:
    clients = [one for one in server.connections.values() if isinstance(one, RespConnection)]
    return {
        "connected_clients": len(server.connections),
        "tracking_clients": len(server.tracking.trackers),
        "blocked_clients": sum([one.pipeline.is_blocked() for one in clients]),
        "pubsub_clients": sum([one.subscriber is not None for one in clients]),
        "watching_clients": sum([bool(one.watched) for one in clients]),
        "used_memory_rss": resident_bytes(),
        "used_memory_peak": peak_memory_bytes(),
        "mem_clients_normal": server.memory.held_bytes + server.memory.reading_bytes,
        "instantaneous_ops_per_sec": server.statistics.commands_per_s,
        "unwritable_logs": int(not server.store.durability.can_write_log()),
        "tracking_total_keys": len(server.tracking.readers),
        **dict(zip(SUBSCRIPTION_GAUGES, map(len, server.subscriptions.subscribers), strict=True)),
    }


def slow_entries(log: CommandLog, first_number: int = 0) -> list[SlowEntry]:
    return [
        SlowEntry(one.number, one.unix_ms, one.duration_us, one.arguments, one.address, one.client, one.parts)
        for one in log.entries
        if one.number >= first_number
    ]


def slowlog_settings(log: CommandLog) -> dict[str, int]:
    return {SLOWLOG_THRESHOLD: round(1000 * log.slow_ms), SLOWLOG_LENGTH: log.entries_max}


def change_own_settings(server: RespListener, changes: Mapping[str, str]) -> None:
    """Change all these settings of this node, or raise `CallerError` and change none."""
    log = server.command_log
    others = dict(changes)
    wanted = {name: others.pop(name, str(value)).encode() for name, value in slowlog_settings(log).items()}
    threshold_us = parse_integer(wanted[SLOWLOG_THRESHOLD], SLOWLOG_THRESHOLD, -1, INTEGER_MAX)
    length = parse_integer(wanted[SLOWLOG_LENGTH], SLOWLOG_LENGTH, 0, SLOW_LOG_LENGTH_MAX)
    if others:
        server.process.change_settings(others)
    log.slow_ms = threshold_us / 1000
    log.trim_to(length)


def apply_request(server: RespListener, request: HostRequest) -> None:
    if request.settings:
        change_own_settings(server, request.settings)
    if request.resets_counters:
        _reset_counters(server)
    if request.resets_slowlog:
        server.command_log.reset()


class WorkerReporter:
    """Does a worker's part of each request to its host."""

    def __init__(self, server: RespListener) -> None:
        self._server = server
        self._next_slow_number = 0

    def answer(self, ask: HostAsk) -> WorkerReport:
        server = self._server
        try:
            apply_request(server, ask.request)
        except CallerError as error:
            _log.error("this worker cannot apply a CONFIG SET of its host: %s", error)
        entries = slow_entries(server.command_log, self._next_slow_number)
        if entries:
            self._next_slow_number = entries[0].number + 1
        hashes = {
            gauge: list(map(xxh3_64_intdigest, islice(names, _HASHED_NAMES_MAX)))
            for gauge, names in zip(SUBSCRIPTION_GAUGES, server.subscriptions.subscribers, strict=True)
        }
        return WorkerReport(ask.id, Figures(_read_counters(server), _read_gauges(server)), hashes, entries)
