"""Plans a switch of the deciding region: the same members and owners, with another region first.

It is an ordinary plan, so it loses no write (`advance`). In READ_OLD, the new region catches up, and each write also
waits for a majority there. In READ_NEW, the old groups hand over their last entries, and the new ones take over
(`node.consistent.groups.handover`). The leases of always-writable buckets move too. The old region keeps its records,
as non-voting copies.
"""

from quorate.base.errors import CallerError
from quorate.dynamo.ring.transition import side_of
from quorate.metadata.contents import ClusterMetadata
from quorate.metadata.placement.regions import format_region, regions_of, with_first_region
from quorate.metadata.placement.stages import check_no_plan_running
from quorate.metadata.plans.losses import format_bucket_names
from quorate.metadata.plans.plan import Plan, compute_plan_id
from quorate.metadata.plans.region_changes import BUCKETS_NAMED_MAX, members_in


def plan_switch(present: ClusterMetadata, region: str) -> Plan:
    """Plan to make `region` the deciding region. Raises `CallerError`."""
    ring = present.ring
    check_no_plan_running(ring)
    size = len(members_in(ring.members, region))
    if region == regions_of(ring)[0]:
        raise CallerError(f"{format_region(region)} is already the deciding region")
    buckets = present.buckets.all_properties()
    n = max([properties.n for properties in buckets.values() if not properties.regions], default=0)
    if size < n:
        raise CallerError(f"n={n} needs {n} nodes in {format_region(region)}, which has {size}. Add nodes there first")
    after = with_first_region(side_of(ring), region)
    staying = [name for name, one in buckets.items() if one.regions and region not in one.region_names]
    return Plan(
        id=compute_plan_id(ring, "relocate", after, []),
        kind="relocate",
        version=ring.version,
        after=after,
        stopped=[],
        moves=[],
        fewest_moves=0,
        copied={},
        shares=[],
        warnings=[_staying_warning(staying, region)] if staying else [],
    )


def _staying_warning(buckets: list[bytes], region: str) -> str:
    more = f" and {len(buckets) - BUCKETS_NAMED_MAX} more" if len(buckets) > BUCKETS_NAMED_MAX else ""
    names = format_bucket_names(buckets[:BUCKETS_NAMED_MAX]) + more
    return f"the switch leaves out {names}, whose `regions` do not include {format_region(region)}"
