"""Explains the decision to operators, for `quorate status`, `quorate auto-replace` and the dashboard."""

from collections.abc import Collection, Sequence
from math import ceil

from msgspec.structs import replace

from quorate.base.plain_text import duration_text, quote_shell_word
from quorate.interface.reports.documents import AutoReplaceDocument, SpareStatus
from quorate.metadata.contents import ClusterMetadata
from quorate.metadata.plans.removal_advice import names_for_command
from quorate.metadata.workers import named_hosts
from quorate.node.admin.replacement import decision
from quorate.node.admin.replacement.decision import Blocked, Running, Scheduled, SpareFailed
from quorate.node.admin.replacement.takeover import Situation, choose_takeover, spare_command


def describe(situation: Situation, spares: Sequence[SpareStatus]) -> AutoReplaceDocument:
    delay_s = situation.metadata.auto_replace.delay_s
    warnings = [_spare_warning(situation, spare) for spare in spares if spare.state == "down"]
    document = AutoReplaceDocument(delay_s, "watching" if delay_s else "off", list(spares), warnings)
    step = decision.decide(situation)
    refusal = next(filter(None, [one.report.auto_replace.refusal for one in situation.members]), "")
    if isinstance(step, Scheduled) and not step.due_in_ms and refusal:
        step = Blocked(step.takeover.host, refusal)
    match step:
        case Blocked(names, reason):
            return replace(document, state="blocked", text=f"{names} cannot be replaced automatically: {reason}.")
        case Scheduled(takeover, due_in_ms):
            who = f"the spare {takeover.by.name} replaces it" if takeover.by else "the other hosts take over its data"
            text = f"Unless {takeover.host} returns, {who} {_when(due_in_ms)}."
            return replace(document, state="scheduled", text=text, due_in_s=ceil(due_in_ms / 1000))
        case SpareFailed(spare, reason, due_in_ms):
            text = f"The spare {spare} {reason}. Unless that changes, it is given up {_when(due_in_ms)}."
            return replace(document, state="running", text=text, due_in_s=ceil(due_in_ms / 1000))
        case Running(host, spare):
            who = f"The spare {spare} is replacing" if spare else "The other hosts are taking over from"
            return replace(document, state="running", text=f"{who} {host}.")
    return replace(document, warnings=[*warnings, *_forecast(situation)]) if delay_s else document


def advise(situation: Situation, lost: Collection[int]) -> str:
    """Return the one command with which an operator removes a host or worker. Empty if `lost` is more than that."""
    name, *others = names_for_command(situation.members, lost)
    dead = [one for one in situation.members if one.number in lost]
    if others or decision.guard_witnesses(situation, dead):
        return ""
    takeover = choose_takeover(situation, name, dead)
    if isinstance(takeover, str):
        return (
            f"start a new host with `{spare_command(situation, dead)}`, and run `quorate replace "
            f"{quote_shell_word(name)} --by NEW --stopped`"
        )
    return f"run `{takeover.command}`"


def _spare_warning(situation: Situation, spare: SpareStatus) -> str:
    if spare.differences:
        return (
            f"The spare {spare.name} is not used, because it differs from the members in "
            f"{', '.join(spare.differences)}. Restart it with their settings."
        )
    was_one_used = any(attempt.spare_id for attempt in situation.metadata.auto_replace.attempts)
    twice = " If it was given up twice within a day, empty its data directory first." if was_one_used else ""
    return (
        f"The spare {spare.name} does not answer. Start it, or run `quorate auto-replace --forget "
        f"{quote_shell_word(spare.name)}`.{twice}"
    )


def _forecast(situation: Situation) -> list[str]:
    """Warn of what would prevent a replacement, while all hosts are still up."""
    metadata = situation.metadata
    if metadata.ring.transition is not None:
        return []
    warnings = _bucket_warnings(metadata) if any(1 in (one.r, one.w) for one in situation.quorums) else []
    hosts_by_reason: dict[str, list[str]] = {}
    for name, workers in named_hosts(situation.members):
        if isinstance(reason := decision.allowed_takeover(situation, name, workers), str):
            hosts_by_reason.setdefault(reason, []).append(name)
    return warnings + [
        f"If {' or '.join(hosts)} dies, it cannot be replaced automatically: {reason}."
        for reason, hosts in hosts_by_reason.items()
    ]


def _bucket_warnings(metadata: ClusterMetadata) -> list[str]:
    lone_writers = [name for name, quorum in metadata.quorums().items() if quorum.w == 1]
    return [
        f"{setting} in {decision.bucket_names(names)} prevents automatic replacement."
        for setting, names in (("w=1", lone_writers), ("r=1", decision.lone_reader_buckets(metadata)))
        if names
    ]


def _when(due_in_ms: int) -> str:
    return f"in {duration_text(ceil(due_in_ms / 1000))}" if due_in_ms else "now"
