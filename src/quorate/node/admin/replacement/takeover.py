"""Chooses who takes over a dead host's data: a waiting host, or the remaining ones. It does no IO."""

from collections.abc import Sequence
from typing import Final, NamedTuple

from quorate.base.limits import MIB
from quorate.base.members import Member
from quorate.base.plain_text import quote_shell_word
from quorate.dynamo.ring.schemes import Quorum
from quorate.interface.membership import Leave, Replace
from quorate.interface.reports.documents import MemberStatus
from quorate.metadata.contents import ClusterMetadata
from quorate.metadata.plans.removal_advice import describe_shortage
from quorate.metadata.workers import named_hosts
from quorate.node.admin.replacement.spares import WaitingHost

RESERVE_BYTES_MAX: Final = 2_048 * MIB
"""A worker needs as much free space for compactions as it has data, up to about this much."""


class Situation(NamedTuple):
    """Everything that a decision depends on."""

    metadata: ClusterMetadata
    quorums: Sequence[Quorum]
    """The distinct quorums of `metadata`, which are costly to derive from thousands of buckets."""
    members: Sequence[MemberStatus]
    waiting: Sequence[WaitingHost]
    wall_ms: int


class Takeover(NamedTuple):
    host: str
    by: WaitingHost | None
    """None stands for the remaining hosts."""

    @property
    def change(self) -> Leave | Replace:
        return Replace(self.host, self.by.name, stopped=True) if self.by else Leave(self.host, stopped=True)

    @property
    def command(self) -> str:
        if self.by is None:
            return f"quorate leave {quote_shell_word(self.host)} --stopped"
        return f"quorate replace {quote_shell_word(self.host)} --by {quote_shell_word(self.by.name)} --stopped"


def choose_takeover(situation: Situation, name: str, dead: Sequence[MemberStatus]) -> Takeover | str:
    """Return the best way to remove the host `name` with the workers `dead`, or the reasons why none fits.

    Among equally good waiting hosts, the first wins.
    """
    near = [host for host in situation.waiting if host.workers[0].region == dead[0].region]
    near.sort(key=lambda host: (host.workers[0].zone != dead[0].zone, _weight(host.workers) < _weight(dead)))
    reasons = []
    for by in [*near, None]:
        reason = _why_unfit(situation, dead, by)
        if not reason:
            return Takeover(name, by)
        reasons.append(f"with {by.name}, {reason}" if by else f"without a spare, {reason}")
    return "; ".join(reasons)


def spare_command(situation: Situation, dead: Sequence[Member]) -> str:
    """Return the command that starts a spare for the host of `dead`."""
    contact = next((one for one in situation.members if one.report.has_answered), situation.members[0])
    labels = {"region": dead[0].region, "zone": dead[0].zone}
    options = "".join(f" --{label} {quote_shell_word(text)}" for label, text in labels.items() if text)
    workers = " --workers auto" if len(named_hosts(situation.members)) < len(situation.members) else ""
    return f"quorate start --data DIR{workers} --join {contact.peer_address}{options} --spare"


def lacks_room(name: str, workers: int, room_bytes: int | None, added_bytes: float) -> str:
    """Describe the shortage if the host `name` cannot store `added_bytes` more. Otherwise return ""."""
    needed_bytes = int(added_bytes + min(added_bytes, workers * RESERVE_BYTES_MAX))
    if room_bytes is None or needed_bytes <= room_bytes:
        return ""
    return f"{name} needs about {needed_bytes // MIB + 1:,} MiB of disk space, and has {room_bytes // MIB:,} MiB"


def rooms_by_host(
    members: Sequence[MemberStatus], by: WaitingHost | None
) -> list[tuple[str, Sequence[Member], int | None]]:
    """Return the name, workers and free bytes of each host. A host's workers share one disk."""
    hosts = [(name, workers, workers[0].report.writable_bytes) for name, workers in named_hosts(members)]
    return [*hosts, *([(by.name, by.workers, by.room_bytes)] if by else [])]


def _why_unfit(situation: Situation, dead: Sequence[MemberStatus], by: WaitingHost | None) -> str:
    numbers = {one.number for one in dead}
    before = [one for one in situation.members if one.region == dead[0].region]
    staying = [one for one in before if one.number not in numbers]
    after = [*staying, *(by.workers if by else [])]
    counts = sorted({quorum.n for quorum in situation.quorums})
    if shortage := describe_shortage(before, after, counts):
        return shortage
    if _count_zones(after) < _count_zones(before):
        return f"zone {dead[0].zone} would be given up"
    if not staying:
        return ""
    # This assumes even data. The plan itself has exact sizes, which are checked before it begins.
    shares_before = _shares_by_id(before, counts[-1])
    shares_after = _shares_by_id(after, counts[-1])
    total_bytes = sum(one.report.data_bytes for one in staying) / sum(shares_before[one.id] for one in staying)
    for name, workers, room_bytes in rooms_by_host(staying, by):
        added_bytes = total_bytes * sum(shares_after[one.id] - shares_before.get(one.id, 0) for one in workers)
        if shortage := lacks_room(name, len(workers), room_bytes, added_bytes):
            return shortage
    return ""


def _shares_by_id(members: Sequence[Member], n: int) -> dict[str, float]:
    """Estimate the share of all keys that each member stores. No host has more than one copy."""
    hosts = named_hosts(members)
    copy_weight = _weight(members) / n if len(hosts) > n else 0
    return {one.id: one.weight / max(copy_weight, _weight(workers)) for _, workers in hosts for one in workers}


def _weight(members: Sequence[Member]) -> int:
    return sum(member.weight for member in members)


def _count_zones(members: Sequence[Member]) -> int:
    """A host without a zone could be in any, so it adds none."""
    return len({member.zone for member in members if member.zone})
