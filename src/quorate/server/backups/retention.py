"""Decides which backups `--keep` removes, and carries on if some cannot be removed."""

from collections.abc import Callable, Iterable, Sequence
from enum import IntEnum
from typing import NamedTuple

from quorate.base.errors import QuorateError
from quorate.server.backups.parts import Archive, read_existing


class Grade(IntEnum):
    """Which buckets have every acknowledged write in a backup."""

    FAILED = 0
    USABLE = 1
    """All but fragile ones (`interface.backups.coverage`)."""
    GOOD = 2


class Retention(NamedTuple):
    backups: int
    since_id: str = ""
    """If set, later backups stay, and do not count. So a period has a backup from before its start."""

    def expired(self, ids: Sequence[str], grade_of: Callable[[str], Grade]) -> list[str]:
        """Return those of the sorted `ids` that precede the latest usable `backups`.

        The latest good backup stays, because it is the last that has every write of the fragile buckets.
        """
        old: list[str] = []
        counted, has_good = 0, False
        for backup_id in reversed(ids):
            is_old = counted >= self.backups
            grade = Grade.FAILED if is_old and has_good else grade_of(backup_id)
            if is_old and grade != Grade.GOOD:
                old.append(backup_id)
            has_good = has_good or grade == Grade.GOOD
            counted += grade != Grade.FAILED and backup_id <= (self.since_id or backup_id)
        return old[::-1]


def grade_in(archive: Archive, node: str, backup_id: str) -> Grade:
    """Grade a backup by its parts in `archive`. It counts as failed if it has no part of `node`."""
    backup = read_existing(archive, backup_id)
    if node not in backup.parts:
        return Grade.FAILED
    return Grade.GOOD if not backup.uncovered()[0] else Grade.USABLE if backup.is_usable else Grade.FAILED


def attempt_all(removals: Iterable[Callable[[], object]]) -> None:
    """Run every removal, and then raise the first error.

    If a bucket's retention outlasts `--keep`, every run is refused something, and must still remove the rest.
    """
    first: Exception | None = None
    for remove in removals:
        try:
            remove()
        except (QuorateError, OSError) as error:
            first = first or error
    if first is not None:
        raise first
