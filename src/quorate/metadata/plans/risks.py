"""Finds the buckets in which the loss of a single host could lose acknowledged writes, and a remedy for each.

If some partition has W replicas with the same `host` label, a write may exist only on that host. Buckets whose r or w
exceeds the number of members are reported too, because they refuse all requests.
"""

from collections import Counter

import msgspec
from msgspec.structs import replace

from quorate.base.limits import PARTITIONS_PER_MEMBER_MIN
from quorate.base.plain_text import quote_shell_word
from quorate.dynamo.ring.buckets import DEFAULTS, copies_for, majority
from quorate.dynamo.ring.schemes import Quorum, Scheme
from quorate.metadata.contents import ClusterMetadata
from quorate.metadata.placement.joint import JointPlacements
from quorate.metadata.placement.regions import format_region, largest_region_size, members_by_region
from quorate.metadata.plans.losses import bucket_argument, bucket_display_name
from quorate.metadata.plans.succession import count_hosts

RISKS_MAX = 16
"""The most buckets that one report names."""
ADD_HOST_REMEDY = "Add a host: `quorate start --join HOST:PEERPORT` there, then `quorate join NODE`."


class Risk(msgspec.Struct, frozen=True):
    """A risk to one bucket, with its remedy. A `bucket` of None stands for all buckets that use the default
    settings."""

    bucket: str | None
    text: str
    remedy: str
    refused: bool = False
    """True if the bucket already refuses requests, and will until an operator acts."""


def permanently_refused(metadata: ClusterMetadata) -> list[Risk]:
    """Return the buckets whose r or w exceeds the number of members, now or after the current plan."""
    ring, quorums = metadata.ring, metadata.quorums()
    left = largest_region_size(ring.members if ring.transition is None else ring.transition.after.members)
    found = []
    # Order the suggested commands so that they work when run in that order. Buckets that inherit the default n come
    # first, then the defaults, then buckets with their own n.
    order = sorted(
        quorums, key=lambda name: 1 if name == DEFAULTS else 2 * (metadata.buckets.settings(name).n is not None)
    )
    for name in order:
        quorum, settings = quorums[name], metadata.buckets.settings(name)
        values = [f"{what}=default" for what in ("r", "w") if getattr(settings, what) is not None]
        needed = max(quorum.r, quorum.w)
        if needed > left and (name == DEFAULTS or values or settings.n is not None):
            text = f"r={quorum.r} and w={quorum.w} need {needed} nodes, and the cluster has {left}"
            command = f"quorate bucket set {bucket_argument(name)} {' '.join(['n=default', *values])}"
            found.append(Risk(bucket_display_name(name), text, f"Run `{command}`, or add a node.", refused=True))
    return found


def find_risks(metadata: ClusterMetadata, placements: JointPlacements) -> list[Risk]:
    """Return the buckets that refuse requests, or would lose acknowledged writes if a single host were lost."""
    ring = metadata.ring
    host_of = {member.number: member.host for member in ring.members}
    region_of = {member.number: member.region for member in ring.members}
    regions = members_by_region(ring.members)
    seen = [placements] if len(regions) == 1 else [JointPlacements(ring, region) for region in regions]
    copies = copies_for(count_hosts(metadata.ring.members))
    crowds: dict[Scheme, tuple[int, str]] = {}
    found = permanently_refused(metadata)
    refused = {risk.bucket: True for risk in found}
    quorums = metadata.quorums()
    for name, quorum in quorums.items():
        if (name != DEFAULTS and quorum == quorums[DEFAULTS]) or bucket_display_name(name) in refused:
            continue
        has_default_quorum = replace(quorum, pinned_to=quorums[DEFAULTS].pinned_to) == quorums[DEFAULTS]
        if has_default_quorum and any(risk.bucket is None for risk in found):
            continue  # The warning about the defaults covers all Redis databases.
        scheme = quorum.scheme
        if scheme not in crowds:
            crowds[scheme] = max(
                (_most_replicas_on_one_host(found, scheme, host_of), region)
                for found, region in zip(seen, regions, strict=True)
                # Skip a region that does not store these buckets: its clients use another region's replicas.
                if region_of[found.of(0, scheme).read_replicas[0]] == region
            )
        replicas_on_one_host, region = crowds[scheme]
        now = quorum.before if placements.reads_before else quorum.after
        if replicas_on_one_host >= now.w:
            hosts = len({member.host for member in regions[region]})
            risk = _describe_risk(name, now, quorum.former is not None, replicas_on_one_host, hosts, copies)
            if len(regions) > 1 and risk.remedy == ADD_HOST_REMEDY:
                remedy = (
                    ADD_HOST_REMEDY.replace("--join", f"--region {quote_shell_word(region)} --join")
                    if region
                    else ADD_HOST_REMEDY
                )
                risk = replace(risk, text=f"{risk.text} in {format_region(region)}", remedy=remedy)
            found.append(risk)
    if len(found) > RISKS_MAX:
        more = Risk(None, f"{len(found) - RISKS_MAX} more buckets are at risk", "See `quorate bucket list`.")
        found = [*found[:RISKS_MAX], more]
    return found


def _most_replicas_on_one_host(placements: JointPlacements, scheme: Scheme, host_of: dict[int, str]) -> int:
    """Return the largest number of one partition's read replicas that share a host."""
    placed = {one.read_replicas: True for one in placements.partitions_by_placement(scheme)}
    return max(max(Counter(host_of[number] for number in replicas).values()) for replicas in placed)


def _describe_risk(
    name: bytes, quorum: Quorum, changes: bool, replicas_on_one_host: int, hosts: int, copies: int
) -> Risk:
    """Describe the risk to a bucket that has `replicas_on_one_host` replicas of some partition on one host.

    `changes` is true while its quorum is being changed. `copies` is the default n for a cluster of this size.
    """
    bucket, which = bucket_display_name(name), bucket_argument(name)
    n, w = quorum.n, quorum.w
    if changes:
        text = "copies are still being made"
        return Risk(bucket, text, "Wait for them: `quorate transfers --watch`.")
    if n == 1 and copies > 1:
        return Risk(bucket, "n=1 keeps a single copy", f"Run `quorate bucket set {which} n=default`.")
    if hosts == 1:
        return Risk(bucket, "a single copy" if n == 1 else "all copies are on one host", ADD_HOST_REMEDY)
    if w == 1:
        text = "with w=1, an acknowledged write is briefly on only one host"
        return Risk(bucket, text, f"Run `quorate bucket set {which} w={majority(n)}`.")
    return Risk(bucket, f"{replicas_on_one_host} of {n} copies share a host, and w={w}", ADD_HOST_REMEDY)


def balance_warnings(partitions: int, members: int) -> list[str]:
    """Return a warning if the ring has too few partitions to give its members similar shares."""
    if members == 1 or partitions >= PARTITIONS_PER_MEMBER_MIN * members:
        return []
    return [
        f"{partitions:,} partitions are too few to balance {members:,} members, which need {PARTITIONS_PER_MEMBER_MIN} "
        "each. Use fewer nodes or workers, or restore a backup into a new cluster with more partitions"
    ]
