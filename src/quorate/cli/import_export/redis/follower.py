"""`import --follow`: copies a Redis that is in use, keeps up with it, and finishes on Ctrl-C.

Invariant: each key either matched Redis when it was last read, or has a problem on record. And each later change of it
is still in a `ChangeFeed`. A change that has no notice is found in another way:

    flush, lost connection   the feed reports a gap, and all keys are compared
    SWAPDB                   its count of calls in INFO has changed, and all keys are compared
    consumer groups          all streams are compared at the end

So the end needs no pass over all keys. Redis's DUMP and replication are rejected in `contents`.
"""

import time
from collections.abc import Iterable, Iterator
from contextlib import ExitStack, closing
from functools import partial
from math import inf
from typing import Final

from quorate.base.errors import CallerError
from quorate.base.plain_text import printable_line
from quorate.cli.import_export.redis.change_feed import PING_INTERVAL_S, ChangeFeed
from quorate.cli.import_export.redis.console import Console
from quorate.cli.import_export.redis.copied_keys import Batch
from quorate.cli.import_export.redis.copier import Copier, Retrier
from quorate.cli.import_export.redis.mirror import Updated
from quorate.cli.import_export.redis.move import Move
from quorate.cli.import_export.redis.source import Address, wait_for_primary

QUIET_S: Final = 0.5
"""The import ends only when no key has changed for this long, so that it notices writers that still run."""
WRITERS_WAIT_S: Final = 10.0
"""How long after Ctrl-C and the remaining changes the import waits for that."""
IDLE_CHECK_INTERVAL_S: Final = 1.0
SLOTS_CHECK_INTERVAL_S: Final = 10.0
SAMPLED_KEYS: Final = 100
"""The number of keys that are looked up in Quorate at the end, to notice if it was flushed."""


