"""The input of the metrics: everything that one scrape reads from a node, gathered once for all series."""

from __future__ import annotations

from typing import Any

import msgspec

from quorate.base.measures import LatencyHistogram, Measures


class Facts(msgspec.Struct, frozen=True):
    """The state of a node at the time of one scrape."""

    report: dict[str, Any]
    """The node's report about itself, as `quorate status` shows it."""
    measures: Measures
    loop_lag: LatencyHistogram
    connections: dict[str, int]
    """The number of client connections for each protocol."""
    partitions_owned: int
    members: int
    build: dict[str, str]
    """The labels of the build metric: `version`, `engine`, `node` and `cluster_id`."""
    unencrypted: int = 0
    """The number of clients that are connected without TLS."""
    disk_bytes: int | None = None
    """The size of the store's tables and logs. None if the store is in memory."""
    compactions: int = 0
    certificate_expires_s: float | None = None
    """When the certificate for clients expires, in Unix seconds. None if the node has no such certificate."""
    peer_certificate_expires_s: float | None = None
    """When the certificate for connections between nodes expires, in Unix seconds."""
    store_rebuilt_s: float | None = None
    """When this process last rebuilt a damaged store, in seconds since 1970."""
