"""The check Q: whenever the ring moves on, the replicas that are read from now on hold what was acknowledged.

A read meets a write in one replica at least, if R + W > N. Reads that fall into the short time in which a broken stage
would show are rare, so the reason why they may succeed is checked itself (`metadata.plans.advance`): when a ring
is decided, each write that was acknowledged with W of homes is on W of those that it has read, whichever ring it was
written by.

Where n, r and w change, that is all but R − 1 of those that are read, with the R of that moment.

Not asked of what was written sloppily, with less than the bucket's w, or before a disk lost anything.
"""

from __future__ import annotations

from quorate_testing.sim.base.check_names import Check
from quorate_testing.sim.base.history import History, Violation, covers
from quorate_testing.sim.cluster.cluster import Cluster


def check_quorums(cluster: Cluster, history: History) -> list[Violation]:
    """Violations at this moment, by the newest ring that any node goes by."""
    violations = []
    lost_us = max(history.losses_us, default=-1)
    for write in history.writes:
        if not write.strict or 0 < write.w < cluster.defaults.w:
            continue
        for ack in write.acks:
            if ack.invoked_us <= lost_us or history.lost_since(write.storage_key, ack.invoked_us):
                continue
            dots = cluster.observer.acked_dots(write, ack.clock)
            if len(dots) != 1 or cluster.graves.excuses(write.storage_key, dots[0], cluster.loop.now_us):
                continue
            replicas = cluster.replicas(write.storage_key, write.region)
            if cluster.machines[replicas[0]].own.region != write.region:
                continue  # Its region has left, or keeps the bucket no more. Others get its writes a little later.
            holders = [n for n in replicas if covers(cluster.copies.knows(n, write.storage_key), dots[0])]
            needed = write.w or len(replicas) - cluster.rings.newest.r(write.storage_key) + 1
            if len(holders) < min(needed, len(replicas)):
                message = f"write #{write.number} of {write.storage_key!r} was acknowledged with w={write.w}, and of"
                version = cluster.ring.version
                message += f" {replicas}, read by ring version {version}, only {holders} hold {dots}"
                violations.append(Violation(Check.HANDOVER, message))
    return violations