class Follower:
    """Follows Redis until Ctrl-C. The journal then has the keys that differ."""

    def __init__(self, move: Move, console: Console) -> None:
        self._move = move
        self._console = console
        self._source = source = move.source
        self._copied = move.journal.copied
        self._mirror = move.mirror
        self._patience_s = move.settings.patience_s
        self._retrier = Retrier(tuple(shard.server for shard in source.shards), self._patience_s)
        self._feeds: dict[Address, ChangeFeed] = {}
        self._copiers: dict[tuple[Address, int], Copier] = {}
        """One for each database that has had keys, at each primary."""
        self._swaps = self._retrier.request(source.count_swaps)
        self._gap = ""
        """Why all keys must be compared again, or empty."""
        self._complete_s: float | None = None
        """The monotonic time up to which all changes are copied. None during the first copy."""
        self._changed_s = -inf
        """No change that has been copied was made after this monotonic time."""
        self._changed_key = b""
        """The last key that had to be written or deleted."""
        self._has_warned = False

    def run(self) -> None:
        self._console.is_following = True
        with ExitStack() as stack:
            stack.callback(self._console.clear)
            is_selected = self._move.options.selection.matches_in_any_database
            for address in self._source.primaries:
                feed = ChangeFeed(self._source.new_server(address), self._patience_s, is_selected)
                self._feeds[address] = stack.enter_context(closing(feed))
            self._copy_all()
            self._move.journal.note_all_copied(self._source.shards)
            self._keep_up()
            self._finish()

    def _copy_all(self) -> None:
        began_s = time.monotonic()
        self._survey()
        self._compare_all()
        self._complete_s = began_s
        self._move.copy_libraries(self._copiers.values())
        self._catch_up()
        self._console.say(
            f"copied {self._copied.count} keys, and following Redis. To finish, stop its writers, and press Ctrl-C"
        )

    def _keep_up(self) -> None:
        checked_s = slots_checked_s = time.monotonic()
        while not self._console.is_finishing:
            time.sleep(PING_INTERVAL_S)
            now_s = time.monotonic()
            if now_s - slots_checked_s > SLOTS_CHECK_INTERVAL_S:
                slots_checked_s = now_s
                self._retrier.request(self._source.check_slots)
            if now_s - checked_s > IDLE_CHECK_INTERVAL_S or any(feed.has_changes for feed in self._feeds.values()):
                checked_s = now_s
                self._catch_up()
                self._show()

    def _finish(self) -> None:
        """Copy the last changes, and repeat that until Redis has been quiet."""
        self._show()
        self._retrier.request(partial(wait_for_primary, self._source.shards[0].server, self._patience_s))
        deadline_s = inf
        while not self._is_final():
            deadline_s = min(deadline_s, time.monotonic() + WRITERS_WAIT_S)
            if time.monotonic() > deadline_s:
                raise CallerError(
                    f"the move is not complete, because Redis's keys still change, such as "
                    f"{printable_line(self._changed_key[:200])}. Stop its writers, and run the same command again"
                )
            time.sleep(max(0.0, self._changed_s + QUIET_S - time.monotonic()))
        self._retrier.request(self._source.check_slots)
        self._move.copy_libraries(self._copiers.values())

    def _is_final(self) -> bool:
        """Check what notices do not cover, and then the notices. True if no key has changed for `QUIET_S`."""
        began_s = time.monotonic()
        self._catch_up(began_s)
        for copier, keys in self._with_copiers(self._copied.batches(self._move.batch_size, only_unsettled=True)):
            self._reconcile(copier, keys)
        self._check_sample()
        self._catch_up(time.monotonic())
        return not self._gap and began_s - self._changed_s >= QUIET_S

    def _check_sample(self) -> None:
        for copier, keys in self._with_copiers(self._copied.sample(SAMPLED_KEYS)):
            if lacking := copier.without_copies(keys):
                time.sleep(QUIET_S)  # A key may have been written just now, or be about to expire in Redis too.
                self._copy_announced(time.monotonic())
                if copier.compare(lacking).differing:
                    self._gap = "copied keys are missing in Quorate"
                    if lacking == keys:
                        self._mirror.flushed_databases.add(copier.shard.database)

    def _catch_up(self, since_s: float = -inf) -> None:
        """Copy the changes so far, which include all before the monotonic time `since_s`."""
        complete_s = self._copy_announced(since_s)
        if self._gap:
            self._console.say(f"{self._gap}: comparing all keys again")
            self._gap = ""
            self._compare_all()
        self._complete_s = complete_s

    def _copy_announced(self, since_s: float = -inf) -> float:
        """Copy the keys that the feeds name, and return the time up to which these are all changed keys."""
        changes = {address: feed.take(since_s) for address, feed in self._feeds.items()}
        taken_s = time.monotonic()
        self._gap = next((one.gap for one in changes.values() if one.gap), self._gap)
        self._survey()  # After the notices, so that it shows each database that they may concern.
        for (address, _), copier in self._copiers.items():
            names = sorted(changes[address].names)
            for at in range(0, len(names), self._move.batch_size):
                # At the end, an expiry or a PFCOUNT must not count as a write.
                updated = self._update(copier, names[at : at + self._move.batch_size], self._console.is_finishing)
                self._note_changes([*updated.changed, *updated.differing], taken_s)
        return min(one.complete_s for one in changes.values())

    def _survey(self) -> None:
        """Look for new databases, hashes with TTLs on fields, SWAPDB, evictions and a replica without its primary."""
        # SWAPDB comes first, so that the list of databases is never older than the swap that it must cover.
        if (swaps := self._retrier.request(self._source.count_swaps)) != self._swaps:
            self._swaps, self._gap = swaps, "Redis has run SWAPDB"
        shards, self._move.result.other_databases = self._retrier.request(self._source.survey)
        used = {self._source.database or 0, *self._copied.databases}
        for shard in shards:
            if shard.keys or shard.database in used:
                self._copiers[shard.address, shard.database] = self._move.copier(shard)

    def _compare_all(self) -> None:
        for copier, keys in self._with_copiers(self._copied.batches(self._move.batch_size)):
            self._note_changes(self._mirror.remove_deleted(copier, keys), time.monotonic())
            self._show()
            self._relieve_feeds()
        for place in list(self._copiers):
            for keys in self._mirror.pages(self._copiers[place], self._move.batch_size):
                self._reconcile(self._copiers[place], keys)
                self._relieve_feeds()

    def _relieve_feeds(self) -> None:
        """Interrupt a long pass before a feed must drop its names."""
        if any(feed.is_half_full for feed in self._feeds.values()):
            self._copy_announced()

    def _reconcile(self, copier: Copier, keys: list[bytes]) -> None:
        """Compare keys that no notice has named. One that never matches is a problem, and no sign of a writer."""
        self._note_changes(self._update(copier, keys, compares_first=True).changed, time.monotonic())

    def _note_changes(self, keys: list[bytes], before_s: float) -> None:
        if keys:
            self._changed_key, self._changed_s = keys[-1], max(self._changed_s, before_s)

    def _update(self, copier: Copier, keys: list[bytes], compares_first: bool) -> Updated:
        updated = self._mirror.update(copier, keys, compares_first)
        if self._mirror.first_refusal and not self._has_warned:
            self._has_warned = True
            key, reason = self._mirror.first_refusal
            self._console.say(
                f"warning: cannot copy {printable_line(key[:200])}: {reason}. Such keys are tried again at the end"
            )
        self._show()
        return updated

    def _with_copiers(self, batches: Iterable[Batch]) -> Iterator[tuple[Copier, list[bytes]]]:
        for database, keys in batches:
            for shard, own in self._source.by_shard(database, keys):
                yield self._copiers[shard.address, database], own

    def _show(self) -> None:
        if self._complete_s is None:
            total = sum(copier.shard.keys for copier in self._copiers.values())
            self._console.show(f"copying: {self._copied.count} of about {total} keys")
        else:
            self._console.show(f"{self._copied.count} keys, {time.monotonic() - self._complete_s:.1f} s behind Redis")
