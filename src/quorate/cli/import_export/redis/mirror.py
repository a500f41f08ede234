"""Makes given keys in Quorate equal to those in Redis, and verifies them, for an import with `--follow`."""

from __future__ import annotations

from collections.abc import Iterable
from typing import NamedTuple

from quorate.cli.import_export.redis.copied_keys import CopiedKeys
from quorate.cli.import_export.redis.copier import ABSENT, Copier
from quorate.cli.import_export.redis.import_report import STILL_DIFFERS_REASON, Result


class Updated(NamedTuple):
    changed: list[bytes]
    """The keys that were written or deleted in Quorate, and then matched."""
    differing: list[bytes]
    """The keys that were written, and still differed."""


class Mirror:
    """Copies, deletes and verifies keys. Those that do not match stay in `copied`, with their problem."""

    def __init__(self, copied: CopiedKeys, result: Result) -> None:
        self._copied = copied
        self._result = result
        self.first_refusal: tuple[bytes, str] | None = None
        """The first key that could not be copied, and the reason."""

    def update(self, copier: Copier, keys: list[bytes], compares_first: bool) -> Updated:
        """Bring `keys` up to date.

        `compares_first` spares equal keys from being written. Without it, they count as changed.
        """
        database = copier.shard.database
        kinds = copier.types(keys)
        known = self._copied.among(database, keys)
        present = {key: kind for key, kind in kinds.items() if kind != ABSENT}
        # A notice names no database. So a name that Redis lacks here may be a key that Quorate has from elsewhere.
        deleted = self._delete(copier, [key for key in keys if key in known and key not in present])
        new = [key for key in present if key not in known]
        old = [key for key in present if key in known]
        outdated = copier.differing_keys(old) if old and compares_first else old
        self._copied.add(database, new)
        refusals = copier.copy([*new, *outdated], persist=True)
        if refusals and self.first_refusal is None:  # Do not warn of a key that changed its type while it was read.
            refusals = copier.copy(list(refusals), persist=True)
        written = [key for key in (*new, *outdated) if key not in refusals]
        differing = copier.differing_keys(written)
        problems = refusals | dict.fromkeys(differing, STILL_DIFFERS_REASON)
        self._copied.describe(database, present, problems)
        self._result.imported += sum(key not in refusals for key in new)
        self._result.updated += sum(key not in refusals for key in outdated)
        self._note_refusals(refusals.items())
        return Updated([*deleted, *[key for key in written if key not in problems]], differing)

    def _delete(self, copier: Copier, keys: list[bytes]) -> list[bytes]:
        if not keys:
            return []
        deleted, refusals = copier.delete_copies(keys)
        self._copied.describe(copier.shard.database, dict.fromkeys(refusals, ABSENT), refusals)
        self._copied.forget(copier.shard.database, [key for key in keys if key not in refusals])
        self._result.deleted += len(deleted)
        self._note_refusals(refusals.items())
        return deleted

    def _note_refusals(self, refusals: Iterable[tuple[bytes, str]]) -> None:
        self.first_refusal = self.first_refusal or next(iter(refusals), None)
