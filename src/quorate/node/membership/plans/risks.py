"""Risks: buckets that could lose acknowledged writes with a single host, and what to do about each.

After members were lost for good there may be fewer left than r or w of a bucket. Then its requests are refused until an
operator lowers them or adds members, so that is said here as well.

A write is acknowledged when W replicas hold it. If some partition has W replicas on one host, that host may be all that
there is of a write. What counts as a host is the label of the members: nodes and workers on one machine share it.
"""

from __future__ import annotations

from collections import Counter

import msgspec
from msgspec.structs import replace

from quorate.base.plain_text import operands, shell_word
from quorate.dynamo.ring.buckets import DEFAULTS, NOTHING_SET, BucketSettings, copies_for, majority
from quorate.dynamo.ring.schemes import Quorum, Scheme
from quorate.node.membership.joint import JointPlacements
from quorate.node.membership.metadata import ClusterMetadata
from quorate.node.membership.plans.succession import hosts_of
from quorate.node.membership.regions import members_by_region, nodes_of_largest, shown_region

RISKS_MAX = 16
"""Buckets that are named."""
ADD_HOST = "Add a host: `quorate start --join HOST:PEERPORT` there, then `quorate join NODE`."


class Risk(msgspec.Struct, frozen=True):
    """What the loss of one host could cost, of one bucket or (`bucket` null) of all that follow the defaults."""

    bucket: str | None
    text: str
    remedy: str
    refused: bool = False
    """Requests are refused already, for good; `text` says why."""


def refused_for_good(metadata: ClusterMetadata) -> list[Risk]:
    """The buckets that ask for more replicas than there are members, or will be when the plan under way has ended."""
    ring, quorums = metadata.ring, metadata.quorums()
    left = nodes_of_largest(ring.members if ring.transition is None else ring.transition.after.members)
    found = []
    # First those whose own r or w keeps the defaults from being lowered, last those that are to follow them again.
    order = sorted(quorums, key=lambda name: 1 if name == DEFAULTS else 2 * (_settings(metadata, name).n is not None))
    for name in order:
        quorum, settings = quorums[name], _settings(metadata, name)
        values = [f"{what}=default" for what in ("r", "w") if getattr(settings, what) is not None]
        needed = max(quorum.r, quorum.w)
        if needed > left and (name == DEFAULTS or values or settings.n is not None):
            text = f"r={quorum.r} and w={quorum.w} need {needed} nodes, and the cluster has {left}"
            command = f"quorate bucket set {_argument(name)} {' '.join(['n=default', *values])}"
            found.append(Risk(_shown(name), text, f"Run `{command}`, or add a node.", refused=True))
    return found


def risks(metadata: ClusterMetadata, placements: JointPlacements) -> list[Risk]:
    """What the loss of one host could cost, by the ring of `placements`."""
    ring = metadata.ring
    host_of = {member.number: member.host for member in ring.members}
    region_of = {member.number: member.region for member in ring.members}
    regions = members_by_region(ring.members)
    seen = [placements] if len(regions) == 1 else [JointPlacements(ring, region) for region in regions]
    copies = copies_for(hosts_of(metadata.ring.members))
    crowds: dict[Scheme, tuple[int, str]] = {}
    found = refused_for_good(metadata)
    refused = {risk.bucket: True for risk in found}
    quorums = metadata.quorums()
    for name, quorum in quorums.items():
        if (name != DEFAULTS and quorum == quorums[DEFAULTS]) or _shown(name) in refused:
            continue
        scheme = quorum.scheme
        if scheme not in crowds:
            crowds[scheme] = max(
                (_most_on_one_host(found, scheme, host_of), region)
                for found, region in zip(seen, regions, strict=True)
                # Elsewhere, nodes use the replicas of another region.
                if region_of[found.of(0, scheme).replicas[0]] == region
            )
        crowd, region = crowds[scheme]
        now = quorum.before if placements.reads_before else quorum.after
        if crowd >= now.w:
            hosts = len({member.host for member in regions[region]})
            risk = _risk(name, now, quorum.former is not None, crowd, hosts, copies)
            if len(regions) > 1 and risk.remedy == ADD_HOST:
                remedy = ADD_HOST.replace("--join", f"--region {shell_word(region)} --join") if region else ADD_HOST
                risk = replace(risk, text=f"{risk.text} in {shown_region(region)}", remedy=remedy)
            found.append(risk)
    if len(found) > RISKS_MAX:
        more = Risk(None, f"{len(found) - RISKS_MAX} more buckets are at risk", "Look at `quorate bucket list`.")
        found = [*found[:RISKS_MAX], more]
    return found


def _most_on_one_host(placements: JointPlacements, scheme: Scheme, host_of: dict[int, str]) -> int:
    """Of the replicas of any partition that are read."""
    placed = {placements.of(partition, scheme).replicas: True for partition in range(placements.ring.partitions)}
    return max(max(Counter(host_of[number] for number in replicas).values()) for replicas in placed)


def _settings(metadata: ClusterMetadata, name: bytes) -> BucketSettings:
    """What was set for this bucket, or for all."""
    table = metadata.buckets
    return table.defaults if name == DEFAULTS else table.buckets.get(name, NOTHING_SET)


def _shown(name: bytes) -> str | None:
    return None if name == DEFAULTS else name.decode(errors="backslashreplace")


def _argument(name: bytes) -> str:
    """How `quorate bucket set` is told which bucket is meant."""
    return "--defaults" if name == DEFAULTS else operands(name)


def _risk(name: bytes, quorum: Quorum, changes: bool, crowd: int, hosts: int, copies: int) -> Risk:
    """`copies`: what n is if nobody sets it."""
    bucket, which = _shown(name), _argument(name)
    n, w = quorum.n, quorum.w
    if changes:
        text = "copies are still being made"
        return Risk(bucket, text, "Wait until that has ended: `quorate transfers --watch`.")
    if n == 1 and copies > 1:
        return Risk(bucket, "n=1 keeps a single copy", f"Run `quorate bucket set {which} n=default`.")
    if hosts == 1:
        return Risk(bucket, "a single copy" if n == 1 else "all copies are on one host", ADD_HOST)
    if w == 1:
        text = "with w=1 an acknowledged write is on one host until it has spread"
        return Risk(bucket, text, f"Run `quorate bucket set {which} w={majority(n)}`.")
    return Risk(bucket, f"{crowd} of {n} copies share a host, and w={w}", ADD_HOST)
