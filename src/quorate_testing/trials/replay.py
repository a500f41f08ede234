"""Replays the nodes' recorded writes (`recording.py`) in time order, to reconstruct every disk at every moment.

The simulator's `Observer` sees each change, learns the dots of all writes, and checks records and dots. Three more
checks run here:

- write-quorum: At an acknowledgement, W hosts held the write. Hints count, unless the write was strict.
- hint: A hint is deleted only after its target replica holds it.
- store: A write batch that the engine stored is still there after a kill.

A batch that was in flight during a kill counts if the next process found it. Otherwise it was never acknowledged, and
its dots may be issued again.
"""

import heapq
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Final

from quorate.base.ports import Engine, Space
from quorate.dynamo.store.hint import hint_key
from quorate.dynamo.versions.record import Dot, Record, Sibling, VersionVector
from quorate.dynamo.versions.version_vectors import descends, join
from quorate.values.versions.algebra import live_siblings
from quorate.values.versions.delete_causes import EXPIRED, EXPIRED_OVERWRITE
from quorate_testing.sim.base.check_names import Check
from quorate_testing.sim.base.history import Ack, Violation, WriteEntry, covers
from quorate_testing.sim.observers.observer import (
    Observer,
    clock_seen_by_coordinator,
    hinted_clock,
    known_clock,
    readable_hint,
    readable_record,
)
from quorate_testing.trials.recording import (
    RECORDED_SPACES,
    Change,
    Incarnation,
    engine_holds_change,
    incarnation_numbers,
    read_incarnation,
)

CLOCK_CACHE_ENTRIES_MAX: Final = 50_000
Contents = dict[Space, dict[bytes, bytes]]


