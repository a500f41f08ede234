"""The availability check: writes must succeed while one node at a time is killed or paused.

A running node never refuses a sloppy put with W=1. A healthy node does not refuse a larger W either (SOSP 2007, §4.6),
if its region has running nodes on W hosts: copies count only there, and only once for each host. An unknown outcome is
not a refusal, because the coordinator may be the node that failed.
"""

from quorate.base.failure import Failure
from quorate_testing.sim.base.check_names import Check
from quorate_testing.sim.base.history import Violation
from quorate_testing.sim.cluster.cluster import Cluster


class Availability:
    """Checks availability in a run where `victim` is the only node with a fault."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self.victim = 0
        """The node that the latest fault hit. The next fault waits until the cluster is healthy again."""

    def is_healthy(self, node: int) -> bool:
        """True if `node` has no fault, and has fully recovered from the last one."""
        return node != self.victim or self._cluster.whole()

    def check_failure(self, node: int, w: int, was_sound: bool, failure: Failure) -> list[Violation]:
        """Check that `node` was allowed to fail a sloppy put. `was_sound` is true if the node was healthy when the put
        was sent."""
        if failure.kind not in ("unavailable", "overloaded"):
            return []
        if w == 1 or (w <= self._count_running_hosts(node) and was_sound and self.is_healthy(node)):
            return [
                Violation(
                    Check.AVAILABILITY,
                    f"n{node} refused a put with w={w}, although only n{self.victim} was down: {failure}",
                )
            ]
        return []

    def _count_running_hosts(self, node: int) -> int:
        """Count the hosts in the region of `node` that have a member other than the victim."""
        region = self._cluster.machines[node].own.region
        running = [one for one in self._cluster.ring.members if one.number != self.victim]
        return len({one.host for one in running if one.region == region})
