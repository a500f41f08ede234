"""The cluster's time, by which values expire and a history is cut. This machine's clock may be wrong."""

import time
from collections.abc import Sequence
from functools import cached_property

from quorate.base.limits import CLOCK_TOLERANCE_MS
from quorate.cli.connections.link import Cluster


class ClusterClock:
    """Asks `cluster` for its time on first use, which raises the errors of `Link`."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster

    def now_s(self) -> float:
        return self._offset_ms / 1000 + time.time()

    def now_ms(self) -> int:
        return int(1000 * self.now_s())

    @cached_property
    def _offset_ms(self) -> float:
        with self._cluster.link() as link:
            return clock_offset_ms(time.time(), link.command("TIME"))


def clock_offset_ms(sent_s: float, reply: Sequence[bytes]) -> float:
    """Return how far the cluster is ahead of this machine, given the `reply` to TIME that has just arrived."""
    cluster_ms, replied_ms = int(reply[0]) * 1000 + int(reply[1]) / 1000, time.time() * 1000
    # A clock that is about right is kept, so that a resumed import measures time as its first run did.
    is_right = sent_s * 1000 - CLOCK_TOLERANCE_MS <= cluster_ms <= replied_ms + CLOCK_TOLERANCE_MS
    return 0.0 if is_right else cluster_ms - replied_ms
