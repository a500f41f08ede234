"""Lets DEL or an overwrite reset all counters of a large collection, without storing one reset for each.

A *counter shard* holds one actor's increments of a member. An *observed reset* records how much of a shard a DEL or
overwrite saw (`values.crdt.sums`), and a *checkpoint* records the same for a new TTL. The collection's old tree of
pages holds exactly the shards that the write saw, so the write keeps that tree as a *reset tree*. A write that removes
single members adds their shards to a reset tree of its own actor.

Only merges read these trees: they apply them to shards that were incremented concurrently
(`values.elements.shard_resets`). So a record's reset trees have always been applied to its shards already, and readers
can ignore the trees.

A tree of checkpoints merges like any element, and the next such tree replaces it unless the key has expired. A tree of
resets must outlive later puts. So a merge drops such a tree only if the other record has a newer version of it, or if
the tree is no newer than the *floor*. The floor is the time of the newest tree that any write has dropped.

Rejected: having readers look up the resets (ranks and scores would need a scan of the collection); having a merge add
them to the record (their number is unbounded); storing a reset in each member's row (DEL would rewrite every page).
"""

from collections.abc import Iterable
from typing import Final

from msgspec.structs import replace
from xxhash import xxh3_64_intdigest

from quorate.base.errors import CallerError
from quorate.base.limits import ELEMENTS_BYTES_MAX
from quorate.base.ranges import COUNT_MAX
from quorate.dynamo.versions.actor import ACTOR_MAX
from quorate.dynamo.versions.hybrid_logical_clock import LOGICAL_BITS
from quorate.dynamo.versions.record_types import Actor, Dot, Record, VersionVector
from quorate.dynamo.versions.version_vectors import covers, end_of_block
from quorate.storage.element_types import Element, Elements, ObservedReset, ResetTree, Sum
from quorate.values.crdt.sums import (
    DELIVERY_MS,
    REPAIR_MS,
    RESETS_KEPT_MS,
    observed_resets_in,
    reset_elements,
    shard_of,
)
from quorate.values.elements.elements import OBSERVED_RESET
from quorate.values.elements.merge import element_sort_key
from quorate.values.elements.shard_resets import as_resettable, with_observed_reset
from quorate.values.pages import layout
from quorate.values.pages.layout import Named, paged_in
from quorate.values.pages.long_edits import LongEdit
from quorate.values.pages.page_set import PageSet

MANY_TREES: Final = 64
"""Once a key has this many reset trees, writes avoid adding more. They store resets inline instead, up to four times
the usual limit (`inline_resets_max`)."""
TREES_MAX: Final = 256
"""A write is refused if it would leave the key with more reset trees than this. Merges, and removals of single members,
may exceed the limit."""
LARGE_TREES_KEPT_MS: Final = 3_600_000
"""How long large reset trees are kept. This is long enough for replicas to merge even very different copies."""
_CATCH_UP_MS: Final = 600_000
"""The time allowed for a returning replica to catch up. After that, a key with many reset trees may drop trees that the
replica has missed."""

_TREE_NAME_PREFIX: Final = OBSERVED_RESET + b"\xff" * 8
"""A reset tree's name is this prefix, the type, the purpose and a counter. It sorts after other observed resets."""
_PURPOSE_CHECKPOINTS: Final = b"c"
_PURPOSE_RESETS: Final = b"r"
_PURPOSE_REMOVALS: Final = b"m"
_TOO_MANY_TREES: Final = (
    f"this key keeps {TREES_MAX} earlier versions of its counters, so that concurrent increments count once. When all "
    "replicas have been reachable for ten minutes, DEL or a write of a member drops those older than a minute; retry "
    "then, or remove members with HDEL or ZREM"
)


def inline_resets_max(fanout: int) -> int:
    """The most observed resets that one write stores in the record instead of a tree: 255 at the default fanout."""
    return (fanout * fanout - 1) // 4


def trees_in(elements: Elements) -> Elements:
    """The elements that refer to reset trees."""
    resets = reset_elements(elements)
    end = len(resets)
    while end and type(resets[end - 1].value) is ResetTree:
        end -= 1
    return resets[end:]


def without_trees(elements: Elements) -> Elements:
    return (
        tuple([element for element in elements if type(element.value) is not ResetTree])
        if trees_in(elements)
        else elements
    )


def becomes_reset_tree(top: Element, count: int, held: Elements, elements: Elements) -> bool:
    """True if a write should keep the collection's tree `top` as a reset tree, instead of storing `count` observed
    resets.

    `held` are the record's reset trees, and `elements` all its elements.
    """
    few = inline_resets_max(paged_in(top).fanout)
    return count > few and (len(held) < MANY_TREES or count + len(observed_resets_in(elements)) > 4 * few)


def require_room_for_trees(before: int, after: int) -> None:
    """Raise `CallerError` if a write would raise a key's number of reset trees above the limit."""
    if after > max(before, TREES_MAX):
        raise CallerError(_TOO_MANY_TREES)


