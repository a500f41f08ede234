"""State about each peer that outlives its connections: traffic counters, and the refusals already logged.

A refused peer dials again about once a second. The reason is logged only once.
"""

from __future__ import annotations

from collections import OrderedDict

from quorate.base.limits import PEER_REFUSALS_REMEMBERED_MAX


class PeerCounters:
    """Totals over all connections with one peer since this node started. Byte counts include frame headers."""

    def __init__(self) -> None:
        self.frames_in = 0
        self.messages_in = 0
        self.bytes_in = 0
        self.frames_out = 0
        self.messages_out = 0
        self.bytes_out = 0
        self.connects = 0
        self.sends_refused = 0
        """The number of messages that were dropped because the output buffer was full."""
        self.last_refusal = ""
        """The reason why the latest handshake failed. Empty once one has succeeded."""


class OnceLog:
    """Suppresses repeated log lines, by remembering a bounded number of recent (subject, text) pairs."""

    def __init__(self, capacity: int = PEER_REFUSALS_REMEMBERED_MAX) -> None:
        self._capacity = capacity
        self._seen: OrderedDict[tuple[str, str], None] = OrderedDict()

    def first(self, subject: str, text: str) -> bool:
        """True if this pair is new, and should be logged."""
        key = (subject, text)
        if key in self._seen:
            self._seen.move_to_end(key)
            return False
        self._seen[key] = None
        if len(self._seen) > self._capacity:
            self._seen.popitem(last=False)
        return True

    def forget(self, subject: str) -> None:
        """Forget all pairs of `subject`, so that they are logged again if they recur."""
        for key in [key for key in self._seen if key[0] == subject]:
            del self._seen[key]
