"""A wall clock whose offset can be changed while its node runs.

The node reads the offset from a small file at startup and on each SIGUSR1. It then prints the new offset, so the trial
can wait for that event. The monotonic clock is unchanged, as on a real machine whose time is set.

Rejected: libfaketime (it also moves the monotonic clock by default, and must be installed), and time namespaces (they
offset only monotonic clocks, and only before a process starts).
"""

import json
import os
import signal
from pathlib import Path

from quorate.adapters.runtime.system import SystemClock

OFFSET_BYTES_MAX = 32


class OffsetClock:
    """The `Clock` port, with the wall clock shifted by the milliseconds in the file `path`."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._system = SystemClock()
        self.offset_ms = 0
        self.monotonic_ms = self._system.monotonic_ms
        self.read()

    def wall_ms(self) -> int:
        return self._system.wall_ms() + self.offset_ms

    def read(self) -> None:
        """Read the offset from the file. Without a file, the offset is 0."""
        if self._path.exists():
            with self._path.open("rb") as file:
                self.offset_ms = int(file.read(OFFSET_BYTES_MAX))

    def listen(self) -> None:
        """Reread the file on each SIGUSR1, and print a `clock` event."""

        def jump(_number: int, _frame: object) -> None:
            self.read()
            os.write(1, json.dumps({"event": "clock", "offset_ms": self.offset_ms}).encode() + b"\n")

        signal.signal(signal.SIGUSR1, jump)


def set_offset(path: Path, offset_ms: int) -> None:
    """Write the offset file atomically."""
    draft = path.with_suffix(".draft")
    draft.write_text(str(offset_ms))
    draft.rename(path)
