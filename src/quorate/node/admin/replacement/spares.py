"""Groups the waiting nodes into hosts, and keeps the ring's list of spares."""

from collections.abc import Sequence
from typing import NamedTuple

from quorate.base.limits import SPARES_MAX
from quorate.base.members import Member
from quorate.interface.reports.documents import MemberStatus
from quorate.metadata.client_settings import ClientSettings, differing_settings
from quorate.metadata.contents import ClusterMetadata
from quorate.metadata.messages import Candidacy
from quorate.metadata.workers import split_worker_name
from quorate.node.admin.plans.candidates import as_member


class WaitingHost(NamedTuple):
    """A host that is ready to join."""

    name: str
    workers: list[Member]
    """They have no numbers yet."""
    is_spare: bool
    room_bytes: int | None
    differences: Sequence[str] = ()
    """The settings that clients depend on, and in which the host differs from this node."""


def host_name(node_name: str) -> str:
    return (split_worker_name(node_name) or (node_name,))[0]


def waiting_hosts(candidates: Sequence[Candidacy], members: Sequence[Member], own: ClientSettings) -> list[WaitingHost]:
    """Return the hosts of `candidates`, except spares that lack a worker, and members that are adding workers."""
    taken = {(host_name(member.name), member.host) for member in members}
    groups: dict[tuple[str, str], list[Candidacy]] = {}
    for one in sorted(candidates, key=lambda one: one.name):
        groups.setdefault((one.name if one.spare_workers == 1 else host_name(one.name), one.host), []).append(one)
    hosts = []
    for (name, machine), workers in groups.items():
        first = workers[0]
        is_whole = len({one.name for one in workers}) == len(workers) == (first.spare_workers or len(workers))
        if is_whole and (name, machine) not in taken:
            joining = [as_member(one, 0) for one in workers]
            differences = differing_settings(workers, own)
            hosts.append(WaitingHost(name, joining, bool(first.spare_workers), first.room_bytes, differences))
    return hosts


def compared_with_all(host: WaitingHost, members: Sequence[MemberStatus]) -> WaitingHost:
    """Return `host` with only those differences that no member shares with it.

    While an operator changes the password host by host, the members have both, and a spare may have either.
    """
    reports = [one.report.auto_replace.differences for one in members]
    lists = [report[host.name] for report in reports if host.name in report]
    return host._replace(differences=[name for name in host.differences if all(name in one for one in lists)])


def known_spares(metadata: ClusterMetadata, waiting: Sequence[WaitingHost]) -> list[str]:
    """Return the names of all spares, dead or alive. A spare stays one until it joins, or starts without --spare."""
    former = {name for member in metadata.ring.members for name in (member.name, host_name(member.name))}
    former.update(host.name for host in waiting if not host.is_spare)
    names = dict.fromkeys([*metadata.auto_replace.spares, *(host.name for host in waiting)])
    return [name for name in names if name not in former][:SPARES_MAX]
