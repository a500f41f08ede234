"""Explains how a migration to `LEVEL_0_15` moves the majority that changes of the ring need."""

from collections.abc import Mapping

from quorate.base.feature_level import LEVEL_0_15
from quorate.base.members import Member
from quorate.metadata.contents import ClusterMetadata, ring_votes
from quorate.metadata.placement.regions import format_region, members_by_region
from quorate.metadata.workers import named_hosts


def majority_change(metadata: ClusterMetadata) -> str:
    """Describe which regions, or else hosts, are needed once hosts vote instead of members. Empty if that stays."""
    members = metadata.ring.members
    regions = {format_region(name): found for name, found in members_by_region(members).items()}
    hosts = dict(named_hosts(members))
    for kind, groups in (("region", regions), ("host", hosts)):
        before = _needed_groups(metadata, groups) or f"no particular {kind}"
        after = _needed_groups(metadata.at_level(LEVEL_0_15), groups) or f"no particular {kind}"
        if before != after:
            return (
                "each host now has one vote, which moves the majority. Flushes and changes of members or settings "
                f"need {after}, instead of {before}"
            )
    return ""


def _needed_groups(metadata: ClusterMetadata, groups: Mapping[str, list[Member]]) -> str:
    votes = ring_votes(metadata)
    return " and ".join(name for name, group in groups.items() if votes.blocks_majority(one.number for one in group))
