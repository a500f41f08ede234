"""Lists a restore in the ring until it has finished (`metadata.restores`), and implements `restore --abort`."""

from collections.abc import Collection, Iterator
from contextlib import contextmanager
from typing import Final

from quorate.base.errors import CallerError, QuorateError
from quorate.base.plain_text import printable_line
from quorate.cli.common.data_loss import warn_and_confirm
from quorate.cli.connections.link import Cluster
from quorate.cli.data.bucket_epochs import COMMIT_TIMEOUT_MS, warn_of_unreached
from quorate.cli.exit_codes import NotFound
from quorate.cli.output.tables import show_document, show_line, show_message
from quorate.interface.calls.reports import ShowStatus
from quorate.interface.calls.restores import AbortRestore, FinishRestore, StageRestore, StartRestore
from quorate.interface.reports.documents import RestoreStatus
from quorate.metadata.bucket_epochs import Restore
from quorate.metadata.restores import describe_remedies

ONLY_RESTORE: Final = 0
"""The value of --abort without an id."""


class ListedRestore:
    """A restore that the ring lists. Creating it starts the restore."""

    def __init__(self, restore: Restore, cluster: Cluster) -> None:
        self._restore = restore
        self._cluster = cluster
        self._id = cluster.call(StartRestore(restore)).id

    def stage(self) -> dict[bytes, int]:
        """Return the id of a new, empty epoch for each bucket."""
        return dict.fromkeys(self._restore.buckets, self._cluster.call(StageRestore(self._id)).staged or 0)

    def abort(self) -> None:
        self._cluster.call(AbortRestore(self._id))

    @contextmanager
    def finishing(self) -> Iterator[None]:
        """Finish the restore if the block succeeds. Otherwise it stays unfinished, so print how to end it."""
        try:
            yield
            with self._cluster.link(patience_ms=COMMIT_TIMEOUT_MS) as link:
                warn_of_unreached(link.call(FinishRestore(self._id)))
        except BaseException:
            if self._may_be_unfinished():
                effect = ", and clients get LOADING" if self._restore.loading else ""
                remedies = describe_remedies(self._id, self._restore)
                show_message(f"The restore is unfinished{effect}. {remedies}", err=True)
            raise

    def _may_be_unfinished(self) -> bool:
        try:
            return any(one.id == self._id for one in self._cluster.call(ShowStatus()).restores)
        except QuorateError:
            return True


def restore_of(buckets: Collection[bytes], unfinished: list[RestoreStatus]) -> RestoreStatus | None:
    """Return the unfinished restore that a new one of `buckets` would supersede."""
    names = {printable_line(name) or None for name in buckets}
    return next((one for one in unfinished if set(one.buckets) == names), None)


def abort_restore(number: int, cluster: Cluster, dry_run: bool, yes: bool, as_json: bool) -> None:
    unfinished = cluster.call(ShowStatus()).restores
    chosen = [one for one in unfinished if number in (ONLY_RESTORE, one.id)]
    if not chosen:
        raise NotFound(f"there is no unfinished restore{f' with the id {number}' if number else ''}")
    if len(chosen) > 1:
        raise CallerError("several restores are unfinished. Give the id of one: `quorate status` lists them")
    (restore,) = chosen
    is_merge = restore.mode == "merge"
    risk = "the merge is incomplete. Clients will find keys missing, and possibly only part of a transaction"
    warn_and_confirm([risk] if is_merge and restore.loading else [], yes or dry_run, as_json)
    if not dry_run:
        cluster.call(AbortRestore(restore.id))
    verb = "would abort" if dry_run else "aborted"
    effect = "The keys that it has merged stay" if is_merge else "Its buckets have none of the backup's keys"
    show_document(restore, as_json, lambda _: show_line(f"{verb} restore {restore.id}. {effect}."))
