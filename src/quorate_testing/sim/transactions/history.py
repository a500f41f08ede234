"""Keeps a history of a simulated cluster under load and faults, and rolls it forward to each covered second.

The marks, net changes, routes, coverage and tails are the production code. This module stands in for RocksDB's logs,
the shipper's process and the destination. It also writes always-writable keys, which the scenarios lack.
"""

from collections.abc import Callable, Iterable, Iterator
from functools import partial
from typing import Final, NamedTuple

from quorate.base.keyspace import split_storage_key
from quorate.base.ports import Space
from quorate.dynamo.store.hint import split_hint_key
from quorate.interface.backups.history import Base, Interval, NodeHistory, Position, Segment, intervals
from quorate.interface.backups.merged_records import merged_records
from quorate.replica.history import roll_forward
from quorate.replica.history.net_changes import NEW_STORE, NetChanges, Progress, Rows, Second, Step
from quorate.replica.history.rows import ARCHIVED_PREFIXES, MARK_KEY, decode_mark
from quorate.storage.envelope import unpack
from quorate.values.collections.merge import synced
from quorate_testing.sim.base.random_streams import SeededRng
from quorate_testing.sim.cluster.cluster import Cluster, Machine
from quorate_testing.sim.machine.disk import WriteLog
from quorate_testing.sim.mixed.operator import Operator
from quorate_testing.sim.transactions.backups import Backup
from quorate_testing.sim.transactions.dialogue import Answer
from quorate_testing.sim.transactions.load import Load

CHECK_NAME: Final = "history"
NOTES_BUCKET: Final = "notes"
NOTE_INTERVAL_MS: Final = 150.0
SHIP_INTERVAL_MS: Final = 1_500.0
BASE_INTERVAL_MS: Final = 4_000.0
COPY_MS_MAX: Final = 1_500.0
DROPPED_SHARE: Final = 0.01
"""The share of the segments that a full spool drops."""


class CopiedStore:
    """A `ReplayedStore` in memory."""

    def __init__(self, spaces: Iterable[dict[bytes, bytes]]) -> None:
        self.spaces = [dict(one) for one in spaces]

    def get(self, space: Space, key: bytes) -> bytes | None:
        return self.spaces[space].get(key)

    def scan(self, space: Space, start: bytes, end: bytes) -> Iterator[tuple[bytes, bytes]]:
        return iter(sorted(pair for pair in self.spaces[space].items() if start <= pair[0] < end))

    def apply(self, ranges: Iterable[tuple[int, bytes, bytes]], rows: Iterable[Rows]) -> None:
        assert not ranges, "the simulated engine deletes a range key by key"
        for stored, changed in zip(self.spaces, rows, strict=False):
            for key, value in changed.items():
                if value is None:
                    stored.pop(key, None)
                else:
                    stored[key] = value


class _Archive:
    """One member's segments and bases."""

    def __init__(self) -> None:
        self.log: WriteLog | None = None
        self.read_count = 0
        self.changes = NetChanges(0, Progress())
        self.segments: list[Segment] = []
        self.steps: dict[str, list[Step]] = {}
        self.bases: dict[Base, CopiedStore] = {}


class Moment(NamedTuple):
    second: int
    backup: Backup
    ended_us: int
    """When the last of its nodes wrote the mark. `backup.began_us` is when the first node of all did."""
    notes: set[bytes]


class _Note(NamedTuple):
    key: str
    began_us: int
    acknowledged_us: float


