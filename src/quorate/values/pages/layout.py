"""How the elements (`values.crdt`) of a large collection are laid out in trees of pages (`tree`).

In a *paged* record, one element, the *top*, takes the place of all elements of a type. Its name is the type's byte, its
time is that of the newest element, and its value is a `Paged`. So a key's type and TTL can be read without any page.

The tree has one row per name, with all elements of that name. A sorted set has a second tree, ordered by score. A
record that keeps trees of removed counters (`values.collections.reset_trees`) is paged too, even if it holds a string
or a tombstone.
"""

from collections.abc import Iterable, Mapping
from itertools import groupby
from operator import attrgetter
from struct import Struct
from typing import Final

import msgspec

from quorate.dynamo.versions.record import decode_record
from quorate.dynamo.versions.record_types import TOMBSTONE, Actor, Counter, Record
from quorate.storage.element_types import Element, Elements, Expiry, Paged, ResetTree, UnpagedValue
from quorate.values.elements.elements import (
    COUNTER,
    EXPIRY,
    HASH,
    HYPERLOGLOG,
    SORTED_SET,
    amount_in,
    encode_score,
    value_of,
)
from quorate.values.elements.shard_resets import oldest_time
from quorate.values.expiry.fields import expiry_of, pack_expiry_tree, second_root, summary_of
from quorate.values.expiry.key_epochs import key_epoch_of
from quorate.values.pages import tree
from quorate.values.pages.page_set import ID_BYTES, PageSet, Row

ELEMENT_BYTES: Final = 40
"""The fixed overhead that each element adds to a collection's size. Records store that size, so do not change this
number."""
SCORE_BYTES: Final = 8
_NEVER_PAGED_KINDS: Final = (COUNTER, HYPERLOGLOG)
_SIGN_BIT: Final = 1 << 63
_ALL_BITS: Final = (1 << 64) - 1
_UINT64_STRUCT: Final = Struct(">Q")
_SCORE_STRUCT: Final = Struct(">d")
_MINUS_ZERO: Final = encode_score(-0.0)
_PAGED_RECORD_SIGNATURE: Final = msgspec.msgpack.encode(Paged(bytes(ID_BYTES), b"", 0, 0, 0, (), 2))[:4]

_name: Final = attrgetter("name")
_encode: Final = msgspec.msgpack.Encoder().encode
_decode_versions: Final = msgspec.msgpack.Decoder(list[tuple[Actor, Counter, int, UnpagedValue]]).decode

Named = dict[bytes, Elements]
"""Maps each name in a collection, such as a field, to the elements that have it."""


def can_be_paged(name: bytes) -> bool:
    return name > EXPIRY and name[:1] not in _NEVER_PAGED_KINDS


def is_paged(record: Record | None) -> bool:
    return record is not None and bool(record.elements) and are_paged(record.elements)


def are_paged(elements: Elements) -> bool:
    """True if `elements` refer to trees. Checking one element is enough: a record has either all its collections in
    pages, or none."""
    for element in reversed(elements):
        name = element.name
        if name[:1] not in _NEVER_PAGED_KINDS and name != EXPIRY:
            value_type = type(element.value)
            return value_type is Paged or value_type is ResetTree
    return False


def _trees_of(elements: Elements) -> list[Paged]:
    """The trees that `elements` refer to: first those of removed counters, then those of members."""
    found: list[Paged] = []
    for element in elements if are_paged(elements) else ():
        value = element.value
        if type(value) is Paged:
            found.append(value)
        elif type(value) is ResetTree:
            found.append(value.tree)
    return found


def roots_of(elements: Elements) -> list[bytes]:
    return [root for paged in _trees_of(elements) for root in (paged.root, second_root(paged)) if root]


def may_be_paged(body: bytes) -> bool:
    """Quickly test whether an encoded record may be paged. There are rare false positives, but no false negatives."""
    return _PAGED_RECORD_SIGNATURE in body


def roots_in(body: bytes) -> list[bytes]:
    """The roots of all trees that an encoded record refers to. Empty if it cannot be decoded."""
    try:
        return roots_of(decode_record(body).elements) if may_be_paged(body) else []
    except msgspec.DecodeError:
        return []


