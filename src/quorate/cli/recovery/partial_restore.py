"""Refuse a restore that could load part of a transaction.

Each key that a transaction wrote together with others has a trace (`core.transaction_traces`). So only buckets with
traces in the backup matter, and a backup from before feature level 3 is never refused.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence

from quorate.cli.recovery.merged_buckets import LeftOut
from quorate.core.errors import CallerError
from quorate.core.ring.losses import listed
from quorate.core.ring.partial_transactions import BUCKETS_NAMED_MAX
from quorate.core.transaction_traces import ACROSS_BUCKETS
from quorate.server.backups.parts import Backup


class PartialRestore:
    """`source` and `target` are empty for the whole cluster. The checks raise `CallerError`, unless `accepted`."""

    def __init__(self, backup: Backup, source: bytes, target: bytes, left_out: LeftOut, accepted: bool) -> None:
        self._backup = backup
        self._target = target
        traced = [] if accepted else sorted(backup.traces)
        self._loaded = [one for one in traced if source in (b"", one) and not left_out.reason(one, target or one)]

    def check_backup(self) -> None:
        """Are the loaded records whole, and all that their transactions wrote?"""
        backup, loaded = self._backup, self._loaded
        if loaded and backup.uncovered()[0]:
            raise _refusal(loaded, "The backup may lack some of their writes", "choose a complete backup")
        sharing = [one for one, trace in sorted(backup.traces.items()) if trace & ACROSS_BUCKETS]
        others = sorted(set(sharing) - set(loaded))
        if others and (torn := sorted(set(sharing) & set(loaded))):
            reason = f"They may also have written {_named(others)}, which this command does not load"
            raise _refusal(torn, reason, "restore all buckets, without --bucket and --merge")

    def check_merge(self, is_empty: Callable[[bytes], bool], holds_writes: bool) -> None:
        """A key that the cluster has keeps its value, and the other keys of its transaction get the backup's."""
        targets = [self._target or one for one in self._loaded]
        if targets and not holds_writes:
            raise _refusal(targets, "Keys that clients write keep their values", "leave out --no-hold-writes")
        if used := [one for one in targets if not is_empty(one)]:
            raise _refusal(used, "The keys that are there keep their values", "use --replace instead of --merge")


def _named(buckets: Sequence[bytes]) -> str:
    more = len(buckets) - BUCKETS_NAMED_MAX
    return listed(buckets[:BUCKETS_NAMED_MAX]) + (f" and {more} more" if more > 0 else "")


def _refusal(buckets: Sequence[bytes], reason: str, way_out: str) -> CallerError:
    return CallerError(
        f"nothing was restored: transactions could be half-applied in {_named(buckets)}. {reason}. Either {way_out},"
        " or add --accept-partial-transactions"
    )
