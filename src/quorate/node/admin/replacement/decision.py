"""Decides what the cluster does about a silent host, and when. It does no IO.

Each *guard* returns the reason why acting could make things worse, or "".
"""

from collections import Counter
from collections.abc import Sequence
from typing import Final, NamedTuple

from quorate.base.limits import AUTO_REMOVALS_MAX, AUTO_REPLACEMENTS_PER_DAY_MAX, SPARE_SILENCE_MAX_MS
from quorate.base.members import Member
from quorate.dynamo.ring.transition import Transition, side_of
from quorate.interface.reports.documents import MemberStatus
from quorate.metadata.auto_replace import Attempt
from quorate.metadata.contents import ClusterMetadata, ring_votes
from quorate.metadata.plans.losses import format_bucket_names, loss_extents_by_bucket
from quorate.metadata.plans.removal_advice import names_for_command
from quorate.metadata.workers import named_hosts
from quorate.node.admin.replacement.takeover import Situation, Takeover, choose_takeover, spare_command

DAY_MS: Final = 86_400_000
ATTEMPTS_PER_SPARE_MAX: Final = 2
"""A spare that was given up this often within a day is skipped. It may have been rebooting the first time."""
RECONNECT_WAIT_MS: Final = 10_000
"""Every member must have missed the host for this long. One that has just started may be the only one to reach it."""
_BUCKETS_NAMED_MAX: Final = 5
_RESET_ADVICE: Final = "To allow more, set the delay again with `quorate auto-replace`"


class Blocked(NamedTuple):
    """The hosts in `names` are silent, and only an operator or their return can help."""

    names: str
    reason: str


class Scheduled(NamedTuple):
    takeover: Takeover
    due_in_ms: int


class Running(NamedTuple):
    """An automatic plan is in progress. `spare` is empty if the remaining hosts take over."""

    host: str
    spare: str


class SpareFailed(NamedTuple):
    """The automatic plan is to be aborted."""

    spare: str
    reason: str
    due_in_ms: int


Decision = Blocked | Scheduled | Running | SpareFailed | None


def decide(situation: Situation) -> Decision:
    """Return the next step. None means that there is nothing to do."""
    transition = situation.metadata.ring.transition
    if not situation.metadata.auto_replace.delay_s:
        return None
    if transition is not None and transition.automatic:
        return _judge_plan(situation, transition)
    stopped = situation.metadata.ring.stopped
    silent = [one for one in situation.members if not one.report.has_answered and one.number not in stopped]
    if not silent:
        return None
    name = _names(situation, silent)
    reason = (
        guard_one_host(situation, silent)
        or guard_unreached(situation, silent)
        or guard_lifeless(situation, silent)
        or guard_steady(situation)
        or guard_survivors(situation, silent)
        or guard_buckets(situation.metadata, silent)
    )
    takeover = reason or allowed_takeover(situation, name, silent)
    if isinstance(takeover, str):
        return Blocked(name, takeover)
    return Scheduled(takeover, _due_in_ms(situation, silent, 1000 * situation.metadata.auto_replace.delay_s))


def allowed_takeover(situation: Situation, name: str, dead: Sequence[MemberStatus]) -> Takeover | str:
    """Return what would happen if this host died in a healthy cluster, or why nothing could."""
    if reason := guard_witnesses(situation, dead):
        return reason
    recent = _recent_attempts(situation)
    if len({attempt.host for attempt in recent} - {name}) >= AUTO_REPLACEMENTS_PER_DAY_MAX:
        return f"{AUTO_REPLACEMENTS_PER_DAY_MAX} hosts were already replaced within a day. {_RESET_ADVICE}"
    tries = Counter(attempt.spare_id for attempt in recent)
    spares = [one for one in situation.waiting if one.is_spare and tries[one.workers[0].id] < ATTEMPTS_PER_SPARE_MAX]
    spares.sort(key=lambda spare: tries[spare.workers[0].id])
    takeover = choose_takeover(situation._replace(waiting=spares), name, dead)
    if isinstance(takeover, str):
        return f"{takeover}. Start a new spare: `{spare_command(situation, dead)}`"
    if takeover.by is None and len(_removed_since_last_join(situation.metadata) - {name}) >= AUTO_REMOVALS_MAX:
        return f"the cluster has already shrunk by {AUTO_REMOVALS_MAX} hosts, so it needs a spare. {_RESET_ADVICE}"
    return takeover


def guard_one_host(situation: Situation, silent: Sequence[MemberStatus]) -> str:
    numbers = {one.number for one in silent}
    hosts = [workers for _, workers in named_hosts(situation.members) if any(one.number in numbers for one in workers)]
    if len(hosts) > 1:
        return "several hosts are silent, so the network may be split"
    return "other workers of its host still answer" if len(hosts[0]) > len(silent) else ""


def guard_unreached(situation: Situation, silent: Sequence[MemberStatus]) -> str:
    names = {one.name for one in silent}
    reaching = [one for one in situation.members if not names.isdisjoint(one.report.connected_to)]
    return f"it is still connected to {_names(situation, reaching)}" if reaching else ""


