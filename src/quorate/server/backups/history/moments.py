"""Reads a history, and turns one of its seconds into an ordinary backup in a temporary folder.

Each node's store is rebuilt by itself, one segment at a time, so the memory does not depend on the history's length.
If a node's base is damaged, an earlier one takes its place. A node that is left without a route counts as missing, and
the usual rules decide whether the others suffice.
"""

import shutil
from collections.abc import Callable, Generator, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from functools import cached_property, partial
from pathlib import Path
from typing import Final, NamedTuple

import msgspec

from quorate import __version__
from quorate.adapters.storage.history.replay import ScratchStore, link_store
from quorate.base.errors import CallerError, DamagedRecord
from quorate.base.ports import Space
from quorate.interface.backups.history import (
    Base,
    Interval,
    NodeHistory,
    Position,
    Route,
    Segment,
    Span,
    covered_seconds,
    intervals,
    utc_text,
)
from quorate.replica.history.net_changes import Step
from quorate.replica.history.roll_forward import add_records, read_tails, replay, unapplied_records
from quorate.replica.history.rows import MARK_KEY, RING_KEY, TRACES_KEY, RingRow, decode_mark
from quorate.server.backups.encryption import BackupKey
from quorate.server.backups.history.archive import HistoryFiles, bases_of, read_segments
from quorate.server.backups.history.segment_reader import SegmentReader, key_for
from quorate.server.backups.local_copy import fetch_backup
from quorate.server.backups.parts import (
    Archive,
    Backup,
    BackupFolder,
    Part,
    decode_metadata,
    id_at,
    read_existing,
    verify,
)
from quorate.server.backups.sealed_parts import unseal_backup
from quorate.server.directory.json_files import raise_os_errors_as

_LISTINGS_IN_FLIGHT: Final = 8


class Catalog:
    """Lists a history and the backups beside it. That needs no key. Raises the errors of `HistoryFiles`."""

    def __init__(self, archive: Archive, files: HistoryFiles) -> None:
        self.archive = archive
        self.files = files
        folders = files.folders()
        with ThreadPoolExecutor(_LISTINGS_IN_FLIGHT) as pool:
            self.segments = dict(
                zip(folders, pool.map(lambda one: read_segments(files, one, {}), folders), strict=True)
            )
        """The segments of each node, by its `folder_of` name."""

    @cached_property
    def bases(self) -> dict[Base, Part]:
        backups = (read_existing(self.archive, backup_id) for backup_id in self.archive.ids())
        return bases_of(part for backup in backups for part in backup.parts.values())

    def spans(self) -> list[Span]:
        return [span for found in self.segments.values() for span in NodeHistory(found, self.bases).spans()]

    def covered(self, counts: Callable[[Interval], bool] = Interval.is_covered) -> list[tuple[int, int]]:
        """Return the first and last second of each range that can be restored."""
        return covered_seconds(self.spans(), counts)

    def routes(self, second: int) -> Iterator[tuple[str, Span, Route]]:
        """Yield the folder, span and route of each member that can restore `second`."""
        spans = [span for span in self.spans() if span.first_s <= second <= span.last_s]
        folders = {one.description.run: folder for folder, found in self.segments.items() for one in found}
        for interval in intervals(spans):
            for span in interval.spans if interval.first_s <= second <= interval.last_s else ():
                route = self.route(folders[span.run], Position(span.run, second))
                assert route is not None
                yield folders[span.run], span, route

    def route(self, folder: str, position: Position) -> Route | None:
        return NodeHistory(self.segments[folder], self.bases).route(position)


class Replayed(NamedTuple):
    """A node's store at one second, from which the moment of a later second in the same run can continue."""

    base: Base | None
    second: int
    store: Path


