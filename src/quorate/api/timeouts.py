"""How long a client may take, of the Redis protocol or of HTTP."""

from __future__ import annotations

import msgspec

from quorate.base import limits


class Timeouts(msgspec.Struct, frozen=True):
    """All in milliseconds."""

    authentication_ms: float = limits.AUTHENTICATION_TIMEOUT_MS
    request_ms: float = limits.COMMAND_TIMEOUT_MS
    """For the bytes of one request to arrive or to go on, and for its answer to be read."""
    idle_ms: float = limits.CLIENT_IDLE_TIMEOUT_MS
    sweep_ms: float = limits.CLIENT_SWEEP_INTERVAL_MS
