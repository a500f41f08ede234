"""Decides which buckets of a backup a restore may load, so that no deleted key returns and no transaction is torn.

In a merge, the tombstones of later deletes override the backup. But a bucket that was deleted or replaced as a whole
has no tombstones. Merging it would revive its old keys, so it is left out. So is a read-only bucket, which would refuse
the records, and a bucket whose own `grace` is too short, such as a cache.

Each key that a transaction wrote together with others carries a *trace* flag, so only buckets with traces can be torn.
Feature level 2 wrote no traces, so all its `conflicts=none` buckets count as having them.
"""

from collections.abc import Callable, Collection, Sequence
from typing import Final

from quorate.base.errors import CallerError
from quorate.base.plain_text import printable
from quorate.cli.connections.bucket_sizes import fetch_sizes
from quorate.cli.connections.link import Link
from quorate.cli.exit_codes import NotFound
from quorate.cli.output.tables import show_message
from quorate.cli.recovery.saved_keys import began_ms
from quorate.dynamo.ring.buckets import DEFAULTS
from quorate.dynamo.versions.record import decode_record
from quorate.interface.calls.buckets import ListBuckets, ShowDefaults
from quorate.interface.calls.restores import RestoreTarget
from quorate.interface.merged_backups import Source
from quorate.interface.partial_transactions import format_bucket_list
from quorate.metadata.bucket_epochs import inherited_value, prefix_lengths
from quorate.metadata.contents import ClusterMetadata
from quorate.server.backups.parts import Backup
from quorate.server.backups.reader import BUCKETS_LISTED_MAX
from quorate.server.backups.selection import Selection, buckets_matching
from quorate.values.consensus.record_types import NO_BALLOT
from quorate.values.consensus.records import encode_consensus_record, trace_in
from quorate.values.transactions.traces import ACROSS_BUCKETS, ANY, is_token_of

NAMES_SHOWN_MAX: Final = 20


class SkippedBuckets:
    """Decides which buckets `restore --merge` must skip, and counts the skipped keys.

    `state` is None unless the restore merges.
    """

    def __init__(self, backed_up: ClusterMetadata, state: RestoreTarget | None) -> None:
        self._backed_up_epochs = backed_up.bucket_epochs
        self._read_only_buckets = set(state.read_only if state else ())
        live = state.live if state and state.cluster_id == backed_up.ring.cluster_id else {}
        self._live_epochs_by_bucket = {bytes.fromhex(name): epoch for name, epoch in live.items()}
        self._prefix_lengths = prefix_lengths(self._live_epochs_by_bucket)
        self.outlived: set[bytes] = set()
        """The buckets whose `grace` is shorter than the backup's age."""
        self.keys = 0
        self.reasons: dict[bytes, str] = {}

    def reason(self, source: bytes, target: bytes) -> str:
        """Return why the bucket `source` cannot be merged into `target`, or an empty string if it can."""
        name = target.hex()
        if name in self._read_only_buckets:
            return "it is read-only"
        if source == target and self.is_replaced(source):
            return "it was deleted or replaced after the backup"
        if source in self.outlived:
            return "the backup is older than its `grace`, so deleted keys could return"
        return ""

    def is_replaced(self, bucket: bytes) -> bool:
        """True if `bucket` was deleted or replaced after the backup.

        The empty name stands for all buckets that have no entry of their own in the ring.
        """
        if not self._live_epochs_by_bucket:
            return False
        shared = inherited_value(
            self._live_epochs_by_bucket, self._prefix_lengths, bucket, self._live_epochs_by_bucket[b""]
        )
        return bool(self._live_epochs_by_bucket.get(bucket, shared) != self._backed_up_epochs.entry(bucket).live)

    def skips(self, source: bytes, target: bytes) -> bool:
        """True if a record of `source` must not be loaded into `target`. Call it once for each record, as it counts
        them."""
        reason = self.reason(source, target)
        if not reason:
            return False
        self.keys += 1
        if len(self.reasons) < NAMES_SHOWN_MAX:
            self.reasons[target] = reason
        return True

    def report(self) -> None:
        """Print the skipped buckets, each with its reason."""
        for bucket, reason in self.reasons.items():
            show_message(f"bucket {printable(bucket)} was left out: {reason}", err=True)
        if self.keys:
            advice = "To return a bucket to the backup, restore with --bucket BUCKET --replace"
            show_message(f"{self.keys} keys were left out. {advice}", err=True)


