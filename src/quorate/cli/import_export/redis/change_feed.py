"""Collects the names of the keys that change at one Redis primary, through `CLIENT TRACKING ON BCAST`.

Tracking needs neither PSYNC nor CONFIG SET, which hosted services disable, and writes nothing. But its notices name no
database, and a flush names no keys. It does not announce SWAPDB, or changes of a stream's consumer groups.

A thread reads the notices, so that they never pile up in Redis. It also keeps sending PING, because Redis replies in
order: a write that ended before one PING was sent is announced before the reply to the next.
"""

import threading
import time
from collections.abc import Callable
from math import inf
from typing import Final, NamedTuple

from quorate.base.errors import CallerError, Forbidden, QuorateError
from quorate.base.limits import MIB
from quorate.cli.import_export.redis.copier import Retrier
from quorate.cli.import_export.redis.servers import KeyRefused, Server

PING_INTERVAL_S: Final = 0.02
NAMES_BYTES_MAX: Final = 128 * MIB
"""The most memory for names. Beyond it they are dropped, and all keys must be compared."""
_NAME_OVERHEAD_BYTES: Final = 100


class Changes(NamedTuple):
    names: set[bytes]
    gap: str
    """Why `names` may lack some changed keys, or empty if it has all."""
    complete_s: float
    """The monotonic time up to which all changes are included."""


class ChangeFeed:
    """Listens from its creation until `close`. Raises `CallerError` if Redis refuses to track keys."""

    def __init__(self, server: Server, patience_s: float, is_selected: Callable[[bytes], bool]) -> None:
        self._server = server
        self._is_selected = is_selected
        self._retrier = Retrier((server,), patience_s)
        self._lock = threading.Condition()
        self._names: set[bytes] = set()
        self._names_bytes = 0
        self._gap = ""
        self._complete_s = -inf
        self._last_ping_s = -inf
        self._is_tracking = True
        self._failure: QuorateError | None = None
        self._closing = threading.Event()
        self._start_tracking()
        threading.Thread(target=self._listen, daemon=True).start()

    @property
    def has_changes(self) -> bool:
        return bool(self._names or self._gap or self._failure)

    @property
    def is_half_full(self) -> bool:
        return 2 * self._names_bytes > NAMES_BYTES_MAX

    def take(self, since_s: float = -inf) -> Changes:
        """Return the changes since the last call. It waits until they include all before the monotonic time `since_s`.

        Raises the error that has ended the feed, which a silent Redis causes after `patience_s`.
        """
        with self._lock:
            self._lock.wait_for(lambda: self._complete_s >= since_s or self._failure is not None)
            if self._failure is not None:
                raise self._failure
            changes = Changes(self._names, self._gap, self._complete_s)
            self._names, self._names_bytes, self._gap = set(), 0, ""
        return changes

    def close(self) -> None:
        self._closing.set()

    def _start_tracking(self) -> None:
        try:
            self._server.call(b"HELLO", b"3")
            self._server.call(b"CLIENT", b"TRACKING", b"ON", b"BCAST")
        except (KeyRefused, Forbidden) as error:
            self._server.close()
            raise CallerError(
                f"--follow needs Redis 6 or later, and the right to run CLIENT TRACKING: {error}\n"
                "Grant that right, or import twice without --follow"
            ) from None

    def _listen(self) -> None:
        failure: QuorateError = CallerError(f"the import has stopped listening to {self._server.name}")
        try:
            while not self._closing.wait(PING_INTERVAL_S):
                self._retrier.request(self._ping)
        except QuorateError as error:
            failure = error
        finally:
            self._server.close()
            with self._lock:
                self._failure = failure
                self._lock.notify()

    def _ping(self) -> None:
        """Read the notices up to the reply to a PING. After an error, the next call is on a new connection."""
        if not self._is_tracking:
            self._start_tracking()
            # Only now, so that no key is compared while its changes are still missed.
            self._note_gap(f"the connection to {self._server.name} was lost")
        self._is_tracking = False
        sent_s = time.monotonic()
        for kind, *rest in self._server.pushes_until_pong():
            if kind == b"invalidate":
                self._note_names(rest[0])
        self._is_tracking = True
        with self._lock:
            self._complete_s, self._last_ping_s = self._last_ping_s, sent_s
            self._lock.notify()

    def _note_names(self, names: list[bytes] | None) -> None:
        if names is None:
            self._note_gap(f"{self._server.name} was flushed")
            return
        selected = set(filter(self._is_selected, names))
        with self._lock:
            new = selected - self._names
            self._names |= new
            self._names_bytes += sum(map(len, new)) + len(new) * _NAME_OVERHEAD_BYTES
        if self._names_bytes > NAMES_BYTES_MAX:
            self._note_gap(f"the keys of {self._server.name} change faster than the import copies them")

    def _note_gap(self, reason: str) -> None:
        with self._lock:
            self._names, self._names_bytes, self._gap = set(), 0, reason
