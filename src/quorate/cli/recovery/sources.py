"""Chooses the state that `restore` and `diff` compare with, and checks that it has every acknowledged write.

options                 state
none                    the newest in SRC: the history's latest second, or else the latest backup
--written-between       that at FROM, or without a history the latest backup before it
--to, --id              as named
"""

from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final, NamedTuple

import click

from quorate.base.errors import CallerError, DamagedRecord
from quorate.base.keyspace import ALL_BUCKETS
from quorate.cli.common.options import stack_decorators
from quorate.cli.connections.cluster_clock import ClusterClock
from quorate.cli.connections.link import Cluster
from quorate.cli.exit_codes import NotFound
from quorate.cli.import_export.s3 import PathOrS3, temporary_folder
from quorate.cli.output.tables import show_message
from quorate.cli.recovery.history import current_history, read_catalog, verified_moment
from quorate.cli.recovery.verification import open_archive, other_backup_advice, verified_backup
from quorate.cli.selection.key_sets import KeySet
from quorate.cli.selection.time_window import TimeWindow, parse_second
from quorate.interface.backups.history import Interval, utc_text
from quorate.interface.calls.reports import ShowRing
from quorate.metadata.restores import unfinished
from quorate.server.backups.encryption import BackupKey
from quorate.server.backups.history.archive import open_history
from quorate.server.backups.history.moments import Replayed
from quorate.server.backups.history.written_keys import written_keys
from quorate.server.backups.object_store import ObjectStore
from quorate.server.backups.parts import Backup, chosen_backup, id_at, read_existing
from quorate.server.backups.selection import Selection

LATEST: Final = "latest"

SOURCE_TYPE: Final = PathOrS3(exists=True, file_okay=False)

state_options = stack_decorators(
    click.option("--to", metavar="TIME", help="Use the state of this second in the history, or of the `latest` one."),
    click.option("--id", "backup_id", metavar="ID", help="Use this backup, or the `latest` one, and not the history."),
    click.option(
        "--bucket", "buckets", multiple=True, metavar="BUCKET",
        help="Only this bucket, or all that match 'shop-*'. Repeatable.",
    ),
    click.option("--incomplete", is_flag=True, help="Use what is there, even if acknowledged writes may be missing."),
)  # fmt: skip
source_options = stack_decorators(click.argument("place", metavar="SRC", type=SOURCE_TYPE), state_options)


class WindowEnds(NamedTuple):
    """The states at both ends of --written-between."""

    start: Backup
    end: Backup


class States(NamedTuple):
    saved: Backup
    """The state to return to."""
    ends: WindowEnds | None
    """None unless a history covers the window."""

    @property
    def all(self) -> list[Backup]:
        return list({id(one): one for one in (self.saved, *(self.ends or ()))}.values())