class HistoryRun:
    def __init__(self, cluster: Cluster, load: Load, rng: SeededRng) -> None:
        self._cluster = cluster
        self._load = load
        self._rng = rng
        self._archives: dict[int, _Archive] = {}
        self._marks: list[tuple[int, int, Position]] = []
        """The time, member and position of every mark that was written, including those that were lost later."""
        self._notes: list[_Note] = []
        self._is_running = False
        cluster.on_added = self._watch_disk
        for machine in cluster.machines.values():
            self._watch_disk(machine)

    def _watch_disk(self, machine: Machine) -> None:
        def on_batch(batch: Iterable[tuple[Space, bytes, bytes | None]]) -> None:
            rows = [value for _, key, value in batch if key == MARK_KEY and value]
            self._marks += [(self._cluster.loop.now_us, machine.number, decode_mark(row).position) for row in rows]

        machine.disk.keep_log(on_batch)

    def turn_on(self, operator: Operator) -> None:
        operator.set_bucket(NOTES_BUCKET, conflicts="siblings")
        operator.order(lambda node, reply: node.admin.history.turn_on("/backups", "", b"", reply))

    def start(self) -> None:
        self._is_running = True
        for machine in self._cluster.machines.values():
            self._begin_base(machine, 0.0)
        self._repeat(NOTE_INTERVAL_MS, lambda _: self._write_note())
        self._repeat(SHIP_INTERVAL_MS / len(self._cluster.machines), self._ship)
        self._repeat(BASE_INTERVAL_MS / len(self._cluster.machines), partial(self._begin_base, copy_ms_max=COPY_MS_MAX))

    def stop(self) -> None:
        self._is_running = False

    def finish(self) -> None:
        for machine in self._cluster.machines.values():
            self._ship(machine)

    def _repeat(self, mean_ms: float, step: Callable[[Machine], None]) -> None:
        def run() -> None:
            if self._is_running:
                step(self._rng.choice(list(self._cluster.machines.values())))
                self._repeat(mean_ms, step)

        self._cluster.loop.after_ms(self._rng.exponential(mean_ms), run)

    def _write_note(self) -> None:
        place, now_us = len(self._notes), self._cluster.loop.now_us

        def done(answer: Answer) -> None:
            if answer.ok:
                self._notes[place] = self._notes[place]._replace(acknowledged_us=self._cluster.loop.now_us)

        if number := self._load.any_node(self._rng):
            self._notes.append(_Note(f"note{place}", now_us, float("inf")))
            self._load.run_dialogue(number, self._load.table.command("SET", f"{NOTES_BUCKET}:note{place}", "1"), done)

    def _is_readable(self, machine: Machine) -> bool:
        return machine.up and not machine.broken and not machine.disk.is_failing

    def _begin_base(self, machine: Machine, copy_ms_max: float) -> None:
        node, process = machine.node, machine.process
        if node is None or process is None or not machine.ready:
            return

        def begin() -> None:
            if (before := node.admin.history.marks.begin_base()) is not None:
                process.call_later(copy_ms_max * self._rng.random(), partial(copy, before))

        def copy(before: Position) -> None:
            after, values = node.admin.history.marks.position, machine.disk.values
            if after is None or after.run != before.run or machine.damaged or not self._is_readable(machine):
                return
            machine.disk.write_back()
            meta = {key: value for key, value in values[Space.META].items() if key.startswith(ARCHIVED_PREFIXES)}
            store = CopiedStore([values[Space.DATA], meta, values[Space.HINTS]])
            self._archive_of(machine).bases[Base(before.run, before.second, after.second)] = store

        process.call_soon(begin)

    def _archive_of(self, machine: Machine) -> _Archive:
        return self._archives.setdefault(machine.number, _Archive())

    def _ship(self, machine: Machine) -> None:
        archive, log, setting = self._archive_of(machine), machine.disk.log, self._cluster.rings.newest.metadata.history
        if log is None or setting is None or not self._is_readable(machine):
            return
        if log is not archive.log:
            archive.log, archive.read_count = log, 0
            archive.changes = NetChanges(setting.id, NEW_STORE if log.is_whole else Progress())
        machine.disk.write_back()  # The shipper syncs what it reads.
        groups: list[list[Second]] = []
        for batch in log.batches[archive.read_count :]:
            if (second := archive.changes.add(batch, 0)) is not None:
                if not groups or not second.follows(groups[-1][-1]):
                    groups.append([])
                groups[-1].append(second)
        archive.read_count = len(log.batches)
        for group in groups:
            name = str(len(archive.steps))
            archive.steps[name] = [second.step for second in group]
            if not self._rng.chance(DROPPED_SHARE):
                archive.segments.append(Segment(group[0].after_s, group[-1].step.second, group[0].description, name))

    def covered(self) -> list[Interval]:
        """Return an interval for each second that can be restored."""
        spans = [span for one in self._archives.values() for span in NodeHistory(one.segments, one.bases).spans()]
        found = filter(Interval.is_covered, intervals(spans))
        return [Interval(second, second, one.spans) for one in found for second in range(one.first_s, one.last_s + 1)]

    def roll_forward(self, interval: Interval) -> Moment:
        second, stores = interval.first_s, {}
        for span in interval.spans:
            archive = self._archives[span.standing.number]
            route = NodeHistory(archive.segments, archive.bases).route(Position(span.run, second))
            assert route is not None
            store = CopiedStore([{}, {}, {}] if route.base is None else archive.bases[route.base].spaces)
            roll_forward.replay(store, route, second, lambda segment, steps=archive.steps: steps[segment.name])  # type: ignore[misc]
            stores[span.standing.number] = store
        tails = {number: roll_forward.read_tails(store) for number, store in stores.items()}
        for number, records in roll_forward.unapplied_records(tails).items():
            roll_forward.add_records(stores[number], records)
        reached = [(time_us, mark.run) for time_us, _, mark in self._marks if mark.second >= second]
        ended_us = max(min(time_us for time_us, run in reached if run == span.run) for span in interval.spans)
        return self._read_stores(second, list(stores.values()), reached[0][0], ended_us)

    def _read_stores(self, second: int, stores: list[CopiedStore], began_us: int, ended_us: int) -> Moment:
        pages = self._cluster.written_pages()
        parts = [
            [(key, unpack(key, one)[2]) for key, one in sorted(store.spaces[Space.DATA].items())] for store in stores
        ]
        merged = merged_records(parts, merge=lambda _, *copies: synced(pages, *copies))
        bodies = {split_storage_key(key)[1:]: body for key, body in merged}
        hinted = [split_storage_key(split_hint_key(key)[1])[1:] for one in stores for key in one.spaces[Space.HINTS]]
        notes = {key for bucket, key in [*bodies, *hinted] if bucket == NOTES_BUCKET.encode()}
        return Moment(second, Backup(began_us, bodies, pages), ended_us, notes)

    def wrong_notes(self, moment: Moment) -> Iterator[str]:
        """Describe each always-writable key that the moment should have but lacks, or has too early."""
        for note in self._notes:
            is_present = note.key.encode() in moment.notes
            if is_present and note.began_us > moment.ended_us:
                yield f"{note.key} is there, although it was written later"
            elif not is_present and note.acknowledged_us < moment.backup.began_us:
                yield f"{note.key} is missing, although it was acknowledged at {note.acknowledged_us / 1000:.1f} ms"
