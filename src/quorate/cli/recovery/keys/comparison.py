"""Compares the selected keys with a backup. `diff` prints the result, and `key_restore` carries it out.

First the keys that may differ are collected: from their names, from the history of the window, or by listing both
sides. Then each is read from the backups and the cluster, and `rules` decides.
"""

from collections import Counter
from collections.abc import Iterable, Iterator
from concurrent.futures import Future
from contextlib import ExitStack, closing
from dataclasses import dataclass, field
from itertools import islice
from typing import NamedTuple

from quorate.base.errors import CallerError
from quorate.base.keyspace import TOKEN_BUCKET
from quorate.base.plain_text import printable
from quorate.cli.connections.bucket_sizes import fetch_sizes
from quorate.cli.connections.link import Link
from quorate.cli.connections.table_descriptions import fetch_table
from quorate.cli.exit_codes import NotFound
from quorate.cli.output.tables import duration_text, show_message
from quorate.cli.recovery.keys.present_states import PresentStates
from quorate.cli.recovery.keys.rules import Reason, Step, return_to, undo_last_write, undo_window
from quorate.cli.recovery.restore_checks import check_buckets, has_tombstones_since
from quorate.cli.recovery.saved_keys import SavedBucket, SavedKey
from quorate.cli.recovery.sources import Destination, States
from quorate.cli.recovery.table_copies import saved_table
from quorate.cli.selection.cluster_keys import list_by_prefixes
from quorate.cli.selection.key_selection import BucketKeys, KeySelection
from quorate.cli.selection.key_sets import in_batches, temporary_key_set, temporary_table
from quorate.cli.selection.time_window import TimeWindow
from quorate.data.tables.table import Table
from quorate.data.typed.key_states import KeyState
from quorate.interface.calls.restores import BeginRestore
from quorate.server.backups.selection import Selection


class KeyChange(NamedTuple):
    """A selected key."""

    key: bytes
    step: Step
    old: SavedKey
    end: SavedKey | None
    """The key at the end of the window, if there is a history."""
    present: KeyState


class _Batch(NamedTuple):
    olds: dict[bytes, SavedKey]
    lasts: dict[bytes, SavedKey]
    """The keys that differ at the end of the window, if there is a history."""
    presents: Future[dict[bytes, KeyState]]


def _one_ahead(batches: Iterator[_Batch]) -> Iterator[_Batch]:
    """Yield each batch only after the next was looked up, so that the cluster has had time to answer."""
    waiting = list(islice(batches, 1))
    while waiting:
        waiting += islice(batches, 1)
        yield waiting.pop(0)


def buckets_to_read(selection: KeySelection) -> Selection:
    named = selection.named_buckets() if selection.names_keys else ()
    return Selection(tuple(named) or selection.patterns, reads_by_key=True)