@dataclass
class Destination:
    """The backups and the history in SRC. `accepts_incomplete` is --incomplete."""

    place: Path | ObjectStore
    keys: Sequence[BackupKey]
    cluster: Cluster
    accepts_incomplete: bool
    _shown: set[str] = field(default_factory=set)

    def __post_init__(self) -> None:
        self.clock = ClusterClock(self.cluster)

    @contextmanager
    def open(
        self,
        to: str | None,
        backup_id: str | None,
        selection: Selection,
        window: TimeWindow | None,
        merges: bool = False,
    ) -> Iterator[States]:
        """Yield the states that these options mean. Call `check_coverage` once their records have been read."""
        if to is not None and backup_id is not None:
            raise click.UsageError("give --id or --to, not both")
        with ExitStack() as stack:
            self._stack, self._selection, self._moments = stack, selection, dict[str, Backup]()
            self._replayed: dict[int, Replayed] = {}
            ends = None if window is None or backup_id is not None else self._open_ends(window, is_needed=to is None)
            if to is not None:
                saved = self._open_moment(to)
            elif backup_id is not None:
                saved = self._open_backup(None if backup_id == LATEST else backup_id)
            elif window is not None:
                saved = ends.start if ends else self._open_backup(self._latest_backup_before(window))
            else:
                saved = self._open_newest(merges)
            states = States(saved, ends)
            for backup in states.all:
                if not backup.readable:
                    self._show_problems(backup)
                    raise CallerError(f"{backup.title} has no usable part. {self._other_source_advice(backup)}")
            yield states

    def check_coverage(self, states: States) -> None:
        """Name the damaged parts. Without --incomplete, raise `CallerError` if acknowledged writes may be missing."""
        for backup in states.all:
            self._show_problems(backup)
            uncovered, partitions = backup.uncovered()
            if uncovered and not self.accepts_incomplete:
                remedy = "Use" if backup.moment else f"Add the missing parts to backup {backup.id}, or use"
                raise CallerError(
                    f"acknowledged writes may be missing in {uncovered} of {partitions} partitions. {remedy} what is "
                    f"there with --incomplete. {self._other_source_advice(backup)}"
                )
            if self._is_from_unfinished_restore(backup) and not self.accepts_incomplete:
                raise CallerError(
                    f"{backup.title} lacks keys, because a restore was unfinished then. Use what is there with "
                    f"--incomplete. {self._other_source_advice(backup)}"
                )

    def _is_from_unfinished_restore(self, backup: Backup) -> bool:
        restores = unfinished(backup.newest.cluster().bucket_epochs).values()
        names = {name for restore in restores for name in restore.buckets}
        is_any_selected = ALL_BUCKETS in names or not self._selection.patterns
        return bool(names if is_any_selected else self._selection.among(names))

    def report_missing_writes(self, states: States) -> bool:
        """Warn, and return True, if the states may lack acknowledged writes."""
        lacking = [one for one in states.all if one.uncovered()[0] or self._is_from_unfinished_restore(one)]
        for backup in lacking:
            show_message(f"warning: {backup.title} may lack acknowledged writes", err=True)
        return bool(lacking) or any(one.caveats for one in states.all)

    def find_written_keys(self, window: TimeWindow, buckets: Sequence[bytes], found: KeySet) -> bool:
        """Add the keys of `buckets` that were written in `window` to `found`. False if the history cannot list all."""
        catalog, wanted = read_catalog(self.place), set(buckets)
        start_s, end_s = window.seconds
        if catalog is None or not any(first <= start_s and end_s <= last for first, last in catalog.covered()):
            return False
        with temporary_folder() as scratch:
            try:
                found.add(one for one in written_keys(catalog, start_s, end_s, self.keys, scratch) if one[0] in wanted)
            except DamagedRecord:
                return False
        return True

    def keeps_current_history(self) -> bool:
        """True if the cluster archives its changes here."""
        return current_history(self.place, self.cluster) is not None

    def _open_newest(self, merges: bool) -> Backup:
        catalog = read_catalog(self.place)
        if catalog is None:
            return self._open_backup(None)
        usable = catalog.covered(Interval.is_usable)
        is_current = self.keeps_current_history()
        if not is_current and (backup_id := self._backup_since(usable[-1][1] if usable else 0)):
            backup = self._open_backup(backup_id)
            archived_s = max((one.last_s for found in catalog.segments.values() for one in found), default=0)
            if id_at(archived_s) > backup_id:
                backup.caveats.append(f"the history goes on until {utc_text(archived_s)}, but is incomplete")
                show_message(f"warning: {backup.caveats[-1]}. Only backup {backup_id} is used", err=True)
            return backup
        if not (usable or is_current):
            return self._open_backup(None)
        if not merges and (is_current or self._is_own_cluster()):
            raise click.UsageError(
                "this cluster wrote the history, so its newest state includes the damage. Add --to TIME for a second "
                "before that, or --id latest for the latest backup"
            )
        return self._open_moment(LATEST)

    def _is_own_cluster(self) -> bool:
        cluster_id = self.cluster.call(ShowRing()).cluster_id
        return any(
            part.cluster_id == cluster_id for part in chosen_backup(open_archive(self.place), None).parts.values()
        )

    def _backup_since(self, second: int) -> str | None:
        """Return the latest usable backup, if it began in or after `second`."""
        archive = open_archive(self.place)
        later = (one for one in reversed(archive.ids()) if one >= id_at(second))
        return next((one for one in later if read_existing(archive, one).is_usable), None)

    def _open_ends(self, window: TimeWindow, is_needed: bool) -> WindowEnds | None:
        """If the ends are needed, only a backup that is at least as new as the history may stand in for them."""
        if not open_history(self.place).folders():
            return None
        try:
            return WindowEnds(*[self._open_moment(utc_text(second)) for second in window.seconds])
        except NotFound as error:
            catalog, start_s = read_catalog(self.place), window.seconds[0]
            reached = [min(last, start_s) for first, last in (catalog.covered() if catalog else ()) if first <= start_s]
            if is_needed and reached and id_at(reached[-1]) > self._latest_backup_before(window):
                raise NotFound(f"{error}. Change --written-between, or name a state with --to or --id") from None
        show_message("warning: the history does not cover --written-between, so each key's last write counts", err=True)
        return None

    def _open_moment(self, to: str) -> Backup:
        name = to if to == LATEST else utc_text(parse_second(to, self.clock.now_s()))
        if name not in self._moments:
            opened = verified_moment(
                self.place, to, self.keys, self._selection, self.cluster, self.accepts_incomplete, self._replayed
            )
            self._moments[name] = self._stack.enter_context(opened)
        return self._moments[name]

    def _open_backup(self, backup_id: str | None) -> Backup:
        chosen = chosen_backup(open_archive(self.place), backup_id)
        if self.keys and chosen.parts and chosen.key_id is None:
            raise CallerError(
                f"backup {chosen.id} is not encrypted, so the key cannot show who wrote it. Choose another with --id. "
                "If you trust it, leave out --key-file"
            )
        opened = verified_backup(
            self.place, chosen.id, self.keys, needs_all=False, selection=self._selection, now_ms=self.clock.now_ms()
        )
        return self._stack.enter_context(opened)

    def _latest_backup_before(self, window: TimeWindow) -> str:
        archive, start = open_archive(self.place), id_at(window.seconds[0])
        for backup_id in reversed(archive.ids()):
            if backup_id <= start and archive.read(backup_id).has_finished_part:
                return backup_id
        raise NotFound(f"{archive} has no backup from before {start}. Choose a later FROM, or name a backup with --id")

    def _show_problems(self, backup: Backup) -> None:
        for name in dict.fromkeys([*backup.missing, *backup.problems]):
            how = "using what is readable in" if name in backup.readable else "without"
            text = f"{how} the part of {name}: {backup.problems.get(name, 'it is missing')}"
            if text not in self._shown:
                self._shown.add(text)
                show_message(text, err=True)

    def _other_source_advice(self, backup: Backup) -> str:
        if backup.moment:
            return "Or choose another second, or a backup: `quorate backup list` shows them"
        return other_backup_advice(self.place, backup.id)