def paged_in(element: Element) -> Paged:
    assert isinstance(element.value, Paged), "the element stands for a tree"
    return element.value


def hidden_before(record: Record, now_ms: int) -> int:
    """The HLC time before which the elements of a paged record have expired, or 0 if none has."""
    expiry = record.elements[0].value
    is_plain = len(record.elements) == 2 and all(sibling.kind == TOMBSTONE for sibling in record.siblings)
    if is_plain and isinstance(expiry, Expiry) and not (expiry.expiry_ms or expiry.keeps_expired):
        return 0
    elements = [
        Element(element.name, element.actor, 1, paged_in(element).oldest) if can_be_paged(element.name) else element
        for element in record.elements
    ]
    found = key_epoch_of(Record(record.clock, record.siblings, tuple(elements)), now_ms)
    return found.since if found.expired else 0


def fanout_of(record: Record) -> int:
    """The average number of rows per page in the trees of a paged record."""
    return _trees_of(record.elements[-1:] if can_be_paged(record.elements[-1].name) else record.elements)[-1].fanout


def paged_bytes(record: Record | None) -> int:
    """The size of all elements that `record` has in pages, including removed counters."""
    return 0 if record is None else sum([paged.size_bytes for paged in _trees_of(record.elements)])


def member_bytes(record: Record) -> int:
    """The size of the members that `record` has in pages, excluding removed counters."""
    elements = record.elements if is_paged(record) else ()
    return sum([element.value.size_bytes for element in elements if isinstance(element.value, Paged)])


def paged_rows(record: Record | None) -> int:
    """The number of rows in the leaves of all trees of `record`."""
    return (
        0 if record is None else sum([paged.count * (2 if paged.order else 1) for paged in _trees_of(record.elements)])
    )


def group_by_name(elements: Iterable[Element]) -> Named:
    return {name: tuple(group) for name, group in groupby(elements, _name)}


def elements_in(row: Row) -> Elements:
    name, versions = row[0], _decode_versions(row[1])
    if len(versions) == 1:
        return (Element(name, *versions[0]),)
    return tuple([Element(name, *version) for version in versions])


def size_of(elements: Iterable[Element]) -> int:
    size_bytes = 0
    for element in elements:
        name, value = element.name, element.value
        size_bytes += len(name) + ELEMENT_BYTES + (len(value) if isinstance(value, bytes) else 0)
    return size_bytes


def look_up_elements(pages: PageSet, top: Element, names: Iterable[bytes]) -> Named:
    """Look up the elements with these names in the tree of `top`. Absent names are left out."""
    return {name: elements_in(row) for name, row in tree.find_all(pages, paged_in(top).root, names).items()}


def elements_since(pages: PageSet, top: Element, time: int = 0) -> Elements:
    """All elements in the tree of `top` that were written at the HLC `time` or later."""
    rows = tree.written_since(pages, paged_in(top).root, time)
    return tuple([element for row in rows for element in elements_in(row) if element.time >= time])


def changed(pages: PageSet, top: Element | None, before: Named, after: Named, fanout: int) -> Element | None:
    """Replace the elements `before` with `after` in the tree that `top` refers to. Returns the element that refers to
    the new tree, or None if the tree is empty.

    All elements must be of one type. `fanout` applies only if `top` is None.
    """
    rows: dict[bytes, Row | None] = {}
    gone: list[Element] = []
    new: list[Element] = []
    for name in {**before, **after}:
        was, elements = before.get(name, ()), after.get(name, ())
        if was != elements:
            rows[name] = _row_of(elements) if elements else None
            gone += was
            new += elements
    if not rows:
        return top
    names = list(rows)
    kind = names[0][:1]
    old = Paged(tree.EMPTY, tree.EMPTY, 0, 0, 0, (), fanout) if top is None else paged_in(top)
    root = tree.apply_edits(pages, old.root, rows, old.fanout)
    if not root:
        return None
    order = old.order
    if kind == SORTED_SET and pages.backlog is not None:
        if top is None:
            pages.backlog.clear()
        pages.backlog.update(_score_tree_edits(names, before, after))
    elif kind == SORTED_SET:
        order = tree.apply_edits(pages, order, _score_tree_edits(names, before, after), old.fanout)
    elif kind == HASH and (order or len(new) > 1):  # A field with a TTL has two elements.
        order = _update_expiry_tree(pages, old, names, before, after)
    _, _, count, oldest, newest = tree.summary(pages, root)
    size_bytes, writers = old.size_bytes - size_of(gone) + size_of(new), _update_writer_counts(old, gone, new)
    return Element(kind, writers[0][0], 1, newest, Paged(root, order, count, size_bytes, oldest, writers, old.fanout))


