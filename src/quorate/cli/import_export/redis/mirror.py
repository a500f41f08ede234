"""Makes given keys in Quorate equal to those in Redis, and verifies them. It leaves keys that clients have written."""

from collections.abc import Iterator
from typing import NamedTuple

from quorate.cli.import_export.copies import NO_VALUE, NODE_CLOCKS_ERROR_MS, NOT_OWN_REASON, Recorded, State
from quorate.cli.import_export.redis.copied_keys import CopiedKeys
from quorate.cli.import_export.redis.copier import ABSENT, Copier
from quorate.cli.import_export.redis.import_options import RateLimit, RedisOptions
from quorate.cli.import_export.redis.import_report import Result


class Updated(NamedTuple):
    changed: list[bytes]
    """The keys that were written or deleted in Quorate, and then matched. An expiry is no change."""
    differing: list[bytes]
    """The keys that were written, and still differed."""


class Mirror:
    """Copies, deletes and verifies keys. Those that do not match are noted in `copied`, with their problem."""

    def __init__(self, copied: CopiedKeys, options: RedisOptions, result: Result) -> None:
        self._copied = copied
        self._options = options
        self._result = result
        self.rate = RateLimit(options.rate)
        self.flushed_databases: set[int] = set()
        """The databases that Quorate has lost during this run. Their missing copies are written again."""
        self.first_refusal: tuple[bytes, str] | None = None
        """The first key that could not be copied, and the reason."""

    def scan(self, copier: Copier, cursor: str, count: int) -> tuple[str, list[bytes]]:
        """Return the next cursor, and a page of the selected keys."""
        self.rate.wait(1)
        following, names = copier.scan(cursor, count)
        return following, self._options.selection.among(copier.shard.database, names)

    def pages(self, copier: Copier, count: int) -> Iterator[list[bytes]]:
        cursor = ""
        while cursor != "0":
            cursor, keys = self.scan(copier, cursor or "0", count)
            yield keys

    def copy_new(self, copier: Copier, keys: list[bytes]) -> int:
        """Copy those `keys` that Quorate lacks, and return how many were copied. `update` must verify them later."""
        database, count = copier.shard.database, 0
        for part in self.rate.paced(keys):
            known = self._copied.among(database, part)
            new = copier.without_copies([key for key in part if key not in known])
            new += [key for key, state in known.items() if state is None]
            self._copied.record(database, dict.fromkeys(new))
            refusals = copier.copy(new)
            stored = [key for key in new if key not in refusals]
            # Redis is quicker to ask for a type, unless it has deleted the key since.
            kinds = {key: kind for key, kind in copier.types(stored).items() if kind != ABSENT}
            kinds |= copier.types_of_copies([key for key in new if key not in kinds])
            self._copied.record(database, copier.read_copies(kinds))
            count += len(stored)
        return count

    def remove_deleted(self, copier: Copier, keys: list[bytes]) -> list[bytes]:
        """Update those `keys` that Redis no longer has, and return the changed ones."""
        gone = [key for part in self.rate.paced(keys) for key, kind in copier.types(part).items() if kind == ABSENT]
        return self.update(copier, gone, compares_first=True).changed

    def update(self, copier: Copier, keys: list[bytes], compares_first: bool) -> Updated:
        """Bring those `keys` up to date that are selected.

        `compares_first` spares equal keys from being written. Without it, they count as changed.
        """
        updated = Updated([], [])
        for part in self.rate.paced(self._options.selection.among(copier.shard.database, keys)):
            changed, differing = self._update(copier, part, compares_first)
            updated.changed.extend(changed)
            updated.differing.extend(differing)
        return updated

    def _update(self, copier: Copier, keys: list[bytes], compares_first: bool) -> Updated:
        database = copier.shard.database
        kinds = copier.types(keys)
        known = self._copied.among(database, keys)
        equal = copier.compare([key for key in known if kinds[key] != ABSENT]).equal if compares_first else {}
        # A notice names no database. So a name that Redis lacks here may be a key that Quorate has from elsewhere.
        others = [key for key in keys if key not in equal and (key in known or kinds[key] != ABSENT)]
        held = copier.read_copies(copier.types_of_copies(others))
        foreign = self._written_by_clients(copier, held, known)
        doubtful = [key for key in held if key in foreign or (key not in known and held[key] != NO_VALUE)]
        equal |= copier.compare(doubtful).equal
        outdated = [key for key in held if key not in equal and key not in foreign]
        newly_equal = {key: state for key, state in equal.items() if state != known.get(key)}
        self._copied.record(database, newly_equal | dict.fromkeys(outdated))

        deleted, refusals = copier.delete_copies([key for key in outdated if kinds[key] == ABSENT])
        present = [key for key in outdated if kinds[key] != ABSENT]
        refusals |= self._copy(copier, present)
        written = [key for key in present if key not in refusals]
        verified, differing = copier.compare(written)
        unverified = copier.read_copies(copier.types_of_copies([*refusals, *differing]))
        after = dict.fromkeys(outdated, NO_VALUE) | verified | unverified
        self._copied.record(database, after)

        refusals |= {key: NOT_OWN_REASON for key in held if key in foreign and key not in equal}
        self._copied.describe(database, kinds, refusals | differing)
        self.first_refusal = self.first_refusal or next(iter(refusals.items()), None)
        self._result.deleted += len(deleted)
        self._result.imported += sum(key not in known for key in written)
        self._result.updated += sum(key in known for key in written)
        expired = _expired_in_redis(copier, held, after)
        return Updated([key for key in (*deleted, *verified) if key not in expired], list(differing))

    def _copy(self, copier: Copier, keys: list[bytes]) -> dict[bytes, str]:
        refusals = copier.copy(keys, persist=True)
        if refusals and self.first_refusal is None:  # Do not warn of a key that changed its type while it was read.
            return copier.copy(list(refusals), persist=True)
        return refusals

    def _written_by_clients(self, copier: Copier, held: dict[bytes, State], known: Recorded) -> set[bytes]:
        """Return the keys for which Quorate holds something else than the import has left there."""
        if self._options.overwrites:
            return set()
        database = copier.shard.database
        present = [key for key, state in held.items() if state != NO_VALUE]
        expected = self._copied.former_among(database, present) | known
        changed = {
            key: before
            for key in (present if database in self.flushed_databases else held)
            if (before := expected.get(key, NO_VALUE)) is not None and before != held[key]
        }
        has_ttls = any(before.has_ttls for before in changed.values())
        now_ms = copier.quorate_time_ms() + NODE_CLOCKS_ERROR_MS if has_ttls else 0
        return {key for key, before in changed.items() if not before.expires_into(held[key], now_ms)}


def _expired_in_redis(copier: Copier, before: dict[bytes, State], after: dict[bytes, State]) -> set[bytes]:
    """Return the keys that changed only by an expiry. Their copies outlive it if Redis's clock is ahead."""
    keys = [key for key in after if before[key].has_ttls and before[key] != after[key]]
    now_ms = copier.redis_time_ms() if keys else 0
    return {key for key in keys if before[key].expires_into(after[key], now_ms)}
