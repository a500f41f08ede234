"""Large writes that replace a whole key: COPY, RENAME, and commands that store a result.

The new tree of pages is built in steps, between which other requests run. One small write then makes the key point to
it. So readers see the old value or the new one, and a failure before that write changes nothing.
"""

from collections.abc import Callable, Iterable, Iterator
from functools import partial
from itertools import islice
from typing import Final

from quorate.base import steps
from quorate.base.errors import StorageError
from quorate.base.failure import Failure
from quorate.base.limits import MIB, PAGES_KEPT_MS
from quorate.data import paged_reads, slices
from quorate.data.keys import Key
from quorate.data.rights import Need, require
from quorate.data.run_command import outcome_of
from quorate.data.session import Failed, Session, stop_if_abandoned
from quorate.data.workspaces.one_key import KeyWorkspace
from quorate.dynamo.requests import Collection, GetResult
from quorate.dynamo.versions.record_types import VersionVector
from quorate.storage.element_types import ElementValue
from quorate.values.collections.members import PagedMembers, bounded
from quorate.values.collections.partial_records import refuse_oversized_pages
from quorate.values.elements.changes import ASSIGN, Change
from quorate.values.elements.elements import SORTED_SET
from quorate.values.expiry.fields import assignments, elements_after
from quorate.values.pages import layout, tree
from quorate.values.pages.adoption import Adoption, Builder
from quorate.values.pages.long_edits import LongEdit
from quorate.values.pages.page_set import Row

_MEMBERS_PER_STEP: Final = 1_024
_DIFFERENCES_PER_STEP: Final = 32
_CATCH_UP_ROUNDS_MAX: Final = 8
_CLIENT_DISCONNECTED: Final = Failure("unavailable", "the client has disconnected")


class NeedsPauses(Exception):
    """A script must start again in steps, because its command copies a large collection."""


def builder_of(session: Session) -> Builder | None:
    """Return the node's builder of page trees. None inside a script, which cannot pause for a build, and in a key
    transaction, whose commit cannot adopt a tree."""
    is_barred = session.in_script or isinstance(session.workspace, KeyWorkspace)
    return None if is_barred else session.store.transactions().builder()


def builder_for(session: Session, members: int, size_bytes: int = 0) -> Builder | None:
    """Return a builder for a collection of this size, or None if it is small enough for a single write."""
    return _if_large(builder_of(session), members, size_bytes)


def _if_large(builder: Builder | None, members: int, size_bytes: int) -> Builder | None:
    return builder if builder is not None and (members > builder.fanout**2 or size_bytes > MIB) else None


def builder_to_copy(session: Session, found: GetResult) -> Builder | None:
    """Return a builder for a copy of the collection in `found`, or None if it is small enough for a single write."""
    if found.collection is None or not found.collection.is_paged:
        return None
    paged = layout.paged_in(found.collection.elements[0])
    builder = _if_large(session.store.transactions().builder(), paged.count, paged.size_bytes)
    if builder is not None and session.in_script:
        raise NeedsPauses
    return builder