def run_checks(*checks: Callable[[], None]) -> None:
    """Run all `checks`, and raise one `CallerError` with every refusal, so that the operator learns all overrides."""
    refusals: dict[str, CallerError] = {}
    for check in checks:
        try:
            check()
        except CallerError as error:
            refusals[str(error)] = error
    if refusals:
        raise next(iter(refusals.values())) if len(refusals) == 1 else CallerError("\nAlso: ".join(refusals))


def check_buckets(title: str, saved: Collection[bytes], patterns: tuple[bytes, ...], link: Link) -> None:
    """Refuse a pattern that matches none of the `saved` buckets, and name the matches that only the cluster has."""
    if len(saved) >= BUCKETS_LISTED_MAX:
        raise CallerError(f"select fewer than {BUCKETS_LISTED_MAX} buckets with --bucket, and repeat for the others")
    for pattern in patterns:
        if not buckets_matching(pattern, saved):
            raise NotFound(f"{title} has no keys in bucket {pattern.decode(errors='replace')}")
    if (selection := Selection(patterns)).has_wildcards:
        present = [name.encode() for name in fetch_sizes(link)[0]]
        if spared := [name for name in selection.among(present) if name not in saved]:
            show_message(f"not in the backup, and left unchanged: {format_bucket_list(spared)}", err=True)


def check_tombstones_are_kept(
    backup: Backup, states: Sequence[RestoreTarget], same_name: bool, now_s: float, has_keys: Callable[[], bool]
) -> set[bytes]:
    """Raise `CallerError` if the target may have collected the tombstones of deletes made after the backup. If that
    concerns only some buckets, whose `grace` is shorter, return those for the merge to leave out.

    `has_keys()` is true if a target bucket holds data. A bucket in another cluster, or with another name, can hold the
    backup's keys only from an earlier restore. So for such a bucket the error becomes a warning if the bucket is empty,
    or if no tombstones were collected since the backup.
    """
    state = states[0]
    is_own = same_name and _is_same_cluster(backup, state)
    outlived = _outlived_graces_s(backup, state, now_s)
    may_skip = DEFAULTS not in outlived and not backup.buckets <= outlived.keys()
    if is_own and _has_forgotten_buckets(backup, state):
        risk = f"the cluster has forgotten deleted buckets since {backup.title}, so their keys may return"
        may_skip = False
    elif outlived:
        grace_s = max(outlived.values())
        risk = f"{backup.title} is older than `grace` ({grace_s} s), so keys that were deleted since may return"
    else:
        return set()
    if not (is_own or (any(one.collected_ms > began_ms(backup) for one in states) and has_keys())):
        show_message(risk, err=True)
        return set()
    if not may_skip:
        raise CallerError(f"nothing was restored: {risk}. Use a later backup, or add --accept-revived-keys")
    return set(outlived)


def report_revived_buckets(
    backup: Backup, state: RestoreTarget, loaded: Sequence[bytes], now_s: float, is_empty: Callable[[bytes], bool]
) -> None:
    """Name each of the `loaded` buckets that `--accept-revived-keys` may revive, in whole or in part."""
    replaced = SkippedBuckets(backup.newest.cluster(), state)
    has_forgotten = _is_same_cluster(backup, state) and _has_forgotten_buckets(backup, state)
    graces_ms = _graces_ms(state)
    for bucket in loaded:
        if replaced.is_replaced(bucket):
            risk = "it was deleted or replaced after the backup, and its keys return"
        elif has_forgotten:
            now = "is empty, and " if is_empty(bucket) else ""
            risk = f"it {now}may have been deleted after the backup. Its keys return"
        elif 1000 * now_s - began_ms(backup) > graces_ms.get(bucket, graces_ms[DEFAULTS]):
            risk = "the backup is older than its `grace`, so deleted keys may return"
        else:
            continue
        show_message(f"warning: bucket {printable(bucket)}: {risk}", err=True)