@dataclass
class KeyComparison:
    """`new_name` is that of --as, or empty. `revives` is true with --expired-ttl."""

    destination: Destination
    states: States
    selection: KeySelection
    link: Link
    new_name: bytes
    revives: bool
    equal: Counter[bytes] = field(default_factory=Counter)
    """The number of selected keys, by bucket, that are so clearly unchanged that `changes` does not yield them."""

    def buckets(self) -> list[bytes]:
        """Return the selected buckets. Raises `NotFound` if a pattern matches none."""
        selection = self.selection
        if selection.names_keys:
            return selection.named_buckets()
        saved = {bucket for backup in self.states.all for bucket in backup.buckets}
        check_buckets(self.states.saved.title, saved, selection.patterns, self.link)
        if not selection.patterns:
            saved.update(name.encode() for name in fetch_sizes(self.link)[0])
        return sorted(saved - {TOKEN_BUCKET})

    def table_of(self, bucket: bytes) -> Table | None:
        saved, present = saved_table(self.states.saved, bucket), fetch_table(self.destination.cluster, bucket)
        if saved and present and saved.key_schema != present.key_schema and not self.new_name:
            raise CallerError(
                f"table '{present.name}' had another key schema. Restore all of it, with --replace or --as"
            )
        return saved or present

    def changes(self, buckets: list[bytes]) -> Iterator[tuple[BucketKeys, list[KeyChange]]]:
        """Yield the selected keys of `buckets` in batches, sorted by bucket and key."""
        ends, window, now_ms = self.states.ends, self.selection.window, self.destination.clock.now_ms
        with temporary_key_set() as written, closing(PresentStates(self.destination.cluster)) as self._present:
            has_list = bool(ends and window and self.destination.find_written_keys(window, buckets, written))
            for bucket in buckets:
                keys = self.selection.in_bucket(bucket, self.table_of(bucket))
                with ExitStack() as stack:
                    saved = [stack.enter_context(closing(SavedBucket(one, bucket, now_ms))) for one in self.states.all]
                    if has_list and not self._is_replaced_in_window(bucket):
                        candidates: Iterable[bytes] = filter(keys.matches, written.keys(bucket))
                    else:
                        found = stack.enter_context(temporary_key_set())
                        found.add((bucket, key) for key in self._find_candidates(keys, saved))
                        candidates = found.keys(bucket)
                    yield from ((keys, batch) for batch in self._compare(bucket, candidates, saved))

    def _is_replaced_in_window(self, bucket: bytes) -> bool:
        """A flush, a load or a rollback changes all keys without writing any."""
        return len({one.newest.cluster().bucket_epochs.live(bucket) for one in self.states.ends or ()}) > 1

    def _find_candidates(self, keys: BucketKeys, saved: list[SavedBucket]) -> Iterator[bytes]:
        yield from keys.exact_keys()
        if next(iter(keys.prefixes()), None) is None:
            return
        if self.states.ends or (self.new_name and not self.selection.window):
            yield from (key for one in saved for key, _ in one.scan() if keys.matches(key))
        else:
            yield from self._find_by_times(keys, saved[0], self.selection.window)

    def _find_by_times(self, keys: BucketKeys, saved: SavedBucket, window: TimeWindow | None) -> Iterator[bytes]:
        """Yield the keys that one side lacks, or whose last write or TTL differs. Listing costs less than reading."""
        with temporary_table("listed (key PRIMARY KEY, time, expiry)") as listed:
            listed.executemany("REPLACE INTO listed VALUES (?, ?, ?)", list_by_prefixes(self.link, keys))
            for key, old in (one for one in saved.scan() if keys.matches(one[0])):
                row = listed.execute("SELECT time, expiry FROM listed WHERE key = ?", [key]).fetchone()
                if row is None or (row[0] == old.context.time and row[1] != old.own_expiry_ms):
                    yield key
                elif window is None and row[0] == old.context.time:
                    listed.execute("DELETE FROM listed WHERE key = ?", [key])
                    self.equal[keys.bucket] += 1
            rows = listed.execute("SELECT key, time FROM listed")
            yield from (key for key, written in rows if window is None or window.includes(written))

    def _look_up(self, bucket: bytes, keys: Iterable[bytes], saved: list[SavedBucket]) -> Iterator[_Batch]:
        ends = self.states.ends
        readers = {id(backup): one for backup, one in zip(self.states.all, saved, strict=True)}
        for batch in in_batches(keys):
            found = {number: one.look_up(batch) for number, one in readers.items()}
            olds = dict(zip(batch, found[id(self.states.saved)], strict=True))
            lasts: dict[bytes, SavedKey] = {}
            if ends is not None:
                pairs = zip(batch, found[id(ends.start)], found[id(ends.end)], strict=True)
                lasts = {key: last for key, first, last in pairs if not first.state.holds_same(last.state)}
            yield _Batch(olds, lasts, self._present.request(bucket, list(lasts) if ends else batch))

    def _compare(self, bucket: bytes, keys: Iterable[bytes], saved: list[SavedBucket]) -> Iterator[list[KeyChange]]:
        window, ends = self.selection.window, self.states.ends
        knows_deletes = bool(window and not ends and self._knows_deletes(bucket, window))
        later = 0
        for olds, lasts, presents in _one_ahead(self._look_up(bucket, keys, saved)):
            changes = []
            for key, present in presents.result().items():
                step = self._decide(olds[key], lasts.get(key), present)
                if step is None or (knows_deletes and step.reason is Reason.UNDATED_DELETE):
                    continue
                if window and not (ends or self.selection.names_keys) and window.ends_before(present.time):
                    later += step.action == "left"
                    continue
                changes.append(KeyChange(key, step, olds[key], lasts.get(key), present))
            self._require_named_keys(bucket, changes)
            yield self._into_new_bucket(changes) if self.new_name else changes
        if later:
            show_message(
                f"warning: bucket '{printable(bucket)}': {later} keys were deleted or found expired after TO, and stay "
                "deleted. If they had a wrong TTL, give a later TO",
                err=True,
            )

    def _decide(self, old: SavedKey, end: SavedKey | None, present: KeyState) -> Step | None:
        if end is not None:
            return undo_window(old, end, present, self.revives)
        if self.selection.window is not None:
            return undo_last_write(old, present, self.selection.window, self.revives)
        return return_to(old, present, self.revives)

    def _into_new_bucket(self, changes: list[KeyChange]) -> list[KeyChange]:
        states = self._present.request(self.new_name, [one.key for one in changes]).result()
        return [
            one._replace(step=return_to(one.old, present, self.revives), present=present)
            for one, present in zip(changes, states.values(), strict=True)
        ]

    def _require_named_keys(self, bucket: bytes, changes: list[KeyChange]) -> None:
        """Refuse a --key that is probably mistyped."""
        options = self.selection.options
        for one in changes if options.keys and not (options.keys_from or options.written_between) else ():
            if not (one.old.state.exists or one.present.exists):
                raise NotFound(
                    f"neither {self.states.saved.title} nor the cluster has the key '{printable(one.key)}' in bucket "
                    f"'{printable(bucket)}'. Check its name. `quorate backup list` shows the other backups"
                )

    def _knows_deletes(self, bucket: bytes, window: TimeWindow) -> bool:
        """True if each key that was deleted in the window still has its tombstone."""
        state, age_ms = self.link.call(BeginRestore(0, bucket)), self.destination.clock.now_ms() - window.start_ms
        if age_ms > state.grace_ms:
            show_message(
                f"warning: bucket '{printable(bucket)}': its `grace` of {duration_text(state.grace_ms // 1000)} does "
                "not reach back to FROM, so the time of older deletes is unknown",
                err=True,
            )
        return has_tombstones_since(self.states.saved, state, bucket, age_ms)
