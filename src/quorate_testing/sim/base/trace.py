"""Records the events of a run as a hash, and optionally as a readable transcript.

The hash covers every delivered frame, client operation and fault, each with its virtual time. So equal hashes mean
equal runs, down to the order of siblings in a record. Transcript lines are costly to format, so they are formatted only
on demand.
"""

import struct
from collections.abc import Callable

import xxhash

from quorate_testing.sim.base.value_sizes import shorten_padding

Watch = Callable[[int, int, int, bytes, Callable[[], str]], None]
"""Called as watch(time in microseconds, actor, kind, content, function that formats the line)."""

_EVENT_HEADER = struct.Struct("<qii")


class Trace:
    """The running hash of a simulation and its optional transcript."""

    __slots__ = ("_hash", "_write_line", "events", "watch")

    def __init__(self, write: Callable[[str], None] | None = None) -> None:
        """`write` receives the transcript's lines. None disables the transcript."""
        self._hash = xxhash.xxh3_128()
        self._write_line = write
        self.events = 0
        self.watch: Watch | None = None
        """Called with the arguments of `event`, to filter the transcript (`runner/transcript.py`)."""

    def event(self, time_us: int, actor: int, kind: int, content: bytes, line: Callable[[], str]) -> None:
        """Record an event. `actor` is a member's number, or a client's number negated. `line` formats the event."""
        self.events += 1
        self._hash.update(_EVENT_HEADER.pack(time_us, actor, kind))
        self._hash.update(content)
        if self._write_line is not None:
            self._write_line(f"{time_us / 1000:12.3f}  {shorten_padding(line())}")
        if self.watch is not None:
            self.watch(time_us, actor, kind, content, line)

    def digest(self) -> str:
        """Return the hash of all events so far, as 32 hexadecimal digits."""
        return self._hash.hexdigest()


KIND_FRAME = 1
KIND_LOST = 2
KIND_CONNECTION = 3
KIND_INVOKE = 4
KIND_RESULT = 5
KIND_FAULT = 6
