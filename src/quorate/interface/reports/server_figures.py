"""The figures behind INFO and SLOWLOG, and the messages with which a supervisor adds them up for its host.

A worker sends a `HostAsk`. The supervisor passes it to all workers, collects their `WorkerReport`s, and replies with a
`HostReport` (`server.host.ledger`).
"""

from typing import Final

import msgspec

from quorate.base.time_parts import TimeParts

SLOWLOG_THRESHOLD: Final = "slowlog-log-slower-than"
SLOWLOG_LENGTH: Final = "slowlog-max-len"
PROCESSOR_COUNTERS: Final = ("used_cpu_sys", "used_cpu_user")
"""The counters that CONFIG RESETSTAT spares."""
WORKER_WAIT_MS: Final = 1_000
"""How long the supervisor waits for a worker's report, before it uses the previous one."""

Numbers = dict[str, int | float]


class SlowEntry(msgspec.Struct, frozen=True, array_like=True):
    number: int
    unix_ms: int
    duration_us: int
    arguments: list[bytes]
    address: str
    client: bytes
    parts: TimeParts | None = None


class Figures(msgspec.Struct, frozen=True):
    """What INFO reports about one node, or about all workers of a host."""

    counters: Numbers = {}
    gauges: Numbers = {}
    identity: dict[str, int | str] = {}
    """The fields of the section `Server` in which a host differs from its workers."""


class HostRequest(msgspec.Struct, frozen=True):
    """What a client of the shared address wants, besides the host's figures."""

    settings: dict[str, str] = {}
    resets_counters: bool = False
    resets_slowlog: bool = False
    slow_entries_max: int = 0
    """How many entries of the slow log the reply needs."""

    @property
    def is_change(self) -> bool:
        return bool(self.settings) or self.resets_counters or self.resets_slowlog


class HostAsk(msgspec.Struct, frozen=True, tag=True):
    id: int
    request: HostRequest


class WorkerReport(msgspec.Struct, frozen=True, tag=True):
    id: int
    figures: Figures
    """Its counters ignore CONFIG RESETSTAT."""
    name_hashes: dict[str, list[int]]
    """Hashes of the channels and patterns behind some gauges, so that the host counts each only once."""
    slow_entries: list[SlowEntry]
    """The entries since the previous report."""


class HostReport(msgspec.Struct, frozen=True, tag=True):
    id: int
    figures: Figures
    slow_count: int
    slow_entries: list[SlowEntry]
    """Newest first."""