def with_copied_rows(
    pages: PageSet, top: Element | None, rows: list[Row], event: tuple[Actor, int, int], fanout: int
) -> Element | None:
    """Append leaf rows of another key to a tree that only `event` (actor, counter, time) has written, and give them
    that event. The second tree is not changed. Returns None unless each row is a plain assignment."""
    actor, counter, time = event
    old = Paged(tree.EMPTY, tree.EMPTY, 0, 0, 0, ((actor, 0, 0),), fanout) if top is None else paged_in(top)
    copies: list[Row] = []
    size_bytes = old.size_bytes + ELEMENT_BYTES * len(rows)
    for row in rows:
        versions = _decode_versions(row[1])
        value = versions[0][3]
        if len(versions) > 1 or not (value is None or isinstance(value, bytes)):
            return None
        size_bytes += len(row[0]) + (0 if value is None else len(value))
        copies.append((row[0], _encode([(actor, counter, time, value)]), 1, time, time))
    root = tree.append(pages, old.root, copies, old.fanout)
    writers = ((actor, old.writers[0][1] + len(rows), 0),)
    paged = Paged(root, old.order, old.count + len(rows), size_bytes, time, writers, old.fanout)
    return Element(rows[0][0][:1], actor, 1, time, paged)


def _update_expiry_tree(pages: PageSet, old: Paged, names: list[bytes], before: Named, after: Named) -> bytes:
    """Update the tree that lists a hash's fields by expiry. Returns the new `Paged.order`."""
    edits: dict[bytes, Row | None] = {}
    for name in names:
        was_ms, expiry_ms = expiry_of(before.get(name, ())), expiry_of(after.get(name, ()))
        if was_ms:
            edits[_UINT64_STRUCT.pack(was_ms) + name] = None
        if expiry_ms:
            key = _UINT64_STRUCT.pack(expiry_ms) + name
            edits[key] = (key, b"", 1, expiry_ms, expiry_ms)
    root = tree.apply_edits(pages, second_root(old), edits, old.fanout)
    if not root:
        return root
    _, _, count, earliest_ms, latest_ms = tree.summary(pages, root)
    return pack_expiry_tree(root, count, earliest_ms, latest_ms)


def expired_fields(pages: PageSet, paged: Paged, now_ms: int, limit: int) -> list[bytes]:
    """The names of up to `limit` fields of a large hash that have expired, oldest first."""
    if not 0 < summary_of(paged)[1] <= now_ms:
        return []
    root = second_root(paged)
    count = min(limit, tree.index(pages, root, _UINT64_STRUCT.pack(now_ms + 1)))
    return [row[0][_UINT64_STRUCT.size :] for row in tree.between(pages, root, 0, count)]


def with_order_tree(top: Element, order: bytes) -> Element:
    """Return `top` with `order` as its second tree, which sorts the members by score or by expiry."""
    return msgspec.structs.replace(top, value=msgspec.structs.replace(paged_in(top), order=order))


def build_tree(pages: PageSet, elements: Elements, fanout: int) -> Element | None:
    """Build a tree of `elements`, which are all of one type. Returns the element that refers to the tree, or None if
    there are no elements."""
    return changed(pages, None, {}, group_by_name(elements), fanout)


def split(pages: PageSet, elements: Elements, fanout: int) -> tuple[Elements, dict[bytes, Element]]:
    """Split `elements` into those that always stay in the record, and one tree of pages for each collection type. Trees
    are built if the elements are not paged yet."""
    kinds = groupby([element for element in elements if can_be_paged(element.name)], lambda element: element.name[:1])
    if are_paged(elements):
        trees = {kind: next(group) for kind, group in kinds}
    else:
        trees = {kind: top for kind, group in kinds if (top := build_tree(pages, tuple(group), fanout))}
    return tuple([element for element in elements if not can_be_paged(element.name)]), trees


