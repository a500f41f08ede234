r"""The documents that show a cluster's hot keys, large keys, slow commands and last hour.

Names and arguments are text, with `\xNN` for bytes that are not UTF-8. Only admins may see these documents.
"""

from collections.abc import Callable, Mapping
from typing import Final, Protocol

import msgspec
from msgspec.structs import replace

from quorate.base.members import Member
from quorate.base.time_parts import TimeParts
from quorate.interface.reports.key_clients import KeyClient, rank_clients
from quorate.interface.reports.reply import Admin
from quorate.interface.reports.usage import BucketUsage, UsageTotals, UserUsage

TOP_ENTRIES_MAX: Final = 32
HISTORY_STEP_MS: Final = 5_000
"""The time between two `Point`s of a node's history."""
LOAD_WINDOW_MS: Final = 60_000
HISTORY_POINTS_MAX: Final = 720
HISTORY_EVENTS_MAX: Final = 100


class HotKey(msgspec.Struct, frozen=True):
    """A frequently used key. Its rates are estimates for the last minute."""

    bucket: str
    key: str
    key_base64: bytes
    reads_per_s: float
    writes_per_s: float
    clients: list[KeyClient] = []
    """The busiest first."""


class LargeKey(msgspec.Struct, frozen=True):
    """A large key, with the size that `MEMORY USAGE` reports."""

    bucket: str
    key: str
    key_base64: bytes
    type: str
    size_bytes: int


class SlowEntry(msgspec.Struct, frozen=True):
    """A command from the slow log of a node."""

    node: str
    unix_ms: int
    duration_ms: float
    command: list[str]
    client: str
    """The client's address."""
    client_name: str = ""
    parts: TimeParts | None = None
    """They add up to `duration_ms`. Null if the node runs 0.17."""


class NodeLoad(msgspec.Struct, frozen=True):
    """A node's mean load in the last minute, and its current memory. `cores` is 1 if it is always busy."""

    name: str
    host: str
    gets_per_s: float
    puts_per_s: float
    failures_per_s: float
    cores: float
    memory_bytes: int


class TopDocument(Admin, frozen=True):
    """The busiest buckets and users, the hottest keys, the largest keys and the slowest commands."""

    hot_keys: list[HotKey]
    large_keys: list[LargeKey]
    slow_commands: list[SlowEntry]
    searched: float
    """The fraction of the data, from 0 to 1, that the background search for large keys has covered. Repeat the request
    until it is 1."""
    missing: list[str] = []
    """Nodes whose figures are not included."""
    buckets: list[BucketUsage] = []
    users: list[UserUsage] = []
    nodes: list[NodeLoad] = []


class Point(msgspec.Struct, frozen=True):
    """The figures of one node for the five seconds before `unix_ms`. A latency is null if there were no requests."""

    unix_ms: int
    gets_per_s: float
    puts_per_s: float
    failures_per_s: float
    get_p50_ms: float | None
    get_p99_ms: float | None
    put_p50_ms: float | None
    put_p99_ms: float | None
    hints: int
    data_bytes: int
    memory_bytes: int
    cores: float


class Event(msgspec.Struct, frozen=True):
    """A line of a node's log."""

    unix_ms: int
    level: str
    text: str


class LastBackup(msgspec.Struct, frozen=True):
    """The progress of this node's share of the latest backup. Backups from before the node started are not shown."""

    id: str
    state: str
    reason: str
    total_bytes: int
    done_bytes: int
    seconds: float


class NodeHistory(msgspec.Struct, frozen=True):
    """The recent figures, log lines and last backup that one node keeps in memory."""

    points: list[Point]
    events: list[Event]
    backup: LastBackup | None


class HistoryDocument(msgspec.Struct, frozen=True):
    """Up to an hour of figures and the recent events, by node."""

    unix_ms: int
    nodes: dict[str, NodeHistory]
    missing: list[str]


class Activity(Protocol):
    """The source of the metrics of buckets and users."""

    def usage_totals(self, reply: Callable[[UsageTotals], None]) -> None:
        """Reply with this node's totals, and the cluster's sizes."""


def text_of(raw: bytes) -> str:
    return raw.decode(errors="backslashreplace")


def mean_load(member: Member, points: list[Point]) -> NodeLoad:
    """Average the `points` of a member's history. There must be at least one."""
    return NodeLoad(
        member.name,
        member.host,
        round(sum(one.gets_per_s for one in points) / len(points), 2),
        round(sum(one.puts_per_s for one in points) / len(points), 2),
        round(sum(one.failures_per_s for one in points) / len(points), 2),
        round(sum(one.cores for one in points) / len(points), 3),
        points[-1].memory_bytes,
    )


def _add_up(uses: list[HotKey]) -> HotKey:
    return replace(
        uses[0],
        reads_per_s=round(sum(one.reads_per_s for one in uses), 2),
        writes_per_s=round(sum(one.writes_per_s for one in uses), 2),
        clients=rank_clients([client for one in uses for client in one.clients]),
    )


def merge_top_documents(parts: Mapping[str, TopDocument], missing: list[str]) -> TopDocument:
    """Combine the documents of all nodes. Rates are added, because each request is sampled by only one node."""
    hot: dict[tuple[str, bytes], list[HotKey]] = {}
    large: dict[tuple[str, bytes], LargeKey] = {}
    for part in parts.values():
        for one in part.hot_keys:
            hot.setdefault((one.bucket, one.key_base64), []).append(one)
        large |= {(one.bucket, one.key_base64): one for one in part.large_keys}
    slow = [one for part in parts.values() for one in part.slow_commands]
    return TopDocument(
        sorted(map(_add_up, hot.values()), key=lambda one: -one.reads_per_s - one.writes_per_s)[:TOP_ENTRIES_MAX],
        sorted(large.values(), key=lambda one: -one.size_bytes)[:TOP_ENTRIES_MAX],
        sorted(slow, key=lambda one: -one.duration_ms)[:TOP_ENTRIES_MAX],
        min([part.searched for part in parts.values()], default=0.0),
        missing,
        nodes=[one for part in parts.values() for one in part.nodes],
    )