def has_tombstones_since(backup: Backup, state: RestoreTarget, bucket: bytes, age_ms: float) -> bool:
    """True if each backed-up key of `bucket` that was deleted in the last `age_ms` still has a tombstone."""
    if not _is_same_cluster(backup, state) or _has_forgotten_buckets(backup, state) or age_ms > state.grace_ms:
        return False
    return not SkippedBuckets(backup.newest.cluster(), state).is_replaced(bucket)


def _graces_ms(state: RestoreTarget) -> dict[bytes, int]:
    """The `grace` of `DEFAULTS`, and of the buckets with their own."""
    return {bytes.fromhex(name): grace_ms for name, grace_ms in state.graces_ms.items()}


def _outlived_graces_s(backup: Backup, state: RestoreTarget, now_s: float) -> dict[bytes, int]:
    """The `grace` of each bucket for which the backup is too old. `DEFAULTS` stands for all that inherit theirs."""
    is_truncated = len(backup.buckets) >= BUCKETS_LISTED_MAX
    return {
        name: grace_ms // 1000
        for name, grace_ms in _graces_ms(state).items()
        if 1000 * now_s - began_ms(backup) > grace_ms and (name == DEFAULTS or name in backup.buckets or is_truncated)
    }


def _is_same_cluster(backup: Backup, state: RestoreTarget) -> bool:
    return state.cluster_id == backup.newest.cluster().ring.cluster_id


def _has_forgotten_buckets(backup: Backup, state: RestoreTarget) -> bool:
    return state.freed > backup.newest.cluster().ring.version


class MergeSources:
    """Classifies the origin of each bucket's records, which decides how the nodes merge them. It matters whether they
    come from a `conflicts=none` bucket, and whether they come from this cluster. `states` are the nodes' replies to
    `KV.RESTORE BEGIN`."""

    def __init__(self, backup: Backup, states: Sequence[RestoreTarget]) -> None:
        self._backed_up_metadata = backup.newest.cluster()
        self._bucket_tables = [part.cluster().read_table() for part in backup.readable.values()]
        self._is_same_cluster = any(state.cluster_id == self._backed_up_metadata.ring.cluster_id for state in states)

    def had_consensus_keys(self, bucket: bytes) -> bool:
        """True if `bucket` had `conflicts=none` in any part of the backup."""
        return any(table.properties(bucket).uses_consensus for table in self._bucket_tables)

    def of(self, source: bytes, target: bytes) -> Source:
        """Return the origin of the records of `source` when merged into `target`."""
        if not self.had_consensus_keys(source):
            return Source.WRITABLE
        return Source.OWN_REGISTERS if self._is_same_cluster and source == target else Source.REGISTERS


def fetch_conflict_modes(backup: Backup, target: bytes, link: Link) -> dict[bytes, str]:
    """Return the current `conflicts` of each bucket that a merge loads. The empty name stands for all other buckets."""
    configured, defaults = link.call(ListBuckets()), link.call(ShowDefaults())
    names = [target] if target else sorted(backup.buckets)
    # The backup's list of buckets was truncated, so add the empty name, which stands for the rest.
    if len(names) >= BUCKETS_LISTED_MAX:
        names = [b"", *(name.encode() for name in configured), *backup.newest.cluster().buckets.buckets]
    return {name: configured.get(name.decode(errors="replace"), defaults).conflicts for name in names}


