"""The placement check: the replicas of a key are on different hosts, if there are enough hosts.

Two copies on one machine fail together (SOSP 2007, §6.2). Every stable ring is checked, and during a plan both its old
and its new ring. The default number of copies must also match the number of hosts.
"""

from quorate.dynamo.ring.buckets import copies_for
from quorate.dynamo.ring.transition import StagedRing
from quorate.metadata.contents import ClusterMetadata
from quorate.metadata.placement.joint import JointPlacements
from quorate.metadata.placement.regions import members_by_region
from quorate.metadata.plans.succession import count_hosts
from quorate_testing.sim.base.check_names import Check
from quorate_testing.sim.base.history import Violation


def check_placement(ring: StagedRing, n: int) -> list[Violation]:
    """Check that this ring places the `n` replicas of each key on different hosts."""
    if ring.transition is not None:
        return []
    hosts = {member.number: member.host for member in ring.members}
    violations = []
    for region, members in members_by_region(ring.members).items():
        if len({member.host for member in members}) < n:
            continue
        placements = JointPlacements(ring, region)
        for partition in range(len(ring.owners)):
            replicas = placements.of(partition, n).read_replicas
            if len({hosts[number] for number in replicas}) < n:
                message = f"partition {partition} is on {replicas}, of which some share a host ({ring.version})"
                violations.append(Violation(Check.PLACEMENT, message))
    return violations


def check_copies(metadata: ClusterMetadata) -> list[Violation]:
    """Check that the default number of copies has grown with the number of hosts."""
    hosts, copies = count_hosts(metadata.ring.members), metadata.buckets.copies
    if metadata.ring.transition is not None or copies >= copies_for(hosts):
        return []
    return [
        Violation(
            Check.PLACEMENT,
            f"there are {hosts} hosts, but the default n is {copies} (ring version {metadata.ring.version})",
        )
    ]