def as_reset_tree(top: Element, seen: VersionVector, dot: Dot, time: int, reset: bool) -> Element:
    """Build the element that keeps the collection's tree `top` as a reset tree of the write `dot`. The tree resets only
    the increments that the clock `seen` covers. If `reset` is False, it is a tree of checkpoints, which takes effect
    only when those increments expire."""
    name = (
        _make_tree_name(top.name, _PURPOSE_RESETS, dot[1])
        if reset
        else _make_tree_name(top.name, _PURPOSE_CHECKPOINTS, 0)
    )
    return Element(name, *dot, time, ResetTree(replace(paged_in(top), order=b""), tuple(sorted(seen.items())), reset))


def reset_trees_for_copies(copies: Iterable[Record], dot: Dot, time: int) -> Elements:
    """Build reset trees for the put `dot`, so that it also resets the counters in other nodes' `copies` of the
    record."""
    found: dict[bytes, Element] = {}
    for copy in copies:
        for top in copy.elements:
            paged = paged_in(top)
            seen = {actor: copy.clock.get(actor, 0) for actor, _, _ in paged.writers}
            # One put can need several trees of the same type, so name each by a hash of its content.
            name = _make_tree_name(top.name, _PURPOSE_RESETS, xxh3_64_intdigest(paged.root + repr(seen).encode()))
            found[name] = replace(as_reset_tree(top, seen, dot, time, True), name=name)
    return _sort_elements(found.values())


def with_new_trees(held: Elements, new: Iterable[Element], since: int) -> Elements:
    """Return the existing reset trees `held` together with the `new` ones. Raises `CallerError` if there are too many.

    A new tree replaces the checkpoint trees of its type that were written at or after the HLC time `since`.
    """
    new = list(new)
    replaced = [_make_tree_name(_collection_kind_of(element), _PURPOSE_CHECKPOINTS, 0) for element in new]
    trees = _sort_elements(
        [*[element for element in held if element.name not in replaced or element.time < since], *new]
    )
    require_room_for_trees(len(held), len(trees))
    return trees


def with_removals(
    pages: PageSet, held: Elements, resets: list[ObservedReset], dot: Dot, time: int, fanout: int
) -> Elements:
    """Add `resets` to a reset tree that belongs to the actor of `dot`. `held` are the record's reset trees, and the
    result replaces them. All `resets` must be of the same collection type."""
    kind = resets[0].name[:1]
    own = [
        element
        for element in held
        if element.actor == dot[0] and element.name.startswith(_TREE_NAME_PREFIX + kind + _PURPOSE_REMOVALS)
    ]
    is_full = len(held) >= MANY_TREES
    # Start a new tree once the last one is large. A tree that kept growing would never be old enough to drop.
    last = own[-1] if own and (is_full or _tree_in(own[-1]).tree.size_bytes < ELEMENTS_BYTES_MAX) else None
    top, seen = (None, {}) if last is None else (_as_collection_tree(last), dict(_tree_in(last).seen))
    before = {} if top is None else layout.look_up_elements(pages, top, sorted({observed.name for observed in resets}))
    after = dict(before)
    for observed in resets:
        element = Element(
            observed.name, observed.actor, observed.counter, observed.time, Sum(observed.run, observed.amount)
        )
        elements = after.get(observed.name, ())
        if all(shard_of(one) != shard_of(element) or one.counter < element.counter for one in elements):
            after[observed.name] = _sort_elements(
                [*[one for one in elements if shard_of(one) != shard_of(element)], element]
            )
        seen[observed.actor] = max(observed.counter, seen.get(observed.actor, 0))
    # A reset tree needs no second tree by score. So postpone the edits of that tree, and never apply them.
    top = LongEdit(pages, None, fanout).postponing(lambda: layout.changed(pages, top, before, after, fanout))
    assert top is not None, "it has the new resets"
    name = _make_tree_name(kind, _PURPOSE_REMOVALS, dot[1]) if last is None else last.name
    tree = replace(as_reset_tree(top, seen, dot, time, True), name=name)
    return _sort_elements([*[element for element in held if element is not last], tree])