class Moment:
    """Builds the backup of one `second` in the empty `folder`. It removes the damaged segments and bases that it meets
    from `catalog`, which then tells what else is covered. `others` has the `replayed` stores of other moments, whose
    folders must outlast this one."""

    def __init__(
        self, catalog: Catalog, second: int, keys: Sequence[BackupKey], folder: Path, others: Mapping[int, Replayed]
    ) -> None:
        self._others = others
        self.replayed: dict[int, Replayed] = {}
        """The stores that `build` has made, by their run."""
        self._catalog = catalog
        self._second = second
        self._keys = keys
        self._routes = list(catalog.routes(second))
        self.segments = [segment for _, _, route in self._routes for segment in route.segments]
        self._has_plain_base = False
        self.fallbacks: list[str] = []
        """A message for each damaged base that an earlier one has replaced."""
        self._backup = Backup(id_at(second), folder, {}, {}, moment=utc_text(second))

    @property
    def has_plaintext(self) -> bool:
        """True if `build` has used a file that is not encrypted."""
        return self._has_plain_base or not all(one.description.key_id for one in self.segments)

    def build(self, on_segment: Callable[[], None]) -> Backup:
        """Raises `CallerError` for a missing key, and `StorageError` if the temporary folder fails."""
        for segment in self.segments:  # Refuse a missing key before any long download.
            key_for(segment, self._keys)
        backup, files, tails, begun = self._backup, self._catalog.files, {}, {}
        for folder, span, route in self._routes:
            standing = span.standing
            node = next(one.name for one in standing.replication.ring.members if one.number == standing.number)
            try:
                base, rest = self._begin_route(folder, Position(span.run, self._second), route, node)
                with (
                    closing(ScratchStore(backup.store_of(node))) as store,
                    closing(SegmentReader(files, folder, self._keys, backup.path, rest.segments)) as reader,
                ):
                    replay(store, rest, self._second, partial(self._steps_of, folder, reader, on_segment))
                    tails[standing.number] = read_tails(store)
                    backup.parts[node] = self._describe(store, node, span)
                begun[node] = span.run, base
            except DamagedRecord as error:
                backup.exclude(node, str(error))
        records = unapplied_records(tails)
        for node, (run, base) in begun.items():
            unchanged = _add_to_store(backup.store_of(node), records[backup.parts[node].number])
            self.replayed[run] = Replayed(base, self._second, unchanged)
        return backup

    def _steps_of(
        self, folder: str, reader: SegmentReader, on_segment: Callable[[], None], segment: Segment
    ) -> Generator[Step]:
        on_segment()
        try:
            yield from reader.steps(segment)
        except DamagedRecord:
            self._catalog.segments[folder].remove(segment)
            raise

    def _begin_route(self, folder: str, position: Position, route: Route, node: str) -> tuple[Base | None, Route]:
        """Begin the store from the latest intact base that leads to `position`. Return that base, and the route that
        remains to be replayed. Raises `DamagedRecord`."""
        while True:
            try:
                return route.base, self._begin_store(position.run, route, node)
            except DamagedRecord as error:
                longer = self._catalog.route(folder, position)
                if longer is None or longer == route:
                    raise
                self.fallbacks.append(f"{node} starts from an earlier backup, because {error}")
                self.segments += longer.segments[: len(longer.segments) - len(route.segments)]
                route = longer

    def _begin_store(self, run: int, route: Route, node: str) -> Route:
        """Put a store on `route` into the moment's folder, and return the rest of it. Raises `DamagedRecord`."""
        target, other = self._backup.store_of(node), self._others.get(run)
        if route.base is None:
            create_store = partial(target.mkdir, parents=True)
        else:
            create_store = partial(self._copy_base, self._read_base(route.base, route.segments), route.base, target)
        if other is not None and other.base == route.base and other.second < self._second:
            _link(other.store, target)
            rest = [one for one in route.segments if one.description.run == run and one.last_s > other.second]
            return Route(Base(run, other.second, other.second), rest)
        create_store()
        return route

    def _read_base(self, place: Base, segments: Sequence[Segment]) -> Backup:
        """Return the backup that has this base, with no other part. Raises `DamagedRecord`."""
        part = self._catalog.bases[place]
        base = self._catalog.archive.read(part.backup)
        base.parts = {part.node: part}
        unseal_backup(base, self._keys)
        if base.key is not None and not all(one.description.key_id for one in segments):
            raise DamagedRecord(f"backup {base.id} is encrypted, but a segment after it is not")
        self._has_plain_base |= base.key is None
        return base

    def _copy_base(self, base: Backup, place: Base, target: Path) -> None:
        """Raises `DamagedRecord`."""
        archive, part = self._catalog.archive, self._catalog.bases[place]
        is_in_place = isinstance(archive, BackupFolder) and base.key is None
        if not is_in_place:
            fetch_backup(archive, base, self._backup.path, lambda size: None)
        verify(base)
        if not base.parts:
            shutil.rmtree(target, ignore_errors=True)
            del self._catalog.bases[place]
            raise DamagedRecord(f"in backup {base.id}, {base.problems[part.node]}")
        if is_in_place:
            _link(base.store_of(part.node), target)

    def _describe(self, store: ScratchStore, node: str, span: Span) -> Part:
        mark, ring_row, traces = (store.get(Space.META, key) for key in (MARK_KEY, RING_KEY, TRACES_KEY))
        if mark is None or ring_row is None or traces is None:
            raise DamagedRecord("its history does not describe the ring")
        ring = msgspec.msgpack.decode(ring_row, type=RingRow)
        metadata = decode_metadata(ring.metadata.hex())
        return Part(
            backup=self._backup.id,
            cluster_id=metadata.ring.cluster_id,
            node=node,
            number=span.standing.number,
            at=self._backup.moment,
            software=__version__,
            members=[member.name for member in metadata.ring.members],
            metadata=ring.metadata.hex(),
            unfilled=span.standing.unfilled,
            receives_hints=False,
            epochs=decode_mark(mark).epochs,
            files=[],
            feature_level=metadata.level,
            users=ring.users,
            traces=traces.hex(),
        )


def _link(source: Path, target: Path) -> None:
    with raise_os_errors_as(CallerError, f"cannot write to {target.parent}"):
        link_store(source, target)


def _add_to_store(path: Path, records: Sequence[tuple[bytes, bytes]]) -> Path:
    """Add `records` to the store in `path`, and return a store that lacks them. A later second may never apply them."""
    if not records:
        return path
    unchanged = path.rename(path.with_name("replayed"))
    _link(unchanged, path)
    with closing(ScratchStore(path)) as store:
        add_records(store, records)
    return unchanged