def guard_lifeless(situation: Situation, silent: Sequence[MemberStatus]) -> str:
    names = {one.name for one in silent}
    if hearing := [one for one in situation.members if not names.isdisjoint(one.report.auto_replace.living)]:
        return f"it still runs, but fails to connect with {_names(situation, hearing)}. Check its firewall and its log"
    return ""


def guard_steady(situation: Situation) -> str:
    metadata = situation.metadata
    if metadata.ring.transition is not None:
        return f"plan {metadata.ring.transition.plan} is in progress. See `quorate transfers`"
    reports = [one.report for one in situation.members if one.report.has_answered]
    if len({one.version for one in reports}) > 1 or any(one.feature_level_max > metadata.level for one in reports):
        return "an upgrade is in progress"
    return ""


def guard_survivors(situation: Situation, silent: Sequence[MemberStatus]) -> str:
    """The dead host may have the last copy of the writes that another member has lost."""
    living = [one for one in situation.members if one.report.has_answered]
    if unwell := [one for one in living if one.report.state != "up"]:
        return f"{_names(situation, unwell)} cannot store writes now"
    near = [one for one in living if one.region == silent[0].region]
    if unfilled := [one for one in near if one.report.partitions_being_filled or one.report.partial_transactions]:
        return f"it may have the last copy of writes that {_names(situation, unfilled)} lost"
    return ""


def guard_buckets(metadata: ClusterMetadata, silent: Sequence[Member]) -> str:
    if exposed := loss_extents_by_bucket(metadata, side_of(metadata.ring), [one.number for one in silent]):
        return f"it may have the only copy of acknowledged writes in {bucket_names(list(exposed))}"
    if lone := lone_reader_buckets(metadata):
        return f"if it still runs, it could serve outdated reads with r=1 in {bucket_names(lone)}"
    return ""


def guard_witnesses(situation: Situation, silent: Sequence[MemberStatus]) -> str:
    numbers = {one.number for one in silent}
    others = [one for one in situation.members if one.number not in numbers]
    if not ring_votes(situation.metadata).is_majority(one.number for one in others):
        return "the other hosts are no majority"
    if all(one.region != silent[0].region for one in others):
        return "no other host of its region can tell its death from a cut between the regions"
    return ""


def lone_reader_buckets(metadata: ClusterMetadata) -> list[bytes]:
    """Return the buckets that promise fresh reads from a single replica, even during a partition."""
    return [
        name
        for name, one in metadata.buckets.all_properties().items()
        if one.strict and one.r == 1 and one.w == one.n > 1
    ]


def bucket_names(names: Sequence[bytes]) -> str:
    more = len(names) - _BUCKETS_NAMED_MAX
    return format_bucket_names(names[:_BUCKETS_NAMED_MAX]) + (f" and {more} more" if more > 0 else "")


def _judge_plan(situation: Situation, transition: Transition) -> Decision:
    joining = [one for one in situation.members if one.number in transition.joining]
    spare = _names(situation, joining)
    silent = [one for one in situation.members if not one.report.has_answered and one.number not in transition.stopped]
    if others := [one for one in silent if one.number not in transition.joining]:
        return Blocked(_names(situation, others), guard_steady(situation))
    if transition.reads_before:
        if any(one.report.state == "fenced" for one in joining):
            return SpareFailed(spare, "cannot store writes", 0)
        if gone := [one for one in silent if not guard_unreached(situation, [one])]:
            delay_ms = min(max(1000 * situation.metadata.auto_replace.delay_s, RECONNECT_WAIT_MS), SPARE_SILENCE_MAX_MS)
            return SpareFailed(spare, "is not connected", min(_due_in_ms(situation, [one], delay_ms) for one in gone))
    return Running(", ".join(names_for_command(situation.members, transition.stopped)), spare)


def _due_in_ms(situation: Situation, silent: Sequence[MemberStatus], delay_ms: int) -> int:
    """Return the time until a majority of the hosts will have missed all `silent` members for `delay_ms`."""
    votes = ring_votes(situation.metadata)
    missed_ms = {
        member.number: min(member.report.auto_replace.silent_ms.get(one.name, 0) for one in silent)
        for member in situation.members
        if member.report.has_answered and votes.weight_of([member.number])
    }
    longest_first = sorted(missed_ms, key=lambda number: -missed_ms[number])
    for count, number in enumerate(longest_first, 1):
        if votes.is_majority(longest_first[:count]):
            return max(0, delay_ms - missed_ms[number], min(delay_ms, RECONNECT_WAIT_MS) - min(missed_ms.values()))
    return delay_ms


def _recent_attempts(situation: Situation) -> list[Attempt]:
    return [one for one in situation.metadata.auto_replace.attempts if one.began_ms > situation.wall_ms - DAY_MS]


def _removed_since_last_join(metadata: ClusterMetadata) -> set[str]:
    newest = max(member.number for member in metadata.ring.members)
    return {one.host for one in metadata.auto_replace.attempts if not one.spare_id and one.last_number >= newest}


def _names(situation: Situation, members: Sequence[Member]) -> str:
    return ", ".join(names_for_command(situation.members, {one.number for one in members}))
