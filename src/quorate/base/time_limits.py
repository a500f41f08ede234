"""The time limit of a request whose client has set none. Nodes and the Python clients share this rule."""

from typing import Final

from quorate.base.limits import BYTES_PER_MS_MIN, COMMAND_WAIT_MS_MAX, REQUEST_TIMEOUT_DEFAULT_MS

_SLOWNESS_MS_MAX: Final = COMMAND_WAIT_MS_MAX - REQUEST_TIMEOUT_DEFAULT_MS


def default_limit_ms(usual_ms: float, quorum_ms: float = 0.0, size_bytes: int = 0, hops: int = 1) -> int:
    """Return the time limit of a request whose `size_bytes` cross `hops` links, one after the other.

    `usual_ms` is the limit of a small request in a fast cluster, and `quorum_ms` what a slow quorum has lately needed.
    That counts twice, because a request may first have to wait for a sync or round that is already running.
    """
    return int(usual_ms + min(2 * quorum_ms, _SLOWNESS_MS_MAX)) + hops * size_bytes // BYTES_PER_MS_MIN
