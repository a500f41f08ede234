"""Judges a backup, or a second of a history, for each bucket. This needs the key of an encrypted one."""

from quorate.dynamo.ring.buckets import DEFAULTS
from quorate.interface.backups.coverage import buckets_text, buckets_with, rules_by_bucket
from quorate.server.backups.parts import Backup
from quorate.server.backups.selection import Selection
from quorate.values.transactions.traces import ACROSS_BUCKETS


def judge_only(backup: Backup, selection: Selection) -> None:
    """Have `backup.uncovered` ignore the buckets outside `selection`. Read the selected records first."""
    if not selection.patterns or not backup.readable:
        return
    cluster = backup.newest.cluster()
    rules = rules_by_bucket(cluster)
    names = selection.among([name for name in rules if name != DEFAULTS])
    if any(pattern not in rules for pattern in selection.patterns):
        names.append(DEFAULTS)
    if any(trace & ACROSS_BUCKETS for trace in backup.traces.values()):  # Another bucket may have the commit record.
        table = cluster.read_table()
        names += [name for name in rules if table.properties(name).uses_consensus]
    selected = {rules[name] for name in names}
    backup.ignored_rules = [rule for rule in rules.values() if rule not in selected]


def incomplete_buckets(backup: Backup) -> list[str]:
    """Return the judged buckets that may lack acknowledged writes, as `buckets_with` does."""
    return buckets_with(backup.uncovered_rules(), backup.newest.cluster()) if backup.readable else []


def excuse_fragile_buckets(backup: Backup) -> None:
    """If only fragile buckets may lack writes, stop judging them, and name them in `backup.caveats`.

    A bucket that has had transactions is never excused, because they could be half-applied.
    """
    if not backup.uncovered()[0] or not backup.is_usable:
        return
    rules, lacking = rules_by_bucket(backup.newest.cluster()), backup.uncovered_rules()
    if any(trace and rules.get(name, rules[DEFAULTS]) in lacking for name, trace in backup.traces.items()):
        return
    backup.caveats.append(
        f"{buckets_text(incomplete_buckets(backup))} may lack acknowledged writes: the quorum tolerates no lost host, "
        f"and {backup.title} lacks one"
    )
    backup.ignored_rules += lacking
