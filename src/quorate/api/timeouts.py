"""Time limits for Redis and HTTP clients."""

from __future__ import annotations

import msgspec

from quorate.base import limits


class Timeouts(msgspec.Struct, frozen=True):
    """The limits, in milliseconds."""

    authentication_ms: float = limits.AUTHENTICATION_TIMEOUT_MS
    request_ms: float = limits.COMMAND_TIMEOUT_MS
    """How long a client may stall while it sends a request or reads a reply."""
    idle_ms: float = limits.CLIENT_IDLE_TIMEOUT_MS
    sweep_ms: float = limits.CLIENT_SWEEP_INTERVAL_MS