class Replay:
    """Reconstructs all disks over a whole trial. `names` and `hosts` are by member number, and `replicas` returns the
    replicas of a storage key.

    By default, each member has its own host.
    """

    def __init__(
        self,
        folder: Path,
        names: Mapping[int, str],
        replicas: Callable[[bytes], Sequence[int]],
        hosts: Mapping[int, str] | None = None,
    ) -> None:
        self._hosts = hosts or names
        self._folder = folder
        self._names = names
        self._replicas = replicas
        self.observer = Observer()
        self.observer.other_hints = self._other_hints
        self.observer.on_hint_removed = self._on_hint_removed
        self.contents: dict[int, Contents] = {number: {space: {} for space in RECORDED_SPACES} for number in names}
        """Each disk's contents, reconstructed from its recorded writes."""
        self.violations: list[Violation] = []
        self.changes = 0
        self.unfinished = 0
        """Number of batches that were in flight when their node died."""
        self.dropped = 0
        """Number of the `unfinished` batches that were not stored."""
        self._expired: dict[bytes, dict[Dot, Sibling]] = {}
        """For each key, the siblings that a node has deleted after their TTL."""
        self._clock_cache: dict[tuple[bytes, bytes], VersionVector] = {}

    def run(self, writes: Sequence[WriteEntry], engines: Mapping[int, Engine]) -> None:
        """Replay all side files. `engines` are the nodes' final stores."""
        watch = {number: self.observer.of_member(number) for number in self._names}
        acks = sorted(
            ((ack.completed_us, index, ack) for index, write in enumerate(writes) for ack in write.acks),
            key=lambda entry: entry[:2],
        )
        turn = 0
        streams = [self._changes_of(number, engines[number]) for number in self._names]
        for time_ns, number, _, change in heapq.merge(*streams, key=lambda entry: entry[:3]):
            while turn < len(acks) and acks[turn][0] * 1000 < time_ns:
                self._check_acknowledgement(writes[acks[turn][1]], acks[turn][2])
                turn += 1
            self._apply_change(number, change, watch[number])
        for _, index, ack in acks[turn:]:
            self._check_acknowledgement(writes[index], ack)
        self.violations += self.observer.violations

    def with_expired(self, key: bytes, final: Record) -> Record:
        """Return `final` with the siblings that were deleted after their TTL, which are not lost."""
        siblings = self._expired.get(key, {}) | {sibling.dot: sibling for sibling in final.siblings}
        return Record(final.clock, [siblings[dot] for dot in sorted(siblings)])

    def _changes_of(self, number: int, engine: Engine) -> Iterator[tuple[int, int, int, Change]]:
        """Yield (time in nanoseconds, member, position, change) for every batch that one node stored."""
        name = self._names[number]
        incarnations = [
            read_incarnation(self._folder, name, incarnation) for incarnation in incarnation_numbers(self._folder, name)
        ]
        verdicts = dict(incarnation.verdict for incarnation in incarnations if incarnation.verdict is not None)
        position = 0
        for incarnation in incarnations:
            if not incarnation.changes:
                continue
            stored = verdicts.get(incarnation.number)
            if stored is None:
                stored = engine_holds_change(engine, incarnation.changes[-1])
            last_counts = self._last_batch_is_stored(name, incarnation, stored)
            for change in incarnation.changes if last_counts else incarnation.changes[:-1]:
                position += 1
                yield change.time_ns, number, position, change

    def _last_batch_is_stored(self, name: str, incarnation: Incarnation, stored: bool) -> bool:
        """True if the last batch of this process counts as stored."""
        if incarnation.finished:
            if not stored:
                keys = [key for _, key, _ in incarnation.changes[-1].batch]
                message = f"incarnation {incarnation.number} of {name} ended after its store took a write of {keys}"
                self.violations.append(Violation("store", f"{message}, and the next finds it missing or changed"))
            return True
        self.unfinished += 1
        self.dropped += not stored
        return stored

    def _apply_change(
        self, number: int, change: Change, watch: Callable[[Space, bytes, bytes | None, bytes | None], None]
    ) -> None:
        self.changes += 1
        contents = self.contents[number]
        for space, key, value in change.batch:
            held = contents[space]
            if space == Space.DATA:
                old, new = readable_record(key, held.get(key)), readable_record(key, value)
                if old is not None and new is not None:
                    self._infer_second_rounds(key, old, new)
                    self._note_expired(key, old, new, change.time_ns)
            watch(Space(space), key, held.get(key), value)
            if value is None:
                held.pop(key, None)
            else:
                held[key] = value

    def _note_expired(self, key: bytes, old: Record, new: Record, monotonic_ns: int) -> None:
        if any(sibling.content_type in (EXPIRED, EXPIRED_OVERWRITE) for sibling in new.siblings):
            wall_ms = (time.time_ns() - time.monotonic_ns() + monotonic_ns) // 1_000_000
            kept = {sibling.dot for sibling in (*live_siblings(old, wall_ms), *new.siblings)}
            self._expired.setdefault(key, {}).update({one.dot: one for one in old.siblings if one.dot not in kept})

    def _infer_second_rounds(self, key: bytes, old: Record, new: Record) -> None:
        """Infer what puts replaced in their second round of writes, which is not recorded.

        If a sibling disappears from a record while the put `dot` stays, that put's second round may have replaced it.
        """
        for dot in {sibling.dot for sibling in new.siblings} & {sibling.dot for sibling in old.siblings}:
            before, after = clock_seen_by_coordinator(old, dot), clock_seen_by_coordinator(new, dot)
            learned = {actor: counter for actor, counter in after.items() if before.get(actor, 0) < counter}
            if learned:
                self.observer.second_round(key, dot, learned)

    def _check_acknowledgement(self, write: WriteEntry, ack: Ack) -> None:
        dots = self.observer.acked_dots(write, ack.clock)
        holders = [self._holders(write.storage_key, dot, write.strict) for dot in dots]
        counts = [len({self._hosts[number] for number in numbers}) for numbers in holders]
        if dots and max(counts) < write.w:
            kind = "replicas" if write.strict else "hosts"
            message = f"write #{write.number} of {write.storage_key!r} was acknowledged with w={write.w}, and then"
            self.violations.append(Violation(Check.WRITE_QUORUM, f"{message} {max(counts)} {kind} held any of {dots}"))

    def _holders(self, key: bytes, dot: Dot, strict: bool) -> list[int]:
        replicas = self._replicas(key)
        return [
            number
            for number in self._names
            if (number in replicas and covers(self._clock_on_disk(number, key), dot))
            or (not strict and any(covers(clock, dot) for clock in self._hinted_clocks(number, key)))
        ]

    def _clock_on_disk(self, number: int, key: bytes) -> VersionVector:
        stored = self.contents[number][Space.DATA].get(key)
        if stored is None:
            return {}
        clock = self._clock_cache.get((key, stored))
        if clock is None:
            if len(self._clock_cache) >= CLOCK_CACHE_ENTRIES_MAX:
                self._clock_cache.clear()
            clock = self._clock_cache[key, stored] = known_clock(key, stored)
        return clock

    def _hinted_clocks(self, number: int, key: bytes, except_home: int = 0) -> list[VersionVector]:
        hints = self.contents[number][Space.HINTS]
        if not hints:
            return []
        keys = [hint_key(home, key) for home in self._names if home != except_home]
        return [hinted_clock(readable_hint(stored, hints[stored])) for stored in keys if stored in hints]

    def _other_hints(self, member: int, home: int, key: bytes) -> VersionVector:
        known: VersionVector = {}
        for clock in self._hinted_clocks(member, key, home):
            known = join(known, clock)
        return known

    def _on_hint_removed(self, member: int, home: int, key: bytes, clock: VersionVector) -> None:
        if not descends(self._clock_on_disk(home, key), clock):
            known = self._clock_on_disk(home, key)
            message = f"n{member} removed its hint of {key!r} for n{home}, which knows {known} and not all of {clock}"
            self.violations.append(Violation("hint", message))
