"""Counts and times a node's commands, and keeps the slow ones: `INFO commandstats` and `SLOWLOG`.

A duration runs from the start of a command to its reply, so it includes the wait for other replicas. In the slow log it
also includes the wait for a busy node, but no wait that the client has asked for.
"""

from collections import deque
from typing import Final

from quorate.base.time_parts import TimeParts
from quorate.interface.reports.key_clients import ClientSamples
from quorate.interface.reports.user_counts import UserCounts

SLOW_THRESHOLD_US_DEFAULT: Final = 10_000
SLOW_LOG_LENGTH_DEFAULT: Final = 128
SLOW_LOG_LENGTH_MAX: Final = 1_024
LOGGED_ARGUMENTS_MAX: Final = 32
ARGUMENT_BYTES_MAX: Final = 128
DIRECT_INTERVAL_MS: Final = 250
"""Each of the `DIRECT_COMMANDS` (plain gets and puts) enters the slow log at most once in this interval, because
overload would otherwise flood the log. A slow-log threshold of 0 lifts the limit."""
SLOWEST_KEPT_MS: Final = 3_600_000
DIRECT_COMMANDS: Final = ("get", "set", "kv.get", "kv.put", "kv.del")
REDACTED_COMMANDS: Final = ("auth", "hello", "acl", "config", "kv.user", "kv.secret", "kv.restore")
"""Commands whose arguments may contain passwords. The slow log shows them with the arguments redacted."""


class Usage:
    """The call counts and total duration of one command."""

    def __init__(self, name: str, waits: bool, operates: bool) -> None:
        self.name = name
        self.direct = name in DIRECT_COMMANDS
        """True for a cheap command such as GET. A pipeline of these is timed as a whole, to save reads of the clock."""
        self.waits = waits
        """True if the command may block on purpose, so that its duration means nothing."""
        self.operates = operates
        """True for an administrative command. These often wait for all members, so the slow log leaves them out."""
        self.calls = 0
        self.failed = 0
        self.rejected = 0
        self.total_ms = 0.0
        self.last_logged_ms = 0
        self.slowest: SlowCommand | None = None
        """The command's slowest recent call, kept here so that a flood of other slow commands cannot displace it."""


class SlowCommand:
    """One entry of the slow log."""

    def __init__(
        self, number: int, unix_ms: int, parts: TimeParts, arguments: list[bytes], address: str, client: bytes
    ) -> None:
        self.number = number
        self.unix_ms = unix_ms
        self.parts = parts
        self.duration_us = round(1000 * (parts.queue_ms + parts.disk_ms + parts.hosts_ms + parts.work_ms))
        self.arguments = arguments
        self.address = address
        self.client = client


def truncate_arguments(arguments: list[bytes]) -> list[bytes]:
    """Truncate a command's arguments as Redis does in its slow log."""
    kept = arguments if len(arguments) <= LOGGED_ARGUMENTS_MAX else arguments[: LOGGED_ARGUMENTS_MAX - 1]
    shown: list[bytes] = []
    for one in kept:
        more = len(one) - ARGUMENT_BYTES_MAX
        shown.append(one if more <= 0 else one[:ARGUMENT_BYTES_MAX] + f"... ({more} more bytes)".encode())
    if len(kept) < len(arguments):
        shown.append(f"... ({len(arguments) - len(kept)} more arguments)".encode())
    return shown


class CommandLog:
    """The command statistics and the slow log of one node. All its protocols share them."""

    def __init__(self) -> None:
        self.usages: dict[str, Usage] = {}
        self.users: dict[str, UserCounts] = {}
        self.key_clients = ClientSamples()
        self.slow_ms = SLOW_THRESHOLD_US_DEFAULT / 1000
        """Commands that take at least this long are logged. A negative value logs none."""
        self.entries_max = SLOW_LOG_LENGTH_DEFAULT
        self.entries: deque[SlowCommand] = deque()
        """The slow log, newest first."""
        self._next_entry_id = 0

    def usage(self, name: str, waits: bool, operates: bool = False) -> Usage:
        """Get or create the statistics of the command `name`. Entries are never removed, so `name` must be a known
        command, and not raw client input."""
        found = self.usages.get(name)
        if found is None:
            found = Usage(name, waits, operates)
            self.usages[name] = found
        return found

    def counts_of(self, user: str) -> UserCounts:
        """Get or create the counts of a user who has logged in."""
        if user not in self.users:
            self.users[user] = UserCounts()
        return self.users[user]

    def is_slow(self, duration_ms: float) -> bool:
        return duration_ms >= self.slow_ms and self.slow_ms >= 0.0

    def takes(self, usage: Usage, duration_ms: float, unix_ms: int) -> bool:
        """True if a command belongs in the slow log."""
        is_repeat = usage.direct and 0 <= unix_ms - usage.last_logged_ms < DIRECT_INTERVAL_MS
        return self.is_slow(duration_ms) and not (self.slow_ms > 0.0 and (usage.operates or is_repeat))

    def add(
        self, usage: Usage, arguments: list[bytes], parts: TimeParts, unix_ms: int, address: str, client: bytes
    ) -> None:
        """Add a command that the slow log `takes`."""
        usage.last_logged_ms = unix_ms
        shown = [arguments[0], b"(redacted)"] if usage.name in REDACTED_COMMANDS else truncate_arguments(arguments)
        entry = SlowCommand(self._next_entry_id, unix_ms, parts, shown, address, client)
        self._next_entry_id += 1
        self.entries.appendleft(entry)
        self.trim_to(self.entries_max)
        before = usage.slowest
        if before is None or before.duration_us <= entry.duration_us or unix_ms - before.unix_ms > SLOWEST_KEPT_MS:
            usage.slowest = entry

    def trim_to(self, entries_max: int) -> None:
        """Set the slow log's maximum length, and drop the oldest entries beyond it."""
        self.entries_max = entries_max
        while len(self.entries) > entries_max:
            self.entries.pop()

    def slowest(self, unix_ms: int, count: int) -> list[SlowCommand]:
        """The slowest commands of the last hour."""
        found = {entry.number: entry for entry in self.entries}
        for usage in self.usages.values():
            if usage.slowest is not None:
                found[usage.slowest.number] = usage.slowest
        order = [(-one.duration_us, one.number) for one in found.values() if unix_ms - one.unix_ms <= SLOWEST_KEPT_MS]
        return [found[pair[1]] for pair in sorted(order)[:count]]

    def reset(self) -> None:
        """Empty the slow log."""
        self.entries.clear()
        for usage in self.usages.values():
            usage.slowest = None
            usage.last_logged_ms = 0