def loading_during_merge(conflicts: dict[bytes, str], had_consensus_keys: Callable[[bytes], bool]) -> list[bytes]:
    """Return the buckets that have `conflicts=none`, now or in the backup. The empty name stands for all buckets.

    They must refuse clients during a merge, because it cannot combine two values there. For example, an INCR of a key
    that is not restored yet would replace the backup's count.
    """
    found = [name for name, present in conflicts.items() if present == "none" or had_consensus_keys(name)]
    return found if len(found) <= BUCKETS_LISTED_MAX else [b""]


class PartialTransactionChecks:
    """Checks that a restore cannot load half a transaction. The checks raise `CallerError`, unless the operator has
    `accepted` that risk.

    `target` is the new name of the only selected bucket, or empty. Such a copy stands beside the buckets that shared
    its transactions, so leaving those out only causes a warning.
    """

    def __init__(self, backup: Backup, target: bytes, left_out: SkippedBuckets, accepted: bool) -> None:
        self._backup = backup
        self._target = target
        traced = [] if accepted else sorted(backup.traces)
        self._transactional_buckets = [one for one in traced if not left_out.reason(one, target or one)]

    def check_backup(self) -> None:
        backup, loaded = self._backup, self._transactional_buckets
        if loaded and backup.uncovered()[0]:
            raise half_applied_error(loaded, "The backup may lack some of their writes", "choose a complete backup")
        sharing = {one for one, trace in backup.traces.items() if trace & ACROSS_BUCKETS}
        torn = sorted(sharing.intersection(loaded))
        unloaded = (sharing | backup.unselected_sharing).difference(loaded)
        others = sorted(other for other in unloaded if not all(is_token_of(one, other) for one in torn))
        if not others:
            return
        reason = f"may also have written {format_bucket_list(others)}, which this command does not load"
        if not self._target or self._target in torn:
            raise half_applied_error(torn, f"They {reason}", "restore all these buckets together, without --merge")
        show_message(f"warning: the transactions of {format_bucket_list(torn)} {reason}", err=True)

    def must_be_whole(self, bucket: bytes) -> bool:
        """True if `bucket` has had transactions, so that each of its keys must get the backup's value."""
        return bucket in self._transactional_buckets

    def check_result(self, displaced: int) -> None:
        """Check after a merge that no key of a transactional bucket kept another value. `displaced` counts them."""
        if displaced:
            raise CallerError(
                f"clients wrote {displaced} keys before they were restored, so transactions may be half-applied in "
                f"{format_bucket_list([self._target or one for one in self._transactional_buckets])}. Run the command "
                "again with --replace"
            )

    def check_merge(self, is_empty: Callable[[bytes], bool]) -> None:
        """Check that a merge cannot restore some keys of a transaction while others keep the cluster's values."""
        targets = [self._target or one for one in self._transactional_buckets]
        if used := [one for one in targets if not is_empty(one)]:
            raise half_applied_error(used, "Existing keys would keep their values", "use --replace instead of --merge")


def mark_as_transactional(body: bytes) -> bytes:
    """Flag the record `body` as written by a transaction, so the cluster treats its bucket as transactional."""
    return body if trace_in(body) == ANY else encode_consensus_record(decode_record(body), NO_BALLOT, trace=ANY)


def half_applied_error(buckets: Sequence[bytes], reason: str, way_out: str) -> CallerError:
    return CallerError(
        f"nothing was restored: transactions could be half-applied in {format_bucket_list(buckets)}. {reason}."
        f" Either {way_out}, or add --accept-partial-transactions"
    )


def check_feature_level(backup: Backup, level: int) -> None:
    """Raise `CallerError` if the cluster's feature level is too low for `backup`."""
    if level < backup.feature_level:
        raise CallerError(
            f"{backup.title} needs feature level {backup.feature_level}, and the cluster has "
            f"level {level}. Upgrade all nodes, then run `quorate level raise`"
        )
