"""Refuses a restore that could load only part of a transaction.

Each key that a transaction wrote together with others carries a *trace* flag, so only buckets with traces matter.
Feature level 2 wrote no traces, so all its `conflicts=none` buckets count as having them.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence

from quorate.base.errors import CallerError
from quorate.cli.recovery.merged_buckets import LeftOut
from quorate.dynamo.versions.record import decode_record
from quorate.node.consensus.register_types import NO_BALLOT
from quorate.node.consensus.registers import encode_register, trace_in
from quorate.node.transactions.partial_transactions import some_listed
from quorate.node.transactions.traces import ACROSS_BUCKETS, ANY
from quorate.server.backups.parts import Backup


class PartialRestore:
    """Checks one restore for partial transactions. The checks raise `CallerError`, unless the risk is `accepted`.

    `source` and `target` are the bucket's old and new name, or empty for the whole cluster.
    """

    def __init__(self, backup: Backup, source: bytes, target: bytes, left_out: LeftOut, accepted: bool) -> None:
        self._backup = backup
        self._target = target
        traced = [] if accepted else sorted(backup.traces)
        self._loaded = [one for one in traced if source in (b"", one) and not left_out.reason(one, target or one)]

    def check_backup(self) -> None:
        """Check that the backup is complete, and that the restore includes all buckets that shared transactions."""
        backup, loaded = self._backup, self._loaded
        if loaded and backup.uncovered()[0]:
            raise _refusal(loaded, "The backup may lack some of their writes", "choose a complete backup")
        sharing = [one for one, trace in sorted(backup.traces.items()) if trace & ACROSS_BUCKETS]
        others = sorted(set(sharing) - set(loaded))
        if others and (torn := sorted(set(sharing) & set(loaded))):
            reason = f"They may also have written {some_listed(others)}, which this command does not load"
            raise _refusal(torn, reason, "restore all buckets, without --bucket and --merge")

    def must_be_whole(self, bucket: bytes) -> bool:
        """True if every key of this bucket of the backup must get the backup's value."""
        return bucket in self._loaded

    def check_result(self, displaced: int) -> None:
        """Check after the load that no key of a transactional bucket kept another value. `displaced` counts such keys.

        Clients can write them despite the hold, because a node that restarts forgets it.
        """
        if displaced:
            raise CallerError(
                f"clients wrote {displaced} keys before they were restored, so transactions may be half-applied in "
                f"{some_listed([self._target or one for one in self._loaded])}. Run the command again with --replace"
            )

    def check_merge(self, is_empty: Callable[[bytes], bool], holds_writes: bool) -> None:
        """Check that a merge cannot mix the cluster's value of one key with the backup's values of the same
        transaction."""
        targets = [self._target or one for one in self._loaded]
        if targets and not holds_writes:
            raise _refusal(targets, "Keys that clients write keep their values", "leave out --no-hold-writes")
        if used := [one for one in targets if not is_empty(one)]:
            raise _refusal(used, "The keys that are there keep their values", "use --replace instead of --merge")


def with_trace(body: bytes) -> bytes:
    """Add a trace to the record `body`, so that the cluster learns that its bucket may have had transactions."""
    return body if trace_in(body) == ANY else encode_register(decode_record(body), NO_BALLOT, trace=ANY)


def _refusal(buckets: Sequence[bytes], reason: str, way_out: str) -> CallerError:
    return CallerError(
        f"nothing was restored: transactions could be half-applied in {some_listed(buckets)}. {reason}."
        f" Either {way_out}, or add --accept-partial-transactions"
    )