def join_elements(others: Iterable[Element], more: Iterable[Element | None]) -> Elements:
    """Combine two groups of elements, sorted by name as in a record. The groups must not share a name."""
    return tuple(sorted([*others, *[element for element in more if element is not None]], key=_name))


def unpaged(pages: PageSet, record: Record) -> Record:
    """`record` with all its elements inline, and without its trees of removed counters. This reads every page."""
    if not is_paged(record):
        return record
    others, trees = split(pages, record.elements, 0)
    elements = [element for top in trees.values() for element in elements_since(pages, top)]
    head = [element for element in others if type(element.value) is not ResetTree]
    return Record(record.clock, record.siblings, join_elements(head, elements))


def score_tree_key(score: float, member: bytes = b"") -> bytes:
    """Encode the key of a row in a sorted set's score tree. Its bytes sort like (score, member)."""
    # Adding 0.0 turns -0.0 into 0.0, so that both sort alike.
    bits = _UINT64_STRUCT.unpack(encode_score(score + 0.0))[0]
    return _UINT64_STRUCT.pack(bits ^ _ALL_BITS if bits & _SIGN_BIT else bits | _SIGN_BIT) + member


def entry_in(row: Row) -> tuple[float, bytes]:
    """Decode the score and the member from a row of a sorted set's score tree."""
    bits = _UINT64_STRUCT.unpack_from(row[0])[0]
    score = _SCORE_STRUCT.unpack(_UINT64_STRUCT.pack(bits ^ _SIGN_BIT if bits & _SIGN_BIT else bits ^ _ALL_BITS))[0]
    return -0.0 if row[1] else score, row[0][SCORE_BYTES:]


def _score_tree_edits(names: list[bytes], before: Named, after: Named) -> Mapping[bytes, Row | None]:
    edits: dict[bytes, Row | None] = {}
    for name in names:
        was, elements = before.get(name), after.get(name)
        old, new = _score_tree_row(was) if was else None, _score_tree_row(elements) if elements else None
        if old != new:
            if old is not None:
                edits[old[0]] = None
            if new is not None:
                edits[new[0]] = new
    return edits


def _score_tree_row(elements: Elements) -> Row:
    score = value_of(elements)
    assert isinstance(score, float), "members of a sorted set have scores"
    return (score_tree_key(score, elements[0].name[1:]), b"-" if encode_score(score) == _MINUS_ZERO else b"", 1, 0, 0)


def _row_of(elements: Elements) -> Row:
    first = elements[0]
    time, value = first.time, first.value
    if len(elements) == 1 and (value is None or isinstance(value, bytes)):
        return (first.name, _encode([(first.actor, first.counter, time, value)]), 1, time, time)
    item = _encode([(element.actor, element.counter, element.time, element.value) for element in elements])
    return (
        elements[0].name,
        item,
        1,
        min([oldest_time(element) for element in elements]),
        max([element.time for element in elements]),
    )


def _update_writer_counts(old: Paged, gone: list[Element], new: list[Element]) -> tuple[tuple[Actor, int, int], ...]:
    if len(old.writers) == 1:
        actor, elements, sums = old.writers[0]
        if _are_assignments_by(actor, gone) and _are_assignments_by(actor, new):
            return ((actor, elements - len(gone) + len(new), sums),)
    has_one_writer = len(gone) == 1 == len(new) and gone[0].actor == new[0].actor
    if has_one_writer and (amount_in(gone[0].value) is None) == (amount_in(new[0].value) is None):
        return old.writers
    counts = {actor: [elements, sums] for actor, elements, sums in old.writers}
    for step, changed_elements in ((-1, gone), (1, new)):
        for element in changed_elements:
            count = counts.setdefault(element.actor, [0, 0])
            count[0] += step
            if amount_in(element.value) is not None:
                count[1] += step
    return tuple([(actor, elements, sums) for actor, (elements, sums) in sorted(counts.items()) if elements])


def _are_assignments_by(actor: Actor, elements: list[Element]) -> bool:
    return all(element.actor == actor and amount_in(element.value) is None for element in elements)