class _TreeBuild:
    """A tree of pages under construction. At most one write may adopt it, that is, make a key point to it."""

    def __init__(self, session: Session, builder: Builder, key: Key, there: GetResult) -> None:
        self._session = session
        self._fanout = builder.fanout
        self._tree = builder.begin(session.database.store.pages(*key).key, there.context.clock, there.context.time)
        self._highest_counter = self._tree.event[1]
        self.edit = LongEdit(self._tree.pages, None, builder.fanout)

    def adoption(self, seen: VersionVector | None = None) -> Adoption:
        return Adoption(self.edit.top, self._highest_counter, seen)

    def clear(self) -> None:
        self.edit = LongEdit(self._tree.pages, None, self._fanout)

    def _make_elements(self, members: Iterable[Change]) -> layout.Named:
        named = {change.name: elements_after(change, *self._tree.event) for change in members}
        self._highest_counter = max([self._highest_counter, *[elements[-1].counter for elements in named.values()]])
        return named

    def add_in_steps(self, members: Iterable[Change]) -> Iterator[None]:
        """Add members that the tree does not have yet, in steps."""
        yield from self.edit.change({}, self._make_elements(members))

    def add_unordered_in_steps(self, members: Iterable[Change]) -> Iterator[None]:
        """Add members like `add_in_steps`, but leave a sorted set's score tree to `add_score_rows_in_steps`."""
        for _ in self.add_in_steps(members):
            self.edit.backlog.clear()
            yield

    def append_rows_in_steps(self, rows: list[Row]) -> Iterator[None]:
        """Copy the next leaf rows of another tree, like `add_unordered_in_steps`."""
        top = layout.with_copied_rows(self._tree.pages, self.edit.top, rows, self._tree.event, self._fanout)
        if top is None:
            elements = tuple([element for row in rows for element in layout.elements_in(row)])
            yield from self.add_unordered_in_steps(assignments(elements))
        else:
            self.edit.top = top
            yield

    def add_score_rows_in_steps(self, rows: list[Row]) -> Iterator[None]:
        top = self.edit.top
        assert top is not None, "the members come first"
        order = tree.append(self._tree.pages, layout.paged_in(top).order, rows, self._fanout)
        self.edit.top = layout.with_order_tree(top, order)
        yield

    def replace_in_steps(self, names: list[bytes], members: Iterable[Change]) -> Iterator[None]:
        """Remove `names` and add `members`, in steps."""
        before = {} if self.edit.top is None else layout.look_up_elements(self._tree.pages, self.edit.top, names)
        yield from self.edit.change(before, self._make_elements(members))

    async def run_steps(self, work: Iterator[None]) -> None:
        """Run `work`. After each step, save the new pages and let other requests run."""
        try:
            for _ in work:
                await self._save_pages(False)
        except StorageError as error:
            raise Failed(Failure("unavailable", f"this node's disk failed: {error}")) from error

    async def complete(self) -> None:
        await self.run_steps(self.edit.settle())
        await self._save_pages(True)

    async def _save_pages(self, is_complete: bool) -> None:
        refuse_oversized_pages(self._tree.pages, 0)
        if problem := await steps.Wait[str](partial(self._tree.save, self.edit.roots, is_complete)):
            raise Failed(Failure("unavailable", problem))
        if not self._session.connected:
            raise Failed(_CLIENT_DISCONNECTED)
        if not is_complete:
            stop_if_abandoned(self._session)


async def _read_target(session: Session, key: Key) -> GetResult:
    """Read the target key outside any transaction. This needs only the right to write, because the user never sees the
    result."""
    require(session.account, Need.WRITE, key[0])
    return await Session(session.database).get_before_write(key)


async def build_from_members(
    session: Session,
    builder: Builder,
    key: Key,
    kind: bytes,
    members: list[tuple[bytes, ElementValue]],
    read: GetResult | None = None,
) -> Adoption:
    """Build a tree for `key` from distinct `members`. The caller's list may be emptied in the process. If `read` is
    given, the tree can replace only that version of the key."""
    require(session.account, Need.WRITE, key[0])
    build = _TreeBuild(session, builder, key, read or await _read_target(session, key))
    members = await slices.sort_in_steps(session, members)
    members.reverse()
    while members:
        changes = [Change(ASSIGN, kind + name, value) for name, value in members[-_MEMBERS_PER_STEP:]]
        await build.run_steps(build.add_in_steps(changes))
        del members[-_MEMBERS_PER_STEP:]
    await build.complete()
    return build.adoption(None if read is None else read.context.clock)


async def begin_copy(session: Session, source: Key, target: Key, overwrite: bool) -> CollectionCopy:
    """Copy a large collection while its writers go on. The caller then holds the keys only for a last `update`.

    A MULTI or script ends its run here, and runs again once the copy is made. That works for one copy, because a commit
    can adopt only one tree.
    """
    workspace = session.workspace
    copied = CollectionCopy(session, source, target)
    if workspace is None:
        await copied.follow(overwrite)
        return copied

    async def copy_between_runs() -> object:
        outside = session.fork()
        outside.store = session.database.store
        outside.workspace = None
        early = CollectionCopy(outside, source, target)
        await outcome_of(outside, early.follow(overwrite))  # After a failure, the next run tries again, and reports it.
        return early

    prepared = workspace.take_prepared((source, target), copy_between_runs)
    return prepared if isinstance(prepared, CollectionCopy) and prepared.is_fresh() else copied