def without_old_trees(held: Elements, now_ms: int, in_touch_ms: int | None) -> tuple[Elements, list[ObservedReset]]:
    """Drop old reset trees. Returns the remaining ones, and a marker with the time of the newest one dropped, if any.

    `in_touch_ms` is how long all replicas have been reachable. None means that a replica may be unreachable, and then
    no tree is dropped.
    """
    if in_touch_ms is None:
        return held, []
    count, size_bytes, floor = len(held), sum([_tree_in(element).tree.size_bytes for element in held]), 0
    for element in sorted(held, key=lambda element: element.time):
        age_ms = now_ms - (element.time >> LOGICAL_BITS)
        if not (
            (age_ms > RESETS_KEPT_MS and in_touch_ms >= REPAIR_MS)
            or (min(age_ms, in_touch_ms) > LARGE_TREES_KEPT_MS and size_bytes > ELEMENTS_BYTES_MAX)
            or (age_ms > DELIVERY_MS and in_touch_ms >= min(age_ms, _CATCH_UP_MS) and count > MANY_TREES // 2)
        ):
            break
        count, size_bytes, floor = count - 1, size_bytes - _tree_in(element).tree.size_bytes, element.time
    if not floor:
        return held, []
    # Store the newest dropped tree's time in a dummy `ObservedReset`. It never takes effect, so readers ignore it.
    return tuple([element for element in held if element.time > floor]), [
        ObservedReset(b"", ACTOR_MAX, 0, floor, COUNT_MAX, 0, False)
    ]


def without_unneeded_trees(elements: Elements, horizon_ms: int) -> Elements:
    """Drop the unneeded reset trees from before `horizon_ms`. Returns `elements` itself if none is dropped.

    Call this only if all replicas hold the same record: then no replica can still increment a shard that was reset.
    Checkpoint trees stay as long as their collection exists.
    """
    if not layout.are_paged(elements):
        return elements
    kinds = [element.name for element in elements if layout.can_be_paged(element.name)]
    spare = {
        element
        for element in trees_in(elements)
        if element.time >> LOGICAL_BITS < horizon_ms
        and (_tree_in(element).reset or _collection_kind_of(element) not in kinds)
    }
    return tuple([element for element in elements if element not in spare]) if spare else elements


def synced_trees(left: Record, right: Record, elements: Elements) -> Elements:
    """The reset trees that survive a merge of two records. `elements` are the merged record's other observed resets."""
    mine, theirs = trees_in(left.elements), trees_in(right.elements)
    if mine == theirs:
        return mine
    floor = max(
        [observed.counter for observed in observed_resets_in(elements) if observed.actor == ACTOR_MAX], default=0
    )
    standing: dict[tuple[bytes, Actor, int], Element] = {}
    for own, others, clock in ((mine, theirs, right.clock), (theirs, mine, left.clock)):
        for element in own:
            reset = _tree_in(element).reset
            if element in others or (element.time > floor if reset else clock.get(element.actor, 0) < element.counter):
                place = (element.name, element.actor, 0 if reset else element.counter)
                standing[place] = max(element, standing.get(place, element), key=_version_sort_key)
    return _sort_elements(standing.values())


def with_resets_applied(pages: PageSet, members: Named, trees: Elements, known: VersionVector) -> Named:
    """Apply the reset `trees` to `members`, and return the affected members. `known` is the clock of the record that
    the trees come from."""
    result: Named = {}
    for element in trees:
        tree, kind = _tree_in(element), _collection_kind_of(element)
        seen = dict(tree.seen)
        names = [
            name
            for name, elements in members.items()
            if name[:1] == kind and _has_unseen_increments(elements, seen, known)
        ]
        for name, earlier in layout.look_up_elements(pages, _as_collection_tree(element), names).items():
            elements = result.get(name, members[name])
            for one in earlier:
                if covers(seen, *one.dot):
                    elements = tuple([with_observed_reset(now, one, tree.reset) for now in elements])
            result[name] = elements
    return result


def paired_roots(before: Elements, now: Elements) -> list[tuple[bytes, bytes, bytes]] | None:
    """Return (type, old root, new root) for each reset tree, or None if `before` and `now` list different trees."""
    if [_tree_identity(element) for element in before] != [_tree_identity(element) for element in now]:
        return None
    return [
        (_collection_kind_of(old), _tree_in(old).tree.root, _tree_in(new).tree.root)
        for old, new in zip(before, now, strict=True)
    ]


def oldest_removed_root(trees: Elements, kind: bytes) -> bytes:
    """The root of the oldest tree that was kept when a whole collection of this type was reset, or b""."""
    resets = [element for element in trees if element.name.startswith(_TREE_NAME_PREFIX + kind + _PURPOSE_RESETS)]
    return _tree_in(min(resets, key=lambda element: element.time)).tree.root if resets else b""


def _has_unseen_increments(elements: Elements, seen: VersionVector, known: VersionVector) -> bool:
    """True if `elements` include a counter shard that already existed at the clock `seen`, and was incremented after
    the clock `known`."""
    for element in elements:
        if element.actor in seen and known.get(element.actor, 0) < element.counter:
            value = as_resettable(element.value)
            if value is not None and value.run <= end_of_block(seen[element.actor]):
                return True
    return False


def _make_tree_name(kind: bytes, purpose: bytes, counter: int) -> bytes:
    return _TREE_NAME_PREFIX + kind + purpose + counter.to_bytes(8, "big")


def _collection_kind_of(element: Element) -> bytes:
    return element.name[len(_TREE_NAME_PREFIX) : len(_TREE_NAME_PREFIX) + 1]


def _tree_identity(element: Element) -> tuple[bytes, Actor]:
    return element.name, element.actor if _tree_in(element).reset else 0


def _version_sort_key(element: Element) -> tuple[int, int, bytes]:
    return element.counter, element.time, _tree_in(element).tree.root


def _tree_in(element: Element) -> ResetTree:
    assert isinstance(element.value, ResetTree), "the element stands for a reset tree"
    return element.value


def _as_collection_tree(element: Element) -> Element:
    return Element(_collection_kind_of(element), element.actor, element.counter, element.time, _tree_in(element).tree)


def _sort_elements(elements: Iterable[Element]) -> Elements:
    return tuple(sorted(elements, key=element_sort_key))
