"""The handover check: after each ring change, the replicas that now serve reads hold all acknowledged writes.

If R + W > N, a read overlaps a write in at least one replica. A broken stage of a plan would violate that only briefly,
and few reads would notice. So this checks the invariant directly (`metadata.plans.advance`): when a ring is decided,
each write that W replicas acknowledged is on W of the ring's read replicas.

While n, r and w change, the write must be on all but R − 1 of the read replicas, using the current R.

Sloppy writes, writes below the bucket's w, and writes from before a data loss are exempt.
"""

from quorate.base.keyspace import bucket_of_storage_key
from quorate.dynamo.ring.buckets import DEFAULTS
from quorate_testing.sim.base.check_names import Check
from quorate_testing.sim.base.history import History, Violation, covers
from quorate_testing.sim.cluster.cluster import Cluster


def check_quorums(cluster: Cluster, history: History, moved: set[bytes]) -> list[Violation]:
    """Check the current state against the newest ring that any node uses.

    A change of placement skips replicas that are down. So the buckets in `moved` keep only their own quorums.
    """
    violations = []
    lost_us = max(history.losses_us, default=-1)
    for write in history.writes:
        if not write.strict or 0 < write.w < cluster.defaults.w:
            continue
        for ack in write.acks:
            if ack.invoked_us <= lost_us or history.lost_since(write.storage_key, ack.invoked_us):
                continue
            dots = cluster.observer.acked_dots(write, ack.clock)
            if len(dots) != 1 or cluster.tombstones.excuses(write.storage_key, dots[0], cluster.loop.now_us):
                continue
            replicas = cluster.replicas(write.storage_key, write.region)
            if cluster.machines[replicas[0]].own.region != write.region:
                # The write's region has left, or no longer stores the bucket. Skip the write, because other regions
                # receive it asynchronously.
                continue
            holders = [n for n in replicas if covers(cluster.copies.clock_on_disk(n, write.storage_key), dots[0])]
            overlapping = len(replicas) - cluster.rings.newest.r(write.storage_key) + 1
            needed = write.w or overlapping
            if DEFAULTS in moved or bucket_of_storage_key(write.storage_key) in moved:
                needed = min(needed, overlapping)
            if len(holders) < min(needed, len(replicas)):
                message = f"write #{write.number} of {write.storage_key!r} was acknowledged with w={write.w}, and of"
                version = cluster.ring.version
                message += f" {replicas}, read by ring version {version}, only {holders} hold {dots}"
                violations.append(Violation(Check.HANDOVER, message))
    return violations