class CollectionCopy:
    """A copy of a large collection for another key. It can catch up with changes of its source."""

    def __init__(self, session: Session, source: Key, target: Key) -> None:
        self._session = session
        self._source = source
        self._target = target
        self._pages = session.database.store.pages(*source)
        self._pages.selections = {}
        self._build: _TreeBuild | None = None
        self._copied_version: PagedMembers | None = None
        """The version of the source that has been copied."""
        self._copied_kind = b""
        self._roots: list[bytes] = []
        self._updated_ms = 0.0

    def is_fresh(self) -> bool:
        """True if the last update has succeeded, so recently that its pages cannot have been collected."""
        age_ms = self._session.database.clock.monotonic_ms() - self._updated_ms
        return self._copied_version is not None and age_ms < PAGES_KEPT_MS / 2

    async def follow(self, overwrite: bool) -> None:
        """Copy the source, then repeatedly copy what has changed in it, until few changes remain. Locks no key."""
        session = self._session
        if not overwrite and (await _read_target(session, self._target)).found:
            return
        for _ in range(_CATCH_UP_ROUNDS_MAX):
            found = await session.get_before_write(self._source)
            builder = builder_to_copy(session, found)
            if builder is None or found.collection is None:
                return
            if await self.update(session, builder, found.collection) < _DIFFERENCES_PER_STEP:
                return

    async def update(self, session: Session, builder: Builder, collection: Collection) -> int:
        """Make the copy equal to `collection`, which `session` has just read. Returns how many members have changed."""
        if self._build is None:
            self._build = _TreeBuild(self._session, builder, self._target, await _read_target(session, self._target))
        own = session.store.pages(*self._source)  # Inside a transaction, some pages may exist only in its workspace.
        roots = own.roots or layout.roots_of(collection.elements)
        self._pages.made.update(own.made)
        self._pages.roots, self._roots = [*self._roots, *roots], roots
        old = self._copied_version if self._copied_kind == collection.elements[0].name else None
        new, self._copied_version = PagedMembers(self._pages, collection), None
        await self._read_fetching_pages(builder, lambda: new.shown)
        build = self._build
        count = await (
            self._copy_all_members(build, builder, new)
            if old is None
            else self._copy_differences(build, builder, old, new)
        )
        await build.complete()
        self._updated_ms = session.database.clock.monotonic_ms()
        self._copied_version, self._copied_kind = new, collection.elements[0].name
        return count

    def adoption(self, seen: VersionVector | None = None) -> Adoption:
        """Return the `Adoption` that makes the target key point to the copied tree."""
        assert self._build is not None, "it was updated"
        return self._build.adoption(seen)

    async def _read_fetching_pages[T](self, builder: Builder, reader: Callable[[], T]) -> T:
        """Run `reader`, and fetch the pages that it lacks. Fetched pages are kept only for this read."""
        pages = self._pages
        pages.fetched, pages.fetched_bytes = {}, 0
        builder.keep(pages)

        def read() -> T:
            pages.misses = 0  # Reset the count of fetches, or the read-ahead would grow with every fetch.
            return reader()

        return await paged_reads.read_fetching_pages(self._session.database.store, read)

    async def _copy_all_members(self, build: _TreeBuild, builder: Builder, new: PagedMembers) -> int:
        """Copy all members of `new` into an empty tree, and return their number."""
        step = min(_MEMBERS_PER_STEP, new.chunk_members())
        build.clear()

        def rows_of(root: bytes, begin: int) -> list[Row]:
            return list(bounded(tree.between(self._pages, root, begin, begin + step)))

        for begin in range(0, len(new), step):
            rows = await self._read_fetching_pages(builder, partial(rows_of, new.shown.root, begin))
            await build.run_steps(build.append_rows_in_steps(rows))
        for begin in range(0, len(new) if new.kind == SORTED_SET else 0, step):
            rows = await self._read_fetching_pages(builder, partial(rows_of, new.shown.order, begin))
            await build.run_steps(build.add_score_rows_in_steps(rows))
        return len(new)

    async def _copy_differences(self, build: _TreeBuild, builder: Builder, old: PagedMembers, new: PagedMembers) -> int:
        """Copy the members that differ between `old` and `new`, and return their number."""
        count, after = 0, b""

        def read() -> list[tuple[Row | None, Row | None]]:
            pairs = tree.differences(self._pages, old.shown.root, new.shown.root, after)
            return list(islice(pairs, min(_DIFFERENCES_PER_STEP, new.chunk_members())))

        while pairs := await self._read_fetching_pages(builder, read):
            names = [row[0] for one, other in pairs if (row := one or other)]
            elements = tuple([element for _, row in pairs if row for element in layout.elements_in(row)])
            await build.run_steps(build.replace_in_steps(names, assignments(elements)))
            count, after = count + len(names), names[-1]
        return count
