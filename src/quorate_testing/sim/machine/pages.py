"""Helpers for collections that are stored in pages. With `--small-pages`, a page has about two elements."""

from collections.abc import Callable, Iterable, Iterator

from msgspec.structs import replace

from quorate.base.errors import DamagedRecord
from quorate.base.options import NodeOptions
from quorate.dynamo.requests import GetResult
from quorate.node.node import Node
from quorate.storage.envelope import unpack
from quorate.values.collections.members import PagedMembers
from quorate.values.pages.layout import roots_in
from quorate.values.pages.page_set import PageSet, Rows, children_in, rows_in
from quorate_testing.sim.machine.disk import Disk

_SMALL_FANOUT = 2


def written_pages(disks: Iterable[Disk], nodes: Iterable[Node]) -> PageSet:
    """Return every page that was ever stored or queued. Checks and backups can thus read pages that were later
    removed.
    """
    sources: list[Callable[[bytes], bytes | None]] = [disk.written_pages.get for disk in disks]
    sources += [node.storage.pages.cache.encoded for node in nodes]

    def load(page: bytes) -> Rows | None:
        return next((rows_in(encoded) for find in sources if (encoded := find(page))), None)

    return PageSet(b"", load)


def has_all_pages(node: Node, stored_key: bytes, envelope: bytes | None) -> bool:
    """True if the node has stored or logged all pages of its record. A read cannot show this, because the cache may
    still hold a lost page."""
    try:
        left = [] if envelope is None else roots_in(unpack(stored_key, envelope)[2])
    except DamagedRecord:  # The record itself is damaged.
        return False
    while left:
        encoded = node.storage.pages.encoded(stored_key, left.pop())
        if encoded is None:
            return False
        left += children_in(encoded)
    return True


def with_page_fanout(options: NodeOptions, small_pages: bool) -> NodeOptions:
    return replace(options, page_fanout=_SMALL_FANOUT) if small_pages else options


def with_all_elements(pages: PageSet, result: GetResult) -> GetResult:
    """Return `result` with all elements of its collection read from `pages`, if the collection is paged."""
    if result.collection is None or not result.collection.is_paged:
        return result
    return replace(
        result, collection=replace(result.collection, elements=tuple(PagedMembers(pages, result.collection).each()))
    )


def with_pages(pages: PageSet, body: bytes) -> Iterator[bytes]:
    """Yield the bodies that `quorate restore` sends for a record: its pages, children first, and then the record."""

    def below(roots: list[bytes]) -> Iterator[bytes]:
        for root in roots:
            encoded = pages.made[pages.add(255 - root[0], pages.get(root))[1]].encoded
            yield from below(children_in(encoded))
            yield encoded

    yield from below(roots_in(body))
    yield body
