"""What the metrics are made of: everything that one scrape reads of a node, gathered once for all series."""

from __future__ import annotations

from typing import Any

import msgspec

from quorate.base.measures import LatencyHistogram, Measures


class Facts(msgspec.Struct, frozen=True):
    """A node at one moment."""

    report: dict[str, Any]
    """What it says about itself (as in `status`)."""
    measures: Measures
    loop_lag: LatencyHistogram
    connections: dict[str, int]
    """Clients, by interface."""
    partitions_owned: int
    members: int
    build: dict[str, str]
    """`version`, `engine`, `node`, `cluster_id`."""
    unencrypted: int = 0
    """Clients without TLS."""
    disk_bytes: int | None = None
    """Of the store's tables and logs. None: the store is in memory."""
    compactions: int = 0
    certificate_expires_s: float | None = None
    """When clients no longer accept the node's certificate, in seconds since 1970. None: there is none."""
    peer_certificate_expires_s: float | None = None
    """The same for connections between nodes."""
    store_rebuilt_s: float | None = None
    """When this process last rebuilt a damaged store, in seconds since 1970."""
